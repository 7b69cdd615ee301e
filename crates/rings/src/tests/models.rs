//! Loom models of ordering, exclusive slot access, close and drop. Wake-ups are modelled in
//! `wake_models.rs`.
//!
//! Run with `RUSTFLAGS="--cfg loom" cargo test --release -p pelton-rings --lib`.

use std::sync::Arc as StdArc;

use loom::thread;

use crate::{
    Full, Item, PriorityReceiver, PriorityRing, SlotReceiver, Wake, priority, slots, spsc,
};

/// Just before the integer wraps, so that every model crosses it.
pub(crate) const START: usize = usize::MAX;

/// Checks `model` in every interleaving with at most `preemptions` forced switches.
pub(crate) fn check(preemptions: usize, model: impl Fn() + Sync + Send + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(preemptions);
    builder.check(model);
}

/// Checks `model` with the initial slots of a ring of two that does not grow, and of one that does.
fn check_fixed_and_growing(model: fn(usize)) {
    for initial in [2, 1] {
        check(3, move || model(initial));
    }
}

#[test]
fn spsc_of_two_passes_values_in_order() {
    check_fixed_and_growing(|initial| {
        let (mut sender, mut receiver) = spsc::starting_at(initial, 2, START);
        let producer = thread::spawn(move || {
            let mut refused = 0;
            for value in 0..4 {
                refused += usize::from(sender.push(Box::new(value - refused)).is_err());
            }
            4 - refused
        });
        let mut popped = 0;
        for _ in 0..2 {
            if let Some(value) = receiver.peek() {
                assert_eq!(**value, popped);
            }
            if let Some(value) = receiver.pop() {
                assert_eq!(*value, popped);
                popped += 1;
            }
        }
        let pushed = producer.join().unwrap();
        assert_eq!(receiver.len(), pushed - popped);
        while let Some(value) = receiver.pop() {
            assert_eq!(*value, popped);
            popped += 1;
        }
        assert_eq!(popped, pushed);
    });
}

#[test]
fn spsc_of_one_passes_values_in_order() {
    check(3, || {
        let (mut sender, mut receiver) = spsc::starting_at(1, 1, START);
        let producer = thread::spawn(move || {
            let first = sender.push(1).is_ok();
            assert!(first);
            sender.push(2).is_ok()
        });
        let popped = [receiver.pop(), receiver.pop()];
        let second = producer.join().unwrap();
        match popped {
            [Some(1), None] | [None, Some(1)] => assert_eq!(receiver.pop(), second.then_some(2)),
            [Some(1), Some(2)] => assert!(second),
            [None, None] => assert_eq!(receiver.pop(), Some(1)),
            other => panic!("{other:?}"),
        }
    });
}

#[test]
fn spsc_chunks_are_published_once_and_in_order() {
    check(3, || {
        let (mut sender, mut receiver) = spsc::starting_at(2, 2, START);
        let producer = thread::spawn(move || {
            let mut values = 0..4;
            sender.push_chunk(&mut values) + sender.push_chunk(&mut values)
        });
        let mut popped = 0;
        let first = receiver.pop_chunk(3, |value| {
            assert_eq!(value, popped);
            popped += 1;
        });
        assert_ne!(first, 1, "two are shown at once, or none");
        let pushed = producer.join().unwrap();
        receiver.pop_chunk(4, |value| {
            assert_eq!(value, popped);
            popped += 1;
        });
        assert_eq!(popped, pushed);
    });
}

#[test]
fn spsc_closed_by_the_sender_is_drained_first() {
    check(3, || {
        let (mut sender, mut receiver) = spsc::starting_at(2, 2, START);
        let producer = thread::spawn(move || sender.push(7).unwrap());
        let mut popped = 0;
        loop {
            let closed = receiver.is_closed();
            match receiver.pop() {
                Some(value) => popped += value,
                None if closed => break,
                None => thread::yield_now(),
            }
        }
        assert_eq!(popped, 7);
        producer.join().unwrap();
    });
}

