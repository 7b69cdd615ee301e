//! Lane scheduling and fences, tested on an inbox without a shard.

mod preempted;

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use pelton_broker::storage::{Durability, Position};
use pelton_broker::{
    ConsumerId, ConsumerOp, Handled, ProducerId, Request, SeekKind, ShardOp, SubscriptionOp,
};
use pelton_rings::{SlotSender, slots};
use pelton_sys::Clock;

use crate::endpoint::producer_port::ProducerKind;
use crate::endpoint::slots::SlotAllocator;
use crate::event_loop::inbox::{Inbox, Input, Item};
use crate::mesh::message::PeerMessage;
use crate::mesh::{Outbox, connect};
use crate::port::memory::Budget;
use crate::port::{Control, Data, Ports, ProducerSignal, Publish, Settlement, ShardHandle, Shared};

/// The inbox of shard 0 and its senders.
struct Fixture {
    inbox: Inbox,
    handle: ShardHandle,
    /// The outbox of shard 1.
    peer: Outbox,
    rings: Vec<(ProducerId, SlotSender<Publish>)>,
}

fn fixture() -> Fixture {
    fixture_with_slots((256, 1_024))
}

fn fixture_with_slots(lane_slots: (usize, usize)) -> Fixture {
    let clock = Clock::new();
    let (shared, lanes) = Shared::new(0, 2, lane_slots, Budget::unlimited());
    let (other, _) = Shared::new(1, 2, lane_slots, Budget::unlimited());
    let mut ends = connect(&[Arc::clone(&shared), other]);
    let (peer, _) = ends.pop().unwrap();
    let (_, peers) = ends.pop().unwrap();
    let inbox = Inbox::new(Arc::clone(&shared), lanes, peers, SlotAllocator::default());
    Fixture {
        inbox,
        handle: ShardHandle { shared, clock },
        peer,
        rings: Vec::new(),
    }
}

impl Fixture {
    fn control(&self) -> bool {
        self.handle
            .request(Request::Shard(ShardOp::Stats), Ports::None)
            .is_ok()
    }

    fn data(&self, entry: u64) -> bool {
        self.handle.data(ack(entry)).is_ok()
    }

    fn producer(&mut self, queue: usize) -> usize {
        let (ring, receiver) = slots(queue);
        let signal = Arc::new(ProducerSignal::new());
        let slot = self
            .inbox
            .producers_mut()
            .open(receiver, signal, ProducerKind::default())
            .unwrap();
        let id = ProducerId { slot, serial: 1 };
        self.inbox.producers_mut().attach(id);
        self.rings.push((id, ring));
        self.rings.len() - 1
    }

    /// Publishes an entry with `number` as its arrival time.
    fn publish(&mut self, producer: usize, number: u64) -> bool {
        let (id, ring) = &mut self.rings[producer];
        let pushed = ring.push_with(|slot| slot.arrived_ns = number).is_ok();
        self.handle.published(id.slot);
        pushed
    }

    /// Dispatches one item and returns its lane: 'c' or 'd'.
    fn take(&mut self) -> Option<char> {
        self.inbox.poll();
        self.next(|_| Handled::Taken).map(|next| match next {
            Next::Shard(Item::Control(_)) => 'c',
            _ => 'd',
        })
    }

