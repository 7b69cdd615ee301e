//! The client side of a consumer's ring and permits. No call blocks.

use std::sync::Arc;
use std::task::Waker;

use pelton_broker::flow::{Account, AckSender, Grant, Granter, Notices};
use pelton_broker::storage::{Position, Taken};
use pelton_broker::{ConsumerId, ConsumerOp, Request, Run};
use pelton_rings::{INITIAL_SLOTS, Receiver, growing_spsc};

use super::lease_holder::LeaseHolder;
use crate::port::{Arrival, ConsumerSignal, Data, Ports, Route, Settlement, ShardHandle};

/// A consumer whose `Subscribe` request has not been answered yet.
#[derive(Debug)]
pub struct UnattachedConsumer {
    ring: Receiver<Arrival>,
    signal: Arc<ConsumerSignal>,
    granter: Granter,
}

impl UnattachedConsumer {
    /// Creates a ring for at least `runs`, and grants the initial `permits`. The [`Account`]
    /// and [`Ports`] are sent with the request.
    #[must_use]
    pub fn new(runs: usize, permits: u32) -> (UnattachedConsumer, Account, Ports) {
        let (sender, ring) = growing_spsc(INITIAL_SLOTS, runs.next_power_of_two().max(2));
        let signal = Arc::new(ConsumerSignal::new());
        let (mut granter, account) = Granter::pair();
        if permits > 0 {
            let _no_shard_to_notify = granter.grant(permits);
        }
        let ports = Ports::Consumer {
            ring: sender,
            signal: Arc::clone(&signal),
        };
        (
            UnattachedConsumer {
                ring,
                signal,
                granter,
            },
            account,
            ports,
        )
    }

    /// Completes the handle with the id from the shard's reply.
    pub fn attach<R: Route>(self, id: ConsumerId, route: R) -> ConsumerHandle<R> {
        let UnattachedConsumer {
            ring,
            signal,
            granter,
        } = self;
        ConsumerHandle {
            ring,
            signal,
            granter,
            id,
            resets: 0,
            lease: None,
            will_sleep: false,
            route,
        }
    }
}

/// An item returned by [`ConsumerHandle::pop`].
#[derive(Debug)]
pub enum Popped {
    /// Consecutive entries. Report them with [`ConsumerHandle::received`].
    Run(Run),
    /// A read lease. Its entries come from [`ConsumerHandle::take_leased`].
    Lease,
    /// A seek has reset the consumer: it has a new id and no permits.
    Reset,
}

/// An attached consumer.
///
/// The id and permits always belong to the last reset that was popped. Dropping the handle does not
/// detach the consumer: send [`ConsumerHandle::close_request`].
#[derive(Debug)]
pub struct ConsumerHandle<R = ShardHandle> {
    ring: Receiver<Arrival>,
    signal: Arc<ConsumerSignal>,
    granter: Granter,
    id: ConsumerId,
    resets: u32,
    /// Its entries precede those in the ring, to which the shard pushes only after revoking it.
    lease: Option<LeaseHolder>,
    /// Whether a waker was registered that producers do not know of yet.
    will_sleep: bool,
    route: R,
}

impl<R: Route> ConsumerHandle<R> {
    /// Returns the id to put in acks. It changes with every reset.
    #[inline]
    pub fn id(&self) -> ConsumerId {
        self.id
    }

    /// Returns the consumer's state and wake-up.
    #[inline]
    pub fn signal(&self) -> &Arc<ConsumerSignal> {
        &self.signal
    }

    /// Returns the shard that takes this consumer's acks and requests.
    #[inline]
    pub fn shard(&self) -> &ShardHandle {
        self.route.shard(|| self.signal.home())
    }

    /// Returns the number of resets popped, wrapping.
    #[inline]
    pub fn resets(&self) -> u32 {
        self.resets
    }

    /// Returns `true` between a seek and the pop of its [`Popped::Reset`].
    #[inline]
    pub fn is_reset_pending(&self) -> bool {
        self.signal.resets() != self.resets
    }

    /// Registers `waker` for new entries or a state change. The caller must check both again before
    /// sleeping, and must [take leased entries](ConsumerHandle::take_leased) for that.
    #[inline]
    pub fn wait_for_delivery(&mut self, waker: &Waker) {
        self.signal.wait_for_delivery(waker);
        self.will_sleep = true;
    }

    /// Returns whether it has a read lease, which only a consumer that [accepts
    /// them](Account::accept_leases) gets.
    #[inline(always)]
    pub fn has_lease(&self) -> bool {
        self.lease.is_some()
    }

    /// Takes entries under the read lease into `run`, which is `None` or holds the last ones. All
    /// earlier entries must have been received. Returns their number.
    #[inline(always)]
    pub fn take_leased(&mut self, run: &mut Option<Run>) -> Option<u32> {
        let lease = self.lease.as_mut()?;
        let shard = || self.route.shard(|| self.signal.home());
        let taken = lease.take(&mut self.granter, self.will_sleep, || &shard().clock);
        if lease.take_notice() {
            shard().granted(self.id.slot);
        }
        match taken {
            Taken::Run(taken) => {
                self.will_sleep = false;
                lease.update_run(&taken, run);
                return Some(taken.count);
            }
            Taken::Nothing => self.will_sleep = false,
            Taken::Revoked => self.lease = None,
        }
        None
    }

