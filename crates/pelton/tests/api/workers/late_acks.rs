//! Jobs whose ack waits for receipts.

use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Waker};

use pelton::{Engine, Sender};

use super::*;
use crate::snapshot::Stats;

/// The limit on memory topics. The first job sends twice as much to the topic "out", so the last of
/// its receipts waits until that is drained.
const BACKLOG_BYTES: u64 = 1 << 20;
const OUTPUTS: usize = 40;
static OUTPUT: [u8; 50_000] = [0; _];

struct Scene {
    it: Fixture,
    output: Topic,
    sender: Sender,
    starts: Rc<RefCell<String>>,
}

impl Scene {
    fn new() -> Scene {
        let world = Engine::simulated(1).memory_backlog_bytes(BACKLOG_BYTES);
        let mut it = Fixture::open(world, Synced);
        let output = it.engine.topic("out").durability(Memory).begin();
        let output = it.driver.run_until(output).unwrap();
        let subscription = output.begin_create_subscription("s", InitialPosition::Earliest);
        it.driver.run_until(subscription).unwrap();
        Scene {
            sender: it.driver.run_until(output.sender().begin()).unwrap(),
            it,
            output,
            starts: Rc::default(),
        }
    }

    /// Returns workers that note the start of each job.
    fn run<S: Future>(
        &mut self,
        workers: Workers,
        stop: S,
        are_follow_ups: bool,
    ) -> impl Future<Output = Result<Report, WorkersError>> + use<S> {
        let (sender, starts) = (self.sender.clone(), Rc::clone(&self.starts));
        workers.run_async(stop, move |job| {
            starts.borrow_mut().push(letter(&job));
            let (sender, is_first) = (sender.clone(), starts.borrow().len() == 1);
            async move {
                for _ in (0..OUTPUTS).filter(|_| is_first) {
                    job.ack_after(match are_follow_ups {
                        true => job.send_follow_up_async(&sender, &OUTPUT).await?,
                        false => sender.send_async(&OUTPUT).await?,
                    });
                }
                OK
            }
        })
    }

    /// Polls workers for half a second. Returns their report if they have stopped.
    fn poll<T>(&mut self, mut running: Pin<&mut impl Future<Output = T>>) -> Option<T> {
        (0..10).find_map(|_| {
            self.it.run_briefly();
            match (running.as_mut()).poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(report) => Some(report),
                Poll::Pending => None,
            }
        })
    }

    fn drain_output(&mut self) {
        let driver = &mut self.it.driver;
        let mut consumer = driver
            .run_until(self.output.subscribe("s").begin())
            .unwrap();
        (0..OUTPUTS).for_each(|_| driver.run_until(consumer.recv_async()).unwrap().ack());
    }

    /// Returns the jobs that have started, and the number of unacked entries.
    fn progress(&mut self) -> (String, u64) {
        (
            self.starts.borrow().clone(),
            self.it.stats().backlog_entries,
        )
    }
}

#[test]
fn the_only_worker_goes_on_while_an_ack_and_a_stop_wait_for_follow_ups() {
    for (is_keyed, early, waiting) in [(false, "aabc", 1), (true, "abc", 2)] {
        let (mut scene, stop) = (Scene::new(), Stop::new());
        let workers = (scene.it).workers(|it| if is_keyed { it.by_key() } else { it });
        scene.it.send("aabc");
        let mut running = pin!(scene.run(workers, stop.clone(), true));
        assert!(scene.poll(running.as_mut()).is_none());
        assert_eq!(scene.progress(), (early.into(), waiting));

        stop.stop();
        assert!(scene.poll(running.as_mut()).is_none());
        scene.drain_output();
        let report = scene.poll(running).unwrap().unwrap();
        assert_eq!(counts(&report), (early.len() as u64, 0, 0));
        let backlog = scene.it.after_power_cut().stats().backlog_entries;
        assert_eq!(backlog, waiting - 1);
    }
}

#[test]
fn a_refused_follow_up_fails_the_attempt() {
    let (mut scene, stop) = (Scene::new(), Stop::new());
    let workers = scene.it.workers(|it| it.attempts(1));
    scene.it.send("ab");
    let mut running = pin!(scene.run(workers, stop.clone(), true));
    assert!(scene.poll(running.as_mut()).is_none());
    let access = pelton::producers::ProducerAccess::ExclusiveWithFencing;
    let fencing = scene.output.producer().access(access).begin();
    scene.it.driver.run_until(fencing).unwrap();
    stop.stop();
    assert_eq!(counts(&scene.poll(running).unwrap().unwrap()), (1, 1, 0));
    let error = pelton::error::ReceiptError::Fenced;
    assert_eq!(scene.it.last_errors(), [format!("a: {error}")]);
}

