//! Runs many futures within one task, and polls only those that were woken.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::port::UserWaker;

pub(super) struct Group<F> {
    /// `None` for a future that has completed.
    members: Vec<Option<Member<F>>>,
    /// The indexes of the members to poll. Each is listed at most once, so there is always room.
    woken: Receiver<usize>,
    task: Arc<UserWaker>,
}

struct Member<F> {
    future: Pin<Box<F>>,
    signal: Arc<Signal>,
}

struct Signal {
    index: usize,
    is_listed: AtomicBool,
    woken: Sender<usize>,
    task: Arc<UserWaker>,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        if !self.is_listed.swap(true, Ordering::AcqRel) {
            // This fails only if the group has been dropped.
            let _ = self.woken.try_send(self.index);
            self.task.wake();
        }
    }
}

impl<F: Future<Output = ()>> Group<F> {
    pub(super) fn new(futures: Vec<F>) -> Group<F> {
        let ((sender, woken), task) = (bounded(futures.len()), Arc::default());
        let members = futures.into_iter().enumerate().map(|(index, future)| {
            let signal = Arc::new(Signal {
                index,
                is_listed: AtomicBool::new(false),
                woken: sender.clone(),
                task: Arc::clone(&task),
            });
            signal.wake_by_ref();
            let future = Box::pin(future);
            Some(Member { future, signal })
        });
        Group {
            members: members.collect(),
            woken,
            task,
        }
    }

    /// Polls the futures that have been woken. One that wakes itself waits for the next call, so that the
    /// task yields to its executor.
    pub(super) fn poll(&mut self, task: &Waker) {
        self.task.register(task);
        for index in self.woken.try_iter().take(self.woken.len()) {
            self.members[index].take_if(|Member { future, signal }| {
                // A swap, so that this poll sees the cause of a wake-up that found the member listed.
                signal.is_listed.swap(false, Ordering::AcqRel);
                let waker = Waker::from(Arc::clone(signal));
                future
                    .as_mut()
                    .poll(&mut Context::from_waker(&waker))
                    .is_ready()
            });
        }
    }
}
