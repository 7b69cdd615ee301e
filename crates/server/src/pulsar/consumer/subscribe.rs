//! A consumer between its SUBSCRIBE command and its attachment.

use std::net::IpAddr;
use std::sync::Arc;

use pelton_shard::ShardCall;
use pelton_shard::broker::flow::Account;
use pelton_shard::broker::keys::{KeyRange, Murmur3, Owners, Sticky, murmur3_32};
use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{
    self, InitialPosition, KeyShared, RequestError, SubscribeLimits, SubscriptionKind, TopicId,
};
use pelton_wire::ServerError;
use pelton_wire::commands::{self, KeySharedMode, SubType, Subscribe};

use super::position::{position, start_at};
use crate::catalog::{Applicant, SubscribeCharge, Subscriber};
use crate::error::Refusal;
use crate::properties::{self, Properties};
use crate::pulsar::context::Context;
use crate::pulsar::session::{Session, check_name_length};
use crate::pulsar::tasks::call;
use crate::pulsar::topic::{CheckedSchema, Topic};
use crate::registry::{ConsumerKey, NameGuard, Registration};
use crate::state::Shared;
use crate::topic::{TopicPath, check_subscription_name};

/// The subscription of an attached consumer.
#[derive(Clone)]
pub(super) struct Subscription {
    pub(super) topic: Topic,
    pub(super) name: String,
    pub(super) kind: SubscriptionKind,
}

impl Subscription {
    /// Returns the subscription's consumers on all connections.
    pub(super) fn consumers(&self, cx: &Context) -> Vec<Arc<Registration>> {
        let all = cx.shared.registry.consumers();
        all.of(self.topic.name(), &self.name)
    }
}

/// The parameters of a SUBSCRIBE command, with the guard of its subscription.
pub(super) struct Opening {
    pub(super) request_id: u64,
    pub(super) key: ConsumerKey,
    pub(super) guard: NameGuard,
    pub(super) name: String,
    pub(super) kind: SubscriptionKind,
    pub(super) epoch: Option<u64>,
    /// The entry of the start id, if that id has a batch index.
    pub(super) start_batch: Option<Position>,
    pub(super) charge: SubscribeCharge,
    is_durable: bool,
    is_persistent: bool,
    initial: InitialPosition,
    priority_level: i32,
    failover_rank: Option<u64>,
    key_shared: KeyShared,
    read_compacted: bool,
    properties: Properties,
    limits: SubscribeLimits,
}

impl Opening {
    /// Validates the command and registers on the subscription. Also returns its oldest other consumer.
    pub(super) fn new(
        command: &Subscribe<'_>,
        path: &TopicPath,
        session: &Session,
        cx: &Context,
    ) -> Result<(Opening, Option<Arc<Registration>>), Refusal> {
        let kind = match command.sub_type {
            SubType::Exclusive => SubscriptionKind::Exclusive,
            SubType::Shared => SubscriptionKind::Shared,
            SubType::Failover => SubscriptionKind::Failover,
            SubType::KeyShared => SubscriptionKind::KeyShared,
        };
        check_subscription_name(command.subscription)?;
        check_name_length("consumer", command.name())?;
        if command.read_compacted() && !(path.persistent && kind.is_single()) {
            return Err(Refusal::not_allowed(
                "read_compacted requires a persistent topic and an Exclusive or Failover consumer",
            ));
        }
        if command.replicate_subscription_state == Some(true) {
            return Err(Refusal::not_allowed(
                "replicate_subscription_state needs geo-replication, which is not supported",
            ));
        }
        let (key, registry) = (ConsumerKey(command.consumer_id), &cx.shared.registry);
        let (guard, other) =
            registry.register_consumer(&path.name, command.subscription, session.owner(key))?;
        guard.set_properties(properties::decode("consumer", command.metadata));
        let opening = Opening {
            request_id: command.request_id,
            key,
            guard,
            name: command.name().unwrap_or("").to_owned(),
            kind,
            epoch: command.consumer_epoch,
            start_batch: (command.start_message_id.as_ref())
                .filter(|id| id.batch_index >= Some(0))
                .map(position),
            charge: SubscribeCharge::default(),
            is_durable: command.durable(),
            is_persistent: path.persistent,
            initial: initial_position(command, cx.now.wall_ms),
            priority_level: command.priority_level(),
            failover_rank: (kind == SubscriptionKind::Failover)
                .then(|| failover_rank(path, command.name().unwrap_or(""))),
            key_shared: key_shared(command, path)?,
            read_compacted: command.read_compacted(),
            properties: properties::decode("subscription", command.subscription_properties),
            limits: SubscribeLimits::default(),
        };
        Ok((opening, other))
    }

