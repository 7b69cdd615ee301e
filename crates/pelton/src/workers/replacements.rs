//! The messages that a job has passed to [`Job::ack_after`](super::Job::ack_after).

use crate::Receipt;
use crate::error::Failure;
use crate::shed::push_shedding;
use crate::unsynced::{Unsynced, WrittenTopic};

/// The pending receipts and syncs of one attempt. Its ack waits for them in that order.
#[derive(Debug, Default)]
pub(super) struct Replacements {
    pub(super) receipts: Vec<Receipt>,
    pub(super) unsynced: Unsynced,
}

impl Replacements {
    /// Adds a receipt, and the topic that has to be synced after it.
    pub(super) fn add(&mut self, receipt: Receipt, to_sync: Option<WrittenTopic>) {
        to_sync.into_iter().for_each(|it| self.unsynced.add(it));
        if is_outstanding(&receipt) {
            push_shedding(&mut self.receipts, receipt, is_outstanding);
        }
    }
}

pub(super) fn is_outstanding(receipt: &Receipt) -> bool {
    !matches!(receipt.try_get(), Some(Ok(_)))
}

/// Syncs the topics of messages that have their receipts.
pub(super) async fn sync(topics: Unsynced) -> Result<(), String> {
    let describe = |it: Failure| format!("a message of the job was not synced: {}", it.describe());
    topics.sync().await.map_err(describe)
}
