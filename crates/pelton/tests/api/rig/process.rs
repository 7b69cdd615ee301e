//! One run of the engine, with the plan's topics.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pelton::diagnostics::{Explanation, Why};
use pelton::simulation::{Fault, Simulation};
use pelton::stats::SubscriptionStats;
use pelton::{Driver, Engine, InitialPosition, Pending, SharedConsumer, SubscribeBuilder, Topic};

use super::dice::ms;
use super::plan::{Plan, topic_name};
use super::step::{Ending, Step};
use crate::snapshot::{Snapshot, Stats};

/// Longer than any timer, delay and clock step together.
pub(super) const PATIENCE: Duration = Duration::from_secs(200);

/// A topic, with or without partitions.
pub(super) struct Topics {
    pub(super) whole: Topic,
    pub(super) parts: Vec<Topic>,
}

pub(super) struct Process<'w> {
    pub(super) world: &'w Simulation,
    plan: &'w Plan,
    pub(super) topics: Vec<Topics>,
    /// Whether a disk is so full that a request may wait for room.
    pub(super) is_exhausted: bool,
    /// `None` once the process has ended.
    driver: Option<Driver>,
    pub(super) engine: Engine,
}

impl<'w> Process<'w> {
    /// Starts an engine without topics.
    pub(super) fn start(world: &'w Simulation, plan: &'w Plan) -> Process<'w> {
        let (engine, driver) = world.open_with_shards(plan.shards).unwrap();
        Process {
            world,
            plan,
            topics: Vec::new(),
            is_exhausted: false,
            driver: Some(driver),
            engine,
        }
    }

    pub(super) fn open_topics(&mut self) {
        self.topics = (0..self.plan.topics.len())
            .map(|it| self.open_topic(it))
            .collect();
    }

    /// Opens a topic with its settings and subscriptions.
    pub(super) fn open_topic(&mut self, at: usize) -> Topics {
        let plan = &self.plan.topics[at];
        let builder = self
            .engine
            .topic(topic_name(at))
            .durability(plan.durability);
        let whole = match plan.partitions {
            0 => builder.begin(),
            count => builder.begin_partitioned(count as u32),
        };
        let whole = self.wait(whole).unwrap();
        let parts = whole.partitions().to_vec();
        let policy = plan.policy(plan.limits[0]);
        for part in &parts {
            self.wait(part.update_policy_async(|it| it.clone_from(&policy)))
                .unwrap();
            self.wait(part.begin_set_compaction(plan.is_compacted))
                .unwrap();
            for (sub, _) in self.plan.subs_of(at) {
                let created = part
                    .begin_create_subscription(&self.plan.sub_name(sub), InitialPosition::Earliest);
                self.wait(created).unwrap();
            }
        }
        Topics { whole, parts }
    }

    pub(super) fn parts_of(&self, sub: usize) -> Vec<Topic> {
        self.topics[self.plan.subs[sub].topic].parts.clone()
    }

    /// Begins to open a pool on all partitions.
    pub(super) fn begin_pool(
        &self,
        sub: usize,
        with: impl Fn(SubscribeBuilder) -> SubscribeBuilder,
    ) -> Pending<Result<SharedConsumer, pelton::Error>> {
        let topic = &self.topics[self.plan.subs[sub].topic];
        with(topic.whole.subscribe(self.plan.sub_name(sub))).begin_shared()
    }

    pub(super) fn driver(&mut self) -> &mut Driver {
        self.driver.as_mut().expect("the process is running")
    }

    pub(super) fn now(&self) -> Duration {
        Duration::from_nanos(self.engine.clock().now_ns())
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        self.driver().run_for(time);
    }

    pub(super) fn make_room(&mut self) {
        (0..self.plan.shards).for_each(|it| self.world.fault_of(it, Fault::Room));
        if self.plan.has(Step::FillDisk) {
            (0..self.plan.shards).for_each(|it| self.world.limit_disk_of(it, u64::MAX));
        }
        self.is_exhausted = false;
    }

    /// Like `Driver::run_until`, which would never return while a send is being retried. It returns
    /// soon enough to leave other work in flight.
    pub(super) fn try_wait<F: Future>(&mut self, future: F) -> Option<F::Output> {
        let (mut future, began) = (pin!(future), self.now());
        loop {
            if let Poll::Ready(value) = future
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
            {
                return Some(value);
            }
            let waited = self.now() - began;
            if waited > PATIENCE {
                return None;
            }
            if self.is_exhausted && waited > ms(20) {
                self.make_room();
            }
            // A peek asks for its next 64 entries only when it is polled. If the pauses kept growing, a long
            // page would use up the patience although the engine answers each request at once.
            self.run_for((waited / 4 + Duration::from_micros(30)).min(ms(250)));
        }
    }

    #[track_caller]
    pub(super) fn wait<F: Future>(&mut self, future: F) -> F::Output {
        match self.try_wait(future) {
            Some(value) => value,
            None => panic!("a request is never answered: {:?}", self.explain()),
        }
    }

    pub(super) fn explain(&mut self) -> Vec<Explanation> {
        let explained = self.engine.begin_explain();
        self.driver().run_until(explained).unwrap()
    }

    /// Returns why a subscription waits, on all its partitions.
    pub(super) fn whys(&mut self, sub: usize) -> Vec<Why> {
        let own = self
            .explain()
            .into_iter()
            .filter(|it| it.subscription == self.plan.sub_name(sub));
        own.flat_map(|it| it.reasons).map(|it| it.why).collect()
    }

    pub(super) fn stats(&mut self) -> Snapshot {
        self.wait(self.engine.begin_stats()).unwrap()
    }

    /// Returns a subscription's statistics on each partition, unless one is missing as it moves.
    pub(super) fn stats_of<'s>(
        &self,
        all: &'s Snapshot,
        sub: usize,
    ) -> Option<Vec<&'s SubscriptionStats>> {
        let parts = self.parts_of(sub);
        parts
            .iter()
            .map(|it| all.subscription(it.name(), &self.plan.sub_name(sub)))
            .collect()
    }

    /// Adds up a statistic over the partitions, none of which may be moving.
    pub(super) fn total(&mut self, sub: usize, of: fn(&SubscriptionStats) -> u64) -> u64 {
        let all = self.stats();
        self.stats_of(&all, sub).unwrap().into_iter().map(of).sum()
    }

    pub(super) fn letter_topic_name(&self, sub: usize) -> String {
        format!(
            "{}-{}-DLQ",
            topic_name(self.plan.subs[sub].topic),
            self.plan.sub_name(sub)
        )
    }

    /// Returns the subscriptions for which the engine has created a dead-letter topic.
    pub(super) fn subs_with_letters(&mut self) -> Vec<usize> {
        let topics = self.wait(self.engine.begin_topics()).unwrap();
        let exists = |&sub: &usize| {
            let name = self.letter_topic_name(sub);
            topics.iter().any(|it| it.name == name)
        };
        (0..self.plan.subs.len()).filter(exists).collect()
    }

    /// Returns the topics with a partition on a shard whose disk has failed a sync in this run.
    pub(super) fn topics_with_failed_syncs(&self) -> Vec<usize> {
        let has_failed = |part: &Topic| self.world.has_failed_sync(part.shard());
        (0..self.topics.len())
            .filter(|&it| self.topics[it].parts.iter().any(has_failed))
            .collect()
    }

    /// Ends the process without another turn. The disks then have room.
    pub(super) fn crash(&mut self, ending: Ending) {
        let driver = self.driver.take().unwrap();
        match ending {
            Ending::PowerCut => self.world.cut_power(driver),
            _ => self.world.kill(driver),
        }
        self.make_room();
    }
}
