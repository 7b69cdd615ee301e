//! Operations on an attached consumer.

use super::{Fence, Handling, Needs};

/// The operation of a [`crate::Request::Consumer`].
#[derive(Clone, Copy, Debug)]
pub enum ConsumerOp {
    /// Detaches the consumer and redelivers its unacked entries.
    Close,
    /// Replies once the consumer's earlier acks are as durable as the topic.
    FlushAcks,
    /// Returns the consumer's statistics, including its earlier acks.
    Stats,
    /// Like [`crate::Settlement::NackAll`], and returns the consumer's statistics, which separate
    /// earlier deliveries from later ones.
    NackAll,
}

impl ConsumerOp {
    /// All follow the consumer's earlier acks. None waits for a metadata write, so what a consumer
    /// held is redelivered without delay.
    pub(super) fn handling(self) -> Handling<'static> {
        let handling = match self {
            Self::Close => Handling::immediate(Needs::OwnLeases).before_sends(),
            Self::FlushAcks => Handling::immediate(Needs::Counts),
            Self::Stats => Handling::immediate(Needs::Deliveries),
            Self::NackAll => Handling::immediate(Needs::NoLeases),
        };
        handling.behind(Fence::Data)
    }
}
