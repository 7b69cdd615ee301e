//! The guarantees of pools, one at a time.

use std::pin::{Pin, pin};
use std::sync::{Arc, Barrier};
use std::task::{Context, Waker};
use std::time::Duration;

use pelton::SubscriptionKind::{Exclusive, KeyShared, Shared};
use pelton::consumers::{OnDrop, Select, Selectable};
use pelton::diagnostics::Why;
use pelton::policy::DispatchRate;
use pelton::{
    Cancellation, Delivery, Durability, InitialPosition, Message, Position, RecvError,
    SharedConsumer, SubscribeBuilder,
};
use pelton_shard::broker::update;

use crate::common::{LONG, Wakes, memory};
use crate::first_message::FirstMessage;
use crate::fixture::{Fixture, letters};

const SECOND: Duration = Duration::from_secs(1);

type Options = fn(SubscribeBuilder) -> SubscribeBuilder;

fn open(f: &mut Fixture, with: Options) -> SharedConsumer {
    let builder = with(f.topic.subscribe("s").on_drop(OnDrop::Keep));
    f.driver.run_until(builder.begin_shared()).unwrap()
}

fn start(with: Options) -> (Fixture, SharedConsumer) {
    let mut f = Fixture::new(Durability::Memory);
    let pool = open(&mut f, with);
    (f, pool)
}

fn send(f: &mut Fixture, message: Message<'_>) -> Position {
    let position = f
        .driver
        .run_until(f.producer.send_message(message).unwrap());
    f.run_briefly();
    position.unwrap()
}

/// Receives what is on offer, without a turn of the shard.
fn offered(pool: &mut SharedConsumer) -> Vec<Delivery> {
    std::iter::from_fn(|| pool.try_recv().unwrap()).collect()
}

fn take(f: &mut Fixture, pool: &mut SharedConsumer) -> Vec<Delivery> {
    f.run_briefly();
    offered(pool)
}

fn next(f: &mut Fixture, pool: &mut SharedConsumer) -> Delivery {
    f.run_briefly();
    pool.try_recv().unwrap().unwrap()
}

fn whys(f: &mut Fixture) -> Vec<Why> {
    let all = f.driver.run_until(f.engine.begin_explain()).unwrap();
    all[0].reasons.iter().map(|it| it.why.clone()).collect()
}

#[test]
fn threads_get_every_job_once_with_any_window() {
    for (window, kind) in [
        (1, Shared),
        (7, KeyShared),
        (1_000, Shared),
        (50_000, KeyShared),
    ] {
        let engine = memory();
        let topic = engine.topic("t").open().unwrap();
        let pool = topic
            .subscribe("s")
            .kind(kind)
            .window(window)
            .open_shared()
            .unwrap();
        let mut all: Vec<u32> = std::thread::scope(|scope| {
            let work = |mut worker: SharedConsumer| {
                Vec::from_iter(std::iter::from_fn(|| {
                    let job = worker.recv_message_timeout(LONG).ok()?.unwrap();
                    let number = u32::from_le_bytes(job.payload().try_into().unwrap());
                    job.ack();
                    Some(number)
                }))
            };
            let workers = Vec::from_iter(
                vec![pool; 40]
                    .into_iter()
                    .map(|it| scope.spawn(move || work(it))),
            );
            let mut producer = topic.producer().open().unwrap();
            for number in (0..2_000).map(u32::to_le_bytes) {
                producer
                    .send_message(Message::new(&number).key(&number[..1]))
                    .unwrap();
            }
            producer.flush().unwrap();
            topic.terminate().unwrap();
            workers
                .into_iter()
                .flat_map(|it| it.join().unwrap())
                .collect()
        });
        all.sort_unstable();
        assert_eq!(all, Vec::from_iter(0..2_000));
    }
}

