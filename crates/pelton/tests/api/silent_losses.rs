//! Losses that no call can report, and that therefore get a warning.

use std::sync::mpsc;
use std::time::Duration;

use pelton::Durability::{Memory, Synced, Written};
use pelton::SubscriptionKind::Shared;
use pelton::diagnostics::Warning;
use pelton::simulation::Fault;
use pelton::{Delivery, Verdict};

use crate::common::LONG;
use crate::fixture::Fixture;
use crate::warnings::Lines;

const SECOND: Duration = Duration::from_secs(1);

/// Returns the warnings that `run` logs, as one line for each.
pub(crate) fn logged(run: impl FnOnce()) -> Vec<String> {
    let (sender, lines) = mpsc::sync_channel(100);
    let subscriber = tracing_subscriber::fmt().with_writer(move || Lines(sender.clone()));
    tracing::subscriber::with_default(
        subscriber.with_max_level(tracing::Level::WARN).finish(),
        run,
    );
    // Each line that is still on its way keeps the subscriber, and with it the sender.
    std::iter::from_fn(|| lines.recv_timeout(LONG).ok()).collect()
}

#[track_caller]
pub(crate) fn assert_logged(lines: &[String], expected: &[&[&str]]) {
    let has = |(line, parts): (&String, &&[&str])| parts.iter().all(|it| line.contains(it));
    assert!(
        lines.len() == expected.len() && lines.iter().zip(expected).all(has),
        "{lines:#?}"
    );
}

#[test]
fn an_ack_after_a_shutdown_is_logged_if_it_would_have_been_stored() {
    let work = |durability, settle: fn(Delivery)| {
        logged(|| {
            let mut f = Fixture::new(durability);
            let mut consumer = f.join(Shared, |it| it.ack_timeout(LONG));
            f.send("abc");
            f.next(&mut consumer).unwrap().ack();
            f.run_briefly();
            assert!(f.driver.shutdown(LONG).unwrap().stored);
            settle(consumer.try_recv().unwrap().unwrap());
            settle(consumer.try_recv().unwrap().unwrap());
        })
    };
    assert_logged(
        &work(Synced, Delivery::ack),
        &[&["ack_not_stored", r#"on "t""#]],
    );
    assert_logged(&work(Synced, Delivery::keep), &[]);
    assert_logged(&work(Memory, Delivery::ack), &[]);
}

#[test]
fn a_stale_plain_ack_among_atomic_writes_is_counted() {
    let mut f = Fixture::new(Synced);
    let mut consumer = f.join(Shared, |it| it.ack_timeout(SECOND));
    let writer = f.engine.atomic_writer().source(&f.topic).begin();
    let mut writer = f.driver.run_until(writer).unwrap();
    f.send("abc");
    let mut write = writer.write().unwrap();
    write.ack(f.next(&mut consumer).unwrap()).unwrap();
    f.driver.run_until(write.commit()).unwrap();
    f.next(&mut consumer).unwrap().ack();
    assert_eq!(f.warnings(Warning::StaleAck), 0);
    let late = f.next(&mut consumer).unwrap();
    f.driver.run_for(2 * SECOND);
    late.ack();
    assert_eq!(f.warnings(Warning::StaleAck), 1);
}

#[test]
fn an_exactly_once_stage_logs_a_less_durable_destination() {
    let forward = |durability| {
        logged(|| {
            let mut f = Fixture::new(Synced);
            let to = f.engine.topic("to").durability(durability).begin();
            let to = f.driver.run_until(to).unwrap();
            let _outputs = f.driver.run_until(to.subscribe("s").begin()).unwrap();
            let mut to = f.driver.run_until(to.begin_forwarder()).unwrap();
            let stage = f
                .topic
                .subscribe("s")
                .exactly_once()
                .begin_handler(move |it| {
                    it.forward_entry(&mut to).unwrap();
                    Verdict::Ack
                });
            let _guard = f.driver.run_until(stage).unwrap();
            f.send("ab");
            f.run_briefly();
            assert_eq!(
                f.warnings(Warning::OutputLessDurable),
                u64::from(durability == Written)
            );
        })
    };
    assert_logged(&forward(Written), &[&["output_less_durable", r#""to""#]]);
    assert_logged(&forward(Synced), &[]);
}

#[test]
fn an_attempt_on_a_full_disk_is_counted() {
    let mut f = Fixture::new(Synced);
    f.limit_attempts(3, 0);
    let mut consumer = f.join(Shared, |it| it);
    f.send("ab");
    f.next(&mut consumer).unwrap().nack_after(LONG);
    assert_eq!(f.warnings(Warning::AttemptsNotStored), 0);
    f.driver.run_for(SECOND);
    f.world.fault(Fault::Full);
    while (f.producer.send([0; 4_000])).is_ok_and(|it| f.driver.run_until(it).is_ok()) {}
    f.next(&mut consumer).unwrap().nack_after(LONG);
    assert_eq!(f.warnings(Warning::AttemptsNotStored), 1);
}
