//! Receives from all partitions of a topic.
//!
//! The [`Consumer`] of a partitioned topic has a queue like any other, but no shard knows it. So each
//! receive finds that queue empty, and only then turns to the consumers of the partitions. A
//! message of a plain topic therefore meets no test for partitions.

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use pelton_shard::Sleepers;

use super::follower::Follower;
use super::ticket::Ticket;
use crate::consumer::{Consumer, Delivery, Entry, ReceivedMessage};
use crate::error::{Error, RecvError};
use crate::partitions::Partitions;
use crate::wait::Waiter;
use crate::{Position, Verdict};

/// Returns a consumer's next item or the reason there will be none, after registering the waker.
type Take<T> = fn(&mut Consumer, Option<&Waker>) -> Option<Result<T, RecvError>>;

/// The behaviour of a receive when all partitions are empty.
#[derive(Clone, Copy)]
pub(in crate::consumer) enum IfEmpty<'a> {
    /// It gives up, and the application will not be woken.
    Return,
    /// It is one look of a wait, which has a waker before it sleeps.
    Register(Option<&'a Waker>),
    /// It blocks, with this timeout.
    Block(Option<Duration>),
}

/// The consumers of all partitions of a topic, which take turns.
#[derive(Debug)]
pub(in crate::consumer) struct RoundRobin {
    /// By partition. Never empty.
    pub(in crate::consumer) consumers: Vec<Consumer>,
    follower: Arc<Follower>,
    /// The partition that has delivered last.
    last: usize,
    sleepers: Sleepers,
    /// The entry that was last reported as undecodable, with its partition, until it is settled.
    undecodable: Option<(usize, Position)>,
}

impl RoundRobin {
    pub(in crate::consumer) fn new(consumers: Vec<Consumer>, follower: Arc<Follower>) -> Self {
        RoundRobin {
            consumers,
            follower,
            last: 0,
            sleepers: Sleepers::default(),
            undecodable: None,
        }
    }

    pub(in crate::consumer) fn topic(&self) -> &Partitions {
        self.follower.topic()
    }

    /// Returns whether a partition has been added that has no consumer yet.
    pub(in crate::consumer) fn is_attaching(&self) -> bool {
        self.follower.is_attaching()
    }

    /// Returns the consumers, with those of new partitions, for a caller that may receive from them.
    pub(in crate::consumer) fn lend(&mut self) -> &mut [Consumer] {
        // A failure to attach is kept, and the next receive reports it.
        let _ = self.follower.collect(&mut self.consumers, None);
        // A receive replaces the waker that marks a partition as having entries. So have the next
        // pass poll all of them.
        self.sleepers.wake_all();
        &mut self.consumers
    }

    /// See [`Consumer::is_drained`]. All partitions are asked at once.
    pub(super) fn is_drained(&mut self) -> bool {
        let is_drained = |it: &mut Consumer| it.handle.is_closed() || it.is_drained();
        (self.consumers.iter_mut()).fold(true, |all, it| all & is_drained(it))
    }

    /// Returns the consumer that has just reported `position` as undecodable, or else the only one. Any
    /// other partition may have a sound entry at the same position.
    pub(in crate::consumer) fn only(
        &mut self,
        call: &str,
        position: Option<Position>,
    ) -> Result<&mut Consumer, Error> {
        let index = match self.undecodable.take_if(|it| Some(it.1) == position) {
            Some((index, _)) => index,
            None => self.topic().only(call).map(|_| 0)?,
        };
        Ok(&mut self.lend()[index])
    }

