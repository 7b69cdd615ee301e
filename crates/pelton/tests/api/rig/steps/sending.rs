//! Producers and their sends.

use std::collections::VecDeque;
use std::sync::mpsc;
use std::time::Duration;

use pelton::error::{ErrorKind, ReceiptError, SendError, TrySendError};
use pelton::{Durability, Message, Position, Producer, Receipt, Sender};

use crate::failed::Failed;
use crate::rig::dice::{Dice, ms};
use crate::rig::event::{Event, Moment, Outcome, Refusal};
use crate::rig::history::Entry;
use crate::rig::label::Label;
use crate::rig::plan::{BATCH_MAX, Limit, Style};
use crate::rig::run::Run;
use crate::rig::step::{Fate, Form, Step};

/// The ids of floods begin here, above those that are repeated.
const FIRST_UNIQUE_ID: u32 = 1_000;

enum Handle {
    Producer(Box<Producer>),
    Sender(Sender),
    /// It has been dropped, and only its receipts are left.
    Closed,
}

/// A producer of one partition.
pub(in crate::rig) struct Outlet {
    number: usize,
    pub(super) topic: usize,
    partition: usize,
    handle: Handle,
    /// The sends without an outcome.
    waiting: VecDeque<(usize, Receipt)>,
    stored: usize,
    /// If it numbers its messages: the next number, and the last that has been stored.
    sequences: Option<(u64, Option<u64>)>,
    /// Whether the topic has refused one of those, after which it must store none.
    has_stopped: bool,
    /// Whether a call has refused one, after which all calls must fail.
    is_refusing: bool,
}

impl Outlet {
    pub(in crate::rig) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Reads the receipts that have not been collected, and counts the refusals.
    pub(in crate::rig) fn read_refusals(&self) -> u64 {
        let errors = self.waiting.iter().filter_map(|it| it.1.try_get()?.err());
        (errors.filter(|it| !matches!(it, ReceiptError::Unknown { .. }))).count() as u64
    }

    fn is_open_on(&self, topic: usize) -> bool {
        self.topic == topic && !matches!(self.handle, Handle::Closed)
    }

    fn send(&mut self, messages: &[Message<'_>]) -> Result<Receipt, Option<SendError>> {
        match (&mut self.handle, messages) {
            (Handle::Sender(it), &[only]) => it.try_send(only).map_err(cause),
            (Handle::Producer(it), &[only]) => it.try_send(only).map_err(cause),
            (Handle::Producer(it), _) => it.send_batch(messages).map_err(Some),
            _ => unreachable!("only a producer that is open sends batches"),
        }
    }
}

fn cause<T>(error: TrySendError<T>) -> Option<SendError> {
    match error {
        TrySendError::Failed { error, .. } => Some(error),
        _ => None,
    }
}

/// Calls `run` on a second thread, and waits for it. That is always the same thread, because a new one would take over
/// the queues of whichever has exited, and a seed could not be repeated.
fn on_second_thread<T: Send + 'static>(run: impl FnOnce() -> T + Send + 'static) -> T {
    thread_local! {
        static CALLS: mpsc::Sender<Box<dyn FnOnce() + Send>> = {
            let (calls, received) = mpsc::channel::<Box<dyn FnOnce() + Send>>();
            std::thread::spawn(|| received.into_iter().for_each(|call| call()));
            calls
        };
    }
    let (reply, result) = mpsc::channel();
    CALLS.with(|it| it.send(Box::new(move || drop(reply.send(run())))).unwrap());
    result.recv().unwrap()
}

fn outcome_of_send(error: Option<SendError>) -> Outcome {
    Outcome::Refused(match error {
        None | Some(SendError::WouldBlock { .. }) => Refusal::Unsent,
        Some(SendError::DiskFull { .. }) => Refusal::DiskFull,
        Some(SendError::TooLarge { .. }) => Refusal::TooLarge,
        Some(SendError::Terminated { .. }) => Refusal::Terminated,
        Some(error) => return Outcome::Hidden(error.to_string()),
    })
}

fn outcome_of(receipt: &Receipt) -> Option<Outcome> {
    Some(Outcome::Refused(match receipt.try_get()? {
        Ok(original) if receipt.is_duplicate() => return Some(Outcome::Duplicate(original)),
        Ok(position) => return Some(Outcome::Stored(position)),
        Err(ReceiptError::DiskFull) => Refusal::DiskFull,
        Err(ReceiptError::ViewFull | ReceiptError::IdMemoryFull) => Refusal::MemoryFull,
        Err(ReceiptError::Unclaimed) => Refusal::Unclaimed,
        Err(ReceiptError::UnreadLetters) => Refusal::UnreadLetters,
        Err(ReceiptError::BacklogQuota) => Refusal::Quota,
        Err(ReceiptError::Terminated) => Refusal::Terminated,
        Err(ReceiptError::DelayTooLong) => Refusal::DelayTooLong,
        Err(error) => return Some(Outcome::Hidden(error.to_string())),
    }))
}

