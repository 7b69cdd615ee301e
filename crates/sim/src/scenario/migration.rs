//! One durable topic that migrates between two shards under traffic, disk faults and crashes.
//!
//! Steps with no meaning here advance the migration by one stage. Receipted entries must survive
//! until acked, flushed acks must persist, and between restarts each entry must be delivered once
//! and in order.

use std::cell::Cell;

use pelton_broker::storage::{Durability, Options as LogOptions, Position};
use pelton_broker::{
    CopyId, CopyStep, DetachedTopic, InitialPosition, KeyShared, Now, Outcome, ProducerId, Publish,
    Receipts, Reply, RequestError, SubscriptionKind, TopicId,
};
use pelton_fakes::{Disk, Meta, Rng};

use crate::check::{Check, Violation, ensure};
use crate::client::{Consumer, SubscribeOptions};
use crate::driver::{ClientRequest, Command, Delivery, Driver, Output};
use crate::scenario::Totals;
use crate::steps::{End, Step, run_steps};

const TOPIC: &str = "t";
const SUBSCRIPTION: &str = "s";
const SHARDS: usize = 2;
/// Maximum number of turns to wait for a reply or for the shards to become idle.
const ROUNDS_MAX: u32 = 10_000;

/// Runs the steps, recording progress in `at`.
pub(crate) fn run(seed: u64, steps: &[Step], at: &Cell<usize>) -> Result<Totals, Violation> {
    let mut world = World::new(seed)?;
    run_steps(steps, at, |step| world.step(step))?;
    world.finish()?;
    Ok(world.totals)
}

#[derive(Debug)]
struct World {
    now: Now,
    cores: Vec<Driver>,
    disks: [Disk; SHARDS],
    meta: Meta,
    durability: Durability,
    /// The shard that owns the topic.
    owner: usize,
    topic: TopicId,
    moving: Option<MigrationStage>,
    producer: ProducerId,
    /// Numbers of the entries published since the last restart.
    sent: Vec<usize>,
    consumer: Option<Consumer>,
    /// Pending flush requests and the acks that each covers.
    flushes: Vec<(u64, Vec<usize>)>,
    entries: Vec<Entry>,
    /// The last first-time delivery since the restart.
    last_fresh: Option<usize>,
    last_request: u64,
    replies: Vec<(u64, Result<Reply, RequestError>)>,
    totals: Totals,
}

/// Stage of a migration.
#[derive(Debug)]
enum MigrationStage {
    /// The target is preparing for a copy that starts at this ordinal.
    Asked {
        request: u64,
        next: u64,
    },
    Copying {
        copy: CopyId,
        next: u64,
        held: bool,
    },
    /// Neither broker holds the topic while the new owner is stored.
    Storing {
        request: u64,
        copy: CopyId,
        carried: Box<DetachedTopic>,
    },
}

#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    /// Receipted, or recovered after an earlier crash.
    is_promised: bool,
    is_acked: bool,
    /// Must never be delivered again.
    is_gone: bool,
    /// Delivered since the last restart.
    came: bool,
    /// Set while delivered and unacked.
    held: Option<Position>,
}

fn log_options() -> LogOptions {
    LogOptions {
        segment_bytes: 256 << 10,
        tail_bytes: 16 << 10,
        read_buffer_bytes: 16 << 10,
        memory_backlog_bytes: 1 << 20,
        entry_bytes_max: 24 << 10,
        log_id: 0x303E5,
        ..LogOptions::default()
    }
}

impl World {
    fn new(seed: u64) -> Result<World, Violation> {
        let mut world = World {
            now: Now {
                mono_ns: 1_000_000_000,
                wall_ms: 1_700_000_000_000,
            },
            cores: Vec::new(),
            disks: Default::default(),
            meta: Meta::new(SHARDS),
            durability: [Durability::Synced, Durability::Written][(seed % 2) as usize],
            owner: 0,
            topic: TopicId(0),
            moving: None,
            producer: ProducerId { slot: 0, serial: 0 },
            sent: Vec::new(),
            consumer: None,
            flushes: Vec::new(),
            entries: Vec::new(),
            last_fresh: None,
            last_request: 0,
            replies: Vec::new(),
            totals: Totals::default(),
        };
        world.open()?;
        Ok(world)
    }

