//! How the costs of a message grow with senders, workers, partitions, subscriptions and shards.
//!
//! One thread runs a simulated engine and polls its workers as tasks, so every count is exact. Each row
//! delivers the same number of lone messages to workers that sleep, and afterwards checks their wake-ups and
//! the memory of a backlog.

use std::hint::black_box;
use std::pin::{Pin, pin};
use std::sync::{Arc, Barrier, mpsc};
use std::task::{Context, Wake, Waker};
use std::thread;
use std::time::Duration;

use gungraun::prelude::*;
use pelton::consumers::Select;
use pelton::{Driver, Durability, Engine, Message, Producer, Sender, SharedConsumer, Topic};

use crate::baseline::{check_growth, limit};

const DELIVERIES: usize = 1_024;
const BACKLOG: usize = 50_000;
const PAYLOAD: [u8; 128] = [7; 128];

/// The dimension that a row varies, and its size. All others are 1.
#[derive(Clone, Copy, Debug)]
enum Scale {
    /// Producers that append in turn.
    Senders(usize),
    /// Threads that have used the `Sender`, whose messages have ids that only the shard may check, and so are queued.
    Threads(usize),
    Workers(usize),
    /// Workers that prefer the jobs of this durable topic to those of another.
    Priorities(usize),
    Partitions(u32),
    Subscriptions(usize),
    /// With a partition on each, which all get a message at a time.
    Shards(u32),
}

/// Puts the index of a worker into the list of those to poll.
struct Task(usize, mpsc::Sender<usize>);

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        let _ = self.1.send(self.0);
    }
}

type Worker = Pin<Box<dyn Future<Output = ()>>>;

struct Scene {
    name: &'static str,
    scale: Scale,
    producers: Vec<Producer>,
    sender: Sender,
    sent: u64,
    workers: Vec<(Worker, Waker)>,
    woken: mpsc::Receiver<usize>,
    wake_ups: usize,
    acked: mpsc::Receiver<()>,
    /// Ends the threads of [`Scale::Threads`].
    end: Arc<Barrier>,
    driver: Driver,
    engine: Engine,
}

fn open_topic(engine: &Engine, driver: &mut Driver, name: &str, scale: Scale) -> Topic {
    let (durability, partitions) = match scale {
        Scale::Priorities(_) => (Durability::Written, 1),
        Scale::Partitions(count) | Scale::Shards(count) => (Durability::Memory, count),
        _ => (Durability::Memory, 1),
    };
    let topic = engine.topic(name).durability(durability);
    driver
        .run_until(topic.begin_partitioned(partitions))
        .expect("opens")
}

fn open_pool(topic: &Topic, driver: &mut Driver, index: usize) -> SharedConsumer {
    let pool = topic.subscribe(format!("s{index}")).begin_shared();
    driver.run_until(pool).expect("opens")
}

async fn work(mut pools: Vec<SharedConsumer>, acked: mpsc::Sender<()>) {
    let mut select = Select::biased();
    loop {
        let job = match &mut pools[..] {
            [only] => only.recv_message_async().await.expect("it is open"),
            all => {
                select
                    .recv_message_async(all)
                    .await
                    .expect("they are open")
                    .1
            }
        };
        black_box(job.payload());
        job.ack();
        let _ = acked.send(());
    }
}

