//! The messages for which a job's ack waits.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use crate::Receipt;
use crate::error::{Failure, ReceiptError};
use crate::job_sends::Route;
use crate::port::{OnceBox, ProducerSignal, Refusal, WakerSeat};
use crate::shed::push_shedding;
use crate::unsynced::Unsynced;

/// The pending receipts and syncs of one attempt. Its ack waits for them in that order.
#[derive(Debug, Default)]
pub(super) struct Replacements {
    pub(super) receipts: Vec<Awaited>,
    pub(super) unsynced: Unsynced,
}

impl Replacements {
    pub(super) fn add(&mut self, receipt: Receipt, is_in_memory: bool, route: Option<Arc<Route>>) {
        match self.receipts.last_mut() {
            // The job has passed the receipt of its own send to `ack_after`.
            Some(last) if last.receipt.is_same(&receipt) => {
                last.is_in_memory |= is_in_memory;
                last.route = last.route.take().or(route);
            }
            _ if receipt.is_stored() => {}
            _ => {
                let awaited = Awaited {
                    receipt,
                    seat: OnceBox::default(),
                    is_in_memory,
                    route,
                };
                push_shedding(&mut self.receipts, awaited, |it| !it.receipt.is_stored());
            }
        }
    }

    /// Waits until all are durable, on any thread.
    pub(super) async fn stored(self) -> Result<(), Refusal> {
        for awaited in &self.receipts {
            let outcome = poll_fn(|it| awaited.poll(it.waker()).map_or(Poll::Pending, Poll::Ready));
            outcome.await.map_err(|_| awaited.receipt.refusal())?;
        }
        self.unsynced.sync().await.map_err(|_| Refusal::Poisoned)
    }
}

/// One receipt. The program may be waiting for the same send, so this wait has a seat of its own.
#[derive(Debug)]
pub(super) struct Awaited {
    receipt: Receipt,
    seat: OnceBox<WakerSeat>,
    /// Whether it is known to need only a turn of its shard. A late ack would then cost more than the wait.
    is_in_memory: bool,
    route: Option<Arc<Route>>,
}

/// A job is not acked unless its sends are stored, so no failure among them is a loss.
impl Drop for Awaited {
    fn drop(&mut self) {
        self.receipt.excuse_failure();
    }
}

impl Awaited {
    pub(super) fn receipt(&self) -> &Receipt {
        &self.receipt
    }

    pub(super) fn poll(&self, waker: &Waker) -> Option<Result<(), ReceiptError>> {
        let register =
            |it: &ProducerSignal| self.seat.get_or_init(|| it.join_flushes()).register(waker);
        Some(self.receipt.poll_seated(register, waker)?.map(drop))
    }

    /// Waits on the job's own thread or task.
    pub(super) async fn wait(self) -> Result<(), ReceiptError> {
        let mut seat = None;
        poll_fn(|context| {
            let waker = context.waker();
            let register = |it: &ProducerSignal| {
                seat.get_or_insert_with(|| it.join_flushes())
                    .register(waker)
            };
            let outcome = self.receipt.poll_seated(register, waker);
            if outcome.is_none() {
                self.receipt.note_wait();
            }
            outcome.map_or(Poll::Pending, |it| Poll::Ready(it.map(drop)))
        })
        .await
    }

    /// Returns whether the worker has to wait for it, and not start another job.
    ///
    /// Waiting for every send would limit a worker to one job for each sync. So it waits for most
    /// only while their topic is holding its senders.
    pub(super) fn holds_worker(&self) -> bool {
        self.receipt.is_subject_to_quota() && (self.is_in_memory || self.receipt.is_held())
    }
}

/// Syncs the topics of messages that have their receipts.
pub(super) async fn sync(topics: Unsynced) -> Result<(), String> {
    let describe = |it: Failure| format!("a message of the job was not synced: {}", it.describe());
    topics.sync().await.map_err(describe)
}
