//! An engine with the handles that a paused thread shares with the others, and the work of those others.

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, mpsc};
use std::task::{Context, Waker};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use pelton::consumers::Select;
use pelton::threading::Idle;
use pelton::workers::{JobError, Stop};
use pelton::{
    Consumer, Durability, Engine, InitialPosition, Message, ReceivedMessage, Sender,
    SharedConsumer, SubscriptionKind, Topic,
};

/// The jobs that [`World::work`] sends to the shared topic.
const JOBS: usize = 4;

/// More than the entries after which the engine counts a shared tail or a lease as worthwhile.
const WORTHWHILE_JOBS: usize = 300;

pub(super) struct World {
    pub(super) topic: Topic,
    pub(super) sender: Sender,
    /// A topic that only the paused thread sends to, whose pool goes before that of another.
    pub(super) urgent: Sender,
    pub(super) backlog: Backlog,
    pools: Mutex<Pools>,
    others: Mutex<Others>,
    /// The workers of another pool, which sleep between its jobs.
    sleepers: (SharedConsumer, Vec<JoinHandle<()>>),
    ids: AtomicU64,
    step: Mutex<&'static str>,
    durability: Durability,
    pub(super) engine: Engine,
    _dir: tempfile::TempDir,
}

/// The pools that the paused thread and the other one share.
#[derive(Clone)]
pub(super) struct Pools {
    pub(super) jobs: SharedConsumer,
    /// Those of the topics "urgent" and "bulk".
    pub(super) by_priority: [SharedConsumer; 2],
    pub(super) backlog: SharedConsumer,
}

/// A topic with partitions, whose pool has a window that is smaller than their backlogs.
pub(super) struct Backlog {
    sender: Sender,
    /// The jobs that are stored and not acked.
    left: AtomicU64,
}

impl Backlog {
    /// Stores jobs. Their wake-ups and passes are then over, so only receives move them on.
    pub(super) fn fill(&self, jobs: u64) {
        (0..jobs).for_each(|_| _ = self.sender.send("job").unwrap());
        self.sender.flush().unwrap();
        self.left.fetch_add(jobs, Relaxed);
    }

    pub(super) fn run_one(&self, pool: &mut SharedConsumer, timeout: Duration) {
        if let Some(job) = pool.recv_message_timeout(timeout).unwrap() {
            self.left.fetch_sub(1, Relaxed);
            job.ack();
        }
    }
}

/// The handles of the thread that works during a pause.
struct Others {
    pools: Pools,
    bulk: Sender,
    /// Async workers, which that thread polls.
    tasks: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// The rounds of the jobs that the sleepers and the tasks have run.
    done: [mpsc::Receiver<u64>; 2],
    neighbour: (Sender, Consumer),
}

/// Returns the round of a job from [`World::work`]. Those of the paused thread have none.
fn round_of(payload: &[u8]) -> Option<u64> {
    let (round, rest) = payload.split_first_chunk()?;
    (rest.first() == Some(&0)).then(|| u64::from_le_bytes(*round))
}

/// Nacks the first attempt of a job and acks the second, whose round it returns.
fn run_twice(job: ReceivedMessage) -> Option<u64> {
    let round = round_of(job.payload());
    if round.is_some() && job.redelivery_count() == 0 {
        job.nack_after(Duration::ZERO);
        return None;
    }
    job.ack();
    round
}

