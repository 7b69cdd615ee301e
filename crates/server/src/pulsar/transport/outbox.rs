//! A connection's output queue.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Write};
use std::sync::Arc;

use pelton_shard::broker::Properties;
use pelton_shard::broker::storage::EntryBuf;
use pelton_wire::{Command, Entry, KeyValue, MessageMetadata, Values, encode_entry_before};

/// Delivery to a connection pauses while this many bytes wait to be written.
pub(crate) const HIGH_WATER_BYTES: usize = 1 << 20;

/// Bodies of at least this size are written from the log's memory. Copying a smaller one costs less
/// than another slice in the vectored write.
const ZERO_COPY_BYTES_MIN: usize = 8 * 1024;

/// Slices per vectored write.
const SLICES_MAX: usize = 64;

/// A larger buffer is freed instead of reused.
const SPARE_BYTES_MAX: usize = 64 * 1024;

/// Encoded frames, written in the order in which they were pushed.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    pieces: VecDeque<Piece>,
    /// Bytes of the first piece that are written.
    front_written: usize,
    /// Bytes not yet written.
    bytes: usize,
    /// Bytes of commands without content, less all that was written since.
    response_bytes: usize,
    spare: Vec<u8>,
}

#[derive(Debug)]
enum Piece {
    Bytes(Vec<u8>),
    /// A body in the memory of the log.
    Body(Arc<EntryBuf>, u32),
}

impl Piece {
    fn bytes(&self) -> &[u8] {
        match self {
            Piece::Bytes(bytes) => bytes,
            Piece::Body(block, slot) => block.body(*slot),
        }
    }
}

impl Outbox {
    /// Returns the number of bytes not yet written.
    pub(crate) fn len(&self) -> usize {
        self.bytes
    }

    /// Returns how far responses are ahead of the client's reads. Messages are bounded separately.
    pub(crate) fn response_bytes(&self) -> usize {
        self.response_bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Adds a command without content.
    pub(crate) fn push<'a>(&mut self, command: impl Into<Command<'a>>) {
        let before = self.bytes;
        self.append(|out| pelton_wire::encode(command, out));
        self.response_bytes += self.bytes - before;
    }

    /// Adds a command with an entry's body as its content.
    pub(crate) fn push_entry<'a>(
        &mut self,
        command: impl Into<Command<'a>>,
        block: &Arc<EntryBuf>,
        slot: u32,
    ) {
        let body = block.body(slot);
        if block.meta(slot).properties_bytes > 0
            && let Some(content) = dead_letter(body, block.properties(slot))
        {
            return self.append(|out| {
                pelton_wire::encode_before(command, content.len(), out);
                out.extend_from_slice(&content);
            });
        }
        let is_zero_copy = body.len() >= ZERO_COPY_BYTES_MIN;
        self.append(|out| {
            pelton_wire::encode_before(command, body.len(), out);
            if !is_zero_copy {
                out.extend_from_slice(body);
            }
        });
        if is_zero_copy {
            self.bytes += body.len();
            self.pieces.push_back(Piece::Body(Arc::clone(block), slot));
        }
    }

    /// Writes until the queue is empty or `stream` fails.
    ///
    /// Returns the stream's error, including `WouldBlock`, or `WriteZero`.
    pub(crate) fn write_to(&mut self, stream: &mut impl Write) -> io::Result<()> {
        while self.bytes > 0 {
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let mut used = 0;
            let mut skip = self.front_written;
            for (slice, piece) in slices.iter_mut().zip(&self.pieces) {
                *slice = IoSlice::new(&piece.bytes()[skip..]);
                skip = 0;
                used += 1;
            }
            let written = stream.write_vectored(&slices[..used])?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.advance(written);
        }
        Ok(())
    }

    fn append(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        // A piece is freed once fully written, which may never happen if it keeps growing.
        let is_partly_written = self.pieces.len() == 1 && self.front_written > 0;
        if is_partly_written || !matches!(self.pieces.back(), Some(Piece::Bytes(_))) {
            let buffer = std::mem::take(&mut self.spare);
            self.pieces.push_back(Piece::Bytes(buffer));
        }
        let Some(Piece::Bytes(buffer)) = self.pieces.back_mut() else {
            return;
        };
        let before = buffer.len();
        write(buffer);
        self.bytes += buffer.len() - before;
    }

    fn advance(&mut self, written: usize) {
        self.bytes -= written;
        self.response_bytes = self.response_bytes.saturating_sub(written);
        self.front_written += written;
        while let Some(front) = self.pieces.front() {
            let bytes = front.bytes().len();
            if self.front_written < bytes {
                return;
            }
            self.front_written -= bytes;
            if let Some(Piece::Bytes(mut buffer)) = self.pieces.pop_front()
                && buffer.capacity() <= SPARE_BYTES_MAX
            {
                buffer.clear();
                self.spare = buffer;
            }
        }
    }
}

/// Re-encodes a dead letter with the engine's annotations as properties, replacing any of the same
/// name. Returns `None` for other entries, or if the result would be too large.
#[cold]
fn dead_letter(body: &[u8], annotations: &[u8]) -> Option<Vec<u8>> {
    Properties::of(annotations).get("PELTON_REASON")?;
    let entry = Entry::decode_trusted(body).ok()?;
    let mut properties: Vec<KeyValue<'_>> = entry.metadata.properties.into_iter().collect();
    for (key, value) in Properties::of(annotations) {
        let (key, value) = (key.as_bytes(), value.as_bytes());
        properties.retain(|earlier| earlier.key != key);
        properties.push(KeyValue { key, value });
    }
    let metadata = MessageMetadata {
        properties: Values::new(&properties),
        ..entry.metadata
    };
    let mut content = Vec::new();
    encode_entry_before(&metadata, entry.payload, &mut content);
    content.extend_from_slice(entry.payload);
    (content.len() <= pelton_wire::MESSAGE_BYTES_MAX as usize).then_some(content)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pelton_wire::commands::{Ping, Pong};

    /// A writer that accepts `step` bytes per call.
    struct Slow {
        step: usize,
        got: Vec<u8>,
    }

    impl Write for Slow {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let taken = bytes.len().min(self.step);
            self.got.extend_from_slice(&bytes[..taken]);
            Ok(taken)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn written_buffers_are_freed_while_the_reader_lags() {
        let mut out = Outbox::default();
        out.push(Ping {});
        let frame = out.len();
        for _ in 0..1_000 {
            out.push(Ping {});
            out.advance(frame);
        }
        let kept: usize = out.pieces.iter().map(|piece| piece.bytes().len()).sum();
        assert!(kept <= 2 * frame, "{kept} bytes");
    }

    #[test]
    fn short_writes_keep_the_byte_order() {
        let mut expected = Vec::new();
        pelton_wire::encode(Ping {}, &mut expected);
        pelton_wire::encode(Pong {}, &mut expected);
        for step in 1..=expected.len() {
            let mut out = Outbox::default();
            out.push(Ping {});
            out.push(Pong {});
            assert_eq!(out.len(), expected.len());
            let mut slow = Slow {
                step,
                got: Vec::new(),
            };
            out.write_to(&mut slow).unwrap();
            assert!(out.is_empty() && slow.got == expected, "step {step}");
        }
    }
}
