//! Reserves: blocks that are set aside for the shared tail of one topic.
//!
//! The tail offers every free block of its reserve to the producers, so they can go on for a long time
//! without the shard. A block returns to its reserve when its entries are trimmed.
//!
//! The reserves of memory topics are taken out of the limit on the backlog. Their blocks therefore
//! count towards no limit, and the rules by which topics share the rest need not know of them. The
//! reserve of a mapped tail is only a size, because its blocks lie in the tail file.

use std::collections::VecDeque;
use std::sync::Arc;

use pelton_ordered::OrderedMap;
use pelton_rings::{LentMemory, lent_words};

use super::buffer::EntryBuf;
use super::limits::BacklogLimit;
use super::pool::{CLASS_GROW_MAX, class_bytes, shared_charge};
use super::record::{Origin, SharedBlock};
use super::{BufKind, Cache, Home, Spare};
use crate::entry::TopicSlot;

/// Reserves grow in multiples of this, which gives the smallest one a few blocks.
pub const RESERVE_STEP_BYTES: u64 = 512 << 10;
/// The most free blocks that are examined for one that no handle or delivery holds.
const CHECKS_MAX: usize = 8;

/// New blocks for the reserve of a memory topic.
///
/// The thread that asks for the reserve creates them, since touching their memory takes milliseconds.
#[derive(Clone, Debug, Default)]
pub struct ReserveBlocks(Vec<Arc<EntryBuf>>);

impl ReserveBlocks {
    fn count(bytes: u64) -> usize {
        (bytes / shared_charge(CLASS_GROW_MAX)) as usize
    }

    /// Returns the number of words that [`ReserveBlocks::new`] takes for `bytes`.
    #[must_use]
    pub fn words(bytes: u64) -> usize {
        ReserveBlocks::count(bytes) * lent_words(class_bytes(CLASS_GROW_MAX))
    }

    /// Creates the blocks for `bytes` of a reserve. `take_words` returns zeroed memory.
    pub fn new(bytes: u64, mut take_words: impl FnMut(usize) -> LentMemory) -> ReserveBlocks {
        let capacity = class_bytes(CLASS_GROW_MAX);
        let block = |_| {
            let memory = take_words(lent_words(capacity));
            let block = SharedBlock::within(capacity, memory, Origin::default());
            Arc::new(EntryBuf::of_block(block.without_label()))
        };
        ReserveBlocks((0..ReserveBlocks::count(bytes)).map(block).collect())
    }

    /// Returns whether these are exactly the blocks for `bytes`. They share one mapping, so surplus blocks
    /// would stay resident without being counted.
    #[must_use]
    pub fn fit(&self, bytes: u64) -> bool {
        self.0.len() == ReserveBlocks::count(bytes)
    }
}

#[derive(Debug)]
struct Reserve {
    home: Home,
    bytes: u64,
    /// In the order of their release. Handles and deliveries may still hold some of them.
    free: VecDeque<Arc<EntryBuf>>,
    /// The number of blocks that have entries of the topic, or take its next one.
    used: u64,
}

/// The reserves of a log's topics.
#[derive(Debug, Default)]
pub(crate) struct Reserves {
    by_slot: OrderedMap<u32, Reserve>,
    /// The sum of their sizes, for each [`Home`].
    total_bytes: [u64; 2],
}

impl Reserves {
    /// Returns the size of all reserves of memory topics.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.total_bytes[Home::Memory as usize]
    }

    /// Returns the size of a topic's reserve, or 0.
    pub(crate) fn bytes_of(&self, slot: TopicSlot) -> u64 {
        self.by_slot.get(&slot.0).map_or(0, |it| it.bytes)
    }

    /// Returns the part of a memory topic's reserve that its entries occupy.
    pub(crate) fn used_bytes_of(&self, slot: TopicSlot) -> u64 {
        self.by_slot.get(&slot.0).map_or(0, |it| it.used) * shared_charge(CLASS_GROW_MAX)
    }

    /// Returns the size of all reserves of one kind of topic.
    pub(crate) fn total_bytes(&self, home: Home) -> u64 {
        self.total_bytes[home as usize]
    }

    /// Returns an empty block of a topic's reserve, if one is free.
    pub(crate) fn take(
        &mut self,
        slot: TopicSlot,
        origin: impl FnOnce() -> Origin,
    ) -> Option<Spare> {
        let free = &mut self.by_slot.get_mut(&slot.0)?.free;
        for _ in 0..free.len().min(CHECKS_MAX) {
            let mut entries = free.pop_front()?;
            if let Some(block) = Arc::get_mut(&mut entries).and_then(EntryBuf::unshared_block) {
                block.reset(Origin {
                    is_reserved: true,
                    slot,
                    ..origin()
                });
                let class = CLASS_GROW_MAX;
                let kind = BufKind::Shared(class);
                return Some(Spare { entries, kind });
            }
            free.push_back(entries);
        }
        None
    }

    pub(super) fn on_used(&mut self, block: &EntryBuf) {
        self.owner_of(block).used += 1;
    }

    pub(super) fn put(&mut self, block: Arc<EntryBuf>) {
        let reserve = self.owner_of(&block);
        reserve.used -= 1;
        reserve.free.push_back(block);
    }

    fn owner_of(&mut self, block: &EntryBuf) -> &mut Reserve {
        let reserve = self.by_slot.get_mut(&block.shared_block().header().slot.0);
        reserve.expect("a reserve lasts as long as its topic")
    }
}

impl Cache {
    pub(crate) fn reserves(&self) -> &Reserves {
        &self.reserves
    }

    pub(crate) fn reserves_mut(&mut self) -> &mut Reserves {
        &mut self.reserves
    }

    /// Returns how much the reserves of memory topics may grow. They can have half of the backlog's
    /// limit, as far as entries do not occupy it.
    pub(crate) fn reserve_room(&self) -> u64 {
        let reserved = self.reserves.total_bytes(Home::Memory);
        let unused = (self.backlog_bytes_open).saturating_sub(self.backlog_with(0));
        unused.min((self.backlog_max.0 + reserved) / 2 - reserved)
    }

    pub(crate) fn grow_reserve(
        &mut self,
        slot: TopicSlot,
        home: Home,
        bytes: u64,
        blocks: ReserveBlocks,
    ) {
        let reserve = self.reserves.by_slot.entry(slot.0).or_insert(Reserve {
            home,
            bytes: 0,
            free: VecDeque::new(),
            used: 0,
        });
        reserve.bytes += bytes;
        self.reserves.total_bytes[home as usize] += bytes;
        if home == Home::Memory {
            reserve.free.extend(blocks.0);
            self.change_limits(|limit| limit - bytes);
        }
    }

    /// Frees the reserve of a topic that has released all its blocks.
    pub(crate) fn remove_reserve(&mut self, slot: TopicSlot) {
        let Some(reserve) = self.reserves.by_slot.remove(&slot.0) else {
            return;
        };
        self.reserves.total_bytes[reserve.home as usize] -= reserve.bytes;
        if reserve.home == Home::Memory {
            self.change_limits(|limit| limit + reserve.bytes);
        }
    }

    fn change_limits(&mut self, change: impl Fn(u64) -> u64) {
        self.backlog_max = BacklogLimit(change(self.backlog_max.0));
        self.held_max.bytes = change(self.held_max.bytes);
        self.fit_limits();
    }
}
