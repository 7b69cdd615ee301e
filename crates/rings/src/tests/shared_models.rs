//! Loom models of the types that any number of threads share for values off the fast path.

use std::sync::Arc as StdArc;
use std::task::Wake;

use loom::thread;

use super::idle_models::wake;
use super::models::check;
use crate::sync::{Arc, AtomicBool, AtomicUsize, Ordering};
use crate::{
    AtomicArc, IdleSet, Queue, Shelf, Stack, WaitEntry, WaitHost, WaitList, WakerSlot, WorkBits,
    unbounded,
};

/// Runs `body` on a new thread with a reference to `shared`.
fn spawn<S: 'static, T: 'static>(
    shared: &StdArc<S>,
    body: impl FnOnce(&S) -> T + 'static,
) -> thread::JoinHandle<T> {
    let shared = StdArc::clone(shared);
    thread::spawn(move || body(&shared))
}

/// Loom fails if a reference count is used after it has reached zero, or never does.
#[test]
fn an_atomic_arc_counts_exactly_while_a_value_is_replaced_and_restored() {
    check(3, || {
        // The cell compares addresses. If the last value could get that of a freed one, the allocator
        // would decide which steps the model takes, and loom could not repeat them.
        let [first, second, third] = [1, 2, 3].map(|it| Some(Arc::new(it)));
        let cell = StdArc::new(AtomicArc::new(first));
        let loaders = [(); 2].map(|()| spawn(&cell, |it| *it.load().unwrap()));
        let first = cell.swap(second);
        cell.store(first);
        cell.store(third);
        assert!(
            loaders
                .map(|it| it.join().unwrap())
                .iter()
                .all(|it| (1..=3).contains(it))
        );
    });
}

#[test]
fn a_queue_passes_each_value_once() {
    check(2, || {
        let queue = StdArc::new(Queue::default());
        let push_and_pop = |queue: &Queue<u32>, value| {
            queue.push(value);
            queue.pop().expect("it has pushed")
        };
        let other = spawn(&queue, move |it| push_and_pop(it, 1));
        assert_eq!(push_and_pop(&queue, 2) + other.join().unwrap(), 3);
        assert_eq!((queue.is_empty(), queue.len()), (true, 0));
    });
}

#[test]
fn a_value_that_is_sent_while_the_receiver_ends_is_dropped() {
    check(2, || {
        let ((sender, receiver), token) = (unbounded(), StdArc::new(()));
        let ending = thread::spawn(move || drop(receiver));
        drop(sender.send(StdArc::clone(&token)));
        ending.join().unwrap();
        assert_eq!(StdArc::strong_count(&token), 1);
    });
}

#[test]
fn a_stack_passes_each_value_once_although_a_slot_leaves_and_returns() {
    check(3, || {
        let stack = StdArc::new(Stack::new(3));
        assert_eq!([1, 2].map(|it| stack.push(it)), [Ok(()); 2]);
        let other = spawn(&stack, Stack::pop);
        let mut all = Vec::from_iter([stack.pop(), stack.pop()].into_iter().flatten());
        assert_eq!([3, 4].map(|it| stack.push(it)), [Ok(()); 2]);
        stack.drain_into(&mut all);
        all.extend(other.join().unwrap());
        all.sort_unstable();
        assert_eq!(all, [1, 2, 3, 4]);
    });
}

#[test]
fn a_shelf_gives_its_value_to_one_thread() {
    check(3, || {
        let shelf = StdArc::new(Shelf::default());
        let other = spawn(&shelf, |it| it.take_older_than(2));
        shelf.put(1, 7);
        assert_eq!(shelf.take().xor(other.join().unwrap()), Some(7));
    });
}

#[derive(Default)]
struct Task(AtomicBool);

impl Wake for Task {
    fn wake(self: StdArc<Self>) {
        wake(&self.0);
    }
}

#[test]
fn a_waker_that_is_registered_during_a_wake_up_is_woken_by_the_next() {
    check(3, || {
        let shared = StdArc::new((WakerSlot::default(), AtomicBool::new(false)));
        let earlier = spawn(&shared, |(slot, _)| slot.wake());
        let later = spawn(&shared, |(slot, is_ready)| {
            is_ready.store(true, Ordering::Relaxed);
            slot.wake();
        });
        let task = StdArc::new(Task::default());
        shared.0.register(&StdArc::clone(&task).into());
        let is_ready = shared.1.load(Ordering::Relaxed);
        [earlier, later]
            .into_iter()
            .for_each(|it| it.join().unwrap());
        assert!(is_ready || task.0.load(Ordering::Relaxed));
    });
}

#[test]
fn a_worker_finds_or_is_woken_for_work_while_another_retires_its_source() {
    check(3, || {
        let shared = StdArc::new((WorkBits::new(1), AtomicBool::new(false), IdleSet::default()));
        let look = |(bits, has_work, _): &(WorkBits, AtomicBool, IdleSet<AtomicBool>)| {
            bits.first_in(0..1).is_some_and(|announced| {
                let is_found = has_work.load(Ordering::Relaxed);
                (!is_found).then(|| bits.retire(announced));
                is_found
            })
        };
        let seat = shared.2.join();
        let other = spawn(&shared, look);
        let source = spawn(&shared, |(bits, has_work, idle)| {
            has_work.store(true, Ordering::Relaxed);
            bits.announce(0);
            // As the waker of a lease does, which then skips the fence of a wake-up.
            if idle.waiting() > 0 {
                idle.wake(1, wake);
            }
        });
        seat.begin_wait();
        let is_found = look(&shared);
        other.join().unwrap();
        source.join().unwrap();
        assert!((is_found || seat.load(Ordering::Relaxed)) && look(&shared));
    });
}

/// A queue with a number of free places, and the tasks that wait for one.
struct Room {
    free: AtomicUsize,
    /// The list is registered for the next free place.
    is_awaited: AtomicBool,
    has_timer: AtomicBool,
    list: WaitList<AtomicBool>,
}

impl WaitHost<AtomicBool> for Room {
    fn wake(&self, is_woken: &AtomicBool) {
        wake(is_woken);
    }

    fn start_timer(&self) -> bool {
        !self.has_timer.swap(true, Ordering::AcqRel)
    }
}

impl Room {
    fn wait(&self, entry: &Arc<WaitEntry<AtomicBool>>) -> bool {
        self.list.join(entry);
        self.is_awaited.swap(true, Ordering::AcqRel);
        self.free.load(Ordering::Acquire) == 0
    }
}

/// The first task is woken but never polled again, or gives up meanwhile.
#[test]
fn no_task_of_a_wait_list_sleeps_beside_a_free_place() {
    for first_leaves in [false, true] {
        check(2, move || {
            let room = StdArc::new(Room {
                free: AtomicUsize::new(0),
                is_awaited: AtomicBool::new(false),
                has_timer: AtomicBool::new(false),
                list: WaitList::new(1),
            });
            let [first, second] = [(); 2].map(|()| Arc::new(WaitEntry::default()));
            assert!(room.wait(&first));
            let event = spawn(&room, |room| {
                room.free.store(1, Ordering::Release);
                if room.is_awaited.swap(false, Ordering::AcqRel) {
                    room.list.on_event(room);
                }
            });
            let sleeps = room.wait(&second);
            if first_leaves {
                room.list.leave(&first, &*room);
            }
            event.join().unwrap();
            while room.has_timer.swap(false, Ordering::AcqRel) {
                room.list.on_timer(&*room);
            }
            assert!(!sleeps || second.waker.load(Ordering::Relaxed));
        });
    }
}
