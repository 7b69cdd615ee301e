//! Forgets idle producer names, on a topic with [`DeduplicationLimits`].
//!
//! The log stores names and the output streams of exactly-once stages alike, as hashes with a sequence.
//! So a name gets two more sequences, its *stamps*, which say when it was last opened and closed. They
//! order the names after a restart. Nothing without stamps is ever forgotten.

use pelton_ordered::OrderedMap;
use pelton_storage::{Log, Ticket, TopicSlot};

use super::dedup::SequenceScope;
use super::producer::Producer;
use crate::api::{DeduplicationLimits, RecentChunks, TopicId, TopicRecord, producer_number};
use crate::context::Ctx;
use crate::scheduler::{Deadline, WallTimer};
use crate::topic::Topic;

/// Added to a name's number, these give the numbers of its stamps. Logs store the results.
const OPENED: u64 = u64::from_le_bytes(*b"\0opened\0");
const CLOSED: u64 = u64::from_le_bytes(*b"\0closed\0");

/// The names that are forgotten at once, and the pause until more are tried.
const STEP_NAMES: usize = 256;
const STEP_MS: u64 = 10;

/// The producer names of a topic.
#[derive(Debug, Default)]
pub(in crate::topic) struct Names {
    /// The number of producers of each name that has any.
    open: OrderedMap<u64, u32>,
    /// Present while limits apply.
    idle: Option<Box<IdleNames>>,
    deadline: Deadline,
    had_limits: bool,
}

impl Names {
    /// Returns whether a producer has this name.
    pub(in crate::topic) fn is_open(&self, name: u64) -> bool {
        self.open.contains_key(&name)
    }

    /// Returns whether exactly one producer has this name.
    pub(in crate::topic) fn is_sole_producer(&self, name: u64) -> bool {
        self.open.get(&name) == Some(&1)
    }

    /// Returns whether limits were ever set. The log's erasures outlast them.
    pub(in crate::topic) fn had_limits(&self) -> bool {
        self.had_limits
    }

    pub(in crate::topic) fn open(&mut self, producer: &Producer, slot: TopicSlot, log: &mut Log) {
        if let SequenceScope::Name(name) = producer.scope() {
            *self.open.entry(name).or_default() += 1;
            if let Some(idle) = &mut self.idle {
                idle.open(name, slot, log);
            }
        }
    }

    pub(in crate::topic) fn restore(
        &mut self,
        record: &TopicRecord,
        slot: TopicSlot,
        log: &mut Log,
    ) {
        self.had_limits = record.forgets_names();
        if self.had_limits {
            log.forget_sequences_if_cut(slot);
        }
    }

    pub(in crate::topic) fn set_timer(&mut self, topic: TopicId, at_ms: u64, cx: &mut Ctx) {
        let timer = WallTimer::IdleNames(topic);
        (cx.scheduler.wall_timers).set(timer, &mut self.deadline, at_ms);
    }
}

#[derive(Debug, Default)]
struct IdleNames {
    /// By closing stamp and name.
    oldest_first: OrderedMap<(u64, u64), Idle>,
    /// The closing stamp of each. That in the log is older if the name was closed during a move.
    stamps: OrderedMap<u64, u64>,
    /// Stamps count events, so no step of a clock reorders them.
    last_stamp: u64,
}

#[derive(Clone, Copy, Debug)]
struct Idle {
    since_ns: u64,
    /// The name's entries are before this ordinal.
    end: u64,
}

impl IdleNames {
    fn load(slot: TopicSlot, cx: &mut Ctx) -> IdleNames {
        let (mut names, mut left_open) = (IdleNames::default(), Vec::new());
        for (key, opened) in cx.log.sequences(slot) {
            let name = key.wrapping_sub(OPENED);
            if let Some(closed) = cx.log.last_sequence(slot, name.wrapping_add(CLOSED)) {
                names.last_stamp = names.last_stamp.max(opened).max(closed);
                if opened > closed {
                    left_open.push(name);
                } else {
                    names.insert(name, closed, slot, cx);
                }
            }
        }
        for name in left_open {
            names.close(name, slot, cx);
        }
        names
    }

    fn open(&mut self, name: u64, slot: TopicSlot, log: &mut Log) {
        let [opened, closed] = stamp_keys(name);
        self.remove(name);
        log.raise_sequences(slot, &[(opened, self.next_stamp()), (closed, 0)]);
    }

    fn close(&mut self, name: u64, slot: TopicSlot, cx: &mut Ctx) {
        let stamps = stamp_keys(name);
        // A name that has stored nothing must not displace one that has.
        if sequence_keys(name, slot, &cx.log).is_empty() && cx.log.forget_sequences(slot, &stamps) {
            return;
        }
        let stamp = self.next_stamp();
        cx.log
            .raise_sequences(slot, &stamps.map(|key| (key, stamp)));
        self.insert(name, stamp, slot, cx);
    }

