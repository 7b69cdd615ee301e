//! The slots of a producer's ring.

use std::sync::Arc;

use pelton_broker::storage::{IdHash, SHARED_BODY_BYTES_MAX, SharedBody, payload_offset};
use pelton_broker::{Chunk, Exemption, Numbered, OutputId, Publish as Entry};

use crate::port::ReceiptPage;
use crate::port::memory::{LARGE_PADDING_MAX, Reservation, SlotAccount, SlotCharge};
use crate::port::precedence::Mark;

/// The largest buffer that a handle retains for encoding bodies.
pub const BODY_KEPT_MAX: usize = 64 * 1024;

/// The largest body that is stored in its slot.
const INLINE_BYTES: usize = 94;

/// The start of a larger body that is prefetched. The hardware follows a copy of the rest.
const PREFETCHED_BYTES: usize = 192;

/// A slot of a producer's ring. It is filled in place, so that its allocations are reused.
#[derive(Debug, Default)]
#[repr(C)]
pub struct Publish {
    /// The encoded messages.
    pub body: Body,
    /// Messages in `body`, 1 or more.
    pub messages: u32,
    /// Hash of the entry's key, 0 without one.
    pub key_hash: u32,
    /// The actual or intended send time, on the engine's monotonic clock.
    pub arrived_ns: u64,
    rare: Option<Box<Rare>>,
}

const _: () = assert!(
    size_of::<Publish>() + size_of::<usize>() <= 128,
    "a slot and the ring's word in it take two cache lines"
);

#[derive(Debug, Default)]
struct Rare {
    extras: PublishExtras,
    page: Option<Arc<ReceiptPage>>,
    mark: Option<Mark>,
    exemption: Exemption,
    /// See [`Sibling::issue`](super::send_order::Sibling::issue).
    serial: Option<u64>,
    /// The buffer of a large body, from when the shard first offers the entry.
    shared: Option<SharedBody>,
}

impl Publish {
    /// Sets the entry's optional attributes.
    pub fn set_extras(&mut self, extras: PublishExtras) {
        *self.extras_mut() = extras;
    }

    /// Returns the entry's optional attributes, to set them in place.
    #[inline(always)]
    pub fn extras_mut(&mut self) -> &mut PublishExtras {
        &mut self.rare.get_or_insert_default().extras
    }

    /// Marks the entry as the output or the follow-up of a job.
    #[cold]
    pub fn set_exemption(&mut self, exemption: Exemption) {
        self.rare.get_or_insert_default().exemption = exemption;
    }

    /// Calls `prefetch` on the cache lines outside the slot: the attributes, and the start of a body.
    #[inline(always)]
    pub(crate) fn prefetch_heap(&self, prefetch: impl Fn(*const u8)) {
        let lines = |start: *const u8, bytes: usize| {
            (0..bytes.div_ceil(64)).for_each(|line| prefetch(start.wrapping_add(64 * line)));
        };
        if let Storage::Heap(_, buffer, ..) = &self.body.0 {
            lines(buffer.as_ptr(), PREFETCHED_BYTES);
        }
        if let Some(rare) = self.rare.as_deref() {
            lines(std::ptr::from_ref(rare).cast(), size_of::<Rare>());
        }
    }

    /// Removes the attributes of the slot's previous entry.
    #[inline(always)]
    pub(crate) fn clear_extras(&mut self) {
        if let Some(rare) = &mut self.rare {
            (rare.extras, rare.exemption) = (PublishExtras::default(), Exemption::None);
        }
    }

    /// Attaches the page for this and the following receipts.
    pub(crate) fn set_page(&mut self, page: Arc<ReceiptPage>) {
        self.rare.get_or_insert_default().page = Some(page);
    }

    #[inline]
    pub(crate) fn take_page(&mut self) -> Option<Arc<ReceiptPage>> {
        // `Option::take` would write to every slot and steal its cache line from the producer.
        self.rare.as_mut()?.page.take_if(|_| true)
    }

