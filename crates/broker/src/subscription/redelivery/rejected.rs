//! The rejected messages of a batch whose other messages are retried.
//!
//! A consumer notes each rejected message while it holds the batch. If the whole batch is then given up, its
//! dead letter covers them. Otherwise they become a dead letter of their own, and the retry waits until that is
//! stored and they are acked. A copy that fails is not repeated, because a full dead-letter topic would then
//! stop the subscription. In that case, as after a restart, the messages come again with the others.

use crate::api::AckSet;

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
