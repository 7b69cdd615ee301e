//! Opening and closing the members of a subscription.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

use pelton::SubscriptionKind::KeyShared;
use pelton::error::WorkersError;
use pelton::pipeline::{Forwarder, Stage};
use pelton::workers::{Job, Report, Stop};
use pelton::{HandlerGuard, SharedConsumer, SubscribeBuilder, Topic};

use crate::rig::callback::{self, Destination, Reporter};
use crate::rig::dice::{Dice, ms};
use crate::rig::event::{Event, How, Receiver};
use crate::rig::member::{Item, Member, Source};
use crate::rig::plan::{Style, SubPlan, topic_name};
use crate::rig::process::PATIENCE;
use crate::rig::run::Run;
use crate::rig::task::Task;

/// Everything that receives from one subscription.
#[derive(Default)]
pub(in crate::rig) struct Group {
    pub(super) members: Vec<Member>,
    /// The number of the member that stands beside the pool.
    pub(super) neighbour: Option<usize>,
    pub(super) pool: Option<(Receiver, SharedConsumer)>,
    pub(super) stages: Vec<(Reporter, Stage, Vec<Forwarder>)>,
    pub(super) crew: Option<Crew>,
    /// Ends the receives of its members and stages.
    pub(super) stop: Stop,
    handlers: Vec<HandlerGuard>,
    /// The numbers of all its receivers.
    numbers: BTreeSet<usize>,
}

/// Running `Workers`.
pub(super) struct Crew {
    pub(super) task: Task<Result<Report, WorkersError>>,
    /// The jobs that may be running. One can outlast its function, because its worker then waits for
    /// the receipts of its plain sends.
    jobs: Rc<RefCell<Vec<Weak<Job>>>>,
    /// The job that has started last.
    latest: Rc<Cell<Weak<Job>>>,
    /// Whether the stop is given, and whom that wakes.
    stop: Rc<(Cell<bool>, Cell<Option<Waker>>)>,
}

impl Crew {
    pub(super) fn running(&self) -> usize {
        let mut jobs = self.jobs.borrow_mut();
        jobs.retain(|it| it.strong_count() > 0);
        jobs.len()
    }

    /// Returns the job that has started last, if it is still running.
    pub(super) fn take_latest(&self) -> Option<Arc<Job>> {
        self.latest.take().upgrade()
    }
}

impl Run<'_, '_> {
    fn new_receiver(&mut self, sub: usize, is_pool: bool) -> Receiver {
        let member = self.new_handle();
        self.groups[sub].numbers.insert(member);
        Receiver {
            sub,
            member,
            is_pool,
            is_individual: self.plan.subs[sub].is_individual(),
            timeout: self.world.pick(&self.plan.subs[sub].timeouts),
            after: None,
        }
    }

    /// Returns a function that sets the options of a receiver. Only the first consumer of a lossy
    /// subscription gives it its limit, which then stays.
    fn options(
        &self,
        by: Receiver,
        is_new: bool,
    ) -> impl Fn(SubscribeBuilder) -> SubscribeBuilder + use<> {
        let plan = self.plan.subs[by.sub].clone();
        let (name, window) = (self.world.index(1 << 30), self.world.pick(&plan.windows));
        let stop = self.groups[by.sub].stop.clone();
        move |mut builder| {
            if plan.can_stop() {
                builder = builder.stop_on(&stop);
            }
            if let Some(timeout) = by.timeout {
                builder = builder.ack_timeout(timeout);
            }
            if let Some((first, longest)) = plan.backoff {
                builder = builder.redelivery_backoff(first, longest);
            }
            if let Some(attempts) = plan.attempts {
                builder = builder.attempts(attempts);
            }
            if let Some(messages) = plan.keep_newest.filter(|_| is_new) {
                builder = builder.keep_newest(messages);
            }
            if plan.key_concurrency > 1 {
                builder = builder.key_concurrency(plan.key_concurrency);
            }
            if let Some(rate) = plan.key_rate {
                builder = builder.key_rate(rate.policy());
            }
            if plan.has_manual_permits {
                builder = builder.manual_permits();
            }
            if name % 4 == 0 {
                builder = builder.latency_histograms();
            }
            builder
                .kind(plan.kind)
                .name(name.to_string())
                .window(window)
        }
    }

    pub(in crate::rig) fn open_group(&mut self, sub: usize, is_new: bool) -> Option<()> {
        let plan = &self.plan.subs[sub];
        match plan.style {
            Style::Pool => {
                self.groups[sub].pool = Some(self.open_pool(sub, is_new)?);
                (0..plan.members).for_each(|_| self.add_clone(sub));
            }
            Style::Workers => self.open_crew(self.plan.owner(sub))?,
            _ => {
                for (partition, part) in self.process.parts_of(sub).iter().enumerate() {
                    for _ in 0..plan.members {
                        match plan.style {
                            Style::Consumers => self.add_consumer(sub, partition, is_new)?,
                            _ => self.add_forwarder(sub, part, is_new)?,
                        }
                    }
                }
            }
        }
        Some(())
    }

