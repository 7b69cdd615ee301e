//! A consumer's short ring of inline entries, beside its ring of runs.
//!
//! An inline entry is four times the size of a run, too large for a ring with a slot per permit.
//! Each one records how many arrivals precede it in the other ring, which keeps the two in order.

use pelton_broker::Appended;
use pelton_broker::storage::{Encoding, EntryMeta};
use pelton_rings::{SlotReceiver, SlotSender, slots};

/// A consumer that is further behind gets runs.
const SLOTS: usize = 16;

/// The largest body that is delivered inline. With the rest of its slot it fills three cache lines.
const BODY_BYTES: usize = 76;

/// A copy of a small entry. It spares the consumer two dependent cache misses, and the log a buffer
/// for a single entry.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub struct InlineEntry {
    meta: EntryMeta,
    ordinal: u64,
    body: [u8; BODY_BYTES],
    /// The number of arrivals before it in the other ring, wrapping.
    arrivals: u32,
}

const _: () = assert!(size_of::<InlineEntry>() + size_of::<usize>() <= 192);

impl Default for InlineEntry {
    fn default() -> InlineEntry {
        InlineEntry {
            meta: EntryMeta::default(),
            ordinal: 0,
            body: [0; BODY_BYTES],
            arrivals: 0,
        }
    }
}

impl InlineEntry {
    /// Returns the entry's metadata.
    #[inline(always)]
    #[must_use]
    pub fn meta(&self) -> &EntryMeta {
        &self.meta
    }

    /// Returns the ordinal by which the ack counter knows the entry.
    #[inline(always)]
    #[must_use]
    pub fn ordinal(&self) -> u64 {
        self.ordinal
    }

    /// Returns the entry's body.
    #[inline(always)]
    #[must_use]
    pub fn body(&self) -> &[u8] {
        &self.body[..self.meta.bytes as usize]
    }
}

/// Creates the two ends of a ring.
pub(super) fn inline_ring() -> (InlineSender, InlineReceiver) {
    let (sender, receiver) = slots(SLOTS);
    (InlineSender(sender), InlineReceiver(receiver))
}

/// The shard's end.
#[derive(Debug)]
pub struct InlineSender(SlotSender<InlineEntry>);

impl InlineSender {
    /// Pushes an entry that follows the first `arrivals` of the other ring. Returns false if it is
    /// too large, needs conversion, or the ring is full.
    #[inline(always)]
    pub(crate) fn push(&mut self, entry: Appended<'_>, arrivals: usize) -> bool {
        if entry.body.len() > BODY_BYTES || entry.meta.encoding != Encoding::Native {
            return false;
        }
        let pushed = self.0.push_with(
            #[inline(always)]
            |slot| {
                (slot.meta, slot.ordinal) = (*entry.meta, entry.ordinal);
                slot.body[..entry.body.len()].copy_from_slice(entry.body);
                slot.arrivals = arrivals as u32;
            },
        );
        pushed.is_ok()
    }
}

/// The consumer's end.
#[derive(Debug)]
pub struct InlineReceiver(SlotReceiver<InlineEntry>);

impl InlineReceiver {
    /// Returns the entry that comes next after the first `arrivals` of the other ring, if it is
    /// inline. Entries that belong before those were revoked by a seek, and are dropped.
    ///
    /// The shard may push an inline entry and then an arrival at any time. So before popping an
    /// arrival, see that it is there and then call this.
    #[inline(always)]
    pub fn front(&mut self, arrivals: usize) -> Option<&InlineEntry> {
        loop {
            let ahead = self.0.front()?.arrivals.wrapping_sub(arrivals as u32);
            match ahead.cast_signed() {
                0 => return self.0.front().map(|entry| &*entry),
                1.. => return None,
                ..0 => self.0.pop(),
            }
        }
    }

    /// Removes the entry that [`InlineReceiver::front`] has returned.
    #[inline(always)]
    pub fn pop(&mut self) {
        self.0.pop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(body: &[u8]) -> Appended<'_> {
        Appended {
            consumer: Default::default(),
            ordinal: 0,
            meta: Box::leak(Box::new(EntryMeta {
                bytes: body.len() as u32,
                encoding: Encoding::Native,
                ..EntryMeta::default()
            })),
            body,
        }
    }

    #[test]
    fn a_large_or_pulsar_entry_and_a_full_ring_are_declined() {
        let (mut sender, mut receiver) = inline_ring();
        let meta = &EntryMeta {
            encoding: Encoding::Pulsar,
            ..EntryMeta::default()
        };
        assert!(!sender.push(Appended { meta, ..entry(&[]) }, 0));
        assert!(!sender.push(entry(&[7; BODY_BYTES + 1]), 0));
        assert!((0..SLOTS).all(|_| sender.push(entry(&[7; BODY_BYTES]), 0)));
        assert!(!sender.push(entry(&[]), 0));
        assert_eq!(receiver.front(0).unwrap().body(), [7; BODY_BYTES]);
    }

    #[test]
    fn an_entry_waits_for_earlier_arrivals_and_is_dropped_after_later_ones() {
        let (mut sender, mut receiver) = inline_ring();
        let wrap = u32::MAX as usize;
        for arrivals in [wrap, wrap, wrap + 2] {
            assert!(sender.push(entry(&[]), arrivals));
        }
        assert!(receiver.front(wrap - 1).is_none());
        assert!(receiver.front(wrap).is_some());
        receiver.pop();
        assert!(receiver.front(wrap + 1).is_none());
        assert_eq!(
            receiver.front(wrap + 2).map(|entry| entry.arrivals),
            Some(1)
        );
    }
}
