//! Warns of the batches of Pulsar clients that break the order of a KeyShared subscription. The library
//! refuses to send such batches.

use crate::context::TopicContext;
use crate::port::EntryMeta;
use crate::{Messages, SubscriptionKind};

/// A check reads every key of a batch, so only this many are checked.
const BATCHES: u32 = 100;

/// Looks for mixed keys in the first batches of a consumer.
#[derive(Debug)]
pub(in crate::consumer) struct KeyCheck {
    batches_left: u32,
}

impl KeyCheck {
    pub(in crate::consumer) fn new(kind: SubscriptionKind) -> KeyCheck {
        let is_by_key = kind == SubscriptionKind::KeyShared;
        KeyCheck {
            batches_left: if is_by_key { BATCHES } else { 0 },
        }
    }

    #[inline(never)]
    pub(in crate::consumer) fn check(
        &mut self,
        meta: &EntryMeta,
        body: &[u8],
        topic: &TopicContext,
    ) {
        if self.batches_left > 0 && meta.messages > 1 && self.has_mixed_keys(body) {
            pelton_shard::warning!(
                topic.warnings(),
                MixedKeys,
                "a KeyShared subscription of {:?} received a batch of mixed keys, which can put \
                 one key on two consumers",
                topic.name
            );
        }
    }

    /// Returns `true` at most once.
    #[cold]
    fn has_mixed_keys(&mut self, body: &[u8]) -> bool {
        let mut keys = Messages::of(body).map(|message| message.key);
        let first = keys.next().flatten();
        let is_mixed = keys.any(|key| key != first);
        self.batches_left = if is_mixed { 0 } else { self.batches_left - 1 };
        is_mixed
    }
}