impl Run<'_, '_> {
    pub(in crate::rig) fn open_producers(&mut self, topic: usize) {
        let plan = &self.plan.topics[topic];
        let is_terminated = self.judge.history.topics[topic].is_terminated;
        let may_fail = |error: &pelton::Error, is_sender: bool| match error.kind() {
            ErrorKind::Terminated => is_terminated,
            // A service must be able to restart, so its `Sender` opens at a full quota.
            ErrorKind::Full => plan.may_refuse() && !is_sender,
            _ => false,
        };
        for (partition, part) in self.process.topics[topic].parts.clone().iter().enumerate() {
            for is_sender in [false, true].into_iter().take(plan.producers) {
                let builder = part.producer().queue(self.world.pick(&[64, 1_024]));
                let builder = if plan.is_numbered {
                    builder.name("shop")
                } else {
                    builder
                };
                let handle = match is_sender {
                    true => (self.ask_unless(part.sender().begin(), |it| may_fail(it, true)))
                        .map(Handle::Sender),
                    false => (self.ask_unless(builder.begin(), |it| may_fail(it, false)))
                        .map(|it| Handle::Producer(it.into())),
                };
                let sequences = match &handle {
                    Some(Handle::Producer(it)) if plan.is_numbered => {
                        Some(self.resume(topic, it.last_sequence()))
                    }
                    _ => None,
                };
                let outlet = Outlet {
                    number: self.new_handle(),
                    topic,
                    partition,
                    handle: handle.unwrap_or(Handle::Closed),
                    waiting: VecDeque::new(),
                    stored: 0,
                    sequences,
                    has_stopped: false,
                    is_refusing: false,
                };
                self.outlets.push(outlet);
            }
        }
    }

    /// Learns from a producer's last sequence number which of its hidden sends are stored.
    fn resume(&mut self, topic: usize, last: Option<u64>) -> (u64, Option<u64>) {
        self.record(Event::Resumed { topic, last });
        let has_gaps = self.plan.has(Step::FillDisk) || self.plan.topics[topic].may_refuse();
        for entry in self.judge.history.topics[topic].entries.clone() {
            let Entry {
                sequence, outcome, ..
            } = &self.judge.history.entries[entry];
            let outcome = match (sequence, outcome) {
                (Some(_), Outcome::Hidden(_)) if *sequence > last => {
                    Outcome::Refused(Refusal::Unsent)
                }
                (Some(_), Outcome::Hidden(_)) if !has_gaps => Outcome::Stored(Position::NOWHERE),
                _ => continue,
            };
            self.record(Event::Outcome { entry, outcome });
        }
        (last.map_or(0, |it| it + 1), last)
    }

    pub(super) fn reopen_producers(&mut self) -> Option<()> {
        // A name is taken until the sends of its last producer have ended.
        let topic = self.pick_topic(|at, it| {
            it.producers > 0 && !(it.is_numbered && (self.has_waiting(at) || self.is_broken()))
        })?;
        for outlet in self.outlets.iter_mut().filter(|it| it.topic == topic) {
            outlet.handle = Handle::Closed;
        }
        self.open_producers(topic);
        Some(())
    }

    pub(super) fn has_waiting(&self, topic: usize) -> bool {
        self.outlets
            .iter()
            .any(|it| it.topic == topic && it.is_waiting())
    }

    /// Sends an entry. Returns whether it was stored without a turn of the shard.
    pub(super) fn send(&mut self, topic: usize, form: Form, is_awaited: bool) -> Option<bool> {
        let (world, plan) = (self.world, self.plan);
        let key = (form != Form::Keyless).then(|| world.index(plan.keys) as u32);
        let at = self.pick_outlet(topic, key)?;
        let mut entry = self.new_entry(at, key, world.pick(&plan.sizes));
        entry.fate = world.weighted(plan.fates);
        let (outlet, span) = (&self.outlets[at], self.some_ticks());
        match form {
            Form::Batch if matches!(outlet.handle, Handle::Producer(_)) && entry.bytes <= 3_000 => {
                entry.messages = 2 + world.index(BATCH_MAX as usize - 1) as u32;
            }
            Form::Delayed => entry.due = Some(self.judge.now() + span - ms(1)),
            Form::Deadline => {
                entry.expires_ms =
                    [self.judge.history.wall_ms + world.up_to(span).as_millis() as u64; 2]
            }
            Form::Id if outlet.sequences.is_none() => entry.id = key,
            Form::Tombstone => (entry.bytes, entry.fate) = (0, Fate::Sound),
            Form::Resent => entry.is_resent = outlet.sequences.is_some_and(|it| it.1.is_some()),
            _ => {}
        }
        if plan.killer == Some(self.judge.history.entries.len()) {
            entry.fate = Fate::Crashes;
        }
        let serial = self.add_and_send(at, entry);
        let is_at_once = self.judge.history.entries[serial].outcome != Outcome::Pending;
        if is_awaited {
            self.await_outcome(serial);
        }
        Some(is_at_once)
    }

