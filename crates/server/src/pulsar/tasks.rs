//! Requests in flight to shards and other threads, as futures that a connection polls itself.
//!
//! A task owns what it needs and does not borrow its connection. Its output is an event, which the
//! part that started it applies.

use std::future::ready;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use pelton_shard::{ShardCall, ShardHandle};

use crate::error::Refusal;

type Task<T> = Pin<Box<dyn Future<Output = T>>>;

/// Unfinished tasks, polled in the order in which they were added.
pub(crate) struct Tasks<T> {
    /// A slot is empty while its task runs, so a task that panicked is never polled again.
    slots: Vec<Option<Task<T>>>,
    waker: Waker,
}

/// The progress of one pass over [`Tasks`].
#[derive(Default)]
pub(crate) struct Pass(usize);

impl<T: 'static> Tasks<T> {
    pub(crate) fn new(waker: &Waker) -> Tasks<T> {
        Tasks {
            slots: Vec::new(),
            waker: waker.clone(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn waker(&self) -> &Waker {
        &self.waker
    }

    /// Adds a task whose request has already been sent.
    pub(crate) fn push(&mut self, task: impl Future<Output = T> + 'static) {
        self.insert(Box::pin(task));
    }

    /// Adds a task and runs it up to its first wait, so that requests are sent in command order.
    pub(crate) fn start(&mut self, task: impl Future<Output = T> + 'static) {
        let mut task = Box::pin(task);
        match task.as_mut().poll(&mut Context::from_waker(&self.waker)) {
            Poll::Ready(output) => self.push(ready(output)),
            Poll::Pending => self.insert(task),
        }
    }

    /// Continues a pass until a task finishes. Returns `None` at the end of the pass.
    pub(crate) fn next(&mut self, pass: &mut Pass) -> Option<T> {
        loop {
            let Some(mut task) = self.slots.get_mut(pass.0)?.take() else {
                self.slots.remove(pass.0);
                continue;
            };
            if let Poll::Ready(output) = task.as_mut().poll(&mut Context::from_waker(&self.waker)) {
                self.slots.remove(pass.0);
                return Some(output);
            }
            self.slots[pass.0] = Some(task);
            pass.0 += 1;
        }
    }

    pub(crate) fn drain(&mut self) -> impl Iterator<Item = Task<T>> {
        self.slots.drain(..).flatten()
    }

    pub(crate) fn clear(&mut self) {
        self.slots.clear();
    }

    fn insert(&mut self, task: Task<T>) {
        self.slots.push(Some(task));
        self.waker.wake_by_ref();
    }
}

/// Sends a request immediately, and returns a future of its reply.
pub(crate) fn call<T, C: Into<ShardCall<T>>>(
    shard: &ShardHandle,
    call: C,
) -> impl Future<Output = Result<T, Refusal>> + use<T, C> {
    let reply = shard.call(call);
    async move { Ok(reply.await?) }
}

#[cfg(test)]
mod tests {
    use pelton_shard::NoReply;

    use std::panic::{AssertUnwindSafe, catch_unwind};

    use pelton_shard::reply;

    use super::*;

    fn finished<T: 'static>(tasks: &mut Tasks<T>) -> Vec<T> {
        let mut pass = Pass::default();
        std::iter::from_fn(|| tasks.next(&mut pass)).collect()
    }

    #[test]
    fn an_early_reply_is_kept_and_outputs_stay_in_order() {
        let mut tasks = Tasks::new(Waker::noop());
        let [never, late, early] = [(); 3].map(|()| reply());
        early.0.send(2);
        for receiver in [never.1, late.1, early.1] {
            tasks.start(receiver);
        }
        late.0.send(1);
        assert_eq!(finished(&mut tasks), [Ok(1), Ok(2)]);
        drop(never.0);
        assert_eq!(finished(&mut tasks), [Err(NoReply)]);
    }

    #[test]
    fn a_panic_drops_only_its_task() {
        let mut tasks = Tasks::new(Waker::noop());
        tasks.push(async { panic!("injected by a test") });
        tasks.push(ready(1));
        assert!(catch_unwind(AssertUnwindSafe(|| finished(&mut tasks))).is_err());
        assert_eq!((finished(&mut tasks), tasks.len()), (vec![1], 0));
    }
}
