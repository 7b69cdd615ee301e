//! Clones of an engine share its life.

use std::sync::{Barrier, mpsc};

use pelton::error::ErrorKind;
use pelton::{Engine, InitialPosition, Verdict};

use crate::common::{LONG, memory, small};
use crate::failed::Failed;

#[test]
fn a_shutdown_of_one_clone_stops_all() {
    let engine = memory();
    let clone = engine.clone();
    drop(engine.clone());
    assert!(!engine.is_closed());
    assert!(clone.shutdown(LONG).clean);
    assert!(
        engine
            .topic("t")
            .open()
            .failed_with(ErrorKind::Closed, "closed")
    );
    assert!(engine.shutdown(LONG).clean);
}

#[test]
fn the_last_of_several_drops_stores_what_is_queued_and_frees_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    for round in 0..5 {
        let engine = small(dir.path()).open().unwrap();
        let topic = engine.topic("t").open().unwrap();
        topic
            .create_subscription("s", InitialPosition::Earliest)
            .unwrap();
        assert_eq!(
            topic.subscriptions().unwrap()[0].backlog_messages,
            round * 4
        );
        let (clones, barrier) = (vec![engine; 4], Barrier::new(4));
        let send_and_drop = |clone: Engine| {
            let receipt = topic.producer().open().unwrap().send("x").unwrap();
            barrier.wait();
            drop(clone);
            receipt
        };
        let receipts = std::thread::scope(|scope| {
            let threads = clones
                .into_iter()
                .map(|it| scope.spawn(|| send_and_drop(it)));
            Vec::from_iter(
                Vec::from_iter(threads)
                    .into_iter()
                    .map(|it| it.join().unwrap()),
            )
        });
        assert!(
            receipts
                .iter()
                .all(|it| matches!(it.try_get(), Some(Ok(_))))
        );
    }
}

#[test]
fn a_handler_can_drop_the_last_clone() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let mut other = topic.subscribe("other").open().unwrap();
    let (mut last, (dropped, has_dropped)) = (Some(engine), mpsc::channel());
    let handler = topic.subscribe("s").handler(move |_| {
        drop(last.take());
        dropped.send(()).unwrap();
        Verdict::Ack
    });
    let _guard = handler.unwrap();
    topic.sender().open().unwrap().store("x").unwrap();
    has_dropped.recv_timeout(LONG).unwrap();
    let end = std::iter::repeat_with(|| other.recv()).find_map(Result::err);
    assert_eq!(pelton::Error::from(end.unwrap()).kind(), ErrorKind::Closed);
}
