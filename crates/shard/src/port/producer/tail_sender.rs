//! A producer's appends to the shared tail of its topic, which bypass its ring.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use pelton_broker::producer_number;
use pelton_broker::storage::{Appender, IdHash, Ids, PlainEntry, Position, SharedTail};
use pelton_sys::Clock;

use crate::port::ProducerSignal;
use crate::wall_clock::WallClock;

/// An entry in the library's format, without a delivery time.
#[derive(Clone, Copy, Debug, Default)]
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
    /// Its deadline in Unix milliseconds, or 0.
    pub deadline_ms: u64,
    /// The lowest and the highest sequence id of its messages.
    pub ids: Option<(u64, u64)>,
    /// The id of an idempotent send.
    pub id: Option<IdHash>,
}

/// The sequence ids that a producer has sent by either route, as one more than the highest.
#[derive(Debug, Default)]
pub(super) struct SentSequences(u64);

impl SentSequences {
    #[inline(always)]
    pub(super) fn add(&mut self, id: u64) {
        self.0 = self.0.max(id.saturating_add(1));
    }

    /// Returns whether all are known to be below `id`. The count cannot tell that for the last id.
    #[inline(always)]
    fn are_below(&self, id: u64) -> bool {
        (self.0..u64::MAX).contains(&id)
    }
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
    /// The same, but never set for a handle that must also look at the rings of its siblings.
    pub(super) is_all_drained: bool,
}

impl TailSender {
    pub(super) fn new(tail: Arc<SharedTail>, producer_name: &str, clock: &Clock) -> TailSender {
        TailSender {
            appender: Appender::new(tail),
            producer: producer_number(producer_name),
            wall_clock: WallClock::new(clock),
            appended: 0,
            is_ring_drained: false,
            is_all_drained: false,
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

    #[inline(always)]
    pub(super) fn appender(&mut self) -> &mut Appender {
        &mut self.appender
    }

    #[inline(always)]
    pub(super) fn shared(&self) -> &SharedTail {
        self.appender.tail()
    }

    pub(super) fn takes_sequences(&self, signal: &ProducerSignal) -> bool {
        (self.appender.tail()).takes_sequences(signal.credit.load(Ordering::Relaxed))
    }

    /// Appends an entry after `pushed` others have gone through the ring. Returns `None` if the tail did
    /// not take it. [`TailSender::wake`] must follow in either case.
    #[inline(always)]
    pub(super) fn append(
        &mut self,
        outline: &Outline,
        (pushed, signal, sent_ids): (u64, &ProducerSignal, &mut SentSequences),
        now_ns: u64,
        clock: &Clock,
        fill: impl Fn(&mut [u8]),
    ) -> Option<Position> {
        // An id that does not rise may be a duplicate, which only the shard can tell.
        let ids = outline.ids.map(|(lowest, highest)| Ids {
            highest,
            credit: match sent_ids.are_below(lowest) {
                true => signal.credit.load(Ordering::Relaxed),
                false => 0,
            },
        });
        let entry = PlainEntry {
            bytes: outline.bytes,
            payload_offset: outline.payload_offset,
            messages: outline.messages,
            key_hash: outline.key_hash,
            producer: self.producer,
            sequence: pushed.wrapping_add(self.appended),
            publish_ms: self.wall_clock.now_ms(now_ns, clock),
            arrived_ns: match outline.intended_ns {
                0 => now_ns,
                intended_ns => intended_ns,
            },
            appended_ns: now_ns,
            deadline_ms: outline.deadline_ms,
            ids,
            id: outline.id,
        };
        let position = self.appender.append(&entry, fill);
        self.appended = self.appended.wrapping_add(position.is_some().into());
        if let Some(ids) = position.and(ids) {
            sent_ids.add(ids.highest);
        }
        position
    }

    /// See [`ProducerHandle::append_run`](super::handle::ProducerHandle::append_run). [`TailSender::wake`] must
    /// follow.
    #[inline(always)]
    pub(super) fn append_run(
        &mut self,
        (payloads, payload_offset): (&[&[u8]], usize),
        pushed: u64,
        clock: &Clock,
        fill: impl Fn(&[u8], &mut [u8]),
    ) -> (usize, Option<Position>) {
        let now_ns = clock.now_ns();
        let mut entry = PlainEntry {
            payload_offset,
            messages: 1,
            producer: self.producer,
            sequence: pushed.wrapping_add(self.appended),
            publish_ms: self.wall_clock.now_ms(now_ns, clock),
            arrived_ns: now_ns,
            appended_ns: now_ns,
            ..PlainEntry::default()
        };
        let (mut count, mut last) = (0, None);
        for payload in payloads {
            entry.bytes = payload_offset.wrapping_add(payload.len());
            let position = self.appender.append(
                &entry,
                #[inline(always)]
                |body| fill(payload, body),
            );
            let Some(position) = position else { break };
            (count, last, entry.sequence) =
                (count + 1, Some(position), entry.sequence.wrapping_add(1));
        }
        self.appended = self.appended.wrapping_add(count as u64);
        (count, last)
    }

    #[inline(always)]
    pub(super) fn wall_ms(&mut self, now_ns: u64, clock: &Clock) -> u64 {
        self.wall_clock.now_ms(now_ns, clock)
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
        (self.is_ring_drained, self.is_all_drained) = (false, false);
        // The shard may close the tail for that entry, and could then not reuse the block.
        self.appender.leave();
    }
}
