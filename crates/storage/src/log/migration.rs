//! A durable topic goes on in another log: what is not consumed of it is copied there, with its cursors.
//!
//! The copy has a durable id of its own, so whoever opens a directory takes one of the two by its
//! metadata and forgets the other, whenever the copying ended. Entries keep ordinals and positions.

use crate::block::Block;
use crate::cursor::{AckDelta, CursorState};
use crate::entry::{Durability, NewEntry, Ticket, TopicKey, TopicSlot};
use crate::index::{Index, Totals};
use crate::log::{Appended, Log, Refused};
use crate::position::{LedgerList, Position};
use crate::topic::Live;

/// Where a copy begins.
#[derive(Clone, Copy, Debug, Default)]
pub struct CopyStart {
    /// Ordinal of its first entry.
    pub first: u64,
    /// Position of the last entry before it.
    before: Option<Position>,
    totals: Totals,
    /// Above every ledger that its entries or cursors have named so far.
    next_ledger: u64,
}

/// What a topic has beside its entries.
#[derive(Clone, Debug, Default)]
pub struct CopyState {
    cursors: Vec<CursorState>,
    /// Producers whose entries are numbered, and the highest number of each.
    sequences: Vec<(u64, u64)>,
    /// What was published to it: what is copied does not count a second time.
    totals: Totals,
}

impl Log {
    /// Where a copy of a topic begins now. What is trimmed while it is being copied is missing there.
    #[must_use]
    pub fn copy_start(&self, slot: TopicSlot) -> CopyStart {
        let first = self.first(slot);
        CopyStart {
            first,
            before: self.position_before(slot, first),
            totals: self.live(slot).map_or_else(Totals::default, |it| it.totals),
            next_ledger: self.next_ledger,
        }
    }

    /// Cursors and sequences of a topic as they are now.
    #[must_use]
    pub fn copy_state(&self, slot: TopicSlot) -> CopyState {
        let Some(live) = self.live(slot) else {
            return CopyState::default();
        };
        let mut state = CopyState {
            cursors: Vec::new(),
            sequences: live.sequences.all().collect(),
            totals: live.totals,
        };
        let mut after = None;
        while let Some(sub) = live.subs.next_after(after) {
            state.cursors.extend(self.cursor(slot, sub.key));
            after = Some(sub.key);
        }
        state
    }

    /// Opens a topic that is to become a copy. `key` was never used in this log.
    pub fn open_copy(
        &mut self,
        key: TopicKey,
        durability: Durability,
        start: &CopyStart,
    ) -> TopicSlot {
        self.next_ledger = self.next_ledger.max(start.next_ledger);
        let slot = self.open_topic(key, durability);
        self.topics[slot.0 as usize].live = Some(Box::new(Live {
            ledgers: LedgerList::behind(start.before),
            first: start.first,
            end: start.first,
            ready: start.first,
            open_first: start.first,
            index: Index::starting_at(start.first),
            totals: start.totals,
            ..Live::default()
        }));
        slot
    }

    /// Appends one entry of a block of the other log, behind the one before it.
    ///
    /// # Errors
    /// [`Refused`]; then it is to be tried again, or the copy to be given up.
    pub fn copy(
        &mut self,
        slot: TopicSlot,
        (block, at): (&Block, u32),
        now_ns: u64,
    ) -> Result<Appended, Refused> {
        let meta = block.meta(at);
        let epoch = self.epoch();
        let live = self.open_live(slot);
        if live.next != meta.position {
            live.continue_at(meta.position, epoch);
            self.next_ledger = self.next_ledger.max(meta.position.ledger + 1);
        }
        let entry = NewEntry {
            body: block.body(at),
            messages: meta.messages,
            key_hash: meta.key_hash,
            producer: meta.producer,
            sequence: meta.sequence,
            is_numbered: meta.is_numbered,
            publish_ms: meta.publish_ms,
            arrived_ns: meta.arrived_ns,
            deliver_at_ms: meta.deliver_at_ms,
            deadline_ms: meta.deadline_ms,
            properties: block.properties(at),
        };
        self.append(slot, &entry, now_ns)
    }

    /// The copy is whole with this. All of it is synced with the ticket; then the topic may be used.
    pub fn end_copy(&mut self, slot: TopicSlot, state: &CopyState) -> Ticket {
        // A ledger has one writer: the next append opens another.
        self.open_live(slot).next.ledger = 0;
        self.open_live(slot).totals = state.totals;
        for cursor in &state.cursors {
            let sub = cursor.sub;
            self.open_sub(slot, sub, None);
            self.ack_record(slot, sub, AckDelta::Reset(cursor.mark_delete));
            self.ack_record(slot, sub, AckDelta::Ranges(&cursor.acked));
            let sets = cursor.partial.iter();
            let sets: Vec<_> = sets.map(|(at, words)| (*at, &words[..])).collect();
            self.ack_record(slot, sub, AckDelta::Batch(&sets));
        }
        let ticket = self.record_sequences(slot, &state.sequences);
        self.commit_soon();
        ticket
    }
}
