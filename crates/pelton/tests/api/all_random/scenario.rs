//! Chooses the steps of a seed, and checks progress and safety between them.

use std::collections::BTreeMap;
use std::time::Duration;

use pelton::Durability::{Memory, Synced};
use pelton::{
    Consumer, Engine, Fault, InitialPosition, Letters, Message, Pending, ReturnError, Simulation,
};

use super::ledger::{Label, Ledger, Sent};
use super::plan::{self, TOPICS, TopicPlan, index, one_in, pick};
use super::process::{OpenTopic, PATIENCE, Process, SHARDS};
use super::workers::{PASSED_KEY, Worker};
use crate::common::Random;

const ROUNDS: u32 = 3;
const STEPS: u64 = 400;

pub(super) fn run(seed: u64) {
    let limit = [256 << 10, 512 << 10, 2 << 20][Random(seed).below(3)];
    let world = Engine::simulated(seed)
        .memory_backlog_bytes(limit as u64)
        .prepare(seed % 4 == 3);
    let plans = plan::draw(&world);
    println!("seed {seed}: limit {limit}, {plans:?}");
    let ledgers = std::array::from_fn(|it| Ledger::new(&plans[it]));
    let mut scenario = Scenario::open(&world, &plans, limit, ledgers);
    for _ in 0..ROUNDS {
        (0..world.below(STEPS)).for_each(|_| scenario.step());
        scenario.check_waits();
        if one_in(&world, 3) {
            scenario.drain();
        }
        scenario = scenario.restart();
    }
    (0..world.below(STEPS)).for_each(|_| scenario.step());
    scenario.drain();
}

struct Scenario<'w> {
    world: &'w Simulation,
    plans: &'w [TopicPlan],
    /// The memory for the backlog of each shard.
    limit: usize,
    ledgers: [Ledger; TOPICS],
    topics: Vec<OpenTopic>,
    /// By the indices of their topic and their subscription.
    workers: BTreeMap<(usize, usize), Vec<Worker>>,
    /// By the name of a dead-letter topic.
    letter_readers: BTreeMap<String, Consumer>,
    /// The returns of dead letters that are under way. They may be refused.
    returns: Vec<Pending<Result<u64, ReturnError>>>,
    next_serial: u32,
    process: Process,
}

