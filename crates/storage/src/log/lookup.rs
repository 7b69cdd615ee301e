//! Queries that never read from disk: ordinals, positions, sizes, hints and sums.

use std::ops::Range;

use crate::entry::{EntryMeta, Hints, TopicSlot};
use crate::log::Log;
use crate::position::Position;
use crate::topic::TopicState;

impl Log {
    /// Returns the first live ordinal, or [`Log::end`] if there is none.
    #[must_use]
    pub fn first(&self, slot: TopicSlot) -> u64 {
        self.topics.get(slot).map_or(0, TopicState::first)
    }

    /// Returns the ordinal of the next entry to be appended.
    #[must_use]
    #[inline]
    pub fn end(&self, slot: TopicSlot) -> u64 {
        self.topics.get(slot).map_or(0, TopicState::end)
    }

    /// Returns the end of the entries that have reached the topic's durability and may be
    /// dispatched.
    #[must_use]
    #[inline]
    pub fn ready_end(&self, slot: TopicSlot) -> u64 {
        match self.topics.get(slot) {
            None => 0,
            Some(topic) if !self.topics.durability(slot).is_stored() => topic.end(),
            Some(topic) => topic.ready(),
        }
    }

    /// Like [`Log::ready_end`], without the entries that are in the tail file only.
    #[must_use]
    #[inline]
    pub fn written_end(&self, slot: TopicSlot) -> u64 {
        match self.topics.get(slot) {
            None => 0,
            Some(topic) if !self.topics.durability(slot).is_stored() => topic.end(),
            Some(topic) => topic.written(),
        }
    }

    /// Returns the position of a live entry.
    #[must_use]
    pub fn position(&self, slot: TopicSlot, ordinal: u64) -> Option<Position> {
        let topic = self.topics.get(slot).filter(|it| it.contains(ordinal))?;
        topic.ledgers().position(ordinal)
    }

    /// Returns the ordinal of the live entry at `position`.
    #[must_use]
    #[inline(always)]
    pub fn ordinal(&self, slot: TopicSlot, position: Position) -> Option<u64> {
        let topic = self.topics.get(slot)?;
        let ordinal = topic.ledgers().ordinal(position, topic.end());
        ordinal.filter(|&ordinal| ordinal >= topic.first())
    }

    /// Returns the live ordinals among `entries` (at least 1) consecutive entries of one ledger.
    #[must_use]
    pub fn ordinals(&self, slot: TopicSlot, first: Position, entries: u64) -> Range<u64> {
        self.topics.get(slot).map_or(0..0, |it| {
            it.ledgers().ordinals(first, entries, it.first(), it.end())
        })
    }

    /// Returns the first live ordinal after `position`, which need not exist, or [`Log::end`]. A
    /// cursor with this mark-delete position resumes there.
    #[must_use]
    pub fn ordinal_after(&self, slot: TopicSlot, position: Position) -> u64 {
        let topic = self.topics.get(slot);
        topic.map_or(0, |it| it.ordinal_after(position))
    }

    /// Returns the first live ordinal at or after `position`, or [`Log::end`].
    #[must_use]
    pub fn ordinal_at_or_after(&self, slot: TopicSlot, position: Position) -> u64 {
        self.topics.get(slot).map_or(0, |it| {
            it.ledgers()
                .ordinal_at_or_after(position, it.first(), it.end())
        })
    }

    /// Returns the position before `ordinal`, even if it is trimmed: the mark-delete position of a
    /// cursor that starts there. Returns `None` if no such entry was appended or recovered.
    #[must_use]
    pub fn position_before(&self, slot: TopicSlot, ordinal: u64) -> Option<Position> {
        self.topics.get(slot)?.ledgers().before(ordinal)
    }

    /// Returns the position of the last entry that was trimmed or has become a hole, also across restarts.
    /// It takes time for each hole.
    #[must_use]
    pub fn last_removed(&self, slot: TopicSlot) -> Option<Position> {
        let topic = self.topics.get(slot)?;
        let (ledgers, hole) = (topic.ledgers(), self.holes(slot, topic.first()).last());
        let in_hole = hole.and_then(|it| ledgers.before(it.end));
        (ledgers.trimmed(topic.first()).max(in_hole)).max(ledgers.last_missing())
    }

