//! The reference model. It observes the broker's inputs and outputs, never its internal state.
//!
//! Entries are identified by their index in the topic's append order. A recreated topic or
//! subscription shares no state with its predecessor.

pub(crate) mod attempts;
pub(crate) mod cursor;
pub(crate) mod dedup;
mod failover;
pub(crate) mod holes;
pub(crate) mod key_shared;
pub(crate) mod non_persistent;
pub(crate) mod non_persistent_state;
pub(crate) mod rate_limit;
pub(crate) mod recovery;
pub(crate) mod request;
mod restored_delays;
mod retention;
mod stats;
pub(crate) mod subscription;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use pelton_broker::storage::{Durability, Position};
use pelton_broker::{
    DeliveryId, DeliveryOp, InitialPosition, Now, Policy, Reply, RequestError, SeekTo, Settlement,
    TopicId,
};

use crate::check::{Check, Violation, ensure};
use crate::client::Consumer;
use crate::driver::{DeliveredEntry, Delivery};
use crate::model::cursor::{count, full_ack_set, intersect};
use crate::model::non_persistent::check_delivery;
use crate::model::rate_limit::TokenBucket;
use crate::model::request::{ExpectedLast, QueuedRequest};
use crate::model::retention::Passed;
use crate::model::subscription::{Start, State, Subscription};

/// Ack number of recovered acks, which are always durable.
pub(crate) const RECOVERED_ACK: u64 = 1;

#[derive(Debug)]
pub(crate) struct Topic {
    pub(crate) name: String,
    pub(crate) shard: usize,
    pub(crate) durability: Durability,
    /// The current incarnation, if the topic exists.
    pub(crate) life: Option<Incarnation>,
    /// Requests queued behind a metadata write. `None` if no write is in flight.
    pub(crate) waiting: Option<VecDeque<QueuedRequest>>,
}

impl Topic {
    /// Returns the topic and its id, once the broker has assigned one.
    pub(crate) fn opened(&mut self) -> Option<(&mut Incarnation, TopicId)> {
        let life = self.life.as_mut()?;
        let id = life.id?;
        Some((life, id))
    }
}

/// A topic from creation to deletion.
#[derive(Debug, Default)]
pub(crate) struct Incarnation {
    /// Durable id, or 0 until known.
    pub(crate) key: u64,
    pub(crate) id: Option<TopicId>,
    pub(crate) serial: u64,
    pub(crate) producers: usize,
    pub(crate) entries: Vec<Entry>,
    pub(crate) ledgers: Vec<Ledger>,
    /// Highest recovered sequence id per producer name.
    pub(crate) sequences: BTreeMap<String, u64>,
    /// By producer name and sequence: whether its last publish since the restart was refused.
    pub(crate) refused: BTreeMap<(String, u64), bool>,
    pub(crate) subs: Vec<Subscription>,
    pub(crate) policy: Policy,
    /// The rate limit shared by all subscriptions.
    pub(crate) pace: TokenBucket,
    /// True once terminated.
    pub(crate) ended: bool,
    /// First entry appended since the engine was opened.
    pub(crate) opened_at: usize,
    /// Number of retained entries in the last statistics, and of the holes between them.
    pub(crate) stored: usize,
    pub(crate) known: usize,
    /// The entries that were freed from the middle of a memory topic.
    pub(crate) holes: BTreeSet<usize>,
    /// The entries that earlier cursors have passed.
    pub(crate) passed: Passed,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) id: u64,
    pub(crate) body: Vec<u8>,
    pub(crate) messages: u32,
    pub(crate) key_hash: u32,
    pub(crate) sequence: u64,
    /// Producer name and sequence id, if deduplicated.
    pub(crate) numbered: Option<(String, u64)>,
    pub(crate) publish_ms: u64,
    pub(crate) fate: PublishState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PublishState {
    /// No receipt yet.
    Owed,
    /// Receipted as stored.
    Stored,
    /// Published to a non-persistent topic.
    Unstored,
    /// Receipted with an unknown outcome.
    Unknown,
    /// Recovered from disk, and therefore durable.
    Found,
}

