//! How the shard appends entries: the checks before an append, and the accounting and receipt after it.

pub(super) mod access;
pub(super) mod appends;
pub(super) mod atomic;
mod letters;
pub(super) mod publish;
mod receipts;
