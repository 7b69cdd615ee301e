//! The topics of a log, and the operations that allocate their memory and ledgers.

use std::sync::Arc;

use pelton_ordered::{OrderedMap, OrderedSet};

use crate::cache::eviction::{BufKey, Need};
use crate::cache::pool::{BufPool, Fit, LOOSE_FACTOR, class_charge, class_for};
use crate::cache::{Cache, FrozenBuf, Home};
use crate::entry::{Durability, NewEntry, SubKey, TopicKey, TopicSlot};
use crate::event::{Events, LogEvent, Refused};
use crate::format::description::Description;
use crate::options::Options;
use crate::page::PageBuf;
use crate::position::Position;
use crate::segment::table::{SegmentSlot, Segments};
use crate::shared_tail::SharedTail;
use crate::topic::cursor::CursorState;
use crate::topic::ids::list::IdList;
use crate::topic::ids::{IdSetup, SentIds};
use crate::topic::index::{Index, Location, Totals};
use crate::topic::reads::Place;
use crate::topic::recovered::RecoveredTopics;
use crate::topic::{BatchSlot, TopicState};

/// Lower bound on the bytes of free buffers that the pool may keep.
const POOL_BYTES_MIN: u64 = 8 << 20;

/// A reference to a topic that becomes stale when the topic is removed, even if its slot is reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicRef {
    slot: TopicSlot,
    generation: u32,
}

impl TopicRef {
    pub(crate) fn slot(self) -> TopicSlot {
        self.slot
    }
}

/// A table row. The state is allocated on first use, so that idle topics cost a few words.
#[derive(Debug)]
pub(crate) struct Topic {
    key: TopicKey,
    durability: Durability,
    generation: u32,
    state: Option<Box<TopicState>>,
    description: Option<Box<Description>>,
}

impl Topic {
    #[inline(always)]
    fn state_or_default(&mut self) -> &mut TopicState {
        #[cold]
        fn allocate() -> Box<TopicState> {
            Box::default()
        }
        match &mut self.state {
            Some(state) => state,
            none => none.insert(allocate()),
        }
    }
}

/// All topics of a log and the cache they share.
///
/// Every buffer in the cache's eviction list belongs to a topic in `rows`, and `next_ledger` is
/// above every ledger in use.
#[derive(Debug)]
pub(crate) struct Topics {
    /// Not a slab: a vacant row keeps its generation and reads as an empty topic.
    rows: Vec<Topic>,
    vacant: Vec<TopicSlot>,
    /// The number of open topics that are not durable.
    in_memory: u32,
    unopened: RecoveredTopics,
    cache: Cache,
    next_ledger: u64,
    epoch: u32,
    memory_entry_bytes_max: usize,
    /// The memory topic that was last trimmed to nothing. It keeps its open buffer, since it will
    /// probably be the next to need one.
    emptied: Option<TopicSlot>,
    id_setup: IdSetup,
    /// The topics that may have frames in spools, each with a lower bound of [`Topics::logged`].
    spooled: OrderedMap<TopicKey, Option<Position>>,
    /// The topics whose watermarks have advanced, or whose tails have got a block, since their waiters were woken.
    advanced: Vec<TopicRef>,
    /// The topics that have trimmed entries of sealed segments or packs since [`Topics::take_trims`].
    ///
    /// Trims of the active segment need no record, because a checkpoint has them before it is freed.
    trims: OrderedSet<TopicSlot>,
}

impl Topics {
    pub(crate) fn new(
        options: &Options,
        unopened: RecoveredTopics,
        next_ledger: u64,
        epoch: u32,
    ) -> Topics {
        let pool = BufPool::new(
            options.tail_bytes.max(POOL_BYTES_MIN),
            options.read_buffers,
            options.read_buffer_bytes,
        )
        .with_huge_pages(options.huge_pages.clone());
        Topics {
            rows: Vec::new(),
            vacant: Vec::new(),
            in_memory: 0,
            unopened,
            cache: Cache::new(
                pool,
                options.tail_bytes,
                options.memory_backlog_bytes,
                options.lent_bytes_max,
            ),
            next_ledger,
            epoch,
            memory_entry_bytes_max: options.memory_entry_bytes_max(),
            emptied: None,
            id_setup: IdSetup::new(options),
            spooled: OrderedMap::new(),
            advanced: Vec::new(),
            trims: OrderedSet::new(),
        }
    }

