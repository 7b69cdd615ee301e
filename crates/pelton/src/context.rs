//! Immutable descriptions of an engine and a topic, shared by their handles.

use std::path::Path;
use std::sync::Arc;

use pelton_shard::Router;

use crate::error::Failure;
use crate::link::Link;
use crate::pending::Pending;
use crate::port::{HeldOwner, LogOptions, Request, ShardCall, ShardHandle, TopicId};
use crate::shards::Shards;
use crate::wait::WaitPolicy;
use crate::{Clock, Durability};

/// An upper bound on the segment space needed in addition to the body of one entry.
const SEGMENT_OVERHEAD_BYTES: u64 = 20 << 10;

/// The engine settings that handles need.
#[derive(Clone, Debug)]
pub(crate) struct EngineContext {
    pub(crate) shards: Shards,
    pub(crate) router: Router,
    pub(crate) clock: Clock,
    /// Empty for an in-memory engine.
    pub(crate) dir: Arc<Path>,
    pub(crate) log: Arc<LogOptions>,
    pub(crate) link: Link,
}

/// The maximum encoded size of an entry, and the [`crate::Builder`] option that sets it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryLimit {
    pub(crate) bytes: usize,
    pub(crate) option: &'static str,
}

impl EntryLimit {
    /// Returns the tightest limit that applies to a topic of this durability.
    fn new(log: &LogOptions, durability: Durability) -> EntryLimit {
        let capacity = if durability.is_stored() {
            (
                log.segment_bytes.saturating_sub(SEGMENT_OVERHEAD_BYTES) as usize,
                "segment_bytes",
            )
        } else {
            (log.memory_entry_bytes_max(), "memory_backlog_bytes")
        };
        let configured = (log.entry_bytes_max as usize, "entry_bytes_max");
        let (bytes, option) = std::cmp::min_by_key(configured, capacity, |limit| limit.0);
        EntryLimit { bytes, option }
    }
}

/// An open topic.
#[derive(Debug)]
pub(crate) struct TopicContext {
    pub(crate) name: String,
    pub(crate) id: TopicId,
    pub(crate) durability: Durability,
    pub(crate) entry_limit: EntryLimit,
    pub(crate) engine: EngineContext,
}

impl TopicContext {
    /// Returns the place to report the warnings about this topic.
    pub(crate) fn warnings(&self) -> &pelton_shard::Warnings {
        self.shards().owner_of(&self.name).warnings()
    }

    pub(crate) fn new(
        name: String,
        id: TopicId,
        durability: Durability,
        engine: EngineContext,
    ) -> Arc<TopicContext> {
        let entry_limit = EntryLimit::new(&engine.log, durability);
        Arc::new(TopicContext {
            name,
            id,
            durability,
            entry_limit,
            engine,
        })
    }

    #[inline]
    pub(crate) fn shards(&self) -> &Shards {
        &self.engine.shards
    }

    pub(crate) fn wait_policy(&self) -> WaitPolicy {
        self.shards().wait_policy()
    }

    /// Returns the topic's current owner.
    pub(crate) fn shard(&self) -> &ShardHandle {
        self.shards().owner_of(&self.name)
    }

    /// Calls [`Shards::request`] on the topic's owner.
    ///
    /// If the request attaches ports, dropping the converted value must detach them. That value is
    /// created and dropped even if the [`Pending`] is dropped first. Its close would come after the
    /// program's next open, so a cancellation is sent at once as well.
    pub(crate) fn request<R: 'static, T: 'static>(
        &self,
        mut call: ShardCall<R>,
        finish: impl FnOnce(Result<R, Failure>) -> T + Send + 'static,
    ) -> Pending<T> {
        call.close_on_fork();
        let cancellation = call.cancellation();
        let pending = (self.shards()).request(&HeldOwner::new(|| self.shard()), call, finish);
        let Some(cancellation) = cancellation else {
            return pending;
        };
        let (shards, name, id) = (self.shards().clone(), self.name.clone(), self.id);
        let cancel = move || shards.detach(id, || shards.owner_of(&name), cancellation);
        pending.cancel_on_drop(Box::new(cancel))
    }

    /// Calls [`Shards::command`] on the topic's owner.
    pub(crate) fn command<E: 'static>(
        &self,
        request: Request,
        to_error: impl FnOnce(Failure) -> E + Send + 'static,
    ) -> Pending<Result<(), E>> {
        (self.shards()).command(&HeldOwner::new(|| self.shard()), request, to_error)
    }
}