impl World {
    pub(super) fn open(durability: Durability) -> World {
        let dir = tempfile::tempdir().unwrap();
        // No thread spins, so each has to be woken.
        let engine = Engine::builder(dir.path())
            .idle(Idle::Park)
            .waiting(Idle::Park)
            .open()
            .unwrap();
        let [topic, neighbour, urgent, bulk] = ["jobs", "neighbour", "urgent", "bulk"]
            .map(|it| engine.topic(it).durability(durability).open().unwrap());
        let [(to_sleepers, by_sleepers), (to_tasks, by_tasks)] = [(); 2].map(|()| mpsc::channel());
        let sleepers = topic.subscribe("sleepers").open_shared().unwrap();
        let sleep = |mut pool: SharedConsumer| {
            let done = to_sleepers.clone();
            thread::Builder::new().spawn(move || {
                for job in pool.messages().map_while(Result::ok) {
                    round_of(job.payload()).map(|round| done.send(round));
                    job.ack();
                }
            })
        };
        let threads = Vec::from_iter((0..3).map(|_| sleep(sleepers.clone()).unwrap()));
        let tasks = topic.workers("tasks").concurrency(3).open().unwrap();
        let tasks = tasks.run_async(Stop::new(), move |job| {
            round_of(job.payload()).map(|round| to_tasks.send(round));
            async { Ok::<(), JobError>(()) }
        });
        let backlog = engine
            .topic("backlog")
            .durability(durability)
            .open_partitioned(3)
            .unwrap();
        let open_pool = |topic: &Topic| topic.subscribe("pool").open_shared().unwrap();
        let pools = Pools {
            jobs: open_pool(&topic),
            by_priority: [&urgent, &bulk].map(open_pool),
            backlog: backlog.subscribe("pool").window(2).open_shared().unwrap(),
        };
        let consumer = neighbour
            .subscribe("one")
            .kind(SubscriptionKind::Shared)
            .open()
            .unwrap();
        let others = Others {
            pools: pools.clone(),
            bulk: bulk.sender().open().unwrap(),
            tasks: Box::pin(async { drop(tasks.await) }),
            done: [by_sleepers, by_tasks],
            neighbour: (neighbour.sender().open().unwrap(), consumer),
        };
        World {
            sender: topic.sender().open().unwrap(),
            urgent: urgent.sender().open().unwrap(),
            backlog: Backlog {
                sender: backlog.sender().open().unwrap(),
                left: AtomicU64::new(0),
            },
            pools: Mutex::new(pools),
            others: Mutex::new(others),
            sleepers: (sleepers, threads),
            ids: AtomicU64::new(0),
            step: Mutex::new(""),
            topic,
            durability,
            engine,
            _dir: dir,
        }
    }

    pub(super) fn pools(&self) -> Pools {
        self.pools.lock().unwrap().clone()
    }

    pub(super) fn pool(&self) -> SharedConsumer {
        self.pools().jobs
    }

    pub(super) fn new_id(&self) -> [u8; 8] {
        self.ids.fetch_add(1, Relaxed).to_le_bytes()
    }

    /// Sends until producers append without the shard, and on a memory topic until jobs reach the sleepers without it.
    pub(super) fn reach_fast_path(&self) {
        let is_fast = || {
            let metrics = self.engine.metrics().unwrap();
            let path = metrics.fast_paths().find(|it| it.topic == "jobs").unwrap();
            let sleepers = path.subscription("sleepers").unwrap();
            path.send_fallback.is_none()
                && (self.durability != Durability::Memory || sleepers.receive_fallback.is_none())
        };
        if self.durability != Durability::Memory {
            // Only a busy durable topic has a tail.
            let mut producer = self.topic.producer().open().unwrap();
            while !is_fast() {
                let mut jobs = std::iter::repeat_n("job", WORTHWHILE_JOBS / 4);
                producer.try_send_each(&mut jobs).unwrap();
                self.sender.store("job").unwrap();
            }
            return;
        }
        // Each round ends the fast path, and the engine waits ever longer before it returns to one
        // that has served few jobs. So this sends enough of them to make that path worthwhile.
        let done = &self.others.lock().unwrap().done[0];
        loop {
            (0..8).for_each(|_| _ = self.sender.store("job").unwrap());
            (0..WORTHWHILE_JOBS).for_each(|_| _ = self.sender.send("job").unwrap());
            let id = self.new_id();
            self.sender.send([&id[..], &[0]].concat()).unwrap();
            done.iter().find(|&it| it == u64::from_le_bytes(id));
            if is_fast() {
                return;
            }
        }
    }