impl Scene {
    fn warm(name: &'static str, scale: Scale) -> Scene {
        let shards = match scale {
            Scale::Shards(count) => count as usize,
            _ => 1,
        };
        let (engine, mut driver) = Engine::simulated(1)
            .id_bytes(2 << 10)
            .open_with_shards(shards)
            .expect("opens");
        let topic = open_topic(&engine, &mut driver, "jobs", scale);
        if let Scale::Threads(_) = scale {
            // This window fills the room for ids, so the shard checks each one.
            let window = topic.begin_set_id_window(Duration::from_secs(60), 60);
            driver.run_until(window).expect("it is within the limit");
        }
        let pools = match scale {
            Scale::Workers(count) => vec![vec![open_pool(&topic, &mut driver, 0)]; count],
            Scale::Priorities(count) => {
                let bulk = open_topic(&engine, &mut driver, "bulk", scale);
                vec![Vec::from([&topic, &bulk].map(|it| open_pool(it, &mut driver, 0))); count]
            }
            Scale::Subscriptions(count) => {
                Vec::from_iter((0..count).map(|it| vec![open_pool(&topic, &mut driver, it)]))
            }
            _ => vec![vec![open_pool(&topic, &mut driver, 0)]],
        };
        let ((to_poll, woken), (on_ack, acked)) = (mpsc::channel(), mpsc::channel());
        let workers = pools.into_iter().enumerate().map(|(index, pools)| {
            let waker = Waker::from(Arc::new(Task(index, to_poll.clone())));
            waker.wake_by_ref();
            let future: Worker = Box::pin(work(pools, on_ack.clone()));
            (future, waker)
        });
        let (producers, threads) = match scale {
            Scale::Senders(count) => (count, 0),
            Scale::Threads(count) => (0, count - 1),
            _ => (0, 0),
        };
        let mut open_producer = || driver.run_until(topic.partitions()[0].producer().begin());
        let mut scene = Scene {
            producers: (0..producers)
                .map(|_| open_producer().expect("opens"))
                .collect(),
            sender: driver.run_until(topic.sender().begin()).expect("opens"),
            workers: workers.collect(),
            end: Arc::new(Barrier::new(threads + 1)),
            sent: 0,
            wake_ups: 0,
            name,
            scale,
            woken,
            acked,
            driver,
            engine,
        };
        (0..threads).for_each(|_| scene.add_thread());
        (0..4).for_each(|_| scene.deliver());
        scene.wake_ups = 0;
        scene
    }

    /// Starts a thread that sends a message, and then stays.
    fn add_thread(&mut self) {
        let (sender, end) = (self.sender.clone(), Arc::clone(&self.end));
        let (report, was_sent) = mpsc::sync_channel(0);
        let body = move || {
            // The first attempt asks the shard to open the thread's queue.
            while sender.try_send(PAYLOAD.as_slice()).is_err() {
                report.send(false).expect("the scene waits for it");
            }
            report.send(true).expect("the scene waits for it");
            end.wait();
        };
        thread::Builder::new().spawn(body).expect("starts");
        while was_sent.recv() == Ok(false) {
            self.driver.run_for(Duration::from_micros(100));
        }
        self.await_acks(1);
    }

    fn send(&mut self) {
        self.sent += 1;
        let (id, turn) = (
            self.sent.to_le_bytes(),
            self.sent as usize % self.producers.len().max(1),
        );
        let message = match self.scale {
            Scale::Threads(_) => Message::new(&PAYLOAD).id(&id),
            _ => Message::new(&PAYLOAD),
        };
        loop {
            let is_sent = match self.producers.get_mut(turn) {
                Some(producer) => producer.try_send(message).is_ok(),
                None => self.sender.try_send(message).is_ok(),
            };
            if is_sent {
                return;
            }
            self.driver.run_for(Duration::from_micros(100));
        }
    }

    /// Polls the workers that are woken, until none is.
    fn poll_workers(&mut self) {
        while let Ok(index) = self.woken.try_recv() {
            let (future, waker) = &mut self.workers[index];
            assert!(
                future
                    .as_mut()
                    .poll(&mut Context::from_waker(waker))
                    .is_pending()
            );
            self.wake_ups += 1;
        }
    }

    /// Runs the engine until this many jobs are acked, and all have gone to sleep again.
    fn await_acks(&mut self, mut jobs: usize) {
        loop {
            self.poll_workers();
            jobs -= self.acked.try_iter().count();
            self.driver.run_for(Duration::from_micros(20));
            if jobs == 0 {
                return self.poll_workers();
            }
        }
    }

    fn deliver(&mut self) {
        let (messages, copies) = match self.scale {
            Scale::Shards(count) => (count as usize, 1),
            Scale::Subscriptions(count) => (1, count),
            _ => (1, 1),
        };
        for _ in 0..DELIVERIES / (messages * copies) {
            (0..messages).for_each(|_| self.send());
            self.await_acks(messages * copies);
        }
    }

    fn memory_bytes(&mut self) -> u64 {
        let shards = self
            .driver
            .run_until(self.engine.begin_memory())
            .expect("it is open");
        shards.iter().map(|it| it.total() - it.free).sum()
    }
}

