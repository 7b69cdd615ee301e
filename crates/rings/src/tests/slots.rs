//! Tests of the in-place ring.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;

use proptest::prelude::*;

use super::known_failures::wait_for;
use crate::slots::{slots, starting_at};
use crate::sync::Full;
use crate::{Depot, SlotBuffer, Stack};

fn set<T>(value: T) -> impl FnOnce(&mut T) {
    move |slot| *slot = value
}

#[test]
fn peek_does_not_pop() {
    let (mut sender, mut receiver) = slots::<u8>(2);
    assert_eq!(receiver.front().copied(), None);
    assert!((7..9).all(|value| sender.push_with(set(value)).is_ok()));
    assert_eq!(receiver.front().copied(), Some(7));
    assert_eq!(
        (receiver.len(), receiver.pop_with(|value| *value)),
        (2, Some(7))
    );
    assert_eq!(receiver.front().copied(), Some(8));
}

#[test]
fn staged_slots_take_room_and_appear_together() {
    let (mut sender, mut receiver) = starting_at::<u8>(4, 4, usize::MAX - 1);
    for lap in 0..3 {
        sender.push_with(set(lap)).unwrap();
        (1..4).for_each(|value| sender.stage_with(set(value)).unwrap());
        assert_eq!((sender.next_free(), receiver.len()), (None, 1));
        assert_eq!(receiver.pop_with(|value| *value), Some(lap));
        receiver.pop();
        assert!(receiver.is_empty());
        sender.publish();
        assert_eq!(receiver.len(), 3);
        assert!(std::iter::from_fn(|| receiver.pop_with(|value| *value)).eq(1..4));
    }
}

#[test]
fn slots_keep_their_buffers_from_lap_to_lap() {
    let (mut sender, mut receiver) = slots::<Vec<u8>>(2);
    let mut buffers = Vec::new();
    for lap in 0..3 {
        for _ in 0..2 {
            let address = sender.push_with(|body| {
                body.clear();
                body.extend_from_slice(&[lap; 100]);
                body.as_ptr().addr()
            });
            buffers.push(address.unwrap());
        }
        assert_eq!(
            sender.push_with(|_| unreachable!("the ring is full")),
            Err(Full(()))
        );
        for _ in 0..2 {
            receiver
                .pop_with(|body| assert_eq!(body, &[lap; 100]))
                .unwrap();
        }
    }
    assert_eq!(buffers[..2], buffers[2..4]);
    assert_eq!(buffers[..2], buffers[4..]);
}

#[test]
fn a_ring_grows_only_while_it_overflows() {
    let (mut sender, mut receiver) = crate::slots_from::<usize>(8, 1_024);
    for (burst, rounds, allocated) in [(8, 1_000, 8), (1_024, 1, 32), (1_024, 32, 1_024)] {
        for _ in 0..rounds {
            (0..burst).for_each(|value| sender.stage_with(set(value)).unwrap());
            sender.publish();
            assert_eq!((sender.free(), receiver.len()), (1_024 - burst, burst));
            assert!(std::iter::from_fn(|| receiver.pop_with(|value| *value)).eq(0..burst));
        }
        assert_eq!([sender.allocated(), receiver.allocated()], [allocated; 2]);
    }
}

#[test]
fn panicking_push_publishes_nothing() {
    let (mut sender, mut receiver) = slots::<u32>(1);
    let push = AssertUnwindSafe(|| sender.push_with(|_| panic!("injected panic")));
    assert!(catch_unwind(push).is_err());
    assert!(receiver.is_empty());
    assert_eq!(receiver.pop_with(|_| ()), None);
    sender.push_with(set(5)).unwrap();
    assert_eq!(receiver.pop_with(|value| *value), Some(5));
}

#[test]
fn a_pop_that_panics_leaves_the_slot_the_oldest() {
    let (mut sender, mut receiver) = slots::<u32>(2);
    sender.push_with(set(5)).unwrap();
    let pop = AssertUnwindSafe(|| receiver.pop_with(|_| panic!("injected panic")));
    assert!(catch_unwind(pop).is_err());
    assert_eq!((sender.free(), receiver.len()), (1, 1));
    assert_eq!(receiver.pop_with(|value| *value), Some(5));
}

