//! Atomic writes in simulated engines, among everything that can take their inputs away or hold them up.
//! `atomic_model` has the rules. `PELTON_SIM_SEEDS=N` runs N seeds, and `PELTON_SIM_SEED=N` replays one.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pelton::SubscriptionKind::{KeyShared, Shared};
use pelton::{
    AtomicWriter, BacklogPolicy, Cancellation, Consumer, Delivery, Driver, Durability, Engine,
    Fault, InitialPosition, Message, MoveError, OnDrop, Policy, Position, Producer, ProducerAccess,
    Simulation, SubscriptionKind, Topic, WriteError,
};

use crate::atomic_model::{Model, Outputs, Write};
use crate::common::{LONG, check_seeds};

const RESTARTS: u32 = 5;
const STEPS: u64 = 300;
/// Two destinations and the source. Each has the subscription "s".
const TOPICS: [&str; 3] = ["a", "b", "source"];
const SOURCE: usize = 2;
const WORKERS: usize = 3;

#[test]
fn writes_follow_the_model() {
    check_seeds(|seed| {
        let (world, mut model) = (Engine::simulated(seed), Model::default());
        for _ in 0..RESTARTS {
            let mut run = Run::restart(&world, &mut model);
            run.open_consumers();
            for _ in 0..world.below(STEPS) {
                run.step();
                run.model.check_outcomes(false);
            }
            run.end();
        }
        Run::restart(&world, &mut model);
    });
}

/// Unlike `run_until`, it fails if the future hangs. It returns soon enough to leave writes in flight.
#[track_caller]
fn wait<F: Future>(driver: &mut Driver, future: F) -> F::Output {
    let mut future = pin!(future);
    for round in 0..1_000 {
        if let Poll::Ready(value) = future
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            return value;
        }
        driver.run_for(Duration::from_micros(1 + round * round));
    }
    panic!("it hangs");
}

/// Acked entries are retained, so that a seek finds them.
fn usual_policy() -> Policy {
    let mut policy = Policy::default();
    policy.retention.retention_time_in_minutes = -1;
    policy.retention.retention_size_in_mb = -1;
    policy.delayed_delivery_max_delay_in_millis = 1_000;
    policy.acknowledgment_at_batch_index_level_enabled = true;
    policy
}

fn number_of(delivery: &Delivery) -> usize {
    usize::from_le_bytes(
        *delivery
            .messages()
            .next()
            .unwrap()
            .payload
            .first_chunk()
            .unwrap(),
    )
}

struct Member {
    consumer: Consumer,
    claims: Vec<usize>,
    /// Its deliveries can become stale at a time that the model does not know.
    is_at_risk: bool,
}

struct Run<'a> {
    world: &'a Simulation,
    model: &'a mut Model,
    engine: Engine,
    driver: Driver,
    topics: [Topic; 3],
    producer: Producer,
    kind: SubscriptionKind,
    members: Vec<Member>,
    /// Each writer with the number of its first write, which names it in the model.
    writers: [Option<(usize, AtomicWriter)>; WORKERS],
    /// The deliveries that are not settled, with their claims. Some outlive their consumers.
    in_hand: Vec<(usize, Delivery)>,
}

fn open_on_shard_0(
    engine: &Engine,
    driver: &mut Driver,
    name: &str,
    durability: Durability,
) -> Topic {
    let topic = wait(driver, engine.topic(name).durability(durability).begin()).unwrap();
    if topic.shard() != 0 {
        wait(driver, engine.begin_move_topic(name, 0, "test")).unwrap();
    }
    wait(
        driver,
        topic.begin_create_subscription("s", InitialPosition::Earliest),
    )
    .unwrap();
    wait(driver, topic.begin_set_policy(&usual_policy())).unwrap();
    wait(driver, topic.begin_set_id_window(Duration::MAX, 1_000)).unwrap();
    topic
}