    #[inline(never)]
    pub(super) fn set_serial(&mut self, serial: u64) {
        self.rare.get_or_insert_default().serial = Some(serial);
    }

    #[inline]
    pub(crate) fn take_serial(&mut self) -> Option<u64> {
        self.rare.as_mut()?.serial.take_if(|_| true)
    }

    /// Makes this entry, and with it the following ones, wait for earlier requests.
    pub(super) fn set_mark(&mut self, mark: Mark) {
        self.rare.get_or_insert_default().mark = Some(mark);
    }

    /// Returns the number of the request for which the entry has to wait. `shard` then gets a turn when that
    /// may have changed. `slot` is that of the producer.
    #[inline(always)]
    pub(crate) fn awaited_request(&mut self, shard: u32, slot: u32) -> Option<u64> {
        let number = self.rare.as_ref()?.mark.as_ref()?.number;
        self.poll_mark(shard, slot).then_some(number)
    }

    #[cold]
    fn poll_mark(&mut self, shard: u32, slot: u32) -> bool {
        let rare = self.rare.as_mut().expect("it has a mark");
        if rare.mark.take_if(|it| it.poll(shard, slot)).is_none() {
            return true;
        }
        // Otherwise every later entry in this slot would miss the shard's path for plain ones.
        let is_plain = rare.extras == PublishExtras::default() && rare.exemption == Exemption::None;
        if rare.page.is_none() && is_plain {
            self.rare = None;
        }
        false
    }

    /// Uses a reserved buffer until [`Publish::release`].
    pub(super) fn lend(&mut self, buffer: Vec<u8>, reservation: Reservation) {
        // The shard's path for plain entries has no code to share a body.
        if buffer.capacity() > Body::SMALL_MAX {
            self.rare.get_or_insert_default();
        }
        let own = std::mem::replace(self.body.buffer(), buffer);
        if let Storage::Heap(_, _, loan, _) = &mut self.body.0 {
            *loan = Some(Loan { reservation, own });
        }
    }

    /// Lets the log keep the buffer of a large body, instead of copying it.
    #[inline]
    pub(crate) fn share_body(&mut self) {
        if let Storage::Heap(padding, buffer, Some(loan), _) = &mut self.body.0
            && buffer.len() > Body::SMALL_MAX
        {
            let (buffer, start) = (std::mem::take(buffer), std::mem::take(padding));
            let shared = loan.reservation.share(buffer, start.into());
            self.rare.get_or_insert_default().shared = Some(shared);
        }
    }

    /// Like [`Body::release`], for a body that may be [shared](Publish::share_body).
    #[inline]
    pub(crate) fn release(&mut self) {
        self.body.release();
        if let Some(shared) = (self.rare.as_mut()).and_then(|it| it.shared.take_if(|_| true)) {
            shared.release();
        }
    }

    /// Prepares a used slot for another producer. It keeps only a buffer that no account counts.
    pub(super) fn wipe(&mut self) {
        self.rare = None;
        match &mut self.body.0 {
            Storage::Heap(padding, buffer, None, None) => {
                *padding = 0;
                buffer.clear();
            }
            _ => self.body = Body::default(),
        }
    }

    /// Returns `true` if the entry has no attributes, page, mark or large body.
    #[inline(always)]
    pub(crate) fn is_plain(&self) -> bool {
        self.rare.is_none()
    }

    /// Returns the entry for the broker, as number `sequence` of those in the ring.
    #[inline(always)]
    pub(crate) fn entry(&self, sequence: u64, appended: u64) -> Entry<'_> {
        let extras = self.rare.as_ref().map_or(&NO_EXTRAS, |it| &it.extras);
        let shared = self.rare.as_ref().and_then(|it| it.shared.as_ref());
        Entry {
            body: shared.map_or_else(|| self.body.as_slice(), SharedBody::bytes),
            shared,
            messages: self.messages,
            key_hash: self.key_hash,
            sequence,
            appended,
            numbered: extras.numbered,
            arrived_ns: self.arrived_ns,
            deliver_at_ms: extras.deliver_at_ms,
            deadline_ms: extras.deadline_ms,
            chunk: extras.chunk,
            output: extras.output,
            id: extras.id.as_ref(),
            needs_sync: extras.needs_sync,
            exemption: (self.rare.as_ref()).map_or(Exemption::None, |it| it.exemption),
        }
    }
}