    pub(super) fn store(&mut self, count: usize) -> Option<()> {
        let (world, plan) = (self.world, self.plan);
        let topic = self.pick_topic(|_, it| it.producers > 0 && it.durability.is_stored())?;
        for _ in 0..count {
            // A wait or a flush also writes the earlier sends.
            self.is_storing = !world.one_in(8);
            let is_at_once = self.send(topic, world.weighted(plan.forms), plan.is_exact);
            // A quota can hold the entry for any time, so this waits only as long as a commit takes.
            if std::mem::take(&mut self.is_storing) && is_at_once == Some(false) {
                self.run_for(ms(3));
            }
        }
        Some(())
    }

    pub(super) fn follow_up(&mut self) -> Option<()> {
        let sub = self.pick_sub(|it| it.style == Style::Workers)?;
        let (topic, plan) = (self.plan.subs[sub].topic, self.plan.topic_of(sub));
        (plan.producers > 0 && !plan.is_numbered).then_some(())?;
        let opening = self.process.topics[topic].parts.first()?.sender().begin();
        let sender = self.ask_unless(opening, |it| {
            it.failed_with(ErrorKind::Terminated, "was terminated")
        })?;
        let owner = self.plan.owner(sub);
        self.poll_crew(owner, 1);
        let job = self.groups[owner].crew.as_ref()?.take_latest()?;

        let number = self.new_handle();
        let serial = self.judge.history.add(Entry {
            bytes: 100,
            is_follow_up: true,
            ..Entry::new(topic, 0, Some(number))
        });
        let entry = &self.judge.history.entries[serial];
        let sent = entry.with_messages(serial, None, self.judge.now(), |messages| {
            self.process
                .try_wait(job.send_follow_up_async(&sender, messages[0]))
        });
        drop(job);
        match sent {
            Some(Ok(receipt)) => self.outlets.push(Outlet {
                number,
                topic,
                partition: 0,
                handle: Handle::Closed,
                waiting: VecDeque::from([(serial, receipt)]),
                stored: 0,
                sequences: None,
                has_stopped: false,
                is_refusing: false,
            }),
            unsent => self.record(Event::Outcome {
                entry: serial,
                outcome: outcome_of_send(unsent.and_then(Result::err)),
            }),
        }
        self.collect();
        Some(())
    }

    fn await_outcome(&mut self, serial: usize) {
        let mut waiting = self.outlets.iter_mut().flat_map(|it| &mut it.waiting);
        if let Some((_, receipt)) = waiting.find(|it| it.0 == serial) {
            let _is_recorded_below = self.process.wait(receipt);
            self.collect();
        }
    }

    fn pick_outlet(&self, topic: usize, key: Option<u32>) -> Option<usize> {
        let whole = &self.process.topics[topic].whole;
        let partition = key.map(|it| whole.partition_of(it.to_le_bytes()));
        let fits =
            |it: &Outlet| it.is_open_on(topic) && partition.is_none_or(|at| at == it.partition);
        self.world
            .choose((0..self.outlets.len()).filter(|&it| fits(&self.outlets[it])))
    }

    fn new_entry(&self, outlet: usize, key: Option<u32>, bytes: usize) -> Entry {
        let Outlet {
            topic,
            partition,
            number,
            ..
        } = self.outlets[outlet];
        Entry {
            key,
            bytes,
            ..Entry::new(topic, partition, Some(number))
        }
    }

    fn add_and_send(&mut self, outlet: usize, mut entry: Entry) -> usize {
        self.set_time();
        if let Some((next, _)) = &mut self.outlets[outlet].sequences
            && !entry.is_resent
        {
            *next += u64::from(entry.messages);
            entry.sequence = Some(*next - 1);
        }
        let serial = self.judge.history.add(entry);
        if self.judge.is_verbose {
            println!(
                "{:?}:   entry: {serial}, {:?}",
                self.judge.now(),
                self.judge.history.entries[serial]
            );
        }
        self.transmit(outlet, serial);
        serial
    }

