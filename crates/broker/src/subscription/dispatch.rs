//! One pass of a dispatcher: gate, plan, read, hand over.
//!
//! The gate is "some consumer may get an entry", never a sum. Candidates are what is owed again,
//! lowest first, then what was never sent. Entries in memory are handed over in the pass that plans
//! them, as runs of consecutive slots of one block; others are fetched, and the pass that the fetch
//! wakes finds them in memory. Permits are debited at hand-over, by the exact count of each entry.

use std::collections::VecDeque;
use std::sync::Arc;

use pelton_flow::{Allowance, Budget, Bytes, Entries, Messages, Withheld};
use pelton_metrics::Counter;
use pelton_storage::{Block, EntryMeta, Log, Place};

use crate::ack_set::AckSet;
use crate::broker::SubIndex;
use crate::selector::Selector;
use crate::subscription::{Consumer, Subscription};
use crate::times::{Over, Screened, Times};
use crate::unacked::debit;
use crate::window::State;
use crate::{Broker, Chunk, ConsumerId, Effect, Policy, Run};

/// Entries that one pass looks at and that may not go: the next turn goes on behind them.
pub(crate) const LOOKED_AT_MAX: u64 = 400;

/// What a pass looks at next.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub(crate) ordinal: u64,
    /// One past the last ordinal that may follow in the same run.
    pub(crate) end: u64,
    /// The state its entries are in.
    pub(crate) state: State,
}

/// What the policy says of a pass, kept where a pass looks anyway.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PassRules {
    pub(crate) entries_max: u64,
    pub(crate) bytes_max: u64,
    tells_counts: bool,
}

impl PassRules {
    pub(crate) fn new(policy: &Policy) -> Self {
        Self {
            entries_max: policy.dispatcher_max_read_batch_size.into(),
            bytes_max: policy.dispatcher_max_read_size_bytes,
            tells_counts: policy.subscription_redelivery_tracker_enabled,
        }
    }
}

/// What is left of a pass.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pass {
    now_ns: u64,
    entries_left: u64,
    bytes_left: u64,
    /// Entries that it may still look at because of their times, or that it finds blocked.
    looks_left: u64,
    /// What rate limits leave to it; `None`: there are none.
    pub(crate) allowance: Option<Allowance>,
    /// It ended at an entry that waits for tokens, and would otherwise have taken this.
    pub(crate) refused: Option<Withheld>,
}

/// How an offer ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Offered {
    /// So many entries went to the consumer.
    Gone(u64),
    /// The entry cannot be read; it was passed over.
    Skipped,
    /// It is being read, or is foreign: the pass ends. The read, or a skip or seek, wakes the next one.
    Awaited,
    /// It has to be fetched: the pass ends with that.
    OnDisk,
    /// It waits until a failed read is tried again, and others pass it.
    PutAside,
    /// It is a chunk of a message that the consumer of this port slot has the first one of.
    ChunkOf(u32),
    /// Rate limits hold it back: the pass ends, and the next token wakes it.
    Refused,
}

/// How far a pass came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Passed {
    /// As far as it could; the topic has no times.
    Plain,
    /// The same, and entries may have been put aside until their time.
    Timed,
    /// Up to this entry, which is over; it goes on once that is taken away.
    Over(u64, Over),
}

impl Broker {
    #[inline(always)]
    pub(crate) fn pass(&mut self, index: SubIndex) {
        let rules = self.sub(index).pass_rules;
        if let Selector::Failover(_) = self.sub(index).selector {
            self.take_over(index);
        }
        let mut pass = Pass::new(self.now.mono_ns, rules, self.open_limits(index));
        let passed = loop {
            let passed = match self.sub(index).selector {
                Selector::KeyShared(_) => self.pass_by_key(index, &mut pass),
                _ => self.pass_in_turn(index, &mut pass),
            };
            match passed {
                Passed::Over(ordinal, over) => self.end_of_time(index, ordinal, over),
                _ => break passed,
            }
        };
        self.tally
            .plan(rules.entries_max.wrapping_sub(pass.entries_left));
        if passed == Passed::Timed {
            self.arm_later(index);
        }
        if let Some(allowance) = &pass.allowance {
            self.close_limits(index, allowance, pass.refused);
        }
    }

