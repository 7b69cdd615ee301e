//! Collects the sends that are accepted while a job's code runs, so that its ack can wait for them.
//!
//! A job sends through handles that know nothing of it. So its worker puts a collector into a
//! thread-local, for the life of its thread or for one poll of its future. Async jobs that share a task
//! therefore each get their own sends.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::vec::Drain;

use super::{Producer, Receipt};
use crate::port::ProducerSignal;
use crate::shed::push_shedding;
use crate::unsynced::{Unsynced, WrittenTopic};

thread_local! {
    static CURRENT: RefCell<Option<Collector>> = const { RefCell::new(None) };
    /// Whether `CURRENT` is set. Sends read this, because it has no destructor and so costs one load.
    static IS_IN_JOB: Cell<bool> = const { Cell::new(false) };
}

/// A send of the running job that is not known to be stored.
pub(crate) struct Sent {
    pub(crate) receipt: Receipt,
    /// Whether its receipt waits for no disk.
    pub(crate) is_in_memory: bool,
    /// The address of its producer's signal.
    producer: usize,
}

struct Collector {
    sent: Vec<Sent>,
    /// The `Written` topics of all its sends.
    written: Unsynced,
    engine_id: u32,
    serves: Box<dyn Fn(&str) -> bool + Send + Sync>,
}

/// The collector of one worker.
pub(crate) struct JobOutputs(Option<Collector>);

impl JobOutputs {
    /// `serves` says whether the worker takes its jobs from a topic of the given engine.
    pub(crate) fn new(
        engine_id: u32,
        serves: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> JobOutputs {
        JobOutputs(Some(Collector {
            sent: Vec::new(),
            written: Unsynced::default(),
            engine_id,
            serves: Box::new(serves),
        }))
    }

    /// Runs a worker's thread, or one poll of its future.
    pub(crate) fn collect<T>(&mut self, run: impl FnOnce() -> T) -> T {
        struct Entered<'a>(&'a mut JobOutputs);
        impl Drop for Entered<'_> {
            fn drop(&mut self) {
                self.0.swap();
            }
        }
        self.swap();
        let _entered = Entered(self);
        run()
    }

    /// Passes the sends of the job that has just ended on this thread to `adopt`, if there are any.
    #[inline]
    pub(crate) fn drain(adopt: impl FnOnce(Drain<'_, Sent>, Unsynced)) {
        with_collector(|Collector { sent, written, .. }| {
            if !sent.is_empty() || !written.is_empty() {
                adopt(sent.drain(..), std::mem::take(written));
            }
        });
    }

    fn swap(&mut self) {
        // The thread-local may already be destroyed during thread exit.
        let _ = CURRENT.try_with(|current| {
            self.0 = current.replace(self.0.take());
            IS_IN_JOB.set(current.borrow().is_some());
        });
    }
}

#[inline(always)]
pub(super) fn is_in_job() -> bool {
    IS_IN_JOB.get()
}

/// Returns whether a send to `topic` is a follow-up of the job on this thread.
#[inline(never)]
pub(super) fn is_follow_up(engine_id: u32, topic: &str) -> bool {
    with_collector(|it| it.engine_id == engine_id && (it.serves)(topic)) == Some(true)
}

/// Records a send of the job on this thread.
#[inline(never)]
pub(super) fn record(receipt: &Receipt, producer: &Producer) {
    record_written(receipt.written_topic());
    if !receipt.is_stored() {
        let sent = Sent {
            receipt: receipt.duplicate(),
            is_in_memory: !producer.topic.durability.is_stored(),
            producer: Arc::as_ptr(producer.handle.signal()).addr(),
        };
        with_collector(|it| push_shedding(&mut it.sent, sent, |it| !it.receipt.is_stored()));
    }
}

/// Like [`record`], for a send that needs no receipt.
#[inline(never)]
pub(super) fn record_written(topic: WrittenTopic) {
    if topic.is_some() {
        with_collector(|it| it.written.add(topic));
    }
}

/// Leaves a failed send to the job on this thread, which has read the error from its receipt.
#[cold]
pub(super) fn forget(receipt: &Receipt) {
    with_collector(|it| it.sent.retain(|it| !it.receipt.is_same(receipt)));
}

/// Like [`forget`], for the sends of a producer whose flush has failed.
#[cold]
pub(super) fn forget_flushed(producer: &Arc<ProducerSignal>) {
    let producer = Arc::as_ptr(producer).addr();
    with_collector(|it| (it.sent).retain(|it| it.producer != producer || it.receipt.is_pending()));
}

#[inline]
fn with_collector<T>(access: impl FnOnce(&mut Collector) -> T) -> Option<T> {
    let found = CURRENT.try_with(|it| it.borrow_mut().as_mut().map(access));
    found.ok()?
}
