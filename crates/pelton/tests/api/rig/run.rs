//! The program during one run of the engine. `steps/` has what it does.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::mpsc;
use std::time::Duration;

use pelton::pipeline::WriteReceipt;
use pelton::simulation::{Fault, Simulation};
use pelton::{Consumer, Durability};

use super::callback::Report;
use super::dice::{Dice, ms};
use super::event::{Event, Moment};
use super::judge::Judge;
use super::marks::Marks;
use super::member::Item;
use super::plan::{Plan, SubPlan, TopicPlan};
use super::process::Process;
use super::step::{Ending, Step};
use super::steps::{Group, Outlet, Writer};
use crate::common::LONG;

/// A delivery that the program has not settled. It may be stale, or outlive its consumer.
pub(super) struct Held {
    pub(super) attempt: usize,
    pub(super) item: Item,
}

/// Polls a request. Checks its result and returns `true` once it is complete.
pub(super) type Request = Box<dyn FnMut(bool) -> bool>;

pub(super) struct Run<'r, 'w> {
    pub(super) world: &'w Simulation,
    pub(super) plan: &'w Plan,
    pub(super) judge: &'r mut Judge<'w>,
    pub(super) marks: &'r mut Marks,
    pub(super) outlets: Vec<Outlet>,
    /// The members of each subscription.
    pub(super) groups: Vec<Group>,
    pub(super) held: Vec<Held>,
    pub(super) writers: Vec<Writer>,
    /// The writes without an outcome.
    pub(super) writes: Vec<(usize, WriteReceipt)>,
    /// The subscriptions whose writers have waited for themselves, and which now ack plainly.
    pub(super) cycles: BTreeSet<usize>,
    /// The consumers of the dead-letter topics, by their subscriptions.
    pub(super) letter_readers: BTreeMap<usize, Consumer>,
    /// A reader of a topic's first partition, which its subscriptions may overtake.
    pub(super) reader: Option<(usize, pelton::Reader)>,
    /// The unfinished requests. Each is polled with whether it may fail.
    pub(super) requests: Vec<Request>,
    pub(super) reports: (mpsc::Sender<Report>, mpsc::Receiver<Report>),
    /// The attempts of callbacks, by their members and numbers.
    pub(super) reported: BTreeMap<(usize, u64), usize>,
    /// Most steps concern the same subscription as the one before, so that they meet.
    focus: usize,
    /// Whether the program writes the entries that it sends.
    pub(super) is_storing: bool,
    /// Whether a job has killed the process, so that the engine must get no more turns.
    pub(super) is_killed: bool,
    pub(super) process: Process<'w>,
}

impl<'r, 'w> Run<'r, 'w> {
    pub(super) fn start(
        world: &'w Simulation,
        judge: &'r mut Judge<'w>,
        marks: &'r mut Marks,
        is_first: bool,
    ) -> Run<'r, 'w> {
        let plan = judge.history.plan;
        if plan.has(Step::FillDisk) {
            // One in four of the engines finds only the margins of its disks.
            let bytes = if world.one_in(4) { 0 } else { u64::MAX };
            (0..plan.shards).for_each(|it| world.limit_disk_of(it, bytes));
        }
        world.limit_entries(plan.entry_bytes_max(judge.history.restarts));
        let mut process = Process::start(world, plan);
        // The first time, this shard has no segment yet.
        if plan.has(Step::FillDisk) && world.one_in(4) {
            world.fault_of(world.index(plan.shards), Fault::Full);
        }
        process.open_topics();
        let mut run = Run {
            world,
            plan,
            judge,
            marks,
            outlets: Vec::new(),
            groups: plan.subs.iter().map(|_| Group::default()).collect(),
            held: Vec::new(),
            writers: Vec::new(),
            writes: Vec::new(),
            cycles: BTreeSet::new(),
            letter_readers: BTreeMap::new(),
            reader: None,
            requests: Vec::new(),
            reports: mpsc::channel(),
            reported: BTreeMap::new(),
            focus: 0,
            is_storing: false,
            is_killed: false,
            process,
        };
        run.open(is_first);
        run
    }