/// Consecutive entries of one ledger.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ledger {
    pub(crate) ledger: u64,
    pub(crate) entry: u64,
    pub(crate) first: usize,
    /// Exclusive end index, or `None` for the current ledger.
    pub(crate) end: Option<usize>,
}

#[derive(Debug)]
pub(crate) struct Oracle {
    pub(crate) topics: Vec<Topic>,
    /// Number of the last ack; [`RECOVERED_ACK`] at the start.
    pub(crate) last_ack: u64,
    pub(crate) last_life: u64,
}

impl Ledger {
    pub(crate) fn follows(&self, position: Position) -> bool {
        let entries = self.end.map_or(0, |end| end - self.first);
        position.ledger == self.ledger && position.entry == self.entry + entries as u64
    }
}

impl Incarnation {
    pub(crate) fn sub(&mut self, name: &str) -> Option<&mut Subscription> {
        self.subs.iter_mut().find(|sub| sub.name == name)
    }

    pub(crate) fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Returns the first retained entry according to the last statistics.
    pub(crate) fn stored_from(&self) -> usize {
        self.known - self.stored
    }

    /// Applies a policy to the topic and its subscriptions.
    pub(crate) fn use_policy(&mut self, policy: Policy, now_ns: u64) {
        self.pass_time(now_ns); // a subscription made since the last turn has had the old rate
        self.policy = policy.clone();
        for sub in &mut self.subs {
            sub.policy = policy.clone();
            if let Some(election) = &mut sub.election {
                election.use_policy(&policy);
            }
            sub.update_blocking(&self.entries);
        }
        self.pass_time(now_ns);
    }

    /// Refills the token buckets up to `now_ns`.
    fn pass_time(&mut self, now_ns: u64) {
        self.pace.set(&self.policy.dispatch_rate, now_ns);
        for sub in &mut self.subs {
            let rate = &self.policy.subscription_dispatch_rate;
            sub.pace.set(rate, now_ns);
        }
    }

    pub(crate) fn resolve(&self, position: Position) -> Option<usize> {
        let mut of_ledger = self.ledgers.iter().filter(|l| l.ledger == position.ledger);
        of_ledger.find_map(|ledger| {
            let at = usize::try_from(position.entry.checked_sub(ledger.entry)?).ok()?;
            let index = ledger.first.checked_add(at)?;
            (index < ledger.end.unwrap_or(self.entries.len())).then_some(index)
        })
    }

    /// Returns the indices of the existing entries among `count` positions from `first`.
    fn run(&self, first: Position, count: u32) -> Vec<usize> {
        let end = first.entry.saturating_add(u64::from(count));
        let mut found = Vec::new();
        for run in self.ledgers.iter().filter(|run| run.ledger == first.ledger) {
            let indexes = run.first..run.end.unwrap_or(self.entries.len());
            let entry = |index: usize| run.entry + (index - run.first) as u64;
            found.extend(indexes.filter(|&index| (first.entry..end).contains(&entry(index))));
        }
        found
    }

    pub(crate) fn position(&self, index: usize) -> Option<Position> {
        let ledger = self.ledgers.iter().find(|ledger| {
            (ledger.first..ledger.end.unwrap_or(self.entries.len())).contains(&index)
        })?;
        Some(Position {
            ledger: ledger.ledger,
            entry: ledger.entry + (index - ledger.first) as u64,
        })
    }

    /// Records an entry's position, or checks it if already known.
    pub(crate) fn learn(&mut self, index: usize, position: Position) -> Check {
        if self.position(index).is_none() && index >= self.opened_at {
            let before = (index - self.opened_at) as u64;
            let ledger = Ledger {
                ledger: position.ledger,
                entry: position.entry.wrapping_sub(before),
                first: self.opened_at,
                end: None,
            };
            self.ledgers.push(ledger);
        }
        let known = self.position(index);
        ensure("positions", known == Some(position), || {
            format!("entry {index} is at {position:?}, known at {known:?}")
        })
    }

