//! The policy that has a topic compacted whenever it has grown by a number of bytes.

use pelton_shard::broker::{
    COMPACTION_SUBSCRIPTION, CONTINUOUS_PROPERTY, FoundTopic, InitialPosition, Request,
    SubscriptionOp, TopicId,
};
use serde_json::Value;

use crate::catalog::shards::Shards;
use crate::error::Refusal;
use crate::topic::TopicPath;

pub(super) const THRESHOLD_POLICY: &str = "compactionThreshold";

/// The property of a view that a threshold has created. The first job replaces it.
const AWAITS_JOB: &str = "awaitsFirstJob";

pub(in crate::catalog) fn normalize(value: Value) -> Result<Value, String> {
    match value.as_i64() {
        Some(0..) => Ok(value),
        _ => Err("expected a number of bytes, or 0 for never".to_owned()),
    }
}

/// The views that changed thresholds create and delete.
#[derive(Default)]
pub(in crate::catalog) struct ViewChanges<'a> {
    create: Vec<(&'a TopicPath, TopicId)>,
    delete: Vec<(&'a TopicPath, TopicId)>,
}

impl<'a> ViewChanges<'a> {
    /// A topic with a threshold needs its view at once, or the messages that are acked before the first
    /// job would be missing from it. If the threshold goes before that job, so does the view, which
    /// would keep every message for ever.
    pub(in crate::catalog) fn plan(
        &mut self,
        path: &'a TopicPath,
        topic: &FoundTopic,
        has_threshold: bool,
    ) {
        let has_view = (topic.subscriptions.iter()).any(|it| it == COMPACTION_SUBSCRIPTION);
        let properties = topic
            .subscription_settings
            .properties
            .get(COMPACTION_SUBSCRIPTION);
        if has_threshold && !has_view {
            self.create.push((path, topic.id));
        } else if !has_threshold
            && properties.is_some_and(|it| {
                it.contains_key(AWAITS_JOB) && !it.contains_key(CONTINUOUS_PROPERTY)
            })
        {
            self.delete.push((path, topic.id));
        }
    }

    pub(in crate::catalog) fn apply(self, shards: &Shards) -> Result<(), Refusal> {
        let run = |topics: &[(&TopicPath, TopicId)], op: SubscriptionOp| {
            let request =
                |id| Request::Subscription(id, COMPACTION_SUBSCRIPTION.to_owned(), op.clone());
            let requests = topics.iter().map(|&(path, id)| (path, request(id)));
            shards.run(requests).map(drop)
        };
        let awaits_job = [(AWAITS_JOB.to_owned(), "true".to_owned())].into();
        run(
            &self.create,
            SubscriptionOp::Create(InitialPosition::Earliest),
        )?;
        run(&self.create, SubscriptionOp::SetProperties(awaits_job))?;
        let deleted = run(&self.delete, SubscriptionOp::Delete);
        match deleted {
            // A consumer of the library has taken the name.
            Err(refusal) if refusal.is_in_use() => Ok(()),
            result => result,
        }
    }
}
