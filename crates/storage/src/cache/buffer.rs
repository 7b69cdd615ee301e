//! Entries in memory, shared with deliveries.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use pelton_flow::Judged;
use pelton_rings::{AlignedBytes, AtomicArc, Bodies};

use crate::cache::copy_charge::CopyCharge;
use crate::cache::record::{SharedBlock, meta_of};
use crate::entry::{Encoding, EntryMeta, NewEntry, PAYLOAD_ALIGN, misalignment};
use crate::page::{PAGE_BYTES, PageBuf};
use crate::position::Position;
use crate::shared_body::SharedBody;

/// Entries per buffer. With 64-byte bodies that is 32 KiB of data and 48 KiB of metadata, which
/// stays in a core's private cache between producer and consumer.
pub(super) const SLOTS_MAX: usize = 512;

/// The most bytes that align an entry. A buffer has this many more than its capacity, so that an
/// entry of that size fits.
pub(crate) const PADDING_MAX: usize = PAYLOAD_ALIGN - 1;

/// Consecutive entries of one topic in memory, shared through an `Arc` once frozen. A block of
/// a [shared tail](crate::SharedTail) is shared from the start, and grows.
///
/// A delivery holds the buffer and a slot in it. The log recycles the buffer after the last
/// delivery drops it, so nothing is allocated per message or freed on another thread.
#[derive(Default)]
pub struct EntryBuf {
    data: Vec<u8>,
    metas: Vec<EntryMeta>,
    /// A read buffer or an adopted body, which replaces `data`. The box is kept when those bytes are recycled.
    foreign: Option<Box<Foreign>>,
    /// The entries of a block of a shared tail, which has neither `data` nor `metas`.
    shared: Option<Arc<SharedBlock>>,
    /// The block that follows it in the shared tail.
    next: AtomicArc<EntryBuf>,
}

/// Bytes that were filled elsewhere, and that a buffer has taken over.
#[derive(Default)]
enum Foreign {
    #[default]
    None,
    Read(AlignedBytes),
    Adopted(SharedBody),
    /// No bytes. The buffer is a copy for one consumer, which counts until it is dropped.
    Copied(CopyCharge),
}

impl Foreign {
    #[inline(always)]
    fn as_slice(&self) -> &[u8] {
        match self {
            Foreign::None | Foreign::Copied(_) => &[],
            Foreign::Read(pages) => pages.as_slice(),
            Foreign::Adopted(body) => body.bytes(),
        }
    }

    #[inline(always)]
    fn memory_bytes(&self) -> usize {
        match self {
            Foreign::None => 0,
            Foreign::Read(pages) => pages.memory_bytes(),
            Foreign::Adopted(body) => body.capacity(),
            Foreign::Copied(charge) => charge.bytes(),
        }
    }
}

/// The sizes of an entry that dispatch needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntrySize {
    /// The number of messages.
    pub messages: u32,
    /// The size of the properties and body.
    pub bytes: u32,
    /// Whether it has properties.
    pub has_properties: bool,
}

/// An entry of a buffer as a [`pelton_flow::Judge`] sees it. Its metadata is read only on demand.
#[derive(Clone, Copy, Debug)]
pub struct EntryAt<'a> {
    /// The buffer.
    pub buffer: &'a EntryBuf,
    /// The entry's slot in it.
    pub slot: u32,
    /// The entry's ordinal.
    pub ordinal: u64,
    /// The permits that it costs.
    pub messages: u32,
    /// The size of its properties and body.
    pub bytes: u32,
}

impl Judged for EntryAt<'_> {
    #[inline(always)]
    fn ordinal(&self) -> u64 {
        self.ordinal
    }

    #[inline(always)]
    fn messages(&self) -> u32 {
        self.messages
    }

    #[inline(always)]
    fn bytes(&self) -> u32 {
        self.bytes
    }

    #[inline(always)]
    fn key_hash(&self) -> u32 {
        self.buffer.meta(self.slot).key_hash
    }

    #[inline(always)]
    fn publish_ms(&self) -> u64 {
        self.buffer.meta(self.slot).publish_ms
    }

    #[inline(always)]
    fn deadline_ms(&self) -> u64 {
        self.buffer.meta(self.slot).deadline_ms
    }
}

impl EntryBuf {
    /// Returns a buffer for up to `slots` entries with `bytes` in all.
    pub(super) fn with_capacity(bytes: usize, slots: usize) -> EntryBuf {
        EntryBuf {
            data: Vec::with_capacity(bytes + PADDING_MAX),
            metas: Vec::with_capacity(slots),
            foreign: None,
            shared: None,
            next: AtomicArc::default(),
        }
    }