    /// Resolves an initial position or seek target.
    pub(crate) fn start_of(&self, durability: Durability, to: &SeekTo) -> Start {
        let (len, ready) = (self.entries.len(), self.ready(durability));
        let earliest = len - self.stored;
        let whole = |may| Start {
            may,
            part: None,
            holes: self.holes.clone(),
        };
        // A missing entry resolves to its successor.
        let at = |position: Position| {
            let mut of_ledger = self.ledgers.iter().rev();
            let behind = of_ledger.find(|run| run.ledger == position.ledger);
            let behind = behind.and_then(|run| run.end).unwrap_or(len);
            self.resolve(position).unwrap_or(behind).max(earliest)
        };
        let exactly = |at: usize| whole(at..=at);
        let (position, still) = match *to {
            SeekTo::Start(InitialPosition::Earliest) => return exactly(earliest),
            SeekTo::Start(InitialPosition::At(position)) => return exactly(at(position)),
            SeekTo::Start(InitialPosition::Since(ms)) => {
                let mut there = (earliest..len).filter(|at| !self.holes.contains(at));
                let first = there.find(|&at| self.entries[at].publish_ms >= ms);
                return exactly(first.unwrap_or(len));
            }
            SeekTo::Start(InitialPosition::Latest) => {
                return whole(match durability {
                    Durability::Memory => ready..=ready,
                    // A durable entry may lack its receipt. On a `Written` topic, a receipted entry
                    // may still await the first sync since the restart.
                    Durability::Synced => ready..=len,
                    _ => self.opened_at..=len,
                });
            }
            SeekTo::Message { position, index } => {
                let done = |word: usize| match u64::from(index).saturating_sub(64 * word as u64) {
                    64.. => 0,
                    bits => u64::MAX << bits,
                };
                (position, (0..1_563).map(done).collect())
            }
            SeekTo::Part {
                position,
                ref still,
            } => (position, still.to_vec()),
        };
        let there = self.resolve(position).filter(|&at| at >= earliest);
        let Some(there) = there else {
            return exactly(at(position));
        };
        let all = full_ack_set(self.entries[there].messages);
        let left = intersect(&all, &still);
        match count(&left) {
            0 => exactly(there + 1),
            _ => Start {
                part: Some(left).filter(|left| *left != all && !self.holes.contains(&there)),
                ..exactly(there)
            },
        }
    }

    fn find(&self, body: &[u8]) -> Option<usize> {
        let id = u64::from_le_bytes(*body.first_chunk()?);
        self.entries
            .binary_search_by_key(&id, |entry| entry.id)
            .ok()
    }

    /// Returns the index of a delivered entry after checking it against the published one.
    pub(crate) fn recognize(&self, delivered: &DeliveredEntry) -> Result<usize, Violation> {
        let found = self.find(&delivered.body);
        let index = found.ok_or_else(|| Violation {
            rule: "phantom",
            what: format!("{:?} was never published there", delivered.position),
        })?;
        let entry = &self.entries[index];
        let same = entry.body == delivered.body
            && entry.messages == delivered.messages
            && entry.key_hash == delivered.key_hash
            && entry.sequence == delivered.sequence
            && entry.publish_ms == delivered.publish_ms;
        ensure("content", same, || {
            format!("published {entry:?}, delivered {delivered:?}")
        })?;
        Ok(index)
    }

    /// Returns the length of the dispatchable prefix of the topic.
    pub(crate) fn ready(&self, durability: Durability) -> usize {
        match durability {
            Durability::NonPersistent | Durability::Memory => self.entries.len(),
            Durability::Written | Durability::Synced => {
                let ready =
                    |e: &Entry| matches!(e.fate, PublishState::Stored | PublishState::Found);
                let unready = self.entries.iter().rposition(ready);
                unready.map_or(0, |last| last + 1)
            }
        }
    }
}

impl Oracle {
    pub(crate) fn life(&mut self, topic: usize) -> &mut Incarnation {
        self.topics[topic].life.as_mut().expect("the topic exists")
    }

    /// Returns a consumer's subscription and the entries of its topic.
    pub(crate) fn sub_of(&mut self, consumer: &Consumer) -> Option<(&mut Subscription, &[Entry])> {
        let life = self.topics[consumer.topic].life.as_mut()?;
        let sub = life.subs.iter_mut().find(|sub| sub.name == consumer.sub)?;
        Some((sub, &life.entries))
    }

