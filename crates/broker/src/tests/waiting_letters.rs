//! Letters that arrive while a producer keeps the log at its limit.

use pelton_storage::{Durability, Encoding};

use super::world::World;
use crate::{
    Event, Handled, Letter, Letters, NamedOp, Publish, Reply, Request, ShardOp, SubscriptionOp,
    TopicId, TopicOp, push_property,
};

/// Returns a letter whose body has `bytes`.
fn letter(bytes: usize) -> Letter {
    let mut properties = Vec::new();
    push_property(&mut properties, "name", "value");
    Letter {
        messages: 1,
        key_hash: 0,
        properties,
        body: vec![1; bytes],
        encoding: Encoding::default(),
    }
}

/// Returns a request for letters with bodies of these `sizes`.
fn dead_letters(topic: &str, subscription: &str, sizes: &[usize]) -> Request {
    Request::Shard(ShardOp::DeadLetter(Box::new(Letters {
        topic: topic.to_owned(),
        durability: Durability::Synced,
        initial_subscription: subscription.to_owned(),
        all: sizes.iter().map(|&it| letter(it)).collect(),
        ..Letters::default()
    })))
}

fn dead_letter(topic: &str, bytes: usize) -> Request {
    dead_letters(topic, "s", &[bytes])
}

/// Holds the disk's syncs, and publishes until the log has no room for another 10,000 bytes.
pub(super) fn flood(world: &mut World) {
    world.disk.holds_syncs = true;
    loop {
        let entry = &Publish {
            body: &[0; 10_000],
            messages: 1,
            sequence: world.sequence,
            ..Publish::default()
        };
        let (producer, now) = (world.producer, world.now);
        if world.broker.handle(Event::Publish { producer, entry }, now) == Handled::Held {
            return;
        }
        world.sequence += 1;
    }
}

/// Returns a world whose topic has a consumer, and whose log is at its limit.
fn flooded() -> World {
    let mut world = World::with(Durability::Synced);
    world.config.capped = true;
    world.attach(0);
    flood(&mut world);
    world
}

/// Returns a world in which a returned letter and a dead letter wait for the log.
fn with_waiting_letters() -> World {
    let mut world = flooded();
    let take_back = SubscriptionOp::TakeBack(vec![letter(20_000)]);
    world.begin(Request::Subscription(
        world.topic,
        "s".to_owned(),
        take_back,
    ));
    // This one is small enough to overtake the first.
    world.begin(dead_letter("t", 1));
    world.run_until_idle();
    assert!(world.replies.is_empty(), "{:?}", world.replies);
    world
}

/// Returns a world in which the second letter for the topic "dead" waits for the log.
fn with_a_held_dead_letter() -> World {
    let mut world = World::with(Durability::Synced);
    world.ask(dead_letter("dead", 1)).unwrap();
    flood(&mut world);
    world.begin(dead_letter("dead", 20_000));
    world
}

/// Lets the log catch up, and only then completes the metadata write that `requests` begin.
fn finish_a_write_late(world: &mut World, requests: Vec<Request>) {
    world.disk.holds_meta = true;
    requests.into_iter().for_each(|it| world.begin(it));
    world.disk.let_go(true);
    world.pass_ns(1_000_000);
    world.disk.holds_meta = false;
    world.disk.end_meta(true);
    world.pass_ns(1_000_000);
}

/// Returns the length of each letter in the topic "t", in order.
fn stored_letter_bytes(world: &mut World) -> Vec<usize> {
    let consumer = world.attach(1);
    world.flow(consumer, 1_000);
    world.pass_ns(1_000_000);
    Vec::from_iter(world.read.iter().map(|it| it.1.len()))
}

#[test]
fn letters_are_stored_in_order_once_the_log_has_room() {
    let mut world = with_waiting_letters();
    world.disk.let_go(true);
    world.pass_ns(1_000_000);
    let replies = std::mem::take(&mut world.replies);
    assert!(
        matches!(replies[..], [Ok(Reply::Letters(1)), Ok(Reply::Letters(1))]),
        "{replies:?}"
    );
    assert_eq!(stored_letter_bytes(&mut world), [20_000, 1]);
}

#[test]
fn waiting_letters_fail_with_the_log_and_at_a_shutdown() {
    let ends: [fn(&mut World); 2] = [|it| it.disk.let_go(false), |it| _ = it.broker.close()];
    for end in ends {
        let mut world = with_waiting_letters();
        end(&mut world);
        world.run_until_idle();
        assert!(
            matches!(world.replies[..], [Err(_), Err(_)]),
            "{:?}",
            world.replies
        );
    }
}