#[test]
fn spsc_ends_dropped_at_any_time_drop_each_value_once() {
    check_fixed_and_growing(|initial| {
        let token = StdArc::new(());
        let (mut sender, mut receiver) = spsc::starting_at(initial, 2, START);
        let values = [
            StdArc::clone(&token),
            StdArc::clone(&token),
            StdArc::clone(&token),
        ];
        let producer = thread::spawn(move || {
            for value in values {
                let _refused = sender.push(value);
            }
        });
        drop(receiver.pop());
        drop(receiver);
        producer.join().unwrap();
        assert_eq!(StdArc::strong_count(&token), 1);
    });
}

struct OneBuffer(crate::Stack<crate::SlotBuffer<u32>>);

impl crate::Depot<crate::SlotBuffer<u32>> for OneBuffer {
    fn take(&self, _len: usize) -> Option<crate::SlotBuffer<u32>> {
        self.0.pop()
    }

    fn put(&self, mut buffer: crate::SlotBuffer<u32>) {
        buffer.for_each(|it| *it = u32::MAX);
        drop(self.0.push(buffer));
    }
}

#[test]
fn a_buffer_returns_from_the_depot_only_after_both_sides_have_left_it() {
    check(3, || {
        let (mut sender, mut receiver) = slots::starting_at::<u32>(1, 4, START);
        let depot = std::sync::Arc::new(OneBuffer(crate::Stack::new(1)));
        receiver.set_depot(depot);
        sender.push_with(|it| *it = 0).unwrap();
        let producer = thread::spawn(move || {
            (1..4).for_each(|value| sender.push_with(|it| *it = value).unwrap());
        });
        let mut popped = Vec::from_iter((0..2).filter_map(|_| receiver.pop_with(|it| *it)));
        producer.join().unwrap();
        popped.extend(std::iter::from_fn(|| receiver.pop_with(|it| *it)));
        assert_eq!(popped, [0, 1, 2, 3]);
    });
}

#[test]
fn slots_are_used_by_one_side_at_a_time() {
    check_fixed_and_growing(|initial| {
        let (mut sender, mut receiver) = slots::starting_at::<Vec<u32>>(initial, 2, START);
        let producer = thread::spawn(move || {
            let mut pushed = 0;
            // A burst of two, then lone values.
            for publishes in [false, true, true, true] {
                let push = sender.stage_with(|slot| {
                    slot.clear();
                    slot.push(pushed);
                });
                pushed += u32::from(push.is_ok());
                if publishes {
                    sender.publish();
                }
            }
            pushed
        });
        let mut expected = 0;
        let mut pop = |receiver: &mut SlotReceiver<Vec<u32>>| {
            let has_value = !receiver.is_empty();
            let seen = receiver.pop_with(|slot| {
                assert_eq!(*slot, [expected]);
                slot.push(9);
                expected += 1;
            });
            assert!(seen.is_some() || !has_value);
            // Only after a pop, so that the first one has to find its value by itself.
            if seen.is_some() {
                receiver.peek(0, |slot| assert_eq!(*slot, [expected]));
                receiver.peek(1, |slot| assert_eq!(*slot, [expected + 1]));
            }
            seen.is_some()
        };
        for _ in 0..2 {
            pop(&mut receiver);
        }
        let pushed = producer.join().unwrap();
        while pop(&mut receiver) {}
        assert_eq!(expected, pushed);
        assert!(receiver.is_closed());
    });
}

pub(crate) type Ring = PriorityRing<u32, u32>;

/// Checks per-source order. A value is `10 * source + sequence number`.
#[derive(Default)]
pub(crate) struct Popped {
    next: [u32; 3],
    pub(crate) count: u32,
}

impl Popped {
    fn take(&mut self, value: u32) {
        let next = &mut self.next[value as usize / 10];
        assert_eq!(value % 10, *next, "order of source {}", value / 10);
        *next += 1;
        self.count += 1;
    }

    pub(crate) fn drain(&mut self, receiver: &mut PriorityReceiver<u32, u32>) {
        while let Some(Item::Control(value) | Item::Data(value)) = receiver.pop() {
            self.take(value);
        }
    }
}