    #[inline(always)]
    pub(crate) fn ids_mut(&mut self, slot: TopicSlot) -> &mut SentIds {
        (self.rows[slot.0 as usize].state_or_default()).ids_or_new(&self.id_setup)
    }

    /// Adds ids of another log.
    pub(crate) fn restore_ids(&mut self, slot: TopicSlot, ids: &IdList) {
        let state = self.rows[slot.0 as usize].state_or_default();
        state.restore_ids(ids.iter_from(Position::default()), &self.id_setup);
    }

    /// See [`IdSetup::may_pack`].
    pub(crate) fn may_pack_ids(&self) -> bool {
        self.id_setup.may_pack()
    }

    /// Returns the number of ids that a checkpoint has to store.
    pub(crate) fn stored_ids(&self) -> u64 {
        let stored = self.rows.iter().filter(|it| it.durability.is_stored());
        (stored.filter_map(|it| Some(it.state.as_ref()?.ids()?.count()))).sum()
    }

    pub(crate) fn index(&self, slot: TopicSlot) -> Option<&Index> {
        self.get(slot).map(TopicState::index)
    }

    #[inline]
    pub(crate) fn ids(&self, slot: TopicSlot) -> Option<&SentIds> {
        self.get(slot)?.ids()
    }

    /// Opens a topic. A durable one takes over what recovery found under its key.
    pub(crate) fn open(&mut self, key: TopicKey, durability: Durability) -> TopicSlot {
        let mut topic = Topic {
            key,
            durability,
            generation: 0,
            state: None,
            description: None,
        };
        if durability.is_stored()
            && let Some(recovered) = self.unopened.remove(&key)
        {
            topic.description = recovered.description().cloned().map(Box::new);
            topic.state = recovered.open(&self.id_setup).map(Box::new);
        }
        self.in_memory += u32::from(!durability.is_stored());
        let Some(slot) = self.vacant.pop() else {
            self.rows.push(topic);
            return TopicSlot(self.rows.len() as u32 - 1);
        };
        topic.generation = self.row(slot).generation;
        self.rows[slot.0 as usize] = topic;
        slot
    }

    /// Removes a topic and releases its memory and segments.
    pub(crate) fn remove(
        &mut self,
        slot: TopicSlot,
        segments: Option<&mut Segments>,
        events: &mut Events,
    ) {
        let (durable, key) = (self.durability(slot).is_stored(), self.key(slot));
        self.spooled.remove(&key);
        if let Some(mut state) = self.vacate(slot) {
            // Like the receipts of queued entries, these do not fail because their topic is deleted.
            (state.watermarked()).inspect(|it| it.advance(state.end));
            if let Some(segments) = segments {
                state.index.release(state.end, segments);
            }
            state.buffers.trim(state.end, &mut self.cache);
            state.buffers.discard_open(durable, self.cache.pool_mut());
        }
        self.cache.remove_reserve(slot);
        self.cache.refund_recycled(events);
    }

    /// Removes a memory topic and returns its state, to be imported by another log.
    pub(crate) fn export(&mut self, slot: TopicSlot, events: &mut Events) -> Box<TopicState> {
        let mut state = self.vacate(slot).unwrap_or_default();
        state.buffers.freeze(slot, false, false, &mut self.cache);
        state.buffers.shrink(self.cache.pool_mut());
        state.close_ledger();
        self.cache.refund_backlog(state.backlog_charge());
        self.cache.refund_recycled(events);
        state
    }

