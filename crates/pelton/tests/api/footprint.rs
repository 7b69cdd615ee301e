//! The disk space of an engine with the default options.

use std::path::Path;
use std::time::Duration;

use pelton::{Consumer, Engine, Producer};

fn open(dir: &Path) -> (Engine, Consumer, Producer) {
    let engine = Engine::builder(dir).open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    let consumer = topic.subscribe("s").open().unwrap();
    (engine, consumer, topic.producer().open().unwrap())
}

fn next_len(consumer: &mut Consumer) -> usize {
    let delivery = consumer.recv().unwrap();
    let len = delivery.payload().len();
    delivery.ack();
    len
}

#[test]
fn a_small_engine_has_a_small_backup() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, _consumer, mut producer) = open(&dir.path().join("data"));
    for _ in 0..1_000 {
        producer.send([1; 1_000]).unwrap();
    }
    producer.flush().unwrap();
    let backup = engine.backup(dir.path().join("copy")).unwrap();
    assert!(backup.bytes <= 16 << 20, "{backup:?}");
    let (_engine, mut consumer, _) = open(&backup.path);
    (0..1_000).for_each(|_| assert_eq!(next_len(&mut consumer), 1_000));
}

#[test]
fn a_shutdown_stores_messages_that_wait_for_larger_segments() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, consumer, mut producer) = open(dir.path());
    let sizes = [1 << 20, 10, 5 << 20];
    let receipts = sizes.map(|bytes| producer.send(vec![1; bytes]).unwrap());
    assert!(engine.shutdown(Duration::from_secs(60)).clean);
    assert_eq!(
        receipts.map(|it| it.wait().map(drop)),
        [const { Ok(()) }; 3]
    );
    drop((consumer, producer, engine));
    let (_engine, mut consumer, _) = open(dir.path());
    assert_eq!(sizes.map(|_| next_len(&mut consumer)), sizes);
}
