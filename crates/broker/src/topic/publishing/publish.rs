//! The publish path: admission checks, deduplication, the append and its receipt.
//!
//! An entry from a producer's ring takes one of three ways, so that it pays only for what it uses:
//!
//! | Method | For |
//! |---|---|
//! | `publish` | A plain entry, on a topic without conditions or a shared tail |
//! | `publish_shared` | A plain entry, on a topic with a shared tail or with a body that the log may keep |
//! | `publish_checked` | All others |
//!
//! Each ends in one of two results. The entry is *taken*, and gets a receipt that says whether it
//! was stored, was a duplicate or was refused. Or it is *held*: it stays in the ring, and the shard
//! offers it again later. Dead letters have no producer, and enter through `letters.rs`.

use pelton_metrics::Counter;
use pelton_storage::{Durability, Encoding, IdHash, NewEntry, Refused, Ticket};

use super::appends::Added;
use super::receipts::{Append, ReceiptQueue};
use crate::api::{
    BacklogPolicy, Chunk, ChunkAction, Effect, Exemption, Handled, MESSAGES_PER_ENTRY_MAX,
    Numbered, Outcome, OutputId, ProducerId, Publish, Receipts, RecentChunks, Refusal,
    SendFallback, StopOn, TopicId,
};
use crate::context::Ctx;
use crate::ids::IdMap;
use crate::subscription::Subscriptions;
use crate::topic::Topic;
use crate::topic::producers::dedup::Duplicates;
use crate::topic::producers::producer::Producer;
use crate::topic::producers::turns::Room;
use crate::topic::shares::{Origin, Verdict};
use crate::topic::table::Topics;
use crate::topic::tail::slot::TailSlot;

/// The producers of a shard and their pending receipts. Every accepted publish gets exactly one
/// receipt.
#[derive(Debug, Default)]
pub(crate) struct Producers {
    by_port: IdMap<ProducerId, Producer>,
    receipts: ReceiptQueue,
    closed: bool,
    is_memory_closed: bool,
}

/// Why a publish is not appended.
pub(in crate::topic) enum Rejection {
    /// It stays in the ring until the topic has moved.
    Frozen,
    /// It stays in the ring, and its producer is in the topic's line.
    Waits(Room),
    /// It is stored already. Its receipt has this outcome.
    Duplicate(Outcome),
    Refused(Refusal),
}

impl Producers {
    /// Refuses all further publishes.
    pub(crate) fn close(&mut self) {
        self.closed = true;
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed
    }

    /// Refuses all further publishes to memory topics, also those of later producers.
    pub(crate) fn close_memory(&mut self, topics: &mut Topics) {
        self.is_memory_closed = true;
        for producer in self.by_port.values_mut() {
            let topic = &mut topics[producer.topic()];
            if topic.info.durability == Durability::Memory {
                topic.stop_producer(producer);
            }
        }
    }

    /// Returns whether [`Producers::close_memory`] has closed the topics with this durability.
    pub(crate) fn has_closed(&self, durability: Durability) -> bool {
        self.is_memory_closed && durability == Durability::Memory
    }

    pub(crate) fn receipts(&self) -> &ReceiptQueue {
        &self.receipts
    }

    #[inline]
    pub(crate) fn receipts_mut(&mut self) -> &mut ReceiptQueue {
        &mut self.receipts
    }

    /// Adds a producer and binds it to `topic`.
    pub(crate) fn insert(&mut self, mut producer: Producer, topic: TopicId) {
        producer.rebind(topic);
        self.by_port.insert(producer.id(), producer);
    }

    pub(crate) fn remove(&mut self, id: ProducerId) -> Option<Producer> {
        self.get(id)?;
        self.by_port.remove(id)
    }

    #[inline(always)]
    pub(in crate::topic) fn get(&self, id: ProducerId) -> Option<&Producer> {
        self.by_port
            .get(id)
            .filter(|it| it.id().serial == id.serial)
    }

    pub(in crate::topic) fn get_mut(&mut self, id: ProducerId) -> Option<&mut Producer> {
        self.by_port.get_mut(id).filter(|it| it.id() == id)
    }