    /// Starts the brokers and checks that exactly one owns the topic, with all confirmed entries.
    fn open(&mut self) -> Check {
        self.totals.lives += 1;
        let records = self.meta.records();
        let mut owners = Vec::new();
        self.cores.clear();
        for (shard, disk) in self.disks.iter_mut().enumerate() {
            let opened = Driver::open(shard, &log_options(), disk, &records, self.now);
            let opened = opened.map_err(|what| Violation {
                rule: "recovery",
                what,
            })?;
            owners.extend((!opened.found.is_empty()).then_some(shard));
            self.cores.push(opened.core);
        }
        let is_new = self.totals.lives == 1;
        let one = owners.len() == usize::from(!is_new);
        ensure("one owner", one, || format!("{owners:?}"))?;
        self.owner = owners.first().copied().unwrap_or(0);
        let open = ClientRequest::OpenTopic(TOPIC.to_owned(), self.durability);
        if let Reply::Topic(topic) = self.ask(open)? {
            self.topic = topic;
        }
        if let Reply::Producer(opened) = self.ask(ClientRequest::OpenProducer(self.topic, 0))? {
            self.producer = opened.id;
        }
        self.attach()?;
        self.grant(1 << 20)?;
        self.settle()?;
        for (number, entry) in self.entries.iter_mut().enumerate() {
            let came = entry.held.is_some();
            ensure(
                "lost in migration",
                came || !entry.is_promised || entry.is_acked,
                || format!("{number} was receipted and not acked"),
            )?;
            entry.is_promised = came;
            entry.is_acked = !came;
            entry.is_gone = !came;
        }
        // Replace the consumer with one that gets permits only from later steps.
        if let Some(id) = self.consumer.take().and_then(|consumer| consumer.id) {
            self.ask(ClientRequest::CloseConsumer(id))?;
        }
        self.forget_deliveries();
        self.attach()
    }

    fn forget_deliveries(&mut self) {
        self.last_fresh = None;
        for entry in &mut self.entries {
            (entry.came, entry.held) = (false, None);
        }
    }

    fn step(&mut self, step: Step) -> Check {
        self.now.mono_ns += 1_000;
        match step {
            Step::Publish { entries, size, .. } => {
                (0..entries).try_for_each(|_| self.publish(usize::from(size)))
            }
            Step::DeleteTopic { .. } | Step::Terminate { .. } => self.abort_migration(),
            Step::Grant { messages, .. } => self.grant(u32::from(messages)),
            Step::Ack { pick, .. } | Step::AckRun { pick, .. } | Step::AckBatch { pick, .. } => {
                self.send(pick, &Command::Ack)
            }
            Step::Release { pick, .. } => self.send(pick, &Command::Release),
            Step::Nack { pick, .. } => self.send(pick, &|at| Command::Nack(at, None)),
            Step::FlushAcks { .. } => self.flush(),
            Step::Complete { shard, pick } => {
                self.complete(usize::from(shard) % SHARDS, usize::from(pick))
            }
            Step::Settle { .. } => self.settle(),
            Step::Pass { micros } => {
                self.now.mono_ns += u64::from(micros) * 1_000;
                self.turn(0)
            }
            Step::Fault { shard, fault, rng } => {
                self.disks[usize::from(shard) % SHARDS].fault(fault, u64::from(rng));
                Ok(())
            }
            Step::MetaFault { shard } => {
                self.meta.fail_next(usize::from(shard) % SHARDS);
                Ok(())
            }
            Step::Crash { end, rng } => self.crash(end, u64::from(rng)),
            Step::Turn { shard } => self.turn(usize::from(shard) % SHARDS),
            _ => self.move_on(),
        }
    }

    // Clients. The runtime queues their commands while the topic is between shards.

    fn is_between(&self) -> bool {
        matches!(self.moving, Some(MigrationStage::Storing { .. }))
    }

    fn publish(&mut self, size: usize) -> Check {
        if self.is_between() {
            return Ok(());
        }
        let number = self.entries.len();
        let mut body = number.to_le_bytes().to_vec();
        body.resize(8 + size * 8, 7);
        let entry = Publish {
            body: &body,
            messages: 1,
            sequence: self.sent.len() as u64,
            arrived_ns: self.now.mono_ns,
            ..Publish::default()
        };
        self.entries.push(Entry::default());
        self.sent.push(number);
        if self.cores[self.owner].publish(self.producer, entry, self.now) {
            self.totals.entries += 1;
        } else {
            self.entries.pop();
            self.sent.pop();
        }
        self.pump()
    }

