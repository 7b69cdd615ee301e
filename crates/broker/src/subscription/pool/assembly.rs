//! Holds the chunks of a message back until its last one, so that one worker takes them all.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::queue::overlaps;
use crate::api::{Offer, OfferPart};

/// Beyond this many incomplete messages, the one that has waited longest for a chunk is given up.
const MESSAGES_MAX: usize = 1_000;

/// A message is abandoned once an entry is dispatched that was stored this long after its latest chunk.
const ABANDONED_AFTER_MS: u64 = 10 * 60_000;

/// It must also have waited this long, because new entries can overtake redelivered chunks.
const WAIT_MIN_NS: u64 = 60_000_000_000;

/// Returns whether the last chunk of a message has been read.
pub(super) type IsWhole<'a> = &'a dyn Fn(u64) -> bool;

/// The incomplete messages of a pool, in the order of their latest chunks.
#[derive(Debug, Default)]
pub(super) struct Assembly(VecDeque<Incomplete>);

#[derive(Debug)]
struct Incomplete {
    message: u64,
    earlier: Vec<Offer>,
    latest: Offer,
    since_ns: u64,
}

impl Incomplete {
    fn chunks(&self) -> impl Iterator<Item = &Offer> {
        self.earlier.iter().chain([&self.latest])
    }

    fn into_offer(self) -> Offer {
        Offer {
            missed: self
                .chunks()
                .map(|it| it.missed)
                .fold(0, u32::saturating_add),
            expires_ms: self
                .chunks()
                .map(|it| it.expires_ms)
                .fold(u64::MAX, u64::min),
            part: Some(Arc::new(OfferPart::Chunks(self.earlier))),
            ..self.latest
        }
    }
}

impl Assembly {
    /// Adds a chunk of `message`. If it `is_last`, returns the offer of the whole message.
    pub(super) fn add(
        &mut self,
        message: u64,
        latest: Offer,
        is_last: bool,
        now_ns: u64,
    ) -> Option<Offer> {
        let known = self.0.iter().rposition(|it| it.message == message);
        let earlier = known
            .and_then(|it| self.0.remove(it))
            .map_or_else(Vec::new, |mut it| {
                it.earlier.push(it.latest);
                it.earlier
            });
        self.0.push_back(Incomplete {
            message,
            earlier,
            latest,
            since_ns: now_ns,
        });
        self.0.pop_back_if(|_| is_last).map(Incomplete::into_offer)
    }

    /// Removes a message that the dispatch of `later` shows to be abandoned. It is offered as it is, and
    /// its worker reports that it cannot be decoded. Entries that were stored from `oldest_waiting_ms` on
    /// may have yet to be dispatched, and its next chunk could be one of them. A message that
    /// `is_whole` in the topic only waits for the turn of its next chunk.
    pub(super) fn pop_abandoned(
        &mut self,
        later: &Offer,
        (oldest_waiting_ms, is_whole): (u64, IsWhole<'_>),
        now_ns: u64,
    ) -> Option<Offer> {
        let stored_ms = |it: &Offer| it.block.meta(it.first_slot).publish_ms;
        let is_full = self.0.len() > MESSAGES_MAX;
        let is_abandoned = |it: &mut Incomplete| {
            is_full
                || (now_ns >= it.since_ns + WAIT_MIN_NS
                    && stored_ms(later).min(oldest_waiting_ms)
                        >= stored_ms(&it.latest) + ABANDONED_AFTER_MS
                    && !is_whole(it.message))
        };
        self.0
            .pop_front_if(is_abandoned)
            .map(Incomplete::into_offer)
    }

    /// Moves the messages that have a chunk among `ordinals` to `removed`.
    pub(super) fn withdraw(&mut self, ordinals: &Range<u64>, removed: &mut Vec<Offer>) {
        for message in std::mem::take(&mut self.0) {
            if message.chunks().any(|it| overlaps(it, ordinals)) {
                removed.push(message.into_offer());
            } else {
                self.0.push_back(message);
            }
        }
    }
}
