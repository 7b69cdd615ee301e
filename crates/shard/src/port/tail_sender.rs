//! A producer's appends to the shared tail of a memory topic, which bypass its ring.

use std::sync::Arc;

use pelton_broker::producer_number;
use pelton_broker::storage::{Appender, PlainEntry, Position, SharedTail};
use pelton_sys::Clock;

use super::wall_clock::WallClock;

/// An entry in the library's format, without delivery options.
#[derive(Clone, Copy, Debug)]
pub struct Outline {
    /// The length of the body.
    pub bytes: usize,
    /// Where its first payload starts.
    pub payload_offset: usize,
    /// The number of messages, from 1 to [`pelton_broker::MESSAGES_PER_ENTRY_MAX`].
    pub messages: u32,
    /// Hash of the entry's key, 0 without one.
    pub key_hash: u32,
    /// The intended send time, or 0 for the actual one.
    pub intended_ns: u64,
}

/// The result of an attempt to append.
pub(super) struct Appended {
    /// `None` if the shared tail did not take the entry.
    pub(super) position: Option<Position>,
    /// Whether the shard has to be told.
    pub(super) notifies: bool,
}

#[derive(Debug)]
pub(super) struct TailSender {
    appender: Appender,
    producer: u64,
    wall_clock: WallClock,
    /// The entries appended so far.
    appended: u64,
    /// Whether the shard has taken all entries from the ring. Otherwise an append would overtake them.
    pub(super) is_ring_drained: bool,
}

impl TailSender {
    pub(super) fn new(tail: Arc<SharedTail>, producer_name: &str, clock: &Clock) -> TailSender {
        TailSender {
            appender: Appender::new(tail),
            producer: producer_number(producer_name),
            wall_clock: WallClock::new(clock),
            appended: 0,
            is_ring_drained: false,
        }
    }

    #[inline(always)]
    pub(super) fn appended(&self) -> u64 {
        self.appended
    }

    #[inline(always)]
    pub(super) fn is_open(&self) -> bool {
        self.appender.tail().is_open()
    }

    /// Appends an entry after `pushed` others have gone through the ring.
    #[inline(always)]
    pub(super) fn append(
        &mut self,
        outline: &Outline,
        pushed: u64,
        now_ns: u64,
        clock: &Clock,
        fill: impl Fn(&mut [u8]),
    ) -> Appended {
        let wall_ms = self.wall_clock.estimate_ms(now_ns);
        let entry = PlainEntry {
            bytes: outline.bytes,
            payload_offset: outline.payload_offset,
            messages: outline.messages,
            key_hash: outline.key_hash,
            producer: self.producer,
            sequence: pushed.wrapping_add(self.appended),
            publish_ms: wall_ms.unwrap_or_else(|| self.wall_clock.refresh(now_ns, clock)),
            arrived_ns: match outline.intended_ns {
                0 => now_ns,
                intended_ns => intended_ns,
            },
            appended_ns: now_ns,
        };
        let position = self.appender.append(&entry, fill);
        self.appended = self.appended.wrapping_add(position.is_some().into());
        let notifies = self.appender.wake();
        Appended { position, notifies }
    }

    /// Records that the next entry goes through the ring.
    #[inline(never)]
    pub(super) fn use_ring(&mut self) {
        self.is_ring_drained = false;
        // The shard may close the tail for that entry, and could then not reuse the block.
        self.appender.leave();
    }
}