    fn attach(&mut self) -> Check {
        let subscribe_options = SubscribeOptions {
            kind: SubscriptionKind::Shared,
            durable: true,
            name: "c".to_owned(),
            priority: 0,
            keys: KeyShared::default(),
        };
        let (mut consumer, account) =
            Consumer::new(&subscribe_options, 0, SUBSCRIPTION.to_owned(), 0);
        let reply = self.ask(ClientRequest::Subscribe {
            topic: self.topic,
            sub: SUBSCRIPTION.to_owned(),
            subscribe_options,
            initial: InitialPosition::Earliest,
            account,
            slot: 0,
        })?;
        if let Reply::Consumer(id) = reply {
            consumer.id = Some(id);
        }
        self.consumer = Some(consumer);
        Ok(())
    }

    fn grant(&mut self, messages: u32) -> Check {
        if let Some(consumer) = &mut self.consumer
            && consumer.grant(messages)
            && let Some(id) = consumer.id
        {
            // A wake-up during the handoff is dropped; the new owner rereads the permits.
            self.cores[self.owner].granted(id, self.now);
        }
        self.pump()
    }

    /// Acks or nacks one of the consumer's unacked entries.
    fn send(&mut self, pick: u8, command: &dyn Fn(Position) -> Command) -> Check {
        let entries = self.entries.iter().enumerate();
        let held: Vec<_> = entries
            .filter_map(|(number, entry)| Some((number, entry.held?)))
            .collect();
        let id = self.consumer.as_ref().and_then(|consumer| consumer.id);
        let (Some(id), false) = (id, held.is_empty() || self.is_between()) else {
            return Ok(());
        };
        let (number, position) = held[usize::from(pick) % held.len()];
        let command = command(position);
        let entry = &mut self.entries[number];
        entry.held = None;
        entry.is_acked = matches!(command, Command::Ack(_));
        self.cores[self.owner].send(id, &command, self.now);
        self.pump()
    }

    fn flush(&mut self) -> Check {
        let id = self.consumer.as_ref().and_then(|consumer| consumer.id);
        let (Some(id), false) = (id, self.is_between()) else {
            return Ok(());
        };
        let entries = self.entries.iter().enumerate();
        let acked = entries.filter_map(|(number, entry)| entry.is_acked.then_some(number));
        let acked = acked.collect();
        let request = self.begin(self.owner, ClientRequest::FlushAcks(id));
        self.flushes.push((request, acked));
        self.pump()
    }

    // Migration.

    fn move_on(&mut self) -> Check {
        let (from, to) = (self.owner, 1 - self.owner);
        match self.moving.take() {
            None => {
                let head = self.cores[from].broker().begin_copy(TOPIC);
                let head = head.expect("the durable topic exists");
                let next = head.first();
                let request = self.begin(to, ClientRequest::BeginCopy(head));
                self.moving = Some(MigrationStage::Asked { request, next });
            }
            Some(MigrationStage::Copying { copy, next, held }) => self.copy_on(copy, next, held)?,
            waits => self.moving = waits,
        }
        self.pump()
    }

    fn copy_on(&mut self, copy: CopyId, next: u64, held: bool) -> Check {
        let (from, to) = (self.owner, 1 - self.owner);
        let moving = |next, held| Some(MigrationStage::Copying { copy, next, held });
        self.moving = moving(next, held);
        // As the shard does: a poisoned log no longer records acks, so its cursors are stale.
        if self.cores[from].broker().migration_blocker(TOPIC).is_some() {
            return self.abort_migration();
        }
        match self.cores[from].broker().next_copy_step(TOPIC, next) {
            CopyStep::Run(block, first, count) => {
                let run = (first, count);
                match self.cores[to].broker().copy(copy, &block, run) {
                    Ok(copied) => self.moving = moving(next + u64::from(copied), held),
                    Err(_) => return self.abort_migration(),
                }
            }
            CopyStep::Later => {}
            CopyStep::Damaged => return self.abort_migration(),
            CopyStep::Nothing if !held => {
                self.cores[from].broker().hold(TOPIC);
                self.moving = moving(next, true);
            }
            CopyStep::Nothing => {
                if let Ok(mut carried) = self.cores[from].broker().release_topic(TOPIC) {
                    let end = carried.take_end().expect("the topic is durable");
                    let request = self.begin(to, ClientRequest::EndCopy(copy, end));
                    self.moving = Some(MigrationStage::Storing {
                        request,
                        copy,
                        carried,
                    });
                }
            }
        }
        Ok(())
    }

