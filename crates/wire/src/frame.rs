//! Length-prefixed framing.
//!
//! ```text
//! [u32 BE frame bytes][u32 BE command bytes][command][content]      the first length counts neither
//!                                                                   itself nor what follows the frame
//! ```
//! Only SEND and MESSAGE have content: see [`crate::Entry`].

use crate::{Command, ProtocolError, entry::length};

/// Size of a length prefix.
const LENGTH_BYTES: usize = 4;

/// Allowance for the command and metadata beyond the maximum message size.
const OVERHEAD_BYTES_MAX: u32 = 10 << 10;

/// Default frame size limit before CONNECTED. Bounds the memory used by unauthenticated clients.
pub const PRELOGIN_FRAME_BYTES_MAX: u32 = 64 << 10;

/// Default message size limit, which clients assume if CONNECTED specifies none.
pub const MESSAGE_BYTES_MAX: u32 = 5 << 20;

/// Size limit of a frame without content, however small messages must be. A client can ack thousands of
/// messages in one, and repeats it after each refusal.
pub const COMMAND_FRAME_BYTES_MAX: u32 = frame_bytes_max(MESSAGE_BYTES_MAX);

/// The result of [`split`].
#[derive(Clone, Copy, Debug, PartialEq)]
#[expect(
    clippy::large_enum_variant,
    reason = "all of it borrows; a box would be an allocation for each frame"
)]
pub enum Split<'a> {
    /// The frame is incomplete. `bytes_needed` is within the limits but chosen by the peer, so grow
    /// buffers only as data arrives.
    Partial {
        /// Total bytes needed before calling [`split`] again.
        bytes_needed: usize,
    },
    /// A whole frame.
    Complete {
        /// The decoded frame.
        frame: Frame<'a>,
        /// The number of bytes consumed.
        bytes: usize,
    },
}

/// A frame borrowed from a receive buffer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Frame<'a> {
    /// The decoded command.
    pub command: Command<'a>,
    /// The bytes after the command.
    pub content: &'a [u8],
}

/// Returns the frame size limit for a message size limit. Before CONNECTED,
/// [`PRELOGIN_FRAME_BYTES_MAX`] applies instead.
#[must_use]
pub const fn frame_bytes_max(message_bytes_max: u32) -> u32 {
    message_bytes_max.saturating_add(OVERHEAD_BYTES_MAX)
}

/// Decodes the frame at the start of `received`. The result does not depend on how the stream was
/// segmented.
///
/// # Errors
/// If the frame is invalid. Lengths are checked without waiting for the rest of the frame.
pub fn split(received: &[u8], frame_bytes_max: u32) -> Result<Split<'_>, ProtocolError> {
    let Some((frame_bytes, rest)) = length(received) else {
        let bytes_needed = LENGTH_BYTES;
        return Ok(Split::Partial { bytes_needed });
    };
    if frame_bytes > frame_bytes_max {
        return Err(ProtocolError::TooLarge {
            frame_bytes,
            frame_bytes_max,
        });
    }
    let within = (frame_bytes as usize)
        .checked_sub(LENGTH_BYTES)
        .ok_or(ProtocolError::TooShort(frame_bytes))?;
    let Some((command_bytes, rest)) = length(rest) else {
        let bytes_needed = 2 * LENGTH_BYTES;
        return Ok(Split::Partial { bytes_needed });
    };
    if command_bytes as usize > within {
        return Err(ProtocolError::Length {
            part: "the command",
            claimed_bytes: command_bytes.into(),
            available_bytes: within,
        });
    }
    let bytes = LENGTH_BYTES + frame_bytes as usize;
    let Some(body) = rest.get(..within) else {
        let bytes_needed = bytes;
        return Ok(Split::Partial { bytes_needed });
    };
    let (command, content) = body.split_at(command_bytes as usize);
    let command = Command::decode(command)?;
    let frame = Frame { command, content };
    Ok(Split::Complete { frame, bytes })
}

/// Returns whether the first frame is known to have content, which its first eight bytes show.
#[must_use]
pub fn has_content(received: &[u8]) -> bool {
    length(received).is_some_and(|(frame_bytes, rest)| {
        let within = frame_bytes.saturating_sub(LENGTH_BYTES as u32);
        length(rest).is_some_and(|(command_bytes, _)| command_bytes < within)
    })
}

/// Decodes the command of the first frame, whose content may be incomplete. Returns `None` if the
/// command is incomplete or invalid.
#[must_use]
pub fn peek_command(received: &[u8]) -> Option<Command<'_>> {
    let (command_bytes, rest) = length(length(received)?.1)?;
    Command::decode(rest.get(..command_bytes as usize)?).ok()
}

/// Appends the frame of a command without content.
pub fn encode<'a>(command: impl Into<Command<'a>>, out: &mut Vec<u8>) {
    encode_before(command, 0, out);
}

/// Appends a frame without its content. The caller sends `content_bytes` after it, which allows a
/// vectored write without copying the entry.
///
/// # Panics
/// If the frame would have 4 GiB or more.
pub fn encode_before<'a>(command: impl Into<Command<'a>>, content_bytes: usize, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend([0; 2 * LENGTH_BYTES]);
    command.into().encode(out);
    let command_bytes = out.len() - start - 2 * LENGTH_BYTES;
    let frame_bytes = LENGTH_BYTES + command_bytes + content_bytes;
    let mut put = |at: usize, bytes: usize| {
        let bytes = u32::try_from(bytes).expect("a frame is smaller than 4 GiB");
        out[at..at + LENGTH_BYTES].copy_from_slice(&bytes.to_be_bytes());
    };
    put(start, frame_bytes);
    put(start + LENGTH_BYTES, command_bytes);
}
