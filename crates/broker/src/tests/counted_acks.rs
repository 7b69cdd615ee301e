//! Acks that reach the broker through a consumer's counter.

use pelton_flow::Counted;

use super::world::World;
use crate::{
    ConsumerId, ConsumerOp, Event, LastPosition, Reply, Request, Settlement, SubscriptionKind,
    SubscriptionOp,
};

/// Delivers four entries and acks the first three through the counter, without an event.
fn three_of_four_acked() -> (World, ConsumerId) {
    let mut world = World::new();
    let consumer = world.try_attach(0, SubscriptionKind::Exclusive).unwrap();
    world.publish(4, 2);
    assert_eq!(world.flow(consumer, 100), 4);
    assert_eq!(
        world.granters[&consumer].ack_sender().add(0, 3),
        Counted::Notify
    );
    (world, consumer)
}

#[test]
fn the_event_applies_the_counter_once() {
    let (mut world, consumer) = three_of_four_acked();
    assert_eq!(world.stats().acked_messages, 0);
    for _ in 0..2 {
        world.send(Event::Acked { slot: 0 });
        world.run_until_idle();
        let stats = world.stats();
        assert_eq!((stats.acked_messages, stats.unacked_messages), (6, 2));
    }
    assert_eq!(
        world.granters[&consumer].ack_sender().add(2, 2),
        Counted::Notify
    );
    world.send(Event::Acked { slot: 0 });
    assert_eq!(world.stats().acked_messages, 8, "an overlap counts once");
}

#[test]
fn a_rewind_does_not_overtake_counted_acks() {
    for all in [false, true] {
        let (mut world, consumer) = three_of_four_acked();
        match all {
            true => world.send_from(consumer, Settlement::NackAll),
            false => world.nack(consumer, world.got[3].1),
        }
        assert_eq!(world.run_until_idle(), 1);
    }
}

#[test]
fn requests_do_not_overtake_counted_acks() {
    let requests: [fn(ConsumerId) -> Request; 3] = [
        |consumer| Request::Consumer(consumer, ConsumerOp::FlushAcks),
        |consumer| Request::Consumer(consumer, ConsumerOp::Close),
        |consumer| Request::Consumer(consumer, ConsumerOp::Stats),
    ];
    for request in requests {
        let (mut world, consumer) = three_of_four_acked();
        world.ask(request(consumer)).unwrap();
        assert_eq!(world.stats().acked_messages, 6);
    }

    let (mut world, _) = three_of_four_acked();
    let (topic, subscription) = (world.topic, "s".to_owned());
    let flush = Request::Subscription(topic, subscription, SubscriptionOp::FlushAcks);
    world.ask(flush).unwrap();
    assert_eq!(world.stats().acked_messages, 6);

    let (mut world, _) = three_of_four_acked();
    let (topic, subscription) = (world.topic, "s".to_owned());
    let reply = world.ask(Request::Subscription(
        topic,
        subscription,
        SubscriptionOp::LastPosition,
    ));
    let Ok(Reply::LastPosition(LastPosition { mark_delete, .. })) = reply else {
        panic!("{reply:?}")
    };
    assert_eq!(mark_delete, Some(world.got[2].1));
}

#[test]
fn a_seek_and_a_shutdown_apply_counted_acks_first() {
    let (mut world, _) = three_of_four_acked();
    world.seek_earliest();
    assert_eq!(world.stats().acked_messages, 6);

    let (mut world, _) = three_of_four_acked();
    world.broker.close();
    assert_eq!(world.stats().acked_messages, 6);
}
