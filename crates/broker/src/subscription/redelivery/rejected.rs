//! The rejected messages of a batch whose other messages are retried.
//!
//! A consumer notes each rejected message while it holds the batch. If the whole batch is then given up, its
//! dead letter covers them. Otherwise they become a dead letter of their own, and the retry waits until that is
//! stored and they are acked. A copy that fails is not repeated, because a full dead-letter topic would then
//! stop the subscription. In that case, as after a restart, the messages come again with the others.

use pelton_ordered::OrderedMap;

use crate::api::AckSet;

/// The parts of a subscription, by the ordinals of their batches.
#[derive(Debug, Default)]
pub(super) struct RejectedParts {
    by_ordinal: OrderedMap<u64, RejectedPart>,
    bytes: u64,
}

impl RejectedParts {
    pub(super) fn is_empty(&self) -> bool {
        self.by_ordinal.is_empty()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn get(&self, ordinal: u64) -> Option<&RejectedPart> {
        self.by_ordinal.get(&ordinal)
    }

    /// The batch must not have a part.
    pub(super) fn insert(&mut self, ordinal: u64, part: RejectedPart) {
        self.bytes += part.bytes();
        self.by_ordinal.insert(ordinal, part);
    }

    pub(super) fn remove(&mut self, ordinal: u64) -> Option<RejectedPart> {
        let part = self.by_ordinal.remove(&ordinal)?;
        self.bytes -= part.bytes();
        Some(part)
    }
}

#[derive(Debug)]
pub(super) struct RejectedPart {
    batch_messages: u32,
    /// The messages that are not rejected.
    others: AckSet,
    /// The redelivery count and the attempts for the letter. Set when the batch returns.
    counts: Option<(u32, u32)>,
}

impl RejectedPart {
    pub(super) fn new(batch_messages: u32) -> RejectedPart {
        RejectedPart {
            batch_messages,
            others: AckSet::full(batch_messages),
            counts: None,
        }
    }

    /// Estimates its memory in a map whose nodes are half full.
    fn bytes(&self) -> u64 {
        2 * size_of::<(u64, RejectedPart)>() as u64 + u64::from(self.batch_messages / 8)
    }

    /// Adds a message, unless it is too late for the letter.
    pub(super) fn add(&mut self, index: u32) {
        if !self.is_leaving() {
            self.others.ack(index);
        }
    }

    pub(super) fn leave(&mut self, counts: (u32, u32)) {
        self.counts = Some(counts);
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.counts.is_some()
    }

    pub(super) fn counts(&self) -> Option<(u32, u32)> {
        self.counts
    }

    /// Returns the rejected messages among the `unacked` ones of the batch, which are all if that is absent.
    pub(super) fn unacked(&self, unacked: Option<&AckSet>) -> AckSet {
        let rejected = Vec::from_iter(self.others.words().iter().map(|word| !word));
        self.keep(&rejected, unacked).0
    }

    /// Returns the `unacked` messages that are not rejected, and the number of those that are.
    pub(super) fn remove_from(&self, unacked: Option<&AckSet>) -> (AckSet, u32) {
        self.keep(self.others.words(), unacked)
    }

    fn keep(&self, words: &[u64], unacked: Option<&AckSet>) -> (AckSet, u32) {
        let mut set = (unacked.cloned()).unwrap_or_else(|| AckSet::full(self.batch_messages));
        let removed = set.merge(words);
        (set, removed)
    }
}