    /// Opens the topic for a client at `host`, and notes the limits that its policies set.
    pub(super) async fn open_topic(
        &mut self,
        shared: &Shared,
        path: &TopicPath,
        may_create: bool,
        mut applicant: Applicant,
        host: IpAddr,
    ) -> Result<(Topic, CheckedSchema), Refusal> {
        let subscriber = Subscriber {
            host,
            name: self.name.clone(),
            id: self.key.0,
        };
        (self.limits, self.charge) = shared
            .catalog
            .subscribe_limits(path, self.guard.name(), Some(subscriber))
            .await?;
        self.limits.must_exist &= self.is_durable;
        applicant.subscription = Some((self.guard.name().to_owned(), self.limits));
        let (topic, schema) = Topic::open(shared, path, may_create, applicant).await?;
        if self.is_durable && !self.is_persistent {
            // As in Pulsar, the subscription ends with its consumers, unless an embedding program keeps it.
            let found = call(topic.shard(), ShardCall::find_topic(path.name.clone())).await?;
            self.is_durable = (found.subscriptions.iter()).any(|it| it == self.guard.name());
        }
        Ok((topic, schema))
    }

    pub(super) fn attach_request(&mut self, topic: TopicId, account: Account) -> broker::Subscribe {
        broker::Subscribe {
            keep_newest: None,
            pool: None,
            is_embedded: false,
            has_histograms: false,
            topic,
            subscription: self.guard.name().to_owned(),
            kind: self.kind,
            initial: self.initial,
            takes_unclaimed: false,
            on_gap: broker::OnGap::Skip,
            durable: self.is_durable,
            consumer: self.name.clone(),
            priority_level: self.priority_level,
            failover_rank: self.failover_rank,
            delays: Default::default(),
            attempts: broker::AttemptLimit::Policy,
            limits: self.limits,
            read_compacted: self.read_compacted,
            properties: std::mem::take(&mut self.properties),
            key_shared: std::mem::take(&mut self.key_shared),
            account,
            token: 0,
            slot: 0,
        }
    }

    /// Returns `true` if messages are retained while the consumer reconnects.
    pub(super) fn keeps_backlog(&self) -> bool {
        self.is_durable && self.is_persistent
    }

    /// Returns the start position if the consumer is a reader.
    pub(super) fn reader_start(&self) -> Option<InitialPosition> {
        (!self.is_durable).then_some(self.initial)
    }
}

/// Ranks a Failover consumer so that the lowest rank and name is the one that Pulsar makes active.
///
/// Each name has 100 points on a ring of 31-bit hashes, and the first point at or after the topic's
/// hash wins. A non-persistent topic goes by name alone.
fn failover_rank(topic: &TopicPath, consumer: &str) -> u64 {
    if !topic.persistent {
        return 0;
    }
    let (origin, mut name) = (murmur3_32(topic.name.as_bytes()), Murmur3::default());
    name.write(consumer.as_bytes());
    let ranks = (0..100).map(|point| {
        let mut hash = name;
        hash.write_decimal(point);
        let distance = hash.finish().wrapping_sub(origin) & 0x7fff_ffff;
        // Point 10 of `c` is point 0 of `c1`, and belongs to the longer name.
        (u64::from(distance) << 8) | point
    });
    ranks.fold(u64::MAX, u64::min)
}

fn initial_position(command: &Subscribe<'_>, now_ms: u64) -> InitialPosition {
    // The field is unsigned, but clients send signed values. As in Pulsar, a negative one is ignored.
    let rollback_s = command.start_message_rollback_duration_sec().cast_signed();
    let rollback_ms = rollback_s.max(0).cast_unsigned().saturating_mul(1_000);
    match (&command.start_message_id, command.initial_position) {
        _ if rollback_ms > 0 => InitialPosition::Since(now_ms.saturating_sub(rollback_ms)),
        (Some(id), _) if !command.durable() => start_at(id),
        (_, Some(commands::InitialPosition::Earliest)) => InitialPosition::Earliest,
        _ => InitialPosition::Latest,
    }
}

fn key_shared(command: &Subscribe<'_>, path: &TopicPath) -> Result<KeyShared, Refusal> {
    let Some(meta) = &command.key_shared_meta else {
        return Ok(KeyShared::default());
    };
    let refusal = |text: &str| Refusal::new(ServerError::ConsumerAssign, text);
    let mut ranges = Vec::new();
    for range in meta.hash_ranges {
        let range = KeyRange::new(range.start.into(), range.end.into());
        ranges.push(range.map_err(|error| refusal(&error.to_string()))?);
    }
    let is_sticky = meta.key_shared_mode == KeySharedMode::Sticky;
    match command.sub_type {
        SubType::KeyShared if is_sticky && ranges.is_empty() => {
            Err(refusal("a sticky consumer needs at least one range"))
        }
        SubType::KeyShared if is_sticky || ranges.is_empty() => {
            // The shard would find ranges that overlap each other only after the topic is created.
            if is_sticky && let Err(why) = Owners::Sticky(Sticky::default()).join(0, "", &ranges) {
                let (topic, subscription) = (path.name.clone(), command.subscription.to_owned());
                return Err(RequestError::KeyRanges {
                    topic,
                    subscription,
                    why,
                }
                .into());
            }
            Ok(KeyShared {
                ranges,
                allow_out_of_order_delivery: meta.allow_out_of_order_delivery(),
            })
        }
        SubType::Exclusive if !command.durable() => Ok(KeyShared {
            ranges,
            ..KeyShared::default()
        }),
        _ if ranges.is_empty() => Ok(KeyShared::default()),
        _ => Err(Refusal::not_allowed(
            "key hash ranges require a reader or a sticky Key_Shared consumer",
        )),
    }
}
