//! Attaches an open consumer to the partitions that are added to its topic.
//!
//! The call that adds a partition sends the consumer's subscribe request before any producer's
//! request. So even a subscription that retains nothing misses no message.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use crate::Durability;
use crate::consumer::{Consumer, SubscribeBuilder};
use crate::error::{Error, ErrorKind, RecvError};
use crate::partitions::Partitions;
use crate::pending::{Pending, with_blocking_call};
use crate::port::{TopicId, UserWaker, partition};

#[derive(Debug)]
pub(in crate::consumer) struct Follower {
    options: SubscribeBuilder,
    /// Whether `state` has anything to collect, so that a receive takes no lock.
    has_news: AtomicBool,
    waker: UserWaker,
    #[expect(
        clippy::disallowed_types,
        reason = "locked only while a partition is added"
    )]
    state: std::sync::Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The first partition without a consumer, open or opening.
    next: u32,
    opening: VecDeque<Pending<Result<Consumer, Error>>>,
    failure: Option<Error>,
}

impl Follower {
    /// Follows the partitions from `next` on.
    pub(in crate::consumer) async fn start(
        options: SubscribeBuilder,
        next: usize,
    ) -> Arc<Follower> {
        let state = State {
            next: next as u32,
            opening: VecDeque::new(),
            failure: None,
        };
        let follower = Arc::new(Follower {
            options,
            has_news: AtomicBool::new(false),
            waker: UserWaker::default(),
            state: state.into(),
        });
        follower.topic().announce_from(next, &follower).await;
        follower
    }

    pub(super) fn topic(&self) -> &Partitions {
        self.options.whole()
    }

    /// Appends the consumers of new partitions that have opened, after registering `waker`.
    #[inline]
    pub(super) fn collect(
        &self,
        consumers: &mut Vec<Consumer>,
        waker: Option<&Waker>,
    ) -> Result<(), RecvError> {
        if let Some(waker) = waker {
            self.waker.register(waker);
        }
        match self.has_news.load(Ordering::Acquire) {
            true => self.collect_news(consumers, waker),
            false => Ok(()),
        }
    }

    /// Returns whether a consumer remains to be collected.
    pub(super) fn is_attaching(&self) -> bool {
        self.has_news.load(Ordering::Acquire)
    }

    #[cold]
    fn collect_news(
        &self,
        consumers: &mut Vec<Consumer>,
        waker: Option<&Waker>,
    ) -> Result<(), RecvError> {
        let state = &mut *self.lock();
        while state.failure.is_none()
            && let Some(pending) = state.opening.front_mut()
        {
            let polled = match waker {
                Some(waker) => Pin::new(pending).poll(&mut Context::from_waker(waker)),
                None => pending.try_take().map_or(Poll::Pending, Poll::Ready),
            };
            match polled {
                Poll::Pending => return Ok(()),
                Poll::Ready(Ok(consumer)) => consumers.push(consumer),
                // The engine has shut down. The other partitions report that once their queued
                // entries are received, and an error from here would hide those entries.
                Poll::Ready(Err(error)) if error.kind() == ErrorKind::Closed => {
                    state.opening.clear()
                }
                Poll::Ready(Err(error)) => state.failure = Some(error),
            }
            state.opening.pop_front();
        }
        if let Some(cause) = state.failure.clone() {
            return Err(RecvError::NewPartition { cause });
        }
        self.has_news.store(false, Ordering::Release);
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl partition::Follower for Follower {
    fn follow(&self, index: u32, id: TopicId, durability: Durability) {
        let mut state = self.lock();
        if index != state.next {
            return;
        }
        let builder = self.options.for_added(index, id, durability);
        // This runs within the call that adds the partition. Even if that call blocks, it does not
        // wait for this request, so sends that follow it have to be held back as after a
        // non-blocking one.
        let opening = with_blocking_call(false, || builder.begin());
        state.opening.push_back(opening);
        state.next += 1;
        self.has_news.store(true, Ordering::Release);
        drop(state);
        self.waker.wake();
    }
}
