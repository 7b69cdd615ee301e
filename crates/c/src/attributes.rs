//! Builds messages from the caller's payloads and attributes.

use std::ffi::c_void;
use std::mem::MaybeUninit;
use std::ops::Range;
use std::time::Duration;

use pelton::Message;

use crate::arguments::{Pairs, bytes, optional_bytes, struct_size};
use crate::error::{Failure, Outcome};
use crate::status::pelton_status::PELTON_UNSUPPORTED;

/// What a message has besides its payload. Zero it and set `size`. A field that is zero is not set.
#[derive(Debug)]
#[repr(C)]
pub struct pelton_attributes {
    /// `sizeof(pelton_attributes)`, which lets later versions add fields.
    pub size: usize,
    /// Selects the consumer of a `key_shared` subscription.
    pub key: *const c_void,
    /// The length of `key`.
    pub key_size: usize,
    /// Makes the send idempotent: a topic that remembers this id stores nothing. Not for batches.
    pub id: *const c_void,
    /// The length of `id`, from 1 to 256.
    pub id_size: usize,
    /// Names and values in turn, followed by null.
    pub(crate) properties: Pairs<'static>,
    /// When the event happened, in Unix milliseconds. The engine does not interpret it.
    pub event_time_ms: u64,
    /// Delays the delivery until this Unix time. Later messages overtake it.
    pub deliver_at_ms: u64,
    /// Like `deliver_at_ms`, but relative to the send. Set at most one of them.
    pub deliver_after_ns: u64,
    /// Drops the message unless it is dispatched by this Unix time.
    pub deadline_ms: u64,
    /// Like `deadline_ms`, but relative to the send. Set at most one of them.
    pub deadline_after_ns: u64,
    /// The sequence id, for a topic with deduplication.
    pub sequence: u64,
    /// Set this to 1 if a `sequence` of zero is meant as an id.
    pub has_sequence: u64,
}

/// The size of the struct in the first release.
const FIRST_SIZE: usize = std::mem::offset_of!(pelton_attributes, has_sequence) + size_of::<u64>();

/// One message of a batch.
#[derive(Debug)]
#[repr(C)]
pub struct pelton_batch_item {
    /// The payload.
    pub data: *const c_void,
    /// The length of `data`.
    pub size: usize,
    /// May be null.
    pub attributes: *const pelton_attributes,
}

impl pelton_batch_item {
    /// Returns the message without its properties, which go to `add_property`.
    ///
    /// # Safety
    /// The pointers of the item and of its attributes must be null, or valid for their sizes during `'a`.
    #[inline]
    pub(crate) unsafe fn read<'a>(
        &self,
        mut add_property: impl FnMut((&'a str, &'a str)),
    ) -> Outcome<Message<'a>> {
        // SAFETY: the caller vouches for the payload.
        let mut message = Message::new(unsafe { bytes(self.data, self.size, "data") }?);
        if !self.attributes.is_null() {
            // SAFETY: the pointer is not null, so it is valid.
            let mut given = unsafe { pelton_attributes::read(self.attributes) }?;
            // SAFETY: as for the payload.
            message.key = unsafe { optional_bytes(given.key, given.key_size, "key") }?;
            // SAFETY: as for the payload.
            if let Some(id) = unsafe { optional_bytes(given.id, given.id_size, "id") }? {
                message = message.id(id);
            }
            message = given.set_numbers(message)?;
            while let Some(property) = given.properties.pop("properties")? {
                add_property(property);
            }
        }
        Ok(message)
    }
}

impl pelton_attributes {
    /// Copies a struct of any version. Fields that it lacks are zero.
    ///
    /// # Safety
    /// `from` must point to as many bytes as its first field says.
    unsafe fn read(from: *const pelton_attributes) -> Outcome<pelton_attributes> {
        // SAFETY: the struct starts with its size.
        let size = unsafe { struct_size(from, FIRST_SIZE, "attributes") }?;
        let (from, known) = (from.cast::<u8>(), size.min(size_of::<Self>()));
        // SAFETY: these are the last bytes of the struct, which never has padding.
        let newer = unsafe { std::slice::from_raw_parts(from.wrapping_add(known), size - known) };
        if newer.iter().any(|&byte| byte != 0) {
            let text = "`attributes` sets a field of a later version; upgrade libpelton";
            return Err(Failure::new(PELTON_UNSUPPORTED, text));
        }
        let mut copy = MaybeUninit::<Self>::zeroed();
        // SAFETY: both structs have at least `known` bytes.
        unsafe { from.copy_to_nonoverlapping(copy.as_mut_ptr().cast(), known) };
        // SAFETY: each field is the caller's or zero, which is valid for all of them.
        Ok(unsafe { copy.assume_init() })
    }

    fn set_numbers<'a>(&self, mut message: Message<'a>) -> Outcome<Message<'a>> {
        let both = |fields| Err(Failure::invalid(format!("`attributes` sets both {fields}")));
        message = match (self.deliver_at_ms, self.deliver_after_ns) {
            (0, 0) => message,
            (at, 0) => message.deliver_at_ms(at),
            (0, after) => message.deliver_after(Duration::from_nanos(after)),
            _ => return both("deliver_at_ms and deliver_after_ns"),
        };
        message = match (self.deadline_ms, self.deadline_after_ns) {
            (0, 0) => message,
            (at, 0) => message.deadline_ms(at),
            (0, after) => message.deadline_after(Duration::from_nanos(after)),
            _ => return both("deadline_ms and deadline_after_ns"),
        };
        if self.sequence != 0 || self.has_sequence != 0 {
            message = message.sequence(self.sequence);
        }
        Ok(message.event_time_ms(self.event_time_ms))
    }
}

/// The capacity that a producer keeps for its next send.
const ITEMS_KEPT: usize = 4096;

/// Buffers that a producer reuses. Their items borrow from the caller although they are `'static`, so
/// the buffers are empty unless a [`Staged`] exists.
#[derive(Debug, Default)]
pub(crate) struct Staging {
    /// Each with its part of `properties`.
    messages: Vec<(Message<'static>, Range<usize>)>,
    properties: Vec<(&'static str, &'static str)>,
}

/// The checked messages of one call.
pub(crate) struct Staged<'a>(&'a mut Staging);

impl Staging {
    /// # Safety
    /// The pointers of the items and of their attributes must be null, or valid for their sizes until
    /// the result is dropped.
    pub(crate) unsafe fn stage(&mut self, items: &[pelton_batch_item]) -> Outcome<Staged<'_>> {
        let staged = Staged(self);
        let Staging {
            messages,
            properties,
        } = &mut *staged.0;
        for item in items {
            let first = properties.len();
            // SAFETY: the item outlives `staged`, which removes the references.
            let message = unsafe { item.read(|it| properties.push(it)) }?;
            messages.push((message, first..properties.len()));
        }
        Ok(staged)
    }
}

impl Staged<'_> {
    pub(crate) fn get(&self, index: usize) -> Message<'_> {
        let (message, properties) = self.0.messages[index].clone();
        message.properties(&self.0.properties[properties])
    }
}

impl Drop for Staged<'_> {
    fn drop(&mut self) {
        self.0.messages.clear();
        self.0.messages.shrink_to(ITEMS_KEPT);
        self.0.properties.clear();
        self.0.properties.shrink_to(ITEMS_KEPT);
    }
}
