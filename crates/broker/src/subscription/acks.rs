//! Acks: whole entries, parts of batches, everything up to a point; and their records in the log.

use std::ops::Range;

use pelton_metrics::Counter;
use pelton_storage::{AckDelta, Durability, Log, Position, TopicSlot};

use crate::ack_set::AckSet;
use crate::broker::{Flush, SubIndex};
use crate::change::Answer;
use crate::subscription::Subscription;
use crate::terminate::End;
use crate::window::State;
use crate::{Acks, Broker, ConsumerId, Reply, RequestError, RequestId};

impl Broker {
    /// An ack acts on the position, whoever sends it (rule D94); again changes nothing (D99).
    pub(crate) fn ack(&mut self, id: ConsumerId, position: Position) {
        if let Some((index, ordinal)) = self.resolve(id, position, true) {
            self.ack_ordinals(index, ordinal..ordinal + 1);
        }
    }

    /// As [`Broker::ack`] for consecutive entries of one ledger; of those that are trimmed or were
    /// never there nothing is left to do.
    pub(crate) fn ack_run(&mut self, id: ConsumerId, first: Position, entries: u32) {
        let Some(index) = self.acking(id, true) else {
            return;
        };
        let ordinals = self.log.ordinals(self.sub(index).slot, first, entries);
        if ordinals.is_empty() {
            return self.tally.count(Counter::AcksOfNoEntry);
        }
        self.ack_ordinals(index, ordinals);
    }

    /// Some messages of an entry are done; what was done before stays done (rule D95).
    pub(crate) fn ack_batch(&mut self, id: ConsumerId, position: Position, still: &[u64]) {
        if let Some((index, ordinal)) = self.resolve(id, position, true) {
            self.ack_part(index, ordinal, still);
        }
    }

    /// Everything before the entry, and the entry but for what `still` names (rule D97).
    pub(crate) fn ack_cumulative(&mut self, id: ConsumerId, position: Position, still: &[u64]) {
        if let Some((index, last)) = self.resolve(id, position, true) {
            self.ack_through(index, last, still);
        }
    }

    fn ack_through(&mut self, index: SubIndex, last: u64, still: &[u64]) {
        if !self.sub(index).kind.is_single() {
            return self.tally.count(Counter::AcksCumulativeOnShared);
        }
        let whole = still.iter().all(|&word| word == 0);
        let floor = self.sub(index).window.floor();
        let ordinals = floor..last + u64::from(whole);
        if self.dead_letters.is_empty() {
            self.ack_ordinals(index, ordinals);
        } else {
            self.ack_all_but_dead(index, ordinals);
        }
        if !whole {
            self.ack_part(index, last, still);
        }
    }

    /// A dead entry is acked when its copy is durable, not with those behind it (rule D119).
    #[cold]
    fn ack_all_but_dead(&mut self, index: SubIndex, ordinals: Range<u64>) {
        // The floor stands still meanwhile, maybe for long: nothing is looked at twice.
        let sub = self.sub_mut(index);
        let first = ordinals.start.max(sub.acked_up_to);
        sub.acked_up_to = first.max(ordinals.end);
        for ordinal in first..ordinals.end {
            if self.sub(index).window.get(ordinal) != State::DeadLettering {
                self.ack_ordinals(index, ordinal..ordinal + 1);
            }
        }
    }

    /// Which subscription and entry an ack or nack names; counts what names nothing.
    #[inline(always)]
    pub(crate) fn resolve(
        &mut self,
        id: ConsumerId,
        position: Position,
        is_ack: bool,
    ) -> Option<(SubIndex, u64)> {
        let index = self.acking(id, is_ack)?;
        let Some(ordinal) = self.log.ordinal(self.sub(index).slot, position) else {
            self.tally.count(Counter::AcksOfNoEntry);
            return None;
        };
        Some((index, ordinal))
    }

    /// The subscription that a consumer's acks are for; none while it is sought.
    #[inline(always)]
    fn acking(&mut self, id: ConsumerId, is_ack: bool) -> Option<SubIndex> {
        if let Some(Some(consumer)) = self.consumers.get_mut(id.slot as usize)
            && consumer.serial == id.serial
            && let Some(sub) = &self.subs[consumer.sub.0 as usize]
            && sub.seeks == 0
        {
            if is_ack {
                consumer.activity.acked_ns = self.now.mono_ns;
            }
            return Some(consumer.sub);
        }
        self.tally.count(Counter::AcksOfNobody);
        None
    }

