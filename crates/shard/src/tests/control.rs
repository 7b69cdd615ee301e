//! Control latency under data load, across threads and shards.

use std::sync::Arc;

use pelton_broker::storage::Position;
use pelton_broker::{ConsumerId, NamedOp, Request};
use pelton_metrics::{Counter, Counters};
use pelton_sys::Clock;

use super::harness::{TIMEOUT, TestProducer, memory_topic, open_stalled_handler, options, stats};
use crate::endpoint::slots::SlotAllocator;
use crate::event_loop::inbox::{Inbox, Item};
use crate::mesh::message::PeerMessage;
use crate::mesh::{Outbox, connect};
use crate::port::memory::Budget;
use crate::port::{
    Control, Data, HeldOwner, MoveTopic, Settlement, ShardCall, Shared, Stamped, block_on, reply,
};
use crate::{EngineOptions, LONG_TURN_NS, open};

pub(super) fn ack(entry: u64) -> Data {
    Data::new(
        ConsumerId { slot: 0, serial: 1 },
        Settlement::Ack(Position { ledger: 1, entry }),
    )
}

fn control() -> Stamped {
    let (reply, _nobody_waits) = reply();
    let spare = Box::default();
    Stamped::new(
        Control::Stats {
            spare,
            is_scrape: false,
            reply,
        },
        0,
    )
}

#[test]
fn long_turn_is_recorded_and_control_runs_next() {
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "long");
    let (go, is_in) = open_stalled_handler(handle, topic, 10);
    let mut producer = TestProducer::open(handle, topic, 16);
    let _ = stats(handle);
    let receipts: Vec<_> = (0..10).map(|_| producer.send(b"x").unwrap()).collect();
    is_in.recv_timeout(TIMEOUT).unwrap();
    let (to, from) = reply();
    let spare = Box::default();
    handle
        .control(Control::Stats {
            spare,
            is_scrape: false,
            reply: to,
        })
        .unwrap();
    // The duration itself is under test.
    let clock = runtime.clock();
    let until_ns = clock.now_ns() + 2 * LONG_TURN_NS;
    while clock.now_ns() < until_ns {
        std::thread::yield_now();
    }
    drop(go);
    let asked_meanwhile = from.wait_timeout(TIMEOUT).unwrap().unwrap().content;
    let waited = asked_meanwhile.metrics.control_wait.summary();
    assert!(waited.max >= 2 * LONG_TURN_NS, "{waited:?}");
    assert!(
        receipts
            .iter()
            .all(|receipt| super::harness::is_stored(receipt.wait()))
    );
    let after = stats(handle);
    let longest = after.long_turns.iter().map(|turn| turn.took_ns).max();
    assert!(longest >= Some(2 * LONG_TURN_NS), "{longest:?}");
    assert!(after.metrics.counters.get(Counter::LongTurns) >= 1);
}

#[test]
fn parked_shard_is_alive_and_blocked_shard_is_not() {
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "alive");
    let (go, is_in) = open_stalled_handler(handle, topic, 10);
    let clock = runtime.clock();
    let began_ns = clock.now_ns();
    let later_ns = began_ns + 3_600_000_000_000;
    // A late wake-up from the previous request may end the first sleep.
    while !(handle.is_alive() && handle.is_alive_at(later_ns)) {
        assert!(u128::from(clock.now_ns() - began_ns) < TIMEOUT.as_nanos());
        std::thread::yield_now();
    }
    let mut producer = TestProducer::open(handle, topic, 16);
    let receipt = producer.send(b"x").unwrap();
    is_in.recv_timeout(TIMEOUT).unwrap();
    assert!(
        handle.is_alive_at(began_ns + 100_000_000),
        "not blocked for long enough yet"
    );
    assert!(!handle.is_alive_at(later_ns));
    drop(go);
    receipt.wait();
    drop(runtime);
}

