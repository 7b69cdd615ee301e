//! A topic as a connection knows it.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use pelton_shard::broker::{
    InitialPosition, KeyShared, Request, Subscribe, SubscriptionKind, TopicId, flow::Granter,
};
use pelton_shard::rings::spsc;
use pelton_shard::{ConsumerSignal, Ports, ShardHandle};
use pelton_wire::{Domain, TopicName};

use crate::error::Refusal;

/// An open topic, and the way to its shard. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Topic {
    /// In full: `persistent://public/default/orders`.
    pub(crate) name: Rc<str>,
    pub(crate) id: TopicId,
    /// Of the shard that had it when it was opened. If it moves, that one passes on what comes for it.
    pub(crate) handle: ShardHandle,
    /// Its moves that who opened it had been told of on this connection. Who comes back to a port from which
    /// he was sent away is served there.
    pub(crate) known_moves: u64,
    /// n of `-partition-n`; message ids carry it.
    pub(crate) partition: Option<i32>,
}

impl Topic {
    pub(crate) fn new(named: &Named, id: TopicId, handle: &ShardHandle) -> Topic {
        Topic {
            name: named.name.as_str().into(),
            id,
            handle: handle.clone(),
            known_moves: 0,
            partition: named.partition,
        }
    }
}

/// A name that was parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Named {
    pub(crate) name: String,
    /// The same without `-partition-n`: what has the schemas.
    pub(crate) parent: String,
    pub(crate) partition: Option<i32>,
    pub(crate) persistent: bool,
}

impl Named {
    /// In the one form that counts, whatever form the client sent.
    pub(crate) fn parse(text: &str) -> Result<Named, Refusal> {
        let parsed = TopicName::parse(text).map_err(|error| {
            let code = pelton_wire::InvalidName::CODE;
            Refusal::new(code, format!("topic name {text:?}: {error}"))
        })?;
        Ok(Named {
            name: parsed.to_string(),
            parent: parsed.parent().to_string(),
            partition: parsed.partition().map(u32::cast_signed),
            persistent: parsed.domain == Domain::Persistent,
        })
    }

    /// The partitions with these numbers. Their names are not validated.
    pub(crate) fn partitions(&self, numbers: Range<u32>) -> Vec<Named> {
        let partition = |number: u32| Named {
            name: format!("{}-partition-{number}", self.name),
            parent: self.name.clone(),
            partition: Some(number.cast_signed()),
            persistent: self.persistent,
        };
        numbers.map(partition).collect()
    }

    /// The topic itself if `count` is 0, or else its partitions.
    pub(crate) fn or_partitions(&self, count: u32) -> Vec<Named> {
        match count {
            0 => vec![self.clone()],
            _ => self.partitions(0..count),
        }
    }

    /// Whether the name ends like the default name of a dead-letter topic.
    pub(crate) fn has_dead_letter_suffix(&self) -> bool {
        self.name.ends_with("-DLQ")
    }

    /// Where it is: `tenant/name`.
    pub(crate) fn namespace(&self) -> &str {
        namespace_of(&self.name)
    }
}

/// Of a full name.
pub(crate) fn namespace_of(topic: &str) -> &str {
    let path = topic.split_once("://").map_or("", |(_, path)| path);
    path.rsplit_once('/').map_or("", |(namespace, _)| namespace)
}

/// What makes a subscription that is kept, unless there is one: a consumer that is to be closed at
/// once.
pub(crate) fn made_subscription(
    topic: TopicId,
    subscription: String,
    initial: InitialPosition,
) -> (Request, Ports) {
    let (_granter, account) = Granter::pair();
    let (ring, _never_taken) = spsc(2);
    let request = Request::Subscribe(Box::new(Subscribe {
        topic,
        subscription,
        kind: SubscriptionKind::Shared,
        initial,
        durable: true,
        consumer: String::new(),
        priority_level: 0,
        key_shared: KeyShared::default(),
        account,
        slot: 0,
    }));
    let signal = Arc::new(ConsumerSignal::that_follows());
    (request, Ports::Consumer { ring, signal })
}