    /// Gives a newly opened topic the state that it had in another log.
    pub(crate) fn import(&mut self, slot: TopicSlot, state: Box<TopicState>) {
        self.cache.charge_backlog(state.backlog_charge());
        if let Some(last) = state.ledgers.last() {
            self.skip_ledgers_below(last.ledger + 1);
        }
        self.rows[slot.0 as usize].state = Some(state);
    }

    fn vacate(&mut self, slot: TopicSlot) -> Option<Box<TopicState>> {
        self.vacant.push(slot);
        self.trims.remove(&slot);
        let topic = &mut self.rows[slot.0 as usize];
        self.in_memory -= u32::from(!topic.durability.is_stored());
        topic.generation = topic.generation.wrapping_add(1);
        topic.description = None;
        topic.state.take()
    }

    pub(crate) fn has_any_in_memory(&self) -> bool {
        self.in_memory > 0
    }

    pub(crate) fn unopened(&self) -> &RecoveredTopics {
        &self.unopened
    }

    /// Discards the recovered topics and cursors that were not opened.
    pub(crate) fn discard_unopened(&mut self, segments: &mut Segments) {
        for topic in std::mem::take(&mut self.unopened).into_values() {
            topic.discard(segments);
        }
        for state in self.rows.iter_mut().filter_map(|it| it.state.as_mut()) {
            state.cursors.retain_opened();
        }
    }

    #[inline]
    fn row(&self, slot: TopicSlot) -> &Topic {
        &self.rows[slot.0 as usize]
    }

    pub(crate) fn key(&self, slot: TopicSlot) -> TopicKey {
        self.row(slot).key
    }

    #[inline]
    pub(crate) fn durability(&self, slot: TopicSlot) -> Durability {
        self.row(slot).durability
    }

    #[inline]
    pub(crate) fn get(&self, slot: TopicSlot) -> Option<&TopicState> {
        self.row(slot).state.as_deref()
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, slot: TopicSlot) -> Option<&mut TopicState> {
        self.rows[slot.0 as usize].state.as_deref_mut()
    }

    #[inline(always)]
    pub(crate) fn get_or_default(&mut self, slot: TopicSlot) -> &mut TopicState {
        self.rows[slot.0 as usize].state_or_default()
    }

    #[inline]
    pub(crate) fn reference(&self, slot: TopicSlot) -> TopicRef {
        let generation = self.row(slot).generation;
        TopicRef { slot, generation }
    }

    /// Returns the topic's state, unless the reference is stale.
    pub(crate) fn resolve(&mut self, topic: TopicRef) -> Option<&mut TopicState> {
        let row = &mut self.rows[topic.slot.0 as usize];
        row.state
            .as_deref_mut()
            .filter(|_| row.generation == topic.generation)
    }

    /// Returns the topics that have state, from slot `from` on.
    pub(crate) fn iter_from(
        &self,
        from: TopicSlot,
    ) -> impl Iterator<Item = (TopicSlot, TopicKey, &TopicState)> {
        let rows = self.rows.iter().enumerate().skip(from.0 as usize);
        rows.filter_map(|(slot, it)| Some((TopicSlot(slot as u32), it.key, it.state.as_deref()?)))
    }

    /// Returns all rows from slot `from` on, including vacant ones.
    pub(crate) fn keys_from(&self, from: TopicSlot) -> impl Iterator<Item = (TopicSlot, TopicKey)> {
        let slots = (from.0..self.rows.len() as u32).map(TopicSlot);
        slots.map(|slot| (slot, self.key(slot)))
    }

    /// Returns the last position of a durable topic that is not live.
    pub(crate) fn trimmed(&self, slot: TopicSlot) -> Option<Position> {
        let state = self
            .get(slot)
            .filter(|_| self.durability(slot).is_stored())?;
        state.ledgers.trimmed(state.first)
    }

    /// Returns the last position that the log has had of a topic with frames in spools.
    ///
    /// A replay needs it to tell old frames from new ones, and a gap from entries that are acked and freed. The log may
    /// have no other trace of those, so each checkpoint records it.
    pub(crate) fn logged(&self, slot: TopicSlot) -> Option<Position> {
        let least = *self.spooled.get(&self.key(slot))?;
        least.max(self.get(slot).and_then(TopicState::last_encoded))
    }

