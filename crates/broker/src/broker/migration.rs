//! Moves a topic with its subscriptions, consumers and producers to another core.
//!
//! The holder of the [`DetachedTopic`] owns the topic. Consumers and producers keep their ports and
//! serials, so events and effects in transit stay valid; the caller ensures that no two shards use
//! a port at once. All shards share one monotonic clock, so timers only have to be set again.
//!
//! A durable topic is copied to the target's log first; its packs are only linked. The metadata
//! always names a complete copy, so a crash loses nothing.
//!
//! ```text
//! source                                   target
//! prepare_copy: collection stops
//! begin_copy: trimming stops ------------> BeginCopy: reserves a key, links the packs
//! to_copy, repeatedly, while serving ----> copy
//! hold: publishes wait in their rings
//! release_topic: everything is copied ---> EndCopy: cursors, fsync, then the metadata
//! forget_copy <--------------------------- reply
//! ```

use std::collections::VecDeque;

use pelton_storage::{EntryBuf, ExportedTopic, Refused};

use super::Broker;
use crate::api::{
    CopyEnd, CopyHead, CopyId, CopyStep, Effect, Explanation, Now, Reason, ReleaseError,
    RequestError, RequestId, Resource, Response, TopicId, TopicRecord, TopicResources,
    TopicSummary,
};
use crate::consumer::Consumer;
use crate::context::Serials;
use crate::ids::Port;
use crate::rate_limit::DetachedLimits;
use crate::subscription::{Subscription, TopicInfo};
use crate::topic::{Producer, Topic};
use crate::unacked_limit::Migrated;

const HAS_RESERVE: &str = "its reserve keeps it on its shard";
const PRODUCER_WAITING: &str = "a producer waits for exclusive access";

/// A topic in transit between two cores.
#[derive(Debug)]
pub struct DetachedTopic {
    topic: Topic,
    subs: Vec<Subscription>,
    consumers: Vec<Consumer>,
    producers: Vec<Producer>,
    /// The effects for those consumers and producers that the release itself has caused.
    effects: VecDeque<Effect>,
    limits: DetachedLimits,
    unacked: Migrated,
    payload: Payload,
    serials: Serials,
}

#[derive(Debug)]
enum Payload {
    /// The entries of an in-memory topic.
    Memory(ExportedTopic),
    /// The entries are in a log. Holds the state that completes the copy.
    Stored(Option<Box<CopyEnd>>),
}

impl DetachedTopic {
    /// Returns the topic's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.topic.info().name
    }

    /// Returns the topic's id on the source shard.
    #[must_use]
    pub fn id(&self) -> TopicId {
        self.topic.info().id
    }

    /// Returns the topic's entry in a listing.
    #[must_use]
    pub fn summary(&self) -> TopicSummary {
        self.topic.info().summary()
    }

    /// Explains every subscription with `reason`.
    pub fn explain(&self, reason: &Reason) -> impl Iterator<Item = Explanation> {
        self.subs
            .iter()
            .map(|sub| sub.explanation(vec![reason.clone()]))
    }

    /// Returns the port slots of the consumers.
    pub fn consumers(&self) -> impl Iterator<Item = u32> {
        self.consumers.iter().map(|it| it.id().slot)
    }

    /// Returns the port slots of the producers.
    pub fn producers(&self) -> impl Iterator<Item = u32> {
        self.producers.iter().map(|it| it.id().slot)
    }

    /// Returns the memory used by the entries, which is 0 for a durable topic.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        match &self.payload {
            Payload::Memory(entries) => entries.memory_bytes(),
            Payload::Stored(_) => 0,
        }
    }

    /// Takes the state that completes the copy of a durable topic.
    pub fn take_end(&mut self) -> Option<Box<CopyEnd>> {
        match &mut self.payload {
            Payload::Memory(_) => None,
            Payload::Stored(end) => end.take(),
        }
    }

    /// Switches a durable topic to its synced copy. Returns the original, for
    /// [`Broker::discard_copy`].
    pub fn use_copy(&mut self, copy: CopyId) -> CopyId {
        self.subs
            .iter_mut()
            .for_each(Subscription::clear_ack_ticket);
        self.topic.switch_to(copy)
    }

    /// Returns the delivered but unacked messages of all subscriptions.
    #[must_use]
    pub fn unacked_messages(&self) -> u64 {
        self.subs
            .iter()
            .map(|it| it.pools().without_offers(it.backpressure().unacked()))
            .sum()
    }
}

