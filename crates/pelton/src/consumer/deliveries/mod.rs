//! The entries and messages that the application holds, and the acks that settle them.

pub(super) mod acks;
pub(super) mod converted;
pub(super) mod delivery;
pub(super) mod entry;
pub(super) mod held;
pub(crate) mod messages;
pub(super) mod received;
mod rewind;
pub(super) mod tally;
