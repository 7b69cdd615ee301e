//! A shutdown is clean only if nothing was lost.

use pelton::Durability::{Memory, Synced};
use pelton::threading::ShardReport;
use pelton::{Engine, Message, Receipt};

use crate::common::LONG;
use crate::fixture::Fixture;

fn shut_down(f: &mut Fixture) -> ShardReport {
    let report = f.driver.shutdown(LONG).unwrap();
    assert!(report.stored);
    report
}

#[test]
fn the_backlog_of_a_memory_topic_is_counted_even_if_it_is_prefetched() {
    for (durability, acks, discarded) in [(Memory, 1, 2), (Memory, 3, 0), (Synced, 1, 0)] {
        let mut f = Fixture::new(durability);
        let mut consumer = f.driver.run_until(f.topic.subscribe("s").begin()).unwrap();
        f.send("abc");
        (0..acks).for_each(|_| f.next(&mut consumer).unwrap().ack());
        let report = shut_down(&mut f);
        assert_eq!(report.discarded_messages, discarded);
        assert_eq!(report.clean, discarded == 0);
    }
}

#[test]
fn messages_that_wait_for_their_first_subscriber_are_counted() {
    let mut f = Fixture::new(Memory);
    f.send("abc");
    assert_eq!(shut_down(&mut f).discarded_messages, 3);
}

#[test]
fn the_report_of_an_engine_names_what_was_lost() {
    let engine = Engine::in_memory().open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    let _consumer = topic.subscribe("s").open().unwrap();
    topic.sender().open().unwrap().store("a").unwrap();
    let report = engine.shutdown(LONG);
    assert!(report.stored && !report.clean);
    assert!(
        report
            .to_string()
            .contains("1 messages of memory topics discarded")
    );
}

/// Returns a topic that refuses [`too_late`] once it has accepted it.
fn refusing() -> Fixture {
    let mut f = Fixture::new(Synced);
    let update = (f.topic).update_policy_async(|it| it.delayed_delivery_max_delay_in_millis = 1);
    f.driver.run_until(update).unwrap();
    f
}

fn too_late() -> Message<'static> {
    Message::from("a").deliver_after(LONG)
}

#[test]
fn a_refused_send_is_counted_until_a_receipt_or_a_flush_has_reported_it() {
    type Look = fn(&mut Fixture, &[Receipt]);
    let cases: [(Look, u64); 4] = [
        (|_, _| {}, 300),
        (|_, all| assert!(all[99].try_get().unwrap().is_err()), 200),
        (|_, all| assert!(all[299].try_get().unwrap().is_err()), 0),
        (
            |f, _| assert!(f.driver.run_until(f.producer.flush_async()).is_err()),
            0,
        ),
    ];
    for (look, unseen) in cases {
        let mut f = refusing();
        let receipts = Vec::from_iter((0..300).map(|_| {
            let receipt = f.producer.send_message(too_late()).unwrap();
            f.run_briefly();
            receipt
        }));
        // A later success says nothing about them.
        f.send("b");
        look(&mut f, &receipts);
        let report = shut_down(&mut f);
        assert_eq!(
            (report.unseen_failures, report.clean),
            (unseen, unseen == 0)
        );
    }
}

#[test]
fn the_failures_of_a_sender_outlive_it_unless_it_has_flushed() {
    for flushes in [false, true] {
        let mut f = refusing();
        let sender = f.driver.run_until(f.topic.sender().begin()).unwrap();
        drop(f.driver.run_until(sender.send_async(too_late())).unwrap());
        if flushes {
            f.driver.run_until(sender.flush_async()).unwrap_err();
        }
        drop(sender);
        f.run_briefly();
        assert_eq!(shut_down(&mut f).unseen_failures, u64::from(!flushes));
    }
}

#[test]
fn sends_that_the_shutdown_refuses_are_counted_after_their_topic_has_moved() {
    for shard in [0, 1] {
        let (engine, mut driver) = Engine::simulated(1).open_with_shards(2).unwrap();
        let topic = driver.run_until(engine.topic("t").begin()).unwrap();
        let _consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
        let hold = topic.update_policy_async(|it| it.backlog_quota.limit_size = 1);
        driver.run_until(hold).unwrap();
        let mut producer = driver.run_until(topic.producer().begin()).unwrap();
        (driver.run_until(engine.begin_move_topic("t", shard, "test"))).unwrap();
        driver.run_until(producer.send("stored").unwrap()).unwrap();
        (0..10).for_each(|_| drop(producer.send("held").unwrap()));
        assert_eq!(driver.shutdown(LONG).unwrap().unseen_failures, 10);
    }
}

#[test]
fn a_message_knows_that_its_ack_would_be_late() {
    let ends: [fn(&mut Fixture); 2] = [
        |f| assert!(shut_down(f).clean),
        |f| drop((f.engine.abort(), f.driver.shutdown(LONG))),
    ];
    for end in ends {
        let mut f = Fixture::new(Synced);
        let mut consumer = f.driver.run_until(f.topic.subscribe("s").begin()).unwrap();
        f.send("a");
        let message = f
            .next(&mut consumer)
            .unwrap()
            .into_messages()
            .next()
            .unwrap();
        assert!(!message.is_closed());
        end(&mut f);
        assert!(message.is_closed());
    }
}