    /// Aborts the migration unless the topic has already left its broker.
    fn abort_migration(&mut self) -> Check {
        match self.moving.take() {
            Some(MigrationStage::Copying { copy, .. }) => {
                self.cores[1 - self.owner].broker().discard_copy(copy);
                self.cores[self.owner].broker().abort_copy(TOPIC);
            }
            other => self.moving = other,
        }
        self.pump()
    }

    /// Consumes a reply that a migration or flush is waiting for.
    fn answered(&mut self, id: u64, reply: Result<Reply, RequestError>) {
        if let Some(at) = self.flushes.iter().position(|flush| flush.0 == id) {
            let (_, acked) = self.flushes.swap_remove(at);
            if reply.is_ok() {
                acked
                    .into_iter()
                    .for_each(|at| self.entries[at].is_gone = true);
            }
            return;
        }
        match (self.moving.take(), reply) {
            (Some(MigrationStage::Asked { request, next }), reply) if request == id => {
                match reply {
                    Ok(Reply::Copy(copy)) => {
                        let held = false;
                        self.moving = Some(MigrationStage::Copying { copy, next, held });
                    }
                    _ => self.cores[self.owner].broker().abort_copy(TOPIC),
                }
            }
            (
                Some(MigrationStage::Storing {
                    request,
                    copy,
                    mut carried,
                }),
                reply,
            ) if request == id => {
                if reply.is_ok() {
                    let old = carried.use_copy(copy);
                    self.cores[self.owner].broker().discard_copy(old);
                    self.owner = 1 - self.owner;
                    self.totals.moves += 1;
                } else {
                    self.cores[1 - self.owner].broker().discard_copy(copy);
                }
                self.topic = self.cores[self.owner].broker().adopt(*carried, self.now);
            }
            (moving, reply) => {
                self.moving = moving;
                self.replies.push((id, reply));
            }
        }
    }

    // Shard runtime.

    fn begin(&mut self, shard: usize, ask: ClientRequest) -> u64 {
        self.last_request += 1;
        self.cores[shard].ask(self.last_request, ask, self.now);
        self.last_request
    }

    /// Sends a request to the owner and runs until it replies.
    fn ask(&mut self, ask: ClientRequest) -> Result<Reply, Violation> {
        let what = format!("{ask:?}");
        let id = self.begin(self.owner, ask);
        for _ in 0..ROUNDS_MAX {
            self.pump()?;
            if let Some(at) = self.replies.iter().position(|reply| reply.0 == id) {
                let reply = self.replies.swap_remove(at).1;
                return reply.map_err(|error| Violation {
                    rule: "refused",
                    what: format!("{what}: {error}"),
                });
            }
            self.complete(self.owner, 0)?;
            self.turn(self.owner)?;
        }
        let rule = "no answer";
        Err(Violation { rule, what })
    }

    fn turn(&mut self, shard: usize) -> Check {
        self.now.mono_ns += 1_000;
        self.cores[shard].tick(self.now);
        self.pump()
    }

    fn in_flight(&self, shard: usize) -> bool {
        self.disks[shard].in_flight() > 0 || self.meta.in_flight(shard)
    }

    fn complete(&mut self, shard: usize, pick: usize) -> Check {
        let in_flight = self.disks[shard].in_flight();
        if in_flight > 0 {
            let done = Disk::complete_among(&mut self.disks, |it| it, (shard, pick % in_flight));
            self.cores[shard].disk_done(done, self.now);
        } else if let Some(done) = self.meta.complete(shard) {
            self.cores[shard].meta_done(done, self.now);
        }
        self.pump()
    }

    /// Runs turns and completions until both shards are idle.
    fn settle(&mut self) -> Check {
        for _ in 0..ROUNDS_MAX {
            let mut rests = true;
            for shard in 0..SHARDS {
                while self.in_flight(shard) {
                    self.complete(shard, 0)?;
                }
                self.turn(shard)?;
                let core = &self.cores[shard];
                let due = core.next_deadline();
                let is_due = due.is_some_and(|due_ns| due_ns <= self.now.mono_ns);
                rests &= !self.in_flight(shard) && !core.has_work() && !is_due;
            }
            if rests {
                return Ok(());
            }
        }
        ensure("idle", false, || "the shards never become idle".to_owned())
    }

