//! The core's record of the entries that a pool has been given and that no worker has taken.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use pelton_rings::{OFFER_ITEMS_MAX, OfferWriter, Place};

use crate::api::Offer;

/// An amount of entries, in both units that limit it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl Amount {
    pub(super) fn fits(self, limit: Amount) -> bool {
        self.messages <= limit.messages && self.bytes <= limit.bytes
    }

    pub(super) fn half(self) -> Amount {
        Amount {
            messages: self.messages / 2,
            bytes: self.bytes / 2,
        }
    }
}

/// The untaken rest of an offer.
#[derive(Debug)]
struct Open {
    offer: Offer,
    /// The place of its first entry, once it is published.
    place: Place,
    /// The bytes of the whole offer. They count until its last entry is taken.
    bytes: u64,
}

impl Open {
    fn entries_before(&self, cursor: Place) -> u32 {
        match self.place.sequence().cmp(&cursor.sequence()) {
            Ordering::Less => self.offer.count,
            Ordering::Equal => cursor.index() - self.place.index(),
            Ordering::Greater => 0,
        }
    }
}

/// The untaken entries, in the order of their dispatch.
#[derive(Debug)]
pub(super) struct Queue {
    writer: OfferWriter<Offer>,
    open: VecDeque<Open>,
    /// The number of offers at the front of `open` that workers can see.
    published: usize,
    amount: Amount,
    /// The entry whose take notifies the shard, unless that is known to have happened.
    watched: Option<Place>,
    /// Whether that has happened since the last [`Queue::end_passed_watch`].
    has_passed_watch: bool,
}

impl Queue {
    pub(super) fn new(writer: OfferWriter<Offer>) -> Queue {
        Queue {
            writer,
            open: VecDeque::new(),
            published: 0,
            amount: Amount::default(),
            watched: None,
            has_passed_watch: false,
        }
    }

    pub(super) fn amount(&self) -> Amount {
        self.amount
    }

    /// Returns the messages that are untaken at this moment, without [observing](Queue::observe) takes.
    pub(super) fn untaken(&self) -> u64 {
        let cursor = self.writer.cursor();
        let published = self.open.iter().take(self.published);
        self.amount.messages
            - published
                .map(|it| messages_of(&it.offer, it.entries_before(cursor)))
                .sum::<u64>()
    }

