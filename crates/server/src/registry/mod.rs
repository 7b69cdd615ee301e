//! Tracks which connections own each producer name and subscription.
//!
//! The clients of one topic may be connected to different shards, so all shards share the registry.
//! It changes only when a producer or consumer opens or closes, and no call blocks.

mod ids;
mod registrations;

use std::sync::{Arc, OnceLock};
use std::task::Waker;

use pelton_shard::rings::{QueueReceiver, QueueSender, unbounded};
use pelton_shard::{ReplyFrom, ReplyTo, reply};

use crate::error::Refusal;
use crate::topic::namespace_of;
pub(crate) use ids::{ConnectionId, ConnectionKey, ConsumerKey, Endpoint, Owner, ProducerKey};
pub(crate) use registrations::{Attached, NameGuard, Registration, Registrations};

/// The name under which a whole topic is fenced.
const WHOLE_TOPIC: &str = "";

/// The registrations of all connections, and the fences that keep new ones out during a deletion.
///
/// A registration is added before fences are checked, so either its owner sees a fence or the code that
/// set the fence sees the registration.
#[derive(Debug)]
pub(crate) struct Registry {
    producers: Registrations,
    consumers: Registrations,
    fences: Registrations,
    /// One per shard, set when the shard starts to listen.
    inboxes: Vec<OnceLock<(QueueSender<OwnerCall>, Waker)>>,
}

/// A request to the connection that owns a producer name or subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OwnerRequest {
    /// Pings the client, and closes the connection if it does not respond.
    Ping,
    /// Closes the producer or consumer now.
    Close,
    /// Closes it gracefully, so that the client reconnects without duplicates.
    Reconnect,
}

/// An [`OwnerRequest`] with its target and reply channel.
#[derive(Debug)]
pub(crate) struct OwnerCall {
    pub(crate) registration: Arc<Registration>,
    pub(crate) owner: Owner,
    pub(crate) request: OwnerRequest,
    /// Receives whether the name was released.
    pub(crate) reply: ReplyTo<bool>,
}

/// The guard of a new registration, and the oldest other one of its name.
type Registered = (NameGuard, Option<Arc<Registration>>);

impl Registry {
    pub(crate) fn new(shards: usize) -> Registry {
        Registry {
            producers: Registrations::default(),
            consumers: Registrations::default(),
            fences: Registrations::default(),
            inboxes: (0..shards).map(|_| OnceLock::new()).collect(),
        }
    }

    /// Returns the producers, by producer name.
    pub(crate) fn producers(&self) -> &Registrations {
        &self.producers
    }

    /// Returns the consumers, by subscription name.
    pub(crate) fn consumers(&self) -> &Registrations {
        &self.consumers
    }

    pub(crate) fn register_producer(
        &self,
        topic: &str,
        name: &str,
        owner: Owner,
    ) -> Result<Registered, Refusal> {
        let registered = self.producers.register(topic, name, Some(owner));
        self.check_fences(topic, None)?;
        Ok(registered)
    }

    pub(crate) fn register_consumer(
        &self,
        topic: &str,
        subscription: &str,
        owner: Owner,
    ) -> Result<Registered, Refusal> {
        let registered = self.consumers.register(topic, subscription, Some(owner));
        self.check_fences(topic, Some(subscription))?;
        Ok(registered)
    }

    /// Refuses new registrations on a subscription, or on a whole topic, until the guard is dropped.
    pub(crate) fn fence(&self, topic: &str, subscription: Option<&str>) -> NameGuard {
        let name = subscription.unwrap_or(WHOLE_TOPIC);
        self.fences.register(topic, name, None).0
    }

    /// Refuses new registrations on all topics of a namespace until the guard is dropped.
    pub(crate) fn fence_namespace(&self, namespace: &str) -> NameGuard {
        self.fences.register(namespace, WHOLE_TOPIC, None).0
    }

    /// Returns whether a producer or consumer is attached to a topic, or about to be.
    pub(crate) fn has_clients(&self, topic: &str) -> bool {
        !self.producers.of_topic(topic).is_empty() || !self.consumers.of_topic(topic).is_empty()
    }

    /// Returns the channel on which a shard receives calls. Each call wakes `waker`.
    pub(crate) fn open_inbox(&self, shard: u32, waker: Waker) -> QueueReceiver<OwnerCall> {
        let (sender, receiver) = unbounded();
        self.inboxes[shard as usize].get_or_init(|| (sender, waker));
        receiver
    }

    /// Sends a request to the owner, from any thread. The reply is `true` if the name was released.
    pub(crate) fn request(
        &self,
        registration: Arc<Registration>,
        request: OwnerRequest,
    ) -> ReplyFrom<bool> {
        let (reply, receiver) = reply();
        if let Some(owner) = registration.owner()
            && let Some((inbox, waker)) = self.inboxes[owner.connection.shard as usize].get()
        {
            // If the shard has stopped, the dropped reply channel reports it.
            let _ = inbox.send(OwnerCall {
                registration,
                owner,
                request,
                reply,
            });
            waker.wake_by_ref();
        }
        receiver
    }

    fn check_fences(&self, topic: &str, subscription: Option<&str>) -> Result<(), Refusal> {
        let is_open = |scope, name| self.fences.of(scope, name).is_empty();
        if is_open(namespace_of(topic), WHOLE_TOPIC)
            && is_open(topic, WHOLE_TOPIC)
            && subscription.is_none_or(|name| is_open(topic, name))
        {
            return Ok(());
        }
        // Clients match on "is being unloaded" to keep their connection open.
        Err(Refusal::not_ready(format!(
            "Topic {topic} is being unloaded: it or its subscription is being deleted; try again"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWNER: Owner = Owner {
        connection: ConnectionId {
            shard: 0,
            key: ConnectionKey(0),
            serial: 1,
        },
        endpoint: Endpoint::Producer(ProducerKey(1)),
    };

    #[test]
    fn dropping_a_guard_releases_only_its_registration() {
        let registry = Registry::new(1);
        let (first, conflict) = registry.register_producer("t", "p", OWNER).unwrap();
        assert!(conflict.is_none());
        let (_second, conflict) = registry.register_producer("t", "p", OWNER).unwrap();
        drop(first);
        assert!(conflict.unwrap().is_released());
        assert_eq!(registry.producers().of("t", "p").len(), 1);
    }

    #[test]
    fn a_fence_refuses_registrations_in_its_scope() {
        let registry = Registry::new(1);
        let admits = || {
            (
                registry.register_consumer("t", "s", OWNER).is_ok(),
                registry.register_producer("t", "s", OWNER).is_ok(),
            )
        };
        for (scope, expected) in [(Some("s"), (false, true)), (None, (false, false))] {
            let _fence = registry.fence("t", scope);
            assert_eq!(admits(), expected);
        }
        assert_eq!(admits(), (true, true));
    }
}
