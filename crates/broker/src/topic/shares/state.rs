//! The state of a shard's memory shares: the cached room for lossy subscriptions, and two warnings.

use crate::warning::Warner;

#[derive(Debug, Default)]
pub(in crate::topic) struct Shares {
    /// The free bytes of the lossy share at the last census, less the bytes that feeds have overdrawn since. A census
    /// visits every feed, so most of their entries are checked against this instead.
    pub(super) lossy_room: u64,
    pub(super) newest_dropped: Warner,
    pub(super) view_full: Warner,
}
