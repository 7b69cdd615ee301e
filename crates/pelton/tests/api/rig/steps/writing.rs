//! Atomic writes.

use pelton::consumers::OnDrop;
use pelton::error::WriteError;
use pelton::pipeline::AtomicWriter;
use pelton::producers::ProducerAccess;
use pelton::simulation::Fault;
use pelton::{Durability, InitialPosition, Message};

use crate::common::LONG;
use crate::rig::dice::{Dice, ms};
use crate::rig::event::{Event, Seen};
use crate::rig::history::{Entry, History, Write};
use crate::rig::member::Item;
use crate::rig::plan::SubPlan;
use crate::rig::run::{Held, Run};
use crate::rig::step::{Settle, Step};

/// The key of every message that a write sends.
const KEY: u32 = u32::MAX;
const HOPS_MAX: u8 = 2;
const WRITERS_PER_SUB: usize = 3;

pub(in crate::rig) struct Writer {
    number: usize,
    pub(super) sub: usize,
    handle: AtomicWriter,
}

impl Run<'_, '_> {
    /// Takes one of a subscription's writers, or opens another.
    fn take_writer(&mut self, sub: usize) -> Option<Writer> {
        let mut own = (0..self.writers.len()).filter(|&it| self.writers[it].sub == sub);
        if let Some(at) = own.nth(self.world.index(WRITERS_PER_SUB)) {
            return Some(self.writers.remove(at));
        }
        let (plan, topics) = (&self.plan.subs[sub], &self.process.topics);
        let mut builder = self.process.engine.atomic_writer();
        for part in &topics[plan.topic].parts {
            builder = builder.source(part);
        }
        for &topic in &plan.destinations {
            builder = builder.destination(&topics[topic].parts[0]);
        }
        // A writer opens only while its topics are on one shard.
        let Some(handle) = self.ask_unless(builder.begin(), |_| true) else {
            let shard = self.process.parts_of(sub)[0].shard();
            self.gather(plan.destinations.iter().copied().chain([plan.topic]), shard);
            return None;
        };
        let number = self.new_handle();
        Some(Writer {
            number,
            sub,
            handle,
        })
    }

    /// Passes a job on in a write. Where no writer can take it, it gets a plain ack.
    pub(super) fn ack_in_write(&mut self, held: Held) {
        let history = &self.judge.history;
        let (sub, entry) = (
            history.attempts[held.attempt].by.sub,
            history.attempts[held.attempt].entry,
        );
        let (plan, hops) = (&self.plan.subs[sub], history.entries[entry].hops + 1);
        let may_write = self.plan.topic_of(sub).durability == Durability::Synced
            && plan.is_shared()
            && !plan.by_message;
        let Some(writer) = (may_write && !self.cycles.contains(&sub))
            .then(|| self.take_writer(sub))
            .flatten()
        else {
            return self.settle(held, Settle::Ack);
        };
        let destination = self
            .world
            .choose(&plan.destinations)
            .filter(|_| hops <= HOPS_MAX);
        let output = destination.map(|&topic| Entry {
            key: Some(KEY),
            bytes: 200,
            hops,
            ..Entry::new(topic, 0, Some(writer.number))
        });
        self.commit(writer, vec![held], Vec::from_iter(output));
    }

    pub(super) fn write_anything(&mut self) -> Option<()> {
        let (world, writes) = (self.world, self.judge.history.writes.len() as u32);
        let sub = self.pick_sub(|it| it.is_manual() && !it.destinations.is_empty())?;
        let writer = self.take_writer(sub)?;
        let output = |index| {
            let topic = world.pick(&self.plan.subs[sub].destinations);
            let delay = world.weighted(&[(95, None), (4, Some(ms(2))), (1, Some(LONG))]);
            Entry {
                key: Some(KEY),
                bytes: if world.one_in(30) { 70_000 } else { 8 },
                id: (index == 0 && world.one_in(4)).then(|| writes / 8 + world.index(2) as u32),
                due: delay.map(|it| self.process.now() + it),
                hops: HOPS_MAX,
                ..Entry::new(topic, 0, Some(writer.number))
            }
        };
        let outputs = (0..world.index(4)).map(output).collect();
        let inputs = (0..world.index(4))
            .filter_map(|_| self.take_held(sub))
            .collect();
        self.commit(writer, inputs, outputs)
    }