#[test]
fn dropping_either_end_closes_the_ring() {
    let (mut sender, mut receiver) = slots::<u32>(2);
    sender.push_with(set(5)).unwrap();
    assert!(!sender.is_closed() && !receiver.is_closed());
    drop(sender);
    assert!(receiver.is_closed());
    assert_eq!(receiver.pop_with(|value| *value), Some(5));
    let (sender, receiver) = slots::<u32>(2);
    drop(receiver);
    assert!(sender.is_closed());
}

#[test]
fn two_threads_see_every_slot_once_and_in_order() {
    const COUNT: usize = 200_000;
    let (mut sender, mut receiver) = starting_at::<Vec<usize>>(1, 4, usize::MAX - 2);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            for value in 0..COUNT {
                wait_for(|| {
                    sender
                        .push_with(|slot| slot.resize(value % 7 + 1, value))
                        .ok()
                });
            }
        });
        for expected in 0..COUNT {
            let check = |slot: &mut Vec<usize>| {
                assert_eq!(*slot, vec![expected; expected % 7 + 1]);
                slot.clear();
            };
            wait_for(|| receiver.pop_with(check));
        }
    });
}

proptest! {
    #[test]
    fn a_ring_of_slots_behaves_like_a_deque(
        exponent in 0..4u32,
        initial in 0..4u32,
        back in prop_oneof![Just(2usize), Just(10), 0..40usize],
        pushes in proptest::collection::vec(any::<bool>(), 1..300),
    ) {
        let capacity = 1usize << exponent;
        let token = Rc::new(());
        let (mut sender, mut receiver) =
            starting_at::<Option<(usize, Rc<()>)>>(1 << initial, capacity, usize::MAX - back);
        let mut model = VecDeque::new();
        for (serial, push) in pushes.into_iter().enumerate() {
            if push {
                let item = Some((serial, Rc::clone(&token)));
                let pushed = sender.push_with(set(item));
                prop_assert_eq!(pushed.is_ok(), model.len() < capacity);
                if pushed.is_ok() {
                    model.push_back(serial);
                }
            } else {
                let popped = receiver.pop_with(|slot| slot.as_ref().map(|item| item.0));
                prop_assert_eq!(popped, model.pop_front().map(Some));
            }
            prop_assert_eq!(receiver.len(), model.len());
            prop_assert_eq!(receiver.is_empty(), model.is_empty());
            prop_assert_eq!(sender.free(), capacity - model.len());
            prop_assert!(Rc::strong_count(&token) <= capacity * (1 + usize::from(initial < exponent)) + 1);
        }
        drop(receiver);
        drop(sender);
        prop_assert_eq!(Rc::strong_count(&token), 1);
    }
}

/// A depot that ignores the size that is asked for.
struct AnyBuffer(Stack<SlotBuffer<u8>>);

impl Depot<SlotBuffer<u8>> for AnyBuffer {
    fn take(&self, _len: usize) -> Option<SlotBuffer<u8>> {
        self.0.pop()
    }

    fn put(&self, mut buffer: SlotBuffer<u8>) {
        buffer.for_each(|it| *it = u8::MAX);
        assert!(self.0.push(buffer).is_ok());
    }
}

#[test]
fn a_buffer_that_one_ring_has_left_serves_another_of_its_size() {
    let depot = Arc::new(AnyBuffer(Stack::new(4)));
    // Overflows a buffer, and returns how many of the used slots have come from the depot.
    let overflow = |initial: u8, start| {
        let (mut sender, mut receiver) = starting_at::<u8>(initial.into(), 64, start);
        receiver.set_depot(depot.clone());
        let push = |value| sender.push_with(|it| std::mem::replace(it, value));
        let found = Vec::from_iter((0..=initial).map(push));
        assert!(std::iter::from_fn(|| receiver.pop_with(|it| *it)).eq(0..=initial));
        found.iter().filter(|it| **it == Ok(u8::MAX)).count()
    };
    // The tails that the first ring has left in its buffer lie ahead of the second ring's positions.
    let reused = [(4, 1_000), (4, 0), (2, 0)].map(|(initial, start)| overflow(initial, start));
    assert_eq!(reused, [0, 1, 0]);
}
