//! Collects the sends that are accepted while a job's code runs, so that its ack can wait for them.

use std::sync::Arc;

use super::{Producer, Receipt};
use crate::job_sends::{self, Outputs, Outstanding, Route};
use crate::port::ProducerSignal;
use crate::shed::push_shedding;
use crate::unsynced::{Unsynced, WrittenTopic};

/// The collector of one worker. Its jobs share it, because any thread can commit them.
pub(crate) type JobOutputs = Outstanding<Collected>;

/// The sends of the running job.
#[derive(Default)]
pub(crate) struct Collected {
    pub(crate) sent: Vec<Sent>,
    /// The `Written` topics of all of them.
    pub(crate) written: Unsynced,
}

/// A send that is not known to be stored.
pub(crate) struct Sent {
    pub(crate) receipt: Receipt,
    /// Whether its receipt waits for no disk.
    pub(crate) is_in_memory: bool,
    pub(crate) route: Option<Arc<Route>>,
    /// The address of its producer's signal.
    producer: usize,
}

impl Collected {
    /// Ends an attempt that has not succeeded, whose job will send again or become a dead letter.
    pub(crate) fn excuse(&mut self) {
        (self.sent.drain(..)).for_each(|it| it.receipt.excuse_failure());
        self.written = Unsynced::default();
    }
}

/// A job that is dropped at a stop returns to its subscription.
impl Drop for Collected {
    fn drop(&mut self) {
        self.excuse();
    }
}

/// Records a send of the job on this thread.
#[inline(never)]
pub(super) fn record(receipt: &Receipt, producer: &Producer) {
    record_written(receipt.written_topic());
    if !receipt.is_stored() {
        let route = job_sends::route_to(producer.receipt_wait.engine_id(), producer.topic());
        let sent = Sent {
            receipt: receipt.duplicate(),
            is_in_memory: !producer.topic.durability.is_stored(),
            route,
            producer: Arc::as_ptr(producer.handle.signal()).addr(),
        };
        update(|it| push_shedding(&mut it.sent, sent, |it| !it.receipt.is_stored()));
    }
}

/// Like [`record`], for a send that needs no receipt.
#[inline(never)]
pub(super) fn record_written(topic: WrittenTopic) {
    if topic.is_some() {
        update(|it| it.written.add(topic));
    }
}

impl Outputs for JobOutputs {
    fn forget(&self, turn: (usize, u64)) {
        self.add(|it| it.sent.retain(|it| it.receipt.turn() != Some(turn)));
    }
}

/// Like [`Outputs::forget`], for the sends of a producer whose flush has failed.
#[cold]
pub(super) fn forget_flushed(producer: &Arc<ProducerSignal>) {
    let producer = Arc::as_ptr(producer).addr();
    update(|it| (it.sent).retain(|it| it.producer != producer || it.receipt.is_pending()));
}

fn update(change: impl FnOnce(&mut Collected)) {
    job_sends::with_outputs(|it: &JobOutputs| it.add(change));
}
