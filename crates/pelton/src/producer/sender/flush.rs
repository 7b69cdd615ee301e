//! Waits for the sends of all threads.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use super::Sender;
use super::outcomes::Unflushed;
use super::queue::Queue;
use crate::error::ReceiptError;
use crate::producer::receipt::blame_fork;
use crate::producer::timeout::flush_within;
use crate::wait::Waiter;

impl Sender {
    /// Blocks until every send that has returned so far, on any thread or clone, has its outcome. The calling thread
    /// [may write its own](crate::threading#threads-that-write).
    ///
    /// # Errors
    /// Returns a failure of this thread's sends since its previous flush, or one of another thread that no
    /// flush has covered. So a failure can be reported twice, also to a new thread that has taken over the queue
    /// of one that exited.
    ///
    /// Tasks share threads, so a task that needs to know of its own messages should use
    /// [`Sender::store_async`] or their receipts. On a thread that runs a shard, returns `WouldBlock` instead
    /// of waiting.
    pub fn flush(&self) -> Result<(), ReceiptError> {
        // A nested call fails here, and then only waits.
        let _ = self.for_caller().with_local(|local| {
            local.queues.iter().for_each(Queue::write_appended);
            Ok(())
        });
        self.flush_timeout(Duration::MAX).map(drop)
    }

    /// Like [`Sender::flush`], but returns `Ok(false)` after `timeout`. The call can be repeated.
    ///
    /// # Errors
    /// Same as [`Sender::flush`].
    pub fn flush_timeout(&self, timeout: Duration) -> Result<bool, ReceiptError> {
        flush_within(
            &mut Waiter::new(self.wait_policy()),
            timeout,
            self.begin_flush(),
        )
    }

    /// Like [`Sender::flush`], but waits asynchronously.
    ///
    /// # Errors
    /// Same as [`Sender::flush`], except for `WouldBlock`.
    ///
    /// # Cancel safety
    /// This method is cancel safe: the next flush reports what a cancelled one would have.
    pub async fn flush_async(&self) -> Result<(), ReceiptError> {
        let mut attempt = self.begin_flush();
        poll_fn(|context| {
            let flushed = attempt(None).or_else(|| attempt(Some(context.waker())));
            flushed.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Notes what has been sent, and returns a function that polls for its outcome.
    fn begin_flush(&self) -> impl FnMut(Option<&Waker>) -> Option<Result<(), ReceiptError>> {
        let (mut queues, mut complete) = (Vec::new(), 0);
        for sender in [self].into_iter().chain(self.0.follow_ups.get()) {
            for (index, partition) in sender.0.partitions.iter().enumerate() {
                let own = sender.with_local(|it| Ok(it.queues[index].outcomes().map(Arc::as_ptr)));
                let own = own.unwrap_or(None);
                for outcomes in partition.outcomes.load().iter() {
                    queues.extend(Unflushed::of(outcomes, own == Some(Arc::as_ptr(outcomes))));
                }
            }
        }
        move |waker| {
            // It waits for one queue at a time. Most of the others are complete when that is, because a
            // commit covers all of them.
            while let Some(queue) = queues.get_mut(complete) {
                if !queue.is_complete(waker) {
                    waker.inspect(|_| self.wait_policy().note_send_wait(queue.signal()));
                    return None;
                }
                complete += 1;
            }
            let failure = queues
                .drain(..)
                .map(Unflushed::finish)
                .fold(None, Option::or);
            Some(failure.map_or(Ok(()), |it| Err(blame_fork(it, self.wait_policy()))))
        }
    }
}
