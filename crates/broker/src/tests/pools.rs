//! Pools with what only Pulsar clients send, and the timers of pools.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use pelton_flow::{AckSender, Counted, DispatchRate, Granter};
use pelton_storage::{Durability, PoolLease, Position};
use proptest::prelude::*;

use super::explain::{run_until_durable, whys};
use super::read_planning::backlog;
use super::world::{DeadLetterMode, World};
use crate::SubscriptionKind::{self, KeyShared, Shared};
use crate::fake::Rng;
use crate::{
    Cancellation, Chunk, ConsumerId, DeliveryId, DeliveryOp, Event, Interruption, NewPool, Offer,
    OfferPart, Offers, Policy, PoolWorkers, Reply, Request, Settlement, SkipTo, SubscriptionOp,
    TakeOutcome, Why,
};

const TIMEOUT_NS: u64 = 1_000_000_000;
const KEY: u32 = 77;

/// Workers that poll, and so need no notices. The last field counts further threads, which sleep
/// until all are woken.
#[derive(Debug)]
struct Workers(Offers, OnceLock<AckSender>, AtomicU32);

impl PoolWorkers for Workers {
    fn attach(&self, _: ConsumerId, acks: AckSender) {
        self.1.get_or_init(|| acks);
    }
    fn interrupt(&self, _: Range<u64>, _: Interruption) -> bool {
        false
    }
    fn set_lease(&self, _: Option<Arc<PoolLease>>) {}
    fn stop(&self) {}
    fn is_stopped(&self) -> bool {
        false
    }
    fn waiting(&self) -> u32 {
        self.2.load(Relaxed)
    }
    fn wake_ups_max(&self) -> Option<u32> {
        (self.waiting() > 0).then_some(2)
    }
    fn may_lose_wake_up(&self) -> bool {
        false
    }
    fn is_check_requested(&self) -> bool {
        false
    }
    fn begin_check(&self) {}
    fn wake_all(&self) {
        self.2.store(0, Relaxed);
    }
    fn for_each_job(&self, _: &mut dyn FnMut(u64, u64)) {}
    fn overruns(&self) -> Vec<u64> {
        Vec::new()
    }
    fn interrupted(&self) -> crate::Interrupted {
        crate::Interrupted::default()
    }
}

#[derive(Debug)]
struct Job {
    id: DeliveryId,
    positions: Vec<Position>,
    offer: Offer,
}

impl Job {
    fn entries(&self) -> Vec<u64> {
        self.positions.iter().map(|it| it.entry).collect()
    }
}

struct Pool {
    world: World,
    id: ConsumerId,
    workers: Arc<Workers>,
}

impl Pool {
    fn open(kind: SubscriptionKind, window: u32) -> Pool {
        Pool::within(World::new(), kind, window)
    }

    fn within(mut world: World, kind: SubscriptionKind, window: u32) -> Pool {
        let (granter, account) = Granter::pair();
        world.config.capped = true;
        let (pool, workers) = NewPool::new(window, granter, |it| {
            Workers(it, OnceLock::new(), AtomicU32::new(0))
        });
        let id = world.subscribe("s", 0, |it| {
            (it.kind, it.account, it.pool) = (kind, account, Some(pool));
            it.delays.ack_timeout_ms = (TIMEOUT_NS / 1_000_000) as u32;
        });
        Pool {
            world,
            id: id.unwrap(),
            workers,
        }
    }

    fn of_each_kind() -> [Pool; 4] {
        [(Shared, 1), (Shared, 100), (KeyShared, 1), (KeyShared, 100)]
            .map(|(kind, window)| Pool::open(kind, window))
    }

    fn publish_chunk(&mut self, key_hash: u32, message: u64, id: u32, count: u32) {
        let count = NonZeroU32::new(count).unwrap();
        self.world.publish_with(|it| {
            (it.key_hash, it.chunk) = (key_hash, Some(Chunk { message, id, count }))
        });
        self.world.run_until_idle();
    }

