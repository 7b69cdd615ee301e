//! Jobs whose ack waits for receipts.

use std::pin::{Pin, pin};
use std::task::{Context, Waker};

use pelton::{Policy, Sender};

use super::*;

fn quota(limit_size: i64) -> Policy {
    let mut policy = Policy::default();
    policy.backlog_quota.limit_size = limit_size;
    policy
}

impl Fixture {
    /// Opens a topic whose quota holds all further sends.
    fn full_output(&mut self) -> (Topic, Sender) {
        let (driver, topic) = (&mut self.driver, self.engine.topic("out").begin());
        let topic = driver.run_until(topic).unwrap();
        let subscription = topic.begin_create_subscription("s", InitialPosition::Earliest);
        driver.run_until(subscription).unwrap();
        let sender = driver.run_until(topic.sender().begin()).unwrap();
        driver.run_until(sender.store_async("first")).unwrap();
        driver.run_until(topic.begin_set_policy(&quota(1))).unwrap();
        (topic, sender)
    }

    /// Polls workers for about half a second. Returns their report if they have stopped.
    fn poll_workers<T>(&mut self, mut running: Pin<&mut impl Future<Output = T>>) -> Option<T> {
        (0..10).find_map(|_| {
            self.run_briefly();
            match (running.as_mut()).poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(report) => Some(report),
                Poll::Pending => None,
            }
        })
    }
}

/// Notes the start of a job. The first job "a" sends two outputs.
async fn forward(job: &Job, sender: &Sender, starts: &RefCell<String>) -> Result<(), JobError> {
    starts.borrow_mut().push(letter(job));
    if *starts.borrow() == "a" {
        job.ack_after(sender.send_async("1").await?);
        job.ack_after(sender.send_async("2").await?);
    }
    OK
}

#[test]
fn the_only_worker_goes_on_while_an_ack_and_a_stop_wait_for_receipts() {
    for (is_keyed, early) in [(false, "aabc"), (true, "abc")] {
        let mut it = Fixture::new(Synced);
        let workers = it.workers(|it| if is_keyed { it.by_key() } else { it });
        let ((output, sender), starts) = (it.full_output(), RefCell::default());
        it.send("aabc");
        let stop = Stop::new();
        let work = async |job: Arc<Job>| forward(&job, &sender, &starts).await;
        let mut running = pin!(workers.run_async(stop.clone(), work));
        assert!(it.poll_workers(running.as_mut()).is_none());
        let waiting = 5 - early.len() as u64;
        assert_eq!(
            (&**starts.borrow(), it.stats().backlog_entries),
            (early, waiting)
        );

        stop.stop();
        assert!(it.poll_workers(running.as_mut()).is_none());
        (it.driver.run_until(output.begin_set_policy(&quota(-1)))).unwrap();
        let report = it.poll_workers(running).unwrap().unwrap();
        assert_eq!(counts(&report), (early.len() as u64, 0, 0));
        assert_eq!(it.after_power_cut().stats().backlog_entries, waiting - 1);
    }
}

#[test]
fn a_refused_message_fails_the_attempt() {
    let mut it = Fixture::new(Synced);
    let workers = it.workers(|it| it.attempts(1));
    let ((output, sender), starts) = (it.full_output(), RefCell::default());
    it.send("ab");
    let work = async |job: Arc<Job>| forward(&job, &sender, &starts).await;
    let mut running = pin!(workers.run_async(pending::<()>(), work));
    assert!(it.poll_workers(running.as_mut()).is_none());
    it.driver.run_until(output.begin_terminate()).unwrap();
    assert!(it.poll_workers(running).is_none());
    let error = pelton::ReceiptError::Terminated;
    assert_eq!(it.last_errors(), [format!("a: {error}")]);
}

#[test]
fn a_job_whose_receipt_outlasts_the_grace_period_is_unfinished() {
    let mut it = Fixture::new(Synced);
    let workers = it.workers(|it| it.grace_period(SECOND));
    let ((_output, sender), starts) = (it.full_output(), RefCell::default());
    let position = it.send("ab")[0];
    let work = async |job: Arc<Job>| forward(&job, &sender, &starts).await;
    let running = workers.run_async(it.world.sleep(SECOND), work);
    let unfinished = it.driver.run_until(running).unwrap().unfinished;
    assert_eq!(
        Vec::from_iter(unfinished.iter().map(|it| it.position)),
        [position]
    );
    assert_eq!(it.stats().backlog_entries, 1);
}

#[test]
fn the_rest_of_a_keyed_batch_waits_for_the_receipts() {
    let mut it = Fixture::new(Synced);
    let workers = it.workers(WorkersBuilder::by_key);
    let ((output, sender), starts) = (it.full_output(), RefCell::default());
    it.send_batch("ab");
    let work = async |job: Arc<Job>| forward(&job, &sender, &starts).await;
    let mut running = pin!(workers.run_async(pending::<()>(), work));
    assert!(it.poll_workers(running.as_mut()).is_none());
    assert_eq!(*starts.borrow(), "a");
    (it.driver.run_until(output.begin_set_policy(&quota(-1)))).unwrap();
    assert!(it.poll_workers(running).is_none());
    assert_eq!((&**starts.borrow(), it.stats().backlog_entries), ("ab", 0));
}

#[test]
fn an_ack_does_not_wait_for_the_job_that_its_thread_runs_next() {
    let engine = memory();
    let [jobs, output] = ["t", "out"].map(|it| engine.topic(it).open().unwrap());
    (output.create_subscription("s", InitialPosition::Earliest)).unwrap();
    let (workers, sender) = (
        jobs.workers("s").open().unwrap(),
        output.sender().open().unwrap(),
    );
    sender.store("first").unwrap();
    output.set_policy(&quota(1)).unwrap();
    send(&jobs, "ab");
    let (stop, second_job) = (Stop::new(), Arc::new(Barrier::new(2)));
    let in_job = Arc::clone(&second_job);
    let work = move |job: &Job| {
        match letter(job) {
            'a' => job.ack_after(sender.send("1")?),
            _ => _ = (in_job.wait(), in_job.wait()),
        }
        OK
    };
    thread::scope(|scope| {
        let running = scope.spawn(|| workers.run(stop.clone(), work));
        second_job.wait();
        let backlog = || stats_of(&engine, "t", "s").backlog_entries;
        assert_eq!(backlog(), 2);
        output.set_policy(&quota(-1)).unwrap();
        until("the first job is acked", || backlog() == 1);
        second_job.wait();
        stop.stop();
        assert_eq!(counts(&running.join().unwrap().unwrap()), (2, 0, 0));
    });
}