    fn transmit(&mut self, outlet: usize, serial: usize) {
        let (outlet, entry) = (
            &mut self.outlets[outlet],
            &self.judge.history.entries[serial],
        );
        let sequence = entry.sequence.or(outlet.sequences.and_then(|it| it.1));
        let now = self.judge.now();
        let sent = match &outlet.handle {
            Handle::Sender(sender) if self.is_storing && serial % 3 == 1 => entry
                .with_messages(serial, sequence, now, |it| sender.send_and_write(it[0]))
                .map_err(Some),
            // A first send can find its queue unopened, which a resend must not.
            Handle::Sender(sender) if serial.is_multiple_of(3) && entry.id.is_none() => {
                let (sender, entry) = (sender.clone(), entry.clone());
                on_second_thread(move || {
                    entry.with_messages(serial, sequence, now, move |it| {
                        sender.try_send(it[0]).map_err(cause)
                    })
                })
            }
            _ => entry.with_messages(serial, sequence, now, |it| outlet.send(it)),
        };
        match sent {
            Ok(_) if outlet.is_refusing => panic!("entry {serial} is accepted after a refusal"),
            // A wait writes only on a thread that may block.
            Ok(receipt) if self.is_storing => {
                let write = move || {
                    receipt.write();
                    receipt
                };
                outlet.waiting.push_back((serial, on_second_thread(write)));
            }
            Ok(receipt) => outlet.waiting.push_back((serial, receipt)),
            Err(error) => {
                let outcome = match error {
                    Some(SendError::Closed { .. }) if outlet.is_refusing => outcome_of_send(None),
                    error => outcome_of_send(error),
                };
                outlet.is_refusing |=
                    outlet.sequences.is_some() && outcome != Outcome::Refused(Refusal::Unsent);
                self.record(Event::Outcome {
                    entry: serial,
                    outcome,
                });
            }
        }
        self.collect_receipts();
    }

    /// Sends again what a restart has interrupted, if it has an id. It must then be stored once.
    pub(in crate::rig) fn resend_hidden(&mut self) {
        for serial in (0..self.judge.history.entries.len()).filter(|_| self.plan.is_exact) {
            let entry = &mut self.judge.history.entries[serial];
            if entry.id.is_some() && matches!(entry.outcome, Outcome::Hidden(_)) {
                let (topic, key) = (entry.topic, entry.key);
                self.transmit(self.pick_outlet(topic, key).unwrap(), serial);
                self.await_outcome(serial);
            }
        }
    }

    pub(in crate::rig) fn collect_receipts(&mut self) {
        for outlet in &mut self.outlets {
            while let Some((entry, receipt)) = outlet.waiting.front()
                && let Some(mut outcome) = outcome_of(receipt)
            {
                let (entry, history) = (*entry, &self.judge.history);
                if let (Outcome::Hidden(_), Outcome::Duplicate(at)) =
                    (&history.entries[entry].outcome, &outcome)
                    && history.entry_at(entry, *at).is_none()
                {
                    // The original is the send that was interrupted.
                    outcome = Outcome::Stored(*at);
                }
                if outlet.has_stopped {
                    let is_refused = matches!(outcome, Outcome::Refused(_) | Outcome::Hidden(_));
                    assert!(is_refused, "entry {entry} is {outcome:?} after a refusal");
                    if receipt.try_get() == Some(Err(ReceiptError::Closed)) {
                        outcome = Outcome::Refused(Refusal::Unsent);
                    }
                }
                outlet.has_stopped |=
                    outlet.sequences.is_some() && matches!(outcome, Outcome::Refused(_));
                if let (Outcome::Stored(_), Some((_, last))) = (&outcome, &mut outlet.sequences) {
                    *last = history.entries[entry].sequence;
                }
                outlet.stored += usize::from(matches!(outcome, Outcome::Stored(_)));
                outlet.waiting.pop_front();
                self.judge.record(Event::Outcome { entry, outcome });
            }
            if let Handle::Sender(sender) = &outlet.handle {
                let is_pending = sender.flush_timeout(Duration::ZERO) == Ok(false);
                assert_eq!(
                    is_pending,
                    outlet.is_waiting(),
                    "a flush disagrees with the receipts"
                );
            }
        }
        self.outlets
            .retain(|it| it.is_waiting() || it.is_open_on(it.topic));
    }

