//! The messages for which a job's ack waits.

use std::task::Waker;

use crate::Receipt;
use crate::error::{Failure, ReceiptError};
use crate::port::{OnceBox, WakerSeat};
use crate::shed::push_shedding;
use crate::unsynced::Unsynced;

/// The pending receipts and syncs of one attempt. Its ack waits for them in that order.
#[derive(Debug, Default)]
pub(super) struct Replacements {
    pub(super) receipts: Vec<Awaited>,
    pub(super) unsynced: Unsynced,
}

impl Replacements {
    pub(super) fn add(&mut self, receipt: Receipt, is_named: bool) {
        if !receipt.is_stored() {
            let awaited = Awaited {
                receipt,
                seat: OnceBox::default(),
                is_named,
            };
            push_shedding(&mut self.receipts, awaited, |it| !it.receipt.is_stored());
        }
    }
}

/// One receipt. The program may be waiting for the same send, so this wait has a seat of its own.
#[derive(Debug)]
pub(super) struct Awaited {
    pub(super) receipt: Receipt,
    seat: OnceBox<WakerSeat>,
    /// Whether the job has passed it to [`Job::ack_after`](super::Job::ack_after).
    is_named: bool,
}

impl Awaited {
    pub(super) fn poll(&self, waker: &Waker) -> Option<Result<(), ReceiptError>> {
        Some(self.receipt.poll_seated(&self.seat, waker)?.map(drop))
    }

    /// Returns whether the worker has to wait for it, and not start another job.
    ///
    /// Waiting for every send would limit a worker to one job for each sync. So it waits only for a
    /// topic that is holding its senders, unless the job has asked for this receipt.
    pub(super) fn holds_worker(&self) -> bool {
        self.receipt.is_subject_to_quota() && (self.is_named || self.receipt.is_held())
    }
}

/// Syncs the topics of messages that have their receipts.
pub(super) async fn sync(topics: Unsynced) -> Result<(), String> {
    let describe = |it: Failure| format!("a message of the job was not synced: {}", it.describe());
    topics.sync().await.map_err(describe)
}
