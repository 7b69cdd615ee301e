//! A 64-byte message through the library: the handles, the event loop and the core.

use std::hint::black_box;
use std::ops::Range;
use std::time::Duration;

use gungraun::prelude::*;
use pelton::simulation::ManualClock;
use pelton::threading::Clock;
use pelton::{Consumer, Driver, Engine, Message, Producer, SharedConsumer, SubscriptionKind};

use crate::baseline::limit;

/// A memory topic on an engine that this thread drives.
struct Driven {
    producer: Producer,
    consumer: Consumer,
    driver: Driver,
    clock: ManualClock,
    now_ns: u64,
    engine: Engine,
}

impl Driven {
    /// Creates the engine, and runs it until its rings and pools have their final size.
    fn warm() -> Driven {
        Driven::warm_with(false)
    }

    fn warm_with(flight_recorder: bool) -> Driven {
        let (engine_clock, clock) = Clock::manual();
        let builder = Engine::in_memory()
            .clock(engine_clock)
            .flight_recorder(flight_recorder);
        let (engine, mut driver) = builder.open_driven().expect("it needs no resources");
        let topic = driver.run_until(engine.topic("t").begin()).expect("opens");
        let consumer = driver.run_until(topic.subscribe("s").begin());
        let producer = driver.run_until(topic.producer().begin());
        let mut driven = Driven {
            producer: producer.expect("opens"),
            consumer: consumer.expect("opens"),
            driver,
            clock,
            now_ns: 0,
            engine,
        };
        (0..4_096).for_each(|_| driven.pass_message());
        driven.turn();
        driven
    }

    /// Runs a turn, and returns its items. Time passes, so that histograms and sampling are counted.
    #[inline(always)]
    fn turn(&mut self) -> u32 {
        self.now_ns += 1_000;
        self.clock.set_ns(self.now_ns);
        self.driver.run_once().items
    }

    fn streaming() -> Driven {
        let mut driven = Driven::warm();
        driven.stream(100_000);
        driven
    }

    #[inline(always)]
    fn send(&mut self) {
        assert!(self.producer.send(black_box(&[7; 64])).is_ok());
    }

    /// Receives, reads and acks a message with the calls of the README.
    #[inline(always)]
    fn receive(&mut self) {
        let Ok(message) = self.consumer.recv_message() else {
            panic!("a lease needs no turn");
        };
        black_box(message.payload());
        message.ack();
    }

    /// Passes `messages` in bursts of 250, with a turn for each.
    #[inline(always)]
    fn stream(&mut self, messages: u32) {
        for _ in 0..messages / 250 {
            (0..250).for_each(|_| self.send());
            self.turn();
            (0..250).for_each(|_| self.receive());
        }
    }

    /// Streams until the window of ids is full, so that each new one makes the shard forget another.
    fn streaming_with_ids() -> Driven {
        let mut driven = Driven::warm();
        let (engine, driver) = (&driven.engine, &mut driven.driver);
        let topic = driver.run_until(engine.topic("t").begin()).expect("opens");
        let window = topic.begin_set_id_window(std::time::Duration::from_mins(10), 10_000);
        driver.run_until(window).expect("it is within the limit");
        driven.stream_with_ids(0..50_000);
        driven
    }

    /// Like [`Driven::stream`], in bursts of 50, after each of which the shard remembers their ids.
    #[inline(always)]
    fn stream_with_ids(&mut self, ids: Range<u64>) {
        for first in ids.step_by(50) {
            for id in (first..first + 50).map(u64::to_le_bytes) {
                let message = Message::new(black_box(&[7; 64])).id(&id);
                assert!(self.producer.send_message(message).is_ok());
            }
            while self.turn() > 0 {}
            (0..50).for_each(|_| self.receive());
        }
    }

    /// Sends, delivers, receives and acks one message.
    #[inline(always)]
    fn pass_message(&mut self) {
        self.send();
        self.turn();
        self.try_receive();
    }

    #[inline(always)]
    fn try_receive(&mut self) {
        match self.consumer.try_recv() {
            Ok(Some(delivery)) => delivery.ack(),
            _ => panic!("the message is not delivered"),
        }
    }
}

// With a turn for each message, although the shard has no work in most of them.
#[library_benchmark(config = limit("lone_message_x1000"))]
#[bench::run(Driven::warm())]
fn lone_message_x1000(mut driven: Driven) -> Driven {
    (0..1_000).for_each(|_| driven.pass_message());
    driven
}

