//! A topic as a connection knows it.

use std::ops::Range;
use std::sync::Arc;

use pelton_shard::broker::{
    InitialPosition, KeyShared, Request, Subscribe, SubscriptionKind, TopicId, flow::Granter,
};
use pelton_shard::rings::spsc;
use pelton_shard::{
    Answer, ConsumerSignal, Control, Ports, PushError, ReplyFrom, ShardHandle, reply,
};
use pelton_wire::{Domain, TopicName};

use crate::error::Refusal;

/// A name that was parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopicPath {
    pub(crate) name: String,
    /// The same without `-partition-n`: what has the schemas.
    pub(crate) parent: String,
    pub(crate) partition: Option<i32>,
    pub(crate) persistent: bool,
}

impl TopicPath {
    /// In the one form that counts, whatever form the client sent.
    pub(crate) fn parse(text: &str) -> Result<TopicPath, Refusal> {
        let parsed = TopicName::parse(text).map_err(|error| {
            let code = pelton_wire::InvalidName::CODE;
            Refusal::new(code, format!("topic name {text:?}: {error}"))
        })?;
        Ok(TopicPath {
            name: parsed.to_string(),
            parent: parsed.parent().to_string(),
            partition: parsed.partition().map(u32::cast_signed),
            persistent: parsed.domain == Domain::Persistent,
        })
    }

    /// The partitions with these numbers. Their names are not validated.
    pub(crate) fn partitions(&self, numbers: Range<u32>) -> Vec<TopicPath> {
        let partition = |number: u32| TopicPath {
            name: format!("{}-partition-{number}", self.name),
            parent: self.name.clone(),
            partition: Some(number.cast_signed()),
            persistent: self.persistent,
        };
        numbers.map(partition).collect()
    }

    /// The topic itself if `count` is 0, or else its partitions.
    pub(crate) fn or_partitions(&self, count: u32) -> Vec<TopicPath> {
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
pub(crate) fn create_subscription(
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

/// Pushes a request; it waits on the heap if the lane is full, for this thread must not.
pub(crate) fn send_request(
    shard: &ShardHandle,
    request: Request,
    ports: Ports,
) -> ReplyFrom<Answer> {
    let (to, from) = reply();
    let control = Control::Request {
        request,
        ports,
        reply: to,
    };
    if let Err(PushError::Full(control)) = shard.control(control) {
        let _stopped = shard.keep_control(control);
    }
    from
}

/// How long a list of topics waits for those between two shards.
pub(crate) const LISTING_TIMEOUT_NS: u64 = 5_000_000_000;
