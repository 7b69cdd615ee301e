//! Sends many messages in one call, each as an entry of its own.

use super::{Producer, Receipt};
use crate::error::SendError;
use crate::message::{Message, frame_in_place, framed_bytes};

/// Queued entries become visible in groups of this size, so that a shard that is awake can start on a long burst
/// before it ends.
const QUEUED_ENTRIES: usize = 32;

/// The most payloads that are appended together.
const RUN_ENTRIES: usize = 32;

/// The largest entry of a run. If the tail refuses a run, the queue takes all of it whatever the memory limit says.
const RUN_ENTRY_BYTES: usize = 1 << 10;

impl Producer {
    /// Sends each message as its own entry until the queue is full, without blocking.
    ///
    /// This is cheaper than repeated sends, because the messages that the iterator's `size_hint` promises share
    /// their checks, a reading of the clock and a wake-up. Messages that do not
    /// fit, or exceed a full queue's worth, stay in the iterator. Returns the number sent and the receipt of the last one.
    ///
    /// The shard may see no message before the call returns, so the iterator should not block. Payloads are
    /// gathered without a copy, so the items must be references or [`Message`]s.
    ///
    /// The call checks the memory limit before it knows the size of the first message. That message
    /// is therefore accepted even if it is larger than the room that is left.
    ///
    /// # Errors
    /// Stops at the first message that cannot be sent. Earlier messages stay queued, and
    /// [`Producer::sent`] counts them.
    pub fn try_send_each<'m, M: Into<Message<'m>>>(
        &mut self,
        messages: &mut impl Iterator<Item = M>,
    ) -> Result<(usize, Option<Receipt>), SendError> {
        // A message cannot be put back into the iterator, so room is checked before each is taken,
        // when its size is not known yet. Once taken, it is sent whatever its size.
        let mut burst = Burst {
            has_room: self.has_room()? && self.handle.poll_memory(None),
            bytes_max: self.topic.entry_limit.bytes.min(RUN_ENTRY_BYTES),
            producer: self,
            run: [&[]; RUN_ENTRIES],
            gathered: 0,
            appended: 0,
            queued: 0,
            last: None,
        };
        // The entries that the present run may have.
        let mut most = 0;
        while burst.has_room
            && let Some(message) = messages.next()
        {
            let message = message.into();
            if !burst.can_gather(&message) {
                burst.send_run();
                burst.send_one(&message)?;
                continue;
            }
            if burst.gathered == 0 {
                // An iterator that promises no further message may block, and must not hold this one back.
                most = burst
                    .room_for_run()
                    .min(messages.size_hint().0.saturating_add(1));
                if most <= 1 {
                    burst.send_one(&message)?;
                    continue;
                }
            }
            burst.run[burst.gathered] = message.payload;
            burst.gathered += 1;
            if burst.gathered == most {
                burst.send_run();
            }
        }
        burst.send_run();
        let (count, queued, last) = (
            burst.appended + burst.queued,
            burst.queued,
            burst.last.take(),
        );
        drop(burst);
        Ok((count, last.or_else(|| (queued > 0).then(|| self.receipt()))))
    }
}

/// The state of one call. It finishes on drop, so that a panic of the iterator loses no message.
struct Burst<'p, 'm> {
    producer: &'p mut Producer,
    /// The first `gathered` of these are payloads that have left the iterator, and are not sent yet.
    run: [&'m [u8]; RUN_ENTRIES],
    gathered: usize,
    bytes_max: usize,
    appended: usize,
    queued: usize,
    /// The receipt of the last message if that was appended, and `None` if it was queued.
    last: Option<Receipt>,
    has_room: bool,
}

impl Burst<'_, '_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn can_gather(&self, message: &Message<'_>) -> bool {
        message.is_bare() && framed_bytes(None, message.payload.len()) <= self.bytes_max
    }

    /// Returns the most entries of the next run. The queue is empty if that is not 0, so it can take all of them.
    #[inline]
    fn room_for_run(&mut self) -> usize {
        let handle = &mut self.producer.handle;
        match handle.can_append() {
            true => (handle.capacity() - self.appended).min(RUN_ENTRIES),
            false => 0,
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn send_run(&mut self) {
        if self.gathered > 0 {
            self.send_gathered();
        }
    }

    #[inline(never)]
    fn send_gathered(&mut self) {
        let (run, producer) = (
            &self.run[..std::mem::take(&mut self.gathered)],
            &mut *self.producer,
        );
        // The iterator has run since the last check, and may have begun a request that the run has to follow.
        let appendable = if producer.handle.can_append() {
            run
        } else {
            &[]
        };
        let (count, last) = producer.handle.append_run(
            (appendable, framed_bytes(None, 0)),
            &producer.clock,
            #[cfg_attr(not(debug_assertions), inline(always))]
            |payload, body| frame_in_place(body, None).copy_from_slice(payload),
        );
        let (refused, receipt) = (
            count..run.len(),
            last.map(|it| producer.receipt_of_append(it)),
        );
        self.count_appended(count, receipt);
        for index in refused {
            self.queue(&Message::new(self.run[index]));
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn send_one(&mut self, message: &Message<'_>) -> Result<(), SendError> {
        self.producer.check_message(message)?;
        match self.producer.append(message) {
            None => self.queue(message),
            receipt => self.count_appended(1, receipt),
        }
        Ok(())
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn count_appended(&mut self, count: usize, last: Option<Receipt>) {
        (self.appended, self.last) = (self.appended + count, last);
        // An append uses no slot of the queue, so an endless iterator might never run out of room.
        // Stop after as many appends as the queue could hold.
        self.has_room = self.appended < self.producer.handle.capacity();
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn queue(&mut self, message: &Message<'_>) {
        self.producer
            .handle
            .reserve_admitted(message.framed_bytes());
        self.producer.push_one(message);
        (self.queued, self.last) = (self.queued + 1, None);
        let handle = &mut self.producer.handle;
        if self.queued.is_multiple_of(QUEUED_ENTRIES) {
            handle.publish();
        }
        // The memory budget needs another check only if a message has drawn on it.
        self.has_room = handle.has_room() && (!handle.has_reserved() || handle.poll_memory(None));
    }
}

impl Drop for Burst<'_, '_> {
    fn drop(&mut self) {
        self.send_run();
        if self.queued > 0 {
            self.producer.handle.notify();
        }
    }
}
