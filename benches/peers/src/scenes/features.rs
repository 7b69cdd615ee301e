//! The features of Pelton that the scenes turn on, one at a time.

use std::time::Duration;

use pelton::{
    DispatchRate, Durability, Message, Policy, Producer, Receipt, SendError, SubscriptionKind,
};

use super::checks::{key, word};

/// How a scene differs from a memory topic with default options.
pub trait Feature: 'static {
    const DURABILITY: Durability = Durability::Memory;
    const MAPS_TAIL: bool = false;
    const POLICY: Option<fn(&mut Policy)> = None;
    const PRODUCER_NAME: &str = "";
    /// The type of a subscription that has several consumers.
    const KIND: SubscriptionKind = SubscriptionKind::Shared;
    /// Whether each receiver has a subscription of its own.
    const FANS_OUT: bool = false;
    /// Whether receivers call `for_each` instead of `recv_message` and `ack`.
    const FOR_EACH: bool = false;

    fn send<const BYTES: usize>(to: &mut Producer, payload: [u8; BYTES]) -> Sent {
        to.send(payload)
    }
}

type Sent = Result<Receipt, SendError>;

pub struct Plain;

impl Feature for Plain {}

pub struct ForEach;

impl Feature for ForEach {
    const FOR_EACH: bool = true;
}

/// A limit that no scene reaches.
pub struct RateLimit;

impl Feature for RateLimit {
    const POLICY: Option<fn(&mut Policy)> =
        Some(|policy| policy.dispatch_rate = DispatchRate::messages_per_second(1_000_000_000));
}

pub struct Deadline;

impl Feature for Deadline {
    fn send<const BYTES: usize>(to: &mut Producer, payload: [u8; BYTES]) -> Sent {
        to.send_message(Message::new(&payload).deadline_after(Duration::from_secs(60)))
    }
}

pub struct Dedup;

impl Feature for Dedup {
    const POLICY: Option<fn(&mut Policy)> = Some(|policy| policy.deduplication_enabled = true);
    const PRODUCER_NAME: &str = "p";

    fn send<const BYTES: usize>(to: &mut Producer, payload: [u8; BYTES]) -> Sent {
        to.send_message(Message::new(&payload).sequence(word(&payload, 0)))
    }
}

pub struct Quota;

impl Feature for Quota {
    const POLICY: Option<fn(&mut Policy)> =
        Some(|policy| policy.backlog_quota.limit_size = 64 << 20);
}

pub struct KeyShared;

impl Feature for KeyShared {
    const KIND: SubscriptionKind = SubscriptionKind::KeyShared;

    fn send<const BYTES: usize>(to: &mut Producer, payload: [u8; BYTES]) -> Sent {
        to.send_message(Message::new(&payload).key(&key(&payload).to_le_bytes()))
    }
}

pub struct Fanout;

impl Feature for Fanout {
    const FANS_OUT: bool = true;
}

pub struct Written;

impl Feature for Written {
    const DURABILITY: Durability = Durability::Written;
}

pub struct Mapped;

impl Feature for Mapped {
    const DURABILITY: Durability = Durability::Written;
    const MAPS_TAIL: bool = true;
}

pub struct Synced;

impl Feature for Synced {
    const DURABILITY: Durability = Durability::Synced;
}