    /// Dispatches one item.
    fn next(&mut self, mut sink: impl FnMut(&Input<'_>) -> Handled) -> Option<Next> {
        let mut budget = 1;
        let mut data = None;
        let item = self.inbox.take(&mut budget, |input| {
            let handled = sink(&input);
            if let (Input::Data(ack), Handled::Taken) = (input, handled) {
                data = Some(ack);
            }
            handled
        });
        match item {
            Some(item) => Some(Next::Shard(item)),
            None if budget == 1 => None,
            None => Some(data.map_or(Next::Entry, Next::Data)),
        }
    }
}

/// A dispatched item.
#[derive(Debug)]
enum Next {
    Entry,
    Data(Data),
    Shard(Item),
}

fn ack(entry: u64) -> Data {
    let consumer = ConsumerId { slot: 0, serial: 1 };
    Data::new(consumer, Settlement::Ack(Position { ledger: 1, entry }))
}

#[test]
fn prio_low_starved_data_gets_its_share_however_much_control_there_is() {
    let mut fixture = fixture();
    let producer = fixture.producer(64);
    let mut sequence = 0;
    let mut order = Vec::new();
    for _ in 0..100_000 {
        while fixture.control() {}
        while fixture.data(0) {}
        while fixture.publish(producer, sequence) {
            sequence += 1;
        }
        order.push(fixture.take().unwrap());
    }
    let data = |n: usize| order[..n].iter().filter(|&&lane| lane == 'd').count();
    assert!(order[..32].iter().all(|&lane| lane == 'c'));
    assert_eq!(order[32], 'd');
    assert_eq!((data(3_600), data(100_000)), (397, 11_108));
    let ahead = order
        .windows(360)
        .map(|w| w.iter().filter(|&&l| l == 'd').count())
        .min();
    assert!(ahead >= Some((360 - 32_usize).div_ceil(9)), "{ahead:?}");
}

#[test]
fn prio_low_starved_single_control_request_overtakes_any_data() {
    let mut fixture = fixture();
    let producer = fixture.producer(64);
    let (mut sequence, mut since) = (0, 0);
    for i in 0..20_000 {
        while fixture.publish(producer, sequence) {
            sequence += 1;
        }
        while fixture.data(0) {}
        if i % 100 == 99 {
            assert!(fixture.control());
            assert_eq!(fixture.take(), Some('c'), "after {since} data items");
            since = 0;
        } else {
            assert_eq!(fixture.take(), Some('d'));
            since += 1;
        }
    }
}

#[test]
fn prio_low_starved_bursts_of_31_controls_still_leave_data_one_in_nine() {
    let mut fixture = fixture();
    let (mut dispatched, mut data) = (0_u32, 0_u32);
    for _ in 0..1_000 {
        for _ in 0..31 {
            assert!(fixture.control());
        }
        let mut control = 0;
        while control < 31 {
            while fixture.data(0) {}
            dispatched += 1;
            match fixture.take().unwrap() {
                'c' => control += 1,
                _ => data += 1,
            }
        }
        // One more data item while control is empty. This would reset a naive starvation counter.
        while fixture.data(0) {}
        dispatched += 1;
        data += u32::from(fixture.take() == Some('d'));
    }
    assert!(
        data >= (dispatched - 32).div_ceil(9),
        "{data} of {dispatched}"
    );
}

/// For every source, data that arrives during a turn is scheduled like data already queued.
#[test]
fn sporadic_data_waits_for_at_most_32_control_items() {
    const DISPATCHED: usize = 36_000;
    for way in ["lane", "producer", "peer"] {
        let mut fixture = fixture();
        let producer = fixture.producer(64);
        // The number of control items dispatched when each waiting item arrived.
        let mut waiting = VecDeque::new();
        let (mut control, mut data, mut while_data_waits) = (0_usize, 0_usize, 0_usize);
        for dispatched in 0..DISPATCHED {
            if dispatched % 64 == 0 {
                fixture.inbox.poll();
            }
            while fixture.control() {}
            if dispatched % 10 == 0 {
                match way {
                    "lane" => assert!(fixture.data(0)),
                    "producer" => assert!(fixture.publish(producer, 0)),
                    _ => {
                        fixture.peer.reply_dead_letter(0, 0, Ok(1));
                        fixture.peer.flush(&mut pelton_metrics::Counters::new());
                    }
                }
                waiting.push_back(control);
            }
            while_data_waits += usize::from(!waiting.is_empty());
            if let Next::Shard(Item::Control(_)) = fixture.next(|_| Handled::Taken).unwrap() {
                control += 1;
                continue;
            }
            data += 1;
            let waited = control - waiting.pop_front().unwrap();
            assert!(waited <= 32, "{way}: item {data} waited for {waited}");
        }
        let least = (while_data_waits - 32).div_ceil(9);
        assert!(data >= least, "{way}: {data} of {while_data_waits}");
        assert!(data + 1 >= DISPATCHED / 10, "{way}: {data} items served");
    }
}

#[test]
fn stray_publish_found_behind_control_keeps_the_shard_awake() {
    let mut fixture = fixture();
    let producer = fixture.producer(4);
    let _moved = fixture
        .inbox
        .release(fixture.rings[producer].0.slot)
        .unwrap();
    fixture.inbox.poll();
    assert!(fixture.publish(producer, 0) && fixture.control());
    let next = fixture.next(|_| Handled::Taken);
    assert!(matches!(next, Some(Next::Shard(Item::Control(_)))));
    assert!(
        fixture.inbox.has_work(),
        "the signal must be relayed to the new owner"
    );
}

#[test]
fn data_sources_are_served_round_robin_in_order() {
    let mut fixture = fixture();
    let producers = [fixture.producer(64), fixture.producer(64)];
    for sequence in 0..64 {
        for producer in producers {
            assert!(fixture.publish(producer, sequence));
        }
        assert!(fixture.data(sequence));
        fixture.peer.reply_dead_letter(0, sequence, Ok(1));
    }
    fixture.peer.flush(&mut pelton_metrics::Counters::new());
    let mut next = [0_u64; 4];
    let mut visits: Vec<(usize, u32)> = Vec::new();
    fixture.inbox.poll();
    loop {
        let mut published = None;
        let item = fixture.next(|input| {
            if let Input::Publish(id, publish) = input {
                published = Some((id.slot as usize, publish.arrived_ns));
            }
            Handled::Taken
        });
        let (source, number) = match item {
            None => break,
            Some(Next::Entry) => published.unwrap(),
            Some(Next::Data(Data {
                how: Settlement::Ack(position),
                ..
            })) => (2, position.entry),
            Some(Next::Shard(Item::Peer {
                from: 1,
                data: PeerMessage::DeadLetterReply { token, .. },
            })) => (3, token),
            Some(other) => panic!("{other:?}"),
        };
        assert_eq!(number, next[source], "FIFO within source {source}");
        next[source] += 1;
        match visits.last_mut() {
            Some((last, count)) if *last == source => *count += 1,
            _ => visits.push((source, 1)),
        }
    }
    assert_eq!(next, [64; 4]);
    assert_eq!(visits.len(), 16);
    assert!(visits.iter().all(|&(_, count)| count == 16), "{visits:?}");
}

#[test]
fn blocked_entry_keeps_its_position_and_blocks_only_its_producer() {
    let mut fixture = fixture();
    let (held, free) = (fixture.producer(16), fixture.producer(16));
    for sequence in 0..8 {
        assert!(fixture.publish(held, sequence));
        assert!(fixture.publish(free, sequence));
    }
    let mut offered = Vec::new();
    let mut received = Vec::new();
    let mut drain = |fixture: &mut Fixture, room: bool| {
        fixture.inbox.poll();
        while let Some(next) = fixture.next(|input| {
            let Input::Publish(id, publish) = input else {
                panic!()
            };
            if id.slot == 0 {
                offered.push(publish.arrived_ns);
                if !room {
                    return Handled::Held;
                }
            }
            received.push((id.slot, publish.arrived_ns));
            Handled::Taken
        }) {
            assert!(matches!(next, Next::Entry));
        }
        (std::mem::take(&mut offered), std::mem::take(&mut received))
    };
    let (offered, received) = drain(&mut fixture, false);
    assert_eq!(offered, [0], "once per turn");
    assert_eq!(
        received,
        (0..8).map(|sequence| (1, sequence)).collect::<Vec<_>>()
    );
    assert!(
        !fixture.inbox.has_work(),
        "it does not keep the shard awake"
    );
    assert!(fixture.inbox.producers_mut().any_blocked());
    let (offered, received) = drain(&mut fixture, false);
    assert_eq!((offered, received), (vec![0], vec![]));
    let (_, received) = drain(&mut fixture, true);
    assert_eq!(
        received,
        (0..8).map(|sequence| (0, sequence)).collect::<Vec<_>>()
    );
    assert!(!fixture.inbox.producers_mut().any_blocked());
}

#[test]
fn fenced_close_follows_exactly_its_own_entries() {
    let mut fixture = fixture();
    let producers: VecDeque<usize> = (0..50).map(|_| fixture.producer(128)).collect();
    for &producer in &producers {
        for sequence in 0..100 {
            assert!(fixture.publish(producer, sequence));
        }
    }
    for &producer in &producers {
        let request = Request::CloseProducer {
            producer: fixture.rings[producer].0,
        };
        assert!(fixture.handle.request(request, Ports::None).is_ok());
    }
    let mut taken = [0_u64; 50];
    let mut closed = [false; 50];
    loop {
        fixture.inbox.poll();
        let item = fixture.next(|input| {
            let Input::Publish(id, publish) = input else {
                panic!()
            };
            let slot = id.slot as usize;
            assert!(!closed[slot]);
            assert_eq!(publish.arrived_ns, taken[slot]);
            taken[slot] += 1;
            Handled::Taken
        });
        match item {
            None => break,
            Some(Next::Shard(Item::Control(stamped))) => {
                let Control::Request { request, .. } = stamped.control else {
                    panic!()
                };
                let Request::CloseProducer { producer } = request else {
                    panic!()
                };
                let slot = producer.slot as usize;
                assert_eq!(taken[slot], 100);
                closed[slot] = true;
                // Published after the close, so it is refused.
                assert!(fixture.publish(slot, 100));
            }
            Some(_) => {}
        }
    }
    assert!(closed.iter().all(|&closed| closed));
    assert!(taken.iter().all(|&taken| taken == 100));
}

#[test]
fn consumer_close_waits_for_earlier_acks_and_other_control_does_not() {
    let mut fixture = fixture();
    for entry in 0..100 {
        assert!(fixture.data(entry));
    }
    let request = || Request::Consumer(ConsumerId { slot: 0, serial: 1 }, ConsumerOp::FlushAcks);
    assert!(fixture.handle.request(request(), Ports::None).is_ok());
    for entry in 100..200 {
        assert!(fixture.data(entry));
    }
    assert!(fixture.control());
    let mut order = Vec::new();
    fixture.inbox.poll();
    while let Some(next) = fixture.next(|_| Handled::Taken) {
        order.push(match next {
            Next::Data(_) => 'd',
            Next::Shard(Item::Control(item)) if is_fenced(&item.control) => 'f',
            _ => 's',
        });
    }
    assert_eq!(order.iter().position(|&c| c == 's'), Some(0), "not fenced");
    let acks = order.iter().position(|&c| c == 'f').unwrap() - 1;
    // The fence is set when the request is popped, and covers everything pushed until then.
    assert_eq!(acks, 200);
    assert_eq!(order.len(), 202);
}

#[test]
fn seek_and_unsubscribe_wait_for_earlier_acks() {
    let (topic, name) = (pelton_broker::TopicId(0), || "s".to_owned());
    let to = pelton_broker::InitialPosition::Earliest.into();
    for request in [
        Request::Subscription(topic, name(), SubscriptionOp::Seek(to, SeekKind::Plain)),
        Request::Subscription(topic, name(), SubscriptionOp::LastPosition),
        Request::Subscription(topic, name(), SubscriptionOp::Delete),
    ] {
        let mut fixture = fixture();
        assert!((0..100).all(|entry| fixture.data(entry)));
        assert!(fixture.handle.request(request, Ports::None).is_ok());
        fixture.inbox.poll();
        let mut taken = std::iter::from_fn(|| fixture.next(|_| Handled::Taken));
        assert_eq!(taken.position(|it| matches!(it, Next::Shard(_))), Some(100));
    }
}

#[test]
fn overflow_preserves_lane_order() {
    let mut fixture = fixture();
    let consumer = ConsumerId { slot: 0, serial: 1 };
    let data = (0..).take_while(|&i| fixture.data(i)).count() as u64;
    for i in data..data + 300 {
        fixture.handle.keep_data(ack(i)).unwrap();
    }
    let close = Request::Consumer(consumer, ConsumerOp::Close);
    let _closed = fixture.handle.request(close, Ports::None).unwrap();
    let control = 1 + (0..).take_while(|_| fixture.control()).count();
    let (reply, _from) = crate::port::reply();
    let flush = Control::Request {
        request: Request::Consumer(consumer, ConsumerOp::FlushAcks),
        ports: Ports::None,
        reply,
    };
    fixture.handle.keep_control(flush).unwrap();

    let (mut acks, mut controls, mut fenced) = (0, 0, Vec::new());
    assert!(fixture.inbox.has_work());
    assert_eq!(fixture.inbox.depths(), (control + 1, data as usize + 300));
    loop {
        fixture.inbox.poll();
        match fixture.next(|_| Handled::Taken) {
            None => break,
            Some(Next::Data(ack_of)) => {
                assert_eq!(ack_of, ack(acks), "out of order");
                acks += 1;
                // The lane reports full until its overflow queue is empty.
                assert_eq!(fixture.handle.data(ack(9)).is_ok(), acks >= data + 300);
                if acks >= data + 300 {
                    break;
                }
            }
            Some(Next::Shard(Item::Control(item))) if is_fenced(&item.control) => {
                fenced.push(acks);
            }
            Some(Next::Shard(Item::Control(_))) => controls += 1,
            other => panic!("{other:?}"),
        }
    }
    while let Some(next) = fixture.next(|_| Handled::Taken) {
        if let Next::Shard(Item::Control(item)) = next
            && is_fenced(&item.control)
        {
            fenced.push(acks);
        }
    }
    assert_eq!(controls, control - 1);
    assert_eq!(fenced, [data + 300; 2], "a close or flush in front of acks");
    assert!(fixture.control(), "room again");
}

fn is_fenced(control: &Control) -> bool {
    matches!(
        control,
        Control::Request {
            request: Request::Consumer(_, ConsumerOp::FlushAcks)
                | Request::Consumer(_, ConsumerOp::Close),
            ..
        }
    )
}

#[test]
fn full_lane_does_not_affect_the_other() {
    let fixture = fixture();
    while fixture.data(0) {}
    assert_eq!(fixture.inbox.depths(), (0, 1_024));
    let mut control = 0;
    while fixture.control() {
        control += 1;
    }
    assert_eq!(control, 256);
}

#[test]
fn closing_the_inbox_counts_queued_items_and_fails_their_replies() {
    let mut fixture = fixture();
    let pending: Vec<_> = (0..10)
        .map(|_| {
            fixture
                .handle
                .request(Request::Shard(ShardOp::Stats), Ports::None)
                .unwrap()
        })
        .collect();
    for entry in 0..500 {
        assert!(fixture.data(entry));
    }
    assert_eq!(fixture.inbox.close(), (10, 500));
    assert!(pending.iter().all(|from| from.try_take().is_err()));
    assert!(!fixture.control() && !fixture.data(0));
    assert!(fixture.handle.is_closed());
}

#[test]
fn lane_levels_and_forced_items_are_reported() {
    let mut fixture = fixture();
    let producer = fixture.producer(64);
    for i in 0..40 {
        assert!(fixture.control() && fixture.data(i));
        let (id, ring) = &mut fixture.rings[producer];
        assert!(ring.push_with(|slot| slot.arrived_ns = 1_000 + i).is_ok());
        fixture.handle.published(id.slot);
    }
    let order: String = std::iter::from_fn(|| fixture.take()).take(41).collect();
    assert_eq!(order, "c".repeat(32) + "d" + &"c".repeat(8));
    assert_eq!(
        (fixture.inbox.take_forced(), fixture.inbox.take_forced()),
        (1, 0)
    );
    let levels = fixture.inbox.levels(5_000);
    assert_eq!((levels.control, levels.credit), (0, 0));
    assert_eq!(levels.data as u64 + levels.entries, 79);
    let first_ns = 1_040 - levels.entries;
    assert_eq!(levels.oldest_entry_ns, 5_000 - first_ns);
    assert_eq!(levels.capacity, (256, 1_024));
}

#[test]
fn a_request_that_is_queued_when_the_shard_panics_fails_instead_of_waiting() {
    let Fixture { inbox, handle, .. } = fixture();
    let request = Request::open_topic("t".to_owned(), Durability::Memory);
    let reply = handle.request(request, Ports::None).unwrap();
    let died = catch_unwind(AssertUnwindSafe(move || {
        let _inbox = inbox;
        panic!("this panic is part of the test");
    }));
    assert!(died.is_err() && reply.try_take().is_err());
}