impl<'a> Run<'a> {
    fn restart(world: &'a Simulation, model: &'a mut Model) -> Run<'a> {
        let (engine, mut driver) = world.open_with_shards(2).unwrap();
        let topics = TOPICS.map(|it| open_on_shard_0(&engine, &mut driver, it, Durability::Synced));
        let producer = wait(&mut driver, topics[SOURCE].producer().begin()).unwrap();
        let mut run = Run {
            world,
            model,
            engine,
            driver,
            topics,
            producer,
            kind: Shared,
            members: Vec::new(),
            writers: Default::default(),
            in_hand: Vec::new(),
        };
        let mut outputs = Outputs::new();
        for topic in 0..SOURCE {
            for (number, at) in run.backlog(topic) {
                assert_eq!(
                    outputs.insert((number >> 8, number & 0xff), (topic, at)),
                    None
                );
            }
        }
        let backlog = run.backlog(SOURCE).iter().map(|it| it.0).collect();
        run.model.check_restart(&backlog, outputs);
        run
    }

    fn backlog(&mut self, topic: usize) -> Vec<(usize, Position)> {
        let mut consumer = self.exclusive(topic);
        let count = self.ask(self.topics[topic].begin_subscriptions())[0].backlog_entries;
        let deliveries = (0..count).map(|_| self.ask(consumer.recv_async()));
        deliveries
            .map(|it| (number_of(&it), it.position()))
            .collect()
    }

    fn exclusive(&mut self, topic: usize) -> Consumer {
        self.ask(
            self.topics[topic]
                .subscribe("s")
                .on_drop(OnDrop::Keep)
                .begin(),
        )
    }

    #[track_caller]
    fn ask<T, E: std::fmt::Debug>(&mut self, future: impl Future<Output = Result<T, E>>) -> T {
        wait(&mut self.driver, future).unwrap()
    }

    fn below(&self, n: usize) -> usize {
        self.world.below(n as u64) as usize
    }

    fn run_briefly(&mut self) {
        let micros = self.world.below(4 << self.below(12));
        self.driver.run_for(Duration::from_micros(micros));
    }

    fn step(&mut self) {
        match self.below(20) {
            0..3 => self.send(),
            3..8 => self.receive(),
            8..12 => self.write(),
            12 => self.settle_plainly(),
            13 => {
                // The first write is usually under way during the event, and the second comes just after.
                self.write();
                self.disturb();
                self.receive();
                self.write();
            }
            _ => self.run_briefly(),
        }
    }

    fn disturb(&mut self) {
        let (worker, destination) = (self.below(WORKERS), self.below(SOURCE));
        match self.below(18) {
            0 => {
                self.close_consumer(worker);
                self.open_consumers();
            }
            1 => {
                let member = &mut self.members[worker];
                member.consumer.redeliver_unacked();
                member.is_at_risk = true;
                self.model.take_back(&member.claims);
            }
            2 => self.ack_cumulatively(),
            3 => self.cancel(),
            4 | 5 => self.seek(),
            6 => self.resubscribe(),
            7 => self.expire_or_evict(),
            8 => self.writers[worker] = None,
            9 => self.try_move(),
            10 => self.fence(destination),
            11 | 12 => {
                let mut policy = usual_policy();
                policy.backlog_quota.limit_size = 1;
                drop(self.topics[destination].begin_set_policy(&policy));
            }
            13 if self.below(3) == 0 => self.fill_disk(),
            _ => self.make_room(),
        }
    }

    fn send(&mut self) {
        for _ in 0..=self.below(4) {
            let (payload, key) = (self.model.add_input().to_le_bytes(), [self.below(8) as u8]);
            let batch = (0..=self.below(3)).map(|_| Message::new(&payload).key(&key));
            // The model expects an input only once it has been delivered.
            drop(self.producer.send_batch(batch));
        }
    }

    fn open_consumers(&mut self) {
        if self.members.is_empty() {
            self.kind = [Shared, KeyShared][self.below(2)];
        }
        while self.members.len() < WORKERS {
            let mut builder = self.topics[SOURCE]
                .subscribe("s")
                .kind(self.kind)
                .window(16)
                .on_drop(OnDrop::Keep);
            let is_at_risk = self.below(3) == 0;
            if is_at_risk {
                builder = builder.ack_timeout(Duration::from_millis(1 << self.below(6)));
            }
            let consumer = self.ask(builder.begin());
            self.members.push(Member {
                consumer,
                claims: Vec::new(),
                is_at_risk,
            });
        }
    }

    fn close_consumer(&mut self, index: usize) {
        self.model.take_back(&self.members.remove(index).claims);
    }

    fn close_consumers(&mut self) {
        (0..WORKERS).for_each(|_| self.close_consumer(0));
    }

    fn receive(&mut self) {
        for member in &mut self.members {
            if self.in_hand.len() < 8
                && let Some(delivery) = member.consumer.try_recv().unwrap()
            {
                let claim = self.model.on_delivery(
                    number_of(&delivery),
                    delivery.position(),
                    member.is_at_risk,
                );
                member.claims.push(claim);
                self.in_hand.push((claim, delivery));
            }
        }
    }

    fn take(&mut self) -> Option<(usize, Delivery)> {
        (!self.in_hand.is_empty()).then(|| self.in_hand.remove(self.below(self.in_hand.len())))
    }

    fn settle_plainly(&mut self) {
        let Some((claim, mut delivery)) = self.take() else {
            return;
        };
        match self.below(3) {
            0 => delivery.nack(),
            1 if delivery.batch_messages() > 1 => {
                delivery.ack_message(0);
                self.in_hand.push((claim, delivery));
            }
            _ => {
                self.model.may_remove(claim);
                delivery.ack();
            }
        }
    }

    fn open_writer(&mut self) -> (usize, AtomicWriter) {
        let [a, b, source] = &self.topics;
        let builder = self
            .engine
            .atomic_writer()
            .source(source)
            .destination(a)
            .destination(b);
        (self.model.next_write(), self.ask(builder.begin()))
    }

    fn write(&mut self) {
        let (worker, number) = (self.below(WORKERS), self.model.next_write());
        let (name, mut writer) = self.writers[worker]
            .take()
            .unwrap_or_else(|| self.open_writer());
        let Ok(Some(mut write)) = writer.try_write() else {
            return;
        };
        let sends = Vec::from_iter((0..self.below(4)).map(|_| self.below(SOURCE)));
        let id =
            (!sends.is_empty() && self.below(4) == 0).then(|| (number / 8 + self.below(2)) as u64);
        for (index, &topic) in sends.iter().enumerate() {
            let (mut payload, id) = (
                (number << 8 | index).to_le_bytes().to_vec(),
                id.map(u64::to_le_bytes),
            );
            payload.resize(if self.below(30) == 0 { 70_000 } else { 8 }, 0);
            let message = Message::new(&payload);
            let message = match (self.below(100), &id) {
                (_, Some(id)) if index == 0 => message.id(id),
                (0, _) => {
                    self.model.may_refuse(name);
                    message.deliver_after(LONG)
                }
                (1..5, _) => message.deliver_after(Duration::from_millis(2)),
                (5, _) => {
                    let numbered =
                        write.send(&self.topics[topic], Message::new(&payload).sequence(1));
                    assert!(matches!(numbered, Err(WriteError::Unsupported { .. })));
                    message
                }
                _ => message,
            };
            write.send(&self.topics[topic], message).unwrap();
        }
        let (claims, inputs): (_, Vec<_>) = (0..self.below(4)).filter_map(|_| self.take()).unzip();
        inputs.into_iter().for_each(|it| write.ack(it).unwrap());
        self.model.on_commit(Write {
            writer: name,
            claims,
            sends,
            id,
            receipt: write.commit(),
        });
        self.writers[worker] = Some((name, writer));
    }

    fn ack_cumulatively(&mut self) {
        self.close_consumers();
        let mut consumer = self.exclusive(SOURCE);
        self.run_briefly();
        while let Some(delivery) = consumer.try_recv().unwrap() {
            let claim = self
                .model
                .on_delivery(number_of(&delivery), delivery.position(), false);
            self.model.may_remove(claim);
            consumer.ack_cumulative(&delivery).unwrap();
        }
        drop(consumer);
        self.open_consumers();
    }

    /// Chooses the target of a request that waits for the log, which therefore gets room.
    fn prepare_request(&mut self) -> Option<(usize, Position)> {
        self.world.fault(Fault::Room);
        self.model.positions().into_iter().nth_back(self.below(12))
    }

    fn cancel(&mut self) {
        if let Some((input, at)) = self.prepare_request()
            && self.ask(self.topics[SOURCE].begin_cancel("s", at)) != Cancellation::NotFound
        {
            self.model.remove(input);
        }
    }

    fn seek(&mut self) {
        let Some((input, at)) = self.prepare_request() else {
            return;
        };
        let seek = self.topics[SOURCE].begin_seek("s", InitialPosition::At(at));
        self.run_briefly();
        self.write();
        self.ask(seek);
        self.model.seek(input);
    }

    fn resubscribe(&mut self) {
        let Some((input, at)) = self.prepare_request() else {
            return;
        };
        self.close_consumers();
        self.ask(self.topics[SOURCE].begin_unsubscribe("s"));
        self.ask(self.topics[SOURCE].begin_create_subscription("s", InitialPosition::At(at)));
        self.model.seek(input);
        self.open_consumers();
    }

    fn expire_or_evict(&mut self) {
        let mut policy = usual_policy();
        if self.below(2) == 0 {
            policy.message_ttl_seconds = 1;
            self.driver.run_for(Duration::from_secs(1));
        } else {
            policy.backlog_quota.limit_size = 100;
            policy.backlog_quota.policy = BacklogPolicy::ConsumerBacklogEviction;
        }
        drop(self.topics[SOURCE].begin_set_policy(&policy));
        for _ in 0..3 {
            self.send();
            self.write();
            self.run_briefly();
        }
        self.ask(self.topics[SOURCE].begin_set_policy(&usual_policy()));
        self.model.may_remove_all();
    }

    fn try_move(&mut self) {
        if self.writers.iter().any(Option::is_some) {
            let moved = self
                .engine
                .begin_move_topic(TOPICS[self.below(3)], 1, "test");
            let moved = wait(&mut self.driver, moved);
            assert!(
                matches!(moved, Err(MoveError::HandlesStay { .. })),
                "{moved:?}"
            );
        }
    }

    fn fence(&mut self, destination: usize) {
        self.make_room();
        self.write();
        (0..self.model.next_write()).for_each(|it| self.model.may_refuse(it));
        self.ask(
            self.topics[destination]
                .producer()
                .access(ProducerAccess::ExclusiveWithFencing)
                .begin(),
        );
    }

    /// Its `Written` topic also sends all later blocks through the page cache.
    fn fill_disk(&mut self) {
        self.make_room();
        let topic = open_on_shard_0(
            &self.engine,
            &mut self.driver,
            "filler",
            Durability::Written,
        );
        let mut producer = self.ask(topic.producer().begin());
        self.world.fault(Fault::Full);
        for _ in 0..20 {
            drop(producer.send(vec![0; 200_000]));
            self.run_briefly();
        }
    }

    fn make_room(&mut self) {
        self.world.fault(Fault::Room);
        for topic in 0..SOURCE {
            self.ask(self.topics[topic].begin_set_policy(&usual_policy()));
        }
    }

    fn finish_writes(&mut self, has_stopped: bool) {
        let finished = std::future::poll_fn(|_| match self.model.check_outcomes(has_stopped) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        });
        wait(&mut self.driver, finished);
    }

    fn end(mut self) {
        match self.below(6) {
            0 => drop(self.driver.shutdown(LONG)),
            1 => {
                self.make_room();
                self.finish_writes(false);
            }
            2 => {
                self.make_room();
                self.write();
                self.world.fault([Fault::Write, Fault::Sync][self.below(2)]);
                self.finish_writes(true);
            }
            _ => {}
        }
        match self.below(3) {
            0 => self.world.kill(self.driver),
            _ => self.world.cut_power(self.driver),
        }
        assert!(
            self.model.check_outcomes(true),
            "a write of a stopped engine has no outcome"
        );
    }
}