/// No job ends before all of its round have started, so a worker that misses its wake-up stops the test.
#[test]
fn every_job_of_a_round_wakes_a_thread() {
    const WORKERS: usize = 3;
    let engine = pelton::Engine::in_memory()
        .waiting(pelton::threading::Idle::Park)
        .open()
        .unwrap();
    let topic = engine.topic("t").open().unwrap();
    let pool = topic.subscribe("s").open_shared().unwrap();
    let round = &Barrier::new(2 * WORKERS);
    std::thread::scope(|scope| {
        for mut worker in vec![pool; WORKERS] {
            let mut producer = topic.producer().open().unwrap();
            scope.spawn(move || {
                for size in 0..2_000 {
                    producer.send(vec![0; size % 700]).unwrap();
                    round.wait();
                }
            });
            scope.spawn(move || {
                for index in 0..2_000 {
                    // This ends the lease, so that wake-ups also race with the changes to and from offers.
                    if index % 300 == 299 {
                        worker.recv().unwrap().release();
                    }
                    worker.recv().unwrap().ack();
                    round.wait();
                }
            });
        }
    });
}

#[test]
fn a_job_wakes_one_waiter_and_a_dropped_future_passes_that_on() {
    let (mut f, pool) = start(|it| it);
    let mut clones = vec![pool; 3];
    clones.rotate_right(1);
    let wakes: [Arc<Wakes>; 3] = Default::default();
    let mut futures = Vec::from_iter(clones.iter_mut().map(|it| Box::pin(it.recv_async())));
    for (future, wakes) in futures.iter_mut().zip(&wakes) {
        let waker = Waker::from(Arc::clone(wakes));
        assert!(
            future
                .as_mut()
                .poll(&mut Context::from_waker(&waker))
                .is_pending()
        );
    }
    // This ends before the shard looks whether the job has been taken.
    let mut send = |payload: &str| {
        f.send(payload);
        f.driver.run_for(Duration::from_micros(200));
    };
    send("a");
    assert_eq!(wakes.each_ref().map(|it| it.take()), [1, 0, 0]);
    drop(futures.remove(0));
    assert_eq!(wakes.each_ref().map(|it| it.take()), [0, 1, 0]);
    // The second is not polled, and must not hold up the next job.
    send("b");
    assert_eq!(wakes.each_ref().map(|it| it.take()), [0, 0, 1]);
}

#[test]
fn futures_that_are_not_polled_keep_no_job_from_a_free_worker() {
    let synced = || {
        let mut f = Fixture::new(Durability::Synced);
        let pool = open(&mut f, |it| it);
        (f, pool)
    };
    for (mut f, pool) in [synced(), start(|it| it), leased(|it| it)] {
        let (mut clones, clock) = (vec![pool; 4], f.engine.clock().clone());
        // The lowest seat is woken first.
        clones.rotate_right(1);
        let [first, second, third, free] = &mut clones[..] else {
            unreachable!()
        };
        let (mut select, mut selected) = (Select::new(), [third]);
        for _ in 0..5 {
            let mut away: [Pin<Box<dyn Future<Output = ()>>>; 3] = [
                Box::pin(async { drop(first.recv_message_async().await) }),
                Box::pin(async { drop(second.recv_async().await) }),
                Box::pin(async { drop(select.recv_async(&mut selected).await) }),
            ];
            let mut job = pin!(free.recv_message_async());
            let unheard = &mut Context::from_waker(Waker::noop());
            let wakes = Arc::new(Wakes::default());
            let waker = Waker::from(Arc::clone(&wakes));
            // A first poll may only yield.
            for _ in 0..2 {
                assert!((away.iter_mut()).all(|it| it.as_mut().poll(unheard).is_pending()));
                assert!((job.as_mut().poll(&mut Context::from_waker(&waker))).is_pending());
            }
            wakes.take();
            f.send("a");
            let sent_ns = clock.now_ns();
            while wakes.take() == 0 {
                assert!(clock.now_ns() - sent_ns < 2_500_000, "the job waits");
                f.driver.run_for(Duration::from_micros(100));
            }
            f.driver.run_until(job).unwrap().ack();
            drop(away);
            f.driver.run_for(SECOND);
        }
    }
}

