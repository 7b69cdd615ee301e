//! Syncs the topic of a receipt, for an ack that [must not be durable
//! first](needs_sync_before_ack).
//!
//! A receipt holds no `Arc` of its engine, because that would slow the fast path. It has the
//! engine's id instead, and a list of the process's engines leads from there to the shard. So a job
//! can wait for a message in any engine.

use std::sync::{Arc, Weak};

use arc_swap::ArcSwapOption;

use crate::Durability;
use crate::context::TopicContext;
use crate::error::Failure;
use crate::pending::Pending;
use crate::port::{Request, RequestError, TopicId, TopicOp, needs_sync_before_ack};
use crate::shards::Shards;

/// The engines of this process. A forked child could inherit a lock while it is held, so there is
/// none.
static ENGINES: ArcSwapOption<Vec<Weak<Shards>>> = ArcSwapOption::const_empty();

/// Keeps an engine in the list until it is dropped.
#[derive(Debug)]
pub(crate) struct Listing(#[expect(dead_code, reason = "the list refers to it")] Arc<Shards>);

impl Listing {
    pub(crate) fn new(shards: &Shards) -> Listing {
        let listed = Arc::new(shards.clone());
        ENGINES.rcu(|all| {
            let others = all.iter().flat_map(|it| it.iter());
            let others = others.filter(|it| it.strong_count() > 0).cloned();
            Some(Arc::new(Vec::from_iter(
                others.chain([Arc::downgrade(&listed)]),
            )))
        });
        Listing(listed)
    }
}

/// A `Written` topic, whose entries have their receipts before they are synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WrittenTopic {
    pub(crate) engine_id: u32,
    pub(crate) id: TopicId,
}

impl WrittenTopic {
    /// Stands for a topic of another durability. An `Option` would make each receipt larger.
    pub(crate) const NONE: WrittenTopic = WrittenTopic {
        engine_id: 0,
        id: TopicId(0),
    };

    pub(crate) fn of(topic: &TopicContext) -> WrittenTopic {
        match topic.durability {
            Durability::Written => WrittenTopic {
                engine_id: topic.wait_policy().engine_id(),
                id: topic.id,
            },
            _ => WrittenTopic::NONE,
        }
    }

    /// Returns whether it is not [`WrittenTopic::NONE`]. No engine has the id 0.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn is_some(self) -> bool {
        self.engine_id != 0
    }

    /// Returns the topic if it has to be synced before its entry replaces one of the durability
    /// `original`.
    pub(crate) fn to_sync_for(self, original: Durability) -> Option<WrittenTopic> {
        let is_written = self != WrittenTopic::NONE;
        (is_written && needs_sync_before_ack(original, Durability::Written)).then_some(self)
    }

    /// Syncs the entries that have their receipts by now.
    fn begin_sync(self) -> Pending<Result<(), Failure>> {
        let all = ENGINES.load();
        let mut all = all
            .iter()
            .flat_map(|it| it.iter())
            .filter_map(Weak::upgrade);
        let Some(shards) = all.find(|it| it.wait_policy().engine_id() == self.engine_id) else {
            return Pending::ready(Err(Failure::EngineClosed));
        };
        let request = Request::Topic(self.id, TopicOp::Sync);
        shards.request(shards.first_of(self.id), request, |result| match result {
            // The topic has been deleted with its entries.
            Ok(_) | Err(Failure::Refused(RequestError::NotFound { .. })) => Ok(()),
            Err(failure) => Err(failure),
        })
    }
}

/// The topics that have to be synced before one message is acked.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Unsynced(Vec<WrittenTopic>);

impl Unsynced {
    pub(crate) fn add(&mut self, topic: WrittenTopic) {
        if !self.0.contains(&topic) {
            self.0.push(topic);
        }
    }

    pub(crate) fn merge(&mut self, other: Unsynced) {
        other.0.into_iter().for_each(|it| self.add(it));
    }

    /// Keeps the topics for which [`WrittenTopic::to_sync_for`] holds.
    pub(crate) fn keep_needed_for(&mut self, original: Durability) {
        self.0.retain(|it| it.to_sync_for(original).is_some());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Syncs all topics at the same time. The replacements must have their receipts.
    pub(crate) async fn sync(self) -> Result<(), Failure> {
        for request in Vec::from_iter(self.0.into_iter().map(WrittenTopic::begin_sync)) {
            request.await?;
        }
        Ok(())
    }
}