    /// Acks a run. Held entries say how many messages they carry; others are looked up.
    pub(crate) fn ack_ordinals(&mut self, index: SubIndex, ordinals: Range<u64>) {
        let sub = self.subs[index.0 as usize].as_mut().expect("resolved");
        for ordinal in ordinals {
            let (before, mut messages) = sub.window.ack(ordinal);
            match before {
                State::Acked => continue,
                State::Held(slot) => {
                    self.freed.note(sub, &mut self.consumers, slot, messages);
                    if sub.released(&self.log, ordinal, messages) {
                        self.freed.note_key();
                    }
                }
                free => {
                    messages = self.log.messages(sub.slot, ordinal).unwrap_or(0);
                    if let Some(set) = sub.partial.get(&ordinal) {
                        messages = set.left();
                    }
                    match free {
                        State::Replay => sub.end_replay(&self.log, ordinal),
                        State::Delayed => sub.end_delay(&self.log, ordinal),
                        State::Later => sub.end_later(&self.log, ordinal),
                        State::Damaged => sub.end_damage(ordinal),
                        _ => {}
                    }
                    self.freed.note_key(); // what stood behind it may go
                }
            }
            if !sub.partial.is_empty() {
                sub.partial.remove(&ordinal);
            }
            if !sub.redeliveries.is_empty() {
                sub.redeliveries.remove(&ordinal);
            }
            sub.acked_messages += u64::from(messages);
            sub.note_ack(ordinal);
        }
        if !sub.ack_queued {
            sub.ack_queued = true;
            self.acked.push(index);
        }
        if self.freed.any() {
            self.wake_freed(index);
        }
    }

    /// Takes messages out of an entry; the last one acks it whole.
    fn ack_part(&mut self, index: SubIndex, ordinal: u64, still: &[u64]) {
        let topic = self.topic_at(self.sub(index).topic);
        let messages = self.log.messages(topic.slot, ordinal).unwrap_or(0);
        let enabled = topic.policy.acknowledgment_at_batch_index_level_enabled;
        let sub = self.subs[index.0 as usize].as_mut().expect("resolved");
        let state = sub.window.get(ordinal);
        if state == State::Acked {
            return;
        }
        let so_far = sub.partial.get(&ordinal).cloned();
        let mut set = so_far.unwrap_or_else(|| AckSet::full(messages));
        let done = set.merge(still);
        let left = set.left();
        if left == 0 {
            return self.ack_ordinals(index, ordinal..ordinal + 1);
        }
        if done == 0 || !enabled {
            return;
        }
        sub.partial.insert(ordinal, set);
        if state == State::Later {
            sub.later_batches.set(ordinal, left);
        }
        if let State::Held(slot) = state {
            sub.window.set(ordinal, state, left);
            self.freed.note(sub, &mut self.consumers, slot, done);
            if sub.released(&self.log, ordinal, done) {
                self.freed.note_key();
            }
        }
        sub.acked_messages += u64::from(done);
        sub.new_partial.push(ordinal);
        if !sub.ack_queued {
            sub.ack_queued = true;
            self.acked.push(index);
        }
        self.wake_freed(index);
    }

    /// Whoever may get more because of what was acked or given back, gets it (rule D104).
    pub(crate) fn wake_freed(&mut self, index: SubIndex) {
        if !self.freed.any() {
            return;
        }
        self.count_drained(index);
        if self.sub(index).holds.ranges_ns.is_some() {
            self.look_at_ranges(index);
        }
        while let Some(slot) = self.freed.pop() {
            self.offer(index, slot);
        }
        self.want(index);
    }

    /// Writes down the acks of this turn, one record a subscription, and lets the topics be trimmed.
    #[inline(always)]
    pub(crate) fn record_acks(&mut self) {
        while let Some(index) = self.acked.pop() {
            let Some(sub) = self.subs[index.0 as usize].as_mut() else {
                continue;
            };
            sub.ack_queued = false;
            sub.note_floor(self.now.mono_ns);
            let topic = sub.topic;
            let state = self.topics[topic as usize]
                .as_ref()
                .expect("a subscription has a topic");
            // What is done away with while a seek is on its way is not to be found behind its record.
            if state.durability.is_stored() && sub.durable && sub.seeks == 0 {
                record_acks_of(sub, state.slot, &mut self.log);
            }
            sub.new_acks.clear();
            sub.new_partial.clear();
            let ended = state.end == End::Terminated;
            let may_be_exempt = sub.waits_for_tokens()
                && !state
                    .policy
                    .dispatch_throttling_on_non_backlog_consumer_enabled;
            if !sub.followed.is_empty() {
                self.look_at_followed(index);
            }
            self.mark_trim(topic);
            self.arm_census();
            if ended {
                self.look_for_end(index);
            }
            if may_be_exempt {
                self.want(index); // once it has caught up, no limit is its own (rule D47)
            }
        }
    }

