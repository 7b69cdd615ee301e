//! Receiving the entries of Pulsar clients, which are converted on the consumer's thread.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use pelton_codec::{DecodeError, Decoder, Stored};
use pelton_ordered::OrderedMap;

use crate::consumer::deliveries::converted::Converted;
use crate::consumer::deliveries::held::Held;
use crate::consumer::{Consumer, Delivery, Next, count_received};
use crate::error::RecvError;
use crate::port::{AckSet, Data, EntryMeta, Settlement};
use crate::{Clock, Position};

/// The number of chunked messages whose entries are remembered.
const CHUNKED_MAX: usize = 10_000;

/// A consumer's state for converted entries.
#[derive(Debug, Default)]
pub(in crate::consumer) struct Converter {
    decoder: Decoder,
    /// Results to return before the rest of the current run.
    ready: VecDeque<Ready>,
    /// The entries of the latest chunked messages, by the position that the application knows.
    chunked: OrderedMap<Position, Box<[Position]>>,
}

#[derive(Debug)]
enum Ready {
    Entry(Arc<Converted>, u32, Option<AckSet>),
    /// An entry that cannot be decoded.
    Failure(Position, DecodeError),
}

impl Converter {
    /// Returns `true` if native entries can bypass the converter.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn is_idle(&self) -> bool {
        self.ready.is_empty() && !self.decoder.is_waiting()
    }

    /// Returns whether a converted entry or a failure precedes the rest of the current run.
    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn next_ordinal(&self) -> Option<u64> {
        match self.ready.front()? {
            Ready::Entry(converted, ..) => Some(converted.ordinal),
            Ready::Failure(..) => None,
        }
    }

    pub(super) fn next_meta(&self) -> Option<EntryMeta> {
        match self.ready.front()? {
            Ready::Entry(converted, ..) => Some(converted.entry.meta),
            Ready::Failure(..) => None,
        }
    }

    /// Returns the ordinal and the messages of each converted entry that has not been received.
    pub(super) fn unreceived(&self) -> impl Iterator<Item = (u64, u32)> {
        self.ready.iter().filter_map(|ready| match ready {
            Ready::Entry(converted, _, part) => {
                let all = converted.entry.meta.messages;
                Some((converted.ordinal, part.as_ref().map_or(all, AckSet::left)))
            }
            Ready::Failure(..) => None,
        })
    }

    /// Returns the last entry that waits for other chunks.
    pub(in crate::consumer) fn last_waiting(&self) -> Option<Position> {
        self.decoder.waiting().max()
    }

    /// Returns `true` if the native entry `later` shows that a chunked message was abandoned. That
    /// failure is then next.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn expire(&mut self, later: &EntryMeta, clock: &Clock) -> bool {
        if self.decoder.is_waiting() {
            self.decoder.expire(later, clock.now_ns());
            self.queue_failures();
        }
        !self.ready.is_empty()
    }

    #[inline(never)]
    fn queue_failures(&mut self) {
        while let Some((position, cause)) = self.decoder.next_failure() {
            // If the ack of a chunked message races with a rewind, only some of its chunks may be
            // redelivered. They can never form a message, but the application has already had it,
            // so that is not an error.
            let is_incomplete = matches!(cause, DecodeError::Incomplete { .. });
            if !(is_incomplete && self.was_reassembled(position)) {
                self.ready.push_back(Ready::Failure(position, cause));
            }
        }
    }

    /// Returns the entries of the message at `position`.
    pub(in crate::consumer) fn entries_of<'a>(&'a self, position: &'a Position) -> &'a [Position] {
        let chunks = self.chunked.get(position);
        chunks.map_or(std::slice::from_ref(position), |chunks| chunks)
    }

    /// Returns the chunks before `position` whose messages end after it, in order.
    fn chunks_before(&self, position: Position) -> Vec<Position> {
        let later = (Bound::Excluded(position), Bound::Unbounded);
        let complete = self.chunked.range(later).flat_map(|(_, it)| it).copied();
        let all = complete.chain(self.decoder.waiting());
        let mut chunks: Vec<_> = all.filter(|&chunk| chunk < position).collect();
        chunks.sort_unstable();
        chunks
    }

    /// Returns `true` if `chunk` is part of a message that was reassembled.
    fn was_reassembled(&self, chunk: Position) -> bool {
        (self.chunked.range(chunk..)).any(|(_, chunks)| chunks.contains(&chunk))
    }
}

impl Consumer {
    /// Sends an entry to the [dead-letter topic](crate::policy#dead-letters) by position, typically after
    /// [`RecvError::Undecodable`]. See [`Delivery::reject`].
    ///
    /// A position that this consumer does not hold is ignored.
    ///
    /// # Errors
    /// Same as [`Consumer::ack_position`].
    pub fn reject_position(&mut self, position: Position) -> Result<(), crate::Error> {
        let holder = self.only("reject_position", Some(position))?;
        holder.acker.reject(holder.converter.entries_of(&position));
        Ok(())
    }