    fn open_pool(&mut self, sub: usize, is_new: bool) -> Option<(Receiver, SharedConsumer)> {
        let by = self.new_receiver(sub, true);
        Some((
            by,
            self.ask(self.process.begin_pool(sub, self.options(by, is_new)))?,
        ))
    }

    fn add_clone(&mut self, sub: usize) {
        let plan = &self.plan.subs[sub];
        let fallback = plan.fallback.filter(|_| self.world.one_in(3));
        let pools = [Some(sub), fallback].into_iter().flatten();
        let (all, pools): (Vec<_>, _) = pools.filter_map(|it| self.groups[it].pool.clone()).unzip();
        let mut member = Member::new(all[0], 0, Source::Pools(pools), plan.by_message);
        member.fallback = all.get(1).map(|&it| Receiver {
            after: Some(sub),
            ..it
        });
        self.groups[sub].members.push(member);
    }

    fn add_consumer(&mut self, sub: usize, partition: usize, is_new: bool) -> Option<()> {
        let by = self.new_receiver(sub, false);
        // A member has one partition. If that is the only one, it receives as a consumer of the whole topic.
        let topics = &self.process.topics[self.plan.subs[sub].topic];
        let topic = match &topics.parts[..] {
            [_] => &topics.whole,
            parts => &parts[partition],
        };
        let builder = topic.subscribe(self.plan.sub_name(sub));
        let source = Source::Consumer(self.ask(self.options(by, is_new)(builder).begin())?.into());
        let member = Member::new(by, partition, source, self.plan.subs[sub].by_message);
        self.groups[sub].members.push(member);
        Some(())
    }

    fn reporter(&self, by: Receiver) -> Reporter {
        Reporter {
            by,
            clock: self.process.engine.clock(),
            reports: self.reports.0.clone(),
        }
    }

    fn add_forwarder(&mut self, sub: usize, part: &Topic, is_new: bool) -> Option<()> {
        let (plan, by) = (&self.plan.subs[sub], self.new_receiver(sub, false));
        let mut to = Vec::new();
        for &topic in &plan.destinations {
            to.push(self.ask(self.process.topics[topic].parts[0].begin_forwarder())?);
        }
        let (builder, reporter) = (
            self.options(by, is_new)(part.subscribe(self.plan.sub_name(sub))),
            self.reporter(by),
        );
        let calls = (plan.style == Style::ExactHandler || plan.backoff.is_some())
            .then(|| self.world.index(41));
        let opening = match plan.style {
            Style::Handler => builder.begin_handler(callback::handler(reporter, to, calls)),
            Style::ExactHandler => builder
                .exactly_once()
                .begin_handler(callback::handler(reporter, to, calls)),
            _ => {
                let stage = self.ask(builder.exactly_once().begin())?;
                self.groups[sub].stages.push((reporter, stage, to));
                return Some(());
            }
        };
        let guard = self.ask(opening)?;
        self.groups[sub].handlers.push(guard);
        Some(())
    }