    /// Frees the room for metadata that its entries have not needed. Returns the bytes that stay.
    pub(super) fn shrink_metas(&mut self) -> usize {
        self.metas.shrink_to_fit();
        self.metas.capacity() * size_of::<EntryMeta>()
    }

    /// Returns a buffer with just enough room for entries whose payloads add up to `bytes`.
    pub(crate) fn with_room(entries: usize, bytes: usize) -> EntryBuf {
        let mut buffer = EntryBuf::default();
        buffer.data = Vec::with_capacity(bytes + entries * PADDING_MAX);
        buffer.metas = Vec::with_capacity(entries);
        buffer
    }

    /// Returns the `bytes` of a buffer from [`EntryBuf::with_room`] that has all its entries.
    pub(super) fn room_bytes(&self) -> usize {
        self.data.capacity() - self.metas.len() * PADDING_MAX
    }

    /// Returns a buffer with a copy of an entry in slot 0, to read one that is not in a topic yet.
    #[must_use]
    pub fn of_entry(entry: &NewEntry<'_>) -> EntryBuf {
        let mut buffer = EntryBuf::with_room(1, entry.payload_bytes());
        buffer.push::<false>(entry, &Position::default(), 0);
        buffer
    }

    /// Returns a buffer with a copy of the entry in `slot` as its slot 0, unless the entry fills so much of
    /// this one that little would be gained.
    #[must_use]
    pub fn isolate(&self, slot: u32) -> Option<EntryBuf> {
        let payload_bytes = self.meta(slot).payload_bytes() as usize;
        let bytes = payload_bytes + size_of::<EntryBuf>() + size_of::<EntryMeta>();
        (bytes <= self.capacity() / 4).then(|| self.copy_of(slot..slot + 1))
    }

    /// Returns a buffer with just the entries in `slots`, from slot 0 on.
    pub(super) fn copy_of(&self, slots: Range<u32>) -> EntryBuf {
        let mut copy = EntryBuf::with_room(slots.len(), self.totals(slots.clone()).1 as usize);
        slots.for_each(|it| self.with_entry(it, |meta, payload| copy.push_copy(*meta, payload)));
        copy
    }

    /// Keeps the `charge` of a copy until the buffer is dropped.
    pub(super) fn with_charge(mut self, charge: CopyCharge) -> EntryBuf {
        self.foreign = Some(Box::new(Foreign::Copied(charge)));
        self
    }

    pub(super) fn of_block(block: SharedBlock) -> EntryBuf {
        let mut buffer = EntryBuf::default();
        buffer.shared = Some(Arc::new(block));
        buffer
    }

    /// Returns the block of a shared tail, if nobody else holds it.
    pub(super) fn unshared_block(&mut self) -> Option<&mut SharedBlock> {
        Arc::get_mut(self.shared.as_mut()?)
    }

    #[inline(always)]
    pub(crate) fn shared_block(&self) -> &Arc<SharedBlock> {
        self.shared.as_ref().expect("it is part of a shared tail")
    }

    /// Estimates the part of a shared tail's block that is not resident, because it was never written.
    pub(crate) fn untouched_bytes(&self) -> u64 {
        // On average, half a page at each end is shared with memory that is in use.
        let bytes = self.shared_block().untouched_bytes();
        bytes.saturating_sub(PAGE_BYTES) as u64
    }

    /// Returns the block that follows this one in a shared tail.
    pub(crate) fn next(&self) -> Option<Arc<EntryBuf>> {
        self.next.load()
    }

    pub(crate) fn link(&self, next: Option<&Arc<EntryBuf>>) {
        self.next.store(next.cloned());
    }

    /// Returns the bytes that a delivery of any of its entries keeps in memory.
    #[must_use]
    #[inline]
    pub fn capacity(&self) -> usize {
        match (&self.shared, &self.foreign) {
            (Some(block), _) => block.capacity(),
            (None, Some(foreign)) => foreign.memory_bytes(),
            (None, None) => self.data.capacity().saturating_sub(PADDING_MAX),
        }
    }

    /// Returns the [`PageBuf::capacity`] of its read buffer, or 0.
    pub(super) fn read_capacity(&self) -> usize {
        self.foreign.as_ref().map_or(0, |it| it.as_slice().len())
    }

