//! Senders that write their own entries to spools, one step at a time.
//!
//! Each write stands for a thread of its producer, which can be paused after any step and for any time. The producer
//! goes on sending meanwhile, as from another thread.

use std::ops::Range;
use std::sync::Arc;

use pelton_broker::fake::Rng;
use pelton_broker::storage::{Appender, Frame, SharedTail, Spooler};

use super::sends::{Draft, Meanwhile};
use super::{PRODUCERS, Store, World};
use crate::check::{Check, Violation, ensure};
use crate::steps::End;

/// How long the earlier sends of a paused thread wait for the shard.
const EARLIER_SENDS_NS: u64 = 105_000_000;
/// The shard may not know of the entry that such a thread is storing. It finds that before it closes an idle tail.
const HELD_ENTRY_NS: u64 = 1_205_000_000;

#[derive(Debug)]
pub(super) struct Write {
    producer: usize,
    spooler: Arc<Spooler>,
    tail: Arc<SharedTail>,
    /// The numbers of the thread's own entries.
    own: Range<u64>,
    /// Present in a `store`. It holds the wake-ups of the last entry.
    appender: Option<Appender>,
    stage: Stage,
    began_ns: u64,
    is_slow: bool,
}

/// The last step that a thread has taken.
#[derive(Debug)]
enum Stage {
    Appended,
    Allowed,
    Undertaken,
    WithoutFrame,
    Prepared(Frame),
    Written(Frame),
    Finished { needs_notice: bool },
}

impl Write {
    /// Returns whether it may have taken the shard's bit from a cell without passing it on.
    fn holds_notice(&self) -> bool {
        let is_not_undertaken = matches!(
            self.stage,
            Stage::Appended | Stage::Allowed | Stage::Finished { .. }
        );
        self.appender.is_some() && is_not_undertaken
    }

    /// Returns the time by which the shard must have stored one of its entries.
    fn due_ns(&self, entry: u64) -> u64 {
        match self.appender.is_some() && entry + 1 == self.own.end {
            true => self.began_ns + HELD_ENTRY_NS,
            false => self.began_ns + EARLIER_SENDS_NS,
        }
    }
}

impl World {
    /// Like [`World::append`], but the sender goes on to write the entry.
    pub(super) fn append_and_write(
        &mut self,
        at: usize,
        draft: Draft,
        meanwhile: Option<Meanwhile>,
    ) -> Result<bool, Violation> {
        self.wake_readers(at);
        self.producers[at].appender.hold_wake(true);
        let is_appended = self.append(at, draft, meanwhile)?;
        if !is_appended || !self.begin_write(at, true)? {
            self.producers[at].appender.hold_wake(false);
            self.wake_readers(at);
        }
        Ok(is_appended)
    }

    /// Sends small entries, each after the receipt of the last. That opens the tail and gets it a spool.
    pub(super) fn store_calmly(&mut self, who: u8, count: usize) -> Check {
        for _ in 0..count {
            if self.owes_receipts() {
                self.run_until_idle()?;
            }
            self.store_at_once(usize::from(who) % PRODUCERS, 40)?;
        }
        self.run_until_idle()
    }

    /// Pauses a sender in its write for long, on a topic that has been quiet. Others may send meanwhile.
    pub(super) fn pause_sender(&mut self, who: u8) -> Check {
        let at = usize::from(who) % PRODUCERS;
        self.store_calmly(who, 2)?;
        if self.dice.one_in(4) {
            self.pass(250_000_000)?;
        }
        if self.dice.below(3) > 0 {
            let earlier = (at + self.dice.index(2)) % PRODUCERS;
            self.append(earlier, self.draft(earlier, who, 40), None)?;
            self.wake_readers(earlier);
        }
        self.pauses_next_write = true;
        if self.dice.one_in(3) {
            self.write_and_wait(at)?;
        } else {
            self.append_and_write(at, self.draft(at, who, 41), None)?;
        }
        match self.dice.below(4) {
            0 => Ok(()),
            1 => self.pass(150_000_000),
            _ => {
                let other = (at + 1) % PRODUCERS;
                if self.dice.one_in(2) {
                    self.run_until_idle()?;
                }
                self.append(other, self.draft(other, who, 42), None)?;
                self.run_until_idle()
            }
        }
    }