#[library_benchmark(config = limit("recorded_lone_message_x1000"))]
#[bench::run(Driven::warm_with(true))]
fn recorded_lone_message_x1000(mut driven: Driven) -> Driven {
    (0..1_000).for_each(|_| driven.pass_message());
    driven
}

// As with a shard on its own thread, which is woken once per block. The smallest holds 36 messages.
#[library_benchmark(config = limit("lone_message_without_idle_turns_x1024"))]
#[bench::run(Driven::warm())]
fn lone_message_without_idle_turns_x1024(mut driven: Driven) -> Driven {
    for _ in 0..32 {
        for _ in 0..32 {
            driven.send();
            driven.try_receive();
        }
        driven.turn();
    }
    driven
}

#[library_benchmark(config = limit("stream_x10000"))]
#[bench::run(Driven::streaming())]
fn stream_x10000(mut driven: Driven) -> Driven {
    driven.stream(10_000);
    driven
}

#[library_benchmark(config = limit("stream_with_ids_x10000"))]
#[bench::run(Driven::streaming_with_ids())]
fn stream_with_ids_x10000(mut driven: Driven) -> Driven {
    driven.stream_with_ids(50_000..60_000);
    driven
}

/// Two Key_Shared consumers with a backlog of 64 keys in turn.
fn keyed_backlog() -> (Driven, [Consumer; 2]) {
    let mut driven = Driven::warm();
    let Driven { driver, engine, .. } = &mut driven;
    let topic = driver
        .run_until(engine.topic("keyed").begin())
        .expect("opens");
    let consumers = ["a", "b"].map(|name| {
        let subscribe = topic.subscribe("s").kind(SubscriptionKind::KeyShared);
        driver
            .run_until(subscribe.name(name).window(100).begin())
            .expect("opens")
    });
    let mut producer = driver.run_until(topic.producer().begin()).expect("opens");
    for number in 0..10_000_u32 {
        let key = [(number % 64) as u8];
        let receipt = producer.send_message(Message::new(&[7; 64]).key(&key));
        driver
            .run_until(receipt.expect("it fits"))
            .expect("it is stored");
    }
    (driven, consumers)
}

// A backlog is delivered by passes. The entries of a consumer without permits wait in its queue.
#[library_benchmark(config = limit("key_shared_backlog_x10000"))]
#[bench::run(keyed_backlog())]
fn key_shared_backlog_x10000(mut all: (Driven, [Consumer; 2])) -> (Driven, [Consumer; 2]) {
    let (driven, consumers) = &mut all;
    let mut left = 10_000;
    while left > 0 {
        driven.turn();
        for consumer in &mut *consumers {
            while let Ok(Some(delivery)) = consumer.try_recv() {
                delivery.ack();
                left -= 1;
            }
        }
    }
    all
}

/// A pool of four workers, which receive in turn.
struct Pool {
    workers: [SharedConsumer; 4],
    driven: Driven,
}