    fn take(&mut self) -> Option<Job> {
        self.world.run_until_idle();
        let offers = &self.workers.0;
        let offered = offers.current()?;
        let index = offers.next_in(&offered).unwrap();
        if offers.take(&offered, index) == TakeOutcome::Watched {
            self.world.send(Event::Granted { consumer: self.id });
        }
        let offer = offered.value;
        let chunks = offer.earlier_chunks().iter().chain([&offer]);
        let positions = chunks
            .map(|it| it.block.meta(it.first_slot + index).position)
            .collect();
        Some(Job {
            id: offer.delivery(index),
            positions,
            offer,
        })
    }

    #[track_caller]
    fn expect(&mut self, entries: &[u64], redeliveries: u32) -> Job {
        let job = self.take().expect("an offer");
        assert_eq!(
            (&*job.entries(), job.offer.redeliveries),
            (entries, redeliveries)
        );
        job
    }

    fn ack(&mut self, job: &Job) {
        // The shard can take a turn between the acks of two chunks.
        for &position in &job.positions {
            self.world.ack(self.id, position);
            self.world.run_until_idle();
        }
    }

    fn apply(&mut self, job: &Job, op: DeliveryOp) {
        self.world.send_from(self.id, job.id.with(op));
    }

    fn cancel(&mut self, position: Position) -> Cancellation {
        let request = Request::Subscription(
            self.world.topic,
            "s".to_owned(),
            SubscriptionOp::Cancel(position),
        );
        match self.world.ask(request) {
            Ok(Reply::Cancellation(result)) => result,
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    fn expect_end(&mut self) {
        assert_eq!(self.take().map(|it| it.entries()), None);
        assert_eq!(self.world.stats().backlog_messages, 0);
    }
}

#[test]
fn an_idle_pool_has_no_timer() {
    for mut pool in Pool::of_each_kind() {
        pool.world.publish(1, 1);
        let job = pool.expect(&[0], 0);
        assert!(pool.world.broker.next_deadline().is_some());
        pool.ack(&job);
        pool.world.pass_ns(100 * TIMEOUT_NS);
        assert_eq!(pool.world.broker.next_deadline(), None);
    }
}

#[test]
fn skipped_offers_and_every_chunk_of_a_cancelled_one_are_refunded() {
    for mut pool in Pool::of_each_kind() {
        pool.world.policy(Policy {
            dispatch_rate: DispatchRate {
                period_s: 3_600,
                ..DispatchRate::messages_per_second(20)
            },
            ..Policy::default()
        });
        pool.world.publish(1, 1);
        let first = pool.expect(&[0], 0);
        pool.ack(&first);
        for message in 0..10 {
            pool.world.publish(1, 1);
            pool.world.run_until_idle();
            let skip = SubscriptionOp::Skip(SkipTo::End);
            let skip = Request::Subscription(pool.world.topic, "s".to_owned(), skip);
            pool.world.ask(skip).unwrap();
            (0..3).for_each(|id| pool.publish_chunk(KEY, message, id, 3));
            let last = first.positions[0].nth(4 * (message + 1));
            assert_eq!(pool.cancel(last), Cancellation::Cancelled);
        }
        pool.world.publish(30, 1);
        let finished = std::iter::from_fn(|| pool.take().inspect(|job| pool.ack(job)));
        assert_eq!(finished.count(), 19);
    }
}

#[test]
fn a_batch_is_one_job_and_its_retry_has_only_the_unacked_messages() {
    for mut pool in Pool::of_each_kind() {
        pool.world.publish_keyed(KEY, 4);
        let first = pool.expect(&[0], 0);
        assert_eq!(first.offer.messages_each, 4);
        pool.world
            .send_from(pool.id, Settlement::AckMessage(first.positions[0], 1));
        pool.apply(&first, DeliveryOp::Nack);
        let second = pool.expect(&[0], 1);
        assert!(
            matches!(second.offer.part.as_deref(), Some(OfferPart::Unacked(it)) if **it == [0b1101])
        );
        pool.apply(&first, DeliveryOp::Nack);
        assert!(pool.take().is_none());
        pool.apply(&second, DeliveryOp::Nack);
        let third = pool.expect(&[0], 2);
        pool.ack(&third);
        pool.expect_end();
    }
}

#[test]
fn a_chunked_message_is_retried_whole_and_a_late_ack_takes_the_retry_back() {
    for mut pool in Pool::of_each_kind() {
        for id in 0..3 {
            assert!(pool.take().is_none());
            pool.publish_chunk(KEY, 7, id, 3);
        }
        let job = pool.expect(&[0, 1, 2], 0);
        pool.apply(&job, DeliveryOp::Nack);
        pool.expect(&[0, 1, 2], 1);
        pool.world.pass_ns(2 * TIMEOUT_NS);
        let job = pool.expect(&[0, 1, 2], 2);
        pool.world.pass_ns(2 * TIMEOUT_NS);
        pool.ack(&job);
        pool.expect_end();
    }
}

#[test]
fn a_chunked_message_is_cancelled_whole_by_any_of_its_chunks() {
    for mut pool in Pool::of_each_kind() {
        (0..2).for_each(|id| pool.publish_chunk(KEY, 7, id, 2));
        let running = pool.expect(&[0, 1], 0).positions[0];
        assert_eq!(pool.cancel(running), Cancellation::MayHaveStarted);
        for entry in [2, 5] {
            (0..2).for_each(|id| pool.publish_chunk(KEY, entry, id, 2));
            assert_eq!(
                pool.cancel(Position { entry, ..running }),
                Cancellation::Cancelled
            );
            pool.expect_end();
        }
    }
}

#[test]
fn an_undecodable_entry_becomes_a_dead_letter() {
    for mut pool in Pool::of_each_kind() {
        pool.world.dead_letter_mode = DeadLetterMode::Holds;
        pool.world.publish_keyed(KEY, 1);
        pool.world.publish_keyed(KEY, 1);
        let job = pool.expect(&[0], 0);
        pool.apply(&job, DeliveryOp::Undecodable);
        pool.expect(&[1], 0);
        assert_eq!(pool.world.letters.len(), 1);
    }
}

#[test]
fn an_abandoned_message_holds_up_nothing_and_is_offered_as_it_is() {
    for mut pool in Pool::of_each_kind() {
        pool.world
            .policy_of(r#"{"deadLetter":{"maxRedeliverCount":5}}"#);
        (0..2).for_each(|id| pool.publish_chunk(KEY, 7, id, 3));
        pool.world.publish_keyed(KEY, 1);
        let job = pool.expect(&[2], 0);
        pool.ack(&job);
        pool.world.pass_ns(601 * TIMEOUT_NS);
        pool.world.publish_keyed(KEY, 1);
        let (abandoned, job) = (pool.expect(&[0, 1], 0), pool.expect(&[3], 0));
        pool.apply(&abandoned, DeliveryOp::Undecodable);
        pool.ack(&job);
        pool.world.pass_ns(601 * TIMEOUT_NS);
        pool.expect_end();
    }
}

proptest! {
    /// Four producers share two keys, and each sends messages of three chunks.
    #[test]
    fn interleaved_messages_run_whole_and_in_the_order_of_their_last_chunks(
        is_keyed: bool,
        window in 1u32..6,
        steps in prop::collection::vec((0u8..16, 0usize..4), 1..150),
    ) {
        let mut pool = Pool::open(if is_keyed { KeyShared } else { Shared }, window);
        let mut unfinished: [Vec<u64>; 4] = Default::default();
        // The key and the entries of each complete message that is not acked.
        let mut open: Vec<(u32, Vec<u64>)> = Vec::new();
        let mut running: Vec<Job> = Vec::new();
        let drain = [(9, 0), (6, 0)].into_iter().cycle().take(100);
        for (step, which) in steps.into_iter().chain(drain) {
            match step {
                0..6 => {
                    let (key, entries) = (KEY + which as u32 % 2, &mut unfinished[which]);
                    entries.push(pool.world.sequence);
                    pool.publish_chunk(key, entries[0], entries.len() as u32 - 1, 3);
                    if entries.len() == 3 {
                        open.push((key, std::mem::take(entries)));
                    }
                }
                6..9 => {
                    let Some(job) = pool.take() else { continue };
                    let at = open.iter().position(|it| it.1 == job.entries());
                    let at = at.unwrap_or_else(|| panic!("{:?} is no open message", job.entries()));
                    prop_assert!(!is_keyed || open[..at].iter().all(|it| it.0 != open[at].0));
                    prop_assert!(running.iter().all(|it| it.positions != job.positions));
                    running.push(job);
                }
                9..13 if !running.is_empty() => {
                    let job = running.remove(which % running.len());
                    open.retain(|it| step > 10 || it.1 != job.entries());
                    match step {
                        9 => pool.ack(&job),
                        10 => prop_assert_eq!(pool.cancel(job.positions[which % 3]), Cancellation::MayHaveStarted),
                        11 => pool.apply(&job, DeliveryOp::Nack),
                        _ => pool.apply(&job, DeliveryOp::Release),
                    }
                }
                13 => {
                    pool.world.pass_ns(2 * TIMEOUT_NS);
                    running.clear();
                }
                14 => {
                    for dispatch_paused in [true, false] {
                        pool.world.policy(Policy { dispatch_paused, ..Policy::default() });
                    }
                }
                _ => {}
            }
        }
        prop_assert!(open.is_empty(), "{open:?} never ran");
        prop_assert_eq!(pool.world.stats().backlog_messages, unfinished.concat().len() as u64);
    }
}

#[test]
fn new_jobs_run_while_a_retry_is_read_from_disk() {
    static LARGE: [u8; 100_000] = [7; _];
    let mut world = World::with(Durability::Synced);
    world.attach(0);
    for _ in 0..3 {
        world.publish_with(|it| it.body = &LARGE);
        run_until_durable(&mut world);
    }
    // With one buffer, the reads of the later jobs evict the first.
    world.disk.read_buffers = Some(1);
    let mut pool = Pool::within(World::reopen(world.disk, Durability::Synced), Shared, 1);
    for entry in 0..3 {
        run_until_durable(&mut pool.world);
        let job = pool.expect(&[entry], 0);
        match entry {
            0 => pool.apply(&job, DeliveryOp::NackLater(crate::Delay(100))),
            _ => pool.ack(&job),
        }
    }
    pool.world.disk.holds_reads = true;
    pool.world.pass_ns(200_000_000);
    pool.world.pass_ns(5_000_000);
    pool.world.publish(1, 1);
    run_until_durable(&mut pool.world);
    let job = pool.take().expect("the new job");
    assert_eq!(job.offer.redeliveries, 0);
    pool.ack(&job);
    assert!(pool.take().is_none());
    let whys = whys(&mut pool.world);
    let is_awaited = matches!(
        whys[..],
        [Why::AwaitDisk {
            age_us: 5_000..,
            ..
        }]
    );
    assert!(is_awaited, "{whys:?}");

    pool.world.disk.let_go(true);
    let job = pool.expect(&[0], 1);
    pool.ack(&job);
    pool.expect_end();
}

/// Runs a backlog on disk whose keys are mixed at random, and whose last job has a key of its own. Up to
/// `jobs_per_read` run while a read is in flight. Returns the world, and the jobs that started before that last one.
fn drain_by_key(jobs: u32, keys: usize, window: u32, jobs_per_read: usize) -> (World, usize) {
    let (mut rng, mut hashes) = (Rng(1), Vec::new());
    let world = backlog(jobs, 16, |n| {
        let key = if n + 1 == jobs { keys } else { rng.index(keys) };
        hashes.push(0x1_0001 + key as u32);
        hashes[n as usize]
    });
    let mut pool = Pool::within(world, KeyShared, window);
    let (mut last, mut started) = (BTreeMap::new(), Vec::new());
    for _ in 0..2 * jobs {
        pool.world.disk.let_go_and_hold();
        for _ in 0..jobs_per_read {
            let Some(job) = pool.take() else { break };
            let entry = job.entries()[0];
            assert!(last.insert(hashes[entry as usize], entry) < Some(entry));
            pool.world.ack(pool.id, job.positions[0]);
            started.push(entry);
        }
        if started.len() == jobs as usize {
            break;
        }
    }
    pool.expect_end();
    let before_last = started.iter().position(|&it| it + 1 == u64::from(jobs));
    (pool.world, before_last.unwrap())
}

#[test]
fn fast_workers_get_the_jobs_of_many_keys_from_long_reads() {
    let (world, _) = drain_by_key(15_000, 3_000, 1_000, usize::MAX);
    let stats = world.broker.log().stats();
    println!("{} reads of {} entries", stats.reads, stats.entries_read);
    assert!(stats.reads < 500 && stats.entries_read < 22_500);
}

#[test]
fn slow_workers_get_the_jobs_of_keys_on_disk_in_turn() {
    let (keys, window) = (300, 100);
    let (_, before_last) = drain_by_key(5_000, keys, window, 1);
    println!("{before_last} jobs go first");
    assert!(before_last <= keys + 2 * window as usize);
}

/// A worker reads the watch after its take, and can be preempted in between.
#[test]
fn a_watch_outlasts_an_ack_that_finds_its_take() {
    let mut pool = Pool::open(Shared, 1);
    (0..3).for_each(|_| pool.world.publish_keyed(0, 1));
    let first = pool.expect(&[0], 0);
    pool.world.run_until_idle();
    let workers = Arc::clone(&pool.workers);
    let offers = &workers.0;
    assert_eq!(
        offers.take(&offers.current().unwrap(), 0),
        TakeOutcome::Watched
    );
    pool.ack(&first);
    pool.world.run_until_idle();
    assert!(offers.passed_watch().is_some() || offers.current().is_some());
}

#[test]
fn the_chunks_of_a_message_share_one_turn() {
    let mut pool = Pool::open(KeyShared, 1);
    pool.world.publish_keyed(0, 1);
    // More keys have a chunked message than a pool can hold incomplete.
    for key in 1..1_100 {
        (0..2).for_each(|id| pool.publish_chunk(key, key.into(), id, 2));
    }
    pool.expect(&[0], 0);
    for key in 1..1_100 {
        let job = pool.expect(&[2 * key - 1, 2 * key], 0);
        pool.ack(&job);
    }
}

#[test]
fn the_quick_acks_of_a_busy_pool_wait_for_a_timer_or_a_request() {
    let mut pool = Pool::open(Shared, 1_000);
    pool.world.broker.enable_lingering();
    (0..1_000).for_each(|_| pool.world.publish_keyed(0, 1));
    // Runs 20 jobs, and returns how many of their acks have notified the shard.
    let run = |pool: &mut Pool| {
        let mut notifications = 0;
        for job in [(); 20].map(|()| pool.take().unwrap()) {
            if pool.workers.1.get().unwrap().add(job.id.ordinal, 1) == Counted::Notify {
                pool.world.send(Event::Acked { slot: pool.id.slot });
                notifications += 1;
            }
        }
        notifications
    };
    let unacked =
        |pool: &Pool| pool.world.broker.stats().topics[0].subscriptions[0].backlog_messages;
    assert_eq!((run(&mut pool), unacked(&pool)), (2, 999));
    pool.world.pass_ns(2_000_000);
    assert_eq!(unacked(&pool), 980);
    assert!(run(&mut pool) <= 2);
    pool.world.policy_of("{}");
    assert_eq!(unacked(&pool), 960);
}

#[test]
fn all_threads_are_woken_if_the_first_ones_leave_a_burst_untaken() {
    let mut pool = Pool::open(Shared, 1_000);
    pool.workers.2.store(40, Relaxed);
    (0..40).for_each(|_| pool.world.publish_with(|_| ()));
    pool.world.run_until_idle();
    assert_eq!(pool.workers.waiting(), 40);
    pool.world.pass_ns(2_000_000);
    assert_eq!(pool.workers.waiting(), 0);
}

#[test]
fn a_retried_message_is_not_abandoned_while_newer_jobs_go_between_its_chunks() {
    let mut pool = Pool::open(Shared, 1);
    (0..3).for_each(|id| pool.publish_chunk(KEY, 7, id, 3));
    let job = pool.expect(&[0, 1, 2], 0);
    pool.apply(&job, DeliveryOp::Postpone(crate::Delay(3_600_000)));
    pool.world.pass_ns(3_599_000_000_000);
    (0..6).for_each(|_| pool.world.publish_keyed(KEY, 1));
    let mut started = Vec::new();
    for _ in 0..7 {
        pool.world.pass_ns(120_000_000_000);
        let job = pool.take().unwrap();
        started.push(job.entries());
        pool.ack(&job);
    }
    assert!(started.contains(&vec![0, 1, 2]), "{started:?}");
}