    /// Sends a burst of messages to one topic. It has so many keys that their last values take a quarter
    /// of the memory.
    pub(super) fn flood(&mut self) -> Option<()> {
        let (world, keys) = (self.world, self.plan.memory_bytes / 400);
        let topic = self.pick_topic(|_, it| it.producers > 0)?;
        let plan = &self.plan.topics[topic];
        // Ids that expire during the pause below matter most.
        let has_ids = !plan.is_numbered
            && world.one_in(if plan.id_window.longest_ms() < 1_000 {
                2
            } else {
                6
            });
        let count = match plan.durability == Durability::Memory && !self.plan.has_lossless(topic) {
            true => 3 * keys,
            false if has_ids => self.plan.tracking_bytes / 200,
            false => world.pick(&[50, 300]),
        };
        for sent in 0..count {
            let key = Some(world.index(keys) as u32);
            let at = self.pick_outlet(topic, key)?;
            let mut entry = self.new_entry(at, key, if has_ids { 8 } else { 100 });
            entry.id = has_ids.then_some(FIRST_UNIQUE_ID + self.judge.history.entries.len() as u32);
            self.add_and_send(at, entry);
            if sent % 50 == 0 {
                self.run_for(Duration::from_micros(500));
            }
        }
        self.sample();
        if has_ids || world.one_in(3) {
            for (sub, _) in self.plan.subs_of(topic) {
                self.receive(sub, 100);
            }
            self.step(Step::Pause);
        }
        Some(())
    }

    pub(super) fn compete(&mut self) -> Option<()> {
        let may_hold = |it: &Limit| matches!(it, Limit::None | Limit::Hold(_));
        let topic = self.pick_topic(|at, it| {
            let has_subs = self.plan.subs_of(at).next().is_some();
            // An earlier send that enlarges a view can wait for acks, while updates of the same size pass it.
            let may_pass = it.is_compacted && self.has_waiting(at);
            has_subs && it.partitions == 0 && it.limits.iter().all(may_hold) && !may_pass
        })?;
        // A producer that numbers its messages stops at its first refusal, as on a full disk. That ends the
        // contest, because the other one then has the topic to itself.
        let open = |run: &Self| {
            let can_store =
                |it: &Outlet| it.is_open_on(topic) && !it.has_stopped && !it.is_refusing;
            let all = (0..run.outlets.len()).filter(|&it| can_store(&run.outlets[it]));
            <[usize; 2]>::try_from(Vec::from_iter(all)).ok()
        };
        let stored = |run: &Self| Some(open(run)?.map(|it| run.outlets[it].stored));
        let before = stored(self)?;
        for _ in 0..100 {
            for which in 0..2 {
                for _ in self.outlets[open(self)?[which]].waiting.len()..20 {
                    let at = open(self)?[which];
                    self.add_and_send(at, self.new_entry(at, Some(0), 100));
                }
            }
            for (sub, _) in self.plan.subs_of(topic) {
                self.work(sub, 1);
            }
            self.run_for(ms(3));
        }
        let after = stored(self)?;
        self.probe(Moment::Competed([0, 1].map(|it| after[it] - before[it])));
        Some(())
    }
}

impl Entry {
    /// Calls `send` with the messages of the entry. `sequence` is that of the last.
    pub(super) fn with_messages<T>(
        &self,
        serial: usize,
        sequence: Option<u64>,
        now: Duration,
        send: impl FnOnce(&[Message<'_>]) -> T,
    ) -> T {
        let (key, id) = (
            self.key.map(u32::to_le_bytes),
            self.id.map(u32::to_le_bytes),
        );
        let payload = |index| match self.bytes {
            0 => Vec::new(),
            bytes => Label {
                serial,
                index,
                part: 0,
            }
            .payload(self.fate, bytes),
        };
        let payloads = Vec::from_iter((0..self.messages as u8).map(payload));
        let message = |(payload, back): (_, u64)| {
            let mut message = Message::from(payload);
            message.key = key.as_ref().map(|it| &it[..]);
            if self.bytes == 0 {
                message = message.event_time_ms(serial as u64 + 1);
            }
            if let Some(id) = &id {
                message = message.id(id);
            }
            if let Some(last) = sequence {
                message = message.sequence(last - back);
            }
            if let Some(due) = self.due {
                // The engine rounds the time of the send down to a millisecond.
                message = message.deliver_after(due + ms(1) - now);
            }
            if self.expires_ms[1] != u64::MAX {
                message = message.deadline_ms(self.expires_ms[1]);
            }
            message
        };
        let backs = (0..self.messages.into()).rev();
        send(&Vec::from_iter(payloads.iter().zip(backs).map(message)))
    }
}
