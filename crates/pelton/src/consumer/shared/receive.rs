//! How a clone of a pool finds its next entry, and waits for one.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use super::SharedConsumer;
use super::taker::Taker;
use crate::SubscriptionKind;
use crate::consumer::deliveries::held::Held;
use crate::consumer::deliveries::messages::{Received, Sealed, to_item};
use crate::consumer::{Delivery, IntoMessages, ReceivedMessage};
use crate::error::RecvError;
use crate::port::Announced;
use crate::wait::Waiter;

/// Returns a clone's next item, or the reason why there will be none.
type Take<T> = fn(&mut SharedConsumer) -> Option<Result<T, RecvError>>;

impl SharedConsumer {
    /// The fast path of a receive: the next single message of the offer that the last one came from.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn take_plain(&mut self) -> Option<Held> {
        match &mut self.takers[..] {
            [only]
                if self.parts.count() == 1
                    && !self.parts.workers.is_stopped()
                    && self.batch.is_none() =>
            {
                let Some(held) = only.take_plain(&self.seat) else {
                    if only.is_caught_up() {
                        self.end_run();
                    }
                    return None;
                };
                self.taken = self.taken.wrapping_add(1);
                Some(held)
            }
            _ => None,
        }
    }

    /// Tells the pacer how many entries this clone has taken since it last found the shared tail empty.
    #[inline]
    fn end_run(&mut self) {
        let before = std::mem::replace(&mut self.taken_at_end, self.taken);
        if before != self.taken {
            (self.pacer).record_run(self.taken.wrapping_sub(before), || true);
        }
    }

    /// Tries each partition that may have an entry once, starting after the one that delivered last.
    pub(in crate::consumer) fn take(&mut self) -> Option<Result<Delivery, RecvError>> {
        if self.takers.len() < self.parts.count() {
            self.seat.set_receiving();
            let added = self.parts.iter().skip(self.takers.len());
            self.takers
                .extend(added.map(|it| Taker::new(Arc::clone(it))));
        }
        self.clear_job();
        let (last, mut ended, mut announced) = (self.last, 0, None);
        if self.takers.len() > 1 {
            if let found @ Some(_) = self.take_from_others(&mut ended) {
                return found;
            }
            announced = self.parts.workers.partitions().first_in(last..last + 1);
        }
        // This partition is tried even if it is retired, because nothing announces a stop or a fork.
        if let found @ Some(_) = self.take_from(last, &mut ended) {
            return found;
        }
        if self.will_sleep {
            self.takers[last].leave();
            if let Some(announced) = announced {
                self.retire(announced);
            }
        }
        let is_at_end = ended == self.takers.len() && !self.is_ranked;
        // A take that was lost to another worker has left its entry there.
        self.seat.clear_job();
        is_at_end.then(|| Err(self.end_of_topic()))
    }

    pub(in crate::consumer) fn is_at_end(&self) -> bool {
        self.parts.iter().all(|it| it.signal.at_end())
    }

    pub(in crate::consumer) fn end_of_topic(&self) -> RecvError {
        let (topic, subscription) = self.parts.names();
        RecvError::EndOfTopic {
            topic,
            subscription,
        }
    }

    /// Lets dispatch go on after the gap that workers have reported for this topic or partition.
    pub(crate) fn pass_gap(&self, topic: &str) {
        let parts = self.parts.iter().filter(|it| it.topic.name == topic);
        parts.for_each(|it| it.topic.shards().pass_gap(&it.signal));
    }

    /// Records that the worker no longer runs its last entry.
    #[inline]
    pub(in crate::consumer) fn clear_job(&self) {
        self.seat.clear_job();
        if let Some(taker) = self.takers.get(self.last) {
            taker.end_job();
        }
    }

    /// Lets go of the block of that entry.
    pub(in crate::consumer) fn leave(&mut self) {
        if let Some(taker) = self.takers.get_mut(self.last) {
            taker.leave();
        }
    }

    /// Tries the partitions besides the last one that have announced work.
    fn take_from_others(&mut self, ended: &mut usize) -> Option<Result<Delivery, RecvError>> {
        self.empty.clear();
        for mut rest in [self.last + 1..self.takers.len(), 0..self.last] {
            while let Some(announced) = self.parts.workers.partitions().first_in(rest.clone()) {
                let index = announced.source;
                if let found @ Some(_) = self.take_from(index, ended) {
                    return found;
                }
                // A clone that stalls then keeps only one block in memory.
                self.takers[index].leave();
                if !self.retire(announced) {
                    self.empty.push(index);
                }
                rest.start = index + 1;
            }
        }
        None
    }

    /// Tries one partition, and counts it in `ended` if it is at its end.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn take_from(
        &mut self,
        index: usize,
        ended: &mut usize,
    ) -> Option<Result<Delivery, RecvError>> {
        let taker = &mut self.takers[index];
        // A new partition that has refused the pool is closed before the cause is known.
        let is_closed =
            taker.part.signal.closed().is_some() && taker.part.port.attachment().is_some();
        if self.parts.workers.is_stopped() || is_closed {
            return Some(Err(self.parts.closed()));
        }
        *ended += usize::from(taker.part.signal.at_end());
        let Some(taken) = taker.take(&self.seat, &mut self.key_check) else {
            // The shard offers what precedes a gap before it announces that, possibly since the take.
            let part = &taker.part;
            if !part.signal.at_gap() || part.port.has_entry() {
                return None;
            }
            return part.report_gap(&self.parts.subscription).map(Err);
        };
        self.taken = self.taken.wrapping_add(1);
        if index != self.last {
            self.takers[std::mem::replace(&mut self.last, index)].leave();
        }
        let (topic, name) = (
            &self.takers[index].part.topic.name,
            &self.parts.subscription,
        );
        Some(taken.map_err(|(at, cause)| RecvError::undecodable(topic, name, at, cause)))
    }

    /// Arms a partition that was found empty, and lets all workers skip it until it announces work. Returns
    /// `false` if they have to keep looking at it.
    fn retire(&mut self, announced: Announced) -> bool {
        let (taker, workers) = (&self.takers[announced.source], &self.parts.workers);
        self.has_woken_others |= taker.part.port.arm();
        // The end of the topic is reported only by a look that finds every partition there.
        let is_idle = !taker.part.port.has_entry()
            && !taker.part.signal.at_end()
            && !taker.part.signal.at_gap()
            && (!workers.has_questions() || taker.is_known_drained());
        if is_idle {
            workers.partitions().retire(announced);
        }
        is_idle
    }

    pub(in crate::consumer) fn take_message(
        &mut self,
    ) -> Option<Result<ReceivedMessage, RecvError>> {
        // Around a sleep the fast path seldom finds anything, and `take` would repeat its look.
        if !self.will_sleep
            && let Some(held) = self.take_plain()
        {
            return Some(Ok(ReceivedMessage::single(held)));
        }
        loop {
            if let Some(message) = self.take_from_batch() {
                return Some(Ok(message));
            }
            match self.take()? {
                Ok(batch) if batch.batch_messages() > 1 => {
                    self.batch = Some(IntoMessages::new(batch, &mut self.tally))
                }
                single => return Some(single.map(|it| ReceivedMessage::single(it.into_parts().0))),
            }
        }
    }

    /// Returns the next message of the batch that this clone is in the middle of, or ends that batch.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn take_from_batch(&mut self) -> Option<ReceivedMessage> {
        let batch = self.batch.as_mut()?;
        // In a keyed pool, the rest of the batch must not overtake a message that will be retried.
        let is_in_order = self.parts.kind != SubscriptionKind::KeyShared || !batch.is_returning();
        // After a timeout, another worker may have it.
        let is_held = is_in_order
            && !self.seat.is_interrupted()
            && !self.parts.workers.is_stopped()
            && self.takers[self.last].part.signal.closed().is_none();
        if let Some(message) = is_held.then(|| batch.next()).flatten() {
            return Some(message);
        }
        batch.give_back();
        self.batch = None;
        None
    }

    /// Asks to be woken for an offer. [`SharedConsumer::end_wait`] must follow, however the wait ends.
    pub(in crate::consumer) fn begin_wait(&mut self, waker: Option<&Waker>) {
        self.is_waiting = true;
        self.seat.begin_wait(waker);
        self.will_sleep = waker.is_some();
        if let Some(waker) = waker {
            self.asker.as_ref().inspect(|it| it.register(waker));
            // Of several partitions, the next look arms those that are not retired.
            if self.takers.len() <= 1 {
                self.has_woken_others |= self.parts.first().port.arm();
            }
        }
    }

    /// Precedes a blocking receive. The first one tells the pool that its workers are threads.
    #[inline]
    pub(in crate::consumer) fn expect_blocking(&mut self) {
        if !std::mem::replace(&mut self.is_blocking, true) && self.waiter.may_block() {
            self.parts.workers.expect_threads(crate::crowd::cpus());
        }
    }

    /// Begins a wait if there is a `waker`.
    pub(in crate::consumer) fn register(&mut self, waker: Option<&Waker>) -> &mut Self {
        if waker.is_some() {
            self.begin_wait(waker);
        }
        self
    }

    pub(in crate::consumer) fn end_wait(&mut self) {
        (self.will_sleep, self.asker) = (false, None);
        // A forked child has no other worker to wake.
        if std::mem::take(&mut self.is_waiting) && !self.wait_policy().is_forked() {
            let has_woken = (self.parts.workers).end_wait(&self.seat, || self.has_entry());
            self.has_woken_others |= has_woken;
        }
    }

    /// Returns whether any partition may have an entry.
    fn has_entry(&self) -> bool {
        let mut rest = 0..self.parts.count();
        while let Some(Announced { source, .. }) =
            self.parts.workers.partitions().first_in(rest.clone())
        {
            if (self.takers.get(source)).is_none_or(|it| it.part.port.has_entry()) {
                return true;
            }
            rest.start = source + 1;
        }
        false
    }

    /// See [`WorkerSet::expect_questions`](crate::port::WorkerSet::expect_questions).
    pub(in crate::consumer) fn expect_questions(&self) {
        self.parts.workers.expect_questions();
    }

    /// See [`Taker::is_drained`]. All partitions are asked at once. `waker` is that of the last look.
    pub(in crate::consumer) fn is_drained(&mut self, waker: Option<&Waker>) -> bool {
        if std::mem::replace(&mut self.taken_at_question, self.taken) != self.taken {
            self.takers[self.last].renew_question();
        }
        let looked_at = self.empty.iter().chain([&self.last]);
        let is_drained = looked_at
            .filter(|&&it| !self.takers[it].is_drained())
            .count()
            == 0;
        if is_drained {
            self.asker = None;
        } else if self.asker.is_none() {
            // An answer wakes only the askers that were registered before their look, so look again.
            self.asker = Some(self.parts.workers.join_askers());
            waker.inspect(|it| it.wake_by_ref());
        }
        is_drained
    }

    pub(in crate::consumer) fn would_block(&self) -> RecvError {
        let (topic, subscription) = self.parts.names();
        RecvError::WouldBlock {
            topic,
            subscription,
        }
    }

    #[inline(never)]
    pub(super) fn wait<T>(
        &mut self,
        timeout: Option<Duration>,
        take: Take<T>,
    ) -> Option<Result<T, RecvError>> {
        self.expect_blocking();
        if self.pacer.is_due() {
            self.pacer.pause(&self.waiter);
        }
        if let Some(found) = take(self) {
            return Some(found);
        }
        if !self.waiter.may_block() {
            return Some(Err(self.would_block()));
        }
        // A worker counts as waiting while it spins, or each offer would also wake one that sleeps.
        self.begin_wait(None);
        self.waiter.note_received(self.taken);
        let attempt = |this: &mut Self, waker: Option<&Waker>| take(this.register(waker));
        let found = Waiter::wait_in(self, |it| &mut it.waiter, timeout, attempt);
        self.end_wait();
        found
    }

    pub(super) async fn wait_async<T>(&mut self, take: Take<T>) -> Result<T, RecvError> {
        /// Ends the wait also if the future is dropped.
        struct Waiting<'a>(&'a mut SharedConsumer);

        impl Drop for Waiting<'_> {
            fn drop(&mut self) {
                self.0.end_wait();
            }
        }

        let waiting = Waiting(self);
        poll_fn(|context| waiting.0.poll_take(context, take)).await
    }

    pub(in crate::consumer) fn poll_take<T>(
        &mut self,
        context: &Context<'_>,
        take: Take<T>,
    ) -> Poll<Result<T, RecvError>> {
        ready!(self.coop.poll_proceed(context));
        let found = take(self).or_else(|| take(self.register(Some(context.waker()))));
        self.coop
            .record(context, found.map_or(Poll::Pending, Poll::Ready))
    }

    /// Must precede a wait by a future or a stream, which the application may keep without polling it.
    pub(in crate::consumer) fn expect_unpolled(&self) {
        self.parts.workers.expect_unpolled();
    }
}

impl Sealed for SharedConsumer {
    type Item = Received;

    fn poll_item(
        &mut self,
        context: &mut Context<'_>,
        is_over: &mut bool,
    ) -> Poll<Option<Received>> {
        self.expect_unpolled();
        let received = ready!(self.poll_take(context, Self::take_message));
        self.end_stream();
        Poll::Ready(to_item(received, is_over))
    }

    fn end_stream(&mut self) {
        self.end_wait();
    }
}
