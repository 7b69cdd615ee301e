//! The disk space and memory of an engine with the default options.

use std::path::Path;
use std::time::Duration;

use pelton::{Consumer, Engine, Producer};

use crate::first_message::FirstMessage;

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

#[test]
fn handles_that_keep_up_stay_small_and_leave_the_report_when_dropped() {
    // How far the queues grow depends on the time that a burst takes.
    let (clock, _manual_clock) = pelton::threading::Clock::manual();
    let (engine, mut driver) = Engine::in_memory().clock(clock).open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    let mut memory_after = |rounds, burst| {
        for _ in 0..rounds {
            // These are too large for the shared tail, so they pass through both rings.
            let receipts = (0..burst).map(|_| producer.send([1; 20_000]).unwrap());
            for receipt in Vec::from_iter(receipts) {
                driver.run_until(receipt).unwrap();
                driver.run_until(consumer.recv_async()).unwrap().ack();
            }
        }
        driver.run_until(engine.begin_memory()).unwrap()[0]
    };
    let (calm, busy) = (memory_after(500, 4), memory_after(10, 1_000));
    assert!(
        calm.topics + calm.handles + calm.producer_slots < 200_000,
        "{calm:?}"
    );
    assert!(calm.topics > 0 && calm.handles < 16 << 10, "{calm:?}");
    assert!(busy.handles > 3 * calm.handles, "{busy:?}");
    drop((producer, consumer));
    while driver.run_once().items > 0 {}
    let closed = driver.run_until(engine.begin_memory()).unwrap()[0];
    assert_eq!((closed.handles, closed.producer_slots), (0, 0));
}

#[test]
fn spare_blocks_that_were_never_written_are_not_reported() {
    // While the clock stands still, each refill of the tail makes its spare blocks grow.
    let (clock, _manual_clock) = pelton::threading::Clock::manual();
    let (engine, mut driver) = Engine::in_memory().clock(clock).open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let _consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    for _ in 0..500 {
        producer.send([1; 1_000]).unwrap();
        driver.run_once();
    }
    let memory = driver.run_until(engine.begin_memory()).unwrap()[0];
    assert!((500_000..800_000).contains(&memory.backlog), "{memory:?}");
}