#[test]
fn mpsc_two_by_two_at_capacity_two() {
    check(3, || {
        let (ring, mut receiver) = priority::starting_at(1, 2, START);
        let producers: Vec<_> = (0..2)
            .map(|source| {
                let ring: Ring = ring.clone();
                thread::spawn(move || {
                    let mut pushed = 0;
                    for _ in 0..2 {
                        match ring.push_data(source * 10 + pushed) {
                            Ok(wake) => {
                                assert_eq!(wake, Wake::NotNeeded);
                                pushed += 1;
                            }
                            Err(Full(value)) => assert_eq!(value, source * 10 + pushed),
                        }
                    }
                    pushed
                })
            })
            .collect();
        let mut popped = Popped::default();
        for _ in 0..2 {
            if let Some(value) = receiver.pop_data() {
                popped.take(value);
            }
        }
        let pushed: u32 = producers
            .into_iter()
            .map(|producer| producer.join().unwrap())
            .sum();
        assert!(pushed >= 2 && ring.len() == (pushed - popped.count) as usize);
        popped.drain(&mut receiver);
        assert_eq!((popped.count, receiver.is_drained()), (pushed, true));
    });
}

#[test]
fn mpsc_of_one_passes_values_of_two_pushers() {
    check(3, || {
        let (ring, mut receiver) = priority::starting_at(1, 1, START);
        let other: Ring = ring.clone();
        let producer = thread::spawn(move || u32::from(other.push_data(0).is_ok()));
        let mut popped = Popped::default();
        let mut pushed = 0;
        for _ in 0..2 {
            pushed += u32::from(ring.push_data(10 + pushed).is_ok());
            if let Some(value) = receiver.pop_data() {
                popped.take(value);
            }
        }
        pushed += producer.join().unwrap();
        popped.drain(&mut receiver);
        assert_eq!(popped.count, pushed);
    });
}

#[test]
fn a_push_that_is_passed_over_arrives_once_and_in_order() {
    check(3, || {
        let (ring, mut receiver) = priority::starting_at(1, 2, START);
        let other: Ring = ring.clone();
        let push = |ring: &Ring, values: std::ops::Range<u32>| {
            values.take_while(|&it| ring.push_data(it).is_ok()).count()
        };
        let producer = thread::spawn(move || push(&other, 0..2));
        let (mut popped, mut pushed) = (Popped::default(), 0);
        for _ in 0..3 {
            pushed += push(&ring, 10 + pushed as u32..11 + pushed as u32);
            receiver.pass_stalled();
            popped.drain(&mut receiver);
        }
        pushed += producer.join().unwrap();
        for _ in 0..2 {
            receiver.pass_stalled();
            popped.drain(&mut receiver);
        }
        assert_eq!(
            (popped.count as usize, receiver.is_drained()),
            (pushed, true)
        );
    });
}

#[test]
fn drained_is_final_after_close() {
    check(3, || {
        let (ring, mut receiver) = priority::starting_at(1, 2, START);
        let other: Ring = ring.clone();
        let producer = thread::spawn(move || {
            let data = u32::from(other.push_data(0).is_ok());
            data + u32::from(data == 1 && other.push_data(1).is_ok())
        });
        let mut popped = Popped::default();
        popped.drain(&mut receiver);
        ring.close();
        assert!(ring.push_data(20).is_err());
        while !receiver.is_drained() {
            popped.drain(&mut receiver);
            thread::yield_now();
        }
        assert_eq!(popped.count, producer.join().unwrap());
        assert_eq!(receiver.pop(), None);
    });
}

#[test]
fn an_inbox_dropped_at_any_time_drops_each_value_once() {
    check(3, || {
        let token = StdArc::new(());
        let (ring, mut receiver) = priority::starting_at(1, 2, START);
        let values = [StdArc::clone(&token), StdArc::clone(&token)];
        let producer = thread::spawn(move || {
            for value in values {
                let _refused: Result<Wake, Full<StdArc<()>>> = ring.push_data(value);
            }
            let _closed = ring.push_control(());
        });
        drop(receiver.pop());
        drop(receiver);
        producer.join().unwrap();
        assert_eq!(StdArc::strong_count(&token), 1);
    });
}
