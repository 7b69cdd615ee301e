//! A connection's output queues, in which replies overtake messages.
//!
//! Messages that fit in the client's TCP receive window can still be ahead of a reply, so a client
//! that wants prompt replies should limit `SO_RCVBUF`.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::mem;
use std::sync::Arc;

use pelton_codec::{Content, DecodeError, Stored, to_pulsar_within};
use pelton_metrics::Warning;
use pelton_shard::Warnings;
use pelton_shard::broker::storage::EntryBuf;
use pelton_wire::Command;

use super::batch::{BATCH_BYTES_MAX, Batch, Body};
use crate::registry::ConsumerKey;

/// Delivery to a connection pauses while this many bytes wait to be written.
pub(crate) const HIGH_WATER_BYTES: usize = 1 << 20;

/// Bodies of at least this size are written from the log's memory. Copying a smaller one costs less
/// than another slice in the vectored write.
const ZERO_COPY_BYTES_MIN: usize = 8 * 1024;

/// An upper bound on the bytes before the content of a MESSAGE that has no ack set.
const COMMAND_BYTES_MAX: usize = 128;

/// Slices per vectored write.
const SLICES_MAX: usize = 64;

/// Slices per batch: its bodies and the bytes around them.
const BATCH_SLICES_MAX: usize = 1 + 2 * (BATCH_BYTES_MAX / ZERO_COPY_BYTES_MIN);

/// A larger buffer is freed instead of reused.
const SPARE_BYTES_MAX: usize = 64 * 1024;

/// Where an [`Outbox`] is written.
pub(super) trait Sink {
    /// Prepares a write while batches of `batch_bytes` wait. Returns the offset below which batches
    /// other than the first may start in it.
    fn prepare(&mut self, batch_bytes: usize) -> io::Result<usize>;

    /// Writes a prefix of `slices`, and returns its length.
    fn send(&mut self, slices: &[IoSlice<'_>], ends_batch: bool) -> io::Result<usize>;
}

/// Encoded frames in two queues: replies, and the messages and notices of consumers.
///
/// Each queue keeps its order, and replies go before every batch that is not yet begun. No reply
/// has to follow messages: where a client must not get a message after a reply, as after a close or
/// a seek, the messages are [revoked](Outbox::revoke) first.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    replies: Vec<u8>,
    replies_written: usize,
    batches: VecDeque<Batch>,
    /// Bytes of the first batch that are written. While this is not 0, no reply is partly written.
    front_written: usize,
    /// Bytes of all batches that are not yet written.
    batch_bytes: usize,
    spare: Option<Batch>,
    /// The command of the frame being added, whose size decides which batch takes it.
    head: Vec<u8>,
    /// Its content, if that had to be converted.
    converted: Vec<u8>,
    /// The largest content that fits the client's frames.
    content_bytes_max: Option<usize>,
}

impl Outbox {
    /// Sets the size limit that the client was told.
    pub(crate) fn limit_messages(&mut self, bytes: u32) {
        let frame_bytes = pelton_wire::frame_bytes_max(bytes) as usize;
        self.content_bytes_max = Some(frame_bytes - COMMAND_BYTES_MAX);
    }

    /// Returns the number of bytes not yet written.
    pub(crate) fn len(&self) -> usize {
        self.batch_bytes + self.reply_bytes()
    }

    /// Returns the bytes of replies not yet written.
    pub(crate) fn reply_bytes(&self) -> usize {
        self.replies.len() - self.replies_written
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds a command that may overtake messages.
    pub(crate) fn push<'a>(&mut self, command: impl Into<Command<'a>>) {
        pelton_wire::encode(command, &mut self.replies);
    }

    /// Adds a command that keeps its place among a consumer's messages.
    pub(crate) fn push_notice<'a>(&mut self, key: ConsumerKey, command: impl Into<Command<'a>>) {
        if !self.batches.iter().any(|batch| batch.contains(key)) {
            return self.push(command);
        }
        self.head.clear();
        pelton_wire::encode(command, &mut self.head);
        self.append(key, 0, &[], None);
    }

