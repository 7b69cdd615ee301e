//! Shared helpers: engines, a minimal executor, and waiting for conditions.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::Duration;

use pelton::stats::SubscriptionStats;
use pelton::threading::Clock;
use pelton::{
    Builder, Consumer, Delivery, Engine, InitialPosition, Pending, Policy, SharedConsumer,
    SubscriptionKind, Topic,
};

use crate::first_message::FirstMessage;
use crate::snapshot::Stats;
use crate::volume::volume;

/// A timeout that only a failing test reaches, even on a loaded machine.
pub(crate) const LONG: Duration = Duration::from_secs(60);

/// An engine in memory.
pub(crate) fn memory() -> Engine {
    Engine::in_memory()
        .open()
        .expect("an engine in memory opens")
}

/// A builder for a directory, with segments as small as they can be so that they roll often.
pub(crate) fn small(directory: &Path) -> Builder {
    Engine::builder(directory).segment_bytes(64 * 1024)
}

/// Repeats `attempt` until it returns `true`, for at most [`LONG`].
pub(crate) fn until(what: &str, mut attempt: impl FnMut() -> bool) {
    let clock = Clock::new();
    let end_ns = clock.now_ns() + LONG.as_nanos() as u64;
    while !attempt() {
        assert!(clock.now_ns() < end_ns, "timed out waiting until {what}");
        std::thread::yield_now();
    }
}

pub(crate) fn copy_dir(from: &Path, to: &Path) {
    try_copy_dir(from, to).unwrap();
}

/// Copies the directory of an engine that is open but takes no turn. Its I/O threads may still rename
/// or remove a spare segment, in which case the copy starts again.
pub(crate) fn copy_open_dir(from: &Path, to: &Path) {
    while let Err(error) = try_copy_dir(from, to) {
        assert!(
            error.kind() == std::io::ErrorKind::NotFound && from.is_dir(),
            "{error}"
        );
        std::fs::remove_dir_all(to).unwrap();
    }
}

fn try_copy_dir(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        match from.is_dir() {
            true => try_copy_dir(&from, &to)?,
            false => drop(std::fs::copy(from, to)?),
        }
    }
    Ok(())
}

/// A memory topic with a subscription from the start.
pub(crate) fn subscribed(engine: &Engine, topic: &str, subscription: &str) -> (Topic, Consumer) {
    let topic = engine.topic(topic).open().expect("the topic opens");
    let consumer = topic
        .subscribe(subscription)
        .initial(InitialPosition::Earliest)
        .open()
        .expect("the subscription opens");
    (topic, consumer)
}

/// Like [`subscribed`], but Shared, so that a nack redelivers one entry and is counted.
pub(crate) fn shared(engine: &Engine, topic: &str, subscription: &str) -> (Topic, Consumer) {
    let topic = engine.topic(topic).open().expect("the topic opens");
    let subscribe = topic
        .subscribe(subscription)
        .kind(SubscriptionKind::Shared)
        .initial(InitialPosition::Earliest);
    let consumer = subscribe.open().expect("the subscription opens");
    (topic, consumer)
}

/// Receives and acknowledges `count` entries, and returns their payloads.
pub(crate) fn receive(consumer: &mut Consumer, count: usize) -> Vec<Vec<u8>> {
    (0..count)
        .map(|i| {
            let delivery = consumer
                .recv_timeout(LONG)
                .expect("the consumer is open")
                .unwrap_or_else(|| panic!("only {i} of {count} entries arrived"));
            let payload = delivery.payload().to_vec();
            delivery.ack();
            payload
        })
        .collect()
}

/// Replaces a topic's policy, and returns as soon as that request has been submitted. An update first
/// reads the policy, so `wait` must wait for the read that it is given, which follows that one.
pub(crate) fn submit_policy(
    topic: &Topic,
    policy: Policy,
    wait: impl FnOnce(Pending<Result<Policy, pelton::Error>>),
) -> Pin<Box<dyn Future<Output = Result<Policy, pelton::Error>>>> {
    let own = topic.clone();
    let mut update =
        Box::pin(async move { own.update_policy_async(|it| it.clone_from(&policy)).await });
    let mut result = try_finish(&mut update);
    wait(topic.begin_policy());
    result = result.or_else(|| try_finish(&mut update));
    match result {
        Some(result) => Box::pin(std::future::ready(result)),
        None => update,
    }
}

