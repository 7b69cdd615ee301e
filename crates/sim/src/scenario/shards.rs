//! Two shards with their disks and metadata, and the migration of a topic between them.

use std::collections::BTreeMap;

use pelton_broker::fake::{Disk, Meta, Rng};
use pelton_broker::storage::Options as LogOptions;
use pelton_broker::{
    CopyId, CopyStep, DetachedTopic, Now, Reply, Request, RequestError, ShardOp, TopicId,
};

use crate::check::{Check, Violation, ensure, violation};
use crate::driver::{Driver, Output};
use crate::scenario::{ROUNDS_MAX, START, Totals};
use crate::steps::Step;

pub(crate) const SHARDS: usize = 2;

#[derive(Debug)]
pub(crate) struct Shards {
    pub(crate) now: Now,
    pub(crate) cores: Vec<Driver>,
    pub(crate) disks: [Disk; SHARDS],
    pub(crate) totals: Totals,
    /// Outputs to clients that the scenario has not checked yet.
    pub(crate) outputs: Vec<Output>,
    options: LogOptions,
    meta: Meta,
    /// The shard and id of each topic.
    homes: BTreeMap<&'static str, (usize, TopicId)>,
    moving: Option<(&'static str, Stage)>,
    last_request: u64,
}

/// Stage of a migration.
#[derive(Debug)]
enum Stage {
    /// The source is completing a pack.
    Preparing,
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

impl Shards {
    pub(crate) fn new(options: LogOptions) -> Shards {
        Shards {
            now: START,
            cores: Vec::new(),
            disks: Default::default(),
            totals: Totals::default(),
            outputs: Vec::new(),
            options,
            meta: Meta::new(SHARDS),
            homes: BTreeMap::new(),
            moving: None,
            last_request: 0,
        }
    }