#[test]
fn a_held_letter_does_not_create_a_topic_that_is_gone() {
    let mut world = with_a_held_dead_letter();
    world.begin(Request::Named("dead".to_owned(), NamedOp::Delete));
    world.run_until_idle();
    world.disk.let_go(true);
    world.pass_ns(1_000_000);
    let error = world.replies.pop().unwrap().unwrap_err();
    assert!(error.to_string().contains("was deleted"), "{error}");
    assert!(!world.broker.has_topic("dead"));
}

#[test]
fn a_held_letter_does_not_create_a_topic_that_is_being_deleted() {
    let mut world = with_a_held_dead_letter();
    let delete = Request::Named("dead".to_owned(), NamedOp::Delete);
    finish_a_write_late(&mut world, vec![delete]);
    let replies = &world.replies;
    assert!(matches!(replies[..], [Ok(_), Err(_)]), "{replies:?}");
    assert!(!world.broker.has_topic("dead"));
}

#[test]
fn a_held_letter_is_not_overtaken_during_a_metadata_write() {
    let mut world = flooded();
    world.begin(dead_letter("t", 20_000));
    // This one first creates its subscription, and the last one queues behind that write.
    let second = dead_letters("t", "other", &[2]);
    finish_a_write_late(&mut world, vec![second, dead_letter("t", 1)]);
    let replies = std::mem::take(&mut world.replies);
    assert!(matches!(replies[..], [Ok(_), Ok(_), Ok(_)]), "{replies:?}");
    assert_eq!(stored_letter_bytes(&mut world), [20_000, 2, 1]);
}

#[test]
fn a_topic_does_not_move_away_from_its_held_letters() {
    let mut world = with_a_held_dead_letter();
    world.run_until_idle();
    let error = world.broker.release_topic("dead").unwrap_err();
    assert!(error.to_string().contains("letters for it"), "{error}");
    world.disk.let_go(true);
    world.run_until_idle();
    world.pass_ns(1_000);
    let replies = &world.replies;
    assert!(
        matches!(replies[..], [Ok(Reply::Letters(1))]),
        "{replies:?}"
    );
    world.broker.release_topic("dead").unwrap();
}

#[test]
fn the_rest_of_a_group_waits_for_the_log_ahead_of_later_letters() {
    let mut world = flooded();
    world.begin(dead_letters("t", "s", &[1, 20_000, 2]));
    world.begin(dead_letter("t", 3));
    world.run_until_idle();
    assert!(world.replies.is_empty(), "{:?}", world.replies);
    world.disk.let_go(true);
    world.pass_ns(1_000_000);
    let replies = std::mem::take(&mut world.replies);
    assert!(
        matches!(replies[..], [Ok(Reply::Letters(3)), Ok(Reply::Letters(1))]),
        "{replies:?}"
    );
    assert_eq!(stored_letter_bytes(&mut world), [1, 20_000, 2, 3]);
}

#[test]
fn a_shutdown_confirms_the_part_of_a_waiting_group_that_is_appended() {
    let mut world = flooded();
    world.begin(dead_letters("t", "s", &[1, 20_000, 2]));
    world.run_until_idle();
    _ = world.broker.close();
    world.run_until_idle();
    world.disk.let_go(true);
    world.pass_ns(1_000_000);
    assert!(
        matches!(world.replies[..], [Ok(Reply::Letters(1))]),
        "{:?}",
        world.replies
    );
}

#[test]
fn a_group_whose_topic_changes_while_it_waits_confirms_its_appended_part() {
    let changes: [fn(TopicId) -> Request; 2] = [
        |it| Request::Topic(it, TopicOp::Terminate),
        |it| Request::Subscription(it, "other".to_owned(), SubscriptionOp::Delete),
    ];
    for change in changes {
        let mut world = World::with(Durability::Synced);
        world.config.capped = true;
        world.attach(0);
        world.ask(dead_letters("t", "other", &[1])).unwrap();
        flood(&mut world);
        world.begin(dead_letters("t", "other", &[1, 20_000, 2]));
        world.begin(change(world.topic));
        world.run_until_idle();
        world.disk.let_go(true);
        world.run_until_idle();
        world.pass_ns(1_000_000);
        let is_confirmed = |it: &_| matches!(it, Ok(Reply::Letters(1)));
        let replies = &world.replies;
        assert!(
            replies.len() == 2 && replies.iter().any(is_confirmed),
            "{replies:?}"
        );
    }
}