    fn open(&mut self, is_first: bool) {
        let plan = self.plan;
        self.ask((self.process.engine).begin_set_dispatch_rate(plan.engine_rate()));
        for (topic, limit) in plan.topics.iter().map(|it| it.limits[0]).enumerate() {
            self.record(Event::Limited { topic, limit });
            self.open_producers(topic);
        }
        if plan.reads_backlogs {
            self.read_backlogs();
        }
        self.resend_hidden();
        self.probe(Moment::Opened);
        plan.first_steps.iter().for_each(|&it| self.step(it));
        // A fallback comes after the pool that needs it.
        for sub in (0..plan.subs.len()).rev() {
            self.set_paused(sub, false);
            self.set_rate(sub, plan.subs[sub].rates[0], true);
            self.open_group(sub, is_first || !plan.topic_of(sub).durability.is_stored());
        }
        if is_first && plan.backlog > 0 {
            self.step(Step::Send(plan.backlog));
        }
    }

    pub(super) fn take_random_steps(&mut self) {
        for _ in 0..self.world.index(self.plan.steps_max) {
            self.step(self.world.weighted(&self.plan.steps));
        }
    }

    pub(super) fn step(&mut self, step: Step) {
        if self.is_killed {
            return;
        }
        self.set_time();
        if self.judge.is_verbose {
            println!("{:?}: {step:?}", self.judge.now());
        }
        if self.world.one_in(8) {
            let subs = (0..self.plan.subs.len()).filter(|&it| self.plan.subs[it].members > 0);
            self.focus = self.world.choose(subs).unwrap_or(0);
        }
        if self.perform(step).is_some() {
            self.marks.on_step(step);
        }
        self.collect();
    }

    pub(super) fn take_last_steps(&mut self) {
        self.plan.last_steps.iter().for_each(|&it| self.step(it));
    }

    /// Ends the process, after which every send and write must have an outcome.
    pub(super) fn end(mut self, mut ending: Ending) {
        self.requests.clear();
        let mut is_clean = false;
        if self.is_killed {
            let is_synced = self.plan.topics[0].durability == Durability::Synced;
            ending = if is_synced && self.world.one_in(2) {
                Ending::PowerCut
            } else {
                Ending::Kill
            };
        } else if ending == Ending::Shutdown && self.is_broken() {
            ending = Ending::Interrupt;
        }
        if ending == Ending::Shutdown {
            // A shutdown waits for the disk, and for dead letters for half of its time.
            self.process.make_room();
            self.run_for(ms(if self.plan.has(Step::FillDisk) {
                1_100
            } else {
                0
            }));
            let known: u64 = self.outlets.iter().map(Outlet::read_refusals).sum();
            let report = self.process.driver().shutdown(ms(1_000)).unwrap();
            assert!(
                report.took_ns < 900_000_000,
                "a shutdown runs out of time: {report:?}"
            );
            let may_wait = self.plan.is_tight() || self.plan.has(Step::Limit);
            assert!(report.stored || may_wait, "{report:?}");
            is_clean = report.stored;
            let refused: u64 = self.outlets.iter().map(Outlet::read_refusals).sum();
            let writes = self.writes.iter().filter_map(|it| it.1.try_get()?.err());
            let writes =
                writes.filter(|it| matches!(it, pelton::error::WriteError::Refused { .. }));
            let moment = Moment::ShutDown {
                report,
                refused_sends: refused - known,
                refused_writes: writes.count() as u64,
            };
            if !may_wait {
                self.collect();
            }
            self.judge.probe(&moment, &mut self.process);
        } else if ending == Ending::Interrupt {
            self.process.driver().shutdown(LONG);
        }
        let failed_syncs = self.process.topics_with_failed_syncs();
        if is_clean && self.world.one_in(2) {
            self.process.crash(Ending::PowerCut);
        } else {
            self.process.crash(ending);
        }
        self.record(Event::Broken);
        self.collect();
        let is_waiting = self.outlets.iter().any(Outlet::is_waiting) || !self.writes.is_empty();
        assert!(
            !is_waiting,
            "a send or a write of a stopped engine has no outcome"
        );
        self.record(Event::Stopped {
            ending,
            is_clean,
            failed_syncs,
        });
    }

