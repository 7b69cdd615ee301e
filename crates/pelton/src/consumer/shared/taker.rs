//! Takes the entries of one partition for one clone of a pool.

use std::sync::Arc;

use pelton_codec::{DecodeError, Decoder, Stored};
use pelton_shard::broker::flow::{Picker, Stretch};
use pelton_shard::sample_taken;

use super::parts::Part;
use crate::Position;
use crate::consumer::Delivery;
use crate::consumer::deliveries::acks::Acker;
use crate::consumer::deliveries::converted::Converted;
use crate::consumer::deliveries::held::Held;
use crate::consumer::receive::key_check::KeyCheck;
use crate::port::{
    AckSet, AtCursor, Data, DeliveryOp, EntryBuf, JobEnd, JobTimer, LeasedPool, Lender, Offer,
    OfferPart, Offered, Place, PoolReader, Settlement, WorkerSeat,
};

/// How many entries ahead a take starts loading, to hide the transfer from the producer's core.
const PREFETCH_ENTRIES: u32 = 4;

#[derive(Debug)]
pub(super) struct Taker {
    pub(super) part: Arc<Part>,
    /// Each clone has its own, so that workers share no reference count. It is created on first use.
    acker: Option<Lender<Acker, EntryBuf>>,
    /// A copy of the offer of the last take. It belongs to the id of `acker`.
    offer: Option<Offered<Offer>>,
    /// Whether all of its entries are single messages in the library's format that never expire, and need no
    /// copy.
    is_plain: bool,
    /// See [`Offer::used_attempts`]. It outlasts `offer`, which is dropped after its entry is copied.
    used_attempts: u32,
    /// Takes the place of `offer` while the pool has a read lease.
    lease: Option<(Arc<LeasedPool>, PoolReader)>,
    /// Whether the last take has found the shared tail empty.
    is_caught_up: bool,
    /// The messages that the pool had received when this clone last found no offer.
    received: u64,
    /// Missed messages that came with an entry that the application did not get.
    missed: u32,
    /// The last watched entry whose take by another worker it has reported to the shard.
    reported: Option<Place>,
    /// Picks among the entries that it takes under a lease.
    picker: Picker,
}

impl Taker {
    pub(super) fn new(part: Arc<Part>) -> Taker {
        Taker {
            part,
            acker: None,
            offer: None,
            is_plain: false,
            used_attempts: 0,
            lease: None,
            is_caught_up: false,
            received: 0,
            missed: 0,
            reported: None,
            picker: Picker::default(),
        }
    }

