//! Waiting for a reservation, first come, first served within a topic.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize};
use std::task::Waker;

use pelton_rings::{QueueReceiver, QueueSender, unbounded};

use super::account::{Account, Purpose, Reservation};
use super::client::ClientMemory;
use super::pool::capacity_for;
use crate::port::UserWaker;

const IDLE: u8 = 0;
/// In the shard's queue.
const WAITING: u8 = 1;
/// The shard has seen room, so the next attempt may go before those that still wait.
const CALLED: u8 = 2;
/// The borrower was dropped.
const GONE: u8 = 3;

/// Creates the [`WaitQueue`]s of a shard.
#[derive(Clone, Debug)]
pub(crate) struct Lender {
    memory: Arc<ClientMemory>,
    waiters: QueueSender<Arc<Waiter>>,
    shard: Waker,
}

/// An account and the number of borrowers that wait for room in it.
#[derive(Debug)]
pub struct WaitQueue {
    topic: Box<str>,
    account: Arc<Account>,
    /// The buffers that producers' rings have outgrown. They have an account of their own, because an entry
    /// may wait until `account` holds nothing, and such a buffer can stay until the next entry comes.
    rings: Arc<Account>,
    waiting: AtomicUsize,
    lender: Lender,
}

/// The state that a [`Borrower`] shares with the shard.
#[derive(Debug)]
pub(crate) struct Waiter {
    queue: Arc<WaitQueue>,
    state: AtomicU8,
    bytes: AtomicU64,
    waker: UserWaker,
}

/// Takes reservations from one account. After a refusal, its waker is woken when it should try again.
#[derive(Debug)]
pub struct Borrower(Arc<Waiter>);

impl Lender {
    /// Also returns the receiver of new waiters, each of which wakes `shard`.
    pub(crate) fn new(
        memory: Arc<ClientMemory>,
        shard: Waker,
    ) -> (Lender, QueueReceiver<Arc<Waiter>>) {
        let (waiters, receiver) = unbounded();
        let lender = Lender {
            memory,
            waiters,
            shard,
        };
        (lender, receiver)
    }

    pub(crate) fn open_queue(&self, topic: &str) -> Arc<WaitQueue> {
        Arc::new(WaitQueue {
            topic: topic.into(),
            account: Account::new(Arc::clone(&self.memory)),
            rings: Account::new(Arc::clone(&self.memory)),
            waiting: AtomicUsize::new(0),
            lender: self.clone(),
        })
    }
}

impl WaitQueue {
    pub(crate) fn topic(&self) -> &str {
        &self.topic
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.waiting.load(SeqCst) > 0
    }

    pub(crate) fn set_feed(&self, is_feed: bool) {
        self.account.set_feed(is_feed);
    }

    /// Returns the bytes of its reservations.
    pub(crate) fn held(&self) -> u64 {
        self.account.held() + self.rings.held()
    }
}

impl Waiter {
    pub(crate) fn queue(&self) -> &WaitQueue {
        &self.queue
    }

    /// Wakes the borrower if it has room beside the `promised` bytes, and adds its own to them.
    /// Returns `true` if it has left the queue.
    pub(crate) fn try_call(&self, promised: &mut u64) -> bool {
        let (account, bytes) = (&self.queue.account, self.bytes.load(SeqCst));
        if self.state.load(SeqCst) != GONE {
            if !account.has_room(account.memory().reserved() + *promised, bytes) {
                return false;
            }
            *promised += bytes;
        }
        self.queue.waiting.fetch_sub(1, SeqCst);
        account.memory().waiting.fetch_sub(1, SeqCst);
        self.state.store(CALLED, SeqCst);
        self.waker.wake();
        true
    }
}

impl Borrower {
    /// Creates a borrower from the account of `queue`.
    #[must_use]
    pub fn new(queue: Arc<WaitQueue>) -> Borrower {
        Borrower(Arc::new(Waiter {
            queue,
            state: AtomicU8::new(IDLE),
            bytes: AtomicU64::new(0),
            waker: UserWaker::default(),
        }))
    }