impl<'w> Scenario<'w> {
    fn open(
        world: &'w Simulation,
        plans: &'w [TopicPlan],
        limit: usize,
        ledgers: [Ledger; TOPICS],
    ) -> Scenario<'w> {
        let mut process = Process::open(world);
        // The first time, this shard has no segment yet.
        if one_in(world, 4) {
            world.fault_of(index(world, SHARDS), Fault::Full);
        }
        let topics = plans.iter().map(|it| OpenTopic::open(it, &mut process));
        let mut scenario = Scenario {
            topics: topics.collect(),
            workers: BTreeMap::new(),
            letter_readers: BTreeMap::new(),
            returns: Vec::new(),
            next_serial: 0,
            world,
            plans,
            limit,
            ledgers,
            process,
        };
        if !one_in(world, 3) {
            // Topics then compete for the same memory, and atomic writers can open.
            for plan in plans {
                let moved = (scenario.process.engine).begin_move_topic(&plan.name, 0, "test");
                let _may_be_refused = scenario.process.finish(moved);
            }
        }
        for (topic, plan) in plans.iter().enumerate() {
            (0..plan.subs.len()).for_each(|sub| scenario.open_workers(topic, sub));
        }
        scenario
    }

    fn open_workers(&mut self, topic: usize, sub: usize) {
        let plan = &self.plans[topic].subs[sub];
        let destination = plan.destination.map(|it| &self.topics[it].topic);
        let source = &self.topics[topic].topic;
        let workers = Worker::open_all(plan, source, destination, &mut self.process);
        self.workers.insert((topic, sub), workers);
        if let Some(destination) = plan.destination {
            self.ledgers[destination].unsure_keys.insert(PASSED_KEY);
        }
    }

    fn step(&mut self) {
        let (world, topic) = (self.world, index(self.world, TOPICS));
        let (plan, sender) = (&self.plans[topic], index(world, 2));
        let sub = (!plan.subs.is_empty()).then(|| index(world, plan.subs.len()));
        match (world.below(200), sub) {
            (0..40, _) => self.send_anything(topic, sender),
            (40..43, _) => self.flood(topic, sender),
            (43..90, Some(sub)) => {
                let workers = self.workers.get_mut(&(topic, sub)).unwrap();
                let at = index(world, workers.len());
                workers[at].receive(&plan.subs[sub].name, &mut self.ledgers[topic]);
            }
            (90..120, Some(sub)) => {
                let workers = self.workers.get_mut(&(topic, sub)).unwrap();
                let at = index(world, workers.len());
                workers[at].act(world);
            }
            (120 | 121, Some(sub)) => {
                self.workers.remove(&(topic, sub));
                self.open_workers(topic, sub);
            }
            (122, Some(sub)) => self.recreate_subscription(topic, sub),
            (123..126, Some(sub)) => self.cancel(topic, sub),
            (126, Some(_)) => self.compete(topic),
            (127, _) => self.recreate_topic(topic),
            (128..134, _) => {
                // It overlaps with the next steps, and may be refused.
                let to = index(world, SHARDS) as u32;
                drop(self.process.engine.begin_move_topic(&plan.name, to, "test"));
            }
            (134, _) => world.step_wall_clock(pick(world, &[-3_000, 3_000, 60_000])),
            (135, _) => {
                let fault = pick(world, &[Fault::Full, Fault::Room]);
                world.fault_of(index(world, SHARDS), fault);
            }
            (136, _) => self.check_waits(),
            (142 | 143, Some(sub)) => self.return_letters(topic, sub),
            (144, _) if plan.is_compacted => self.check_view(topic),
            (145 | 146, _) => {
                // Only memory topics get one, and only under the largest limit.
                let reserve = self.topics[topic].topic.begin_reserve(512 << 10);
                let _may_be_refused = self.process.finish(reserve);
            }
            (198 | 199, _) => {
                super::peek::check(&mut self.process, &plan.name, &self.ledgers[topic])
            }
            (137..142, _) => self.run_for(Duration::from_millis(world.below(1_500))),
            _ => self.run_for(Duration::from_micros(world.below(2_000))),
        }
    }

    fn run_for(&mut self, time: Duration) {
        self.process.driver.run_for(time);
        self.returns.retain_mut(|it| it.try_take().is_none());
        for (topic, ledger) in self.topics.iter_mut().zip(&mut self.ledgers) {
            topic.senders.iter_mut().for_each(|it| it.collect(ledger));
        }
    }

    fn next_payload(&mut self, bytes: usize) -> Vec<u8> {
        self.next_serial += 1;
        let (serial, hops) = (self.next_serial, 0);
        Label { serial, hops }.payload(bytes)
    }

    fn send_anything(&mut self, topic: usize, sender: usize) {
        let world = self.world;
        // The newest values of all topics fit the share of lossy subscriptions.
        let payload = self.next_payload(pick(world, &[10, 100, 1_000, self.limit / 32]));
        let mut sent = Sent {
            key: world.below(8) as u32,
            is_tombstone: false,
            may_vanish: false,
        };
        let (key, id) = (sent.key.to_le_bytes(), [world.below(40) as u8]);
        let (message, span) = (Message::new(&payload).key(&key), world.below(2_000));
        let sender = &mut self.topics[topic].senders[sender];
        let message = match world.below(10) {
            0 if payload.len() <= 1_000 => return sender.send_batch(message, sent),
            1 => message.id(&id),
            2 => message.deliver_after(Duration::from_millis(span)),
            3 => {
                sent.may_vanish = true;
                message.deadline_after(Duration::from_millis(span))
            }
            4 => {
                sent.is_tombstone = true;
                message.payload(&[])
            }
            _ => message,
        };
        sender.send(message, sent);
    }

    fn send_plain(&mut self, topic: usize, sender: usize, key: u32) {
        let sent = Sent {
            key,
            is_tombstone: false,
            may_vanish: false,
        };
        let (payload, key) = (self.next_payload(100), key.to_le_bytes());
        self.topics[topic].senders[sender].send(Message::new(&payload).key(&key), sent);
    }

    /// Sends enough small messages to fill the memory. Their keys' last values take a quarter of it.
    fn flood(&mut self, topic: usize, sender: usize) {
        let (plan, keys) = (&self.plans[topic], self.limit as u64 / 400);
        let count = match plan.durability == Memory && !plan.has_lossless() {
            true => 3 * keys,
            false => pick(self.world, &[50, 300]),
        };
        for sent in 0..count {
            self.send_plain(topic, sender, self.world.below(keys) as u32);
            if sent % 50 == 0 {
                self.run_for(Duration::from_micros(500));
            }
        }
    }

    /// Lets both producers send without a pause to slow consumers.
    fn compete(&mut self, topic: usize) {
        let stored = |it: &Self| it.topics[topic].senders.each_ref().map(|it| it.stored);
        let before = stored(self);
        for _ in 0..150 {
            for sender in 0..2 {
                for _ in self.topics[topic].senders[sender].waiting.len()..20 {
                    self.send_plain(topic, sender, 0);
                }
            }
            self.work(topic, 1);
            self.run_for(Duration::from_millis(3));
        }
        let [first, second] = [0, 1].map(|it| stored(self)[it] - before[it]);
        // One of them may begin with a long queue, for which there is room at once.
        assert!(
            first.max(second) < 100 || first.min(second) >= 20,
            "one producer starves the other: {first} and {second}"
        );
    }

    /// Lets each worker of a topic complete up to `most` new jobs. Returns whether any has found one.
    fn work(&mut self, topic: usize, most: usize) -> bool {
        let (mut is_busy, ledger) = (false, &mut self.ledgers[topic]);
        for (&(_, sub), workers) in self.workers.range_mut((topic, 0)..(topic + 1, 0)) {
            let name = &self.plans[topic].subs[sub].name;
            for worker in workers {
                is_busy |= (0..most)
                    .take_while(|_| worker.receive(name, ledger))
                    .count()
                    > 0;
                worker.complete_all();
            }
        }
        is_busy
    }

    fn cancel(&mut self, topic: usize, sub: usize) {
        let back = index(self.world, 10);
        if let Some((&at, sent)) = self.ledgers[topic].stored.iter_mut().nth_back(back) {
            sent.may_vanish = true;
            let name = &self.plans[topic].subs[sub].name;
            let cancelled = self.topics[topic].topic.begin_cancel(name, at);
            self.process.finish(cancelled).unwrap();
        }
    }

    /// Starts to return the dead letters of a subscription, which overlaps with the next steps.
    fn return_letters(&mut self, topic: usize, sub: usize) {
        let plan = &self.plans[topic];
        let name = format!("{}-{}-DLQ", plan.name, plan.subs[sub].name);
        if self.process.dead_letter_topics().contains(&name) {
            let opened = self.process.engine.topic(&name).begin();
            let letters = self.process.finish(opened).unwrap();
            (self.returns).push(letters.begin_return_dead_letters("dlq", Letters::All));
            // They get no receipts, and count among the newest entries of a lossy subscription.
            self.ledgers[topic].unsure_keys.insert(PASSED_KEY);
        }
    }

    fn recreate_subscription(&mut self, topic: usize, sub: usize) {
        let (name, handle) = (
            &self.plans[topic].subs[sub].name,
            self.topics[topic].topic.clone(),
        );
        self.workers.remove(&(topic, sub));
        self.process.finish(handle.begin_unsubscribe(name)).unwrap();
        self.open_workers(topic, sub);
        // Some of the sends that are under way precede the new subscription.
        self.run_for(Duration::from_millis(50));
        let ledger = &mut self.ledgers[topic];
        ledger.on_subscribed(name, ledger.stored.keys().next_back().copied());
        let waiting = self.topics[topic].senders.iter_mut();
        (waiting.flat_map(|it| &mut it.waiting)).for_each(|(_, sent)| sent.may_vanish = true);
    }

    fn recreate_topic(&mut self, topic: usize) {
        // A deletion waits for the sends, and is refused while a writer has the topic.
        let mut subs = self.plans.iter().flat_map(|it| &it.subs);
        if self.topics[topic].has_waiting() || subs.any(|it| it.destination == Some(topic)) {
            return;
        }
        let plan = &self.plans[topic];
        self.workers.retain(|it, _| it.0 != topic);
        drop(self.topics.remove(topic));
        let deleted = self.process.engine.begin_delete_topic(&plan.name);
        self.process.finish(deleted).unwrap();
        self.ledgers[topic] = Ledger::new(plan);
        (self.topics).insert(topic, OpenTopic::open(plan, &mut self.process));
        (0..plan.subs.len()).for_each(|sub| self.open_workers(topic, sub));
    }

    /// Lets the consumers pause, and checks that whatever still waits then can only be ended by them.
    fn check_waits(&mut self) {
        self.run_for(Duration::from_secs(1));
        let explanations = self.process.explain();
        let has_letters = !self.process.dead_letter_topics().is_empty();
        let is_lossless =
            |it: &TopicPlan| it.durability == Memory && (it.has_lossless() || has_letters);
        let has_lossless_memory = self.plans.iter().any(is_lossless);
        for (plan, _) in (self.plans.iter().zip(&self.topics)).filter(|it| it.1.has_waiting()) {
            let name = &plan.name;
            let is_feed = !plan.has_lossless() && !plan.subs.is_empty() && !plan.is_compacted;
            assert!(!is_feed, "a send to the feed {name} waits");
            assert!(
                plan.has_lossless() || (plan.durability == Memory && has_lossless_memory),
                "a send to {name} waits, but for no consumer"
            );
            let own = explanations.iter().filter(|it| it.topic == *name);
            let mut reasons = own.flat_map(|it| &it.reasons);
            assert!(
                plan.subs.is_empty() || reasons.any(|it| it.why.to_string().contains("sends wait")),
                "explain does not say why sends to {name} wait: {explanations:?}"
            );
        }
    }

    /// Frees the disks and consumes everything, after which nothing may wait or be missing.
    fn drain(&mut self) {
        (0..SHARDS).for_each(|it| self.world.fault_of(it, Fault::Room));
        let clock = self.process.engine.clock();
        let mut progress_ns = clock.now_ns();
        let end_ns = progress_ns + 10 * PATIENCE.as_nanos() as u64;
        while let Some(unfinished) = self.find_unfinished() {
            for _ in 0..10 {
                if (0..TOPICS).fold(self.ack_letters(), |any, it| self.work(it, 200) || any) {
                    progress_ns = clock.now_ns();
                }
                let idle = Duration::from_nanos(clock.now_ns() - progress_ns);
                assert!(
                    idle < PATIENCE && clock.now_ns() < end_ns,
                    "{unfinished} never ends: {:?}",
                    self.process.explain()
                );
                self.run_for(Duration::from_millis(2) + (idle / 4).min(Duration::from_millis(200)));
            }
        }
        for (topic, plan) in self.plans.iter().enumerate() {
            for sub in &plan.subs {
                let owed = self.ledgers[topic].owed(&sub.name, sub.keep_newest.is_some());
                assert_eq!(owed, [], "{}/{} never got these", plan.name, sub.name);
            }
            if plan.is_compacted {
                self.check_view(topic);
            }
        }
    }

    fn find_unfinished(&mut self) -> Option<String> {
        self.run_for(Duration::from_millis(2));
        let mut workers = self.workers.values_mut().flatten();
        if workers.any(Worker::collect_writes) {
            return Some("a write".into());
        }
        if !self.returns.is_empty() {
            return Some("a return of dead letters".into());
        }
        if let Some(at) = self.topics.iter().position(OpenTopic::has_waiting) {
            return Some(format!("a send to t{at}"));
        }
        for name in self.process.dead_letter_topics() {
            if !self.letter_readers.contains_key(&name) {
                let opened = self.process.engine.topic(&name).begin();
                let subscribe = self.process.finish(opened).unwrap().subscribe("dlq");
                let consumer = self.process.finish(subscribe.begin()).unwrap();
                self.letter_readers.insert(name, consumer);
            }
        }
        let stats = self.process.stats();
        // A topic that is moving can be missing from the statistics.
        self.plans.iter().find_map(|plan| {
            let is_done = |sub: &plan::SubPlan| {
                let stats = stats.subscription(&plan.name, &sub.name);
                stats.is_some_and(|it| it.backlog_messages == 0)
            };
            (!plan.subs.iter().all(is_done)).then(|| format!("a job of {}", plan.name))
        })
    }

    /// Acks the dead letters, which would otherwise keep their memory. Returns whether there were any.
    fn ack_letters(&mut self) -> bool {
        let consumers = self.letter_readers.values_mut();
        let letters = consumers.flat_map(|it| std::iter::from_fn(|| it.try_recv().unwrap()));
        letters.map(|it| it.ack()).count() > 0
    }

    /// Checks that a new reader ends with the last value of each key, and gets none that was superseded
    /// before it subscribed.
    fn check_view(&mut self, topic: usize) {
        let superseded = self.ledgers[topic].superseded();
        let reader = self.topics[topic].topic.subscribe("check").non_durable();
        let reader = reader.initial(InitialPosition::Earliest).read_compacted();
        let mut reader = self.process.finish(reader.begin()).unwrap();
        let (mut view, mut idle_rounds) = (BTreeMap::new(), 0);
        while idle_rounds < 10 {
            self.run_for(Duration::from_millis(50));
            idle_rounds += 1;
            while let Some(entry) = reader.try_recv().unwrap() {
                assert!(
                    !superseded.contains(&entry.position()),
                    "t{topic}: {entry:?}"
                );
                let message = entry.messages().next().unwrap();
                let key = u32::from_le_bytes(message.key.unwrap().try_into().unwrap());
                match message.payload {
                    [] => view.remove(&key),
                    _ => view.insert(key, entry.position()),
                };
                entry.ack();
                idle_rounds = 0;
            }
        }
        self.ledgers[topic].check_view(&view, &self.plans[topic].name);
    }

    fn restart(mut self) -> Scenario<'w> {
        let (world, how) = (self.world, self.world.below(3));
        for (topic, ledger) in self.topics.iter().zip(&mut self.ledgers) {
            let waiting = topic.senders.iter().flat_map(|it| &it.waiting);
            ledger.unsure_keys.extend(waiting.map(|(_, sent)| sent.key));
        }
        if how == 0 {
            // A shutdown waits for the disk, and for dead letters for half of its time.
            (0..SHARDS).for_each(|it| world.fault_of(it, Fault::Room));
            self.process.driver.run_for(Duration::from_millis(1_100));
            let report = self
                .process
                .driver
                .shutdown(Duration::from_secs(1))
                .unwrap();
            assert!(
                report.took_ns < 900_000_000,
                "a shutdown runs out of time: {report:?}"
            );
        }
        match how {
            2 => world.cut_power(self.process.driver),
            _ => world.kill(self.process.driver),
        }
        for (plan, ledger) in self.plans.iter().zip(&mut self.ledgers) {
            if plan.durability == Memory || (how == 2 && plan.durability != Synced) {
                *ledger = Ledger::new(plan);
                ledger.counts_attempts &= plan.durability == Memory;
            }
            ledger.crashes += u32::from(how != 0);
        }
        (0..SHARDS).for_each(|it| world.fault_of(it, Fault::Room));
        Scenario::open(world, self.plans, self.limit, self.ledgers)
    }
}