/// Polls a future once.
pub(crate) fn try_finish<F: Future + Unpin>(future: &mut F) -> Option<F::Output> {
    match Pin::new(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

/// The statistics of a subscription.
pub(crate) fn stats_of(engine: &Engine, topic: &str, subscription: &str) -> SubscriptionStats {
    let stats = engine.stats().expect("the engine is open");
    stats
        .subscription(topic, subscription)
        .expect("the subscription exists")
        .clone()
}

/// Polls a subscription's statistics until `wanted` accepts them.
pub(crate) fn eventually(
    engine: &Engine,
    (topic, subscription): (&str, &str),
    wanted: impl Fn(&SubscriptionStats) -> bool,
) -> SubscriptionStats {
    let clock = Clock::new();
    let end_ns = clock.now_ns() + LONG.as_nanos() as u64;
    loop {
        let stats = stats_of(engine, topic, subscription);
        if wanted(&stats) {
            return stats;
        }
        assert!(clock.now_ns() < end_ns, "condition not reached: {stats:?}");
        std::thread::yield_now();
    }
}

/// Waits for enough shard turns to complete any work that is due.
pub(crate) fn some_turns(engine: &Engine) {
    for _ in 0..10 {
        engine.stats().expect("the engine is open");
    }
}

/// The number of seeds at the full [`volume`], unless `PELTON_SIM_SEEDS` sets another.
pub(crate) const SEEDS_FULL: u64 = 10;

/// Returns `factor` times `PELTON_SIM_SEEDS` seeds, or only `PELTON_SIM_SEED`. They start at
/// `factor` times `PELTON_SIM_FIRST`, so that consecutive rounds of a campaign share none.
///
/// The quick [`volume`] is no search. Its two seeds only show that the test still works.
pub(crate) fn seeds(factor: u64) -> Range<u64> {
    seeds_or(volume(2, factor * SEEDS_FULL), factor)
}

fn seeds_or(default_count: u64, factor: u64) -> Range<u64> {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|it| it.parse::<u64>().unwrap())
    };
    let first = factor * number("PELTON_SIM_FIRST").unwrap_or(0);
    let count = number("PELTON_SIM_SEEDS").map_or(default_count, |it| factor * it);
    match number("PELTON_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => first..first + count,
    }
}

/// Runs a simulation for each of the [`seeds`].
pub(crate) fn check_seeds(run: fn(u64)) {
    check_seeds_on(1, seeds(1), run);
}

/// Like [`check_seeds`], for a test in which the seed selects a case. It needs all its seeds at any
/// volume.
pub(crate) fn check_cases(run: fn(u64)) {
    check_seeds_on(1, seeds_or(SEEDS_FULL, 1), run);
}

/// Shares the `seeds` among this many threads.
pub(crate) fn check_seeds_on(threads: usize, seeds: Range<u64>, run: impl Fn(u64) + Sync) {
    let has_failed = |&seed: &u64| {
        let has_failed = catch_unwind(AssertUnwindSafe(|| run(seed))).is_err();
        if has_failed {
            println!("seed {seed} has failed");
        }
        has_failed
    };
    let next = AtomicU64::new(seeds.start);
    let work = || {
        let own = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        Vec::from_iter(
            own.take_while(|&it| it < seeds.end)
                .filter(has_failed)
                .take(20),
        )
    };
    let mut failed = Vec::new();
    std::thread::scope(|scope| {
        let others = Vec::from_iter((1..threads).map(|_| scope.spawn(work)));
        failed = work();
        failed.extend(others.into_iter().flat_map(|it| it.join().unwrap()));
    });
    failed.sort_unstable();
    assert!(failed.is_empty(), "PELTON_SIM_SEED: {failed:?}");
}

/// A consumer or a pool, for a test that covers both.
pub(crate) enum Source {
    Consumer(Box<Consumer>),
    Pool(Box<SharedConsumer>),
}

impl Source {
    pub(crate) fn try_recv(&mut self) -> Option<Delivery> {
        match self {
            Source::Consumer(it) => it.try_recv().unwrap(),
            Source::Pool(it) => it.try_recv().unwrap(),
        }
    }
}

/// A waker that counts its calls.
#[derive(Debug, Default)]
pub(crate) struct Wakes(AtomicUsize);

impl Wakes {
    /// Returns whether there was a call since the last [`Wakes::take`].
    pub(crate) fn has_any(&self) -> bool {
        self.0.load(Ordering::SeqCst) > 0
    }

    /// Returns the number of calls since the last time.
    pub(crate) fn take(&self) -> usize {
        self.0.swap(0, Ordering::SeqCst)
    }
}

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

/// Runs a future to completion on this thread.
pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    struct Unpark(Thread, AtomicBool);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.1.store(true, Ordering::Release);
            self.0.unpark();
        }
    }
    let unpark = Arc::new(Unpark(std::thread::current(), AtomicBool::new(false)));
    let waker = Waker::from(Arc::clone(&unpark));
    let mut future = std::pin::pin!(future);
    loop {
        if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return value;
        }
        while !unpark.1.swap(false, Ordering::AcqRel) {
            std::thread::park_timeout(LONG);
        }
    }
}

/// SplitMix64.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ mixed >> 31) as usize % bound
    }

    pub(crate) fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    pub(crate) fn fork(&mut self) -> Random {
        Random(self.below(usize::MAX) as u64)
    }
}

/// A retention with which a topic that nobody reads drops its older messages, and refuses no send.
pub(crate) const ONE_MIB: pelton::policy::Retention = pelton::policy::Retention {
    retention_time_in_minutes: -1,
    retention_size_in_mb: 1,
};
