//! Runs many futures within one task, and polls only those that were woken.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Wake, Waker};

use crate::port::UserWaker;
use crate::{Clock, coop};

/// The most futures that one call polls. An executor such as tokio gives its task a budget, and once that is
/// spent, its timers and sockets return `Pending` although they are ready. Further polls would be in vain.
const POLLS_MAX: usize = 32;

pub(super) struct Group<F> {
    /// `None` for a future that has completed.
    members: Vec<Option<Member<F>>>,
    woken: Arc<Woken>,
    /// The member at which the next call continues, so that all get their turn.
    next: usize,
    yielded: coop::Yielded,
    clock: Clock,
}

struct Member<F> {
    future: Pin<Box<F>>,
    waker: Waker,
}

/// A bit for each member that has to be polled. Unlike a queue, it never waits for a preempted waker.
struct Woken {
    words: Box<[AtomicU64]>,
    task: UserWaker,
}

impl Woken {
    /// Returns the first woken member from `from` on.
    fn first_from(&self, from: usize) -> Option<usize> {
        let mut mask = u64::MAX << (from % 64);
        (self.words.iter().enumerate().skip(from / 64)).find_map(|(index, word)| {
            let bits = word.load(Ordering::Relaxed) & std::mem::replace(&mut mask, u64::MAX);
            (bits != 0).then(|| 64 * index + bits.trailing_zeros() as usize)
        })
    }

    fn clear(&self, index: usize) {
        // Acquire, so that the poll sees the cause of each wake-up that has set the bit.
        self.words[index / 64].fetch_and(!(1 << (index % 64)), Ordering::AcqRel);
    }
}

/// The waker of one member.
struct Signal {
    woken: Arc<Woken>,
    index: usize,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.words[self.index / 64].fetch_or(1 << (self.index % 64), Ordering::AcqRel);
        self.woken.task.wake();
    }
}

impl<F: Future<Output = ()>> Group<F> {
    pub(super) fn new(futures: Vec<F>, clock: Clock) -> Group<F> {
        let words = (0..futures.len().div_ceil(64)).map(|_| AtomicU64::new(0));
        let woken = Arc::new(Woken {
            words: words.collect(),
            task: UserWaker::default(),
        });
        let members = futures.into_iter().enumerate().map(|(index, future)| {
            let woken = Arc::clone(&woken);
            let waker = Waker::from(Arc::new(Signal { woken, index }));
            waker.wake_by_ref();
            let future = Box::pin(future);
            Some(Member { future, waker })
        });
        Group {
            members: members.collect(),
            woken,
            next: 0,
            yielded: coop::Yielded::default(),
            clock,
        }
    }

    /// Polls the futures that have been woken, each at most once. They share one [slice](coop) of time and
    /// operations, after which the task is woken for the rest.
    pub(super) fn poll(&mut self, task: &Waker) {
        self.woken.task.register(task);
        let (first, count) = (std::mem::take(&mut self.next), self.members.len());
        let (end_ns, mut polls) = (self.clock.now_ns() + coop::SLICE_NS, 0);
        for (mut from, end) in [(first, count), (0, first)] {
            while let Some(index) = self.woken.first_from(from).filter(|&it| it < end) {
                let is_over = match polls {
                    0 => !coop::renew(task, &mut self.yielded),
                    POLLS_MAX => true,
                    _ => coop::is_spent() || self.clock.now_ns() >= end_ns,
                };
                if is_over {
                    self.next = index;
                    return task.wake_by_ref();
                }
                self.woken.clear(index);
                self.members[index].take_if(|Member { future, waker }| {
                    let polled = future.as_mut().poll(&mut Context::from_waker(waker));
                    polled.is_ready()
                });
                (from, polls) = (index + 1, polls + 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::poll_fn;
    use std::task::Poll;

    use super::*;

    /// Returns the members that each call polls, if all are always ready and each takes `poll_ns`.
    fn calls(members: usize, poll_ns: u64, calls: usize) -> Vec<Vec<usize>> {
        let ((clock, hands), polled) = (Clock::manual(), RefCell::new(Vec::new()));
        let (time, hands, polled) = (&clock, &hands, &polled);
        let busy = (0..members).map(|index| {
            poll_fn(move |context| {
                polled.borrow_mut().push(index);
                hands.set_ns(time.now_ns() + poll_ns);
                context.waker().wake_by_ref();
                Poll::Pending
            })
        });
        let mut group = Group::new(busy.collect(), clock.clone());
        let call = |_| {
            group.poll(Waker::noop());
            polled.take()
        };
        (0..calls).map(call).collect()
    }

    #[test]
    fn members_take_turns_within_a_bound_on_polls_and_time() {
        assert_eq!(calls(3, 0, 2), [[0, 1, 2], [0, 1, 2]]);
        assert_eq!(calls(4, 20_000, 3), [[0, 1, 2], [3, 0, 1], [2, 3, 0]]);
        let all = calls(200, 0, 25);
        assert!(all.iter().all(|it| it.len() == POLLS_MAX));
        assert!(all.concat().into_iter().eq((0..800).map(|it| it % 200)));
    }
}
