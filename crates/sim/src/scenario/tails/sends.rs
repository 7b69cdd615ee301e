//! Producers, which send directly or through a ring as the library's handles do.

use std::cell::RefCell;
use std::sync::Arc;

use pelton_broker::fake::Rng;
use pelton_broker::storage::{self, Appender, IdHash, PlainEntry, SHARED_BODY_BYTES_MAX};
use pelton_broker::{
    OpenProducer, Outcome, ProducerId, Publish, Receipts, Refusal, Reply, Request, producer_number,
};

use super::entry::{Entry, Ids};
use super::waits::Pending;
use super::{NAMES, PRODUCERS, World};
use crate::check::{Check, Violation, ensure, violation};
use crate::model::dedup::{Novelty, numbered};

#[derive(Debug)]
pub(super) struct Producer {
    pub(super) id: ProducerId,
    name: &'static str,
    pub(super) appender: Appender,
    /// What has become of the entries that went through the ring, by sequence.
    pub(super) pushed: Vec<Fate>,
    pub(super) receipts: usize,
    pub(super) pending: Pending,
    pub(super) has_appended: bool,
    /// The last opening of the tail for which it got credit, and the highest id that it has sent.
    pub(super) credit: u64,
    highest_id: Option<u64>,
}

impl Producer {
    /// Returns whether one of its sends has yet to get its receipt.
    pub(super) fn owes_receipts(&self) -> bool {
        self.receipts < self.pushed.len() || !self.pending.entries.is_empty()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// It has this ordinal.
    Stored(usize),
    Duplicate,
    /// It has the id of the entry with this ordinal.
    DuplicateOf(usize),
    /// It has both duplicates and new messages, with these ids above all stored ones.
    Mixed(Option<Ids>),
    Refused,
}

/// An entry that is about to be sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Draft {
    entry: Entry,
    ids: Option<Ids>,
    /// The id of an idempotent send.
    id: Option<IdHash>,
}

/// What happens while the producer in a slot is preempted in the middle of an append.
pub(super) type Meanwhile = fn(&mut World, usize, Draft) -> Check;

/// An entry without a key, a deadline or ids.
const FILLER: Draft = Draft {
    entry: Entry {
        messages: 1,
        bytes: 8,
        key_hash: 0,
        publish_ms: 0,
        deadline_ms: 0,
        ids: None,
        id: None,
        sent_as: None,
    },
    ids: None,
    id: None,
};

impl World {
    pub(super) fn open_producer(
        &mut self,
        at: usize,
        name: &'static str,
    ) -> Result<Producer, Violation> {
        let reply = self.ask(Request::from(OpenProducer {
            slot: at as u32,
            opens_over_quota: true,
            ..OpenProducer::shared(self.topic, name)
        }))?;
        // A tail with a watermark comes with a later entry. Until then, one that never opens stands in.
        let tail = self.core.broker().share_tail(self.topic);
        let tail = tail.or_else(|| self.store.has_watermark().then(Arc::default));
        let (Reply::Producer(opened), Some(tail)) = (&reply, tail) else {
            return Err(violation("refused", format!("{reply:?} without a tail")));
        };
        Ok(Producer {
            id: opened.id,
            name,
            appender: Appender::new(tail),
            pushed: Vec::new(),
            receipts: 0,
            pending: Pending::default(),
            has_appended: false,
            credit: 0,
            highest_id: None,
        })
    }

    pub(super) fn open_producers(&mut self) -> Check {
        for (at, name) in NAMES.into_iter().enumerate() {
            let producer = self.open_producer(at, name)?;
            self.producers.push(producer);
        }
        Ok(())
    }

    pub(super) fn replace_producer(&mut self, at: usize, name: &'static str) -> Check {
        self.wake_readers(at);
        self.turn(0)?;
        self.flush(at);
        self.run_until("receipts", |it| !it.producers[at].owes_receipts())?;
        self.finish_writes()?;
        let producer = self.producers[at].id;
        self.ask(Request::CloseProducer { producer })?;
        self.producers[at] = self.open_producer(at, name)?;
        Ok(())
    }

    /// Returns the next entry of a producer. Its ids usually follow those of the producer or of its
    /// name, and are sometimes a resend.
    pub(super) fn draft(&self, at: usize, how: u8, size: u8) -> Draft {
        let producer = &self.producers[at];
        let sent = (self.model.entries.len() + producer.pushed.len()) as u64;
        let rng = &mut Rng(sent << 16 | u64::from(how) << 8 | u64::from(size));
        let highest = match rng.below(2) {
            0 => producer.highest_id,
            _ => self.model.sequences.highest(producer.name),
        };
        let ids = numbered(highest, rng.below(48)).filter(|_| self.habits.has_ids);
        Draft {
            entry: self.habits.entry(size, self.now.wall_ms, rng),
            ids: ids.map(|ids| (producer.name, ids)),
            id: (self.habits.has_message_ids && rng.below(8) > 0).then(|| {
                let back = if rng.below(8) == 0 { rng.below(6) } else { 0 };
                (self.model).id_of((self.model.entries.len() as u64).wrapping_sub(back))
            }),
        }
    }