    fn account(&self) -> &Arc<Account> {
        &self.0.queue.account
    }

    pub(crate) fn memory(&self) -> &Arc<ClientMemory> {
        self.account().memory()
    }

    /// Returns a reservation for memory that the caller allocates.
    pub fn poll_reservation(
        &mut self,
        bytes: u64,
        purpose: Purpose,
        waker: Option<&Waker>,
    ) -> Option<Reservation> {
        let reservation = self.poll(bytes, waker, |account| account.try_reserve(bytes, purpose))?;
        self.0.state.store(IDLE, SeqCst);
        Some(reservation)
    }

    /// Returns a reservation for a buffer that a ring outgrows, unless memory is short or others wait for it.
    pub(crate) fn try_reserve_ring(&self, bytes: u64) -> Option<Reservation> {
        let queue = &self.0.queue;
        (!queue.has_waiters()).then(|| queue.rings.try_reserve(bytes, Purpose::Queue))?
    }

    /// Returns a reservation regardless of the limit, for bytes that were admitted under another one.
    #[must_use]
    pub fn reserve(&self, bytes: u64, purpose: Purpose) -> Reservation {
        self.account().reserve(bytes, purpose)
    }

    /// Returns an empty buffer for `bytes`, which should end with [`Reservation::recycle`].
    pub fn poll_buffer(
        &mut self,
        bytes: usize,
        purpose: Purpose,
        waker: Option<&Waker>,
    ) -> Option<(Vec<u8>, Reservation)> {
        let reservation = self.poll_reservation(capacity_for(bytes), purpose, waker)?;
        Some((reservation.buffer(), reservation))
    }

    /// Like [`Borrower::poll_buffer`], regardless of the limit.
    pub(crate) fn buffer(&mut self, bytes: usize) -> (Vec<u8>, Reservation) {
        let _was_not_called = self.0.state.compare_exchange(CALLED, IDLE, SeqCst, SeqCst);
        let reservation = self.reserve(capacity_for(bytes), Purpose::Queue);
        (reservation.buffer(), reservation)
    }

    /// Returns whether a buffer for `bytes` is available, without taking it.
    pub(crate) fn poll_room(&mut self, bytes: usize, waker: Option<&Waker>) -> bool {
        let bytes = capacity_for(bytes);
        let has_room = |it: &Arc<Account>| it.has_room(it.memory().reserved(), bytes).then_some(());
        self.poll(bytes, waker, has_room).is_some()
    }

    /// Runs `attempt` unless others are ahead, and joins the queue if there is no result.
    fn poll<T>(
        &mut self,
        bytes: u64,
        waker: Option<&Waker>,
        attempt: impl FnOnce(&Arc<Account>) -> Option<T>,
    ) -> Option<T> {
        let (waiter, queue) = (&self.0, &self.0.queue);
        if let Some(waker) = waker {
            waiter.waker.register(waker);
        }
        let state = waiter.state.load(SeqCst);
        if (state == CALLED || (state == IDLE && queue.waiting.load(SeqCst) == 0))
            && let Some(result) = attempt(&queue.account)
        {
            return Some(result);
        }
        waiter.bytes.store(bytes, SeqCst);
        if state != WAITING {
            waiter.state.store(WAITING, SeqCst);
            queue.waiting.fetch_add(1, SeqCst);
            queue.account.memory().waiting.fetch_add(1, SeqCst);
            // A shard that has stopped closes its producers, which ends their waits.
            let _stopped = queue.lender.waiters.send(Arc::clone(waiter));
            queue.lender.shard.wake_by_ref();
        }
        None
    }
}

impl Drop for Borrower {
    fn drop(&mut self) {
        // A connection may be waiting on behalf of a producer that it has closed since.
        if self.0.state.swap(GONE, SeqCst) == WAITING {
            self.0.waker.wake();
        }
    }
}