    /// Converts entries of the current run until something is next, or the run ends.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn next_in_run(&mut self) -> Option<Next> {
        loop {
            match self.converter.ready.front() {
                Some(Ready::Entry(..)) => return Some(Next::Converted),
                Some(Ready::Failure(..)) => return Some(Next::Failure),
                None => {}
            }
            let run = self.current.as_ref().filter(|it| self.taken < it.count)?;
            let stored = Stored::at(&run.block, run.first_slot + self.taken);
            if stored.is_native() {
                let has_failure = self
                    .converter
                    .expire(&stored.meta, &self.topic.engine.clock);
                return Some(if has_failure {
                    Next::Failure
                } else {
                    Next::Run
                });
            }
            self.convert();
        }
    }

    /// Moves the next entry of the current run to the converter.
    #[inline(never)]
    fn convert(&mut self) {
        let (Some(run), converter) = (&self.current, &mut self.converter) else {
            return;
        };
        let stored = Stored::at(&run.block, run.first_slot + self.taken);
        let ordinal = run.first_ordinal + u64::from(self.taken);
        let part = (run.still.as_deref()).map(|still| AckSet::of(stored.meta.messages, still));
        let now_ns = self.topic.engine.clock.now_ns();
        let decoded = converter.decoder.decode(stored, now_ns);
        converter.queue_failures();
        if let Some(entry) = decoded {
            self.key_check.check(&entry.meta, &entry.body, &self.topic);
            if !entry.chunks.is_empty() {
                if converter.chunked.len() == CHUNKED_MAX {
                    converter.chunked.pop_first();
                }
                let chunks = entry.chunks.clone();
                converter.chunked.insert(entry.meta.position, chunks);
            }
            let converted = Arc::new(Converted { entry, ordinal });
            let ready = Ready::Entry(converted, run.redeliveries, part);
            converter.ready.push_back(ready);
        } else {
            // The entry yields no delivery: it is a chunk before the last, or undecodable. The
            // application's permits are meant for messages that it receives, so give back those
            // that this entry has used.
            let messages = part.as_ref().map_or(stored.meta.messages, AckSet::left);
            self.handle.received(messages);
            self.handle.grant(messages);
        }
        self.taken += 1;
        self.drop_finished_run();
    }

    /// Removes what [`Next::Converted`] refers to.
    #[inline(never)]
    pub(super) fn take_converted(&mut self) -> Option<Delivery> {
        let is_entry = |ready: &mut Ready| matches!(ready, Ready::Entry(..));
        let Ready::Entry(converted, redeliveries, part) =
            self.converter.ready.pop_front_if(is_entry)?
        else {
            return None;
        };
        let messages = part
            .as_ref()
            .map_or(converted.entry.meta.messages, AckSet::left);
        count_received(&mut self.handle, &mut self.window, messages);
        let held = Held {
            number: self.handle.granter().received_total() as u32,
            missed: 0,
            loan: self.acker.lend(None),
            slot: 0,
            ordinal: converted.ordinal,
            converted: Some(converted),
            redeliveries,
        };
        Some(Delivery::new(held, part))
    }

    /// Removes and returns what [`Next::Failure`] refers to, if that is next.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn take_failure(&mut self) -> Result<(), RecvError> {
        match self.converter.ready.is_empty() {
            true => Ok(()),
            false => self.pop_failure().map_or(Ok(()), Err),
        }
    }

    #[inline(never)]
    fn pop_failure(&mut self) -> Option<RecvError> {
        // A seek has revoked the entry, although the reset has yet to arrive in the ring. Or the
        // consumer has stopped, and the entry is for the next one.
        if self.handle.is_reset_pending() || self.is_stopped() {
            return None;
        }
        let is_failure = |ready: &mut Ready| matches!(ready, Ready::Failure(..));
        let Ready::Failure(position, cause) = self.converter.ready.pop_front_if(is_failure)? else {
            return None;
        };
        Some(RecvError::undecodable(
            self.topic(),
            self.subscription(),
            position,
            cause,
        ))
    }

    /// Acknowledges everything through `delivery`, except for its messages in `unacked`.
    ///
    /// The entries of several producers interleave. If `delivery` lies within a chunked message, the
    /// ack leaves out its chunks, or a crash would lose that message. It also leaves out a batch that
    /// the application has only begun to receive.
    ///
    /// After a rewind, the shard knows only the order of the new deliveries, in which a delayed entry can
    /// precede this one. So the ack of a stale delivery leaves out such entries too.
    pub(in crate::consumer) fn send_cumulative(&self, delivery: &Delivery, unacked: &[u64]) {
        let (acker, position) = (&self.acker, delivery.position());
        let (consumer, mut bounds) = (acker.id(), self.converter.chunks_before(position));
        let open = self.open_batch().filter(|it| it.position() < position);
        bounds.extend(open.map(Held::position));
        bounds.sort_unstable();
        let granter = self.handle.granter();
        if granter.answered_rewinds() < acker.rewinds.requests()
            || granter.is_revoked(delivery.number())
        {
            bounds.insert(0, Position::default());
        } else if let Some(&first) = bounds.first() {
            let batch = open.filter(|it| it.position() == first);
            let whole = AckSet::full(batch.map_or(1, Held::batch_messages));
            acker.ack_part(first, whole.words().into(), true);
        } else {
            return match unacked {
                [] => acker.push_ack(Data::new(consumer, Settlement::AckCumulative(position))),
                _ => acker.ack_part(position, unacked.into(), true),
            };
        }
        bounds.push(position);
        for &bounds in bounds.array_windows() {
            let bounds = Box::new(bounds);
            acker.push_ack(Data::new(consumer, Settlement::AckBetween(bounds)));
        }
        acker.ack_part(position, unacked.into(), false);
    }
}