/// The body in a slot. A small one is stored inline, which saves the shard a dependent cache miss.
/// Once a slot has a buffer it keeps using it, so that mixed sizes cause no allocations.
#[derive(Debug)]
pub struct Body(Storage);

/// The fixed layout puts the payload of an inline message without a key at a multiple of 8.
#[derive(Debug)]
#[repr(u8)]
enum Storage {
    Inline {
        len: u8,
        bytes: [u8; INLINE_BYTES],
    },
    /// The body follows this many bytes of padding. The charge is for the slot's own buffer.
    Heap(u8, Vec<u8>, Option<Loan>, Option<SlotCharge>),
}

/// The reservation on a body's buffer, and the buffer that the slot has again afterwards.
#[derive(Debug)]
struct Loan {
    reservation: Reservation,
    own: Vec<u8>,
}

/// Where a body is copied from.
#[derive(Clone, Copy, Debug)]
pub struct Source {
    /// The address at which the body would start, if all of it lay before its first payload.
    pub start: usize,
    /// The distance of that payload from the start, of which the last three bits suffice.
    pub payload_offset: usize,
}

impl Default for Body {
    fn default() -> Body {
        let bytes = [0; INLINE_BYTES];
        Body(Storage::Inline { len: 0, bytes })
    }
}

impl Body {
    /// The most bytes that [`Body::resize_aligned`] needs beyond the body's length.
    pub const PADDING_MAX: usize = 7;

    /// The largest buffer that a slot retains. A larger body is *large*: it fits no shared tail, and gets a
    /// reserved buffer, which the log keeps.
    pub const SMALL_MAX: usize = SHARED_BODY_BYTES_MAX;

    /// Sets the length and returns the bytes to overwrite, if the body can be inline.
    #[inline(always)]
    pub fn inline(&mut self, new_len: usize) -> Option<&mut [u8]> {
        let Storage::Inline { len, bytes } = &mut self.0 else {
            return None;
        };
        let bytes = bytes.get_mut(..new_len)?;
        *len = new_len as u8;
        Some(bytes)
    }