    /// Returns whether it holds a read lease, and has taken all that the shared tail has.
    #[inline]
    pub fn is_lease_caught_up(&self) -> bool {
        self.lease.as_ref().is_some_and(LeaseHolder::is_caught_up)
    }

    /// Returns the ack counter that belongs to the current id.
    pub fn ack_sender(&self) -> AckSender {
        self.granter.ack_sender()
    }

    /// Returns `true` if the ring is empty.
    #[inline]
    pub fn is_empty(&mut self) -> bool {
        self.ring.is_empty()
    }

    /// Returns `true` if the shard will push nothing more. The ring may still hold entries.
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.signal.closed().is_some() || self.ring.is_closed()
    }

    /// Removes the next item, skipping runs that a seek has revoked. Call
    /// [`ConsumerHandle::resume_dispatch`] afterwards, even if there was none.
    #[inline]
    pub fn pop(&mut self) -> Option<Popped> {
        loop {
            match self.ring.pop()? {
                Arrival::Run(_) | Arrival::Lease(_) if self.is_reset_pending() => {}
                Arrival::Lease(reader) => {
                    let waker = Waker::from(Arc::clone(&self.signal));
                    reader.lease().set_waker(waker);
                    self.lease = Some(LeaseHolder::new(*reader));
                    return Some(Popped::Lease);
                }
                Arrival::Run(run) => {
                    self.lease = None;
                    return Some(Popped::Run(run));
                }
                Arrival::Reset { becomes, granter } => {
                    (self.id, self.granter) = (becomes, granter);
                    self.resets = self.resets.wrapping_add(1);
                    return Some(Popped::Reset);
                }
            }
        }
    }

    /// Notifies the shard if it was waiting for the ring to drain, and the ring is now nearly
    /// empty.
    #[inline]
    pub fn resume_dispatch(&mut self) {
        if self.signal.is_held_back() && self.signal.take_held_back(self.ring.len()) {
            self.notify();
        }
    }

    /// Records that the application has found no message. Its next entry then does not wait for
    /// memory, so only a client that holds no queue of its own may call this.
    #[inline(always)]
    pub fn ask(&self) {
        self.granter.ask();
    }

    /// Returns what the shard has to tell the consumer ahead of its deliveries.
    #[inline(always)]
    pub fn notices(&self) -> &Notices {
        self.granter.notices()
    }

    /// Like [`ConsumerHandle::ask`], and notifies the shard if it [waits](Notices::await_demand) for that.
    pub fn report_demand(&self) {
        if self.notices().report_demand(self.granter.received_total()) {
            self.notify();
        }
    }

    /// Records that the application has received `messages`.
    #[inline]
    pub fn received(&mut self, messages: u32) {
        self.granter.received(messages);
    }

    /// Returns the permits, which also tell what a rewind has made stale.
    pub fn granter(&self) -> &Granter {
        &self.granter
    }

    /// Returns the number of messages granted and not yet received; negative after an overshoot.
    pub fn permits(&self) -> i64 {
        self.granter.outstanding()
    }

    /// Grants permits, and notifies the shard only if it is waiting for them.
    pub fn grant(&mut self, messages: u32) {
        if self.granter.grant(messages) == Grant::Ring {
            self.notify();
        }
    }

    /// Wakes a task that has polled before a grant. Under a read lease, no delivery from the shard
    /// would.
    pub fn wake_if_leased(&self) {
        if self.lease.is_some() {
            self.signal.notify();
        }
    }

    /// Grants permits and always notifies the shard, which records the time of the grant. Returns
    /// `false` if the grant was ignored.
    pub fn grant_and_notify(&mut self, messages: u32) -> bool {
        let is_granted = self.granter.grant(messages) != Grant::Ignored;
        if is_granted {
            self.notify();
        }
        is_granted
    }

    /// Reports that the consumer's socket is backed up by `queued_bytes`, or with 0 that it is
    /// writable.
    pub fn set_backpressure(&self, queued_bytes: usize, high_water_mark: usize) {
        let saturate = |bytes| u32::try_from(bytes).unwrap_or(u32::MAX);
        if self
            .signal
            .record_backpressure(saturate(queued_bytes), saturate(high_water_mark))
        {
            self.notify();
        }
    }

    /// Returns the request that detaches this consumer.
    pub fn close_request(&self) -> Request {
        Request::Consumer(self.id, ConsumerOp::Close)
    }

    fn notify(&self) {
        self.shard().granted(self.id.slot);
    }
}

/// Merges acks of consecutive entries into one item of the data lane.
#[derive(Debug, Default)]
pub struct AckCoalescer {
    /// The first entry and the length of the unsent run.
    run: Option<(Position, u32)>,
}

impl AckCoalescer {
    /// Adds an ack. Returns the previous run if `position` does not extend it.
    #[inline]
    #[must_use]
    pub fn push(&mut self, consumer: ConsumerId, position: Position) -> Option<Data> {
        if let Some((first, entries)) = &mut self.run
            && position.is_behind(*first, u64::from(*entries))
        {
            *entries += 1;
            return None;
        }
        let previous = self.flush(consumer);
        self.run = Some((position, 1));
        previous
    }

    /// Returns the unsent run. Call this at the end, and before sending any other item.
    #[inline]
    #[must_use]
    pub fn flush(&mut self, consumer: ConsumerId) -> Option<Data> {
        Some(match self.run.take()? {
            (position, 1) => Data::new(consumer, Settlement::Ack(position)),
            (first, entries) => Data::new(consumer, Settlement::AckRun(first, entries)),
        })
    }
}