    pub(super) fn is_broken(&self) -> bool {
        self.judge.history.is_broken
    }

    /// Picks one of the subscriptions that `fits` accepts.
    pub(super) fn pick_sub(&self, fits: impl Fn(&SubPlan) -> bool) -> Option<usize> {
        let subs = &self.plan.subs;
        let fits = |&it: &usize| subs.get(it).is_some_and(|it| it.members > 0 && fits(it));
        let other = || self.world.choose((0..subs.len()).filter(fits));
        Some(self.focus).filter(fits).or_else(other)
    }

    /// Picks one of the topics that `fits` accepts, by its index and its plan.
    pub(super) fn pick_topic(&self, fits: impl Fn(usize, &TopicPlan) -> bool) -> Option<usize> {
        let fits = |&it: &usize| fits(it, &self.plan.topics[it]);
        let focus = self.plan.subs.get(self.focus).map(|it| it.topic);
        let other = || self.world.choose((0..self.plan.topics.len()).filter(fits));
        focus
            .filter(|it| fits(it) && !self.world.one_in(4))
            .or_else(other)
    }

    /// Waits for a request. It must succeed, unless a disk is broken.
    #[track_caller]
    pub(super) fn ask<T, E: Debug>(
        &mut self,
        request: impl Future<Output = Result<T, E>>,
    ) -> Option<T> {
        self.ask_unless(request, |_| false)
    }

    /// Like [`Run::ask`], but the request may fail with the errors that `is_expected` accepts.
    #[track_caller]
    pub(super) fn ask_unless<T, E: Debug>(
        &mut self,
        request: impl Future<Output = Result<T, E>>,
        is_expected: impl Fn(&E) -> bool,
    ) -> Option<T> {
        let result = self.process.wait(request);
        self.set_time();
        if let Err(error) = &result {
            assert!(
                self.is_broken() || is_expected(error),
                "a request fails: {error:?}"
            );
        }
        result.ok()
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        self.process.run_for(time);
        self.collect();
    }

    pub(super) fn record(&mut self, event: Event) {
        self.set_time();
        self.judge.record(event);
    }

    pub(super) fn probe(&mut self, moment: Moment) {
        self.collect();
        self.judge.probe(&moment, &mut self.process);
        self.set_time();
    }

    /// Records what the callbacks have done, and brings the history up to the engine's time.
    /// Returns whether a callback has started a job.
    pub(super) fn set_time(&mut self) -> bool {
        let mut has_started = false;
        while let Ok(report) = self.reports.1.try_recv() {
            self.judge.history.set_time(report.now, report.wall_ms);
            let name = (report.by.member, report.number);
            if let Some(seen) = report.started {
                self.reported
                    .insert(name, self.judge.start(report.by, seen));
                has_started = true;
            }
            if let Some(how) = report.ended {
                let attempt = self.reported.remove(&name).unwrap();
                self.judge.record(Event::Settled { attempt, how });
            }
        }
        let wall_ms = self.process.engine.clock().wall_ms();
        self.judge.history.set_time(self.process.now(), wall_ms);
        has_started
    }

    /// Records all outcomes that have arrived.
    pub(super) fn collect(&mut self) {
        self.set_time();
        self.collect_receipts();
        self.collect_writes();
        let may_fail = self.is_broken();
        self.requests.retain_mut(|has_ended| !has_ended(may_fail));
    }

    /// Returns a number for a new producer, writer or consumer.
    pub(super) fn new_handle(&mut self) -> usize {
        self.judge.history.handles += 1;
        self.judge.history.handles
    }

    /// Returns a time for a delay or an extension.
    pub(super) fn some_ticks(&self) -> Duration {
        self.plan.tick / 2 + self.plan.tick * self.world.index(3) as u32
    }
}
