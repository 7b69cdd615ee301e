//! A connection's buffer for frames that are incomplete or not yet handled.

use pelton_shard::ShardHandle;
use pelton_shard::memory::{Borrower, Purpose, Reservation};
use pelton_wire::{Command, Split, peek_command, split};

use crate::pulsar::producer::Producers;
use crate::pulsar::transport::READ_BYTES;
use crate::registry::ProducerKey;

/// A larger frame is received into a buffer from the memory budget. None before CONNECTED is.
const UNRESERVED_FRAME_BYTES_MAX: usize = 65 << 10;

/// So much of a frame must have arrived before it gets a reservation. A declared length costs nothing.
const RESERVE_FROM_BYTES: usize = 32 << 10;

/// While others wait for a reservation, a frame has this long, plus the time that its bytes so far take
/// at 128 KiB a second.
const GRACE_NS: u64 = 10_000_000_000;
const BYTE_NS: u64 = 1_000_000_000 / (128 << 10);

#[derive(Default)]
pub(super) struct Input {
    bytes: Vec<u8>,
    /// Present while `bytes` is a reserved buffer.
    loan: Option<Box<Loan>>,
    /// For large frames of no open producer.
    borrower: Option<Borrower>,
}

struct Loan {
    reservation: Reservation,
    /// The buffer to use again afterwards.
    own: Vec<u8>,
    since_ns: u64,
}

impl Input {
    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns `true` if the memory budget has admitted the contents.
    pub(super) fn is_reserved(&self) -> bool {
        self.loan.is_some()
    }

    /// Returns the producer of the first frame, if that is a SEND.
    pub(super) fn first_sender(&self) -> Option<ProducerKey> {
        match peek_command(&self.bytes)? {
            Command::Send(send) => Some(ProducerKey(send.producer_id)),
            _ => None,
        }
    }

    pub(super) fn extend(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Takes out the contents, which must come back through [`Input::restore`].
    pub(super) fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.bytes)
    }

    /// Keeps what follows the first `consumed` of `bytes`.
    pub(super) fn restore(&mut self, mut bytes: Vec<u8>, consumed: usize) {
        let Some(loan) = self.loan.take_if(|_| consumed > 0) else {
            bytes.drain(..consumed);
            self.bytes = bytes;
            return;
        };
        self.bytes = loan.own;
        self.bytes.extend_from_slice(&bytes[consumed..]);
        loan.reservation.recycle(bytes);
    }

    /// Returns whether more of the first frame may be read. A large one needs a reservation, from the
    /// topic that it is for. After `false`, the connection is woken when it should try again.
    #[inline]
    pub(super) fn poll_room(
        &mut self,
        producers: &mut Producers,
        shard: &ShardHandle,
        now_ns: u64,
    ) -> bool {
        self.bytes.len() < RESERVE_FROM_BYTES
            || self.is_reserved()
            || self.poll_reservation(producers, shard, now_ns)
    }

    fn poll_reservation(
        &mut self,
        producers: &mut Producers,
        shard: &ShardHandle,
        now_ns: u64,
    ) -> bool {
        let frame_bytes = match split(&self.bytes, u32::MAX) {
            Ok(Split::Partial { bytes_needed }) if bytes_needed > UNRESERVED_FRAME_BYTES_MAX => {
                bytes_needed
            }
            _ => return true,
        };
        let waker = producers.waker().clone();
        let of_topic = match peek_command(&self.bytes) {
            Some(Command::Send(send)) => producers.borrower(&send),
            _ => None,
        };
        let borrower = of_topic.unwrap_or_else(|| {
            let new = || shard.borrower().expect("this code runs on the shard");
            self.borrower.get_or_insert_with(new)
        });
        // The read that completes the frame may bring the start of the next.
        let reserved = borrower.poll_buffer(frame_bytes + READ_BYTES, Purpose::Input, Some(&waker));
        let Some((mut buffer, reservation)) = reserved else {
            return false;
        };
        buffer.append(&mut self.bytes);
        self.loan = Some(Box::new(Loan {
            reservation,
            own: std::mem::replace(&mut self.bytes, buffer),
            since_ns: now_ns,
        }));
        true
    }

    /// Returns `true` if a reserved frame arrives too slowly to make others wait for it.
    pub(super) fn is_overdue(&self, now_ns: u64) -> bool {
        let allowed_ns = GRACE_NS + self.bytes.len() as u64 * BYTE_NS;
        let loan = self.loan.as_ref();
        loan.is_some_and(|it| now_ns > it.since_ns + allowed_ns)
    }

    /// Frees the buffer if it is empty, so that an idle connection has none.
    pub(super) fn shrink(&mut self) {
        if self.is_empty() {
            self.bytes = Vec::new();
        }
    }
}