    /// Returns the body as a buffer, with unspecified contents.
    #[inline]
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        if let Storage::Inline { .. } = self.0 {
            self.0 = Storage::Heap(0, Vec::new(), None, None);
        }
        match &mut self.0 {
            Storage::Heap(padding, buffer, ..) => {
                *padding = 0;
                buffer
            }
            Storage::Inline { .. } => unreachable!("it was just replaced"),
        }
    }

    /// Returns the body as an empty buffer.
    #[inline]
    pub fn empty_buffer(&mut self) -> &mut Vec<u8> {
        let buffer = self.buffer();
        buffer.clear();
        buffer
    }

    /// Returns the buffer to which a body of `len` bytes has to be appended.
    #[inline(always)]
    pub fn begin(&mut self, len: usize, source: impl FnOnce() -> Source) -> &mut Vec<u8> {
        if len > Body::SMALL_MAX {
            return self.begin_large(len, source());
        }
        let buffer = self.empty_buffer();
        buffer.reserve(len);
        buffer
    }

    /// Pads a large body, so that its payload is aligned as consumers get it.
    ///
    /// On AMD processors, `memcpy` takes ten times as long if its destination lies less than 32 bytes after its
    /// source within a page. That is usual for two large allocations, so the body starts 32 to 39 bytes after.
    #[inline(never)]
    fn begin_large(&mut self, len: usize, source: Source) -> &mut Vec<u8> {
        self.empty_buffer();
        let Storage::Heap(padding, buffer, ..) = &mut self.0 else {
            unreachable!("it has a buffer");
        };
        let payload = source.start.wrapping_add(source.payload_offset + 39) & !7;
        let start = payload.wrapping_sub(source.payload_offset);
        let bytes = start.wrapping_sub(buffer.as_ptr().addr()) % (LARGE_PADDING_MAX + 1);
        // A buffer that was reserved for an earlier message may have no room for that.
        if bytes + len <= buffer.capacity() {
            *padding = bytes as u8;
            buffer.resize(bytes, 0);
        }
        buffer
    }

    /// Sets the body to a copy of encoded messages.
    #[inline]
    pub fn copy_from(&mut self, body: &[u8]) {
        if let Some(inline) = self.inline(body.len()) {
            return inline.copy_from_slice(body);
        }
        let source = || Source {
            start: body.as_ptr().addr(),
            payload_offset: payload_offset(body),
        };
        self.begin(body.len(), source).extend_from_slice(body);
    }

    /// Sets the length and returns the bytes to overwrite.
    #[inline]
    pub fn resize(&mut self, len: usize) -> &mut [u8] {
        if len <= INLINE_BYTES && matches!(self.0, Storage::Inline { .. }) {
            return self.inline(len).expect("it fits");
        }
        let buffer = self.buffer();
        buffer.resize(len, 0);
        buffer
    }

    /// Like [`Body::resize`], but the byte at `aligned` lies at a multiple of 8. Calling it again with
    /// the same or a smaller length keeps the contents.
    #[inline]
    pub fn resize_aligned(&mut self, len: usize, aligned: usize) -> &mut [u8] {
        let padding_at = |start: *const u8| start.addr().wrapping_add(aligned).wrapping_neg() % 8;
        if let Storage::Inline { bytes, .. } = &self.0
            && len <= INLINE_BYTES
            && padding_at(bytes.as_ptr()) == 0
        {
            return self.inline(len).expect("it fits");
        }
        let buffer = self.buffer();
        buffer.reserve((len + Body::PADDING_MAX).saturating_sub(buffer.len()));
        let Storage::Heap(padding, buffer, ..) = &mut self.0 else {
            unreachable!("it has a buffer");
        };
        let start = padding_at(buffer.as_ptr());
        *padding = start as u8;
        buffer.resize(start + len, 0);
        &mut buffer[start..]
    }

    /// Returns the bytes.
    #[inline(always)]
    pub fn as_slice(&self) -> &[u8] {
        match &self.0 {
            Storage::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Storage::Heap(padding, buffer, ..) => &buffer[usize::from(*padding)..],
        }
    }

    /// Returns the size of the buffer, or 0 without one.
    #[inline(always)]
    pub(super) fn capacity(&self) -> usize {
        match &self.0 {
            Storage::Inline { .. } => 0,
            Storage::Heap(_, buffer, ..) => buffer.capacity(),
        }
    }

    /// Sets the body to the contents of `other`, and leaves that with unspecified contents. Buffers
    /// of one size are swapped, which changes no account.
    #[inline]
    pub fn take_from(&mut self, other: &mut Vec<u8>) {
        let buffer = self.empty_buffer();
        match buffer.capacity() == other.capacity() {
            true => std::mem::swap(buffer, other),
            false => self.copy_from(other),
        }
    }

    /// Gives the slot a buffer of its own, unless the budget for those has no room.
    pub(super) fn try_keep(&mut self, capacity: usize, account: &Arc<SlotAccount>) -> bool {
        let old = match &mut self.0 {
            Storage::Inline { .. } => &mut None,
            Storage::Heap(.., charge) => charge,
        };
        let Some(charge) = account.raise(old, capacity as u64) else {
            return false;
        };
        self.0 = Storage::Heap(0, Vec::with_capacity(capacity), None, Some(charge));
        true
    }

    /// Returns the size of a buffer that the budget does not count, or 0.
    #[inline]
    pub(crate) fn uncounted_bytes(&self) -> usize {
        match &self.0 {
            Storage::Heap(_, buffer, None, None) => buffer.capacity(),
            _ => 0,
        }
    }

    /// Sets whether a reserved buffer counts against the budget. It must not while the application
    /// can abandon it, because others would wait for it forever.
    #[inline]
    pub fn set_counted(&mut self, is_counted: bool) {
        if let Storage::Heap(_, buffer, Some(loan), _) = &mut self.0 {
            let bytes = if is_counted { buffer.capacity() } else { 0 };
            loan.reservation.resize(bytes as u64);
        }
    }

    /// Gives up a buffer that is reserved, or larger than [`Body::SMALL_MAX`]. Returns `false` if the body is inline.
    #[inline(always)]
    pub(crate) fn release(&mut self) -> bool {
        let Storage::Heap(_, buffer, loan, _) = &self.0 else {
            return false;
        };
        if loan.is_some() || buffer.capacity() > Body::SMALL_MAX {
            self.release_buffer();
        }
        true
    }

    #[inline(never)]
    fn release_buffer(&mut self) {
        if let Storage::Heap(_, buffer, Some(Loan { reservation, own }), charge) =
            std::mem::take(self).0
        {
            reservation.recycle(buffer);
            if own.capacity() > 0 {
                self.0 = Storage::Heap(0, own, None, charge);
            }
        }
    }
}