    /// Takes a single message from the offer of the last take, if that needs no further checks.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn take_plain(&mut self, seat: &WorkerSeat) -> Option<Held> {
        match self.is_plain {
            _ if self.part.signal.closed().is_some() => None,
            true => self.take_held(seat),
            false => self.take_leased(seat),
        }
    }

    /// Takes the next entry of the shared tail. Forgets the lease if it has ended.
    #[inline]
    fn take_leased(&mut self, seat: &WorkerSeat) -> Option<Held> {
        let ((lease, reader), acker, part) =
            (self.lease.as_mut()?, self.acker.as_mut()?, &*self.part);
        let found = loop {
            let (ordinal, slot, block) = match reader.look(&lease.entries) {
                Some((AtCursor::Entry { ordinal, slot }, block)) => (ordinal, slot, block),
                Some((found, _)) => break found,
                None => continue,
            };
            let at_ns = seat.start_job(|| &part.topic.engine.clock);
            seat.set_job(&part.port, ordinal);
            if !part.report(lease.entries.take(ordinal), acker.id()) {
                continue;
            }
            block.prefetch(slot.wrapping_add(PREFETCH_ENTRIES));
            if !self.picker.skips(1, at_ns) {
                let taken = Stretch {
                    first: ordinal,
                    entries: 1,
                    messages: 1,
                    at_ns,
                };
                sample(
                    &mut self.picker,
                    (block, slot),
                    taken,
                    lease,
                    &self.part,
                    acker,
                );
            }
            if let Some(timer) = acker.worker_timer() {
                time_job(acker, timer, (block, slot), (ordinal, 0), part, seat);
            }
            return Some(Held {
                loan: acker.lend_often(block),
                converted: None,
                ordinal,
                number: lease.entries.number(ordinal) as u32,
                slot,
                redeliveries: 0,
                missed: std::mem::take(&mut self.missed),
            });
        };
        self.is_caught_up = found == AtCursor::Nothing;
        match found {
            AtCursor::NeedsPass => {
                self.received = lease.entries.received();
                part.shard().granted(acker.id().slot);
            }
            AtCursor::Revoked => self.lease = None,
            _ => {}
        }
        None
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn take_held(&mut self, seat: &WorkerSeat) -> Option<Held> {
        let (port, offered, acker) = (&*self.part.port, self.offer.as_ref()?, self.acker.as_mut()?);
        let offer = &offered.value;
        let clock = || &self.part.topic.engine.clock;
        let index = loop {
            let index = port.offers.next_in(offered)?;
            seat.start_job(clock);
            seat.set_job(port, offer.delivery(index).ordinal);
            if self
                .part
                .report(port.offers.take(offered, index), acker.id())
            {
                break index;
            }
        };
        let (slot, id) = (offer.first_slot.wrapping_add(index), offer.delivery(index));
        (acker.counter().timings()).on_take(id.ordinal, || clock().now_ns());
        offer.block.prefetch(slot.wrapping_add(PREFETCH_ENTRIES));
        if let Some(timer) = acker.worker_timer() {
            let attempt = (id.ordinal, offer.used_attempts);
            time_job(
                acker,
                timer,
                (&offer.block, slot),
                attempt,
                &self.part,
                seat,
            );
        }
        Some(Held {
            loan: acker.lend_often(&offer.block),
            converted: None,
            ordinal: id.ordinal,
            number: id.number,
            slot,
            redeliveries: offer.redeliveries,
            missed: if index == 0 { offer.missed } else { 0 },
        })
    }

    /// Takes the next entry. If there is none, tells the shard that a worker is free.
    pub(super) fn take(
        &mut self,
        seat: &WorkerSeat,
        keys: &mut KeyCheck,
    ) -> Option<Result<Delivery, (Position, DecodeError)>> {
        loop {
            let leased = self.take_leased(seat);
            if self.lease.is_some() {
                return Some(Ok(Delivery::new(leased?, None)));
            }
            let Some(mut held) = self.take_held(seat) else {
                self.next_offer()?;
                continue;
            };
            held.missed = held.missed.saturating_add(std::mem::take(&mut self.missed));
            if self.is_plain {
                return Some(Ok(Delivery::new(held, None)));
            }
            let (offer, topic) = (&self.offer.as_ref()?.value, &self.part.topic);
            if offer.expires_ms < u64::MAX && offer.expires_ms <= topic.engine.clock.wall_ms() {
                self.missed = held.missed;
                held.acker().apply(held.id(), DeliveryOp::Expired);
                continue;
            }
            let stored = Stored::at(&offer.block, held.slot);
            if !stored.is_native() {
                match decode(offer, stored) {
                    Ok(entry) => {
                        held.converted = Some(Arc::new(Converted {
                            entry,
                            ordinal: held.ordinal,
                        }));
                        held.loan = self.acker.as_ref()?.lend(None);
                        keys.check(&stored.meta, held.body(), topic);
                    }
                    Err(cause) => {
                        self.missed = held.missed;
                        held.acker().apply(held.id(), DeliveryOp::Undecodable);
                        return Some(Err((stored.meta.position, cause)));
                    }
                }
            }
            let part = match offer.part.as_deref() {
                Some(OfferPart::Unacked(still)) => Some(AckSet::of(stored.meta.messages, still)),
                _ => None,
            };
            if is_copied(offer, held.acker()) {
                held.isolate(self.acker.as_ref()?);
                // The copy of the offer would keep the block for as long as the job runs.
                self.leave();
            }
            return Some(Ok(Delivery::new(held, part)));
        }
    }

    /// Copies the current offer, or the lease. Returns `None` if there is neither.
    fn next_offer(&mut self) -> Option<()> {
        (self.offer, self.is_plain, self.is_caught_up) = (None, false, false);
        let part = &*self.part;
        loop {
            let acker = match &mut self.acker {
                Some(acker) if acker.id().serial == part.port.serial() => acker,
                // This is the first use, or there has been a seek.
                other => other.insert(Acker::of_worker(
                    &*part.port.attachment()?,
                    &part.signal,
                    part.topic.shards(),
                    (&part.topic.name, part.options),
                )),
            };
            // Read this before the offers, so that it includes none that we have not seen.
            self.received = match part.port.lease() {
                None => acker.counter().offered(),
                Some(lease) if lease.serial != acker.id().serial => continue,
                // The shard has yet to count its takes.
                Some(lease) if lease.entries.lease().is_revoked() => lease.entries.received(),
                Some(lease) => {
                    let reader = PoolReader::new(&lease.entries);
                    // A lease has only new entries.
                    (self.lease, self.used_attempts) = (Some((lease, reader)), 0);
                    return Some(());
                }
            };
            let Some(offered) = part.port.offers.current() else {
                acker.release_item();
                acker.counter().ask(self.received);
                let watch = part.port.offers.passed_watch();
                let is_unreported = watch.is_some_and(|it| self.reported.replace(it) != Some(it));
                if acker.counter().notices().report_demand(self.received) || is_unreported {
                    part.shard().granted(acker.id().slot);
                }
                return None;
            };
            let offer = &offered.value;
            if offer.serial == acker.id().serial {
                let slots = offer.first_slot..offer.first_slot + offer.count;
                self.is_plain = (offer.messages_each, offer.expires_ms, self.missed)
                    == (1, u64::MAX, 0)
                    && offer.part.is_none()
                    && !is_copied(offer, acker)
                    && offer.block.count_native(slots) == offer.count;
                self.used_attempts = offer.used_attempts;
                self.offer = Some(offered);
                return Some(());
            }
        }
    }

    /// Returns whether the last take that failed under a lease found the shared tail empty.
    #[inline]
    pub(super) fn is_caught_up(&self) -> bool {
        self.is_caught_up
    }

    /// Returns the attempts that the entry of the last take had used before.
    #[inline]
    pub(super) fn used_attempts(&self) -> u32 {
        self.used_attempts
    }

    /// Ends the timing of the last take's job, unless its settlement has done that.
    #[inline]
    pub(super) fn end_job(&self) {
        if let Some(acker) = self.acker.as_ref().filter(|it| it.worker_timer().is_some()) {
            acker.end_job(|_| true, JobEnd::NextReceive);
        }
    }

    /// Lets go of the block of the last take.
    pub(super) fn leave(&mut self) {
        (self.offer, self.is_plain, self.lease) = (None, false, None);
        self.acker.iter_mut().for_each(Lender::release_item);
    }

    /// Returns whether the partition is known to have nothing ready, after a take has found no offer.
    pub(super) fn is_known_drained(&self) -> bool {
        let is_confirmed =
            |acker: &Lender<Acker, _>| acker.counter().notices().is_drained(self.received);
        self.is_caught_up || self.acker.as_ref().is_none_or(is_confirmed)
    }

    /// See [`Notices::renew_question`](pelton_shard::broker::flow::Notices::renew_question).
    pub(super) fn renew_question(&self) {
        (self.acker.iter()).for_each(|it| it.counter().notices().renew_question());
    }

    /// Like [`Taker::is_known_drained`]. If it is not known, asks the shard, whose answer wakes the askers.
    pub(super) fn is_drained(&self) -> bool {
        let Some(acker) = &self.acker else {
            return true;
        };
        let is_drained = self.is_known_drained();
        if !is_drained {
            let send = |it| acker.push(Data::new(acker.id(), Settlement::AskIfDrained(it)));
            acker.counter().ask_once(self.received, send);
        }
        is_drained
    }
}

