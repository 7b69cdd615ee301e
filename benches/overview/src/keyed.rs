//! The scenes of keyed pools. The peer is one channel that all workers share, and a locked map with
//! a queue for each busy key.
#![expect(
    clippy::disallowed_types,
    reason = "the peer is a locked map, and no shard uses it"
)]

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::iter::repeat_n;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use pelton::threading::Clock;
use pelton::{Message, Producer, SubscriptionKind};

use crate::Result;
use crate::checks::{END, OnceEach, sequence};
use crate::measures::Measure;
use crate::peers::{Input, Output};
use crate::queue::{PerThread, Queue, Receiver, Sender, per_thread};
use crate::row::Round;
use crate::scene::Scene;
use crate::setup::Setup;
use crate::topics::SUBSCRIPTION;
use crate::work::{compute, sleep};
use pelton_measure::STALL_NS;

const BYTES: usize = 128;
const WORKERS: usize = 4;
const JOB_TIME: Duration = Duration::from_micros(5);
const STREAM: Measure = Measure::stream(100_000);

type Job = [u8; BYTES];

pub(crate) fn scenes() -> [Scene; 2] {
    [1_000, 4].map(|keys| {
        Scene::new(
            &format!("keyed.keys_{keys}"),
            move |setup| on_pool(setup, keys),
            move |setup| on_peer(setup, keys),
        )
    })
}

fn on_pool(setup: &Setup, keys: u64) -> Result<Round> {
    setup.in_memory(&|engine| {
        let topic = engine.topic("jobs").open()?;
        let subscribe = topic.subscribe(SUBSCRIPTION);
        let pool = subscribe.kind(SubscriptionKind::KeyShared).open_shared()?;
        let producer = topic.producer().open()?;
        run(setup, keys, KeyedProducer { producer, keys }, pool)
    })
}

fn on_peer(setup: &Setup, keys: u64) -> Result<Round> {
    // The channel has at most one job of each key.
    let (input, output) = STREAM.like(setup).with_slots(keys as usize).open(WORKERS);
    let peer = LockedQueues {
        input,
        output,
        waiting: Arc::default(),
        keys,
    };
    run(setup, keys, peer.clone(), peer)
}

fn run(
    setup: &Setup,
    keys: u64,
    sender: impl Sender<BYTES>,
    worker: impl Receiver + Clone,
) -> Result<Round> {
    // The first call times the CPU, which must not be part of a round.
    compute(Duration::ZERO);
    let progress = &Progress {
        done: per_thread((0..keys).map(|_| AtomicU64::new(0))),
        is_reordered: AtomicBool::new(false),
    };
    let sender = Source {
        sender,
        progress,
        sent: 0,
    };
    let workers = repeat_n(Worker { worker, progress }, WORKERS);
    let round = STREAM.run::<BYTES, OnceEach>(setup, Queue::new([sender], workers))?;
    match progress.is_reordered.load(Relaxed) {
        true => Err("a job started before the previous one of its key had ended".into()),
        false => Ok(round),
    }
}

struct KeyedProducer {
    producer: Producer,
    keys: u64,
}

impl Sender<BYTES> for KeyedProducer {
    #[inline]
    fn send(&mut self, job: Job) -> Result<()> {
        let key = (sequence(&job) % self.keys).to_le_bytes();
        self.producer.send_message(Message::new(&job).key(&key))?;
        Ok(())
    }
}

/// The peer. A key's next job goes to the back of the channel, so keys take turns, as in a pool.
#[derive(Clone)]
struct LockedQueues {
    input: Input<BYTES>,
    output: Output<BYTES>,
    /// The further jobs of each key that has one in the channel or at a worker.
    waiting: Arc<Mutex<HashMap<u64, VecDeque<Job>>>>,
    keys: u64,
}

impl Sender<BYTES> for LockedQueues {
    #[inline]
    fn send(&mut self, job: Job) -> Result<()> {
        let mut waiting = self.waiting.lock().expect("no holder panics");
        match waiting.entry(sequence(&job) % self.keys) {
            Entry::Occupied(queue) => queue.into_mut().push_back(job),
            Entry::Vacant(free) => {
                free.insert(VecDeque::new());
                drop(waiting);
                self.input.send(job)?;
            }
        }
        Ok(())
    }
}

impl Receiver for LockedQueues {
    #[inline]
    fn receive<T>(&mut self, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        let job = self.output.take()?;
        let result = read(&job);
        let key = sequence(&job) % self.keys;
        let mut waiting = self.waiting.lock().expect("no holder panics");
        match waiting.get_mut(&key).and_then(VecDeque::pop_front) {
            Some(next) => {
                drop(waiting);
                self.input.send(next)?;
            }
            None => _ = waiting.remove(&key),
        }
        Ok(result)
    }
}

/// Checks the order of each key across all workers. Consecutive jobs have the keys in turn.
struct Progress {
    /// The number of finished jobs of each key.
    done: PerThread<AtomicU64>,
    is_reordered: AtomicBool,
}

impl Progress {
    fn run_job(&self, sequence: u64) {
        let keys = self.done.len() as u64;
        let done = &self.done[(sequence % keys) as usize].0;
        if done.load(Relaxed) != sequence / keys {
            self.is_reordered.store(true, Relaxed);
        }
        compute(JOB_TIME);
        done.fetch_add(1, Relaxed);
    }

    /// Waits until `jobs` have finished. If they stop doing so, the round's check reports the loss.
    fn wait_for(&self, jobs: u64) {
        let clock = Clock::new();
        let (mut last, mut progress_ns) = (0, clock.now_ns());
        while let done = self.done.iter().map(|it| it.0.load(Relaxed)).sum::<u64>()
            && done < jobs
            && clock.now_ns() - progress_ns < STALL_NS
        {
            if done > last {
                (last, progress_ns) = (done, clock.now_ns());
            }
            sleep(Duration::from_millis(1));
        }
    }
}

/// Holds back the end markers, which would overtake the jobs of other keys and stop their workers.
struct Source<'a, S> {
    sender: S,
    progress: &'a Progress,
    sent: u64,
}

impl<S: Sender<BYTES>> Sender<BYTES> for Source<'_, S> {
    #[inline]
    fn send(&mut self, job: Job) -> Result<()> {
        if sequence(&job) == END {
            self.progress.wait_for(self.sent);
        }
        self.sent += 1;
        self.sender.send(job)
    }
}

#[derive(Clone)]
struct Worker<'a, R> {
    worker: R,
    progress: &'a Progress,
}

impl<R: Receiver> Receiver for Worker<'_, R> {
    #[inline]
    fn receive<T>(&mut self, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        self.worker.receive(|job| {
            if sequence(job) < END {
                self.progress.run_job(sequence(job));
            }
            read(job)
        })
    }
}
