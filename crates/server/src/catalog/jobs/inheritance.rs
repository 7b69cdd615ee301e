//! Reads what a new or re-created partition [inherits](Inherited) from the others, on any shard.

use pelton_shard::broker::SubscriptionSettings;
use pelton_shard::partition::Inherited;

use super::query::Query;
use crate::catalog::Worker;
use crate::catalog::topics::intents::Siblings;
use crate::error::Refusal;
use crate::topic::TopicPath;

impl Worker {
    /// What a new partition gets from the first `count`. The rest of its policy comes from its scopes.
    pub(in crate::catalog) fn inherited(
        &mut self,
        topic: &TopicPath,
        count: u32,
    ) -> Result<Inherited, Refusal> {
        let mut inherited = self.inherited_here(topic, count)?;
        self.inherit_from_peers(topic, count, &mut inherited)?;
        Ok(inherited)
    }

    /// Like [`Self::inherited`], from the partitions on this server only.
    pub(super) fn inherited_here(
        &mut self,
        topic: &TopicPath,
        count: u32,
    ) -> Result<Inherited, Refusal> {
        let partitions = topic.partitions(0..count);
        let mut found = Vec::new();
        self.in_batches(&partitions, |it, batch| {
            found.extend(it.shards.find(batch)?.into_iter().map(|(_, it)| it));
            Ok(())
        })?;
        Ok(Inherited::from_iter(found).overridden_only())
    }

    fn inherit_from_peers(
        &mut self,
        topic: &TopicPath,
        count: u32,
        inherited: &mut Inherited,
    ) -> Result<(), Refusal> {
        inherited.add_subscriptions(self.subscriptions_elsewhere(topic, count)?.concat());
        // More partitions can only reduce the settings that all have in common.
        let common = inherited.subscription_settings();
        if !inherited.subscriptions().is_empty()
            && !common.is_some_and(SubscriptionSettings::is_empty)
        {
            inherited.narrow_settings(self.ask_peers(topic, &Query::SubscriptionSettings)?);
        }
        Ok(())
    }

    /// Returns the durable subscriptions of each of the first `count` partitions that other shards hold.
    pub(super) fn subscriptions_elsewhere(
        &mut self,
        topic: &TopicPath,
        count: u32,
    ) -> Result<Vec<Vec<String>>, Refusal> {
        match count {
            0 => Ok(Vec::new()),
            _ => self.ask_peers(topic, &Query::Subscriptions(count)),
        }
    }

    /// Reads what a partition will inherit from other shards after its deletion, so that it comes back
    /// even if they are down by then.
    pub(super) fn read_siblings(&mut self, topic: &TopicPath) -> Result<Option<Siblings>, Refusal> {
        let record = self.placement().get(&topic.parent);
        if record.partitions == 0 || !topic.persistent || !self.partitions.contains(topic) {
            return Ok(None);
        }
        let (count, mut inherited) = (self.partitions.count(&topic.parent), Inherited::default());
        self.inherit_from_peers(&TopicPath::parse(&topic.parent)?, count, &mut inherited)?;
        Ok(Some(Siblings {
            step: record.step,
            subscriptions: inherited.subscriptions().clone(),
            settings: inherited.subscription_settings().cloned(),
        }))
    }
}