    /// Makes a topic have a [logged](Topics::logged) position, which is `least` or a later one.
    pub(crate) fn track_logged(&mut self, topic: TopicKey, least: Option<Position>) {
        self.spooled.insert(topic, least);
    }

    pub(crate) fn description(&self, slot: TopicSlot) -> Option<&Description> {
        self.row(slot).description.as_deref()
    }

    pub(crate) fn description_mut(&mut self, slot: TopicSlot) -> Option<&mut Description> {
        self.rows[slot.0 as usize].description.as_deref_mut()
    }

    pub(crate) fn set_description(&mut self, slot: TopicSlot, description: Description) {
        self.rows[slot.0 as usize].description = Some(Box::new(description));
    }

    #[inline]
    pub(crate) fn cache(&self) -> &Cache {
        &self.cache
    }

    #[inline]
    pub(crate) fn cache_mut(&mut self) -> &mut Cache {
        &mut self.cache
    }

    pub(crate) fn next_ledger(&self) -> u64 {
        self.next_ledger
    }

    pub(crate) fn skip_ledgers_below(&mut self, ledger: u64) {
        self.next_ledger = self.next_ledger.max(ledger);
    }

    /// Gives the topic's next entry the position that it has in another log.
    pub(crate) fn continue_at(&mut self, slot: TopicSlot, next: Position) {
        let state = self.rows[slot.0 as usize].state_or_default();
        if state.next != next {
            state.start_span(next, self.epoch);
            // A group cannot cross ledger spans.
            state.batch_slot = BatchSlot::default();
            self.skip_ledgers_below(next.ledger + 1);
        }
    }

    /// Appends to a memory topic and returns the entry's ordinal and position.
    #[inline(always)]
    pub(crate) fn append_memory(
        &mut self,
        slot: TopicSlot,
        entry: &NewEntry<'_>,
        now_ns: u64,
        events: &mut Events,
    ) -> Result<(u64, Position), Refused> {
        let bytes = entry.payload_bytes();
        // The copy lets other entries stay in registers.
        if entry.shared.is_some()
            && bytes <= self.memory_entry_bytes_max
            && let Some(adopted) = self.adopt(slot, Home::Memory, &{ *entry }, now_ns)
        {
            return Ok(adopted);
        }
        let state = match self.get_mut(slot) {
            Some(state) if state.buffers.has_room(bytes) => state,
            _ => self.grow_memory(slot, bytes, events)?,
        };
        Ok(state.push::<true>(entry, now_ns))
    }

    /// See [`crate::Log::open_tail`].
    pub(crate) fn open_tail(
        &mut self,
        slot: TopicSlot,
        tail: &Arc<SharedTail>,
        opening: super::Opening,
        now_ns: u64,
    ) -> bool {
        let is_stored = self.durability(slot).is_stored();
        let state = self.rows[slot.0 as usize].state_or_default();
        let (cache, setup) = (&mut self.cache, &self.id_setup);
        let owner = state.owner();
        // After a crash, a mapped entry must not follow one that was lost.
        let is_mapped = is_stored && !tail.has_watermark();
        if !state.has_ledger() || is_mapped && (owner.is_none() || state.ready < state.end) {
            return false;
        }
        state.buffers.close_open(slot, is_stored, cache);
        let end = (state.end, state.next, state.totals);
        let id_window = opening.credit.id_window;
        if id_window != 0 {
            assert!(!is_mapped, "the tail file has no place for ids");
            tail.set_id_marks(Some(state.ids_or_new(setup).share_marks(id_window)));
        }
        // Senders can append and write from the next call on.
        state.watermarked().inspect(|it| it.set_open(true));
        let is_open = (state.buffers).open_tail(tail, (opening, slot, owner), end, now_ns, cache);
        if id_window != 0 && !is_open {
            tail.set_id_marks(None);
            state.ids_or_new(setup).unshare_marks();
        }
        if !is_open {
            state.watermarked().inspect(|it| it.set_open(false));
        }
        is_open
    }

