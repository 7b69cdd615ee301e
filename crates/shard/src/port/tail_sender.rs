//! A producer's appends to the shared tail of a memory topic, which bypass its ring.

use std::sync::Arc;

use pelton_broker::producer_number;
use pelton_broker::storage::{Appender, PlainEntry, Position, SharedTail};
use pelton_sys::Clock;

use super::precedence::Precedences;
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

#[derive(Debug)]
pub(super) struct TailSender {
    appender: Appender,
    producer: u64,
    wall_clock: WallClock,
    /// The entries appended so far.
    appended: u64,
    /// Whether the shard has taken all entries from the ring. Otherwise an append would overtake them.
    pub(super) is_ring_drained: bool,
    /// The topic's shard when that was found, and its requests. Looking them up for each append is a
    /// chain of five loads.
    pub(super) home: (u32, Precedences),
}

impl TailSender {
    pub(super) fn new(tail: Arc<SharedTail>, producer_name: &str, clock: &Clock) -> TailSender {
        TailSender {
            appender: Appender::new(tail),
            producer: producer_number(producer_name),
            wall_clock: WallClock::new(clock),
            appended: 0,
            is_ring_drained: false,
            home: Default::default(),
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

    #[cold]
    pub(super) fn set_home(&mut self, shard: u32, precedences: &Precedences) {
        self.home = (shard, precedences.clone());
    }

    /// Appends an entry after `pushed` others have gone through the ring. Returns `None` if the tail did
    /// not take it. [`TailSender::wake`] must follow in either case.
    #[inline(always)]
    pub(super) fn append(
        &mut self,
        outline: &Outline,
        pushed: u64,
        now_ns: u64,
        clock: &Clock,
        fill: impl Fn(&mut [u8]),
    ) -> Option<Position> {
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
        position
    }

    /// See [`Appender::wake`].
    #[inline(always)]
    #[must_use]
    pub(super) fn wake(&mut self) -> bool {
        self.appender.wake()
    }

    /// Records that the next entry goes through the ring.
    #[inline(never)]
    pub(super) fn use_ring(&mut self) {
        self.is_ring_drained = false;
        // The shard may close the tail for that entry, and could then not reuse the block.
        self.appender.leave();
    }
}