    /// Hands over to whoever's turn it is.
    #[inline(always)]
    fn pass_in_turn(&mut self, index: SubIndex, pass: &mut Pass) -> Passed {
        let sub = self.subs[index.0 as usize].as_mut().expect("it is there");
        let topic = self.topics[sub.topic as usize]
            .as_ref()
            .expect("it has a topic");
        let entries_per_turn = topic.entries_per_turn();
        let times = topic.times_for(sub.kind, self.now);
        let passed = Passed::all(times.as_ref());
        let mut owner = None; // of the chunk that is next
        let ready_end = self.log.ready_end(sub.slot);
        while let Some(candidate) = sub.next_candidate(ready_end) {
            if let Some(times) = &times {
                if pass.has_looked() {
                    sub.selector.end_of_pass();
                    self.want(index);
                    return passed;
                }
                match times.screen(&self.log, sub, candidate) {
                    Screened::Go => {}
                    Screened::PutAside => continue,
                    Screened::Full => break,
                    Screened::Over(over) => return Passed::Over(candidate.ordinal, over),
                }
            }
            let picked = match owner.take() {
                Some(port) => Some((port, 1)),
                None => sub.selector.pick(&mut self.consumers, entries_per_turn),
            };
            let Some((port, turn_left)) = picked else {
                break;
            };
            if pass.is_over() {
                sub.selector.end_of_pass();
                self.want(index);
                return passed;
            }
            let consumer = self.consumers[port as usize].as_mut().expect("picked");
            let offered = pass.offer(
                &mut self.log,
                &mut self.effects,
                (sub, candidate),
                (port, consumer),
                (turn_left, times.as_ref()),
            );
            match offered {
                Offered::Gone(entries) => sub.selector.took(port, entries),
                Offered::Skipped => return Passed::Over(candidate.ordinal, Over::Damaged),
                Offered::ChunkOf(port) => {
                    let consumer = self.consumers[port as usize].as_mut();
                    owner = Some(port).filter(|_| sub.may_have_chunk(candidate, port, consumer));
                    if owner.is_none() {
                        self.tally.count(Counter::PlanReturned);
                    }
                    pass.has_looked();
                }
                Offered::Awaited => break,
                Offered::PutAside => {}
                Offered::OnDisk => {
                    sub.selector.end_of_pass();
                    self.fetch(index, candidate, port, pass.allowance.as_ref());
                    return passed;
                }
                Offered::Refused => {
                    let (log, consumers) = (&self.log, &self.consumers);
                    pass.refused = Some(sub.withheld(log, consumers, pass, times.as_ref()));
                    break;
                }
            }
        }
        sub.selector.end_of_pass();
        passed
    }
}

impl Passed {
    pub(crate) fn all(times: Option<&Times<'_>>) -> Self {
        if times.is_some() {
            Passed::Timed
        } else {
            Passed::Plain
        }
    }
}

impl Pass {
    pub(crate) fn new(now_ns: u64, rules: PassRules, allowance: Option<Allowance>) -> Self {
        Self {
            now_ns,
            allowance,
            refused: None,
            entries_left: rules.entries_max,
            bytes_left: rules.bytes_max,
            looks_left: LOOKED_AT_MAX,
        }
    }

    /// Counts a look at an entry that may not go now; true if there were enough of them.
    pub(crate) fn has_looked(&mut self) -> bool {
        self.looks_left = self.looks_left.saturating_sub(1);
        self.looks_left == 0
    }

    pub(crate) fn is_over(&self) -> bool {
        self.entries_left == 0 || self.bytes_left == 0 || self.looks_left == 0
    }

    /// What it may still take for so many permits.
    pub(crate) fn budget(&self, permits: i64) -> Budget {
        Budget::new(permits, Entries(self.entries_left), Bytes(self.bytes_left))
    }

