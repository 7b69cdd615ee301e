//! Moving topics between the shards of an engine.
//!
//! A new topic is assigned to a shard by a hash of its name, so the load can be uneven.
//! [`Engine::move_topic`] moves one topic while it is in use. [`Engine::balance`] returns a handle to the
//! load balancer, which chooses such moves by a [`Strategy`].
//!
//! # Multi-hit shedding
//!
//! The balancer samples the load of each shard, and a sample that shows an imbalance is a *hit*.
//! The default strategy moves topics only after several hits in a row, so a short spike moves
//! nothing. The balancer moves no topic until you call [`Balance::act`].

// For the links in the documentation above.
#[cfg(doc)]
use crate::*;

pub use crate::engine::Balance;

#[doc(inline)]
pub use pelton_shard::balance::{
    AvgParams, MultiHit3Params, MultiHitParams, OverloadParams, PairFillParams, Policy, Reason,
    Strategy, ThresholdParams, TransferParams, UniformParams,
};
#[doc(inline)]
pub use pelton_shard::port::MoveRecord;
#[doc(inline)]
pub use pelton_shard::{HotSpot, Outlook, TopicMove, TopicMoved};
