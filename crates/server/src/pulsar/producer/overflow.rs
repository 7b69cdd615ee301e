//! Buffers the SENDs that arrive while a producer's ring is full.

use std::collections::VecDeque;
use std::ops::Range;

use pelton_shard::memory::Reservation;

use super::prepare::{Body, Prepared};

/// The limits of a block. A larger body gets a block of its own.
const BLOCK_SENDS_MAX: usize = 64;
const BLOCK_BYTES_MAX: usize = 16 << 10;

/// A queue of parsed SENDs. It holds no memory while it is empty.
///
/// Its blocks never grow, so a body is not moved while it waits.
#[derive(Default)]
pub(super) struct Overflow {
    /// None is empty.
    blocks: VecDeque<Block>,
    /// The SENDs in all blocks, and the sum of their costs.
    len: usize,
    cost: u64,
    reservation: Option<Reservation>,
}

struct Block {
    sends: VecDeque<Buffered>,
    bodies: Vec<u8>,
}

/// A SEND, and the place of its body in the block.
type Buffered = (Prepared, Range<usize>);

impl Overflow {
    /// Returns the memory that a SEND with a body of `bytes` takes here.
    pub(super) fn cost(bytes: usize) -> u64 {
        (size_of::<Buffered>() + bytes) as u64
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Takes the reservation for the next [`Overflow::push`].
    pub(super) fn add_reservation(&mut self, reservation: Reservation) {
        match &mut self.reservation {
            Some(held) => held.merge(reservation),
            none => *none = Some(reservation),
        }
    }

    pub(super) fn push(&mut self, send: &Prepared, body: &Body<'_>) {
        let bytes = body.len();
        let block = match self.blocks.back_mut() {
            Some(last) if last.has_room(bytes) => last,
            // Blocks start small, because a connection may have thousands of producers.
            _ => self.blocks.push_back_mut(Block::new(self.len, bytes)),
        };
        let start = block.bodies.len();
        body.append_to(&mut block.bodies);
        block.sends.push_back((*send, start..start + bytes));
        self.len += 1;
        self.cost += Overflow::cost(bytes);
    }

    /// Removes SENDs for as long as `accept` returns `true`, and returns their number.
    pub(super) fn pop_while(
        &mut self,
        mut accept: impl FnMut(&Prepared, &Body<'_>) -> bool,
    ) -> usize {
        let before = self.len;
        while let Some(block) = self.blocks.front_mut()
            && let Some((send, range)) = block.sends.front()
            && accept(send, &Body::new(&block.bodies[range.clone()]))
        {
            self.len -= 1;
            self.cost -= Overflow::cost(range.len());
            block.sends.pop_front();
            if block.sends.is_empty() {
                self.blocks.pop_front();
            }
        }
        if self.is_empty() {
            *self = Overflow::default();
        } else if let Some(reservation) = &mut self.reservation {
            reservation.resize(self.cost);
        }
        before - self.len
    }
}

impl Block {
    /// Creates a block for about `sends` SENDs, and at least one, with bodies of `bytes` each.
    fn new(sends: usize, bytes: usize) -> Block {
        let sends = sends.min(BLOCK_BYTES_MAX / bytes.max(1));
        let sends = sends.clamp(1, BLOCK_SENDS_MAX);
        Block {
            sends: VecDeque::with_capacity(sends),
            bodies: Vec::with_capacity(sends * bytes),
        }
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.sends.len() < self.sends.capacity()
            && bytes <= self.bodies.capacity() - self.bodies.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allocated(overflow: &Overflow) -> u64 {
        let bytes = |it: &Block| it.bodies.capacity() + it.sends.capacity() * size_of::<Buffered>();
        overflow.blocks.iter().map(bytes).sum::<usize>() as u64
    }

    #[test]
    fn sends_leave_once_and_in_order() {
        let mut random = fastrand::Rng::with_seed(1);
        let (mut overflow, mut expected) = (Overflow::default(), VecDeque::new());
        for messages in 0..5_000 {
            let bytes_max = [0, 100, 100, 100, 2 * BLOCK_BYTES_MAX][messages as usize / 7 % 5];
            let bytes = vec![random.u8(..); random.usize(..=bytes_max)];
            let send = Prepared {
                messages,
                ..Prepared::default()
            };
            overflow.push(&send, &Body::new(&bytes));
            expected.push_back((messages, bytes));
            let wanted = match messages {
                4_999 => expected.len(),
                _ if random.u8(..100) == 0 => random.usize(..=expected.len()),
                _ => 0,
            };
            let mut popped = Vec::new();
            let count = overflow.pop_while(|send, body| {
                let mut bytes = Vec::new();
                body.append_to(&mut bytes);
                popped.push((send.messages, bytes));
                popped.len() <= wanted
            });
            assert_eq!(count, wanted);
            assert!(popped.into_iter().take(count).eq(expected.drain(..count)));
            let cost = expected.iter().map(|it| Overflow::cost(it.1.len()));
            assert_eq!(overflow.cost, cost.sum::<u64>());
        }
        assert!(overflow.is_empty());
        assert_eq!(overflow.blocks.capacity(), 0);
    }

    #[test]
    fn equal_sends_allocate_at_most_twice_their_cost() {
        for bytes in [0, 100, BLOCK_BYTES_MAX + 1] {
            let mut overflow = Overflow::default();
            for _ in 0..200 {
                overflow.push(&Prepared::default(), &Body::new(vec![0; bytes]));
                assert!(allocated(&overflow) <= 2 * overflow.cost, "{bytes} B");
            }
        }
    }
}