    /// Sends an entry. `how` selects the producer, the route and when the producer is preempted.
    pub(super) fn send(&mut self, how: u8, size: u8) -> Check {
        let at = usize::from(how) % PRODUCERS;
        // A sender to a `Synced` topic writes only if it is alone.
        if self.writing_eighths > 2 && self.owes_receipts_now() && self.dice.one_in(4) {
            self.run_until_idle()?;
        }
        let mut draft = self.draft(at, how, size);
        let meanwhile: Option<Meanwhile> = match how {
            0..2 => Some(|world, _, _| world.set_policy(world.model.policy.clone())),
            2..16 => Some(|world, _, _| {
                world.resume_writes()?;
                world.turn(0)
            }),
            16..24 => Some(|world, _, _| world.publish(0, FILLER)),
            24..32 if draft.ids.is_some() && !self.model.is_terminated => {
                Some(World::send_as_namesake)
            }
            32..48 if draft.id.is_some() => Some(World::send_same_id),
            _ => None,
        };
        if how < 220 && self.will_write() {
            if self.append_and_write(at, draft, meanwhile)? {
                return Ok(());
            }
        } else if how < 220 {
            let is_appended = self.append(at, draft, meanwhile)?;
            if !is_appended || how % 8 != 7 {
                self.wake_readers(at);
            }
            if is_appended && self.will_write() && self.dice.one_in(2) {
                return self.write_and_wait(at);
            } else if is_appended {
                return Ok(());
            }
        }
        self.producers[at].appender.leave();
        if how > 250 && size.is_multiple_of(4) {
            draft.entry.bytes = SHARED_BODY_BYTES_MAX + 1;
        }
        self.publish(at, draft)
    }

    pub(super) fn will_write(&mut self) -> bool {
        self.dice.below(8) < self.writing_eighths
    }

    /// Sends an entry from a thread that writes it if it can. No thread stays paused.
    pub(super) fn store_at_once(&mut self, at: usize, size: u8) -> Check {
        let draft = self.draft(at, 0, size);
        if self.append_and_write(at, draft, None)? {
            return self.finish_writes();
        }
        self.producers[at].appender.leave();
        self.publish(at, draft)
    }

    /// Has a new producer with the name of the one in `at` send the same ids, and the tail open again.
    fn send_as_namesake(&mut self, at: usize, draft: Draft) -> Check {
        let other = (at + 1) % PRODUCERS;
        self.replace_producer(other, self.producers[at].name)?;
        self.publish(other, draft)?;
        if draft.entry.bytes.is_multiple_of(2) {
            self.replace_producer(other, NAMES[other])?;
        }
        self.reopen_tail(other)
    }

    /// Has another producer send the id that the one in `at` has marked, and the tail open again.
    fn send_same_id(&mut self, at: usize, draft: Draft) -> Check {
        let (other, resend) = ((at + 1) % PRODUCERS, Draft { ids: None, ..draft });
        let is_appended = self.append(other, resend, None)?;
        self.wake_readers(other);
        if !is_appended {
            self.producers[other].appender.leave();
            self.publish(other, resend)?;
        }
        self.reopen_tail(other)
    }

    fn reopen_tail(&mut self, at: usize) -> Check {
        for _ in 0..16 {
            if !self.producers[at].appender.tail().is_open() {
                self.publish(at, FILLER)?;
            }
        }
        Ok(())
    }

    /// Appends an entry directly, and returns whether the tail took it. The producer is preempted by
    /// `meanwhile` while it writes the record, and afterwards until [`World::wake_readers`].
    pub(super) fn append(
        &mut self,
        at: usize,
        draft: Draft,
        meanwhile: Option<Meanwhile>,
    ) -> Result<bool, Violation> {
        let (Draft { entry, ids, id }, producer) = (draft, &mut self.producers[at]);
        let plain = PlainEntry {
            bytes: entry.bytes,
            messages: entry.messages,
            key_hash: entry.key_hash,
            producer: producer_number(producer.name),
            publish_ms: entry.publish_ms,
            arrived_ns: self.now.mono_ns,
            appended_ns: self.now.mono_ns,
            deadline_ms: entry.deadline_ms,
            ids: ids.map(|(_, ids)| storage::Ids {
                highest: ids.last,
                credit: producer.credit * u64::from(Some(ids.first) > producer.highest_id),
            }),
            id,
            ..PlainEntry::default()
        };
        let idle = Appender::new(Arc::clone(producer.appender.tail()));
        let mut appender = std::mem::replace(&mut producer.appender, idle);
        let state = RefCell::new((&mut *self, meanwhile, Ok(())));
        let position = appender.append(&plain, |to| {
            let (world, meanwhile, result) = &mut *state.borrow_mut();
            if let Some(meanwhile) = meanwhile.take() {
                *result = meanwhile(world, at, draft);
            }
            to.copy_from_slice(&entry.body(world.model.entries.len()));
        });
        state.into_inner().2?;
        self.producers[at].appender = appender;
        let Some(position) = position else {
            return Ok(false);
        };
        self.note_ids(at, ids);
        self.model
            .check_position(self.model.entries.len(), position)?;
        self.on_appended(at, position)?;
        self.totals.numbered += u64::from(ids.is_some() && self.model.policy.deduplication_enabled);
        self.totals.under_quota += u64::from(self.model.has_quota());
        self.accept(draft, true).map(|()| true)
    }