#[test]
fn only_a_received_job_may_have_started() {
    let (mut f, mut pool) = start(|it| it);
    let at = f.send("abcd");
    let _running = next(&mut f, &mut pool);
    let results = [0, 2].map(|it| {
        f.driver
            .run_until(f.topic.begin_cancel("s", at[it]))
            .unwrap()
    });
    assert_eq!(
        results,
        [Cancellation::MayHaveStarted, Cancellation::Cancelled]
    );
    assert_eq!(letters(&offered(&mut pool)), "bd");
}

#[test]
fn a_pause_and_a_seek_apply_to_jobs_that_are_on_offer() {
    let (mut f, mut pool) = start(|it| it);
    f.send("abc");
    let old = next(&mut f, &mut pool);
    f.driver
        .run_until(f.topic.begin_set_paused("s", true))
        .unwrap();
    assert!(offered(&mut pool).is_empty());
    f.driver
        .run_until(f.topic.begin_set_paused("s", false))
        .unwrap();
    assert_eq!(next(&mut f, &mut pool).payload(), b"b");
    f.driver
        .run_until(pool.begin_seek(InitialPosition::Earliest))
        .unwrap();
    old.ack();
    let again = take(&mut f, &mut pool);
    assert_eq!(
        (letters(&again), f.stats().backlog_messages),
        ("abc".into(), 3)
    );
    again.into_iter().for_each(Delivery::ack);
    assert_eq!(f.stats().backlog_messages, 0);
}

#[test]
fn a_job_does_not_start_after_its_deadline() {
    let (mut f, mut pool) = start(|it| it);
    let deadline_ms = f.engine.clock().wall_ms() + 500;
    send(&mut f, Message::from("a").deadline_ms(deadline_ms));
    f.send("b");
    f.driver.run_for(SECOND);
    assert_eq!(letters(&offered(&mut pool)), "b");
    assert_eq!(f.stats().backlog_messages, 1);
}

#[test]
fn a_rate_limits_what_is_on_offer() {
    for rate in [
        DispatchRate::messages_per_second(100),
        DispatchRate::bytes_per_second(100),
    ] {
        let (mut f, mut pool) = start(|it| it);
        f.send(&"a".repeat(50));
        f.run_briefly();
        f.set_policy(&update!(pelton::Policy {
            subscription_dispatch_rate: rate,
            ..Default::default()
        }));
        for _ in 0..3 {
            f.driver.run_for(5 * SECOND);
            assert_eq!(
                offered(&mut pool).len(),
                if rate.messages > 0 { 2 } else { 1 }
            );
        }
    }
}

#[test]
fn a_timeout_runs_from_the_receive_and_a_stale_nack_changes_nothing() {
    let (mut f, mut hung) = start(|it| it.ack_timeout(SECOND));
    let mut other = hung.clone();
    f.send("a");
    f.driver.run_for(10 * SECOND);
    let first = next(&mut f, &mut hung);
    assert_eq!(first.redelivery_count(), 0);
    first.extend_ack_timeout(Duration::from_millis(1));
    f.driver.run_for(Duration::from_millis(999));
    assert!(offered(&mut other).is_empty());
    f.driver.run_for(Duration::from_millis(102));
    assert_eq!(offered(&mut other)[0].redelivery_count(), 1);
    first.nack();
    assert!(take(&mut f, &mut other).is_empty());
    assert!(
        whys(&mut f)
            .iter()
            .any(|it| matches!(it, Why::WorkersHung { workers: 1, .. }))
    );
}

#[test]
fn a_late_ack_keeps_the_retry_from_starting() {
    let (mut f, mut pool) = start(|it| it.ack_timeout(SECOND));
    f.send("a");
    let slow = next(&mut f, &mut pool);
    f.driver.run_for(2 * SECOND);
    slow.ack();
    assert!(take(&mut f, &mut pool).is_empty());
}