impl Drop for Taker {
    fn drop(&mut self) {
        if !self.part.topic.wait_policy().is_forked() {
            self.end_job();
        }
    }
}

/// Ends the timing of a worker's last job, and begins that of the entry which it has just taken.
#[cold]
#[inline(never)]
fn time_job(
    acker: &Acker,
    timer: &JobTimer,
    (block, slot): (&EntryBuf, u32),
    (ordinal, used_attempts): (u64, u32),
    part: &Part,
    seat: &WorkerSeat,
) {
    acker.end_job(|_| true, JobEnd::NextReceive);
    // Short jobs share a reading of the clock. That is recent enough for the budget, but not for a start.
    if timer.is_armed() || timer.resume(seat.started_ns()) {
        let entry = (ordinal, block.meta(slot).position);
        acker.begin_job(
            timer,
            entry,
            used_attempts,
            part.topic.engine.clock.now_ns(),
        );
    }
}

#[cold]
fn sample(
    picker: &mut Picker,
    place: (&EntryBuf, u32),
    taken: Stretch,
    lease: &LeasedPool,
    part: &Arc<Part>,
    acker: &Acker,
) {
    // Each worker has a reference to the partition. With many of them, each takes fewer samples.
    let workers = Arc::strong_count(part).saturating_sub(1).max(1) as u64;
    let interval_ns = (lease.entries.lease().sample_interval_ns()).saturating_mul(workers);
    sample_taken(
        picker,
        place,
        taken,
        interval_ns,
        &part.topic.engine.clock,
        |it| (acker.counter().timings()).start(it, || part.shard().granted(acker.id().slot)),
    );
}

/// Returns whether the shard is short of memory, and wants the entries of an offer copied out of their block.
#[cfg_attr(not(debug_assertions), inline(always))]
fn is_copied(offer: &Offer, acker: &Acker) -> bool {
    let before = (offer.first_number).wrapping_sub(offer.messages_each.into());
    acker.counter().notices().wants_copy(before)
}

/// Converts the entry of a Pulsar client, together with the earlier chunks of its message.
fn decode(offer: &Offer, last: Stored<'_>) -> Result<pelton_codec::Decoded, DecodeError> {
    let chunks = offer
        .earlier_chunks()
        .iter()
        .map(|it| Stored::at(&it.block, it.first_slot));
    Decoder::decode_whole(chunks.chain([last]))
}
