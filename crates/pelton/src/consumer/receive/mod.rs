//! How a consumer finds its next entry or message, and asks the shard for more.

pub(super) mod by_message;
pub(super) mod convert;
mod deadlines;
mod each;
pub(super) mod follower;
pub(super) mod key_check;
pub(super) mod pacer;
pub(super) mod round_robin;
pub(super) mod screen;
pub(super) mod stop_link;
pub(super) mod take;
pub(super) mod ticket;
pub(super) mod window;

/// Where the next entry is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// In the current run, in the library's format.
    Run,
    /// In the converter, which has decoded it.
    Converted,
    /// In either place, but it has to be taken on the [slow path](screen).
    Screened,
    /// There is an entry that cannot be decoded.
    Failure,
}