    /// Hands over what of the candidate's run is in memory and within every limit, at most
    /// `entries_max`.
    #[inline(always)]
    pub(crate) fn offer(
        &mut self,
        log: &mut Log,
        effects: &mut VecDeque<Effect>,
        (sub, candidate): (&mut Subscription, Candidate),
        (port, consumer): (u32, &mut Consumer),
        (entries_max, times): (u64, Option<&Times<'_>>),
    ) -> Offered {
        if let Some(allowance) = &self.allowance
            && !sub.is_allowed(log, candidate.ordinal, allowance)
        {
            return Offered::Refused;
        }
        let permits = consumer.account.available();
        let mut wished = (candidate.end - candidate.ordinal)
            .min(self.entries_left)
            .min(entries_max);
        if let Some(times) = times {
            // An entry costs a permit at least: no more are looked at.
            let most = wished.min(permits.max(1).cast_unsigned());
            wished = times.due_run(log, sub.slot, candidate.ordinal, most);
        }
        let wished_u32 = u32::try_from(wished).unwrap_or(u32::MAX);
        let Some((block, first_slot, mut found)) = log.run(sub.slot, candidate.ordinal, wished_u32)
        else {
            return match log.locate(sub.slot, candidate.ordinal) {
                Place::Failed | Place::Gone => {
                    sub.pass_over(candidate, self.now_ns);
                    Offered::Skipped
                }
                Place::Resting => sub.wait_for_retry(log, candidate.ordinal, self.now_ns),
                Place::Reading => {
                    sub.awaits_ns.get_or_insert(self.now_ns);
                    Offered::Awaited
                }
                Place::OnDisk | Place::Memory(..) => Offered::OnDisk,
            };
        };
        if sub.format.covers(candidate.ordinal) {
            found = sub.decodable(candidate.ordinal, (&block, first_slot, found), effects);
            if found == 0 {
                return Offered::Awaited;
            }
        }
        let chunk = sub.chunk_at(&block, first_slot);
        if let Some(chunk) = chunk
            && let Some(waits) = sub.chunk_waits(log, chunk, candidate.ordinal, port, self.now_ns)
        {
            return waits;
        }
        let mut budget = Budget::new(permits, Entries(wished), Bytes(self.bytes_left))
            .with_headroom(sub.caps.headroom(consumer.unacked, sub.unacked));
        if let Some(allowance) = &self.allowance {
            budget = budget.with_tokens(allowance);
        }
        let taken = sub.take(candidate, (&block, first_slot, found), budget, port);
        let messages = Messages(u64::from(taken.messages));
        let entries = u64::from(taken.count);
        debit(sub, consumer, messages, self.now_ns);
        consumer.note_sent(taken.bytes, self.now_ns);
        if taken.has_properties {
            sub.count_chunked(consumer, &block, first_slot..first_slot + taken.count);
        }
        consumer
            .average
            .observe(Messages(taken.whole_messages), Entries(entries));
        if let Some(chunk) = chunk {
            sub.chunk_went(chunk, candidate.ordinal, port);
        }
        if let Some(allowance) = &mut self.allowance {
            allowance.spend(Entries(entries), messages, Bytes(taken.bytes));
        }
        self.entries_left -= entries;
        self.bytes_left = self.bytes_left.saturating_sub(taken.bytes);
        sub.handed_over.entries += entries;
        sub.handed_over.bytes_out += taken.bytes;
        let run = Run {
            block,
            first_slot,
            count: taken.count,
            messages: taken.messages,
            redeliveries: taken.redeliveries,
            still: taken.still,
        };
        let serial = consumer.serial;
        let consumer = ConsumerId { slot: port, serial };
        effects.push_back(Effect::HandOver { consumer, run });
        Offered::Gone(entries)
    }
}

/// What one hand-over takes.
#[derive(Debug, Default)]
struct Taken {
    count: u32,
    /// Not acked: what the delivery carries (P of rule D7).
    messages: u32,
    /// As published: what the average is made of (rule D23).
    whole_messages: u64,
    bytes: u64,
    redeliveries: u32,
    still: Option<Box<[u64]>>,
    /// Some entry of it may have properties.
    has_properties: bool,
}

impl Subscription {
    fn next_candidate(&mut self, ready_end: u64) -> Option<Candidate> {
        if self.blocked && self.caps.headroom(0, self.unacked) <= 0 {
            return None;
        }
        if let Some((ordinal, end)) = self.replay.first() {
            return Some(Candidate {
                ordinal,
                end,
                state: State::Replay,
            });
        }
        if self.blocked {
            return None;
        }
        self.next_unread(ready_end).map(|ordinal| Candidate {
            ordinal,
            end: ready_end,
            state: State::Unread,
        })
    }