    fn open_crew(&mut self, sub: usize) -> Option<()> {
        // Each of its subscriptions asks for it.
        if self.groups[sub].crew.is_some() {
            return Some(());
        }
        let (plan, by) = (&self.plan.subs[sub], self.new_receiver(sub, true));
        let topic = &self.process.topics[plan.topic];
        let builder = topic.whole.workers(self.plan.sub_name(sub));
        let (first, longest) = plan.backoff.unwrap_or_default();
        let mut builder = builder
            .concurrency(plan.members)
            .backoff(first, longest)
            .grace_period(ms(100));
        if let Some(timeout) = by.timeout {
            builder = builder.timeout(timeout);
        }
        if let Some(attempts) = plan.attempts {
            builder = builder.attempts(attempts);
        }
        if plan.kind == KeyShared {
            builder = builder.key_concurrency(plan.key_concurrency);
        }
        if let Some(rate) = plan.key_rate {
            builder = builder.key_rate(rate.policy());
        }
        let mut to = None;
        if let Some(&topic) = plan.destinations.first() {
            let sender = self.ask(self.process.topics[topic].parts[0].sender().begin())?;
            to = Some(Destination { sender });
        }
        let mut reporters = BTreeMap::from([(topic_name(plan.topic), (self.reporter(by), to))]);
        if let Some(later) = plan.fallback {
            let topic = self.plan.subs[later].topic;
            builder = builder.then(&self.process.topics[topic].whole);
            let by = Receiver {
                sub: later,
                after: Some(sub),
                ..by
            };
            reporters.insert(topic_name(topic), (self.reporter(by), None));
        }
        let workers = self.ask(builder.begin())?;
        let (jobs, stop) = (
            Rc::<RefCell<Vec<Weak<Job>>>>::default(),
            Rc::<(Cell<bool>, Cell<Option<Waker>>)>::default(),
        );
        let (running, signal) = (Rc::clone(&jobs), Rc::clone(&stop));
        let stopped = poll_fn(move |context| {
            signal.1.set(Some(context.waker().clone()));
            if signal.0.get() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        let count = Rc::new(Cell::new(0));
        let latest = Rc::<Cell<Weak<Job>>>::default();
        let started = Rc::clone(&latest);
        let task = Task::new(workers.run_async(stopped, move |job| {
            started.set(Arc::downgrade(&job));
            let reporter = reporters[job.topic()].clone();
            running.borrow_mut().push(Arc::downgrade(&job));
            callback::job(reporter, count.replace(count.get() + 1), job)
        }));
        self.groups[sub].crew = Some(Crew {
            task,
            jobs,
            latest,
            stop,
        });
        Some(())
    }

    pub(super) fn close_group(&mut self, sub: usize) {
        let sub = self.plan.owner(sub);
        if let Some(crew) = self.groups[sub]
            .crew
            .as_ref()
            .filter(|_| !self.world.one_in(3))
        {
            crew.stop.0.set(true);
            crew.stop.1.take().inspect(|it| it.wake_by_ref());
            self.until("the stop of workers", |run| {
                run.poll_crew(sub, usize::MAX);
                run.groups[sub].crew.is_none()
            });
        }
        let mut group = std::mem::take(&mut self.groups[sub]);
        for guard in group.handlers.drain(..) {
            let _ = self.process.wait(guard.close());
        }
        let members = Vec::from_iter(std::mem::take(&mut group.numbers));
        drop(group);
        self.on_closed(sub, members);
    }

    /// Records the end of `Workers`, which only a stop or the end of their topic may cause.
    pub(super) fn on_crew_ended(&mut self, sub: usize, result: Result<Report, WorkersError>) {
        let group = std::mem::take(&mut self.groups[sub]);
        assert!(result.is_ok() || self.is_broken(), "{result:?}");
        let unfinished = self
            .reported
            .extract_if(.., |it, _| group.numbers.contains(&it.0));
        for (_, attempt) in Vec::from_iter(unfinished) {
            // A stop costs a job no attempt.
            self.record(Event::Settled {
                attempt,
                how: How::Postpone(Duration::ZERO),
            });
        }
        if !group.crew.unwrap().stop.0.get() {
            self.plan
                .served(sub)
                .for_each(|it| self.on_end_of_topic(it));
            self.marks.hit("the end of workers");
        }
        self.on_closed(sub, Vec::from_iter(group.numbers));
    }

    pub(super) fn on_closed(&mut self, sub: usize, members: Vec<usize>) {
        if self.plan.is_exact {
            // The history could not tell whether their acks count.
            let attempts = &self.judge.history.attempts;
            let orphans = self
                .held
                .extract_if(.., |it| members.contains(&attempts[it.attempt].by.member));
            orphans.for_each(|it| {
                if let Item::Entry(it) = it.item {
                    it.keep()
                }
            });
        }
        for sub in self.plan.served(sub) {
            self.record(Event::TakenBack {
                sub,
                members: members.clone(),
                is_nack: false,
            });
        }
    }

    pub(super) fn pick_member(&self, fits: impl Fn(&SubPlan) -> bool) -> Option<(usize, usize)> {
        let sub = self.pick_sub(|it| it.is_manual() && fits(it))?;
        Some((sub, self.world.choose(0..self.groups[sub].members.len())?))
    }

    pub(super) fn replace_member(&mut self) -> Option<()> {
        let (sub, at) = self.pick_member(|_| true)?;
        let Member { by, partition, .. } = self.groups[sub].members[at];
        (self.groups[sub].neighbour != Some(by.member)).then_some(())?;
        self.groups[sub].members.remove(at);
        if by.is_pool {
            self.add_clone(sub);
            return Some(());
        }
        self.on_closed(sub, vec![by.member]);
        self.add_consumer(sub, partition, false)
    }

    pub(super) fn toggle_neighbour(&mut self, sub: usize) -> Option<()> {
        if let Some(number) = self.groups[sub].neighbour {
            self.flush(sub);
            self.groups[sub].neighbour = None;
            self.groups[sub].members.retain(|it| it.by.member != number);
            self.on_closed(sub, vec![number]);
            return Some(());
        }
        if self.plan.subs[sub].kind == KeyShared {
            let (by, pool) = self.open_pool(sub, false)?;
            self.groups[sub]
                .members
                .push(Member::new(by, 0, Source::Pools(vec![pool]), false));
        } else {
            self.add_consumer(sub, 0, false)?;
        }
        self.groups[sub].neighbour = Some(self.judge.history.handles);
        Some(())
    }

    /// Runs the engine in growing steps until `is_done`.
    pub(super) fn until(&mut self, what: &str, mut is_done: impl FnMut(&mut Self) -> bool) {
        let began = self.process.now();
        while !is_done(self) {
            let waited = self.process.now() - began;
            assert!(
                waited < PATIENCE,
                "{what} never ends: {:?}",
                self.process.explain()
            );
            self.run_for((waited / 4 + Duration::from_micros(100)).min(ms(200)));
        }
    }
}