    /// Returns a range of `data`, or else of what takes its place. The check of its bounds tells which.
    #[inline(always)]
    fn bytes(&self, range: Range<usize>) -> &[u8] {
        match self.data.get(range.clone()) {
            Some(bytes) => bytes,
            None => &self.foreign.as_ref().expect("it has bytes").as_slice()[range],
        }
    }

    /// Returns the number of entries. Their slots are `0..len()`. It is 0 for a block of a shared tail,
    /// whose entries the log counts.
    #[must_use]
    pub fn len(&self) -> u32 {
        self.metas.len() as u32
    }

    /// Returns whether the buffer was read from disk.
    #[must_use]
    pub fn was_read(&self) -> bool {
        matches!(self.foreign.as_deref(), Some(Foreign::Read(_)))
    }

    /// Returns whether the buffer has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.metas.is_empty()
    }

    /// Returns the metadata of the entry in `slot`.
    ///
    /// # Panics
    /// If there is no such entry, as do the other methods that take slots.
    #[must_use]
    #[inline(always)]
    pub fn meta(&self, slot: u32) -> EntryMeta {
        match &self.shared {
            Some(block) => meta_of(block, slot),
            None => self.metas[slot as usize],
        }
    }

    /// Returns the position of the entry in `slot`.
    #[must_use]
    #[inline(always)]
    pub fn position(&self, slot: u32) -> Position {
        match &self.shared {
            Some(block) => block.header().position(slot),
            None => self.metas[slot as usize].position,
        }
    }

    /// Returns the number of messages of the entry in `slot`.
    #[must_use]
    #[inline(always)]
    pub fn messages(&self, slot: u32) -> u32 {
        match &self.shared {
            Some(block) => block.record(slot).2,
            None => self.metas[slot as usize].messages,
        }
    }

    /// Returns the format of the entry in `slot`.
    #[must_use]
    #[inline(always)]
    pub fn encoding(&self, slot: u32) -> Encoding {
        match &self.shared {
            Some(_) => Encoding::Native,
            None => self.metas[slot as usize].encoding,
        }
    }

    /// Returns how many of the entries in `slots` precede the first that is not [`Encoding::Native`].
    #[must_use]
    #[inline(always)]
    pub fn count_native(&self, slots: Range<u32>) -> u32 {
        if self.shared.is_some() {
            return slots.end - slots.start;
        }
        let metas = self.metas[slots.start as usize..slots.end as usize].iter();
        (metas.take_while(|it| it.encoding == Encoding::Native)).count() as u32
    }

    /// Returns the sums of the messages and of the bytes of the entries in `slots`.
    #[must_use]
    #[inline]
    pub fn totals(&self, slots: Range<u32>) -> (u64, u64) {
        if let Some(block) = &self.shared {
            return block.totals(slots);
        }
        let (mut messages, mut bytes) = (0, 0);
        self.visit_sizes(slots, |size| {
            messages += u64::from(size.messages);
            bytes += u64::from(size.bytes);
            true
        });
        (messages, bytes)
    }

    /// Calls `visit` with the size of each entry in `slots`, until it returns `false`.
    #[inline(always)]
    pub fn visit_sizes(&self, slots: Range<u32>, mut visit: impl FnMut(EntrySize) -> bool) {
        let size_of = |meta: &EntryMeta| EntrySize {
            messages: meta.messages,
            bytes: meta.properties_bytes.wrapping_add(meta.bytes),
            has_properties: meta.properties_bytes > 0,
        };
        // `Iterator::all` is not inlined here, and would keep the visitor's state in memory.
        if let Some(block) = &self.shared {
            for shape in block.shapes(slots) {
                let size = EntrySize {
                    messages: shape.tag,
                    bytes: shape.body.into(),
                    has_properties: false,
                };
                if !visit(size) {
                    break;
                }
            }
        } else {
            for meta in &self.metas[slots.start as usize..slots.end as usize] {
                if !visit(size_of(meta)) {
                    break;
                }
            }
        }
    }

    /// Returns the entries of a block of a shared tail from `slot` on, as far as they have been
    /// appended. The first has this `ordinal`.
    ///
    /// # Panics
    /// If the buffer is not such a block.
    #[inline(always)]
    pub fn appended_from(&self, slot: u32, ordinal: u64) -> impl Iterator<Item = EntryAt<'_>> {
        let shapes = self.shared_block().shapes_from(slot).enumerate();
        shapes.map(move |(index, shape)| EntryAt {
            buffer: self,
            slot: slot.wrapping_add(index as u32),
            ordinal: ordinal.wrapping_add(index as u64),
            messages: shape.tag,
            bytes: shape.body.into(),
        })
    }

    /// Returns the metadata of all entries, unless it is a block of a shared tail.
    #[inline]
    pub(crate) fn metas(&self) -> &[EntryMeta] {
        &self.metas
    }

    /// Starts loading the entry in `slot` of a shared tail, if there is one.
    #[inline(always)]
    pub fn prefetch(&self, slot: u32) {
        if let Some(block) = &self.shared {
            block.prefetch(slot);
        }
    }

    /// Returns the body of the entry in `slot`.
    #[must_use]
    #[inline(always)]
    pub fn body(&self, slot: u32) -> &[u8] {
        if let Some(block) = &self.shared {
            return block.record(slot).1;
        }
        let meta = &self.metas[slot as usize];
        let start = meta.offset as usize;
        self.bytes(start..start + meta.bytes as usize)
    }

    /// Returns the body and the number of messages of each entry in `slots`, if this is a block of a shared tail.
    /// Otherwise it returns nothing. It [prefetches](EntryBuf::prefetch) the entry that is `ahead` slots further on.
    #[must_use]
    #[inline(always)]
    pub fn appended_bodies(&self, slots: Range<u32>, ahead: u32) -> Bodies<'_> {
        (self.shared.as_ref()).map_or_else(Bodies::default, |it| it.bodies(slots, ahead))
    }

    /// Returns the encoded properties of the entry in `slot`.
    #[must_use]
    #[inline(always)]
    pub fn properties(&self, slot: u32) -> &[u8] {
        if self.shared.is_some() {
            return &[];
        }
        let meta = &self.metas[slot as usize];
        if meta.properties_bytes == 0 {
            return &[];
        }
        let end = meta.offset as usize;
        self.bytes(end - meta.properties_bytes as usize..end)
    }

    /// Calls `visit` with an entry's metadata, and with its properties followed by its body.
    #[inline(always)]
    pub(crate) fn with_entry(&self, slot: u32, mut visit: impl FnMut(&EntryMeta, &[u8])) {
        if let Some(block) = &self.shared {
            block.prefetch(slot.wrapping_add(8));
            return visit(&meta_of(block, slot), block.record(slot).1);
        }
        let meta = &self.metas[slot as usize];
        let body = meta.offset as usize;
        let start = body - meta.properties_bytes as usize;
        visit(meta, self.bytes(start..body + meta.bytes as usize));
    }

    /// Returns whether a payload of `bytes` fits without reallocation.
    #[inline]
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        let free = self.data.capacity().wrapping_sub(self.data.len());
        self.metas.len() < self.metas.capacity() && free >= bytes.wrapping_add(PADDING_MAX)
    }

    /// With `IN_REGISTERS`, the metadata is written first, so that the entry's fields are not spilled
    /// around the copy. Otherwise they are cheaper to load after it.
    #[inline(always)]
    pub(crate) fn push<const IN_REGISTERS: bool>(
        &mut self,
        entry: &NewEntry<'_>,
        position: &Position,
        appended_ns: u64,
    ) {
        let padding = self.padding(entry.properties.len(), entry.body, entry.encoding);
        let before = padding.wrapping_add(entry.properties.len());
        let offset = self.data.len().wrapping_add(before);
        if IN_REGISTERS {
            self.push_meta(entry, position, offset, appended_ns);
        }
        self.pad(padding);
        if !entry.properties.is_empty() {
            self.data.extend_from_slice(entry.properties);
        }
        self.data.extend_from_slice(entry.body);
        if !IN_REGISTERS {
            self.push_meta(entry, position, offset, appended_ns);
        }
    }

    /// Returns the bytes that align the payload of the entry that is pushed next.
    #[inline(always)]
    fn padding(&self, properties_bytes: usize, body: &[u8], encoding: Encoding) -> usize {
        let end = self.data.as_ptr_range().end.addr();
        let past = misalignment(end.wrapping_add(properties_bytes), body, encoding);
        past.wrapping_neg() % PAYLOAD_ALIGN
    }

    #[inline(always)]
    fn pad(&mut self, padding: usize) {
        if padding != 0 {
            // A copy of a fixed length is not a call.
            let len = self.data.len().wrapping_add(padding);
            self.data.extend_from_slice(&[0; PADDING_MAX]);
            self.data.truncate(len);
        }
    }

    #[inline(always)]
    fn push_meta(
        &mut self,
        entry: &NewEntry<'_>,
        position: &Position,
        offset: usize,
        appended_ns: u64,
    ) {
        self.metas.push(EntryMeta {
            position: *position,
            offset: offset as u32,
            bytes: entry.body.len() as u32,
            messages: entry.messages,
            key_hash: entry.key_hash,
            producer: entry.producer,
            sequence: entry.sequence,
            publish_ms: entry.publish_ms,
            arrived_ns: entry.arrived_ns,
            appended_ns,
            deliver_at_ms: entry.deliver_at_ms,
            deadline_ms: entry.deadline_ms,
            properties_bytes: entry.properties.len() as u32,
            is_numbered: entry.is_numbered,
            encoding: entry.encoding,
        });
    }

    /// Swaps contents with `other`. Neither may hold a read buffer.
    #[inline(always)]
    pub(crate) fn swap(&mut self, other: &mut EntryBuf) {
        std::mem::swap(&mut self.data, &mut other.data);
        std::mem::swap(&mut self.metas, &mut other.metas);
    }

    pub(crate) fn clear(&mut self) {
        self.data.clear();
        self.metas.clear();
    }

    /// Gives an empty buffer room for exactly `slots` entries again.
    #[inline(always)]
    pub(super) fn restore_slots(&mut self, slots: usize) {
        if self.metas.capacity() != slots {
            self.metas = Vec::with_capacity(slots);
        }
    }

    /// Returns the total size of the payloads.
    pub(crate) fn data_bytes(&self) -> usize {
        self.data.len()
    }

    /// Takes ownership of a read buffer. `self` must be empty.
    pub(crate) fn install(&mut self, buffer: PageBuf) {
        self.metas.clear();
        **self.foreign.get_or_insert_default() = Foreign::Read(buffer.into_parts().0);
    }

    /// Adds an entry whose body is at `meta.offset` within the read buffer.
    pub(crate) fn push_read(&mut self, mut meta: EntryMeta) {
        let Some(Foreign::Read(pages)) = self.foreign.as_deref_mut() else {
            unreachable!("it was read");
        };
        let data = pages.as_mut_slice();
        let body = meta.offset as usize..meta.offset as usize + meta.bytes as usize;
        let bytes = &data[body.clone()];
        // The stored header has been parsed, so the entry can move into its last bytes.
        if let past @ 1.. = misalignment(bytes.as_ptr().addr(), bytes, meta.encoding) {
            let first = body.start - meta.properties_bytes as usize;
            data.copy_within(first..body.end, first - past);
            meta.offset -= past as u32;
        }
        self.metas.push(meta);
    }

    /// Adds a copy of an entry that was read.
    pub(crate) fn push_copy(&mut self, meta: EntryMeta, payload: &[u8]) {
        let (properties, body) = payload.split_at(meta.properties_bytes as usize);
        self.pad(self.padding(properties.len(), body, meta.encoding));
        let offset = self.data.len() as u32 + meta.properties_bytes;
        self.data.extend_from_slice(payload);
        self.metas.push(EntryMeta { offset, ..meta });
    }

    /// Removes and returns the read buffer.
    pub(crate) fn uninstall(&mut self) -> Option<PageBuf> {
        match self.take_foreign()? {
            Foreign::Read(pages) => Some(PageBuf::from_parts(pages, 0)),
            _ => None,
        }
    }

    /// Makes an entry without properties the only one, in its own `body`. `self` must have no `data`.
    pub(super) fn adopt(
        &mut self,
        (entry, body): (&NewEntry<'_>, &SharedBody),
        position: &Position,
        appended_ns: u64,
    ) {
        **self.foreign.get_or_insert_default() = Foreign::Adopted(body.clone());
        self.metas.reserve_exact(1);
        self.push_meta(entry, position, 0, appended_ns);
    }

    /// Removes the entry that it has adopted, and releases its body.
    pub(super) fn release_adopted(&mut self) {
        if let Some(Foreign::Adopted(body)) = self.take_foreign() {
            body.release();
        }
    }

    fn take_foreign(&mut self) -> Option<Foreign> {
        self.metas.clear();
        self.foreign.as_deref_mut().map(std::mem::take)
    }
}

impl fmt::Debug for EntryBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EntryBuf")
            .field("entries", &self.metas.len())
            .field("bytes", &self.data.len())
            .field("first", &self.metas.first().map(|meta| meta.position))
            .finish()
    }
}

impl Drop for EntryBuf {
    /// Drops the following blocks in a loop. A backlog has too many for recursion.
    fn drop(&mut self) {
        let mut next = self.shared.take().and_then(|_| self.next.swap(None));
        while let Some(last_owned) = next.and_then(Arc::into_inner) {
            next = last_owned.next.swap(None);
        }
    }
}