    /// Returns the highest sequence among a producer's numbered entries, including trimmed ones.
    #[must_use]
    pub fn last_sequence(&self, slot: TopicSlot, producer: u64) -> Option<u64> {
        self.topics.get(slot)?.sequences().last(producer)
    }

    /// Returns the [messages](Log::messages) and the [bytes](Log::bytes) of a live entry.
    #[must_use]
    #[inline]
    pub fn size(&self, slot: TopicSlot, ordinal: u64) -> Option<(u32, u32)> {
        let topic = self.topics.get(slot)?;
        match topic.index().size(ordinal) {
            Some(size) => Some(size),
            None if ordinal < topic.index().tail().first() => None,
            None => (topic.meta(ordinal)).map(|meta| (meta.messages, meta.payload_bytes())),
        }
    }

    /// Returns the number of messages in a live entry.
    #[must_use]
    pub fn messages(&self, slot: TopicSlot, ordinal: u64) -> Option<u32> {
        self.size(slot, ordinal).map(|(messages, _)| messages)
    }

    /// Returns the size of a live entry's properties and body.
    #[must_use]
    pub fn bytes(&self, slot: TopicSlot, ordinal: u64) -> Option<u32> {
        self.size(slot, ordinal).map(|(_, bytes)| bytes)
    }

    /// Returns the sum of [`Log::bytes`] over a run of live entries, if all their sizes are in memory.
    #[must_use]
    pub fn run_bytes(&self, slot: TopicSlot, run: Range<u64>) -> Option<u64> {
        // A memory topic has no index, so each lookup would search its buffers.
        if run.end - run.start > 4 && !self.topics.durability(slot).is_stored() {
            self.bytes(slot, run.start)?;
            return Some(self.bytes_from(slot, run.start) - self.bytes_from(slot, run.end));
        }
        run.map(|it| self.bytes(slot, it).map(u64::from)).sum()
    }

    /// Returns the hints of a live entry, in logarithmic time.
    #[must_use]
    pub fn hints(&self, slot: TopicSlot, ordinal: u64) -> Option<Hints> {
        let topic = self.topics.get(slot).filter(|it| it.contains(ordinal))?;
        match self.topics.durability(slot).is_stored() {
            true => topic.index().hints(ordinal),
            false => topic.meta(ordinal).map(|meta| meta.hints()),
        }
    }

    /// Returns the [`Hints::key_hash`] of a live entry, without decoding the rest of a memory topic's record.
    #[must_use]
    pub fn key_hash(&self, slot: TopicSlot, ordinal: u64) -> Option<u32> {
        let topic = self.topics.get(slot).filter(|it| it.contains(ordinal))?;
        match self.topics.durability(slot).is_stored() {
            true => Some(topic.index().hints(ordinal)?.key_hash),
            false => Some(topic.buffers().meta(ordinal)?.key_hash),
        }
    }

    /// Returns the publish time of a live entry. Without its page, returns that of the page's first.
    #[must_use]
    pub fn publish_ms(&self, slot: TopicSlot, ordinal: u64) -> Option<u64> {
        let indexed = self.topics.get(slot)?.index().publish_ms(ordinal);
        indexed.or_else(|| Some(self.hints(slot, ordinal)?.publish_ms))
    }

    /// Returns the time from which the age of a live entry counts. That is its [`Log::publish_ms`], unless
    /// the clock was ahead then and that time is still in the future.
    ///
    /// Entries expire in order, so such an entry would keep all later ones. It is at least as old as they
    /// are, and takes the time of one of the first that is not in the future, if there is one.
    #[must_use]
    pub fn aging_since_ms(&self, slot: TopicSlot, ordinal: u64, now_ms: u64) -> Option<u64> {
        let mut since_ms = self.publish_ms(slot, ordinal)?;
        if since_ms <= now_ms {
            return Some(since_ms);
        }
        let (mut ahead, mut end) = (ordinal, self.end(slot));
        while ahead + 1 < end {
            let middle = ahead.midpoint(end);
            let live = self.live_from(slot, middle).start;
            match self.publish_ms(slot, live).filter(|_| live < end) {
                Some(ms) if ms > now_ms => ahead = live,
                Some(ms) => (since_ms, end) = (ms, middle),
                None => end = middle,
            }
        }
        Some(since_ms)
    }