#[test]
fn a_job_times_out_while_its_ack_waits() {
    let mut scene = Scene::new();
    let workers = scene.it.workers(|it| it.timeout(SECOND));
    scene.it.send("ab");
    let mut running = pin!(scene.run(workers, pending::<()>(), true));
    (0..8).for_each(|_| assert!(scene.poll(running.as_mut()).is_none()));
    assert_eq!(scene.progress(), ("aba".into(), 0));
}

#[test]
fn a_job_whose_follow_up_outlasts_the_grace_period_is_unfinished() {
    let mut scene = Scene::new();
    let workers = scene.it.workers(|it| it.grace_period(SECOND));
    let (position, stop) = (scene.it.send("ab")[0], scene.it.world.sleep(SECOND));
    let running = scene.run(workers, stop, true);
    let report = scene.it.driver.run_until(running).unwrap();
    assert_eq!(counts(&report), (1, 0, 1));
    assert_eq!(report.unfinished[0].position, position);
    scene.drain_output();
    assert_eq!(scene.progress(), ("ab".into(), 1));
}

#[test]
fn a_shutdown_ends_the_wait_of_an_ack_and_keeps_its_job() {
    let mut scene = Scene::new();
    let workers = scene.it.workers(|it| it);
    scene.it.send("ab");
    let mut running = pin!(scene.run(workers, pending::<()>(), true));
    assert!(scene.poll(running.as_mut()).is_none());
    scene.it.driver.shutdown(60 * SECOND).unwrap();
    block_on(running).unwrap_err();
    assert_eq!(scene.it.after_kill().stats().backlog_entries, 1);
}

#[test]
fn the_worker_waits_for_plain_sends_and_within_a_keyed_batch() {
    for is_batch in [false, true] {
        let mut scene = Scene::new();
        let workers = scene.it.workers(WorkersBuilder::by_key);
        match is_batch {
            true => _ = scene.it.send_batch("ab"),
            false => _ = scene.it.send("ab"),
        }
        let mut running = pin!(scene.run(workers, pending::<()>(), is_batch));
        assert!(scene.poll(running.as_mut()).is_none());
        assert_eq!(scene.progress().0, "a");
        scene.drain_output();
        assert!(scene.poll(running).is_none());
        assert_eq!(scene.progress(), ("ab".into(), 0));
    }
}

#[test]
fn an_ack_does_not_wait_for_the_job_that_its_thread_runs_next() {
    let engine = Engine::in_memory().memory_backlog_bytes(BACKLOG_BYTES);
    let engine = engine.open().unwrap();
    let [jobs, output] = ["t", "out"].map(|it| engine.topic(it).open().unwrap());
    let mut consumer = output.subscribe("s").open().unwrap();
    let (workers, sender) = (
        jobs.workers("s").open().unwrap(),
        output.sender().open().unwrap(),
    );
    send(&jobs, "ab");
    let (stop, second_job) = (Stop::new(), Arc::new(Barrier::new(2)));
    let (signal, in_job) = (stop.clone(), Arc::clone(&second_job));
    let work = move |job: &Job| {
        if letter(job) == 'b' {
            _ = (in_job.wait(), in_job.wait());
            return OK;
        }
        for _ in 0..OUTPUTS {
            job.ack_after(job.send_follow_up(&sender, OUTPUT)?);
        }
        OK
    };
    let running = thread::spawn(|| workers.run(signal, work));
    second_job.wait();
    let backlog = || stats_of(&engine, "t", "s").backlog_entries;
    assert_eq!(backlog(), 2);
    crate::common::receive(&mut consumer, OUTPUTS);
    until("the first job is acked", || backlog() == 1);
    second_job.wait();
    stop.stop();
    assert_eq!(counts(&running.join().unwrap().unwrap()), (2, 0, 0));
}

#[test]
fn a_thread_fails_the_job_whose_plain_send_is_refused() {
    let engine = memory();
    let [jobs, output] = ["t", "out"].map(|it| engine.topic(it).open().unwrap());
    (output.update_policy(|it| it.delayed_delivery_max_delay_in_millis = 1)).unwrap();
    let (workers, sender) = (
        jobs.workers("s").attempts(1),
        output.sender().open().unwrap(),
    );
    let workers = workers.open().unwrap();
    send(&jobs, "ab");
    jobs.terminate().unwrap();
    let report = workers.run(Stop::new(), move |job| {
        let delay = 600 * SECOND * u32::from(letter(job) == 'a');
        job.ack_after(sender.send(Message::from("x").deliver_after(delay))?);
        OK
    });
    assert_eq!(counts(&report.unwrap()), (1, 1, 0));
}