    /// Returns whether an entry is among the [untaken](Queue::untaken) ones.
    pub(super) fn is_untaken(&self, ordinal: u64) -> bool {
        let cursor = self.writer.cursor();
        self.open.iter().enumerate().any(|(index, it)| {
            let ordinals = it.offer.ordinals();
            ordinals.contains(&ordinal)
                && (index >= self.published
                    || ordinal - ordinals.start >= it.entries_before(cursor).into())
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Returns the delivery number of the first entry, as of the last [`Queue::observe`].
    pub(super) fn first_number(&self) -> Option<u64> {
        self.open.front().map(|it| it.offer.first_number)
    }

    pub(super) fn has_unpublished(&self) -> bool {
        self.published < self.open.len()
    }

    /// Adds an offer, which workers see after the next [`Queue::publish`].
    pub(super) fn push(&mut self, offer: Offer, bytes: u64) {
        self.amount.messages += messages_of(&offer, offer.count);
        self.amount.bytes += bytes;
        if self.has_unpublished()
            && let Some(last) = self
                .open
                .back_mut()
                .filter(|it| continues(&it.offer, &offer))
        {
            last.offer.count += offer.count;
            last.bytes += bytes;
        } else {
            self.open.push_back(Open {
                offer,
                place: Place::default(),
                bytes,
            });
        }
    }

    /// Publishes as many offers as there is room for, and returns the number of their entries.
    pub(super) fn publish(&mut self) -> u32 {
        let mut entries = 0;
        while let Some(open) = self.open.get_mut(self.published)
            && let Some(sequence) = self.writer.publish(open.offer.count, || open.offer.clone())
        {
            open.place = Place::new(sequence, 0);
            entries += open.offer.count;
            self.published += 1;
        }
        entries
    }

    /// Removes the entries that workers have taken. Passes each run of them to `taken`, with the
    /// delivery number of its first entry.
    pub(super) fn observe(&mut self, taken: impl FnMut(Range<u64>, u64)) {
        if self.published > 0 {
            let cursor = self.writer.retire();
            self.remove_before(cursor, taken);
        }
    }

    /// Spares workers from reporting a watched take that has been observed. Only a pass may call this:
    /// a worker reads the watch after its take, so if it ended earlier, nobody might ask for that pass.
    pub(super) fn end_passed_watch(&mut self) {
        if std::mem::take(&mut self.has_passed_watch) && self.watched.is_none() {
            self.writer.unwatch();
        }
    }

    fn remove_before(&mut self, cursor: Place, mut taken: impl FnMut(Range<u64>, u64)) {
        self.has_passed_watch |= self.watched.take_if(|it| *it < cursor).is_some();
        while self.published > 0
            && let count @ 1.. = self.open[0].entries_before(cursor)
        {
            let Open {
                offer,
                place,
                bytes,
            } = &mut self.open[0];
            taken(
                offer.first_ordinal..offer.first_ordinal + u64::from(count),
                offer.first_number,
            );
            self.amount.messages -= messages_of(offer, count);
            if count < offer.count {
                skip(offer, count);
                *place = cursor;
            } else {
                self.amount.bytes -= *bytes;
                self.published -= 1;
                self.open.pop_front();
            }
        }
    }

    /// Removes and returns the untaken entries among `ordinals`. A chunked message goes as a whole.
    /// The others keep their order and their numbers, and must be [published](Queue::publish) again.
    pub(super) fn withdraw(
        &mut self,
        ordinals: &Range<u64>,
        taken: impl FnMut(Range<u64>, u64),
    ) -> Vec<Offer> {
        let mut removed = Vec::new();
        if !self.open.iter().any(|it| overlaps(&it.offer, ordinals)) {
            return removed;
        }
        let cursor = self.writer.withdraw();
        self.remove_before(cursor, taken);
        (self.published, self.amount, self.watched) = (0, Amount::default(), None);
        for Open { mut offer, .. } in std::mem::take(&mut self.open) {
            // Split the offer at both ends of the range.
            for end in [ordinals.start, ordinals.end, u64::MAX] {
                let count = end
                    .saturating_sub(offer.first_ordinal)
                    .min(offer.count.into()) as u32;
                if count == 0 {
                    continue;
                }
                let piece = Offer {
                    count,
                    ..offer.clone()
                };
                skip(&mut offer, count);
                if overlaps(&piece, ordinals) {
                    removed.push(piece);
                } else {
                    let bytes = bytes_of(&piece);
                    self.push(piece, bytes);
                }
            }
        }
        removed
    }

    /// Asks for a notification no later than when the untaken entries fit into `low`, or when there is
    /// room for offers that are not published yet. Returns `false` if that time has come.
    pub(super) fn watch(&mut self, low: Amount) -> bool {
        if self.watched.is_some() {
            return true;
        }
        let offers = match self.has_unpublished() {
            true => self.published.div_ceil(2),
            false => self.published,
        };
        let mut left = self.amount;
        for Open {
            offer,
            place,
            bytes,
        } in self.open.iter().take(offers)
        {
            let excess = left.messages.saturating_sub(low.messages);
            let count = match excess > 0 && left.bytes <= low.bytes {
                true => excess.min(offer.count.into()) as u32,
                false => offer.count,
            };
            self.watched = Some(Place::new(place.sequence(), place.index() + count - 1));
            left.messages -= messages_of(offer, count);
            left.bytes -= bytes;
            if left.fits(low) && !self.has_unpublished() {
                break;
            }
        }
        self.watched.is_some_and(|it| self.writer.watch(it))
    }
}

fn messages_of(offer: &Offer, entries: u32) -> u64 {
    u64::from(entries) * u64::from(offer.messages_each)
}

pub(super) fn bytes_of(offer: &Offer) -> u64 {
    let own = offer
        .block
        .totals(offer.first_slot..offer.first_slot + offer.count)
        .1;
    own + offer.earlier_chunks().iter().map(bytes_of).sum::<u64>()
}

/// Removes the first entries of an offer.
pub(super) fn skip(offer: &mut Offer, entries: u32) {
    offer.first_slot += entries;
    offer.first_ordinal += u64::from(entries);
    offer.first_number += u64::from(entries);
    offer.count -= entries;
    offer.missed = 0;
}

pub(super) fn overlaps(offer: &Offer, ordinals: &Range<u64>) -> bool {
    let own = offer.ordinals();
    own.start.max(ordinals.start) < own.end.min(ordinals.end)
        || offer
            .earlier_chunks()
            .iter()
            .any(|it| overlaps(it, ordinals))
}

/// Returns whether one offer can describe the entries of both.
fn continues(first: &Offer, next: &Offer) -> bool {
    let is_plain = |it: &Offer| it.messages_each == 1 && it.part.is_none();
    Arc::ptr_eq(&first.block, &next.block)
        && first.first_slot + first.count == next.first_slot
        && first.ordinals().end == next.first_ordinal
        && first.first_number + u64::from(first.count) == next.first_number
        && first.count + next.count <= OFFER_ITEMS_MAX
        && (first.redeliveries, first.expires_ms, 0)
            == (next.redeliveries, next.expires_ms, next.missed)
        && first.used_attempts == next.used_attempts
        && is_plain(first)
        && is_plain(next)
}