    /// Polls each partition once, starting after the one that has delivered last. Skips those that
    /// [sleep](Sleepers::look). Unless the receive `can_wait`, none goes to sleep.
    fn poll<T>(
        &mut self,
        waker: Option<&Waker>,
        take: Take<T>,
        can_wait: bool,
    ) -> Option<Result<T, RecvError>> {
        if let Err(error) = self.follower.collect(&mut self.consumers, waker) {
            return Some(Err(error));
        }
        if let Some(waker) = waker {
            self.sleepers.register(waker);
        }
        let (mut end, mut ended, mut any_open) = (None, 0, false);
        for (from, to) in [(self.last + 1, self.consumers.len()), (0, self.last + 1)] {
            let mut index = self.sleepers.next_awake(from);
            while index < to {
                let mut poll = |own: Option<&Waker>| take(&mut self.consumers[index], own);
                let found = match can_wait {
                    true => self.sleepers.look(index, waker, poll),
                    false => poll(None),
                };
                match found {
                    Some(found) if found.as_ref().err().is_none_or(RecvError::is_passing) => {
                        self.last = index;
                        if let Err(RecvError::Undecodable { position, .. }) = &found {
                            self.undecodable = Some((index, *position));
                        }
                        return Some(found);
                    }
                    // A stop does not wait for a partition that is still being attached.
                    Some(Err(error @ RecvError::Stopped { .. })) => return Some(Err(error)),
                    Some(found) => (end, ended) = (Some(found), ended + 1),
                    None => any_open = true,
                }
                index = self.sleepers.next_awake(index + 1);
            }
        }
        if ended > 0 && !any_open && ended < self.consumers.len() {
            // Every partition that was polled has ended, but some were skipped as asleep. They may
            // have ended too without a wake-up, as after a fork, so poll all of them before
            // deciding.
            self.sleepers.wake_all();
            return self.poll(waker, take, can_wait);
        }
        end.filter(|_| !any_open && !self.is_attaching())
    }
}

impl Consumer {
    /// Continues a receive of an entry that has found the consumer's own queue empty.
    #[inline(never)]
    pub(in crate::consumer) fn entry_of_partitions(
        &mut self,
        if_empty: IfEmpty<'_>,
    ) -> Result<Option<Delivery>, RecvError> {
        let take: Take<Delivery> = match if_empty {
            // Calling `try_recv` would make it recursive, and keep it from being inlined.
            IfEmpty::Return => |it, _| it.take_own_or(None, |it| it.check_end().err().map(Err)),
            _ => Consumer::take_or_end,
        };
        self.take_from_partitions(if_empty, take)
    }

    /// Like [`Consumer::entry_of_partitions`], for a message.
    #[inline(never)]
    pub(super) fn message_of_partitions(
        &mut self,
        if_empty: IfEmpty<'_>,
    ) -> Result<Option<ReceivedMessage>, RecvError> {
        let take: Take<ReceivedMessage> = match if_empty {
            IfEmpty::Return => |it, _| it.try_recv_message().transpose(),
            _ => Consumer::take_message_or_end,
        };
        self.take_from_partitions(if_empty, take)
    }

    /// Passes up to `max` entries of the next partition that has any to `handle`.
    #[inline(never)]
    pub(super) fn drain_partition(
        &mut self,
        if_empty: IfEmpty<'_>,
        max: usize,
        mut handle: impl FnMut(Entry<'_>) -> Verdict,
    ) -> Result<usize, RecvError> {
        let find: Take<()> =
            |it, waker| Some(it.find_or_end(waker)?.and_then(|()| it.take_failure()));
        let mut count = 0;
        // A seek from another thread can revoke the entry that was found.
        while count == 0
            && max > 0
            && let Some(()) = self.take_from_partitions(if_empty, find)?
            && let Some(all) = &mut self.partitions
        {
            count = all.consumers[all.last].drain::<false>(max, &mut handle);
        }
        Ok(count)
    }

    fn take_from_partitions<T>(
        &mut self,
        if_empty: IfEmpty<'_>,
        take: Take<T>,
    ) -> Result<Option<T>, RecvError> {
        self.ticket = Ticket::NONE;
        let can_wait = !matches!(if_empty, IfEmpty::Return);
        let poll = |this: &mut Self, waker: Option<&Waker>| {
            this.partitions.as_mut()?.poll(waker, take, can_wait)
        };
        let found = match if_empty {
            IfEmpty::Return => {
                // An empty partition is normally skipped until its waker is called. But an entry is
                // queued a moment before that call, and this receive must find it.
                (self.partitions.iter()).for_each(|it| it.sleepers.wake_all());
                poll(self, None)
            }
            IfEmpty::Register(waker) => poll(self, waker),
            IfEmpty::Block(timeout) => poll(self, None).or_else(|| match self.waiter.may_block() {
                true => Waiter::wait_in(self, |it| &mut it.waiter, timeout, poll),
                false => Some(Err(self.would_block())),
            }),
        };
        found.transpose()
    }
}
