//! Lock-free communication between threads: bounded rings, a shard's inbox and its doorbell.
//!
//! | shape | pushed by | used for |
//! |---|---|---|
//! | [`spsc()`] | one thread, by value | deliveries, mesh |
//! | [`slots()`] | one thread, in place: buffers inside a slot are reused | publishes |
//! | [`Block`] | any thread, in place; any number of readers | the shared tail of a topic, in memory or in a mapped file |
//! | [`Watermark`] | one thread; any number of waiters | how many entries of a durable topic's shared tail are stored |
//! | [`IdMarks`] | any thread, in place | the ids that producers must not append to a shared tail |
//! | [`priority_ring`] | any thread, two lanes | control and acks of in-process handles |
//! | [`offers()`] | one thread, which can take items back; any number of readers | the entries of a pool, whose workers wait in an [`IdleSet`] |
//! | [`ReplyState`] | the first responder, in place | the reply to a request |
//! | [`ReadyWords`] | any thread, one bit a source | "this source has published something" |
//! | [`WorkBits`] | any thread, one bit a source; any number of readers | the partitions of a pool that have work |
//! | [`Queue`] | any thread, without a bound; any number of readers | overflows, notices and the tasks of a [`WaitList`] |
//! | [`Stack`] | any thread; any number of readers | free buffers, and the results of I/O threads |
//!
//! # Publishing and waking
//!
//! ```
//! # use pelton_rings::{slots, Doorbell, ReadyWords, Wake};
//! # let (mut sender, mut receiver) = slots::<Vec<u8>>(8);
//! # let (ready, doorbell) = (ReadyWords::new(64), Doorbell::new());
//! # let wake_the_poller = || ();
//! // The source:
//! sender.push_with(|body| { body.clear(); body.extend_from_slice(b"hello") }).unwrap();
//! if ready.set_and_ring(3, &doorbell) == Wake::Needed {
//!     wake_the_poller(); // writes the shard's eventfd
//!     doorbell.woken();
//! }
//! // The shard, once per turn:
//! for word in 0..ready.words() {
//!     let bits = ready.take(word);
//!     assert_eq!(bits, 1 << 3); // for each bit: drain that source
//! }
//! receiver.pop_with(|body| assert_eq!(body, b"hello")).unwrap();
//! // Before sleeping: announce, then recheck.
//! doorbell.announce();
//! if ready.any() || !receiver.is_empty() {
//!     doorbell.disarm(); // and take another turn
//! }
//! ```
//!
//! # Invariants
//!
//! - Nothing blocks, spins or makes a system call, and no call waits for another thread to finish its own.
//!   A full ring gives the value back ([`Full`]).
//! - Nothing allocates after construction, except that [`growing_spsc`], [`slots()`] and [`IdleSet`] allocate
//!   until they are large enough, and a [`Queue`] for each value.
//! - FIFO per source and lane. A ring of N takes exactly N.
//! - Positions are `usize`, run freely and wrap.
//! - The only sequentially consistent operations are fences: one in [`Doorbell::ring`], one in
//!   [`Doorbell::announce`], and the pairs of the types that wake, close or mark.
//! - A value left in a ring is dropped exactly once, with the last of its ends.
#![expect(
    unsafe_code,
    reason = "slots are handed between threads; loom models check each hand-over"
)]

mod sync;

mod aligned;
mod atomic_arc;
mod block;
mod block_memory;
mod cell;
mod loan;
mod once_box;
mod page_buf;
mod positions;
mod queue;
mod reply;
mod shelf;
mod slots;
mod spsc;
mod stack;
mod waker_slot;

mod doorbell;
mod id_marks;
mod idle;
mod lane_credit;
mod mpsc;
mod offers;
mod priority;
mod ready;
mod rounds;
mod shared_cursor;
mod undertakings;
mod user_code;
mod wait_list;
mod waker_set;
mod watermark;
mod work_bits;

#[cfg(test)]
mod tests;

pub use aligned::{AlignedBytes, HUGE_PAGE_BYTES, PAGE_BYTES};
pub use atomic_arc::AtomicArc;
pub use block::{BLOCK_BYTES_MAX, Block, BlockWriter, Bodies, Filled, Found, OVERDUE};
pub use block_memory::{LABEL_WORDS, LentMemory, Stamper, StoredBlock, StoredRecord, lent_words};
pub use cell::{RevocableCursor, Shape};
pub use doorbell::{Doorbell, Urgency, Wake};
pub use id_marks::{IdMarks, Mark};
pub use idle::{IdleSet, Seat};
pub use lane_credit::{Lane, LaneCredit};
pub use loan::{Lender, Loan};
pub use offers::{OFFER_ITEMS_MAX, OfferReader, OfferWriter, Offered, Place, TakeOutcome, offers};
pub use once_box::OnceBox;
pub use page_buf::PageBuf;
pub use positions::{Depot, Growth};
pub use priority::{
    CONTROL_LANE_SLOTS, DATA_LANE_SLOTS, Item, PriorityReceiver, PriorityRing, priority_ring,
};
pub use queue::{Queue, QueueReceiver, QueueSender, unbounded};
pub use ready::ReadyWords;
pub use reply::{Replied, ReplyState};
pub use rounds::Rounds;
pub use shared_cursor::{Linked, SharedCursor};
pub use shelf::Shelf;
pub use slots::{INITIAL_SLOTS, SlotBuffer, SlotReceiver, SlotSender, slots, slots_from};
pub use spsc::{Receiver, Sender, growing_spsc, spsc};
pub use stack::Stack;
pub use sync::{CachePadded, Full, prefetch_for_read, prefetch_for_write};
pub use undertakings::Undertakings;
pub use user_code::{UserWaker, catch_panic};
pub use wait_list::{WaitEntry, WaitHost, WaitList};
pub use waker_set::{WakerSeat, WakerSet};
pub use waker_slot::WakerSlot;
pub use watermark::{Passage, Watermark};
pub use work_bits::{Announced, WorkBits};
