//! How a [`Stop`] reaches a consumer.
//!
//! A receive does not look at the `Stop`. The signal raises the attention flag of the consumer's
//! notices, which every receive tests anyway, and the [slow path](super::screen) then finds that
//! the consumer has stopped.
//!
//! A reader or a stage stops in the same way when its topic gets a second partition, whose messages it
//! would miss.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::Durability;
use crate::consumer::Consumer;
use crate::partitions::Partitions;
use crate::port::{AckSender, AtomicArc, ConsumerHandle, ConsumerSignal, TopicId, partition};
use crate::shards::Shards;
use crate::stop::{Link, Stop, Stoppable};

/// The parts of a consumer that the thread which gives the signal has to reach.
#[derive(Debug)]
pub(in crate::consumer) struct StopLink {
    signal: Arc<ConsumerSignal>,
    /// Leads to the notices that the consumer reads now. A seek replaces those.
    counter: AtomicArc<AckSender>,
    /// Whether a new partition has stopped it.
    is_outgrown: AtomicBool,
    _links: Box<[Arc<Link>]>,
}

impl StopLink {
    /// Makes each of `stops` end the receives of a consumer, for as long as that keeps the result.
    pub(in crate::consumer) fn new(
        stops: &[Stop],
        topic: &Partitions,
        handle: &ConsumerHandle<Shards>,
    ) -> Option<Arc<StopLink>> {
        if stops.is_empty() && !topic.can_grow() {
            return None;
        }
        let link = Arc::new(StopLink {
            signal: Arc::clone(handle.signal()),
            counter: AtomicArc::new(Some(Arc::new(handle.ack_sender()))),
            is_outgrown: AtomicBool::new(false),
            _links: stops.iter().map(|it| it.link(topic.first())).collect(),
        });
        stops.iter().for_each(|it| it.attach(&link));
        if topic.can_grow() {
            topic.follow(&link);
            // A partition may have been added before the registration.
            if topic.has_grown() {
                link.outgrow();
            }
        }
        Some(link)
    }

    pub(in crate::consumer) fn is_outgrown(&self) -> bool {
        self.is_outgrown.load(Ordering::Acquire)
    }

    fn outgrow(&self) {
        if !self.signal.is_stopped() {
            self.is_outgrown.store(true, Ordering::Release);
            self.on_stop();
        }
    }

    /// Switches to the notices that the handle has after a reset.
    pub(super) fn follow_reset(&self, handle: &ConsumerHandle<Shards>) {
        // A store and a load of the cell both modify it. So a concurrent stop either finds the new
        // notices, or is seen below.
        self.counter.store(Some(Arc::new(handle.ack_sender())));
        if self.signal.is_stopped() {
            handle.notices().raise_attention();
        }
    }
}

impl Consumer {
    /// Returns whether a receive has to report entries that it does not get: a gap, or a new partition.
    pub(in crate::consumer) fn has_omission(&self) -> bool {
        self.handle.signal().at_gap() || self.stop_link.as_ref().is_some_and(|it| it.is_outgrown())
    }
}

impl Stoppable for StopLink {
    fn on_stop(&self) {
        self.signal.set_stopped();
        if let Some(counter) = self.counter.load() {
            counter.notices().raise_attention();
        }
        self.signal.notify();
    }
}

impl partition::Follower for StopLink {
    fn follow(&self, index: u32, _: TopicId, _: Durability) {
        if index > 0 {
            self.outgrow();
        }
    }
}
