//! State shared by the connections of one shard.

use std::sync::Arc;

use pelton_shard::ShardHandle;
use pelton_shard::broker::Now;

use super::waiting::Waiting;
pub(crate) use crate::registry::ConnectionId;
pub(crate) use crate::state::{Shared, count};

/// What the connections of one shard share.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) shared: Arc<Shared>,
    pub(crate) shard: u32,
    pub(crate) now: Now,
    /// What connections that are gone had asked for.
    pub(crate) orphans: Vec<Waiting>,
    pub(crate) names_made: u64,
}

impl Context {
    pub(crate) fn new(shared: Arc<Shared>, shard: u32) -> Context {
        Context {
            shared,
            shard,
            now: Now::default(),
            orphans: Vec::new(),
            names_made: 0,
        }
    }

    /// The handle of the shard on whose thread this is.
    pub(crate) fn own_shard(&self) -> &ShardHandle {
        &self.shared.handles[self.shard as usize]
    }

    /// The shard that owns a topic, and the URL of its port.
    pub(crate) fn owner_of(&self, topic: &str) -> (u32, &str) {
        let owner = self.shared.router.shard_of(topic);
        (owner, &self.shared.urls[owner as usize])
    }

    /// The handle of the shard that owns a topic.
    pub(crate) fn owner(&self, topic: &str) -> &ShardHandle {
        &self.shared.handles[self.shared.router.shard_of(topic) as usize]
    }

    /// A name for a producer that has none.
    pub(crate) fn new_name(&mut self) -> String {
        self.names_made += 1;
        format!(
            "pelton-{:x}-{}-{}",
            self.shared.started_ms, self.shard, self.names_made
        )
    }
}