    /// Returns the topic of the producer in a port slot.
    pub(crate) fn topic_at(&self, slot: u32) -> Option<TopicId> {
        let producer = self.by_port.get(ProducerId { slot, serial: 0 });
        producer.map(Producer::topic)
    }

    pub(crate) fn of(&self, topic: TopicId) -> impl Iterator<Item = ProducerId> {
        let attached = self.by_port.values().filter(move |it| it.topic() == topic);
        attached.map(Producer::id)
    }

    pub(crate) fn with_token(&self, token: u64) -> Option<ProducerId> {
        let mut attached = self.by_port.values();
        attached.find(|it| it.token() == token).map(Producer::id)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Producer> {
        self.by_port.values_mut()
    }

    /// Appends one entry. This is the hot path, and does not allocate.
    #[inline(always)]
    pub(crate) fn publish(
        &mut self,
        id: ProducerId,
        entry: &Publish<'_>,
        topics: &mut Topics,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Handled {
        let Some(producer) = self.get(id).filter(|_| !self.closed) else {
            return self.refuse(id, entry, Refusal::Closed, topics, cx);
        };
        let topic = &mut topics[producer.topic()];
        let is_timed = entry.deliver_at_ms | entry.deadline_ms != 0;
        let is_output = entry.output.is_some() || entry.needs_sync;
        let is_special = is_timed || entry.chunk.is_some() || is_output || entry.id.is_some();
        if !has_valid_count(entry) || topic.gate.needs_checks || is_special {
            return self.publish_checked(id, entry, topics, subs, cx);
        }
        if topic.tail.is_some() || entry.shared.is_some() {
            return self.publish_shared(id, entry, topics, subs, cx);
        }
        // The constant leaves the adoption of a body out of the inlined append.
        let new = NewEntry {
            shared: None,
            ..new_entry(entry, producer, cx.now.wall_ms)
        };
        match self.append(id, entry.sequence, (&new, None), topic, subs, cx) {
            Ok(()) => Handled::Taken,
            Err(error) => self.on_append_failed(id, entry, error, topics, subs, cx),
        }
    }

    /// Publishes a plain entry to a topic that has a shared tail, open or not, or one with a [shared](Publish::shared) body.
    #[inline(never)]
    fn publish_shared(
        &mut self,
        id: ProducerId,
        entry: &Publish<'_>,
        topics: &mut Topics,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Handled {
        let producer = &self.by_port[id];
        let (topic, new) = (
            &mut topics[producer.topic()],
            new_entry(entry, producer, cx.now.wall_ms),
        );
        match self.append_to_tail(id, entry.sequence, (&new, None), topic, subs, cx) {
            Ok(true) => return Handled::Taken,
            Ok(false) => {}
            Err(error) => return self.on_append_failed(id, entry, error, topics, subs, cx),
        }
        if let Err(error) = self.append(id, entry.sequence, (&new, None), topic, subs, cx) {
            return self.on_append_failed(id, entry, error, topics, subs, cx);
        }
        topic.consider_opening_tail(&new, subs, cx);
        Handled::Taken
    }

    /// Appends an entry to the topic's tail. Returns `false` if that is closed, or now has been.
    #[inline(always)]
    fn append_to_tail(
        &mut self,
        producer: ProducerId,
        sequence: u64,
        (new, id): (&NewEntry<'_>, Option<&IdHash>),
        topic: &mut Topic,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Result<bool, Refused> {
        let has_watermark = topic.tail.has_watermark();
        if has_watermark {
            topic.tail.offer(&mut self.by_port[producer], cx);
        }
        if !topic.has_open_tail() {
            return Ok(false);
        }
        let Some(position) = topic.append_to_tail((new, id), subs, cx)? else {
            return Ok(false);
        };
        // Without a watermark the entry is stored by its append, and its receipt waits behind no other.
        let mut durability = Durability::Memory;
        if has_watermark {
            // The entry gets its place in a commit only when it is reconciled.
            topic.reconcile_appends(subs, cx);
            durability = topic.info.durability;
        }
        let append = Append {
            producer,
            sequence,
            position,
            ticket: topic.tail.ticket_of_appends(topic.info.slot, &mut cx.log),
        };
        (self.receipts).push(durability, append, &mut cx.effects);
        Ok(true)
    }

    /// Publishes an entry that is invalid, timed, a chunk, idempotent or a stage's output, or whose
    /// topic has conditions to check.
    ///
    /// Producers may be appending to the shared tail at the same time. The checks must not miss
    /// those entries, so the tail is first reconciled as far as they need, or else closed.
    #[cold]
    #[inline(never)]
    fn publish_checked(
        &mut self,
        id: ProducerId,
        entry: &Publish<'_>,
        topics: &mut Topics,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Handled {
        let producer = &mut self.by_port[id];
        let (topic, scope) = (&mut topics[producer.topic()], producer.scope());
        let may_share = topic.tail.is_some() && is_shareable(entry, topic, cx);
        match may_share {
            true => topic.prepare_checks(entry.id, subs, cx),
            false => topic.bypass_tail(subs, cx),
        }
        let mut has_collected = false;
        let checked = loop {
            match topic.check_publish(producer, entry, subs, cx) {
                // Readers may have made room since the last trim.
                Err(Rejection::Refused(Refusal::Unclaimed)) if !has_collected => {
                    has_collected = true;
                    topic.close_tail_for(SendFallback::Limit, subs, cx);
                    (topic.subs.iter()).for_each(|&id| subs.collect_all_acks(id, cx));
                    topic.unclaimed.follow(&topic.subs, subs);
                }
                checked => break checked,
            }
        };
        if !matches!(checked, Ok(_) | Err(Rejection::Waits(_))) {
            topic.leave_line(producer);
        }
        if !matches!(checked, Ok(_) | Err(Rejection::Duplicate(_))) {
            // The entry is held or refused. With the tail open, later entries could be appended
            // directly and overtake it. Closing the tail sends them through the same checks.
            let cause = match checked {
                Err(Rejection::Waits(Room::Quota) | Rejection::Refused(Refusal::BacklogQuota)) => {
                    SendFallback::Limit
                }
                _ => SendFallback::Entry,
            };
            topic.close_tail_for(cause, subs, cx);
            topic.bypass_tail(subs, cx);
        }
        let chunk = match checked {
            Ok(chunk) => chunk,
            Err(Rejection::Waits(Room::Quota)) if producer.is_forwarder() => {
                return Handled::HeldByQuota;
            }
            Err(Rejection::Frozen | Rejection::Waits(_)) => return Handled::Held,
            // A refusal would stop a forwarder for good, although these end once a consumer comes.
            Err(Rejection::Refused(Refusal::Unclaimed | Refusal::UnreadLetters))
                if producer.is_forwarder() =>
            {
                return Handled::HeldUnclaimed;
            }
            Err(Rejection::Refused(why)) => return self.refuse(id, entry, why, topics, cx),
            Err(Rejection::Duplicate(outcome)) => {
                cx.metrics.count(Counter::Duplicates);
                topic.set_detour(Some(match entry.id {
                    Some(_) => SendFallback::Entry,
                    None => SendFallback::Sequence,
                }));
                // The receipt has to follow that of the original.
                let durability = match entry.needs_sync {
                    true => Durability::Synced,
                    false => topic.info.durability,
                };
                let (receipts, effects) = (&mut self.receipts, &mut cx.effects);
                // Nothing would start a sync for the appends to a `Written` topic, and an original that needs
                // one is not among them.
                let original = match durability == topic.info.durability {
                    true => (
                        durability,
                        topic.tail.ticket_of_appends(topic.info.slot, &mut cx.log),
                    ),
                    false => (durability, Ticket(0)),
                };
                receipts.push_duplicate(original, id, entry.sequence, outcome, effects);
                return Handled::Taken;
            }
        };
        if let Some(turns) = &mut topic.gate.turns
            && !producer.passes_quota(entry)
            && turns.is_room_reserved(topic.info.slot, &cx.log)
        {
            return self.on_backlog_full(id, entry, topics, subs, cx);
        }
        let properties = entry.chunk.map(Chunk::properties).unwrap_or_default();
        let mut new = NewEntry {
            properties: &properties,
            deliver_at_ms: entry.deliver_at_ms,
            deadline_ms: entry.deadline_ms,
            ..new_entry(entry, producer, cx.now.wall_ms)
        };
        // The chunks of a message share one sequence id. Only the last chunk stores it, or the
        // others would look like duplicates of the first.
        let is_last = entry.chunk.is_none_or(|it| it.id >= it.count.get() - 1);
        let numbered = topic.dedup_sequences(entry).filter(|_| is_last);
        if let Some(numbered) = numbered {
            (new.sequence, new.is_numbered) = (numbered.highest(), true);
        } else if let Some(ChunkAction::Track { producer, sequence }) = chunk {
            (new.producer, new.sequence, new.is_numbered) = (producer, sequence, true);
        } else if let Some(OutputId { stream, sequence }) = entry.output {
            (new.producer, new.sequence, new.is_numbered) = (stream.get(), sequence, true);
        }
        if entry.needs_sync {
            return match self.append_synced(id, entry, &new, topic, subs, cx) {
                Ok(()) => Handled::Taken,
                Err(error) => self.on_append_failed(id, entry, error, topics, subs, cx),
            };
        }
        let was_open = topic.has_open_tail();
        // A tail stays closed while the topic has a line, so this producer is not in one.
        let is_in_tail =
            match self.append_to_tail(id, entry.sequence, (&new, entry.id), topic, subs, cx) {
                Ok(is_in_tail) => is_in_tail,
                Err(error) => return self.on_append_failed(id, entry, error, topics, subs, cx),
            };
        if is_in_tail {
            if numbered.is_some() {
                topic.set_detour(Some(SendFallback::Sequence));
                // The log learns the sequence ids in a tail only when it reconciles, and
                // `credit_sequences` below needs this one.
                topic.reconcile_appends(subs, cx);
            }
        } else if was_open && entry.id.is_some() {
            // The tail has just closed, and a producer may have appended the same id since the check.
            return self.publish_checked(id, entry, topics, subs, cx);
        } else {
            let appended = self.append(id, entry.sequence, (&new, entry.id), topic, subs, cx);
            if let Err(error) = appended {
                return self.on_append_failed(id, entry, error, topics, subs, cx);
            }
            topic.leave_line(&mut self.by_port[id]);
            if may_share {
                topic.consider_opening_tail(&new, subs, cx);
            }
        }
        if let Some(numbered) = numbered {
            topic.gate.refused.remove(scope.key(), numbered);
            self.by_port[id].record_stored(numbered);
            topic.credit_sequences(&mut self.by_port[id], numbered, cx);
        }
        Handled::Taken
    }

    #[inline(always)]
    fn append(
        &mut self,
        producer: ProducerId,
        sequence: u64,
        (new, id): (&NewEntry<'_>, Option<&IdHash>),
        topic: &mut Topic,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Result<(), Refused> {
        let (slot, now_ns) = (topic.info.slot, cx.now.mono_ns);
        let appended = match id {
            None => cx.log.append(slot, new, now_ns)?,
            Some(&id) => cx.log.append_with_id(slot, new, id, now_ns)?,
        };
        let (entry, has_id) = (new, id.is_some());
        topic.on_added(appended.ordinal, Added::Entry { entry, has_id }, subs, cx);
        let append = Append {
            producer,
            sequence,
            position: appended.position,
            ticket: appended.ticket,
        };
        self.receipts
            .push(topic.info.durability, append, &mut cx.effects);
        Ok(())
    }

    /// Appends a checked entry that [needs a sync](Publish::needs_sync).
    ///
    /// Only its receipt waits for that. Consumers get it as early as any entry of its topic, and keep
    /// their leases on a mapped tail.
    #[inline(never)]
    fn append_synced(
        &mut self,
        producer: ProducerId,
        entry: &Publish<'_>,
        new: &NewEntry<'_>,
        topic: &mut Topic,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Result<(), Refused> {
        let slot = topic.info.slot;
        let position = if let Some(position) = topic.append_to_tail((new, None), subs, cx)? {
            topic.set_detour(Some(SendFallback::Entry));
            // A sync covers only the entries that have been reconciled.
            topic.reconcile_appends(subs, cx);
            position
        } else {
            let (appended, has_id) = (cx.log.append(slot, new, cx.now.mono_ns)?, false);
            let added = Added::Entry { entry: new, has_id };
            topic.on_added(appended.ordinal, added, subs, cx);
            topic.leave_line(&mut self.by_port[producer]);
            if is_shareable(entry, topic, cx) {
                topic.consider_opening_tail(new, subs, cx);
            }
            appended.position
        };
        let append = Append {
            producer,
            sequence: entry.sequence,
            position,
            ticket: cx.log.sync_soon(slot),
        };
        (self.receipts).push(Durability::Synced, append, &mut cx.effects);
        Ok(())
    }

    #[cold]
    #[inline(never)]
    fn on_append_failed(
        &mut self,
        id: ProducerId,
        entry: &Publish<'_>,
        error: Refused,
        topics: &mut Topics,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Handled {
        let producer = &self.by_port[id];
        let topic = &topics[producer.topic()];
        if error == Refused::NoMemory && topic.info.durability == Durability::Memory {
            return self.on_backlog_full(id, entry, topics, subs, cx);
        }
        // Outputs and follow-ups drain a backlog, so they may use the margin of the disk.
        if error == Refused::DiskFull
            && (producer.is_forwarder()
                || producer.passes_quota(entry)
                || entry.exemption == Exemption::Output)
            && let Some(_loan) = cx.log.lend_margin()
        {
            return self.publish_checked(id, entry, topics, subs, cx);
        }
        let producer = &mut self.by_port[id];
        let topic = &mut topics[producer.topic()];
        // Whatever else it waits for is the same for all topics, and the shard keeps that in order.
        topic.leave_line(producer);
        let why = match error {
            // A non-persistent topic never makes a producer wait. It drops the entry instead.
            Refused::NoMemory if topic.info.durability == Durability::NonPersistent => {
                for &sub in &topic.subs {
                    subs[sub].count_dropped(entry.messages);
                }
                self.receipts
                    .push_unstored(id, entry.sequence, Outcome::Unstored, &mut cx.effects);
                return Handled::Taken;
            }
            // A durable topic waits for the disk, so freeing the memory of other topics would not help.
            Refused::NoMemory => return Handled::Held,
            // `NoDisk` cannot occur: a durable topic is never opened without a directory.
            Refused::TooLarge | Refused::NoDisk => Refusal::Invalid,
            // A refusal would stop a forwarder for good, and a full disk can pass.
            Refused::DiskFull if producer.is_forwarder() => return Handled::Held,
            Refused::DiskFull => Refusal::DiskFull,
            Refused::Poisoned => Refusal::Poisoned,
        };
        self.refuse(id, entry, why, topics, cx)
    }

    /// Handles an entry of a memory topic for which the backlog has no room.
    fn on_backlog_full(
        &mut self,
        id: ProducerId,
        entry: &Publish<'_>,
        topics: &mut Topics,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Handled {
        let producer = &mut self.by_port[id];
        let properties = entry.chunk.map(Chunk::properties).unwrap_or_default();
        let new = NewEntry {
            properties: &properties,
            ..new_entry(entry, producer, cx.now.wall_ms)
        };
        let (topic, is_forwarder) = (producer.topic(), producer.is_forwarder());
        let origin = match producer.passes_quota(entry) {
            true if entry.exemption >= Exemption::Cycle => Origin::Cycle,
            true => Origin::FollowUp,
            false if is_forwarder => Origin::Output,
            false => Origin::Send,
        };
        let verdict = match topics.make_room(topic, &new, origin, subs, cx) {
            Verdict::Waits(_) if entry.exemption == Exemption::Full => Verdict::Passes,
            verdict => verdict,
        };
        match verdict {
            Verdict::Passes => {
                let (is_follow_up, state) = (origin.is_follow_up(), &mut topics[topic]);
                (cx.log).overdraw(state.info.slot, new.payload_bytes(), is_follow_up);
                (state.gate.turns.iter_mut()).for_each(|it| it.on_overdraft(is_follow_up));
                let handled = self.publish_checked(id, entry, topics, subs, cx);
                topics[topic].after_overdraft(subs, cx);
                handled
            }
            Verdict::Waits(room) => {
                topics[topic].wait_for(room, producer, cx);
                Handled::Held
            }
            // A refusal would stop a forwarder for good, and keys can be deleted.
            Verdict::ViewFull if is_forwarder => {
                topics[topic].wait_for(Room::View, producer, cx);
                Handled::Held
            }
            Verdict::ViewFull => {
                topics[topic].leave_line(producer);
                topics.warn_of_full_view(topic, entry.messages, cx);
                self.refuse(id, entry, Refusal::ViewFull, topics, cx)
            }
        }
    }

    #[cold]
    #[inline(never)]
    fn refuse(
        &mut self,
        id: ProducerId,
        entry: &Publish<'_>,
        why: Refusal,
        topics: &mut Topics,
        cx: &mut Ctx,
    ) -> Handled {
        if why != Refusal::Closed {
            let producer = &mut self.by_port[id];
            topics[producer.topic()].prepare_for_resend(producer, entry, why, cx);
        }
        cx.effects.push_back(Effect::Receipts(Receipts {
            producer: id,
            first_sequence: entry.sequence,
            count: 1,
            outcome: Outcome::Refused(why),
        }));
        Handled::Taken
    }
}

impl Topic {
    /// Runs the admission checks. Returns how to store the entry if it is a chunk.
    #[inline(always)]
    pub(super) fn check_publish(
        &mut self,
        producer: &mut Producer,
        entry: &Publish<'_>,
        subs: &Subscriptions,
        cx: &mut Ctx,
    ) -> Result<Option<ChunkAction>, Rejection> {
        let refuse = |why| Err(Rejection::Refused(why));
        if !has_valid_count(entry) {
            return refuse(match entry.messages {
                _ if producer.stopped() => Refusal::Closed,
                0 if entry.body.is_empty() => Refusal::Malformed,
                _ => Refusal::Invalid,
            });
        }
        if self.is_frozen() {
            return Err(Rejection::Frozen);
        }
        if self.gate.terminated {
            return refuse(Refusal::Terminated);
        }
        let (numbered, name_hash) = (self.dedup_sequences(entry), producer.name_hash());
        producer.admit().map_err(Rejection::Refused)?;
        let last_sequence = |producer| cx.log.last_sequence(self.info.slot, producer);
        let chunk = (entry.numbered.and(entry.chunk))
            .map(|chunk| RecentChunks::load(name_hash, last_sequence).classify(chunk, entry.body));
        let is_tracked =
            numbered.is_some() || chunk.is_some() || entry.output.is_some() || entry.id.is_some();
        if is_tracked && self.is_stored() && cx.is_poisoned() {
            return refuse(Refusal::Poisoned);
        }
        let is_stored = |id: OutputId| last_sequence(id.stream.get()) >= Some(id.sequence);
        if chunk == Some(ChunkAction::Duplicate) || entry.output.is_some_and(is_stored) {
            return Err(Rejection::Duplicate(Outcome::Duplicate));
        }
        if let Some(&id) = entry.id
            && let Some(position) = self.check_id(id, cx).map_err(Rejection::Refused)?
        {
            return Err(Rejection::Duplicate(Outcome::DuplicateOf(position)));
        }
        match numbered.map(|it| self.duplicates(producer.scope(), it, &cx.log)) {
            None | Some(Duplicates::None) => {}
            Some(Duplicates::All) => return Err(Rejection::Duplicate(Outcome::Duplicate)),
            Some(Duplicates::Some(new)) => {
                if let Some(new) = new {
                    self.gate.refused.insert(producer.scope().key(), new);
                }
                return refuse(Refusal::PartlyDuplicate);
            }
        }
        if entry.deliver_at_ms > cx.now.wall_ms && !self.policy.allows_delay(entry, cx.now) {
            return refuse(Refusal::DelayTooLong);
        }
        // The quota is checked last: an entry must not wait for room only to be refused for another
        // reason, and an atomic write whose acks make room needs no further check.
        //
        // The quota and the line apply only to the first chunk of a message. If they cut it off, no
        // consumer could reassemble and ack the chunks that are stored, so they would stay in the
        // backlog.
        let continues = entry.chunk.is_some_and(|it| it.id > 0)
            && matches!(chunk, Some(ChunkAction::Track { .. }));
        if !continues && !self.unclaimed.has_room(&self.info, entry.body.len(), cx) {
            return refuse(Refusal::Unclaimed);
        }
        if self.gate.has_unread_letters {
            // The shard of the letters does not report that they were read.
            if !self
                .subs
                .iter()
                .any(|&it| cx.dead_letters.is_gate_closed(it))
            {
                self.gate.has_unread_letters = false;
                self.update_gate();
            } else if !continues && !producer.passes_quota(entry) {
                return refuse(Refusal::UnreadLetters);
            }
        }
        let exceeded = self.check_quota(subs, cx);
        if continues || producer.has_had_turn() {
            return Ok(chunk);
        }
        match exceeded {
            None => (self.wait_for_turn(producer, entry, cx))
                .map_or(Ok(chunk), |it| Err(Rejection::Waits(it))),
            // It does not join the line, whose first may be waiting for the job that has sent it.
            Some(_) if producer.passes_quota(entry) => Ok(chunk),
            Some(policy)
                if producer.is_forwarder()
                    || (producer.waits_at_quota()
                        && policy == BacklogPolicy::ProducerRequestHold) =>
            {
                self.wait_for(Room::Quota, producer, cx);
                Err(Rejection::Waits(Room::Quota))
            }
            Some(_) => refuse(Refusal::BacklogQuota),
        }
    }

    fn dedup_sequences(&self, entry: &Publish<'_>) -> Option<Numbered> {
        entry.numbered.filter(|_| self.policy.deduplication_enabled)
    }

    /// Makes sure that a refused entry can be sent again.
    ///
    /// The producer may have sent later entries before it learns of the refusal. Storing those
    /// would change the order. With deduplication they would also raise the highest sequence id,
    /// and the resend would be dropped as a duplicate. So a producer is stopped if its [`StopOn`]
    /// asks for that. With deduplication, the refused ids are remembered so that the resend is
    /// recognized.
    fn prepare_for_resend(
        &mut self,
        producer: &mut Producer,
        entry: &Publish<'_>,
        why: Refusal,
        cx: &Ctx,
    ) {
        let scope = producer.scope();
        let deduplicates = self.policy.deduplication_enabled;
        let is_transient = matches!(
            why,
            Refusal::DiskFull
                | Refusal::BacklogQuota
                | Refusal::ViewFull
                | Refusal::Unclaimed
                | Refusal::UnreadLetters
        );
        let stops = match producer.stop_on() {
            // A client fails that batch for good, and has no resend for which the later ones could wait.
            _ if why == Refusal::PartlyDuplicate && producer.encoding() == Encoding::Pulsar => {
                false
            }
            StopOn::Never => false,
            StopOn::Numbered => deduplicates && entry.numbered.is_some(),
            StopOn::Quota => why == Refusal::BacklogQuota,
            StopOn::Refusal => is_transient || deduplicates || entry.chunk.is_some(),
            StopOn::Permanent => true,
        };
        if stops {
            self.stop_producer(producer);
        }
        if let Some(numbered) = entry.numbered.filter(|_| deduplicates)
            && self.duplicates(scope, numbered, &cx.log) == Duplicates::None
        {
            self.gate.refused.insert(scope.key(), numbered);
        }
    }
}

#[inline(always)]
fn has_valid_count(entry: &Publish<'_>) -> bool {
    (1..=MESSAGES_PER_ENTRY_MAX).contains(&entry.messages)
}

/// Returns whether the shared tail can take an entry that needs checks, once it has passed them.
fn is_shareable(entry: &Publish<'_>, topic: &Topic, cx: &Ctx) -> bool {
    has_valid_count(entry)
        && entry.deliver_at_ms == 0
        && entry.chunk.is_none()
        && entry.output.is_none()
        // The id of a durable topic must survive a crash with its entry, so it has to be in the block too.
        && (entry.id.is_none() || !topic.is_stored() || topic.id_credit(cx) != 0)
}

#[inline(always)]
pub(super) fn new_entry<'a>(entry: &Publish<'a>, producer: &Producer, now_ms: u64) -> NewEntry<'a> {
    NewEntry {
        body: entry.body,
        shared: entry.shared,
        encoding: producer.encoding(),
        messages: entry.messages,
        key_hash: entry.key_hash,
        producer: producer.name_hash(),
        sequence: entry.sequence.wrapping_add(entry.appended),
        publish_ms: now_ms,
        arrived_ns: entry.arrived_ns,
        ..NewEntry::default()
    }
}