    /// Returns the metadata of an entry that is in memory.
    #[must_use]
    pub fn meta(&self, slot: TopicSlot, ordinal: u64) -> Option<EntryMeta> {
        self.topics.get(slot)?.meta(ordinal)
    }

    /// Returns the entries from [`Log::unpacked_start`] on that have a delivery time or deadline, for
    /// rebuilding timers. Scans all entries of a memory topic, but only these of a durable one.
    #[must_use]
    pub fn timed(&self, slot: TopicSlot) -> Vec<(u64, Hints)> {
        let Some(topic) = self.topics.get(slot) else {
            return Vec::new();
        };
        if self.topics.durability(slot).is_stored() {
            let with_hints = |ordinal| Some((ordinal, topic.index().hints(ordinal)?));
            return topic
                .index()
                .tail()
                .timed()
                .filter_map(with_hints)
                .collect();
        }
        let entries = topic.metas().map(|(ordinal, meta)| (ordinal, meta.hints()));
        entries.filter(|(_, hints)| hints.is_timed()).collect()
    }

    /// Returns the number of messages in the live entries from `ordinal` on. Scans at most 512
    /// entries.
    #[must_use]
    pub fn backlog_messages(&self, slot: TopicSlot, ordinal: u64) -> u64 {
        self.topics.totals_from(slot, ordinal).messages
    }

    /// Returns the number of messages in the live entries among `ordinals`.
    #[must_use]
    pub fn messages_in(&self, slot: TopicSlot, ordinals: Range<u64>) -> u64 {
        let from = |ordinal| self.backlog_messages(slot, ordinal);
        // The sums scan up to a few hundred entries each.
        let is_short = ordinals.end.saturating_sub(ordinals.start) <= 32;
        // Pinned records are left out, so that the estimates of a page add up to its total.
        let loaded = |at| {
            self.messages(slot, at)
                .filter(|_| self.unloaded(slot, at).is_none())
        };
        let each = ordinals.clone().map(|at| loaded(at).map(u64::from));
        let sum = is_short.then(|| each.sum::<Option<u64>>()).flatten();
        sum.unwrap_or_else(|| from(ordinals.start) - from(ordinals.end))
    }

    /// Returns the payload bytes of the live entries from `ordinal` on. Scans at most 512 entries.
    #[must_use]
    pub fn bytes_from(&self, slot: TopicSlot, ordinal: u64) -> u64 {
        self.topics.totals_from(slot, ordinal).bytes
    }

    /// Returns the messages and payload bytes appended to a topic since the log was opened.
    #[must_use]
    pub fn appended(&self, slot: TopicSlot) -> (u64, u64) {
        let totals = self.topics.get(slot).map(TopicState::totals);
        totals.map_or((0, 0), |totals| (totals.messages, totals.bytes))
    }

    /// Returns the first live ordinal published at or after `publish_ms`, or [`Log::end`]. Publish
    /// times may be out of order. If the result is [`Log::unloaded`], it is only a lower bound.
    ///
    /// A memory topic is scanned. A durable one costs one comparison per 256 entries and a scan of
    /// at most 512.
    #[must_use]
    pub fn first_published_since(&self, slot: TopicSlot, publish_ms: u64) -> u64 {
        let Some(topic) = self.topics.get(slot) else {
            return 0;
        };
        if self.topics.durability(slot).is_stored() {
            return topic.index().first_published_since(publish_ms);
        }
        let found = topic.metas().find(|(_, it)| it.publish_ms >= publish_ms);
        found.map_or(topic.end(), |(ordinal, _)| ordinal)
    }
}
