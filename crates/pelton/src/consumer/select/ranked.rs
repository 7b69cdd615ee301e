//! The pools of one worker, in order of precedence.

use std::future::poll_fn;
use std::task::{Poll, Waker, ready};

use super::Select;
use super::selectable::{Waiting, take_message};
use crate::consumer::{ReceivedMessage, SharedConsumer};
use crate::error::RecvError;
use crate::port::JobWatch;
use crate::wait::Waiter;

type Received = Result<ReceivedMessage, RecvError>;

/// Receives like [`Select::biased`], with two differences. It finishes a batch before it chooses
/// again, because the batch's timeout is running. And it reports the end of a topic only when all
/// are at their ends, because a seek can bring the jobs of one back until then.
pub(crate) struct RankedPools {
    /// Never empty.
    pools: Box<[SharedConsumer]>,
    /// The pool of the last receive.
    rank: usize,
}

impl RankedPools {
    /// Adds a worker to each of `pools`.
    pub(crate) fn join(pools: &[SharedConsumer]) -> RankedPools {
        let mut pools = Box::<[SharedConsumer]>::from(pools);
        if pools.len() > 1 {
            pools.iter_mut().for_each(SharedConsumer::set_ranked);
        }
        RankedPools { pools, rank: 0 }
    }

    /// Returns the index of the pool of the last receive.
    #[inline]
    pub(crate) fn rank(&self) -> usize {
        self.rank
    }

    #[inline]
    pub(crate) fn current(&self) -> &SharedConsumer {
        &self.pools[self.rank]
    }

    pub(crate) fn reject_rest_of_batch(&mut self) {
        self.pools[self.rank].reject_rest_of_batch();
    }

    /// Returns a watch for each pool. Only that of the current pool has an entry.
    pub(crate) fn watches(&self) -> Box<[JobWatch]> {
        self.pools.iter().map(SharedConsumer::watch).collect()
    }

    /// See [`SharedConsumer::take_has_woken_others`].
    pub(crate) fn take_has_woken_others(&mut self) -> bool {
        (self.pools.iter_mut()).fold(false, |any, it| any | it.take_has_woken_others())
    }

    /// Blocks for the next message. The thread must not be one that runs a shard.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn recv(&mut self) -> Received {
        match &mut *self.pools {
            [only] => only.recv_message(),
            _ => self.wait(),
        }
    }

    /// The caller must poll the future whenever it is woken.
    pub(crate) async fn recv_async(&mut self) -> Received {
        let (waiting, rank) = (Waiting(&mut self.pools), &mut self.rank);
        poll_fn(|context| {
            let pools = &mut *waiting.0;
            if let [only] = pools {
                return only.poll_take(context, SharedConsumer::take_message);
            }
            ready!(pools[0].coop.poll_proceed(context));
            let found =
                take(pools, rank, None).or_else(|| take(pools, rank, Some(context.waker())));
            (pools[0].coop).record(context, found.map_or(Poll::Pending, Poll::Ready))
        })
        .await
    }

    #[inline(never)]
    fn wait(&mut self) -> Received {
        self.pools
            .iter_mut()
            .for_each(SharedConsumer::expect_blocking);
        let (waiting, rank) = (Waiting(&mut self.pools), &mut self.rank);
        if let Some(found) = take(waiting.0, rank, None) {
            return found;
        }
        // A worker counts as waiting while it spins, or each offer would also wake one that sleeps.
        waiting.0.iter_mut().for_each(|it| it.begin_wait(None));
        let taken = (waiting.0.iter().map(|it| it.taken)).fold(0, u32::wrapping_add);
        waiting.0[0].waiter.note_received(taken);
        let attempt = |all: &mut [SharedConsumer], waker: Option<&Waker>| take(all, rank, waker);
        Waiter::wait_in(&mut *waiting.0, |all| &mut all[0].waiter, None, attempt)
            .expect("a wait without a timeout returns a value")
    }
}

/// Returns the next message or the reason why there will be none, and sets `rank` to its pool.
fn take(pools: &mut [SharedConsumer], rank: &mut usize, waker: Option<&Waker>) -> Option<Received> {
    let last = &mut pools[*rank];
    if let Some(message) = last.take_from_batch() {
        return Some(Ok(message));
    }
    // The select may not get as far as this pool, which would then take the worker for busy or hung.
    last.clear_job();
    let (index, received) = match Select::biased().poll(pools, waker, take_message, true) {
        Some(polled) => polled,
        None => {
            let is_at_end = pools.iter().all(SharedConsumer::is_at_end);
            return is_at_end.then(|| Err(pools[0].end_of_topic()));
        }
    };
    if index != *rank {
        pools[std::mem::replace(rank, index)].leave();
    }
    Some(received)
}
