//! Growth with the number of the library's partitions and keys.

use pelton::consumers::Select;
use pelton::{Message, SubscriptionKind};

use super::run::{LONG, Run, SMALL, SUBSCRIPTION, backlog, backlogged, subscribe};

pub(super) fn partitions(run: &Run) {
    let count = run.size as u32;
    let engine = run.parked().open().unwrap();
    run.phase("create", || {
        engine.topic("t").open_partitioned(count).unwrap()
    });
    let topic = run.phase("add", || {
        engine.topic("t").open_partitioned(count + 1).unwrap()
    });
    let (sender, mut consumer) = run.phase("open", || {
        (
            topic.sender().open().unwrap(),
            topic.subscribe(SUBSCRIPTION).open().unwrap(),
        )
    });
    run.phase("use", || {
        for key in (0..count).map(u32::to_le_bytes) {
            sender.send(Message::new(SMALL).key(&key)).unwrap();
            let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
            let index = delivery.partition();
            assert_eq!(index, topic.partition_of(key));
            delivery.ack();
        }
    });
    let engine = run.restart(engine);
    assert_eq!(
        run.phase("list", || engine.topic("t").partition_count().unwrap()),
        count + 1
    );
    run.phase("delete", || engine.delete_topic("t").unwrap());
    assert!(engine.topics().unwrap().is_empty());
}

/// One Key_Shared consumer holds a message of every key while nine others join, and then leaves.
pub(super) fn keys(run: &Run) {
    let engine = run.parked().open().unwrap();
    let join = || subscribe(&engine, "t", SubscriptionKind::KeyShared);
    let (mut producer, mut first) = (backlogged(&engine, "t"), join());
    run.phase("hold", || {
        for key in (0..run.size).map(u64::to_le_bytes) {
            producer
                .send_message(Message::new(SMALL).key(&key))
                .unwrap();
        }
        (0..run.size).for_each(|_| first.recv_timeout(LONG).unwrap().unwrap().keep());
    });
    let mut others = run.phase("join", || [(); 9].map(|()| join()));
    assert_eq!(run.phase("list", || backlog(&engine, "t")), run.size);
    run.phase("leave", || {
        first.close().unwrap();
        let mut select = Select::new();
        for _ in 0..run.size {
            select
                .recv_timeout(&mut others, LONG)
                .unwrap()
                .unwrap()
                .1
                .ack();
        }
        others.into_iter().for_each(|it| it.close().unwrap());
    });
    assert_eq!(backlog(&run.restart(engine), "t"), 0);
}
