//! Pending receipts, in append order.
//!
//! Consecutive entries of one producer in the same commit share a receipt, so a saturated producer
//! costs one effect per turn.

use std::collections::VecDeque;

use pelton_storage::{Durability, Position, Ticket};

use crate::api::{Effect, Outcome, ProducerId, Receipts};

#[derive(Debug, Default)]
pub(crate) struct ReceiptQueue {
    /// The open run of receipts that need no commit.
    ready: Option<Pending>,
    written: VecDeque<Pending>,
    synced: VecDeque<Pending>,
}

#[derive(Debug)]
struct Pending {
    ticket: Ticket,
    receipts: Receipts,
}

/// One appended entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Append {
    pub(crate) producer: ProducerId,
    pub(crate) sequence: u64,
    pub(crate) position: Position,
    pub(crate) ticket: Ticket,
}

impl ReceiptQueue {
    /// Queues the receipt for an appended entry.
    #[inline(always)]
    pub(crate) fn push(
        &mut self,
        durability: Durability,
        append: Append,
        effects: &mut VecDeque<Effect>,
    ) {
        // Only stored topics issue tickets. On the others it is a constant here, so this test is free.
        let queue = match (append.ticket, durability) {
            (Ticket(0), Durability::NonPersistent) => {
                let (producer, sequence) = (append.producer, append.sequence);
                return self.push_unstored(producer, sequence, Outcome::Unstored, effects);
            }
            (Ticket(0), _) => {
                if (self.ready.as_mut()).is_none_or(|pending| !pending.join(&append)) {
                    self.flush_ready(effects);
                    self.ready = Some(Pending::new(&append));
                }
                return;
            }
            (_, Durability::Written) => &mut self.written,
            _ => &mut self.synced,
        };
        // A receipt never waits for a later commit than its own.
        if queue
            .back_mut()
            .is_none_or(|pending| pending.ticket != append.ticket || !pending.join(&append))
        {
            queue.push_back(Pending::new(&append));
        }
    }

    /// Queues the receipt for a duplicate. It follows the original's receipt, so it implies the
    /// same durability. An original that its producer has appended to a tail has no receipt here, and is
    /// covered by `ticket` instead.
    pub(crate) fn push_duplicate(
        &mut self,
        (durability, ticket): (Durability, Ticket),
        producer: ProducerId,
        sequence: u64,
        outcome: Outcome,
        effects: &mut VecDeque<Effect>,
    ) {
        let queue = match durability {
            Durability::NonPersistent | Durability::Memory => {
                return self.push_unstored(producer, sequence, outcome, effects);
            }
            Durability::Written => &mut self.written,
            Durability::Synced => &mut self.synced,
        };
        queue.push_back(Pending {
            ticket,
            receipts: Receipts {
                producer,
                first_sequence: sequence,
                count: 1,
                outcome,
            },
        });
    }

    /// Queues a receipt that has no position and needs no commit.
    pub(crate) fn push_unstored(
        &mut self,
        producer: ProducerId,
        sequence: u64,
        outcome: Outcome,
        effects: &mut VecDeque<Effect>,
    ) {
        if let Some(Pending { receipts, .. }) = &mut self.ready
            && receipts.producer == producer
            && receipts.outcome == outcome
            && receipts.first_sequence + u64::from(receipts.count) == sequence
        {
            receipts.count += 1;
            return;
        }
        self.flush_ready(effects);
        self.ready = Some(Pending {
            ticket: Ticket(0),
            receipts: Receipts {
                producer,
                first_sequence: sequence,
                count: 1,
                outcome,
            },
        });
    }

    /// Emits the open run.
    #[inline(always)]
    fn flush_ready(&mut self, effects: &mut VecDeque<Effect>) {
        if let Some(receipts) = self.take_ready() {
            effects.push_back(Effect::Receipts(receipts));
        }
    }

    #[inline(always)]
    pub(crate) fn take_ready(&mut self) -> Option<Receipts> {
        // `Option::take` would copy the receipts in every turn, even without any.
        self.ready.take_if(|_| true).map(|pending| pending.receipts)
    }

    /// Emits the receipts whose commits are durable.
    #[inline(always)]
    pub(crate) fn release(
        &mut self,
        done_through: impl Fn(Durability) -> Ticket,
        effects: &mut VecDeque<Effect>,
    ) {
        if self.written.len() | self.synced.len() != 0 {
            self.release_pending(done_through, effects);
        }
    }

    #[inline(never)]
    fn release_pending(
        &mut self,
        done_through: impl Fn(Durability) -> Ticket,
        effects: &mut VecDeque<Effect>,
    ) {
        let queues = [
            (Durability::Written, &mut self.written),
            (Durability::Synced, &mut self.synced),
        ];
        for (durability, queue) in queues {
            let through = done_through(durability);
            while queue
                .front()
                .is_some_and(|pending| pending.ticket <= through)
            {
                let pending = queue.pop_front().expect("queue is not empty");
                effects.push_back(Effect::Receipts(pending.receipts));
            }
        }
    }

    /// Reports an unknown outcome for every pending receipt, after the log has failed.
    pub(crate) fn fail(&mut self, effects: &mut VecDeque<Effect>) {
        for pending in self.written.drain(..).chain(self.synced.drain(..)) {
            let outcome = Outcome::Unknown;
            effects.push_back(Effect::Receipts(Receipts {
                outcome,
                ..pending.receipts
            }));
        }
    }

    pub(crate) fn has_ready(&self) -> bool {
        self.ready.is_some()
    }

    /// Returns whether a producer at one of these ports waits for a commit.
    pub(crate) fn has_pending_for(&self, producers: &[u32]) -> bool {
        let mut pending = self.written.iter().chain(&self.synced);
        pending.any(|pending| producers.contains(&pending.receipts.producer.slot))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ready.is_none() && self.written.is_empty() && self.synced.is_empty()
    }
}

impl Pending {
    fn new(append: &Append) -> Self {
        let receipts = Receipts {
            producer: append.producer,
            first_sequence: append.sequence,
            count: 1,
            outcome: Outcome::Stored(append.position),
        };
        Self {
            ticket: append.ticket,
            receipts,
        }
    }

    #[inline(always)]
    fn join(&mut self, append: &Append) -> bool {
        let run = &mut self.receipts;
        let Outcome::Stored(first) = run.outcome else {
            return false;
        };
        let continues = run.producer == append.producer
            && run.first_sequence.wrapping_add(run.count.into()) == append.sequence
            && append.position.is_behind(first, run.count.into());
        if continues {
            // A run has only the entries of one turn or one commit.
            run.count = run.count.wrapping_add(1);
        }
        continues
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_does_not_wait_for_a_later_commit_of_its_turn() {
        let (mut queue, mut effects) = (ReceiptQueue::default(), VecDeque::new());
        for (sequence, ticket) in [(0, 1), (1, 1), (2, 2)] {
            let append = Append {
                producer: ProducerId { slot: 0, serial: 1 },
                sequence,
                position: Position {
                    ledger: 1,
                    entry: sequence,
                },
                ticket: Ticket(ticket),
            };
            queue.push(Durability::Synced, append, &mut effects);
        }
        queue.release(|_| Ticket(1), &mut effects);
        let Some(Effect::Receipts(receipts)) = effects.pop_front() else {
            panic!("the first commit is done")
        };
        assert_eq!((receipts.first_sequence, receipts.count), (0, 2));
        assert!(effects.is_empty() && !queue.is_empty());
    }
}