    /// Adds a command with an entry as its content, unless that cannot be converted.
    pub(crate) fn push_entry<'a>(
        &mut self,
        key: ConsumerKey,
        command: impl Into<Command<'a>>,
        block: &Arc<EntryBuf>,
        slot: u32,
    ) -> Result<(), DecodeError> {
        let stored = Stored::at(block, slot);
        let (body, bytes_max) = (stored.body, self.content_bytes_max.unwrap_or(usize::MAX));
        let content = to_pulsar_within(stored, bytes_max, &mut self.converted, warn_of_origin)?;
        let converted = (content == Content::Converted).then(|| mem::take(&mut self.converted));
        let content = converted.as_deref().unwrap_or(body);
        self.head.clear();
        pelton_wire::encode_before(command, content.len(), &mut self.head);
        if converted.is_none() && body.len() >= ZERO_COPY_BYTES_MIN {
            self.append(key, body.len(), &[], Some((Arc::clone(block), slot)));
        } else {
            self.append(key, content.len(), content, None);
        }
        if let Some(spare) = converted.filter(|it| it.capacity() <= SPARE_BYTES_MAX) {
            self.converted = spare;
        }
        Ok(())
    }

    /// Drops a consumer's frames, except in a batch that is begun and so precedes every reply.
    pub(crate) fn revoke(&mut self, key: ConsumerKey) {
        let begun = usize::from(self.front_written > 0);
        for batch in self.batches.range_mut(begun..) {
            if batch.contains(key) {
                self.batch_bytes -= batch.len();
                batch.remove(key);
                self.batch_bytes += batch.len();
            }
        }
        self.batches.retain(|batch| batch.len() > 0);
    }

    /// Writes until the queues are empty or `sink` fails.
    ///
    /// Returns the sink's error, including `WouldBlock`, or `WriteZero`.
    pub(super) fn write_to(&mut self, sink: &mut impl Sink) -> io::Result<()> {
        while !self.is_empty() {
            let room = sink.prepare(self.batch_bytes)?;
            // Replies go first, or else right after the batch that is begun.
            let (replies, room) = match self.front_written {
                0 => (&self.replies[self.replies_written..], room),
                _ => (&[][..], if self.reply_bytes() == 0 { room } else { 0 }),
            };
            let mut slices = Slices::new(self.front_written);
            slices.push(replies);
            for batch in &self.batches {
                batch.for_each_slice(|bytes| slices.push(bytes));
                if slices.bytes >= room || slices.len + BATCH_SLICES_MAX > SLICES_MAX {
                    break;
                }
            }
            let written = sink.send(&slices.all[..slices.len], self.batch_bytes > 0)?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            let of_replies = written.min(replies.len());
            self.advance_replies(of_replies);
            self.advance_batches(written - of_replies);
        }
        Ok(())
    }

    /// Adds `head` and `content_bytes` of content, which is in `copied` or in `body`.
    #[inline]
    fn append(
        &mut self,
        key: ConsumerKey,
        content_bytes: usize,
        copied: &[u8],
        body: Option<Body>,
    ) {
        let bytes = self.head.len() + content_bytes;
        let is_begun = self.batches.len() == 1 && self.front_written > 0;
        let last = self.batches.back();
        if is_begun || last.is_none_or(|last| last.len() + bytes > BATCH_BYTES_MAX) {
            let is_busy = last.is_some() && body.is_none();
            let spare = self.spare.take();
            let batch = spare.or_else(|| is_busy.then(Batch::preallocated));
            self.batches.push_back(batch.unwrap_or_default());
        }
        if let Some(last) = self.batches.back_mut() {
            last.push(key, &self.head, copied, body);
            self.batch_bytes += bytes;
        }
    }

    fn advance_replies(&mut self, written: usize) {
        self.replies_written += written;
        // The queue may never become empty, and this moves no more bytes than were written.
        if self.replies_written >= self.reply_bytes() {
            self.replies.drain(..self.replies_written);
            self.replies_written = 0;
            if self.replies.is_empty() && self.replies.capacity() > SPARE_BYTES_MAX {
                self.replies = Vec::new();
            }
        }
    }

    fn advance_batches(&mut self, written: usize) {
        self.batch_bytes -= written;
        self.front_written += written;
        while let Some(mut batch) = self
            .batches
            .pop_front_if(|it| it.len() <= self.front_written)
        {
            self.front_written -= batch.len();
            if batch.capacity() <= SPARE_BYTES_MAX {
                batch.clear();
                self.spare = Some(batch);
            }
        }
    }
}

/// The slices of one vectored write.
struct Slices<'a> {
    all: [IoSlice<'a>; SLICES_MAX],
    len: usize,
    bytes: usize,
    /// Leading bytes to leave out, because they are written.
    skip: usize,
}

impl<'a> Slices<'a> {
    fn new(skip: usize) -> Slices<'a> {
        Slices {
            all: [IoSlice::new(&[]); SLICES_MAX],
            len: 0,
            bytes: 0,
            skip,
        }
    }

    fn push(&mut self, bytes: &'a [u8]) {
        if self.skip < bytes.len() {
            self.all[self.len] = IoSlice::new(&bytes[self.skip..]);
            self.len += 1;
            self.bytes += bytes.len() - self.skip;
        }
        self.skip = self.skip.saturating_sub(bytes.len());
    }
}