#[test]
fn each_job_of_a_batch_gets_the_whole_timeout() {
    let (mut f, mut pool) = start(|it| it.ack_timeout(SECOND));
    f.send_batch("abcd");
    f.run_briefly();
    for _ in 0..4 {
        let job = pool.try_recv_message().unwrap().unwrap();
        assert_eq!(job.redelivery_count(), 0);
        f.driver.run_for(Duration::from_millis(900));
        job.ack();
    }
}

#[test]
fn the_rest_of_a_batch_that_has_timed_out_runs_once() {
    let (mut f, mut slow) = start(|it| it.ack_timeout(SECOND));
    f.send_batch("abc");
    f.run_briefly();
    slow.try_recv_message().unwrap().unwrap().ack();
    f.driver.run_for(2 * SECOND);
    assert_eq!(letters(&offered(&mut slow.clone())), "bc");
    assert!(slow.try_recv_message().unwrap().is_none());
}

#[test]
fn the_rest_of_a_dropped_clones_batch_goes_to_another_without_an_attempt() {
    let options: [Options; 2] = [|it| it, |it| it.on_drop(OnDrop::Nack)];
    for with in options {
        let (mut f, mut pool) = start(with);
        f.limit_attempts(1, 0);
        f.send_batch("abc");
        f.run_briefly();
        pool.clone().try_recv_message().unwrap().unwrap().ack();
        assert_eq!(letters(&take(&mut f, &mut pool)), "bc");
    }
}

#[test]
fn a_pool_that_takes_nothing_loses_its_offers_to_another_consumer() {
    let (mut f, _stalled) = start(|it| it.ack_timeout(SECOND));
    f.send("ab");
    let mut other = f.join(Shared, |it| it);
    f.driver.run_for(2 * SECOND);
    assert_eq!(f.read(&mut other), "ab");
}

#[test]
fn a_key_waits_for_its_retry_and_other_jobs_do_not() {
    let (mut f, mut pool) = start(|it| it.kind(KeyShared).redelivery_backoff(SECOND, SECOND));
    f.limit_attempts(2, 0);
    let at = ["1", "2", "3"].map(|it| send(&mut f, Message::from(it).key(b"k")));
    f.send("x");
    send(&mut f, "y".into());
    let mut running = take(&mut f, &mut pool);
    assert_eq!(letters(&running), "1xy");
    for expected in ["1", "2", "2", "3"] {
        let first = at[usize::from(running[0].payload()[0] - b'1')];
        assert!(
            whys(&mut f)
                .iter()
                .any(|it| matches!(it, Why::KeyBusy { position, .. } if *position == Some(first)))
        );
        running.remove(0).nack();
        f.driver.run_for(SECOND);
        running = take(&mut f, &mut pool);
        assert_eq!(letters(&running), expected);
    }
    assert_eq!(f.dead_letters(), "12");
}

#[test]
fn the_rest_of_a_keyed_batch_waits_for_a_retry() {
    let (mut f, mut pool) = start(|it| it.kind(KeyShared));
    f.send_batch("abc");
    f.run_briefly();
    pool.try_recv_message().unwrap().unwrap().ack();
    pool.try_recv_message().unwrap().unwrap().nack();
    assert!(pool.try_recv_message().unwrap().is_none());
    assert_eq!(letters(&take(&mut f, &mut pool)), "bc");
}

/// Returns a pool that holds a read lease, and has no backlog.
fn leased(with: Options) -> (Fixture, SharedConsumer) {
    let (mut f, mut pool) = start(with);
    for _ in 0..3 {
        f.send("w");
        next(&mut f, &mut pool).ack();
    }
    f.driver.run_for(10 * SECOND);
    (f, pool)
}