/// Returns whether an effect is addressed to one of these consumers or producers.
fn is_for_ports(effect: &Effect, ports: &TopicResources) -> bool {
    match effect {
        Effect::HandOver { consumer, .. }
        | Effect::Offered { consumer, .. }
        | Effect::PoolReset { consumer, .. }
        | Effect::Lease { consumer, .. }
        | Effect::Reset { consumer, .. }
        | Effect::Wake { consumer }
        | Effect::Answered { consumer }
        | Effect::EndOfTopic { consumer }
        | Effect::Gap { consumer, .. }
        | Effect::Active { consumer, .. } => ports.consumers.contains(&consumer.slot),
        Effect::Credit { producer, .. }
        | Effect::Tail { producer, .. }
        | Effect::Deduplicates { producer, .. }
        | Effect::Terminated { producer }
        | Effect::Fenced { producer } => ports.producers.contains(&producer.slot),
        Effect::Receipts(receipts) => ports.producers.contains(&receipts.producer.slot),
        Effect::Dispatched { .. }
        | Effect::Reply { .. }
        | Effect::Disk(_)
        | Effect::Meta(_)
        | Effect::DeadLetter { .. }
        | Effect::Limit { .. }
        | Effect::LogState(_)
        | Effect::Stages { .. }
        | Effect::Warning(_) => false,
    }
}

/// The source of a migration.
impl Broker {
    /// Returns the delivered but unacked messages of all subscriptions of a topic.
    #[must_use]
    pub fn unacked_messages(&self, topic: TopicId) -> u64 {
        self.topics.find(topic).map_or(0, |topic| {
            topic
                .subs_in(&self.subs)
                .map(|it| it.pools().without_offers(it.backpressure().unacked()))
                .sum()
        })
    }

    /// Returns whether a topic's entries are on disk.
    #[must_use]
    pub fn is_stored(&self, topic: TopicId) -> bool {
        self.topics.find(topic).is_ok_and(Topic::is_stored)
    }

    /// Returns the resources that would migrate with a topic.
    ///
    /// # Errors
    /// [`ReleaseError::NotFound`].
    pub fn resources(&self, name: &str) -> Result<TopicResources, ReleaseError> {
        let topic = self.topics.named(name).ok_or(ReleaseError::NotFound)?;
        let consumers = topic.subs_in(&self.subs).flat_map(Subscription::ports);
        Ok(TopicResources {
            consumers: consumers.map(|port| port.0).collect(),
            producers: self
                .producers
                .of(topic.info().id)
                .map(|id| id.slot)
                .collect(),
            memory_bytes: match topic.is_stored() {
                true => 0,
                false => self.cx.log.memory_bytes_of(topic.info().slot),
            },
        })
    }

