//! Buffers the SENDs that arrive while a producer's ring is full.

use pelton_shard::memory::Lease;
use pelton_wire::commands::{Command, Send};
use pelton_wire::{Split, encode_before, split};

/// A queue of encoded SEND frames. It holds no memory while it is empty.
#[derive(Default)]
pub(super) struct Overflow {
    frames: Vec<u8>,
    consumed: usize,
    lease: Option<Lease>,
}

impl Overflow {
    pub(super) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Takes the lease for the next [`Overflow::push`].
    pub(super) fn add_lease(&mut self, lease: Lease) {
        match &mut self.lease {
            Some(held) => held.merge(lease),
            none => *none = Some(lease),
        }
    }

    pub(super) fn push(&mut self, send: Send<'_>, content: &[u8]) {
        encode_before(send, content.len(), &mut self.frames);
        self.frames.extend_from_slice(content);
    }

    /// Removes SENDs for as long as `accept` returns `true`, and returns their number.
    pub(super) fn pop_while(&mut self, mut accept: impl FnMut(&Send<'_>, &[u8]) -> bool) -> usize {
        let mut count = 0;
        while let Ok(Split::Complete { frame, bytes }) =
            split(&self.frames[self.consumed..], u32::MAX)
            && let Command::Send(send) = frame.command
            && accept(&send, frame.content)
        {
            self.consumed += bytes;
            count += 1;
        }
        if let Some(lease) = &mut self.lease {
            lease.resize((self.frames.len() - self.consumed) as u64);
        }
        if self.consumed == self.frames.len() {
            *self = Overflow::default();
        } else if self.consumed > self.frames.len() / 2 {
            self.frames.drain(..std::mem::take(&mut self.consumed));
            self.frames.shrink_to(2 * self.frames.len());
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sends_leave_once_and_in_order() {
        let mut overflow = Overflow::default();
        for byte in 0..4 {
            overflow.push(Send::default(), &[byte]);
        }
        for byte in 0..4 {
            assert_eq!(overflow.pop_while(|_, content| content == [byte]), 1);
        }
        assert_eq!(overflow.frames.capacity(), 0);
    }
}