    /// Filling spools takes long, so a run does it only until one has gone round.
    pub(super) fn may_fill_spools(&self) -> bool {
        self.writing_eighths > 2 && self.totals.halves_reused == 0 && !self.model.is_terminated
    }

    /// Stores enough to go round a spool. In half of the calls the disk completes nothing meanwhile. The process
    /// then ends.
    pub(super) fn fill_spools(&mut self, who: u8, seed: u16) -> Check {
        let (rng, at) = (&mut Rng(seed.into()), usize::from(who) % PRODUCERS);
        // A synced frame takes a whole page, however small its entry is.
        let (count, size) = match self.store {
            Store::Synced => (530, 40),
            _ => (150, 0),
        };
        let (is_stalled, mut misses) = (rng.one_in(2), 0);
        self.store_calmly(who, 6)?;
        for n in 0..count {
            self.store_at_once(at, size)?;
            if !is_stalled {
                self.complete(0)?;
            }
            if self.producers[at].has_appended || n % 4 == 0 {
                self.turn(0)?;
            }
            if self.owes_receipts() {
                misses += 1;
                if misses > 16 || is_stalled && n > 500 {
                    break;
                }
                self.run_until_idle()?;
            }
        }
        self.restart([End::Kill, End::PowerCut][rng.index(2)], rng)
    }

    /// Lets the producer in `at` block for its receipts, so that it first writes the entries if it can.
    pub(super) fn write_and_wait(&mut self, at: usize) -> Check {
        self.wake_readers(at);
        if !self.begin_write(at, false)? {
            self.flush(at);
        }
        Ok(())
    }

    /// Returns `false` if there is nothing to write, or no spooler.
    fn begin_write(&mut self, at: usize, is_held: bool) -> Result<bool, Violation> {
        let producer = &mut self.producers[at];
        let tail = Arc::clone(producer.appender.tail());
        let Some(spooler) = tail.spooler().filter(|_| !producer.pending.run.is_empty()) else {
            return Ok(false);
        };
        let other_thread = || Appender::new(Arc::clone(&tail));
        let appender = is_held.then(|| std::mem::replace(&mut producer.appender, other_thread()));
        let is_slow = std::mem::take(&mut self.pauses_next_write) || self.dice.one_in(16);
        let steps = match is_slow || self.dice.one_in(4) {
            true => self.dice.below(6),
            false => u64::MAX,
        };
        self.writes.push(Write {
            producer: at,
            spooler,
            tail,
            own: std::mem::take(&mut producer.pending.run),
            appender,
            stage: Stage::Appended,
            began_ns: self.now.mono_ns,
            is_slow,
        });
        self.resume_write(self.writes.len() - 1, steps)?;
        Ok(true)
    }

    /// Lets some of the paused threads take some steps.
    pub(super) fn resume_writes(&mut self) -> Check {
        for index in (0..self.writes.len()).rev() {
            if self
                .dice
                .one_in(if self.writes[index].is_slow { 32 } else { 2 })
            {
                let steps = 1 + self.dice.below(6);
                self.resume_write(index, steps)?;
            }
        }
        Ok(())
    }

    pub(super) fn finish_writes(&mut self) -> Check {
        (0..self.writes.len())
            .rev()
            .try_for_each(|index| self.resume_write(index, u64::MAX))
    }

    /// Leaves one thread at most with the shard's bit. An append finds out that an earlier one has taken that, but
    /// only the first of them does.
    pub(super) fn release_notices(&mut self) -> Check {
        while let Some(first) = self.writes.iter().position(Write::holds_notice)
            && let Some(last) = self.writes.iter().rposition(Write::holds_notice)
            && first < last
        {
            self.resume_write(last, 1)?;
        }
        Ok(())
    }

    fn resume_write(&mut self, index: usize, steps: u64) -> Check {
        let mut write = self.writes.remove(index);
        for _ in 0..steps {
            if let Stage::Finished { needs_notice } = write.stage {
                self.end_write(write, needs_notice);
                return Ok(());
            }
            let stage = std::mem::replace(&mut write.stage, Stage::Appended);
            write.stage = self.step_write(&mut write, stage)?;
        }
        self.writes.insert(index, write);
        Ok(())
    }