    /// Returns what prevents a migration indefinitely, so that the caller does not hold up clients
    /// for it.
    #[must_use]
    pub fn migration_blocker(&self, name: &str) -> Option<&'static str> {
        let topic = self.topics.named(name)?;
        let mut letters = topic
            .subs()
            .iter()
            .flat_map(|&id| self.cx.dead_letters.pending(id));
        if topic.access().has_waiting_producer() {
            Some(PRODUCER_WAITING)
        } else if topic.has_reserve(&self.cx.log) {
            Some(HAS_RESERVE)
        } else if topic.is_stored() && self.is_poisoned() {
            Some("its log has failed")
        } else if letters.any(|(_, failure)| failure.is_some()) {
            Some("its dead letters cannot be stored")
        } else {
            None
        }
    }

    /// Returns what has to finish before a topic can be released.
    fn unfinished_work(&self, topic: &Topic, producers: &[u32]) -> Option<&'static str> {
        let (info, cx, receipts) = (topic.info(), &self.cx, self.producers.receipts());
        let has_letters = |&id| cx.dead_letters.pending(id).next().is_some();
        if topic.access().has_waiting_producer() {
            Some(PRODUCER_WAITING)
        } else if topic.has_reserve(&self.cx.log) {
            Some(HAS_RESERVE)
        } else if topic.subs().iter().any(has_letters) {
            Some("its dead letters are in flight")
        } else if self.waiting_letters.has_any_for(info.id) {
            Some("letters for it are waiting for the disk")
        } else if !cx.effects.is_empty() || receipts.has_ready() {
            Some("its replies are in flight")
        } else if self.metadata.is_busy(&info.name) || topic.has_pending_seek(&self.subs) {
            Some("a change to it is being stored")
        } else if self.scans.is_scanning(info.id) {
            Some("a seek or subscribe is reading its entries")
        } else if topic.is_stored()
            && (cx.log.ready_end(info.slot) < cx.log.end(info.slot)
                || receipts.has_pending_for(producers))
        {
            Some("its entries are being stored")
        } else {
            None
        }
    }

    /// Returns whether [`Broker::begin_copy`] may be called, which has to wait while the topic is
    /// being packed. That or [`Broker::abort_copy`] must follow.
    pub fn prepare_copy(&mut self, name: &str) -> bool {
        let topic = self.topics.named(name).filter(|it| it.is_stored());
        topic.is_none_or(|topic| self.cx.log.prepare_copy(topic.info().slot))
    }

    /// Starts copying a topic. Returns `None` if it does not exist or is not durable.
    pub fn begin_copy(&mut self, name: &str) -> Option<Box<CopyHead>> {
        let topic = self.topics.named_mut(name).filter(|it| it.is_stored())?;
        Some(Box::new(
            topic.begin_export(self.options.shard, &mut self.cx.log),
        ))
    }

    /// Returns the entries to copy from ordinal `next` on. Earlier ones may then be trimmed.
    pub fn next_copy_step(&mut self, name: &str, next: u64) -> CopyStep {
        let topic = self.topics.named_mut(name);
        topic.map_or(CopyStep::Damaged, |it| {
            it.export_from(next, &mut self.cx.log)
        })
    }

    /// Holds further publishes, so that the copy can catch up.
    pub fn hold(&mut self, name: &str) {
        if let Some(topic) = self.topics.named_mut(name) {
            topic.close_tail(&mut self.subs, &mut self.cx);
            topic.freeze(&mut self.cx);
        }
    }

    /// Cancels the copy and resumes publishes and trimming.
    pub fn abort_copy(&mut self, name: &str) {
        if let Some(topic) = self.topics.named_mut(name).filter(|it| it.is_stored()) {
            topic.cancel_export(&mut self.cx);
        }
    }

    /// Removes a topic between two turns. A durable topic's entries stay in the log until
    /// [`Broker::discard_copy`].
    ///
    /// # Errors
    /// Fails without changing anything if the topic is missing or busy.
    pub fn release_topic(&mut self, name: &str) -> Result<Box<DetachedTopic>, ReleaseError> {
        let ports = self.resources(name)?;
        let topic = self.topics.named(name).ok_or(ReleaseError::NotFound)?;
        if let Some(why) = self.unfinished_work(topic, &ports.producers) {
            return Err(ReleaseError::Busy(why));
        }
        let TopicInfo { id, slot, .. } = *topic.info();
        self.deferred_acks
            .collect(&mut self.topics, &mut self.subs, &mut self.cx);
        self.topics[id].close_tail(&mut self.subs, &mut self.cx);
        self.record_acks();
        let (topic, subs, cx) = (&self.topics[id], &mut self.subs, &mut self.cx);
        let unacked = self.unacked_limit.on_leaving(topic, subs, cx);
        let limits = self.rate_limits.detach(topic, subs, cx);
        let payload = match topic.is_stored() {
            true => Payload::Stored(Some(Box::new(CopyEnd {
                record: topic.record(self.options.shard, subs),
                state: cx.log.copy_state(slot),
            }))),
            false => Payload::Memory(cx.log.export_topic(slot)),
        };
        let (topic, mut subs) = self.topics.release(id, subs, cx);
        subs.iter_mut().for_each(|sub| sub.suspend(cx.now.mono_ns));
        // Closing the tail and recording the last acks can notify handles, for example of the end
        // of the topic. Their ports leave before this shard executes another effect, so the target
        // does it.
        let effects;
        (effects, cx.effects) = (cx.effects.drain(..)).partition(|it| is_for_ports(it, &ports));
        let consumers = ports.consumers.into_iter().map(Port);
        let producers = self.producers.of(id).collect::<Vec<_>>().into_iter();
        Ok(Box::new(DetachedTopic {
            topic,
            subs,
            consumers: consumers
                .filter_map(|port| cx.consumers.remove(port))
                .collect(),
            producers: producers
                .filter_map(|id| self.producers.remove(id))
                .collect(),
            effects,
            limits,
            unacked,
            payload,
            serials: self.serials,
        }))
    }

    /// Drops an abandoned copy, or the original of a completed one, from the log.
    pub fn discard_copy(&mut self, copy: CopyId) {
        self.cx.log.drop_topic(copy.slot);
    }
}