    /// Each acts on its position, whatever becomes of the others.
    pub(crate) fn take_acks(&mut self, id: RequestId, acks: &Acks) -> Answer {
        let found = self.find_sub(acks.topic, &acks.subscription).ok().flatten();
        let index = found.filter(|&index| self.heeds(index, acks.consumer));
        let index = index.ok_or_else(|| no_consumer(acks.consumer))?;
        if self.topic_at(acks.topic.0).durability == Durability::NonPersistent {
            return Ok(Some(Reply::Done));
        }
        let mut any_unknown = false;
        for (position, still) in &acks.entries {
            match self.log.ordinal(self.sub(index).slot, *position) {
                Some(last) if acks.cumulative => self.ack_through(index, last, still),
                Some(ordinal) => self.ack_part(index, ordinal, still),
                None => any_unknown |= !self.is_passed(index, *position),
            }
        }
        if any_unknown {
            return Err(RequestError::NotPossible {
                what: "subscription",
                name: acks.subscription.clone(),
                why: "has no such entry to ack: it is beyond the end, or of an unknown ledger",
            });
        }
        self.flush_acks_of(id, index)
    }

    /// Whether the acks of an attachment count, be it ended: not after a seek (rule D99).
    fn heeds(&self, index: SubIndex, consumer: ConsumerId) -> bool {
        let sub = self.sub(index);
        let age = |serial: u32| serial.wrapping_sub(sub.first_serial);
        sub.seeks == 0 && age(consumer.serial) < age(self.next_serial)
    }

    /// Whether a position without an entry may have had one that is done. What was deleted before a
    /// restart has left no trace.
    fn is_passed(&self, index: SubIndex, position: Position) -> bool {
        let (slot, floor) = (self.sub(index).slot, self.sub(index).window.floor());
        match self.log.position_before(slot, floor) {
            Some(mark_delete) => position <= mark_delete,
            None => (self.log.position(slot, floor)).is_none_or(|first| position < first),
        }
    }

    pub(crate) fn flush_acks(&mut self, id: RequestId, consumer: ConsumerId) -> Answer {
        let attached = self.attachment(consumer);
        let index = attached.ok_or_else(|| no_consumer(consumer))?.sub;
        self.flush_acks_of(id, index)
    }

    pub(crate) fn flush_acks_of(&mut self, id: RequestId, index: SubIndex) -> Answer {
        self.record_acks();
        let durability = self.topic_at(self.sub(index).topic).durability;
        let Some(ticket) = self.sub(index).ack_ticket else {
            return Ok(Some(Reply::Done));
        };
        if ticket <= self.log.done_through(durability) {
            return Ok(Some(Reply::Done));
        }
        if let Some(error) = &self.poisoned {
            return Err(RequestError::Poisoned {
                error: error.clone(),
            });
        }
        self.log.commit_soon();
        self.flushes.push(Flush {
            id,
            ticket,
            durability,
        });
        Ok(None)
    }
}

impl Subscription {
    fn note_ack(&mut self, ordinal: u64) {
        match self.new_acks.last_mut() {
            Some((first, count)) if *first + *count == ordinal => *count += 1,
            _ => self.new_acks.push((ordinal, 1)),
        }
    }
}

fn no_consumer(consumer: ConsumerId) -> RequestError {
    RequestError::NotFound {
        what: "consumer",
        name: format!("{consumer:?}"),
    }
}

#[inline(never)]
fn record_acks_of(sub: &mut Subscription, slot: TopicSlot, log: &mut Log) {
    let floor = sub.window.floor();
    if floor > sub.recorded_floor
        && let Some(last) = log.position(slot, floor - 1)
    {
        sub.ack_ticket = Some(log.ack_record(slot, sub.key, AckDelta::MarkDelete(last)));
        sub.recorded_floor = floor;
    }
    sub.ranges.clear();
    for &(first, count) in &sub.new_acks {
        for position in (first.max(floor)..first + count).filter_map(|o| log.position(slot, o)) {
            match sub.ranges.last_mut() {
                Some((start, entries)) if position.is_behind(*start, *entries) => *entries += 1,
                _ => sub.ranges.push((position, 1)),
            }
        }
    }
    if !sub.ranges.is_empty() {
        sub.ack_ticket = Some(log.ack_record(slot, sub.key, AckDelta::Ranges(&sub.ranges)));
    }
    // An entry that was acked whole since is in the ranges already.
    let sets = sub.new_partial.iter().filter_map(|&ordinal| {
        let set = sub.partial.get(&ordinal)?;
        Some((log.position(slot, ordinal)?, set.words()))
    });
    let sets: Vec<_> = sets.collect();
    if !sets.is_empty() {
        sub.ack_ticket = Some(log.ack_record(slot, sub.key, AckDelta::Batch(&sets)));
    }
}