/// Checks the wake-ups of a row, and the memory of a backlog that the workers leave alone.
fn check(mut scene: Scene) {
    let before = scene.memory_bytes();
    for number in 0..BACKLOG {
        scene.send();
        if number % 16 == 0 {
            scene.driver.run_for(Duration::from_micros(20));
        }
    }
    let bytes = (scene.memory_bytes() - before) / BACKLOG as u64;
    check_growth(scene.name, scene.wake_ups as u64, bytes);
    scene.end.wait();
}

#[library_benchmark(teardown = check)]
#[bench::one_of_each(args = (Scene::warm("one_of_each", Scale::Senders(1))), config = limit("one_of_each"))]
#[bench::senders_16(args = (Scene::warm("senders_16", Scale::Senders(16))), config = limit("senders_16"))]
#[bench::senders_256(args = (Scene::warm("senders_256", Scale::Senders(256))), config = limit("senders_256"))]
#[bench::threads_1(args = (Scene::warm("threads_1", Scale::Threads(1))), config = limit("threads_1"))]
#[bench::threads_16(args = (Scene::warm("threads_16", Scale::Threads(16))), config = limit("threads_16"))]
#[bench::threads_256(args = (Scene::warm("threads_256", Scale::Threads(256))), config = limit("threads_256"))]
#[bench::workers_16(args = (Scene::warm("workers_16", Scale::Workers(16))), config = limit("workers_16"))]
#[bench::workers_256(args = (Scene::warm("workers_256", Scale::Workers(256))), config = limit("workers_256"))]
#[bench::priorities_4(args = (Scene::warm("priorities_4", Scale::Priorities(4))), config = limit("priorities_4"))]
#[bench::priorities_256(args = (Scene::warm("priorities_256", Scale::Priorities(256))), config = limit("priorities_256"))]
#[bench::partitions_16(args = (Scene::warm("partitions_16", Scale::Partitions(16))), config = limit("partitions_16"))]
#[bench::partitions_256(args = (Scene::warm("partitions_256", Scale::Partitions(256))), config = limit("partitions_256"))]
#[bench::subscriptions_16(args = (Scene::warm("subscriptions_16", Scale::Subscriptions(16))), config = limit("subscriptions_16"))]
#[bench::subscriptions_256(args = (Scene::warm("subscriptions_256", Scale::Subscriptions(256))), config = limit("subscriptions_256"))]
#[bench::shards_16(args = (Scene::warm("shards_16", Scale::Shards(16))), config = limit("shards_16"))]
#[bench::shards_64(args = (Scene::warm("shards_64", Scale::Shards(64))), config = limit("shards_64"))]
fn deliver_x1024(mut scene: Scene) -> Scene {
    scene.deliver();
    scene
}

/// A worker of a pool without jobs, on this many partitions.
fn idle_worker(partitions: u32) -> (SharedConsumer, Driver, Engine) {
    let (engine, mut driver) = Engine::simulated(1).open().expect("opens");
    let topic = open_topic(&engine, &mut driver, "jobs", Scale::Partitions(partitions));
    let mut worker = open_pool(&topic, &mut driver, 0);
    let sender = driver.run_until(topic.sender().begin()).expect("opens");
    // After a few jobs, each partition has a read lease.
    for _ in 0..8 * partitions {
        driver
            .run_until(sender.store_async(&PAYLOAD))
            .expect("it is stored");
        driver
            .run_until(worker.recv_message_async())
            .expect("it is open")
            .ack();
    }
    wait(&mut worker);
    (worker, driver, engine)
}

/// Looks for a job, prepares to sleep, looks again and gives up.
fn wait(worker: &mut SharedConsumer) {
    let mut context = Context::from_waker(Waker::noop());
    assert!(
        pin!(worker.recv_message_async())
            .poll(&mut context)
            .is_pending()
    );
}

#[library_benchmark]
#[bench::partitions_1(args = (idle_worker(1)), config = limit("wait_on_partitions_1"))]
#[bench::partitions_16(args = (idle_worker(16)), config = limit("wait_on_partitions_16"))]
#[bench::partitions_256(args = (idle_worker(256)), config = limit("wait_on_partitions_256"))]
fn wait_x100(mut all: (SharedConsumer, Driver, Engine)) -> (SharedConsumer, Driver, Engine) {
    (0..100).for_each(|_| wait(&mut all.0));
    all
}

library_benchmark_group!(name = growth_group, benchmarks = [deliver_x1024, wait_x100]);
