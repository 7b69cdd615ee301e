//! The producers and consumers of all connections.

mod claims;

use std::sync::{Arc, OnceLock};
use std::task::Waker;

use crossbeam_channel::Sender;
use pelton_shard::{ReplyFrom, ReplyTo, reply};

use crate::error::Refusal;
pub(crate) use claims::{Claim, Claims, Holder, Registration};

#[derive(Debug)]
pub(crate) struct Registry {
    producers: Claims,
    consumers: Claims,
    bars: Claims,
    pub(crate) hosts: Vec<OnceLock<(Sender<Demand>, Waker)>>,
}

/// A connection of a shard. `index` is reused; `serial` tells its lives apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionId {
    pub(crate) shard: u32,
    pub(crate) index: usize,
    pub(crate) serial: u64,
}

/// Of a producer or a consumer, as its client numbers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Opened {
    Producer(u64),
    Consumer(u64),
}

/// What is demanded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OwnerRequest {
    /// A sign of life; without one its connection is closed.
    Ping,
    /// That it ends now: what it uses is deleted.
    Close,
    /// That it ends in order, and comes again.
    Reconnect,
}

/// A demand that is not answered yet.
#[derive(Debug)]
pub(crate) struct Demand {
    pub(crate) held: Arc<Registration>,
    pub(crate) holder: Holder,
    pub(crate) what: OwnerRequest,
    /// When its shard saw it first.
    pub(crate) since_ns: u64,
    /// The holder was told.
    pub(crate) told: bool,
    /// Whether the name is free.
    pub(crate) reply: ReplyTo<bool>,
}

impl Demand {
    /// Whether both wait for a sign of life of the same consumer: only one may (rule D65).
    pub(crate) fn rivals(&self, other: &Demand) -> bool {
        matches!(self.holder.opened, Opened::Consumer(_))
            && (self.what, other.what) == (OwnerRequest::Ping, OwnerRequest::Ping)
            && Arc::ptr_eq(&self.held, &other.held)
    }
}

impl Registry {
    pub(crate) fn new(shards: usize) -> Registry {
        Registry {
            producers: Claims::default(),
            consumers: Claims::default(),
            bars: Claims::default(),
            hosts: (0..shards).map(|_| OnceLock::new()).collect(),
        }
    }

    pub(crate) fn producers(&self) -> &Claims {
        &self.producers
    }

    pub(crate) fn consumers(&self) -> &Claims {
        &self.consumers
    }

    /// The answer says whether the name is free.
    pub(crate) fn request(&self, held: Arc<Registration>, what: OwnerRequest) -> ReplyFrom<bool> {
        let (to, from) = reply();
        if let Some(holder) = held.by
            && let Some((demands, waker)) = self.hosts[holder.connection.shard as usize].get()
        {
            // A shard that is gone drops the end it would answer by.
            let _ = demands.send(Demand {
                held,
                holder,
                what,
                since_ns: 0,
                told: false,
                reply: to,
            });
            waker.wake_by_ref();
        }
        from
    }

    /// Keeps newcomers from a subscription, or from a whole topic, until it is dropped.
    pub(crate) fn fence(&self, topic: &str, subscription: Option<&str>) -> Claim {
        self.bars.claim(topic, subscription.unwrap_or(""), None).0
    }

    /// For who has claimed his name already: either he sees the bar, or who set it sees him.
    pub(crate) fn check_bar(&self, topic: &str, subscription: Option<&str>) -> Result<(), Refusal> {
        let mut names = subscription.into_iter().chain([""]);
        match names.all(|name| self.bars.of(topic, name).is_empty()) {
            true => Ok(()),
            false => Err(Refusal::not_ready(format!(
                "Topic {topic} is being unloaded: it or its subscription is deleted; ask again"
            ))),
        }
    }
}