    pub(super) fn wake_readers(&mut self, at: usize) {
        let producer = &mut self.producers[at];
        producer.has_appended |= producer.appender.wake();
    }

    fn note_ids(&mut self, at: usize, ids: Option<Ids>) {
        let highest = &mut self.producers[at].highest_id;
        *highest = ids.map(|(_, ids)| ids.last).max(*highest);
    }

    /// Passes an entry from a producer's ring to the broker. One that is held is given up.
    fn publish(&mut self, at: usize, mut draft: Draft) -> Check {
        if self.model.is_terminated {
            return Ok(());
        }
        self.note_ids(at, draft.ids);
        draft.entry.publish_ms = self.now.wall_ms;
        let (ordinal, producer) = (self.model.entries.len(), &mut self.producers[at]);
        let sequence = producer.pushed.len();
        let entry = Publish {
            body: &draft.entry.body(ordinal),
            messages: draft.entry.messages,
            key_hash: draft.entry.key_hash,
            sequence: sequence as u64,
            numbered: draft.ids.map(|(_, ids)| ids),
            arrived_ns: self.now.mono_ns,
            deadline_ms: draft.entry.deadline_ms,
            id: draft.id.as_ref(),
            ..Publish::default()
        };
        if self.core.publish(producer.id, entry, self.now) {
            producer.pushed.push(match self.model.original(draft.id) {
                Some(original) => Fate::DuplicateOf(original),
                None => match self.model.novelty(draft.ids) {
                    Novelty::New => Fate::Stored(ordinal),
                    Novelty::Duplicate => Fate::Duplicate,
                    Novelty::Mixed(new) => Fate::Mixed(new.map(|it| (producer.name, it))),
                },
            });
            // A refusal is receipted at once.
            self.pump()?;
            match self.producers[at].pushed[sequence] {
                Fate::Stored(_) => self.accept(draft, false)?,
                Fate::Duplicate | Fate::DuplicateOf(_) => self.totals.duplicates += 1,
                Fate::Mixed(new) => self.model.set_refused(new),
                Fate::Refused => {
                    let knows_acks = !self.consumers.iter().flatten().any(|it| it.has_acked);
                    self.model.refuse(draft.ids, knows_acks)?;
                }
            }
        }
        // A ledger's first receipt gives the model its positions.
        if self.model.position(ordinal).is_none() {
            self.turn(0)?;
            let is_known = |it: &World| it.model.position(ordinal).is_some();
            self.run_until("receipts", |it| {
                is_known(it) || it.model.entries.len() == ordinal
            })
        } else {
            self.pump()
        }
    }

    pub(super) fn on_receipts(&mut self, receipts: &Receipts) -> Check {
        let producer = &mut self.producers[receipts.producer.slot as usize];
        for n in 0..u64::from(receipts.count) {
            let fate = &mut producer.pushed[(receipts.first_sequence + n) as usize];
            match (*fate, receipts.outcome) {
                (Fate::Stored(ordinal), Outcome::Stored(first)) => {
                    self.model.check_position(ordinal, first.nth(n))?;
                    self.model.note_stored(ordinal);
                }
                (Fate::DuplicateOf(ordinal), Outcome::DuplicateOf(position)) => {
                    self.model.check_position(ordinal, position)?;
                    self.model.note_stored(ordinal);
                }
                (Fate::Stored(_), Outcome::Refused(Refusal::BacklogQuota | Refusal::Unclaimed)) => {
                    *fate = Fate::Refused
                }
                (Fate::Mixed(_), Outcome::Refused(Refusal::PartlyDuplicate)) => {}
                (fate, outcome) => {
                    let is_duplicate = (fate, outcome) == (Fate::Duplicate, Outcome::Duplicate);
                    ensure("receipts", is_duplicate, || {
                        format!("{outcome:?} for an entry that is {fate:?}")
                    })?;
                }
            }
            producer.receipts += 1;
        }
        Ok(())
    }

    fn accept(&mut self, draft: Draft, is_direct: bool) -> Check {
        self.model.admit(&draft.entry, draft.ids)?;
        self.model.remember(draft.id)?;
        self.totals.marked += u64::from(is_direct && draft.id.is_some());
        self.model.append(Entry {
            ids: self.model.compared(draft.ids),
            id: draft.id,
            ..draft.entry
        });
        self.totals.entries += 1;
        self.totals.appended += u64::from(is_direct);
        self.totals.switches += u64::from(self.was_direct != is_direct);
        self.was_direct = is_direct;
        Ok(())
    }
}
