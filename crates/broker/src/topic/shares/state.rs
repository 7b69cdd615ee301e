//! What a shard remembers from one census to the next.

use crate::warning::Warner;

#[derive(Debug, Default)]
pub(in crate::topic) struct Shares {
    /// What was left of the lossy share at the last census, less what feeds have overdrawn since. It spares
    /// most of their entries a census, which visits every feed.
    pub(super) lossy_room: u64,
    pub(super) newest_dropped: Warner,
    pub(super) view_full: Warner,
}