    /// The first entry that was never handed over nor put aside.
    pub(crate) fn next_unread(&mut self, ready_end: u64) -> Option<u64> {
        self.read = self.read.max(self.window.floor());
        while self.read < ready_end && self.window.get(self.read) != State::Unread {
            self.read += 1;
        }
        (self.read < ready_end).then_some(self.read)
    }

    /// Admits whole entries of a run while the budget has room, and marks them held. Entries of a
    /// run were asked for equally often, and one that is acked in part is a run of its own.
    #[inline(always)]
    fn take(
        &mut self,
        Candidate { ordinal, state, .. }: Candidate,
        (block, first_slot, found): (&Arc<Block>, u32, u32),
        mut budget: Budget,
        port: u32,
    ) -> Taken {
        let part = self.partial.get(&ordinal);
        let mut taken = Taken {
            redeliveries: self.count_told(ordinal),
            still: part.map(|set| set.words().into()),
            ..Taken::default()
        };
        let mut same = self.window.run_of(ordinal, state, found);
        if !self.partial.is_empty() || !self.redeliveries.is_empty() {
            let alike = |at: &u32| *at == 0 || self.joins(ordinal + u64::from(*at), &taken);
            same = (0..same).take_while(alike).count() as u32;
        }
        let part_messages = part.map(AckSet::left);
        let messages_of = |meta: &EntryMeta| part_messages.unwrap_or(meta.messages);
        let metas = &block.metas()[first_slot as usize..][..same as usize];
        for meta in metas {
            if meta.properties_bytes > 0 {
                taken.has_properties = true;
                if taken.count > 0 && self.chunk_at(block, first_slot + taken.count).is_some() {
                    break; // a run of its own: it may be for somebody else
                }
            }
            let (messages, bytes) = (messages_of(meta), u64::from(meta.payload_bytes()));
            if budget
                .admit(Messages(u64::from(messages)), Bytes(bytes))
                .is_err()
            {
                break;
            }
            taken.count += 1;
            taken.messages += messages;
            taken.whole_messages += u64::from(meta.messages);
            taken.bytes += bytes;
        }
        let taken_metas = metas[..taken.count as usize].iter();
        self.window
            .hold(ordinal, port, taken_metas.map(messages_of));
        match state {
            State::Unread => self.read = ordinal + u64::from(taken.count),
            _ => self.replay.remove_run(ordinal, u64::from(taken.count)),
        }
        debug_assert!(
            taken.count > 0,
            "a candidate in reach and permits give at least one entry"
        );
        taken
    }

    /// Whether an entry can follow in the run: whole, and asked for as often as the others.
    fn joins(&self, ordinal: u64, run: &Taken) -> bool {
        run.still.is_none()
            && !self.partial.contains_key(&ordinal)
            && self.count_told(ordinal) == run.redeliveries
    }

    #[inline]
    fn count_told(&self, ordinal: u64) -> u32 {
        match self.count_of(ordinal) {
            count @ 1.. if self.pass_rules.tells_counts => count,
            _ => 0,
        }
    }

    pub(crate) fn count_of(&self, ordinal: u64) -> u32 {
        // Whoever gets all in order is told no counts (rule D109).
        if self.redeliveries.is_empty() || self.kind.is_single() {
            return 0;
        }
        self.redeliveries
            .get(&ordinal)
            .map_or(0, |redelivery| redelivery.count)
    }

    /// Why the consumer of `port` does not get this chunk now, if it does not.
    #[cold]
    #[inline(never)]
    fn chunk_waits(
        &mut self,
        log: &Log,
        chunk: Chunk,
        ordinal: u64,
        port: u32,
        now_ns: u64,
    ) -> Option<Offered> {
        if self.may_lack_a_chunk(chunk, ordinal) {
            return Some(self.wait_for_retry(log, ordinal, now_ns));
        }
        self.owner_of_chunk(chunk, ordinal, port)
            .map(Offered::ChunkOf)
    }

    /// A damaged entry is counted and passed over at no cost (rule D6).
    fn pass_over(&mut self, candidate: Candidate, now_ns: u64) {
        self.mark_damaged(candidate.ordinal, now_ns);
        match candidate.state {
            State::Replay => self.replay.remove(candidate.ordinal),
            _ => self.read = candidate.ordinal + 1,
        }
    }
}
