//! Splits the bytes from a server into Pulsar frames.

use std::io::{self, ErrorKind, Read};

use pelton_wire::commands::Command;
use pelton_wire::{Split, frame_bytes_max, split};

/// The largest message that a test configures.
const MESSAGE_BYTES_MAX: u32 = 48 << 20;

#[derive(Debug, Default)]
pub(crate) struct FrameReader {
    input: Vec<u8>,
    /// The start of the first frame that has not been handled.
    offset: usize,
}

impl FrameReader {
    /// Reads once from `stream`. Returns `false` at its end.
    pub(crate) fn fill(&mut self, stream: &mut impl Read) -> io::Result<bool> {
        self.input.drain(..self.offset);
        self.offset = 0;
        let mut piece = [0; 64 << 10];
        loop {
            match stream.read(&mut piece) {
                Ok(read) => {
                    self.input.extend_from_slice(&piece[..read]);
                    return Ok(read > 0);
                }
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return Ok(false),
                // Closing an io_uring interrupts the thread that created it.
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the command and content of the next frame, if it is complete.
    pub(crate) fn next_frame(&mut self) -> Option<(Command<'_>, &[u8])> {
        let found = split(
            &self.input[self.offset..],
            frame_bytes_max(MESSAGE_BYTES_MAX),
        );
        let Split::Complete { frame, bytes } = found.expect("a valid frame") else {
            return None;
        };
        self.offset += bytes;
        Some((frame.command, frame.content))
    }

    pub(crate) fn unread_bytes(&self) -> usize {
        self.input.len() - self.offset
    }
}