/// Forwards each job with `sender`, and passes the receipt to `ack_after` if `is_explicit`.
async fn forward(job: &Job, sender: &Sender, is_explicit: bool) -> Result<(), JobError> {
    let receipt = sender.send_async(job.payload()).await?;
    if is_explicit {
        job.ack_after(receipt);
    }
    OK
}

#[test]
fn one_worker_forwards_many_jobs_for_each_sync_and_a_power_cut_loses_none() {
    for (durability, is_explicit) in [
        (Synced, true),
        (Synced, false),
        (pelton::Durability::Written, true),
    ] {
        let mut f = Fixture::new(Synced);
        let (output, sender) = f.destination("out", durability);
        let workers = f.workers(|it| it);
        f.send(&"j".repeat(50));
        let (starts, stop) = (Cell::new(0), Stop::new());
        let running = workers.run_async(stop.clone(), async |job| {
            starts.set(starts.get() + 1);
            forward(&job, &sender, is_explicit).await
        });
        let mut running = Box::pin(running);
        // The engine takes no turn between these polls, so no send has its receipt.
        f.run_briefly();
        for _ in 0..50 {
            assert!(
                (running
                    .as_mut()
                    .poll(&mut Context::from_waker(Waker::noop())))
                .is_pending()
            );
        }
        assert_eq!(starts.get(), 50, "{durability:?} {is_explicit}");
        stop.stop();
        assert_eq!(counts(&f.driver.run_until(running).unwrap()), (50, 0, 0));

        let mut f = f.after_power_cut();
        let stats = f.driver.run_until(f.engine.begin_stats()).unwrap();
        let backlog = |topic| stats.subscription(topic, "s").unwrap().backlog_entries;
        assert_eq!([backlog("t"), backlog(output.name())], [0, 50]);
    }
}

#[test]
fn a_quota_holds_back_the_workers_that_forward_to_its_topic() {
    for is_explicit in [false, true] {
        let mut f = Fixture::new(Synced);
        let (output, sender) = f.destination("out", Synced);
        let quota = output.update_policy_async(|it| it.backlog_quota.limit_size = 1);
        f.driver.run_until(quota).unwrap();
        let workers = f.workers(|it| it);
        f.send(&"j".repeat(20));
        f.driver.run_until(f.topic.begin_terminate()).unwrap();
        let (starts, world) = (Cell::new(0), &f.world);
        let mut running = pin!(workers.run_async(pending::<()>(), async |job| {
            starts.set(starts.get() + 1);
            world.sleep(SECOND).await;
            forward(&job, &sender, is_explicit).await
        }));
        let mut minute = pin!(world.sleep(60 * SECOND));
        f.driver.run_until(poll_fn(|context| {
            assert!(running.as_mut().poll(context).is_pending());
            minute.as_mut().poll(context)
        }));
        assert!(starts.get() <= 4, "{starts:?}");

        let lifted = output.update_policy_async(|it| it.backlog_quota.limit_size = -1);
        f.driver.run_until(lifted).unwrap();
        assert_eq!(counts(&f.driver.run_until(running).unwrap()), (20, 0, 0));
    }
}

#[test]
fn an_ack_does_not_depend_on_other_workers_whose_send_came_before() {
    let mut f = Fixture::new(Synced);
    let (_, sender) = f.destination("out", Synced);
    let other = f
        .driver
        .run_until(f.topic.workers("other").begin())
        .unwrap();
    let workers = [other, f.workers(|it| it)];
    f.send("j");
    f.driver.run_until(f.topic.begin_terminate()).unwrap();
    f.run_briefly();
    let starts = Cell::new(0);
    let [dropped, kept] = workers.map(|it| {
        let mut running = Box::pin(it.run_async(pending::<()>(), async |job| {
            starts.set(starts.get() + 1);
            forward(&job, &sender, false).await
        }));
        assert!(
            (running
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop())))
            .is_pending()
        );
        running
    });
    assert_eq!(starts.get(), 2);
    drop(dropped);
    assert_eq!(counts(&f.driver.run_until(kept).unwrap()), (1, 0, 0));
}
