//! What a subscription keeps for single entries, beside their state in the cursor.
//!
//! Most entries have none of it, and then a run of them is acked at once. A feature that keeps
//! something for an entry belongs here, so that an ack finds it and forgets it.

use std::ops::Range;

use super::deliveries::Deliveries;
use super::dispatch::chunks::Chunks;
use super::redelivery::Redeliveries;
use super::redelivery::overtaken::Overtaken;
use crate::selector::Selector;

#[derive(Debug, Default)]
pub(crate) struct PerEntry {
    /// The attempts at entries that have returned, with their delays and errors.
    pub(super) history: Redeliveries,
    /// The numbers and timeouts of held entries.
    pub(super) deliveries: Deliveries,
    pub(super) chunks: Chunks,
    /// Present while there is such an entry. Each also has a history, so that its ack finds it.
    pub(super) overtaken: Option<Box<Overtaken>>,
    /// Whether the selector counts each held entry under its key.
    has_keys: bool,
}

impl PerEntry {
    /// Must be called when the subscription gets a new selector.
    pub(super) fn on_selector(&mut self, selector: &Selector) {
        self.has_keys = matches!(selector, Selector::KeyShared(_) | Selector::KeyedPool(_));
    }

    /// Returns whether something may be kept for one of these entries, which then have to be acked one
    /// by one. A job that has failed or runs for long slows down only the run that it is in.
    #[inline(always)]
    pub(super) fn has_any_in(&self, ordinals: &Range<u64>) -> bool {
        self.has_keys
            || self.history.has_any_in(ordinals)
            || self.deliveries.has_numbers_in(ordinals)
            || !self.chunks.is_empty()
    }

    /// Forgets an entry that is acked or removed. Its consumer and its key must have released it.
    #[inline(always)]
    pub(super) fn forget(&mut self, ordinal: u64) {
        self.deliveries.end(ordinal);
        if !self.history.is_empty() {
            self.forget_history(ordinal);
        }
        self.chunks.forget(ordinal);
    }

    /// Forgets the histories of stored dead letters at once, unless their acks still need them.
    pub(super) fn forget_dead(&mut self, ordinals: Range<u64>) {
        if self.overtaken.is_none() && !self.history.has_nacked_in(ordinals.clone()) {
            self.history.forget_all(ordinals);
        }
    }

    #[inline(never)]
    fn forget_history(&mut self, ordinal: u64) {
        self.history.forget(ordinal);
        self.overtaken.take_if(|it| it.remove(ordinal));
    }

    /// Records that later entries may have overtaken one whose delay has ended. None from the ordinal
    /// `first_waiting` on is delivered.
    pub(super) fn on_overtaken(&mut self, ordinal: u64, first_waiting: u64) {
        self.history.track(ordinal);
        (self.overtaken)
            .get_or_insert_with(|| Box::new(Overtaken::new(first_waiting)))
            .insert(ordinal);
    }

    /// Records that the one consumer which receives has given back all that it held.
    pub(super) fn on_rewound(&mut self) {
        self.overtaken.iter_mut().for_each(|it| it.restart());
    }

    /// Ends the delivery of an entry that is not acked.
    pub(super) fn on_returned(&mut self, ordinal: u64) {
        self.history.on_returned(ordinal);
        if self.deliveries.end(ordinal) {
            // The next delivery needs a number too.
            self.history.track(ordinal);
        }
    }
}