    fn insert(&mut self, name: u64, stamp: u64, slot: TopicSlot, cx: &Ctx) {
        let (since_ns, end) = (cx.now.mono_ns, cx.log.end(slot));
        self.oldest_first
            .insert((stamp, name), Idle { since_ns, end });
        self.stamps.insert(name, stamp);
    }

    fn remove(&mut self, name: u64) {
        if let Some(stamp) = self.stamps.remove(&name) {
            self.oldest_first.remove(&(stamp, name));
        }
    }

    fn next_stamp(&mut self) -> u64 {
        self.last_stamp = self.last_stamp.saturating_add(1);
        self.last_stamp
    }

    /// Forgets names beyond the limits. Returns the milliseconds until more may be.
    fn forget(
        &mut self,
        limits: DeduplicationLimits,
        slot: TopicSlot,
        cx: &mut Ctx,
    ) -> Option<u64> {
        for _ in 0..STEP_NAMES {
            let (&(_, name), idle) = self.oldest_first.first_key_value()?;
            if limits.max_idle_names == 0
                || self.oldest_first.len() <= limits.max_idle_names as usize
            {
                let idle_ms = cx.now.mono_ns.saturating_sub(idle.since_ns) / 1_000_000;
                match u64::from(limits.max_idle_seconds) * 1_000 {
                    0 => return None,
                    max_ms if idle_ms < max_ms => return Some(max_ms - idle_ms),
                    _ => {}
                }
            }
            let mut keys = sequence_keys(name, slot, &cx.log);
            keys.extend(stamp_keys(name));
            if cx.log.written_end(slot) < idle.end || !cx.log.forget_sequences(slot, &keys) {
                break;
            }
            self.remove(name);
            cx.log.commit_soon();
        }
        Some(STEP_MS)
    }
}

fn stamp_keys(name: u64) -> [u64; 2] {
    [OPENED, CLOSED].map(|it| name.wrapping_add(it))
}

/// Returns the numbers under which the log has the name's sequence and the progress of its chunks.
fn sequence_keys(name: u64, slot: TopicSlot, log: &Log) -> Vec<u64> {
    let last_sequence = |key| log.last_sequence(slot, key);
    let chunks = RecentChunks::load(name, last_sequence).keys();
    chunks.chain(last_sequence(name).map(|_| name)).collect()
}

impl Topic {
    /// Returns the commit that an open under `name` waits for. A producer that is told of no sequence
    /// starts at 0, and its messages would be duplicates if a crash brought the old one back.
    pub(crate) fn pending_erasure(&self, name: &str, log: &Log) -> Option<Ticket> {
        let is_pending = self.is_stored()
            && self.policy.deduplication_enabled
            && log.last_erasure() > log.done_through(self.info.durability)
            && (log.last_sequence(self.info.slot, producer_number(name))).is_none();
        is_pending.then(|| log.last_erasure())
    }

    pub(crate) fn close_name(&mut self, producer: &Producer, cx: &mut Ctx) {
        let SequenceScope::Name(name) = producer.scope() else {
            return;
        };
        if let Some(producers @ 2..) = self.names.open.remove(&name) {
            self.names.open.insert(name, producers - 1);
        } else if let Some(idle) = &mut self.names.idle {
            idle.close(name, self.info.slot, cx);
            self.forget_names(cx);
        }
    }

    pub(in crate::topic) fn apply_name_limits(&mut self, cx: &mut Ctx) {
        self.names.had_limits |= self.policy.deduplication_limits.is_some();
        if !self.policy.deduplication_enabled || self.policy.deduplication_limits.is_none() {
            self.names.idle = None;
        } else if self.names.idle.is_none() {
            let mut idle = IdleNames::load(self.info.slot, cx);
            for &name in self.names.open.keys() {
                idle.open(name, self.info.slot, &mut cx.log);
            }
            self.names.idle = Some(Box::new(idle));
        }
        self.forget_names(cx);
    }

    pub(in crate::topic) fn forget_names(&mut self, cx: &mut Ctx) {
        // The next shard may have its copy of the sequences already.
        let is_moving = self.is_frozen();
        let limited = self
            .names
            .idle
            .as_mut()
            .zip(self.policy.deduplication_limits);
        let wait_ms = limited.and_then(|(idle, limits)| match is_moving {
            true => Some(STEP_MS),
            false => idle.forget(limits, self.info.slot, cx),
        });
        self.names.set_timer(
            self.info.id,
            cx.now.wall_ms.saturating_add(wait_ms.unwrap_or(u64::MAX)),
            cx,
        );
    }
}
