//! The sends in which the jobs of a pool wait, for `explain` and the search for cycles.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use pelton_broker::{Obstacle, Stall};

use super::{JobWatch, NO_JOB, RUNNING, STATE_MASK, Worker, WorkerSet};
use crate::port::ProducerSignal;

/// Returns the topic of a producer, and what keeps that from taking its entries.
fn held_at(producer: &ProducerSignal) -> Option<(&str, Obstacle)> {
    let queue = producer.wait_queue.get()?;
    let lacks_memory = || queue.has_waiters().then_some(Obstacle::Full);
    Some((queue.topic(), producer.obstacle().or_else(lacks_memory)?))
}

impl JobWatch {
    /// Records that the worker's current job waits for room or a receipt of `producer`, or for
    /// neither.
    pub fn set_awaited(&self, producer: Option<&Arc<ProducerSignal>>) {
        let worker = &self.0;
        worker.awaited_by.store(worker.job.load(Relaxed), Relaxed);
        worker.awaited.store(producer.cloned());
    }
}

impl Worker {
    /// Returns the producer that its job waits for, if the topic of that takes no entries. A wait
    /// for a sync does not count.
    fn held_by(&self) -> Option<Arc<ProducerSignal>> {
        let producer = self.awaited.load()?;
        let (job, awaited_by) = (self.job.load(Relaxed), self.awaited_by.load(Relaxed));
        let is_same_job = job != NO_JOB && job | STATE_MASK == awaited_by | STATE_MASK;
        (is_same_job && held_at(&producer).is_some()).then_some(producer)
    }
}

impl WorkerSet {
    /// Returns a topic that a job waits for, if every running job waits in a send. As long as one
    /// does something else, the pool is only slow.
    pub(crate) fn stall(&self) -> Option<Stall> {
        let (mut first, linked) = (None, self.linked());
        let elsewhere = linked.iter().flat_map(|it| it.idle.values());
        for worker in self.idle.values().chain(elsewhere) {
            match worker.held_by() {
                None if worker.job.load(Relaxed) & STATE_MASK == RUNNING => return None,
                producer => first = first.or(producer),
            }
        }
        held_at(&*first?).map(|(topic, cause)| Stall::Destination {
            topic: topic.to_owned(),
            cause: Some(cause),
        })
    }

    /// Must be called when the job of `worker` times out, before the worker is woken.
    pub(super) fn note_timeout(&self, worker: &Worker) {
        if let Some(producer) = worker.held_by() {
            for other in self.linked() {
                other.timed_out_in.store(Some(Arc::clone(&producer)));
            }
            self.timed_out_in.store(Some(producer));
        }
    }

    /// Returns whether a job has timed out in a send to `topic`, since this last returned `true`.
    pub(crate) fn take_timeout_in_send(&self, topic: &str) -> bool {
        let producer = self.timed_out_in.load();
        let queue = producer.as_ref().and_then(|it| it.wait_queue.get());
        queue.is_some_and(|it| it.topic() == topic) && self.timed_out_in.swap(None).is_some()
    }
}
