//! The types that any number of threads share for values off the fast path.

use std::sync::Arc;
use std::thread;

use crate::{AtomicArc, OnceBox, Queue, Shelf, Stack, unbounded};

#[test]
fn an_atomic_arc_frees_each_value_once_while_threads_load_and_restore_it() {
    let values = [0, 1].map(Arc::new);
    let cell = AtomicArc::new(Some(Arc::clone(&values[0])));
    thread::scope(|scope| {
        for first in 0..4 {
            let (cell, values) = (&cell, &values);
            scope.spawn(move || {
                for round in first..20_000 {
                    let loaded = cell.load().unwrap();
                    let other = Some(Arc::clone(&values[1 - *loaded]));
                    match round % 3 {
                        0 => cell.store(other),
                        1 => _ = cell.compare_and_store(Some(&loaded), other),
                        _ => {}
                    }
                }
            });
        }
    });
    assert!(!cell.compare_and_store(None, None) && values.iter().any(|it| cell.holds(it)));
    drop(cell);
    assert_eq!(values.each_ref().map(Arc::strong_count), [1, 1]);
}

#[test]
fn a_once_box_keeps_the_first_value_that_is_complete() {
    let (cell, token) = (OnceBox::default(), Arc::new(()));
    let value = cell.get_or_init(|| {
        cell.get_or_init(|| (1, Arc::clone(&token)));
        (2, Arc::clone(&token))
    });
    assert_eq!((value.0, Arc::strong_count(&token)), (1, 2));
    drop(cell);
    assert_eq!(Arc::strong_count(&token), 1);
}

#[test]
fn a_queue_passes_each_value_once_in_the_order_of_its_thread() {
    const EACH: usize = 5_000;
    let queue = Queue::default();
    let mut all = thread::scope(|scope| {
        let threads = [0, 1, 2, 3].map(|source| {
            let queue = &queue;
            scope.spawn(move || {
                let push_and_pop = |number| {
                    queue.push((source, number));
                    queue.pop().expect("each thread pushes before it pops")
                };
                let popped = Vec::from_iter((0..EACH).map(push_and_pop));
                let from = |source| popped.iter().filter(move |it| it.0 == source);
                assert!((0..4).all(|source| from(source).is_sorted()));
                popped
            })
        });
        threads.map(|it| it.join().unwrap()).concat()
    });
    all.sort_unstable();
    assert!(
        all.into_iter()
            .eq((0..4 * EACH).map(|it| (it / EACH, it % EACH)))
    );
    assert_eq!((queue.is_empty(), queue.len()), (true, 0));
}

#[test]
fn a_long_queue_is_dropped_without_recursion() {
    let queue = Queue::default();
    (0..200_000).for_each(|it| queue.push(it));
    assert_eq!((queue.pop(), queue.len()), (Some(0), 199_999));
}

#[test]
fn the_end_of_a_receiver_drops_its_values_and_refuses_more() {
    let ((sender, receiver), token) = (unbounded(), Arc::new(()));
    sender.send(Arc::clone(&token)).unwrap();
    drop(receiver);
    assert_eq!(Arc::strong_count(&token), 1);
    assert!(sender.send(token).is_err());
}

#[test]
fn a_stack_takes_exactly_its_capacity_and_drains_oldest_first() {
    let (stack, mut drained) = (Stack::new(3), Vec::new());
    for _ in 0..2 {
        assert_eq!(
            [1, 2, 3, 4].map(|it| stack.push(it)),
            [Ok(()), Ok(()), Ok(()), Err(4)]
        );
        assert_eq!((stack.pop(), stack.push(5)), (Some(3), Ok(())));
        stack.drain_into(&mut drained);
        assert!(stack.is_empty() && stack.pop().is_none());
    }
    assert_eq!(drained, [1, 2, 5, 1, 2, 5]);
}

#[test]
fn a_shelf_gives_up_only_a_value_that_is_old_enough() {
    let shelf = Shelf::default();
    shelf.put(5, 'a');
    shelf.put(6, 'b');
    assert_eq!(
        [5, 6, u64::MAX].map(|it| shelf.take_older_than(it)),
        [None, Some('a'), None]
    );
    shelf.put(u64::MAX, 'c');
    assert_eq!(shelf.take(), Some('c'));
}
