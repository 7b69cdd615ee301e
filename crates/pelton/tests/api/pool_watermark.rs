//! A pool of a durable topic takes its jobs from the shared tail, and starts none before it is stored.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;

use pelton::Durability::{self, Synced, Written};
use pelton::consumers::{OnDrop, Select};
use pelton::simulation::Fault;
use pelton::{Delivery, Engine, Message, SharedConsumer};

use crate::common::{LONG, Wakes};
use crate::fixture::{Fixture, letters};
use crate::volume::volume;

const MS: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(30);

fn is_on_fast_path(f: &mut Fixture) -> bool {
    let metrics = f.driver.run_until(f.engine.begin_metrics()).unwrap();
    let path = metrics.fast_paths().find(|it| it.topic == "t").unwrap();
    path.send_fallback.is_none() && path.subscription("s").unwrap().receive_fallback.is_none()
}

/// Returns a pool that holds a read lease, and has no backlog.
fn leased(durability: Durability) -> (Fixture, SharedConsumer) {
    let mut f = Fixture::open(Engine::simulated(1).tail_entries(1), durability);
    let builder = f.topic.subscribe("s").on_drop(OnDrop::Keep);
    let opened = builder.ack_timeout(TIMEOUT).begin_shared();
    let mut pool = f.driver.run_until(opened).unwrap();
    for _ in 0..8 {
        f.send("w");
        f.driver.run_until(pool.recv_async()).unwrap().ack();
    }
    assert!(is_on_fast_path(&mut f));
    (f, pool)
}

/// Receives what is ready, without a turn of the shard.
fn ready(pool: &mut SharedConsumer) -> Vec<Delivery> {
    std::iter::from_fn(|| pool.try_recv().unwrap()).collect()
}

/// Leaves a receive waiting.
fn begin_wait(mut receive: Pin<&mut impl Future>, wakes: &Arc<Wakes>) {
    let waker = Waker::from(Arc::clone(wakes));
    // The first poll may only yield.
    for _ in 0..2 {
        let polled = receive.as_mut().poll(&mut Context::from_waker(&waker));
        assert!(polled.is_pending());
    }
    wakes.take();
}

#[test]
fn a_job_wakes_one_worker_when_it_is_stored_and_none_before() {
    for durability in [Synced, Written] {
        let (mut f, mut pool) = leased(durability);
        let (mut clones, wakes) = (vec![pool.clone(); 4], Arc::new(Wakes::default()));
        // The jobs fill several blocks.
        for jobs in [1, 3, 2].repeat(8) {
            let mut futures = Vec::from_iter(clones.iter_mut().map(|it| Box::pin(it.recv_async())));
            (futures.iter_mut()).for_each(|it| begin_wait(it.as_mut(), &wakes));
            (0..jobs).for_each(|_| _ = f.producer.send([0; 500]).unwrap());
            assert_eq!((ready(&mut pool).len(), wakes.take()), (0, 0));
            f.driver.run_until(f.producer.flush_async()).unwrap();
            let taken = ready(&mut pool);
            assert_eq!((taken.len(), wakes.take()), (jobs, jobs));
            taken.into_iter().for_each(Delivery::ack);
        }
        assert!(is_on_fast_path(&mut f));
    }
}

#[test]
fn a_worker_that_gives_up_wakes_no_other_for_a_job_that_is_not_stored() {
    let (mut f, mut pool) = leased(Synced);
    let (mut other, wakes) = ([pool.clone()], Arc::new(Wakes::default()));
    let mut select = Select::new();
    let mut staying = Box::pin(select.recv_async(&mut other));
    let mut leaving = Box::pin(pool.recv_async());
    begin_wait(staying.as_mut(), &wakes);
    begin_wait(leaving.as_mut(), &wakes);
    f.producer.send("a").unwrap();
    drop(leaving);
    assert_eq!(wakes.take(), 0);
    f.driver.run_until(f.producer.flush_async()).unwrap();
    assert_eq!(wakes.take(), 1);
}

#[test]
fn a_take_and_an_empty_look_do_not_notify_the_shard() {
    let (mut f, mut pool) = leased(Synced);
    let notices = [(); 10].map(|()| {
        f.send("a");
        while f.driver.run_once().items > 0 {}
        let taken = ready(&mut pool);
        let items = f.driver.run_once().items;
        assert_eq!(letters(&taken), "a");
        taken.into_iter().for_each(Delivery::ack);
        items
    });
    assert_eq!(notices, [0; 10]);
}

#[test]
fn a_job_whose_write_has_failed_never_starts() {
    for durability in [Synced, Written] {
        let (mut f, mut pool) = leased(durability);
        f.send("a");
        f.world.fault(Fault::Write);
        let late = f.producer.send("b").unwrap();
        assert_eq!(letters(&ready(&mut pool)), "a");
        assert!(f.driver.run_until(late).is_err());
        for _ in 0..4 {
            assert!(!matches!(pool.try_recv(), Ok(Some(_))));
            f.run_briefly();
        }
    }
}

#[test]
fn a_job_of_the_lease_times_out_on_time() {
    let (mut f, mut pool) = leased(Synced);
    f.send("a");
    assert_eq!(letters(&ready(&mut pool)), "a");
    f.driver.run_for(TIMEOUT - MS);
    assert!(ready(&mut pool).is_empty());
    f.driver.run_for(102 * MS);
    assert_eq!(letters(&ready(&mut pool)), "a");
}

#[test]
fn a_batch_ends_the_lease_and_keeps_its_place() {
    let (mut f, mut pool) = leased(Synced);
    f.producer.send("a").unwrap();
    f.producer.send_batch(["b", "c"]).unwrap();
    f.send("d");
    let mut all = ready(&mut pool);
    f.run_briefly();
    all.extend(ready(&mut pool));
    assert_eq!(letters(&all), "abcd");
}

#[test]
fn threads_get_every_job_of_a_stream_once() {
    for (durability, workers) in [(Synced, 4), (Written, 4), (Synced, 32)] {
        let dir = tempfile::tempdir().unwrap();
        // A small cache has to evict blocks, and to end the lease of workers that lag.
        let engine = Engine::builder(dir.path()).tail_bytes(1 << 20);
        let (engine, total) = (engine.open().unwrap(), volume(20_000, 500_000));
        let topic = engine.topic("t").durability(durability).open().unwrap();
        let pool = topic.subscribe("s").open_shared().unwrap();
        let runs = Vec::from_iter((0..total).map(|_| AtomicU8::new(0)));
        let work = |mut worker: SharedConsumer| {
            while let Ok(job) = worker.recv_message_timeout(LONG) {
                let job = job.expect("a job wakes a worker");
                let number = u32::from_le_bytes(job.payload().try_into().unwrap());
                runs[number as usize].fetch_add(1, Ordering::Relaxed);
                job.ack();
            }
        };
        std::thread::scope(|scope| {
            for worker in vec![pool; workers] {
                scope.spawn(|| work(worker));
            }
            let sender = topic.sender().open().unwrap();
            for number in (0..total).map(u32::to_le_bytes) {
                sender.send(Message::new(&number).id(&number)).unwrap();
            }
            sender.flush().unwrap();
            topic.terminate().unwrap();
        });
        assert!(runs.iter().all(|it| it.load(Ordering::Relaxed) == 1));
    }
}
