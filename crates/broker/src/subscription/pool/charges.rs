//! The rate tokens that a pool's entries were charged, until they have started or are refunded.

use std::collections::VecDeque;
use std::ops::Range;

use pelton_flow::{Allowance, Bytes, Messages, Refund};

use crate::selector::Selector;

/// How many runs are kept beyond one for each held message. Acks do not remove a run, so those of
/// finished entries can follow that of an entry which is still held.
const SPARE_RUNS: u64 = 64;

/// The part of an entry that no worker has started.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Unstarted {
    /// All that was offered.
    Whole(Messages, Bytes),
    /// Some messages of a batch. Its bytes, and a token for the entry as a whole, stay spent.
    Part(Messages),
}

impl Unstarted {
    /// Returns the tokens to the key of a held entry, if its pool has a rate by key.
    pub(crate) fn refund_key(self, ordinal: u64, selector: &mut Selector, now_ns: u64) {
        let tokens = match self {
            Unstarted::Whole(messages, bytes) => [messages.0, bytes.0],
            Unstarted::Part(messages) => [messages.0, 0],
        };
        if let Some(pool) = selector.keyed_pool_mut() {
            pool.queues.refund(ordinal, tokens, now_ns);
        }
    }
}

/// The latest runs that were offered under a rate limit, oldest first.
#[derive(Debug, Default)]
pub(super) struct Charges(VecDeque<Charge>);

#[derive(Debug)]
struct Charge {
    ordinals: Range<u64>,
    at_ns: u64,
    /// A subscription that has caught up can be exempt from its limits.
    is_free: bool,
    /// Whether a batch costs one token, and not one for each message.
    per_entry: bool,
}

impl Charges {
    /// Records a run that `allowance` has paid for. The pool holds this many `messages` with it.
    pub(super) fn add(
        &mut self,
        ordinals: Range<u64>,
        allowance: &Allowance,
        messages: u64,
        now_ns: u64,
    ) {
        while self.0.len() as u64 >= messages + SPARE_RUNS {
            self.0.pop_front();
        }
        self.0.push_back(Charge {
            ordinals,
            at_ns: now_ns,
            is_free: allowance.is_free(),
            per_entry: allowance.is_per_entry(),
        });
    }

    /// Returns the refund for the last offer of an entry, if that was charged.
    pub(super) fn take(&mut self, ordinal: u64, unstarted: Unstarted) -> Option<Refund> {
        let index = (self.0.iter()).rposition(|it| it.ordinals.contains(&ordinal))?;
        let charge = &mut self.0[index];
        let tokens = match unstarted {
            _ if charge.is_free => None,
            Unstarted::Whole(_, bytes) if charge.per_entry => Some([1, bytes.0]),
            Unstarted::Whole(messages, bytes) => Some([messages.0, bytes.0]),
            Unstarted::Part(_) if charge.per_entry => None,
            Unstarted::Part(messages) => Some([messages.0, 0]),
        };
        let charged_ns = charge.at_ns;
        // Otherwise a series of cancellations would push out the runs that are still on offer.
        charge.ordinals.start += u64::from(charge.ordinals.start == ordinal);
        if charge.ordinals.is_empty() {
            self.0.remove(index);
        }
        tokens.map(|tokens| Refund { tokens, charged_ns })
    }
}