impl Pool {
    /// Its topic has had these `messages` before the stream.
    fn streaming(messages: &[Message<'_>]) -> Pool {
        let mut driven = Driven::warm();
        let Driven { driver, engine, .. } = &mut driven;
        let topic = driver
            .run_until(engine.topic("jobs").begin())
            .expect("opens");
        let pool = driver.run_until(topic.subscribe("s").begin_shared());
        driven.producer = driver.run_until(topic.producer().begin()).expect("opens");
        let workers = std::array::repeat(pool.expect("opens"));
        let mut pool = Pool { workers, driven };
        for &message in messages {
            assert!(pool.driven.producer.send_message(message).is_ok());
            let job = (pool.driven.driver).run_until(pool.workers[0].recv_message_async());
            job.expect("it is open").ack();
        }
        pool.stream(100_000);
        pool
    }

    /// Passes `jobs` in bursts of 250, with a turn whenever a worker finds none.
    #[inline(always)]
    fn stream(&mut self, jobs: u32) {
        for _ in 0..jobs / 250 {
            (0..250).for_each(|_| self.driven.send());
            let mut left = 250;
            while left > 0 {
                self.driven.turn();
                while let Some(job) = self.workers[left % 4]
                    .try_recv_message()
                    .expect("it is open")
                {
                    black_box(job.payload());
                    job.ack();
                    left -= 1;
                }
            }
        }
    }
}

/// Returns a message for each feature. Once they are gone, a stream may cost no more than on any other topic.
fn every_feature() -> [Message<'static>; 6] {
    let plain = Message::from("job");
    [
        plain.key(b"key"),
        plain.properties(&[("a", "b")]),
        plain.id(b"id"),
        Message::new(&[0; 17 << 10]),
        plain.deliver_at_ms(1),
        plain.deadline_after(Duration::from_secs(60)),
    ]
}

#[library_benchmark(config = limit("pool_stream_x10000"))]
#[bench::run(Pool::streaming(&[]))]
#[bench::after_features(Pool::streaming(&every_feature()))]
fn pool_stream_x10000(mut pool: Pool) -> Pool {
    pool.stream(10_000);
    pool
}

/// A keyed pool whose jobs have random keys, and whose backlog keeps its length.
struct KeyedPool {
    pool: SharedConsumer,
    driven: Driven,
    keys: u64,
    random: u64,
}

impl KeyedPool {
    fn streaming(keys: u64, backlog: u32) -> KeyedPool {
        let mut driven = Driven::warm();
        let Driven { driver, engine, .. } = &mut driven;
        let topic = driver
            .run_until(engine.topic("keyed").begin())
            .expect("opens");
        let pool = topic.subscribe("s").key_concurrency(1).begin_shared();
        let pool = driver.run_until(pool).expect("opens");
        driven.producer = driver.run_until(topic.producer().begin()).expect("opens");
        let mut pool = KeyedPool {
            pool,
            driven,
            keys,
            random: 1,
        };
        // As many turns as in a stream, or the backlog would stay in the queue of the producer.
        for _ in 0..backlog / 250 {
            pool.send_burst();
            (0..4).for_each(|_| _ = pool.driven.turn());
        }
        // The turns scatter the jobs over the backlog, which takes a while.
        pool.stream(backlog + 20_000);
        pool
    }

    fn send_burst(&mut self) {
        for _ in 0..250 {
            self.random = self
                .random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            let key = ((self.random >> 33) % self.keys).to_le_bytes();
            let job = Message::new(&[7; 64]).key(&key);
            while let Err(error) = self.driven.producer.send_message(job) {
                assert!(
                    matches!(error, pelton::error::SendError::WouldBlock { .. }),
                    "{error}"
                );
                self.driven.turn();
            }
        }
        self.driven.turn();
    }

    /// Passes `jobs` in bursts of 250, with a turn whenever the worker finds none.
    fn stream(&mut self, jobs: u32) {
        for _ in 0..jobs / 250 {
            self.send_burst();
            let mut left = 250;
            while left > 0 {
                match self.pool.try_recv_message().expect("it is open") {
                    Some(job) => {
                        job.ack();
                        left -= 1;
                    }
                    None => _ = self.driven.turn(),
                }
            }
        }
    }
}

#[library_benchmark]
#[bench::backlog_0(args = (KeyedPool::streaming(1_000, 0)), config = limit("keyed_pool_0_x10000"))]
#[bench::backlog_5000(args = (KeyedPool::streaming(1_000, 5_000)), config = limit("keyed_pool_5000_x10000"))]
#[bench::backlog_300000(args = (KeyedPool::streaming(1_000, 300_000)), config = limit("keyed_pool_300000_x10000"))]
#[bench::four_keys(args = (KeyedPool::streaming(4, 5_000)), config = limit("keyed_pool_4_keys_x10000"))]
fn keyed_pool_x10000(mut pool: KeyedPool) -> KeyedPool {
    pool.stream(10_000);
    pool
}

#[library_benchmark(config = limit("empty_turn_x1000"))]
#[bench::run(Driven::warm())]
fn empty_turn_x1000(mut driven: Driven) -> Driven {
    (0..1_000).for_each(|_| assert_eq!(driven.turn(), 0));
    driven
}

library_benchmark_group!(
    name = engine_group,
    benchmarks = [
        lone_message_x1000,
        recorded_lone_message_x1000,
        lone_message_without_idle_turns_x1024,
        stream_x10000,
        stream_with_ids_x10000,
        key_shared_backlog_x10000,
        pool_stream_x10000,
        keyed_pool_x10000,
        empty_turn_x1000
    ]
);