    /// Takes the step that follows `stage`.
    fn step_write(&mut self, write: &mut Write, stage: Stage) -> Result<Stage, Violation> {
        let (spooler, tail, own) = (&write.spooler, &write.tail, write.own.clone());
        Ok(match stage {
            Stage::Appended if spooler.may_write(own.clone()) => Stage::Allowed,
            Stage::Appended => Stage::Finished {
                needs_notice: false,
            },
            Stage::Allowed => {
                if let Some(appender) = &mut write.appender {
                    self.producers[write.producer].has_appended |=
                        spooler.undertake_appended(own, appender);
                } else {
                    tail.note_wait(own.end);
                    spooler.undertake(own);
                }
                Stage::Undertaken
            }
            Stage::Undertaken => (spooler.prepare(own.end, tail, write.appender.as_ref()))
                .map_or(Stage::WithoutFrame, Stage::Prepared),
            Stage::WithoutFrame => Stage::Finished {
                needs_notice: spooler.give_up(own.end),
            },
            Stage::Prepared(mut frame) => {
                let fails = self.dice.one_in(400);
                self.totals.spool_faults += u64::from(fails);
                self.totals.halves_reused += self.machine.write(&mut frame, fails, &mut self.dice);
                Stage::Written(frame)
            }
            Stage::Written(frame) => {
                let watermark = tail.watermark().expect("it has a spooler");
                let before = watermark.end();
                let needs_notice = spooler.finish(frame, tail);
                let passed = watermark.end() - before;
                ensure("closed watermark", passed == 0 || tail.is_open(), || {
                    format!("a frame has raised it from {before}")
                })?;
                self.totals.spooled += passed;
                self.totals.late_frames += u64::from(!tail.is_open());
                self.collect_receipts();
                Stage::Finished { needs_notice }
            }
            finished @ Stage::Finished { .. } => finished,
        })
    }

    /// Ends the hold on the wake-ups, and waits for the receipt.
    fn end_write(&mut self, write: Write, needs_notice: bool) {
        let at = write.producer;
        self.producers[at].has_appended |= needs_notice;
        if let Some(mut appender) = write.appender {
            appender.hold_wake(false);
            self.wake_readers(at);
            self.producers[at].appender = appender;
            self.wake_readers(at);
        }
        self.wait_for(at, write.own.end - 1);
    }

    /// Ends the paused threads after their broker. A frame may be half written, and can no longer get a receipt.
    pub(super) fn abandon_writes(&mut self, is_crash: bool) -> Check {
        for mut write in std::mem::take(&mut self.writes) {
            match std::mem::replace(&mut write.stage, Stage::Appended) {
                Stage::Prepared(mut frame) if is_crash => {
                    self.totals.torn_frames += 1;
                    self.machine.write(&mut frame, true, &mut self.dice);
                }
                written @ Stage::Written(_) => {
                    let watermark = write.tail.watermark().expect("it has a spooler");
                    let before = watermark.end();
                    self.step_write(&mut write, written)?;
                    ensure("frozen watermark", watermark.end() == before, || {
                        format!("a frame has raised it from {before}")
                    })?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns whether a thread of the producer in `at` is in a write.
    pub(super) fn is_writing(&self, at: usize) -> bool {
        self.writes.iter().any(|it| it.producer == at)
    }

    /// Returns when the shard must have stored an entry, if that is left to the paused thread which has sent it.
    pub(super) fn left_until_ns(&self, entry: u64) -> Option<u64> {
        let write = self.writes.iter().find(|it| it.own.contains(&entry));
        write.map(|it| it.due_ns(entry))
    }

    /// Checks that the shard, which sleeps until `due_ns`, stores the entries of the paused threads in time. Returns
    /// whether the topic's last entry is one of theirs, so that consumers may not have been told of it.
    pub(super) fn check_paused(&mut self, due_ns: u64) -> Result<bool, Violation> {
        for (_, position) in self.producers.iter().flat_map(|it| &it.pending.entries) {
            let until_ns = self.left_until_ns(position.entry).unwrap_or(u64::MAX);
            let is_due = due_ns <= until_ns.max(self.now.mono_ns + super::runtime::LINGER_NS);
            ensure("paused sender", is_due, || {
                format!("{position:?} is due at {until_ns}, and the shard at {due_ns}")
            })?;
            self.totals.left_to_paused += 1;
        }
        let last = (self.model.entries.len().checked_sub(1)).and_then(|it| self.model.position(it));
        Ok(last.is_some_and(|it| self.left_until_ns(it.entry).is_some()))
    }
}