    #[inline(always)]
    pub(crate) fn with_cache(&mut self, slot: TopicSlot) -> (&mut TopicState, &mut Cache) {
        let state = self.rows[slot.0 as usize].state_or_default();
        (state, &mut self.cache)
    }

    /// Appends to a durable topic. The caller must add the entry to a batch.
    #[inline(always)]
    pub(crate) fn append_stored(
        &mut self,
        slot: TopicSlot,
        entry: &NewEntry<'_>,
        now_ns: u64,
    ) -> (u64, Position, &mut BatchSlot) {
        let bytes = entry.payload_bytes();
        let (state, (ordinal, position)) = 'pushed: {
            if !self.get_or_default(slot).buffers.has_room(bytes) {
                if entry.shared.is_some()
                    && let Some(adopted) = self.adopt(slot, Home::Disk, entry, now_ns)
                {
                    break 'pushed (self.get_or_default(slot), adopted);
                }
                self.grow_tail(slot, bytes);
            }
            let state = self.with_ledger(slot);
            let pushed = state.push::<false>(entry, now_ns);
            (state, pushed)
        };
        let location = Location::new(SegmentSlot::PENDING, 0, bytes as u32, entry.messages);
        state.index.push(location, &entry.hints());
        (ordinal, position, &mut state.batch_slot)
    }

    /// Appends an entry without copying it, if the cache can keep its [buffer](NewEntry::shared).
    #[cold]
    #[inline(never)]
    fn adopt(
        &mut self,
        slot: TopicSlot,
        home: Home,
        entry: &NewEntry<'_>,
        now_ns: u64,
    ) -> Option<(u64, Position)> {
        let body = (entry.shared).filter(|it| self.cache.can_adopt(entry, it, home))?;
        self.with_ledger(slot);
        let (state, cache) = self.with_cache(slot);
        state.buffers.close_open(slot, home == Home::Disk, cache);
        if home == Home::Disk {
            self.evict_tail_cache();
        }
        let (state, cache) = self.with_cache(slot);
        let first = state.end;
        let buf = cache.adopt(
            (BufKey { slot, first }, home),
            (entry, body),
            &state.next,
            now_ns,
        );
        state.buffers.push_adopted(buf, state.totals);
        Some(state.count(entry))
    }

    /// Opens a buffer with room for `bytes` within the backlog limit.
    #[inline(never)]
    fn grow_memory(
        &mut self,
        slot: TopicSlot,
        bytes: usize,
        events: &mut Events,
    ) -> Result<&mut TopicState, Refused> {
        if bytes > self.memory_entry_bytes_max {
            return Err(Refused::TooLarge);
        }
        let class = self.get_or_default(slot).buffers.next_class(bytes);
        let size = match (self.cache).backlog_is_low(LOOSE_FACTOR * class_charge(class)) {
            true => (class, Fit::Loose),
            false => (self.admit_tight(slot, bytes, events)?, Fit::Exact),
        };
        self.open_memory_buffer(slot, size);
        Ok(self.with_ledger(slot))
    }

    /// Returns the class of a buffer for `bytes` that has little room to spare, and that the backlog
    /// limit admits.
    #[inline(never)]
    fn admit_tight(
        &mut self,
        slot: TopicSlot,
        bytes: usize,
        events: &mut Events,
    ) -> Result<u8, Refused> {
        if !self.cache.backlog_has_room(class_charge(class_for(bytes))) {
            self.set_emptied(None);
        }
        let durability = self.durability(slot);
        let (state, cache) = self.with_cache(slot);
        let class = state.buffers.tight_class(bytes);
        if cache.backlog_has_room(class_charge(class)) {
            return Ok(class);
        }
        state.buffers.shrink(cache.pool_mut());
        let mut held = state.buffers.backlog_charge();
        if durability == Durability::NonPersistent {
            // Its entries are trimmed at once and live on in deliveries, so it never seems to hold
            // any. It must not fill the reserve of the topics that really hold nothing.
            cache.pool_mut().poll_lent();
            cache.refund_recycled(events);
            held += cache.lent_bytes_if_in_reserve();
        }
        if held > 0 && cache.backlog_admits(held, class_charge(class)) {
            return Ok(class);
        }
        // Fall back to the smallest buffer that holds the entry.
        let class = class_for(bytes);
        cache.make_backlog_room(held, class_charge(class), events)?;
        Ok(class)
    }

    /// See [`crate::Log::overdraw`].
    pub(crate) fn overdraw(&mut self, slot: TopicSlot, bytes: usize) {
        self.open_memory_buffer(slot, (class_for(bytes), Fit::Exact));
        self.with_ledger(slot);
    }

    /// Replaces a memory topic's open buffer, and charges the new one to the backlog.
    #[inline(always)]
    fn open_memory_buffer(&mut self, slot: TopicSlot, size: (u8, Fit)) {
        let (state, cache) = self.with_cache(slot);
        state.buffers.freeze(slot, false, true, cache);
        let class = (state.buffers).open(size, state.end, state.totals, false, cache.pool_mut());
        cache.charge_backlog(class_charge(class));
    }

    /// Evicts the tail cache down to its limit. A loan can have a hundred thousand buffers, so it is returned
    /// over several turns.
    #[inline]
    pub(crate) fn evict_tail_cache(&mut self) {
        const RETURNED_MAX: u32 = 256;
        let mut evicted = 0;
        while let Some(key) =
            (self.cache).tail_victim(|it| self.get(it.slot)?.buffers.after(it.first))
            && (evicted < RETURNED_MAX || !self.cache.has_tail_loan())
            && self.evict(key)
        {
            evicted += 1;
        }
    }

    /// Opens a buffer with room for `bytes`, after evicting the tail cache down to its limit.
    #[inline(never)]
    fn grow_tail(&mut self, slot: TopicSlot, bytes: usize) {
        let buffers = &mut self.rows[slot.0 as usize].state_or_default().buffers;
        // A buffer cannot be evicted before its commit, and thousands of topics can each have a few entries in one.
        let size = match self.cache.has_many_open_stored() {
            true => (buffers.least_class(bytes), Fit::Exact),
            false => (buffers.next_class(bytes), Fit::Loose),
        };
        buffers.freeze(slot, true, true, &mut self.cache);
        self.evict_tail_cache();
        let state = self.rows[slot.0 as usize].state_or_default();
        (state.buffers).open(size, state.end, state.totals, true, self.cache.pool_mut());
    }

    #[inline(always)]
    pub(crate) fn with_ledger(&mut self, slot: TopicSlot) -> &mut TopicState {
        let state = self.rows[slot.0 as usize].state_or_default();
        if state.next.ledger == 0 {
            let ledger = self.next_ledger;
            self.next_ledger += 1;
            state.start_span(Position { ledger, entry: 0 }, self.epoch);
        }
        state
    }

    /// Evicts a buffer. Returns false if some of its entries are not written yet.
    pub(crate) fn evict(&mut self, key: BufKey) -> bool {
        let state = self.get_mut(key.slot);
        let buf = state.and_then(|state| state.buffers.remove(key.first, state.written));
        buf.map(|buf| self.cache.release(buf)).is_some()
    }

    #[inline]
    pub(crate) fn evict_below(&mut self, slot: TopicSlot, before: u64) {
        if let Some(state) = &mut self.rows[slot.0 as usize].state {
            let before = before.min(state.written);
            state.buffers.evict_below(before, &mut self.cache);
        }
    }

    /// Returns a read buffer, evicting earlier reads if necessary.
    pub(crate) fn take_read_buffer(
        &mut self,
        len: usize,
        need: &Need,
        now_ns: u64,
    ) -> Option<PageBuf> {
        loop {
            let buffer = self.cache.pool_mut().take_read(len);
            if buffer.is_some() || !self.evict(self.cache.read_victim(need, now_ns)?) {
                return buffer;
            }
        }
    }

    /// Ensures that a durable topic's entries up to and including `ordinal` are frozen.
    pub(crate) fn freeze_through(&mut self, topic: TopicRef, ordinal: u64) {
        let row = &mut self.rows[topic.slot.0 as usize];
        if row.generation == topic.generation
            && let Some(state) = &mut row.state
            && state.buffers.is_open(ordinal)
        {
            state
                .buffers
                .freeze(topic.slot, true, false, &mut self.cache);
        }
    }

    /// Returns the buffer that holds `ordinal`, freezing it if necessary. The ordinal must be below
    /// the topic's end. The caller uses up to `entries` of it.
    #[inline(always)]
    pub(crate) fn share(
        &mut self,
        slot: TopicSlot,
        ordinal: u64,
        entries: u32,
    ) -> Option<&FrozenBuf> {
        let row = &mut self.rows[slot.0 as usize];
        let state = row.state.as_deref_mut()?;
        if state.buffers.is_open(ordinal) {
            let durable = row.durability.is_stored();
            state.buffers.freeze(slot, durable, false, &mut self.cache);
        }
        let buf = state.buffers.get(ordinal)?;
        if ordinal < state.first {
            return None;
        }
        self.cache.touch(buf, entries);
        Some(buf)
    }

    pub(crate) fn locate(&mut self, slot: TopicSlot, ordinal: u64) -> Place<'_> {
        let row = &mut self.rows[slot.0 as usize];
        let Some(state) = row.state.as_deref_mut().filter(|it| ordinal < it.end) else {
            return Place::Absent;
        };
        if state.buffers.is_open(ordinal) {
            let durable = row.durability.is_stored();
            state.buffers.freeze(slot, durable, false, &mut self.cache);
        }
        if ordinal < state.first || state.is_hole(ordinal) {
            return Place::Absent;
        }
        let Some(buf) = state.buffers.get(ordinal) else {
            return state.reads.place(ordinal);
        };
        self.cache.touch(buf, 1);
        Place::Memory(buf.entries(), buf.slot_of(ordinal))
    }

    /// Sums the live entries from `ordinal` on.
    pub(crate) fn totals_from(&self, slot: TopicSlot, ordinal: u64) -> Totals {
        let Some(state) = self.get(slot) else {
            return Totals::default();
        };
        let ordinal = ordinal.max(state.first);
        if ordinal >= state.end {
            Totals::default()
        } else if self.durability(slot).is_stored() {
            state.index.totals_from(ordinal)
        } else {
            state.buffers.totals_from(ordinal, state.totals)
        }
    }

    pub(crate) fn cursor_snapshot(&self, slot: TopicSlot, sub: SubKey) -> Option<CursorState> {
        let state = self.get(slot)?;
        Some(
            state
                .cursors
                .get(sub)?
                .snapshot(self.key(slot), &state.ledgers),
        )
    }

    #[inline(always)]
    pub(crate) fn trim(
        &mut self,
        slot: TopicSlot,
        before: u64,
        segments: Option<&mut Segments>,
        events: &mut Events,
    ) {
        let row = &mut self.rows[slot.0 as usize];
        let Some(state) = &mut row.state else { return };
        let before = before.min(state.end);
        if !row.durability.is_stored() {
            state.trim_memory(before, before, &mut self.cache);
            if before == state.end && self.emptied != Some(slot) {
                self.set_emptied(Some(slot));
            }
            self.cache.refund_recycled(events);
        } else if let Some(segments) = segments {
            self.trim_stored(slot, before, segments);
        }
    }

    #[inline(never)]
    fn trim_stored(&mut self, slot: TopicSlot, before: u64, segments: &mut Segments) {
        let (state, cache) = self.with_cache(slot);
        let (first, is_sealed) = (state.first, state.index.starts_before(segments.active()));
        state.trim_stored(before, cache, segments);
        if is_sealed && state.first > first {
            self.trims.insert(slot);
        }
    }

    /// Returns the last trimmed position of each topic whose trim the log must record before it frees a file.
    pub(crate) fn take_trims(&mut self) -> impl Iterator<Item = (TopicKey, Position)> {
        let slots = std::mem::take(&mut self.trims).into_iter();
        slots.filter_map(|slot| Some((self.key(slot), self.trimmed(slot)?)))
    }

    /// Releases the open buffer of the previous `emptied` topic, if that is still empty.
    #[inline(never)]
    fn set_emptied(&mut self, slot: Option<TopicSlot>) {
        if let Some(previous) = std::mem::replace(&mut self.emptied, slot)
            && let row = &mut self.rows[previous.0 as usize]
            && let Some(state) = row.state.as_mut().filter(|_| !row.durability.is_stored())
        {
            state.buffers.shrink(self.cache.pool_mut());
        }
    }

    /// Makes the entries below `end` ready if `reached` is the topic's durability.
    pub(crate) fn advance_ready(
        &mut self,
        topic: TopicRef,
        end: u64,
        reached: Durability,
        segments: &mut Segments,
        events: &mut Events,
    ) {
        let row = &mut self.rows[topic.slot.0 as usize];
        let is_current = row.generation == topic.generation;
        let Some(state) = row.state.as_mut().filter(|_| is_current) else {
            return;
        };
        if row.durability != reached {
            // Only a `Written` topic has a mapped tail, so its entries are now synced.
            return state.note_synced(end);
        }
        state.written = state.written.max(end);
        if state.ready < end {
            state.ready = end;
            if !std::mem::replace(&mut state.ready_queued, true) {
                events.push_back(LogEvent::Ready(topic.slot));
            }
            if let Some(tail) = state.watermarked() {
                tail.advance(end);
                if self.advanced.last() != Some(&topic) {
                    self.advanced.push(topic);
                }
            }
        } else if state.stored_tail.is_some() {
            // `Ready` would have the shard reconcile the tail and write again, without end.
            events.push_back(LogEvent::Written(topic.slot));
        }
        if state.trim_target > state.first {
            let before = state.trim_target;
            self.trim_stored(topic.slot, before, segments);
        }
        if let Some(tail) = &mut self.get_or_default(topic.slot).stored_tail {
            tail.logged = end;
            self.unpin_blocks(topic.slot);
        }
    }

    /// Unpins the blocks of a stored tail that can be, and makes room for them in the tail cache.
    #[inline(never)]
    pub(crate) fn unpin_blocks(&mut self, slot: TopicSlot) {
        let (state, cache) = self.with_cache(slot);
        state.unpin_blocks(slot, cache);
        self.evict_tail_cache();
    }

    /// Has the next announcement wake the waiters of a topic's watermark, although it has not advanced.
    pub(crate) fn announce_later(&mut self, slot: TopicSlot) {
        self.advanced.push(self.reference(slot));
    }

    #[inline(always)]
    pub(crate) fn has_advanced(&self) -> bool {
        !self.advanced.is_empty()
    }

    /// See [`crate::StoredTails::announce_watermarks`].
    #[inline(never)]
    pub(crate) fn announce_watermarks(&mut self, now_ns: u64) {
        while let Some(topic) = self.advanced.pop() {
            if let Some(state) = self.resolve(topic) {
                state.announce_watermark(now_ns);
            }
        }
    }

    #[inline]
    pub(crate) fn on_ready_polled(&mut self, slot: TopicSlot) {
        if let Some(state) = self.get_mut(slot) {
            state.ready_queued = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_does_not_resolve_to_the_next_topic_in_its_slot() {
        let mut topics = Topics::new(&Options::default(), RecoveredTopics::new(), 1, 0);
        let slot = topics.open(TopicKey(1), Durability::Synced);
        let stale = topics.reference(slot);
        topics.remove(slot, None, &mut Events::new());
        assert_eq!(topics.open(TopicKey(2), Durability::Synced), slot);
        topics.append_stored(slot, &NewEntry::default(), 0);
        assert!(topics.resolve(stale).is_none());
        assert!(topics.resolve(topics.reference(slot)).is_some());
    }
}