    /// Returns a topic that takes no more, and a sender whose queue for this thread is full.
    pub(super) fn open_full_topic(&self) -> (Topic, Sender) {
        let topic = self
            .engine
            .topic("full")
            .durability(self.durability)
            .open()
            .unwrap();
        topic
            .create_subscription("absent", InitialPosition::Earliest)
            .unwrap();
        topic
            .update_policy(|it| it.backlog_quota.limit_size = 1)
            .unwrap();
        let sender = topic.sender().queue(2).open().unwrap();
        sender.store("job").unwrap();
        // The quota holds the next entry for good, so two of them fill the queue.
        for _ in 0..2 {
            sender.send("job").unwrap();
        }
        (topic, sender)
    }

    /// Returns what [`World::work`] has begun last.
    pub(super) fn step(&self) -> &'static str {
        *self.step.lock().unwrap()
    }

    fn begin(&self, step: &'static str) {
        *self.step.lock().unwrap() = step;
    }

    /// Uses every kind of call, and returns once all have finished.
    pub(super) fn work(&self) {
        let others = &mut *self.others.lock().unwrap();
        let (id, mut payload) = (self.new_id(), vec![0; 100_000]);
        payload[..8].copy_from_slice(&id);
        let (job, round) = (&payload[..9], u64::from_le_bytes(id));
        let await_all = |jobs: usize, next: &mut dyn FnMut() -> Option<u64>| {
            let rounds = std::iter::repeat_with(next).filter(|&it| it == Some(round));
            rounds.take(jobs).count();
        };

        // This comes first and alone, because any later message could wake the sleepers on its behalf.
        self.begin("a job beside sleeping workers");
        self.sender.send(job).unwrap();
        await_all(1, &mut || others.done[0].recv().ok());

        self.begin("sends and a flush");
        self.sender.send(Message::new(job).id(&id)).unwrap();
        self.sender.send(&payload).unwrap();
        self.sender.flush().unwrap();
        self.sender.store(job).unwrap();
        await_all(JOBS - 1, &mut || others.done[0].recv().ok());

        self.begin("a poll of async workers");
        await_all(JOBS, &mut || {
            assert!(
                others
                    .tasks
                    .as_mut()
                    .poll(&mut Context::from_waker(Waker::noop()))
                    .is_pending()
            );
            thread::yield_now();
            others.done[1].try_recv().ok()
        });

        // The paused thread may have taken one of the jobs, or have been woken for it.
        self.begin("receives and nacks in the same pool");
        await_all(JOBS - 1, &mut || {
            run_twice(others.pools.jobs.recv_message().unwrap())
        });
        while let Some(job) = others
            .pools
            .jobs
            .recv_message_timeout(Duration::from_micros(1))
            .unwrap()
        {
            job.ack();
        }
        self.begin("a flush of acks");
        others.pools.jobs.flush_acks().unwrap();

        self.begin("a backlog that is larger than its pool's window");
        while self.backlog.left.load(Relaxed) > 1 {
            (self.backlog).run_one(&mut others.pools.backlog, Duration::MAX);
        }

        self.begin("a job of lower priority");
        (0..2).for_each(|_| _ = others.bulk.send(job).unwrap());
        await_all(1, &mut || {
            let (_, job) = Select::biased()
                .recv_message(&mut others.pools.by_priority)
                .unwrap();
            let round = round_of(job.payload());
            job.ack();
            round
        });

        self.begin("a store and a retry on another topic");
        others.neighbour.0.store(job).unwrap();
        await_all(1, &mut || {
            run_twice(others.neighbour.1.recv_message().unwrap())
        });
    }

    pub(super) fn close(self) {
        self.sleepers.0.stop();
        self.sleepers
            .1
            .into_iter()
            .for_each(|it| it.join().unwrap());
    }
}