    /// Executes and checks the brokers' effects.
    fn pump(&mut self) -> Check {
        loop {
            let mut outs = Vec::new();
            for (core, disk) in self.cores.iter_mut().zip(&mut self.disks) {
                outs.extend(core.drain(disk, &mut self.meta, self.now));
            }
            if outs.is_empty() {
                return Ok(());
            }
            for out in outs {
                match out {
                    Output::Delivery(run) => self.delivered(&run)?,
                    Output::Receipts(receipts) => self.receipted(&receipts),
                    Output::Reply(id, reply) => self.answered(id, reply),
                    Output::Write(..) | Output::Poisoned => {}
                    other => return ensure("nobody asked", false, || format!("{other:?}")),
                }
            }
        }
    }

    fn receipted(&mut self, receipts: &Receipts) {
        if let Outcome::Stored(_) = receipts.outcome {
            let first = receipts.first_sequence as usize;
            for &number in &self.sent[first..first + receipts.count as usize] {
                self.entries[number].is_promised = true;
            }
        }
    }

    fn delivered(&mut self, run: &Delivery) -> Check {
        for delivered in &run.entries {
            self.totals.delivered += 1;
            let number = delivered
                .body
                .first_chunk()
                .map(|it| usize::from_le_bytes(*it));
            let number = number.unwrap_or(usize::MAX);
            let entry = self.entries.get_mut(number).ok_or_else(|| Violation {
                rule: "unpublished entry",
                what: format!("{delivered:?}"),
            })?;
            let again = entry.held.is_some() || entry.is_gone;
            ensure("exactly once", !again, || format!("{number}: {entry:?}"))?;
            if !entry.came {
                // Later entries may overtake an unreadable one.
                let may_pass = self.disks.iter().any(|disk| disk.had_outage);
                let in_order = self.last_fresh < Some(number) || may_pass;
                let last = self.last_fresh.replace(number);
                ensure("migration order", in_order, || {
                    format!("{number} delivered after {last:?}")
                })?;
            }
            (entry.came, entry.held) = (true, Some(delivered.position));
            entry.is_acked = false;
        }
        Ok(())
    }

    /// Simulates a process crash or power cut.
    fn crash(&mut self, end: End, rng: u64) -> Check {
        let mut rng = Rng(rng);
        let power = end != End::Kill && self.durability == Durability::Synced;
        if self.durability == Durability::Written && self.disks.iter().any(|disk| disk.sync_failed)
        {
            // Unsynced entries and acks may be lost.
            for entry in &mut self.entries {
                (entry.is_promised, entry.is_gone) = (false, false);
            }
        }
        self.meta.crash(&mut rng);
        for disk in &mut self.disks {
            disk.crash(power, &mut rng);
        }
        self.moving = None;
        self.consumer = None;
        self.sent.clear();
        self.flushes.clear();
        self.replies.clear();
        self.forget_deliveries();
        self.open()
    }

    /// Finishes any migration and checks the confirmed entries, also after a restart.
    fn finish(&mut self) -> Check {
        for _ in 0..ROUNDS_MAX {
            self.settle()?;
            if self.moving.is_none() {
                break;
            }
            self.move_on()?;
            self.now.mono_ns += 1_000_000;
        }
        let is_healthy = self
            .disks
            .iter()
            .all(|disk| !disk.write_failed && !disk.was_full);
        if is_healthy {
            ensure("unfinished migration", self.moving.is_none(), || {
                format!("{:?}", self.moving)
            })?;
            self.grant(1 << 20)?;
            self.settle()?;
            while self
                .cores
                .iter_mut()
                .any(|core| core.waits_for_retry(self.now))
            {
                self.now.mono_ns += 1_000_000_000;
                self.settle()?;
            }
            let mut entries = self.entries.iter().enumerate();
            let missing =
                entries.find(|(_, it)| it.is_promised && !it.is_acked && it.held.is_none());
            ensure("undelivered entry", missing.is_none(), || {
                format!("{missing:?}")
            })?;
        }
        self.crash(End::Kill, 0)
    }
}
