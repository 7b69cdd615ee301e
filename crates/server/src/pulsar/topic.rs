//! An open topic.

use std::rc::Rc;

use pelton_shard::ShardHandle;
use pelton_shard::broker::TopicId;

pub(crate) use crate::topic::{TopicPath, create_subscription, namespace_of};

/// An open topic, and the way to its shard. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Topic {
    /// In full: `persistent://public/default/orders`.
    pub(crate) name: Rc<str>,
    pub(crate) id: TopicId,
    /// Of the shard that had it when it was opened. If it moves, that one passes on what comes for it.
    pub(crate) handle: ShardHandle,
    /// Its moves that who opened it had been told of on this connection. Who comes back to a port from which
    /// he was sent away is served there.
    pub(crate) known_moves: u64,
    /// n of `-partition-n`; message ids carry it.
    pub(crate) partition: Option<i32>,
}

impl Topic {
    pub(crate) fn new(named: &TopicPath, id: TopicId, handle: &ShardHandle) -> Topic {
        Topic {
            name: named.name.as_str().into(),
            id,
            handle: handle.clone(),
            known_moves: 0,
            partition: named.partition,
        }
    }
}