#[test]
fn under_a_lease_each_send_wakes_one_worker_without_the_shard() {
    let (mut f, pool) = leased(|it| it);
    let (mut clones, wakes) = (vec![pool; 10], Arc::new(Wakes::default()));
    let waker = Waker::from(Arc::clone(&wakes));
    // The jobs fill several blocks.
    for _ in 0..10 {
        let mut futures = Vec::from_iter(clones.iter_mut().map(|it| Box::pin(it.recv_async())));
        for future in futures.iter_mut().rev() {
            // The first poll may only yield.
            for _ in 0..2 {
                assert!(
                    future
                        .as_mut()
                        .poll(&mut Context::from_waker(&waker))
                        .is_pending()
                );
            }
        }
        wakes.take();
        for _ in 0..9 {
            f.producer.send([0; 100]).unwrap();
            assert_eq!(wakes.take(), 1);
        }
        drop(futures);
        clones[..9]
            .iter_mut()
            .for_each(|it| it.try_recv().unwrap().unwrap().ack());
        f.run_briefly();
    }
}

/// Futures stand in for threads that are woken and then preempted.
#[test]
fn a_burst_wakes_a_thread_for_each_cpu_and_the_others_if_those_stall() {
    let (mut f, mut pool) = leased(|it| it);
    // One blocking receive makes it a pool of threads.
    std::thread::scope(|scope| {
        scope.spawn(|| {
            assert!(
                pool.recv_timeout(Duration::from_millis(1))
                    .unwrap()
                    .is_none()
            )
        });
    });
    let send_burst = |f: &mut Fixture| {
        (0..40).for_each(|_| _ = f.producer.send("a").unwrap());
        f.driver.run_for(Duration::from_micros(200));
    };
    // This ends the lease, under which each job would wake a worker.
    f.send_batch("ab");
    for _ in 0..3 {
        send_burst(&mut f);
        take(&mut f, &mut pool).into_iter().for_each(Delivery::ack);
    }
    f.driver.run_for(Duration::from_millis(3));

    let (mut clones, wakes) = (vec![pool; 40], Arc::new(Wakes::default()));
    let waker = Waker::from(Arc::clone(&wakes));
    let mut futures = Vec::from_iter(clones.iter_mut().map(|it| Box::pin(it.recv_async())));
    for future in &mut futures {
        // The first poll may only yield.
        for _ in 0..2 {
            assert!((future.as_mut().poll(&mut Context::from_waker(&waker))).is_pending());
        }
    }
    wakes.take();
    send_burst(&mut f);
    let first = wakes.take();
    assert_eq!(first, pelton_shard::parallelism().clamp(2, 40));
    f.driver.run_for(Duration::from_millis(2));
    assert_eq!(first + wakes.take(), 40);
}

#[test]
fn a_job_of_an_idle_lease_times_out_on_time() {
    let (mut f, mut pool) = leased(|it| it.ack_timeout(SECOND));
    f.producer.send("a").unwrap();
    f.driver.run_for(Duration::from_millis(10));
    assert_eq!(letters(&offered(&mut pool)), "a");
    f.driver.run_for(Duration::from_millis(999));
    assert!(offered(&mut pool).is_empty());
    f.driver.run_for(Duration::from_millis(102));
    assert_eq!(letters(&offered(&mut pool)), "a");
}

#[test]
fn a_batch_ends_a_lease_and_keeps_its_place() {
    let (mut f, mut pool) = leased(|it| it);
    f.producer.send("a").unwrap();
    f.producer.send_batch(["b", "c"]).unwrap();
    f.producer.send("d").unwrap();
    assert_eq!(letters(&offered(&mut pool)), "a");
    assert_eq!(letters(&take(&mut f, &mut pool)), "bcd");
}

#[test]
fn a_stop_leaves_running_jobs_to_finish_and_the_others_without_an_attempt() {
    let (mut f, mut pool) = start(|it| it);
    f.limit_attempts(1, 0);
    f.send("abc");
    let running = next(&mut f, &mut pool);
    assert!(matches!(
        f.why(),
        Why::WorkersBusy {
            offered: 2,
            running: 1,
            ..
        }
    ));
    pool.clone().stop();
    assert!(matches!(pool.try_recv(), Err(RecvError::Closed { .. })));
    running.ack();
    assert_eq!(f.stats().unacked_messages, 0);
    drop((open(&mut f, |it| it), pool));
    let mut pool = open(&mut f, |it| it);
    assert_eq!(letters(&take(&mut f, &mut pool)), "bc");
}

