//! Everything that the program knows: what it has sent, and what has become of it.
//!
//! The history follows the events and asserts nothing. The checkers compare each event with the
//! history as it was before.

mod attempts;
mod job;
mod ready;
mod resets;
mod steering;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pelton::error::WriteError;
use pelton::pipeline::StoredWrite;
use pelton::{Cancellation, Durability, Position};

pub(super) use self::attempts::Attempt;
pub(super) use self::job::{Job, State};
use super::event::{Event, Outcome, Refusal, Seen};
use super::plan::{Limit, Plan, Rate};
use super::step::Fate;

/// An entry that the program has sent, or a copy that the engine has made of one.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) topic: usize,
    pub(super) partition: usize,
    /// The number of the producer or the writer. A copy has none.
    pub(super) producer: Option<usize>,
    /// The serial in its labels, if it is a copy.
    pub(super) original: Option<usize>,
    pub(super) key: Option<u32>,
    pub(super) messages: u32,
    /// The size of each payload, which is 0 for a tombstone.
    pub(super) bytes: usize,
    pub(super) fate: Fate,
    pub(super) id: Option<u32>,
    /// The sequence number of its last message.
    pub(super) sequence: Option<u64>,
    /// Whether it repeats a sequence number that has been stored.
    pub(super) is_resent: bool,
    /// Whether a job has sent it, so that no backlog quota applies to it.
    pub(super) is_follow_up: bool,
    /// How often atomic writes have passed the job on.
    pub(super) hops: u8,
    pub(super) sent: Duration,
    /// The number of restarts before it was sent.
    pub(super) run: u32,
    pub(super) due: Option<Duration>,
    /// The wall time from which it may be gone, and that from which it must be.
    pub(super) expires_ms: [u64; 2],
    pub(super) outcome: Outcome,
    pub(super) position: Option<Position>,
    /// The number of the event with which its position became known.
    pub(super) placed: u64,
    /// Whether it survives a power cut.
    pub(super) is_synced: bool,
    /// Whether a power cut, a failed sync or the end of its topic may have lost it.
    pub(super) may_be_lost: bool,
}

impl Entry {
    pub(super) fn new(topic: usize, partition: usize, producer: Option<usize>) -> Entry {
        Entry {
            topic,
            partition,
            producer,
            original: None,
            key: None,
            messages: 1,
            bytes: 8,
            fate: Fate::Sound,
            id: None,
            sequence: None,
            is_resent: false,
            is_follow_up: false,
            hops: 0,
            sent: Duration::ZERO,
            run: 0,
            due: None,
            expires_ms: [u64::MAX; 2],
            outcome: Outcome::Pending,
            position: None,
            placed: 0,
            is_synced: false,
            may_be_lost: false,
        }
    }
}

#[derive(Debug)]
pub(super) struct Write {
    pub(super) writer: usize,
    /// Indices into [`History::attempts`].
    pub(super) inputs: Vec<usize>,
    /// Indices into [`History::entries`].
    pub(super) outputs: Vec<usize>,
    pub(super) result: Option<Result<StoredWrite, WriteError>>,
}

pub(super) struct TopicHistory {
    /// Its entries since its data was last lost.
    pub(super) entries: Vec<usize>,
    pub(super) limit: Limit,
    pub(super) is_terminated: bool,
    /// Whether it may have entries of which the program knows nothing.
    pub(super) has_copies: bool,
}

#[derive(Default)]
pub(super) struct SubHistory {
    /// By their entries.
    pub(super) jobs: BTreeMap<usize, Job>,
    pub(super) is_paused: bool,
    pub(super) rate: Option<Rate>,
    pub(super) has_sought: bool,
    pub(super) keys: steering::Keys,
    /// For each key, the latest time until which its rate pays for its starts so far.
    keys_paid: BTreeMap<u32, Duration>,
    /// The number of the event with which its last seek began.
    seek_began: u64,
    /// The number of its seeks.
    pub(super) epoch: u32,
    /// The changes up to this event are stored.
    pub(super) flushed: u64,
    /// The last event after which all dead letters were stored, and the last clean shutdown.
    pub(super) quiet: u64,
    synced: u64,
}