/// Optional attributes of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublishExtras {
    /// The earliest delivery time in Unix milliseconds, or 0.
    pub deliver_at_ms: u64,
    /// The delivery deadline in Unix milliseconds, or 0.
    pub deadline_ms: u64,
    /// The sequence ids used for deduplication.
    pub numbered: Option<Numbered>,
    /// Identifies the entry as one chunk of a larger message.
    pub chunk: Option<Chunk>,
    /// Identifies the entry as an output of an exactly-once stage.
    pub output: Option<OutputId>,
    /// The id of an idempotent send.
    pub id: Option<IdHash>,
    /// Whether the receipt waits for a sync, although the topic is `Written`.
    pub needs_sync: bool,
}

impl Default for PublishExtras {
    fn default() -> PublishExtras {
        NO_EXTRAS
    }
}

/// The default as a constant, which an entry without attributes can borrow.
const NO_EXTRAS: PublishExtras = PublishExtras {
    deliver_at_ms: 0,
    deadline_ms: 0,
    numbered: None,
    chunk: None,
    output: None,
    id: None,
    needs_sync: false,
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_stays_in_its_buffer_until_that_is_too_large_to_keep() {
        let mut body = Body::default();
        body.inline(INLINE_BYTES).unwrap().fill(1);
        assert_eq!(body.resize(3), [1; 3]);
        assert_eq!(body.inline(INLINE_BYTES + 1), None);
        body.resize(INLINE_BYTES + 1).fill(2);
        body.release();
        assert_eq!(body.inline(1), None);
        assert_eq!(body.resize(2), [2; 2]);
        body.resize(Body::SMALL_MAX + 1);
        body.release();
        assert!(body.inline(1).is_some());
    }

    #[test]
    fn a_large_body_has_an_aligned_payload_and_keeps_its_distance_from_its_source() {
        let len = Body::SMALL_MAX + 1;
        for (start, payload_offset) in (0..70).map(|it| (it * 3, it)) {
            let mut body = Body::default();
            body.buffer().reserve(len + LARGE_PADDING_MAX);
            let source = Source {
                start,
                payload_offset,
            };
            body.begin(len, || source).extend(vec![7; len]);
            let at = body.as_slice().as_ptr().addr();
            assert_eq!((body.as_slice().len(), (at + payload_offset) % 8), (len, 0));
            assert!((32..40).contains(&((at - start) % 64)), "{source:?}");
        }
    }

    #[test]
    fn a_wiped_slot_is_plain_and_shows_no_earlier_bytes() {
        for len in [INLINE_BYTES, 200] {
            let mut slot = Publish::default();
            slot.body.resize(len).fill(7);
            slot.set_serial(1);
            slot.wipe();
            assert!(slot.is_plain() && slot.body.resize(len).iter().all(|&it| it == 0));
        }
    }
}