/// Returns the connected inboxes and outboxes of shards without threads.
fn shards(count: u32) -> Vec<(Inbox, Outbox)> {
    let created = (0..count)
        .map(|index| Shared::new(index, count as usize, (256, 1_024), Budget::unlimited()));
    let (shared, lanes): (Vec<_>, Vec<_>) = created.unzip();
    let ends = connect(&shared).into_iter().zip(lanes).zip(&shared);
    ends.map(|(((outbox, peers), lanes), shared)| {
        let slots = SlotAllocator::default();
        (Inbox::new(Arc::clone(shared), lanes, peers, slots), outbox)
    })
    .collect()
}

/// Returns the token of the next peer message, or `Some(None)` for a control item.
fn take(inbox: &mut Inbox) -> Option<Option<u64>> {
    inbox.poll();
    let item = inbox.take(&mut 1, |input| panic!("{input:?}"))?;
    Some(match item {
        Item::Control(_) => None,
        Item::Peer {
            data: PeerMessage::DeadLetterReply { token, .. },
            ..
        } => Some(token),
        other => panic!("{other:?}"),
    })
}

#[test]
fn peer_control_overtakes_another_peers_full_ring() {
    const SENT: u64 = 1_100;
    let [(inbox, _), (_, full), (_, other)] = &mut shards(3)[..] else {
        unreachable!()
    };
    let mut counters = Counters::new();
    (0..SENT).for_each(|token| full.reply_dead_letter(0, token, Ok(1)));
    full.flush(&mut counters);
    assert_eq!(counters.get(Counter::MeshFullData), SENT - 1_024);
    other.send_control(0, control());
    other.flush(&mut counters);
    assert_eq!(take(inbox), Some(None));
    for token in 0..SENT {
        assert_eq!(take(inbox), Some(Some(token)), "kept, and in order");
        full.flush(&mut counters);
    }
    assert_eq!(take(inbox), None);
}

#[test]
fn two_shards_with_full_rings_do_not_deadlock() {
    const SENT: u64 = 20_000;
    let mut shards = shards(2);
    let mut counters = Counters::new();
    for (own, (_, outbox)) in (0..).zip(&mut shards) {
        (0..SENT).for_each(|token| outbox.reply_dead_letter(1 - own, token, Ok(1)));
    }
    let mut taken = [0; 2];
    // One turn per shard: flush what fits without blocking, then take 64 items.
    for _ in 0..=SENT / 64 + 1 {
        for ((inbox, outbox), next) in shards.iter_mut().zip(&mut taken) {
            outbox.flush(&mut counters);
            for _ in 0..64 {
                let Some(token) = take(inbox) else { break };
                assert_eq!(token, Some(*next));
                *next += 1;
            }
        }
    }
    assert_eq!(taken, [SENT; 2]);
    assert!(
        counters.get(Counter::MeshFullData) > 0,
        "the rings never filled"
    );
}

#[test]
fn a_request_that_is_pushed_after_its_topic_has_moved_is_not_overtaken() {
    // The clock stands still, so the move never gives up its wait.
    let runtime = open(EngineOptions {
        shards: 2,
        clock: Clock::manual().0,
        ..options()
    })
    .unwrap();
    let (source, topic) = memory_topic(&runtime, "t");
    let target = runtime.handle(1 - source.index());
    let held = HeldOwner::new(|| runtime.handle(runtime.shard_of("t")));
    let (reply, moved) = reply();
    let request = Control::Move(MoveTopic {
        topic: "t".to_owned(),
        to: target.index(),
        reason: "test".to_owned(),
        reply,
    });
    source.control(request).unwrap();
    while runtime.shard_of("t") == source.index() {
        stats(target);
    }
    let deleted = target.call(Request::Named("t".to_owned(), NamedOp::Delete));
    // These turns are enough for the rest of the move, and for the deletion.
    (0..20).for_each(|_| drop((stats(source), stats(target))));
    let policy = held.call(ShardCall::policy(topic));
    drop(held);
    block_on(policy).expect("the topic still exists");
    block_on(moved).unwrap().unwrap();
    block_on(deleted).unwrap();
}