/// The target of a migration.
impl Broker {
    pub(super) fn begin_import(&mut self, id: RequestId, head: Box<CopyHead>) -> Response {
        if self.producers.is_closed() || !self.options.durable {
            let why = "cannot be copied to a shard that is shutting down or has no directory";
            return Err(RequestError::not_possible(Resource::Topic, &head.name, why));
        }
        self.cx
            .effects
            .push_back(self.metadata.reserve_import(id, head));
        Ok(None)
    }

    /// Appends entries of a block to a copy. Returns how many the log had room for.
    ///
    /// # Errors
    /// Fails if the log will never accept the next entry.
    pub fn copy(
        &mut self,
        copy: CopyId,
        block: &EntryBuf,
        (first, count): (u32, u32),
    ) -> Result<u32, Refused> {
        for copied in 0..count {
            let entry = (block, first + copied);
            match self.cx.log.copy(copy.slot, entry, self.cx.now.mono_ns) {
                Ok(_) => {}
                Err(Refused::NoMemory) => return Ok(copied),
                Err(error) => return Err(error),
            }
        }
        Ok(count)
    }

    pub(super) fn end_import(&mut self, id: RequestId, copy: CopyId, end: CopyEnd) -> Response {
        self.cx.check_log()?;
        if self.producers.is_closed() {
            let why = "cannot be copied: the engine is shutting down";
            return Err(RequestError::not_possible(
                Resource::Topic,
                &end.record.name,
                why,
            ));
        }
        let record = TopicRecord {
            key: copy.key.0,
            shard: self.options.shard,
            ..end.record
        };
        self.cx.log.describe(copy.slot, &record.encode_short());
        let ticket = self.cx.log.end_copy(copy.slot, &end.state);
        self.commits.import(id, ticket, record);
        Ok(None)
    }

    /// Takes over a topic from another core. Returns its id on this one.
    pub fn adopt(&mut self, carried: DetachedTopic, now: Now) -> TopicId {
        let (subs, cx) = (&mut self.subs, &mut self.cx);
        cx.now = now;
        self.serials.advance_to(carried.serials);
        let slot = match carried.payload {
            Payload::Memory(entries) => cx.log.import_topic(entries),
            Payload::Stored(_) => {
                cx.log.resume_collection(carried.topic.info().slot);
                carried.topic.info().slot
            }
        };
        let topic = self
            .topics
            .adopt(carried.topic, slot, carried.subs, subs, cx);
        for producer in carried.producers {
            self.producers.insert(producer, topic.info().id);
        }
        for consumer in carried.consumers {
            cx.consumers.insert(consumer.port(), consumer);
        }
        cx.effects.extend(carried.effects);
        self.rate_limits.attach(carried.limits, topic, subs, cx);
        for &id in topic.subs() {
            subs[id].resume(cx);
        }
        self.unacked_limit
            .on_arrived(carried.unacked, topic, subs, cx);
        topic.info().id
    }
}