    /// Iterates over a shard's subscriptions, each with the entries of its topic.
    fn subs(&mut self, shard: usize) -> impl Iterator<Item = (&mut Subscription, &[Entry])> {
        let ours = self.topics.iter_mut().filter(move |t| t.shard == shard);
        ours.filter_map(|topic| topic.life.as_mut())
            .flat_map(|life| {
                let entries = &life.entries[..];
                life.subs.iter_mut().map(move |sub| (sub, entries))
            })
    }

    /// Fires the model's due timers before a shard's turn.
    pub(crate) fn tick(&mut self, shard: usize, now_ns: u64) {
        for (sub, entries) in self.subs(shard) {
            sub.tick(entries, now_ns);
        }
        let ours = self.topics.iter_mut().filter(|topic| topic.shard == shard);
        for life in ours.filter_map(|topic| topic.life.as_mut()) {
            life.note_passed(|sub| sub.is_over(now_ns));
            life.subs.retain(|sub| !sub.is_over(now_ns));
            life.pass_time(now_ns);
        }
    }

    /// Checks that all due notifications were sent and that every deadline has a timer.
    pub(crate) fn check_owed(&mut self, shard: usize, next_ns: Option<u64>) -> Check {
        for (sub, _) in self.subs(shard) {
            if let Some(election) = &sub.election {
                election.check_notified()?;
            }
            ensure("seek reset", sub.to_reset.is_empty(), || {
                format!("{:?} of {} were not reset", sub.to_reset, sub.name)
            })?;
            let due_ns = sub.due_ns();
            let armed = due_ns.is_none_or(|due| next_ns.is_some_and(|next| next <= due));
            ensure("missing timer", armed, || {
                format!(
                    "{} is due at {due_ns:?}, but the next timer is at {next_ns:?}",
                    sub.name
                )
            })?;
        }
        Ok(())
    }

    /// Applies a consumer command.
    pub(crate) fn apply_command(
        &mut self,
        at: usize,
        consumer: &Consumer,
        command: &Settlement,
        now: Now,
    ) {
        if !consumer.attached {
            return;
        }
        self.last_ack += 1;
        let ack = self.last_ack;
        let Some(life) = self.topics[consumer.topic].life.as_mut() else {
            return;
        };
        let one = |at| life.resolve(at).into_iter().collect();
        let named: Vec<usize> = match *command {
            Settlement::AckRun(first, count) => life.run(first, count),
            Settlement::Ack(at) | Settlement::AckCumulative(at) | Settlement::Nack(at) => one(at),
            Settlement::AckPart(ref part) => one(part.position),
            Settlement::NackAll | Settlement::Rewind | Settlement::Redeliver(_) => Vec::new(),
            // A delivery names no entry once a later one has replaced it.
            Settlement::OfDelivery {
                ordinal, number, ..
            } => {
                let position = consumer
                    .deliveries
                    .position_if_latest(DeliveryId { ordinal, number });
                position.map(one).unwrap_or_default()
            }
            _ => unreachable!("no step sends {command:?}"),
        };
        let (still, is_cumulative) = match command {
            Settlement::AckPart(part) => (part.still.to_vec(), part.cumulative),
            _ => (Vec::new(), matches!(command, Settlement::AckCumulative(_))),
        };
        // The entries that a redelivery returns although the application has not received them.
        let mut prefetched = Vec::new();
        if let Settlement::Redeliver(received) = command {
            prefetched.extend(consumer.deliveries.after(*received).flat_map(one));
        }
        let Incarnation { subs, entries, .. } = life;
        let Some(sub) = subs.iter_mut().find(|sub| sub.name == consumer.sub) else {
            return;
        };
        if sub.is_seeking() {
            return;
        }
        let last = named.last().copied();
        match (command, last) {
            (Settlement::Ack(_) | Settlement::AckRun(..), _) => {
                for index in named {
                    sub.ack(index, entries[index].messages, ack);
                }
            }
            (Settlement::AckPart(_), Some(index)) if !is_cumulative => {
                sub.ack_part(index, entries[index].messages, ack, &still);
            }
            // Cumulative acks apply only to Exclusive and Failover subscriptions.
            (_, Some(last)) if is_cumulative && sub.kind.is_single() => {
                let whole = still.iter().all(|&word| word == 0);
                let through = last + usize::from(whole);
                for (index, entry) in entries[..through].iter().enumerate() {
                    sub.ack(index, entry.messages, ack);
                }
                sub.ack_part(last, entries[last].messages, ack, &still);
            }
            (Settlement::Nack(_), Some(index)) => sub.nack((at, index), None, ack, now),
            (&Settlement::OfDelivery { op, .. }, Some(index))
                if sub.states.get(&index) == Some(&State::Held(at)) =>
            {
                match op {
                    DeliveryOp::Nack => sub.nack((at, index), None, ack, now),
                    DeliveryOp::NackLater(delay) => {
                        sub.nack((at, index), Some(delay.as_ms() * 1_000_000), ack, now);
                    }
                    DeliveryOp::Release => _ = sub.states.insert(index, State::Replay),
                    _ => unreachable!("no step sends {command:?}"),
                }
            }
            (Settlement::NackAll | Settlement::Redeliver(_), _) => {
                for index in sub.held_by(at) {
                    match prefetched.contains(&index) {
                        true => _ = sub.states.insert(index, State::Replay),
                        false => sub.nack((at, index), None, ack, now),
                    }
                }
            }
            _ => {}
        }
        sub.update_blocking(entries);
    }