    /// Starts the brokers and checks that exactly one owns each of the topics of an earlier life.
    pub(crate) fn open(&mut self, topics: &[&'static str]) -> Check {
        self.totals.lives += 1;
        let (records, mut found) = (self.meta.records(), Vec::new());
        self.cores.clear();
        for (shard, disk) in self.disks.iter_mut().enumerate() {
            let opened = Driver::open(shard, &self.options, disk, &records, self.now);
            let opened = opened.map_err(|what| violation("recovery", what))?;
            found.extend(opened.found.into_iter().map(|it| (it.record.name, shard)));
            self.cores.push(opened.core);
        }
        for &topic in topics {
            let owners = Vec::from_iter(found.iter().filter(|it| it.0 == topic).map(|it| it.1));
            let one = owners.len() == usize::from(self.totals.lives > 1);
            ensure("one owner", one, || format!("{topic}: {owners:?}"))?;
            self.homes
                .insert(topic, (owners.first().copied().unwrap_or(0), TopicId(0)));
        }
        Ok(())
    }

    /// Simulates a process crash or power cut.
    pub(crate) fn crash(&mut self, power: bool, rng: u64) {
        let mut rng = Rng(rng);
        self.count_packs();
        self.meta.crash(&mut rng);
        for disk in &mut self.disks {
            disk.crash(power, &mut rng);
        }
        self.moving = None;
        self.outputs.clear();
    }

    fn count_packs(&mut self) {
        for core in &mut self.cores {
            let stats = core.broker().log().stats();
            self.totals.packs += stats.packs_written;
            self.totals.packs_in_place += stats.packs_in_place;
            self.totals.pages += stats.index_pages_read;
        }
    }

    /// Executes a step that concerns the disks or the turns. Returns false for any other.
    pub(crate) fn step(&mut self, step: Step) -> Result<bool, Violation> {
        let at = |shard| usize::from(shard) % SHARDS;
        match step {
            Step::Complete { shard, pick } => self.complete(at(shard), usize::from(pick)),
            Step::RunUntilIdle { .. } => self.run_until_idle()?,
            Step::Pass { micros } => {
                self.now.mono_ns += u64::from(micros) * 1_000;
                self.turn(0);
            }
            Step::Fault { shard, fault, rng } => self.disks[at(shard)].fault(fault, u64::from(rng)),
            Step::MetaFault { shard } => self.meta.fail_next(at(shard)),
            Step::Turn { shard } => self.turn(at(shard)),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns whether no log can be poisoned or out of space.
    pub(crate) fn is_healthy(&self) -> bool {
        self.disks
            .iter()
            .all(|disk| !disk.write_failed && !disk.was_full)
    }

    pub(crate) fn id(&self, topic: &str) -> TopicId {
        self.homes[topic].1
    }

    /// Returns the topic's broker.
    pub(crate) fn owner(&mut self, topic: &str) -> &mut Driver {
        &mut self.cores[self.homes[topic].0]
    }

    /// Sends a request to the topic's broker and returns its id.
    pub(crate) fn begin(&mut self, topic: &str, request: Request) -> u64 {
        self.begin_at(self.homes[topic].0, request)
    }

    fn begin_at(&mut self, shard: usize, request: Request) -> u64 {
        self.last_request += 1;
        self.cores[shard].ask(self.last_request, request, self.now);
        self.last_request
    }

    /// Sends a request to the topic's broker and runs until it replies.
    pub(crate) fn ask(&mut self, topic: &str, request: Request) -> Result<Reply, Violation> {
        let (what, shard) = (format!("{request:?}"), self.homes[topic].0);
        let id = self.begin_at(shard, request);
        for _ in 0..ROUNDS_MAX {
            self.pump();
            let is_reply = |out: &mut Output| matches!(out, Output::Reply(to, _) if *to == id);
            if let Some(Output::Reply(_, reply)) = self.outputs.extract_if(.., is_reply).next() {
                if let (Ok(Reply::Topic(id)), Some(home)) = (&reply, self.homes.get_mut(topic)) {
                    home.1 = *id;
                }
                return reply.map_err(|error| violation("refused", format!("{what}: {error}")));
            }
            self.complete(shard, 0);
            self.turn(shard);
        }
        Err(violation("no answer", what))
    }

    fn turn(&mut self, shard: usize) {
        self.now.mono_ns += 1_000;
        self.cores[shard].tick(self.now);
        self.pump();
    }

    fn in_flight(&self, shard: usize) -> bool {
        self.disks[shard].in_flight() > 0 || self.meta.in_flight(shard)
    }

    fn complete(&mut self, shard: usize, pick: usize) {
        let in_flight = self.disks[shard].in_flight();
        if in_flight > 0 {
            let done = Disk::complete_among(&mut self.disks, |it| it, (shard, pick % in_flight));
            self.cores[shard].disk_done(done, self.now);
        } else if let Some(done) = self.meta.complete(shard) {
            self.cores[shard].meta_done(done, self.now);
        }
        self.pump();
    }

    /// Runs turns and completions until both shards are idle.
    pub(crate) fn run_until_idle(&mut self) -> Check {
        for _ in 0..ROUNDS_MAX {
            let mut rests = true;
            for shard in 0..SHARDS {
                while self.in_flight(shard) {
                    self.complete(shard, 0);
                }
                self.turn(shard);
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

    /// Executes the brokers' effects.
    pub(crate) fn pump(&mut self) {
        loop {
            let mut outs = Vec::new();
            for (core, disk) in self.cores.iter_mut().zip(&mut self.disks) {
                outs.extend(core.drain(disk, &mut self.meta, self.now));
            }
            if outs.is_empty() {
                return;
            }
            for out in outs {
                match out {
                    Output::Reply(id, reply) => self.answered(id, reply),
                    Output::Write(..) | Output::Poisoned => {}
                    other => self.outputs.push(other),
                }
            }
        }
    }
}

/// Migration.
impl Shards {
    pub(crate) fn is_moving(&self) -> bool {
        self.moving.is_some()
    }

    /// Returns whether no broker has the topic. The runtime queues its clients' commands meanwhile.
    pub(crate) fn is_between(&self, topic: &str) -> bool {
        matches!(self.moving, Some((moving, Stage::Storing { .. })) if moving == topic)
    }

    /// Advances the migration by one stage, or starts that of `topic`.
    pub(crate) fn move_on(&mut self, topic: &'static str) {
        let (topic, stage) = self.moving.take().unwrap_or((topic, Stage::Preparing));
        let stage = match stage {
            Stage::Preparing if self.owner(topic).broker().prepare_copy(topic) => {
                let head = self.owner(topic).broker().begin_copy(topic);
                let head = head.expect("the durable topic exists");
                let (next, to) = (head.first(), 1 - self.homes[topic].0);
                let request = self.begin_at(to, Request::Shard(ShardOp::BeginCopy(head)));
                Ok(Stage::Asked { request, next })
            }
            Stage::Copying { copy, next, held } => self.copy_on(topic, copy, next, held),
            waits => Ok(waits),
        };
        let has_failed = stage.is_err();
        self.moving = Some((topic, stage.unwrap_or_else(|stage| stage)));
        match has_failed {
            true => self.abort_migration(),
            false => self.pump(),
        }
    }

    /// Returns the next stage, or as an error the one at which the copy has failed.
    fn copy_on(
        &mut self,
        topic: &str,
        copy: CopyId,
        next: u64,
        held: bool,
    ) -> Result<Stage, Stage> {
        let (from, to) = (self.homes[topic].0, 1 - self.homes[topic].0);
        let copying = |next, held| Stage::Copying { copy, next, held };
        // As the shard does: a poisoned log no longer records acks, so its cursors are stale.
        if self.cores[from].broker().migration_blocker(topic).is_some() {
            return Err(copying(next, held));
        }
        match self.cores[from].broker().next_copy_step(topic, next) {
            CopyStep::Run {
                block,
                first,
                count,
                ..
            } => {
                let copied = self.cores[to].broker().copy(copy, &block, (first, count));
                let copied = copied.map_err(|_| copying(next, held))?;
                Ok(copying(next + u64::from(copied), held))
            }
            CopyStep::Later => Ok(copying(next, held)),
            CopyStep::Damaged => Err(copying(next, held)),
            CopyStep::Nothing if !held => {
                self.cores[from].broker().hold(topic);
                Ok(copying(next, true))
            }
            CopyStep::Nothing => {
                let Ok(mut carried) = self.cores[from].broker().release_topic(topic) else {
                    return Ok(copying(next, held));
                };
                let end = carried.take_end().expect("the topic is durable");
                let request = self.begin_at(to, Request::Shard(ShardOp::EndCopy(copy, end)));
                Ok(Stage::Storing {
                    request,
                    copy,
                    carried,
                })
            }
        }
    }

    /// Aborts the migration unless it is waiting for the target.
    pub(crate) fn abort_migration(&mut self) {
        let is_abortable =
            |it: &mut (_, Stage)| matches!(it.1, Stage::Preparing | Stage::Copying { .. });
        if let Some((topic, stage)) = self.moving.take_if(is_abortable) {
            if let Stage::Copying { copy, .. } = stage {
                self.cores[1 - self.homes[topic].0]
                    .broker()
                    .discard_copy(copy);
            }
            self.owner(topic).broker().abort_copy(topic);
        }
        self.pump();
    }

    /// Completes the migration if the disks allow it.
    pub(crate) fn finish_migration(&mut self) -> Check {
        for _ in 0..ROUNDS_MAX {
            self.run_until_idle()?;
            let Some((topic, _)) = self.moving else {
                break;
            };
            self.move_on(topic);
            self.now.mono_ns += 50_000_000;
        }
        ensure(
            "unfinished migration",
            !self.is_moving() || !self.is_healthy(),
            || format!("{:?}", self.moving),
        )
    }

    /// Consumes a reply that the migration is waiting for.
    fn answered(&mut self, id: u64, reply: Result<Reply, RequestError>) {
        let is_awaited = |(_, stage): &mut (_, Stage)| matches!(stage, Stage::Asked { request, .. } | Stage::Storing { request, .. } if *request == id);
        let Some((topic, stage)) = self.moving.take_if(is_awaited) else {
            return self.outputs.push(Output::Reply(id, reply));
        };
        let mut owner = self.homes[topic].0;
        match (stage, reply) {
            (Stage::Asked { next, .. }, Ok(Reply::Copy(copy))) => {
                let held = false;
                self.moving = Some((topic, Stage::Copying { copy, next, held }));
            }
            (
                Stage::Storing {
                    copy, mut carried, ..
                },
                reply,
            ) => {
                if reply.is_ok() {
                    let old = carried.use_copy(copy);
                    self.cores[owner].broker().discard_copy(old);
                    owner = 1 - owner;
                    self.totals.moves += 1;
                } else {
                    self.cores[1 - owner].broker().discard_copy(copy);
                }
                let id = self.cores[owner].broker().adopt(*carried, self.now);
                self.homes.insert(topic, (owner, id));
            }
            _ => self.cores[owner].broker().abort_copy(topic),
        }
    }
}