    fn commit(&mut self, mut writer: Writer, inputs: Vec<Held>, outputs: Vec<Entry>) -> Option<()> {
        self.set_time();
        let mut write = match writer.handle.try_write() {
            Ok(Some(write)) => write,
            other => {
                let has_stopped = other.is_err();
                drop(other);
                self.writers.extend((!has_stopped).then_some(writer));
                self.held.extend(inputs);
                return None;
            }
        };
        let history = &mut self.judge.history;
        let outputs = Vec::from_iter(outputs.into_iter().map(|it| history.add(it)));
        for &serial in &outputs {
            let entry = &history.entries[serial];
            let topic = &self.process.topics[entry.topic].parts[0];
            // A send that fails adds nothing.
            let numbered = write.send(topic, Message::new(b"").sequence(1));
            assert!(matches!(numbered, Err(WriteError::Unsupported { .. })));
            entry
                .with_messages(serial, None, history.now, |it| write.send(topic, it[0]))
                .unwrap();
        }
        history.writes.push(Write {
            writer: writer.number,
            inputs: inputs.iter().map(|it| it.attempt).collect(),
            outputs,
            result: None,
        });
        for held in inputs {
            let Item::Entry(delivery) = held.item else {
                unreachable!("a subscription that writes receives whole entries")
            };
            write.ack(delivery).unwrap();
        }
        let (number, mut receipt) = (history.writes.len() - 1, write.commit());
        self.record(Event::Committed { write: number });
        if self.plan.is_exact {
            // The writer then closes, because it would keep its topics from moving.
            let _is_recorded_below = self.process.wait(&mut receipt);
        } else {
            self.writers.push(writer);
        }
        self.writes.push((number, receipt));
        self.collect();
        Some(())
    }

    pub(in crate::rig) fn collect_writes(&mut self) {
        let ended = self.writes.extract_if(.., |it| it.1.try_get().is_some());
        for (write, receipt) in Vec::from_iter(ended) {
            let (result, history) = (receipt.try_get().unwrap(), &self.judge.history);
            if let (Err(WriteError::Refused { .. }), Some(&input)) =
                (&result, history.writes[write].inputs.first())
                && self.plan.is_tight()
            {
                // It has waited for itself. Another writer would do the same.
                self.cycles.insert(history.attempts[input].by.sub);
            }
            for (index, entry) in history.writes[write]
                .outputs
                .clone()
                .into_iter()
                .enumerate()
            {
                let outcome = History::outcome_of(&result, index);
                self.judge.record(Event::Outcome { entry, outcome });
            }
            self.judge.record(Event::Written { write, result });
        }
    }

    pub(super) fn fence(&mut self) -> Option<()> {
        let sub = self.pick_sub(SubPlan::is_manual)?;
        let topic = *self.world.choose(&self.plan.subs[sub].destinations)?;
        self.make_room();
        self.step(Step::Write);
        self.record(Event::Fenced);
        let producer = self.process.topics[topic].parts[0].producer();
        self.ask(
            producer
                .access(ProducerAccess::ExclusiveWithFencing)
                .begin(),
        )
        .map(drop)?;
        self.record(Event::Fenced);
        Some(())
    }

    pub(super) fn finish_writes(&mut self) {
        self.make_room();
        self.until("a write", |run| run.writes.is_empty());
        self.sample();
    }

    /// Its `Written` topic also sends all later blocks through the page cache.
    pub(super) fn exhaust_disk(&mut self) -> Option<()> {
        self.make_room();
        let topic = self.ask(
            self.process
                .engine
                .topic("filler")
                .durability(Durability::Written)
                .begin(),
        )?;
        let shard = self.process.topics[0].parts[0].shard();
        self.ask_unless(
            self.process
                .engine
                .begin_move_topic("filler", shard as u32, "test"),
            |_| true,
        );
        self.ask(topic.begin_create_subscription("keeper", InitialPosition::Earliest))?;
        let mut producer = self.ask(topic.producer().begin())?;
        self.world.fault_of(shard, Fault::Full);
        self.process.is_exhausted = true;
        for _ in 0..20 {
            drop(producer.send(vec![0; 200_000]));
            self.run_for(self.world.up_to(ms(1)));
        }
        Some(())
    }

    /// Reads what each subscription has after a restart, and leaves it there.
    pub(in crate::rig) fn read_backlogs(&mut self) {
        let mut backlogs = Vec::new();
        for sub in 0..self.plan.subs.len() {
            let builder = self.process.parts_of(sub)[0].subscribe(self.plan.sub_name(sub));
            let mut consumer = self.ask(builder.on_drop(OnDrop::Keep).begin()).unwrap();
            let count = self.process.total(sub, |it| it.backlog_entries);
            let next = |_| {
                let delivery = self.ask(consumer.recv_async()).unwrap();
                let seen = Seen::entry(&delivery.entry());
                let entry = self.judge.identify(sub, &seen);
                (entry, seen)
            };
            backlogs.push((0..count).map(next).collect());
        }
        self.record(Event::Found { backlogs });
    }
}