    /// Checks and applies the outcome of a seek.
    pub(crate) fn complete_seek(
        &mut self,
        topic: usize,
        ack: u64,
        reply: &Result<Reply, RequestError>,
        write_failed: bool,
    ) -> Result<bool, Violation> {
        let mut life = self.topics[topic].life.as_mut();
        let of = |sub: &Subscription| sub.seeks.iter().position(|seek| seek.ack == ack);
        (life.iter_mut()).for_each(|life| life.note_passed(|sub| of(sub).is_some()));
        let mut subs = life.into_iter().flat_map(|life| &mut life.subs);
        let poisoned = write_failed && matches!(reply, Err(RequestError::Poisoned { .. }));
        let Some((sub, at)) = subs.find_map(|sub| of(sub).map(|at| (sub, at))) else {
            return Ok(poisoned || matches!(reply, Err(RequestError::NotFound { .. })));
        };
        let first = sub.seeks.iter().position(|seek| !seek.failed);
        ensure("seek order", first == Some(at), || {
            format!("seek {ack} completed out of order among {:?}", sub.seeks)
        })?;
        match reply {
            Ok(Reply::Done) => sub.end_seek(at),
            _ => sub.seeks[at].failed = true,
        }
        Ok(poisoned || matches!(reply, Ok(Reply::Done)))
    }

    /// Returns the expected reply to a last-position request.
    pub(crate) fn last_of(&mut self, topic: usize, name: &str) -> Option<ExpectedLast> {
        let durability = self.topics[topic].durability;
        let life = self.topics[topic].life.as_ref()?;
        let sub = life.subs.iter().find(|sub| sub.name == name)?;
        let floor = sub.cursor.lowest_unacked(life.entries.len());
        // The model may not know the positions of entries that were never receipted.
        let mark_delete = floor.checked_sub(1).and_then(|at| life.position(at));
        let ready = match durability {
            Durability::Written => life.ready(durability).min(life.opened_at),
            _ => life.ready(durability),
        };
        let is_known = life.position(life.opened_at).is_some();
        // A non-persistent topic has no last entry.
        let is_stored = durability != Durability::NonPersistent;
        Some(ExpectedLast {
            topic,
            ready: if is_known && is_stored { ready } else { 0 },
            mark_delete: mark_delete.filter(|_| is_stored && sub.may_start.is_none()),
        })
    }

    /// Returns `true` if a last-position reply matches the expectation.
    pub(crate) fn is_last(
        &self,
        expected: &ExpectedLast,
        last: Option<Position>,
        mark_delete: Option<Position>,
    ) -> bool {
        let Some(life) = &self.topics[expected.topic].life else {
            return false;
        };
        let end = last
            .and_then(|last| life.resolve(last))
            .map_or(0, |at| at + 1);
        let known = expected.mark_delete;
        known.is_none_or(|known| mark_delete == Some(known)) && end >= expected.ready
    }

