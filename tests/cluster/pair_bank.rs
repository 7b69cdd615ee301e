//! One tenure of a member in the scenario `pair_atomic`: it reports what it has taken over, and runs the bank.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pelton::consumers::OnDrop;
use pelton::error::ErrorKind;
use pelton::{Engine, Message, Receipt, SubscriptionKind, Topic};

use crate::POLL;
use crate::bank::{Bank, Books, Result};
use crate::failed::Failed;

const HOUR: Duration = Duration::from_secs(3_600);

pub(crate) fn serve(engine: &Engine, stop_file: &Path) -> Result<()> {
    let (bank, jobs) = (Bank::open(engine)?, engine.topic("jobs").open()?);
    let Books { ordered, unposted } = bank.audit(&Books::default(), false)?;
    let (receipt, nacks) = retry_jobs(&jobs)?;
    let (position, is_duplicate) = (format!("{:?}", receipt.wait()?), receipt.is_duplicate());
    let unposted = Vec::from_iter(unposted);
    println!(
        r#"audited {{"ordered": {ordered}, "unposted": {unposted:?}, "nacks": {nacks}, "position": {position:?}, "is_duplicate": {is_duplicate}}}"#
    );

    let stop = AtomicBool::new(false);
    let result = std::thread::scope(|scope| {
        let running = scope.spawn(|| bank.run(&stop));
        while !running.is_finished() && !stop_file.exists() {
            std::thread::park_timeout(POLL);
        }
        stop.store(true, Ordering::Relaxed);
        running.join().unwrap()
    });
    if let Err(error) = result {
        // A write can fail before the engine knows the reason. Without a fence, the scenario times out.
        println!("the bank has stopped: {error}");
        while !jobs
            .subscribe("probe")
            .open()
            .failed_with(ErrorKind::Fenced, "a newer owner")
        {
            std::thread::park_timeout(POLL);
        }
        println!("deposed: Fenced");
    }
    Ok(())
}

/// Sends two jobs with ids. The first owner postpones "later" for an hour, and every owner postpones "soon"
/// briefly. Returns the receipt of "soon" and the number of its earlier nacks.
fn retry_jobs(jobs: &Topic) -> Result<(Receipt, u32)> {
    jobs.set_id_window(HOUR, 100)?;
    let mut consumer = jobs
        .subscribe("s")
        .kind(SubscriptionKind::Shared)
        .on_drop(OnDrop::Keep)
        .open()?;
    let mut producer = jobs.producer().open()?;
    producer
        .send_message(Message::new(b"later").id(b"later"))?
        .wait()?;
    let receipt = producer.send_message(Message::new(b"soon").id(b"soon"))?;
    receipt.wait()?;
    if !receipt.is_duplicate() {
        consumer.recv()?.nack_after(HOUR);
        // Requests overtake nacks, so the statistics below could still count the job as delivered.
        consumer.flush_acks()?;
    }
    let job = consumer.recv()?;
    let payloads = Vec::from_iter(job.messages().map(|it| it.payload));
    assert_eq!(payloads, [b"soon"], "the other job has lost its delay");
    let stats = jobs.subscriptions()?;
    let counts = stats
        .iter()
        .find(|it| it.name == "s")
        .map(|it| (it.backlog_entries, it.unacked_messages));
    assert_eq!(counts, Some((2, 1)), "the other job must still wait");
    let nacks = job.redelivery_count();
    job.nack_after(Duration::from_millis(100));
    consumer.close()?;
    Ok((receipt, nacks))
}
