//! Frees the superseded messages of a batch whose other messages are still in a memory topic's view.
//!
//! A message's index in its batch is part of its id, so an empty placeholder stays for each. The thinned
//! entry lists the real messages in its [`ACK_SET_PROPERTY`]. As with a dead letter, every subscription
//! acks the others before it delivers the entry, even after the view is deleted.

use std::ops::Range;

use pelton_ordered::OrderedMap;
use pelton_storage::Thinned;

use crate::api::{ACK_SET_PROPERTY, AckSet, Properties, push_property};
use crate::context::Ctx;
use crate::subscription::cursor::window::State;
use crate::subscription::{Removal, Subscription};

/// An ordinary sweep rewrites a batch once this part of its remaining messages is superseded.
const SUPERSEDED_DIVISOR: u32 = 4;

/// Rewriting this many bytes is as much work as examining an entry.
const BYTES_PER_WORK: u64 = 128;

impl Subscription {
    /// Returns smaller payloads for the view's partly superseded batches among `ordinals`, and adds the
    /// effort to `work`, counted in entries.
    pub(crate) fn thin_batches(
        &self,
        ordinals: Range<u64>,
        work: &mut u64,
        cx: &mut Ctx,
    ) -> OrderedMap<u64, Thinned> {
        let is_thorough = (self.compactor.as_ref()).is_some_and(|it| it.sweeps.is_thorough());
        // A Pulsar reader waits for the last message of the topic's last entry, so that stays whole.
        let end = ordinals.end.min(cx.log.end(self.slot()) - 1);
        let thin = |(ordinal, kept): (u64, &AckSet)| {
            let (block, at, _) = cx.log.run(self.slot(), ordinal, 1)?;
            let (messages, old) = (block.messages(at), block.properties(at));
            let mut set =
                AckSet::of_letter(messages, old).unwrap_or_else(|| AckSet::full(messages));
            let (stored, superseded) = (set.left(), set.merge(kept.words()));
            if superseded == 0 || (!is_thorough && superseded < stored / SUPERSEDED_DIVISOR) {
                return None;
            }
            let bytes = old.len() + block.body(at).len();
            *work += u64::from(messages).max(bytes as u64 / BYTES_PER_WORK);
            let (body, mut properties) = (cx.format.thin_batch?(&block, at, &set)?, Vec::new());
            for (name, value) in Properties::of(old).filter(|it| it.0 != ACK_SET_PROPERTY) {
                push_property(&mut properties, name, value);
            }
            set.push_to(&mut properties);
            (properties.len() + body.len() < bytes)
                .then_some((ordinal, Thinned { properties, body }))
        };
        let batches = self.cursor.partials_from(ordinals.start);
        batches
            .take_while(|it| it.0 < end)
            .filter_map(thin)
            .collect()
    }

    /// Prepares for a batch that is about to keep only the messages in `kept`. A reader that has yet to get
    /// the others misses them, unless it reads the view.
    pub(crate) fn before_thinning(&mut self, ordinal: u64, kept: &AckSet, cx: &mut Ctx) {
        let state = self.cursor.state(ordinal);
        if state == State::Acked {
            return;
        }
        self.cursor.forget_backlog_bytes();
        if self.info.durable || self.skips_superseded() || matches!(state, State::Held(_)) {
            return;
        }
        let Some((block, at, _)) = cx.log.run(self.slot(), ordinal, 1) else {
            return;
        };
        let mut set = AckSet::of_letter(block.messages(at), block.properties(at))
            .unwrap_or_else(|| AckSet::full(block.messages(at)));
        if let Some(unacked) = self.cursor.partial(ordinal) {
            set.merge(unacked.words());
        }
        let missed = set.merge(kept.words());
        if set.left() == 0 {
            self.jump(ordinal..ordinal + 1, cx);
        } else if missed > 0 {
            self.stats.count_removed(Removal::Trimmed, missed.into());
            (self.missed).add_at(ordinal..ordinal, missed.into(), self.floor());
            // The rest of the batch may become a hole later, which must not count these again.
            let unacked = (self.cursor.partial(ordinal)).map_or(block.messages(at), AckSet::left);
            let acked = unacked - set.left();
            self.ack_part(ordinal, set, acked, cx);
        }
    }
}