    /// Records that a shard's reads failed beyond their immediate retries.
    pub(crate) fn note_outage(&mut self, shard: usize) {
        let ours = self.topics.iter_mut().filter(|topic| topic.shard == shard);
        for life in ours
            .filter(|topic| topic.durability.is_stored())
            .flat_map(|topic| &mut topic.life)
        {
            life.subs.iter_mut().for_each(|sub| sub.had_outage = true);
        }
    }

    pub(crate) fn forget_sub(&mut self, topic: usize, name: &str) {
        let life = self.life(topic);
        life.note_passed(|sub| sub.name == name);
        if life.sub(name).is_some_and(|sub| sub.durable) {
            life.passed.include(life.entries.len(), life.entries.len());
        }
        life.subs.retain(|sub| sub.name != name);
    }

    /// Checks and records a delivery.
    pub(crate) fn delivered(
        &mut self,
        at: usize,
        consumers: &mut [Consumer],
        run: &Delivery,
        sync_failed: bool,
    ) -> Check {
        let consumer = &consumers[at];
        let Topic {
            life, durability, ..
        } = &mut self.topics[consumer.topic];
        let life = life.as_mut().filter(|_| consumer.attached);
        ensure("unknown recipient", life.is_some(), || {
            format!("a delivery to consumer {at}, which is not attached")
        })?;
        let Some(life) = life else { return Ok(()) };
        if *durability == Durability::NonPersistent {
            return check_delivery(life, at, consumers, run);
        }
        let mut messages = 0;
        for delivered in &run.entries {
            let index = life.recognize(delivered)?;
            life.learn(index, delivered.position)?;
            let entry = &life.entries[index];
            // A sync in flight when the log failed may have persisted entries without a receipt.
            let ready = !durability.is_stored() || entry.fate != PublishState::Owed;
            ensure("not durable", ready, || {
                format!("entry {index} is {:?}", entry.fate)
            })?;
            let permits = consumers[at].granted as i64 - consumers[at].delivered as i64;
            ensure("permit overrun", permits > 0, || {
                format!("consumer {at} has {permits} permits and gets entry {index}")
            })?;
            let Incarnation {
                subs,
                entries,
                pace,
                ..
            } = life;
            let named = |sub: &&mut Subscription| sub.name == consumers[at].sub;
            let Some(sub) = subs.iter_mut().find(named) else {
                return ensure("unknown recipient", false, || {
                    "the subscription is gone".to_owned()
                });
            };
            ensure("duplicate delivery", sub.is_free(index), || {
                let (acked, state) = (sub.cursor.is_acked(index), sub.states.get(&index));
                format!("entry {index} of {}, acked: {acked}, {state:?}", sub.name)
            })?;
            match sub.check_may_get((at, index), entries, consumers) {
                // Entries lost by a failed sync are skipped.
                Err(violation) if sync_failed && violation.rule.ends_with("order") => {}
                checked => checked?,
            }
            let redelivery_count = sub
                .redeliveries
                .get(&index)
                .filter(|_| !sub.kind.is_single());
            let count = redelivery_count.copied().unwrap_or(0);
            ensure("redelivery count", count == run.redeliveries, || {
                format!(
                    "entry {index}: expected redelivery count {count}, got {}",
                    run.redeliveries
                )
            })?;
            let still = sub.still(index);
            ensure("ack set", still == run.still.as_ref(), || {
                format!(
                    "entry {index}: expected ack set {still:?}, got {:?}",
                    run.still
                )
            })?;
            let left = sub.left(index, entries);
            let (by_topic, by_sub) = (pace.take(left), sub.pace.take(left));
            ensure("rate", by_topic && by_sub, || {
                format!(
                    "entry {index} of {} has no token: {pace:?}, {:?}",
                    sub.name, sub.pace
                )
            })?;
            sub.states.insert(index, State::Held(at));
            sub.update_blocking(entries);
            sub.delivered_messages += left;
            consumers[at].delivered += left;
            consumers[at].saw.push(index);
            messages += left;
        }
        ensure("message count", messages == u64::from(run.messages), || {
            format!("delivery of {messages} messages reports {}", run.messages)
        })
    }
}