fn warn_of_origin(letter: Stored<'_>) {
    Warnings::of_process().count(Warning::OriginDropped);
    pelton_shard::log!(
        once_a_minute WARN,
        "origin_dropped",
        "dead letter {} is sent without the properties of its origin, because the client's frame cannot \
         hold them; raise --max-message-bytes",
        letter.meta.position
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use pelton_wire::commands::{Ping, ReachedEndOfTopic, Success};
    use pelton_wire::{Split, split};

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Frame {
        Reply(u64),
        /// A consumer and a serial number.
        Message(u64, u64),
        Notice(u64),
    }

    fn reply(out: &mut Outbox, request_id: u64) {
        out.push(Success {
            request_id,
            schema: None,
        });
    }

    fn message(out: &mut Outbox, consumer_id: u64, serial: u64, bytes: usize) {
        let command = pelton_wire::commands::Message {
            consumer_id,
            message_id: pelton_wire::MessageId::new(0, serial),
            ..Default::default()
        };
        out.head.clear();
        pelton_wire::encode_before(command, bytes, &mut out.head);
        out.append(ConsumerKey(consumer_id), bytes, &vec![0; bytes], None);
    }

    /// A sink with an open window that accepts `left` bytes.
    struct Slow<'a> {
        left: usize,
        wire: &'a mut Vec<u8>,
    }

    impl Sink for Slow<'_> {
        fn prepare(&mut self, _: usize) -> io::Result<usize> {
            Ok(usize::MAX)
        }

        fn send(&mut self, slices: &[IoSlice<'_>], _: bool) -> io::Result<usize> {
            let before = self.left;
            for slice in slices {
                let taken = slice.len().min(self.left);
                self.wire.extend_from_slice(&slice[..taken]);
                self.left -= taken;
            }
            Ok(before - self.left)
        }
    }

    fn write(out: &mut Outbox, left: usize, wire: &mut Vec<u8>) {
        let _ = out.write_to(&mut Slow { left, wire });
    }

    /// Returns each frame with its offset.
    fn frames(wire: &[u8]) -> Vec<(usize, Frame)> {
        let (mut at, mut frames) = (0, Vec::new());
        while let Split::Complete { frame, bytes } = split(&wire[at..], 1 << 20).unwrap() {
            let frame = match frame.command {
                Command::Success(it) => Frame::Reply(it.request_id),
                Command::Message(it) => Frame::Message(it.consumer_id, it.message_id.entry_id),
                Command::ReachedEndOfTopic(it) => Frame::Notice(it.consumer_id),
                other => panic!("{other:?}"),
            };
            frames.push((at, frame));
            at += bytes;
        }
        assert_eq!(at, wire.len());
        frames
    }

    #[test]
    fn written_replies_are_freed_while_the_reader_lags() {
        let mut out = Outbox::default();
        out.push(Ping {});
        let frame = out.len();
        for _ in 0..1_000 {
            out.push(Ping {});
            write(&mut out, frame, &mut Vec::new());
        }
        assert!(out.replies.len() <= 2 * frame, "{}", out.replies.len());
    }

    #[test]
    fn a_notice_follows_only_the_messages_of_its_consumer() {
        let (mut out, mut wire) = (Outbox::default(), Vec::new());
        message(&mut out, 1, 0, 10);
        for consumer_id in [1, 2] {
            out.push_notice(ConsumerKey(consumer_id), ReachedEndOfTopic { consumer_id });
        }
        write(&mut out, usize::MAX, &mut wire);
        let order = Vec::from_iter(frames(&wire).into_iter().map(|(_, frame)| frame));
        let expected = [Frame::Notice(2), Frame::Message(1, 0), Frame::Notice(1)];
        assert_eq!(order, expected);
    }

    #[test]
    fn replies_overtake_and_revoke_under_any_short_writes() {
        for seed in 0..50 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (mut out, mut wire) = (Outbox::default(), Vec::new());
            // Each reply's offset when it was added, and the consumer that it closes.
            let (mut replies, mut serials, mut open) = (Vec::new(), Vec::new(), [0, 1]);
            for _ in 0..400 {
                let (index, size) = (random.usize(..2), 1 << random.u32(..16));
                match random.u32(..20) {
                    0..12 => {
                        serials.push(open[index]);
                        message(&mut out, open[index], serials.len() as u64 - 1, size);
                    }
                    12..17 => write(&mut out, size * 3, &mut wire),
                    choice => {
                        let closed = (choice == 17).then_some(open[index]);
                        if let Some(consumer) = closed {
                            out.revoke(ConsumerKey(consumer));
                            open[index] += 2;
                        }
                        reply(&mut out, replies.len() as u64);
                        replies.push((wire.len(), closed));
                    }
                }
            }
            let total = wire.len() + out.len();
            write(&mut out, usize::MAX, &mut wire);
            assert_eq!(wire.len(), total, "seed {seed}");
            let (mut closed, mut next_reply, mut next_serial) = (Vec::new(), 0, 0);
            for (at, frame) in frames(&wire) {
                match frame {
                    Frame::Reply(id) => {
                        let (added_at, closes) = replies[id as usize];
                        assert!(id == next_reply && at - added_at < 64 << 10, "seed {seed}");
                        closed.extend(closes);
                        next_reply += 1;
                    }
                    Frame::Message(consumer, serial) => {
                        let skipped = &serials[next_serial..serial as usize];
                        assert!(!skipped.iter().any(|it| open.contains(it)), "seed {seed}");
                        assert!(!closed.contains(&consumer), "seed {seed}");
                        next_serial = serial as usize + 1;
                    }
                    Frame::Notice(_) => unreachable!(),
                }
            }
            assert_eq!(next_reply as usize, replies.len());
            assert!(!serials[next_serial..].iter().any(|it| open.contains(it)));
        }
    }
}
