//! How a [`Stop`] reaches a consumer.
//!
//! A receive does not look at the `Stop`. The signal raises the attention flag of the consumer's
//! notices, which every receive tests anyway, and the [slow path](super::screen) then finds that
//! the consumer has stopped.

use std::sync::Arc;

use crate::context::TopicContext;
use crate::port::{AckSender, AtomicArc, ConsumerHandle, ConsumerSignal};
use crate::shards::Shards;
use crate::stop::{Link, Stop, Stoppable};

/// The parts of a consumer that the thread which gives the signal has to reach.
#[derive(Debug)]
pub(in crate::consumer) struct StopLink {
    signal: Arc<ConsumerSignal>,
    /// Leads to the notices that the consumer reads now. A seek replaces those.
    counter: AtomicArc<AckSender>,
    _links: Box<[Arc<Link>]>,
}

impl StopLink {
    /// Makes each of `stops` end the receives of a consumer, for as long as that keeps the result.
    pub(in crate::consumer) fn new(
        stops: &[Stop],
        topic: &Arc<TopicContext>,
        handle: &ConsumerHandle<Shards>,
    ) -> Option<Arc<StopLink>> {
        stops.first()?;
        let link = Arc::new(StopLink {
            signal: Arc::clone(handle.signal()),
            counter: AtomicArc::new(Some(Arc::new(handle.ack_sender()))),
            _links: stops.iter().map(|it| it.link(topic)).collect(),
        });
        stops.iter().for_each(|it| it.attach(&link));
        Some(link)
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

impl Stoppable for StopLink {
    fn on_stop(&self) {
        self.signal.set_stopped();
        if let Some(counter) = self.counter.load() {
            counter.notices().raise_attention();
        }
        self.signal.notify();
    }
}