#[test]
fn no_job_starts_after_a_shutdown() {
    let (mut f, mut pool) = start(|it| it);
    f.send("abc");
    next(&mut f, &mut pool).ack();
    f.driver.shutdown(LONG).unwrap();
    assert!(matches!(pool.recv(), Err(RecvError::Closed { .. })));
}

#[test]
fn a_lossy_pool_reports_what_it_has_missed() {
    let (mut f, mut pool) = start(|it| it.keep_newest(2));
    f.send("abcde");
    let mut all = take(&mut f, &mut pool);
    all.extend(take(&mut f, &mut pool));
    assert_eq!(
        (letters(&all), all.iter().map(Delivery::missed).sum()),
        ("de".into(), 3)
    );
}

#[test]
fn options_that_a_pool_cannot_honour_are_refused() {
    let cases: [(Durability, Options, &str); 4] = [
        (
            Durability::Memory,
            |it| it.kind(Exclusive),
            "Shared or KeyShared",
        ),
        (
            Durability::Memory,
            |it| it.manual_permits(),
            "manual_permits",
        ),
        (
            Durability::Memory,
            |it| it.allow_out_of_order_delivery(),
            "out_of_order",
        ),
        (Durability::NonPersistent, |it| it, "non-persistent"),
    ];
    for (durability, with, cause) in cases {
        let mut f = Fixture::new(durability);
        let error = f
            .driver
            .run_until(with(f.topic.subscribe("s")).begin_shared())
            .unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
    let (mut f, pool) = start(|it| it.kind(KeyShared));
    let error = f.try_join(KeyShared, |it| it).unwrap_err();
    assert!(error.to_string().contains("pools"), "{error}");
    drop(pool);
    f.run_briefly();
    assert!(matches!(
        whys(&mut f)[..],
        [Why::NoConsumer, Why::CaughtUp { .. }]
    ));
}

#[test]
fn a_biased_select_finishes_the_backlog_of_its_first_pool() {
    let engine = memory();
    let [urgent, other] = ["urgent", "other"].map(|it| engine.topic(it).open().unwrap());
    let mut pool = urgent.subscribe("s").window(2).open_shared().unwrap();
    let mut consumer = other.subscribe("s").open().unwrap();
    for topic in [other, urgent] {
        let mut producer = topic.producer().open().unwrap();
        (0..20).for_each(|_| drop(producer.send("job").unwrap()));
        producer.close().unwrap();
    }
    let mut list: [&mut dyn Selectable; 2] = [&mut pool, &mut consumer];
    for count in 0..40 {
        let (index, job) = Select::biased().recv_message(&mut list).unwrap();
        job.ack();
        assert_eq!(index, count / 20);
    }
}

#[test]
fn a_pool_follows_added_partitions() {
    let engine = memory();
    let topic = engine.topic("t").open_partitioned(1).unwrap();
    let mut pool = topic.subscribe("s").open_shared().unwrap();
    let topic = engine.topic("t").open_partitioned(3).unwrap();
    for partition in topic.partitions() {
        let at = partition
            .producer()
            .open()
            .unwrap()
            .send(partition.name())
            .unwrap()
            .wait()
            .unwrap();
        let job = pool.recv_message_timeout(LONG).unwrap().unwrap();
        assert_eq!(job.payload(), partition.name().as_bytes());
        job.ack();
        partition.terminate().unwrap();
        let error = pool.seek(InitialPosition::At(at)).unwrap_err();
        assert!(error.to_string().contains("one partition"), "{error}");
    }
    assert!(matches!(
        pool.recv_timeout(LONG),
        Err(RecvError::EndOfTopic { .. })
    ));
}