pub(super) struct History<'p> {
    pub(super) plan: &'p Plan,
    pub(super) entries: Vec<Entry>,
    pub(super) attempts: Vec<Attempt>,
    pub(super) writes: Vec<Write>,
    pub(super) topics: Vec<TopicHistory>,
    pub(super) subs: Vec<SubHistory>,
    pub(super) now: Duration,
    pub(super) wall_ms: u64,
    /// The number of producers, writers and consumers so far.
    pub(super) handles: usize,
    pub(super) restarts: u32,
    pub(super) crashes: u32,
    pub(super) has_returns: bool,
    pub(super) has_clock_steps: bool,
    /// Whether a disk has failed or the engine has stopped, so that any call may fail.
    pub(super) is_broken: bool,
    wall_max_ms: u64,
    /// The sum of the wall clock's steps back.
    wall_lag: Duration,
    /// The number of events so far.
    count: u64,
    /// The attempts that time out at a known time, unless they have ended.
    timeouts: BTreeSet<(Duration, usize)>,
    /// By topic, serial and position.
    copies: BTreeMap<(usize, usize, Position), usize>,
}

impl<'p> History<'p> {
    pub(super) fn new(plan: &'p Plan) -> History<'p> {
        let topics = (0..plan.topics.len()).map(|it| TopicHistory::new(plan, it));
        History {
            plan,
            entries: Vec::new(),
            attempts: Vec::new(),
            writes: Vec::new(),
            topics: topics.collect(),
            subs: plan.subs.iter().map(|_| SubHistory::default()).collect(),
            now: Duration::ZERO,
            wall_ms: 0,
            handles: 0,
            restarts: 0,
            crashes: 0,
            has_returns: false,
            has_clock_steps: false,
            is_broken: false,
            wall_max_ms: 0,
            wall_lag: Duration::ZERO,
            count: 0,
            timeouts: BTreeSet::new(),
            copies: BTreeMap::new(),
        }
    }

    pub(super) fn set_time(&mut self, now: Duration, wall_ms: u64) {
        (self.now, self.wall_ms) = (now, wall_ms);
        self.wall_max_ms = self.wall_max_ms.max(wall_ms);
        self.end_overdue_attempts();
    }

    /// Adds an entry that is about to be sent, and returns its serial.
    pub(super) fn add(&mut self, mut entry: Entry) -> usize {
        let (serial, topic) = (self.entries.len(), &mut self.topics[entry.topic]);
        (entry.sent, entry.run) = (self.now, self.restarts);
        entry.expires_ms[0] = entry.expires_ms[0].min(expiry_ms(topic.limit, self.wall_ms));
        topic.entries.push(serial);
        for (sub, _) in self.plan.subs_of(entry.topic) {
            let earliest = entry.due.unwrap_or_default();
            let latest = Duration::MAX;
            let job = match entry.producer {
                Some(_) => Job::new(State::Waiting { earliest, latest }, Some(entry.messages)),
                None => self.unknown_job(),
            };
            self.subs[sub].jobs.insert(serial, job);
        }
        self.entries.push(entry);
        serial
    }

    fn unknown_job(&self) -> Job {
        let mut job = Job::new(State::Unsure, None);
        (job.nacks[1], job.deliveries[1]) = (self.crashes, self.crashes);
        job
    }

    /// Returns the entry that a subscription has delivered. A forward or a returned dead letter
    /// becomes known only now.
    pub(super) fn identify(&mut self, sub: usize, seen: &Seen) -> usize {
        let (topic, serial) = (self.plan.subs[sub].topic, seen.serial());
        let original = self.entries.get(serial);
        let original = original.unwrap_or_else(|| panic!("nobody has sent {seen:?}"));
        let is_elsewhere = original.position.is_some_and(|it| it != seen.position)
            || !self.subs[sub].jobs.contains_key(&serial);
        let may_be_returned = self.has_returns
            && self
                .plan
                .subs_of(topic)
                .any(|it| self.plan.keeps_letters(it.0));
        if original.topic == topic && !(may_be_returned && is_elsewhere) {
            return serial;
        }
        if let Some(&known) = self.copies.get(&(topic, serial, seen.position)) {
            return known;
        }
        let copy = Entry {
            original: Some(serial),
            key: original.key,
            due: original.due,
            fate: original.fate,
            hops: original.hops,
            bytes: original.bytes,
            messages: original.messages,
            ..Entry::new(
                topic,
                original.partition * usize::from(original.topic == topic),
                None,
            )
        };
        let copy = self.add(copy);
        self.copies.insert((topic, serial, seen.position), copy);
        copy
    }

    pub(super) fn job(&self, sub: usize, entry: usize) -> &Job {
        let job = self.subs[sub].jobs.get(&entry);
        job.unwrap_or_else(|| panic!("s{sub} cannot have {:?}", self.entries[entry]))
    }

    /// Returns the entry that is known to have a position in the partition of the entry `beside`.
    pub(super) fn entry_at(&self, beside: usize, position: Position) -> Option<&Entry> {
        let Entry {
            topic, partition, ..
        } = self.entries[beside];
        let mut all = self.topics[topic]
            .entries
            .iter()
            .rev()
            .map(|&it| &self.entries[it]);
        all.find(|it| it.partition == partition && it.position == Some(position))
    }

    /// Returns whether no other entry can have taken the position of this one after a power cut.
    pub(super) fn is_at_its_position(&self, entry: usize) -> bool {
        !self.entries[entry].may_be_lost
    }

    /// Returns whether an entry may have expired, been evicted or been lost in a power cut.
    pub(super) fn may_be_gone(&self, entry: usize) -> bool {
        self.entries[entry].may_be_lost || self.entries[entry].expires_ms[0] <= self.wall_max_ms
    }

    /// Returns whether an entry is stored, and leaves the subscription only if the program says so.
    pub(super) fn is_owed(&self, sub: usize, entry: usize) -> bool {
        let is_kept = self.plan.subs[sub].keep_newest.is_none() && !self.may_be_gone(entry);
        let is_stored = matches!(self.entries[entry].outcome, Outcome::Stored(_));
        is_kept
            && is_stored
            && self.subs[sub]
                .jobs
                .get(&entry)
                .is_some_and(|it| !it.is_optional)
    }

    pub(super) fn apply(&mut self, event: &Event) {
        self.count += 1;
        match *event {
            Event::Outcome { entry, ref outcome } => self.set_outcome(entry, outcome.clone()),
            Event::Placed { entry } => self.entries[entry].placed = self.count,
            Event::SeekBegun { sub } => self.subs[sub].seek_began = self.count,
            Event::RateSet { sub, rate, .. } => self.subs[sub].rate = rate,
            Event::Fenced | Event::Resumed { .. } | Event::Signalled { .. } => {}
            Event::ReaderOpened | Event::Read { .. } => {}
            Event::Started {
                attempt, ref seen, ..
            } => self.start(attempt, seen),
            Event::Settled { attempt, how } => self.settle(attempt, how),
            Event::TakenBack {
                sub,
                ref members,
                is_nack,
            } => self.take_back(sub, members, is_nack),
            Event::Flushed { sub } => self.subs[sub].flushed = self.count,
            Event::Letter { sub, ref seen } => {
                if let Some(job) = self.subs[sub].jobs.get_mut(&seen.serial()) {
                    job.letters += 1;
                }
            }
            Event::ReturnBegun { sub } => {
                self.topics[self.plan.subs[sub].topic].has_copies = true;
                self.has_returns = true;
            }
            Event::Committed { write } => {
                for &input in &self.writes[write].inputs {
                    self.attempts[input].is_in_write = true;
                }
            }
            Event::Written { write, ref result } => self.end_write(write, result),
            Event::Cancelled {
                result: Cancellation::NotFound,
                ..
            } => {}
            Event::Cancelled { sub, entry, .. } => {
                let is_handler = self.plan.subs[sub].forwards();
                // Its attempt may have timed out unseen, which shows if a crash undoes the cancel.
                let has_timed_out = (self.subs[sub].jobs.get(&entry)).is_some_and(|it| {
                    matches!(it.state, State::Running { attempt } if self.attempts[attempt].until <= self.now)
                });
                self.interrupt(sub, entry);
                let job = self.change(sub, entry);
                job.nacks[1] += u32::from(has_timed_out);
                job.deliveries[1] += u32::from(has_timed_out);
                match is_handler {
                    true => job.is_optional = true,
                    false => job.state = State::Cancelled,
                }
            }
            Event::Sought {
                sub,
                to,
                is_new,
                is_rewind,
            } => self.seek(sub, to, is_new, is_rewind),
            Event::Doubted { sub } => self.doubt(sub),
            Event::Paused { sub, is_paused } => self.subs[sub].is_paused = is_paused,
            Event::KeySet {
                sub,
                key,
                setting,
                is_done,
            } => self.set_key(sub, key, setting, is_done),
            Event::Retried {
                sub,
                chosen,
                ref backing_off,
            } => self.retry_now(sub, chosen, backing_off),
            Event::Limited { topic, limit } => self.limit(topic, limit),
            Event::Terminated { topic } => self.topics[topic].is_terminated = true,
            Event::Deleted { topic } => self.forget(topic),
            Event::ClockStepped { ms } => self.step_clock(ms),
            Event::Broken => self.is_broken = true,
            Event::Stopped {
                ending,
                is_clean,
                ref failed_syncs,
            } => self.stop(ending, is_clean, failed_syncs),
            Event::Found { ref backlogs } => self.adopt(backlogs),
        }
    }

    /// Records that all changes so far are stored, and their dead letters read.
    pub(super) fn on_quiet(&mut self) {
        for sub in &mut self.subs {
            (sub.flushed, sub.quiet) = (self.count, self.count);
        }
    }

    fn change(&mut self, sub: usize, entry: usize) -> &mut Job {
        let job = self.subs[sub].jobs.get_mut(&entry).unwrap();
        job.changed = self.count;
        job
    }

    fn set_outcome(&mut self, serial: usize, outcome: Outcome) {
        let due = self.latest_due(serial);
        let entry = &mut self.entries[serial];
        let plan = &self.plan.topics[entry.topic];
        if let Outcome::Stored(_) = outcome {
            entry.is_synced = plan.durability == Durability::Synced;
            if let [limit @ Limit::Ttl { .. }] = plan.limits[..] {
                // The clock may have been set back since the entry was stored.
                let latest_ms = expiry_ms(limit, self.wall_max_ms) + 2;
                entry.expires_ms[1] = entry.expires_ms[1].min(latest_ms);
            }
        }
        for (sub, _) in self.plan.subs_of(entry.topic) {
            let Some(job) = self.subs[sub].jobs.get_mut(&serial) else {
                continue;
            };
            match (&outcome, &mut job.state) {
                (Outcome::Stored(_), State::Waiting { latest, .. }) if job.starts == 0 => {
                    *latest = self.now.max(due.unwrap_or_default());
                }
                (Outcome::Duplicate(_) | Outcome::Refused(_), _) => {
                    self.subs[sub].jobs.remove(&serial);
                }
                _ => {}
            }
        }
        entry.outcome = outcome;
    }

    /// Returns the outcome that the result of a write gives to one of its outputs.
    pub(super) fn outcome_of(result: &Result<StoredWrite, WriteError>, index: usize) -> Outcome {
        match result {
            Ok(stored) if !stored.is_duplicate => Outcome::Stored(stored.positions[index]),
            Ok(stored) if index == 0 => Outcome::Duplicate(stored.positions[0]),
            Err(error @ WriteError::Unknown { .. }) => Outcome::Hidden(error.to_string()),
            _ => Outcome::Refused(Refusal::Unsent),
        }
    }

    fn limit(&mut self, topic: usize, limit: Limit) {
        self.topics[topic].limit = limit;
        for &entry in &self.topics[topic].entries {
            let entry = &mut self.entries[entry];
            let age = (self.now - entry.sent).as_millis() as u64;
            entry.expires_ms[0] = entry.expires_ms[0].min(expiry_ms(limit, self.wall_ms - age));
        }
    }
}

impl TopicHistory {
    fn new(plan: &Plan, topic: usize) -> TopicHistory {
        TopicHistory {
            entries: Vec::new(),
            limit: plan.topics[topic].limits[0],
            is_terminated: false,
            has_copies: plan.subs.iter().any(|it| it.copies_to(topic)),
        }
    }
}

/// Returns the time from which a limit may remove an entry that was sent at `sent_ms`.
fn expiry_ms(limit: Limit, sent_ms: u64) -> u64 {
    match limit {
        Limit::Ttl { seconds } => sent_ms + 1_000 * seconds - 1,
        Limit::Evict(_) => 0,
        _ => u64::MAX,
    }
}
