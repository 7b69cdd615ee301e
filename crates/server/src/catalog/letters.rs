//! The schemas of dead-letter topics.

use pelton_shard::ReplyFrom;

use super::evolution::Strategy;
use super::queue::Reach;
use super::{Catalog, StoredSchema};
use crate::error::Refusal;
use crate::topic::TopicPath;

impl Catalog {
    /// Returns the version of a dead letter's schema on its new topic, registering it if it is new.
    /// No strategy applies: the topic has to hold whatever its sources have accepted.
    pub(crate) fn import_schema(
        &self,
        topic: TopicPath,
        schema: StoredSchema,
    ) -> ReplyFrom<Result<u64, Refusal>> {
        self.call(Reach::of(&topic.name), move |worker| {
            (worker.schemas).register(&worker.store, &topic, schema, Strategy::AlwaysCompatible)
        })
    }
}
