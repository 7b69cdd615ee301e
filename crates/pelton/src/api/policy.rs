//! The parts of a topic's [`Policy`]: retention, quotas, rate limits, expiry and dead letters.
//!
//! A policy is stored with its topic and can be changed at any time. [`Topic::update_policy`] changes
//! some fields and keeps the others.
//!
//! ```
//! # let engine = pelton::Engine::in_memory().open()?;
//! # let topic = engine.topic("orders").open()?;
//! use pelton::policy::{DeadLetter, Retention};
//!
//! topic.update_policy(|policy| {
//!     // Keep acknowledged messages for an hour, up to 100 MiB.
//!     policy.retention = Retention { retention_time_in_minutes: 60, retention_size_in_mb: 100 };
//!     // Give up on a message after five deliveries.
//!     policy.dead_letter = Some(DeadLetter { max_deliveries: 5, ..DeadLetter::default() });
//! })?;
//! assert_eq!(topic.policy()?.retention.retention_time_in_minutes, 60);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Rate limits
//!
//! A [`DispatchRate`] limits the messages and stored bytes dispatched per second. Limits on the
//! [engine](Builder::dispatch_rate), a [topic](Policy::dispatch_rate) and a
//! [subscription](Topic::set_subscription_dispatch_rate) all apply at once.
//!
//! As with permits, one token admits a whole entry and the overshoot is repaid, so at most
//! `rate * T + burst` plus one entry is dispatched in any period `T`. Dispatch resumes as soon as a
//! token is available. [`SubscriptionStats::throttled`] and [`Engine::explain`] report throttling.
//!
//! # Delays, deadlines and expiry
//!
//! A message can have a [delivery time](Message::deliver_at_ms) and a
//! [deadline](Message::deadline_ms). A [`Policy`] can give every message a deadline or a time to
//! live. A message past its deadline is not received. An expired message is acknowledged, even
//! while a consumer holds it. Both are counted in [`SubscriptionStats`] and cost neither permits nor
//! reads. These times use the wall clock, so adjusting it changes which messages are due.
//!
//! # Dead letters
//!
//! An entry that is [rejected](Delivery::reject) or has used up its [attempts](SubscribeBuilder::attempts)
//! is copied to the topic `<topic>-<subscription>-DLQ`, unless [`Policy::dead_letter`] names another. The copy's
//! [`Entry::properties`] record its origin and the reason. The original is acknowledged once the copy
//! is durable, so a crash can duplicate a dead letter but cannot lose it.
//! [`Topic::peek_dead_letters`] lists them, and [`Topic::return_dead_letters`] moves them back to their source.
//!
//! Without that policy, a non-durable or lossy subscription drops such an entry, and counts it in
//! [`rejected_messages`](SubscriptionStats::rejected_messages). So does a non-persistent topic.

// For the links in the documentation above.
#[cfg(doc)]
use crate::*;

pub use pelton_control::letters::Letters;

#[doc(inline)]
pub use pelton_shard::broker::flow::DispatchRate;
#[doc(inline)]
pub use pelton_shard::broker::{
    BacklogPolicy, BacklogQuota, Backoff, DeadLetter, DeadlineAction, DeduplicationLimits,
    IdWindow, Retention,
};
