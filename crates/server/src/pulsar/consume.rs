//! Commands of consumers: SUBSCRIBE, FLOW, redelivery, SEEK and the rest. Source: wire spec 6.

use std::sync::Arc;

use pelton_shard::broker::flow::Granter;
use pelton_shard::broker::keys::KeyRange;
use pelton_shard::broker::storage::Durability;
use pelton_shard::broker::{
    ConsumerId, InitialPosition, KeyShared, Reply, Request, SeekTo, Subscribe, SubscriptionKind,
    TopicId, check_name,
};
use pelton_shard::rings::spsc;
use pelton_shard::{ConsumerSignal, Ports};
use pelton_wire::commands::{
    CloseConsumer, ConsumerStats, ConsumerStatsResponse, Flow, GetLastMessageId,
    GetLastMessageIdResponse, InitialPosition as Initial, KeySharedMode,
    RedeliverUnacknowledgedMessages, Seek, SubType, Subscribe as Asked, Unsubscribe,
};
use pelton_wire::{MessageId, NO_ID, ServerError};

use super::connection::Connection;
use super::consumer::{Consumer, Ends, RING_RUNS, Told, position_of, still_of};
use super::leave::Closing;
use super::login::Client;
use super::produce::{check_length, registers};
use super::waiting::{Then, Waiting};
use crate::auth::Right;
use crate::catalog::CatalogRequest;
use crate::catalog::StoredSchema;
use crate::error::Refusal;
use crate::pulsar::context::{Context, count};
use crate::pulsar::topic::{Topic, TopicPath};
use crate::registry::Opened;
use crate::registry::OwnerRequest;
use crate::registry::{Claim, Registration};

/// Consumers of one connection. Source: wire spec 9.
pub(super) const CONSUMERS_MAX: usize = 10_000;

/// How long a consumer that a seek has closed waits for its client. Source: wire spec 6.4.
const PARKED_NS: u64 = 60_000_000_000;

/// A connection's FLOWs for nobody are worth a line so often (rule D19).
const SAY_FLOW_NS: u64 = 60_000_000_000;

/// A consumer on its way: schema, topic, attachment.
#[derive(Debug)]
pub(crate) struct OpeningConsumer {
    pub(crate) request_id: u64,
    pub(crate) consumer_id: u64,
    pub(crate) named: TopicPath,
    pub(crate) subscription: String,
    pub(crate) kind: SubscriptionKind,
    pub(crate) durable: bool,
    pub(crate) initial: InitialPosition,
    pub(crate) name: String,
    pub(crate) claim: Claim,
    pub(crate) epoch: Option<u64>,
    priority_level: i32,
    key_shared: KeyShared,
    schema: Option<StoredSchema>,
    pub(crate) topic: Option<Topic>,
}

/// A subscription that goes when its consumers have.
#[derive(Debug)]
pub(crate) struct Unsubscribing {
    pub(crate) request_id: u64,
    topic: Topic,
    subscription: String,
    /// By force: those who are sent away come back at once.
    bar: Option<Claim>,
}

impl Connection {
    pub(crate) fn subscribe(&mut self, asked: &Asked<'_>, cx: &mut Context) {
        let opened = Opened::Consumer(asked.consumer_id);
        if self.opening.defer(opened, *asked) {
            return;
        }
        if let Some(consumer) = self.consumers.get_mut(&asked.consumer_id) {
            // It comes back after a seek, or asks twice.
            consumer.unpark(asked.consumer_epoch);
            self.succeed(asked.request_id);
            return;
        }
        let (opening, other) = match self.may_subscribe(asked, cx) {
            Ok(claimed) => claimed,
            Err(refusal) => return self.refuse(asked.request_id, &refusal),
        };
        self.opening.begin(opened);
        // Who has it for himself may be gone.
        let exclusive = opening.kind == SubscriptionKind::Exclusive;
        if let Some(held) = other.filter(|held| exclusive && self.is_to_probe(held)) {
            return self.probe(held, *asked, cx);
        }
        if asked.force_topic_creation() {
            let durability = cx.shared.durability_of(&opening.named);
            return self.admit_consumer(opening, Some(durability), cx);
        }
        let request = Request::FindTopic {
            name: opening.named.name.clone(),
        };
        let owner = cx.owner(&opening.named.name);
        let then = Then::ConsumerFound(Box::new(opening));
        self.ask(owner, request, Ports::None, then);
    }

    /// The topic exists, or may be made, with that durability.
    pub(crate) fn admit_consumer(
        &mut self,
        mut opening: OpeningConsumer,
        exists: Option<Durability>,
        cx: &Context,
    ) {
        let schema = opening.schema.take();
        let durability = exists.unwrap_or_else(|| cx.shared.durability_of(&opening.named));
        if schema.is_none() && exists.is_some() && !cx.shared.catalog.any_partitioned() {
            return self.consumer_admitted(opening, durability, cx);
        }
        let (named, exists) = (opening.named.clone(), exists.is_some());
        // The first schema decides what producers may send, so consuming alone does not allow setting it.
        let ask = match self.check(&[Right::Produce, Right::Admin], named.namespace(), cx) {
            Ok(()) => CatalogRequest::Admit {
                named,
                exists,
                schema,
            },
            Err(_) => CatalogRequest::AdmitReadOnly {
                named,
                exists,
                schema,
            },
        };
        let then = Then::ConsumerAdmitted(Box::new((opening, durability)));
        self.ask_record(ask, then, cx);
    }

    /// With the first who consumed of the subscription before.
    fn may_subscribe(
        &self,
        asked: &Asked<'_>,
        cx: &Context,
    ) -> Result<(OpeningConsumer, Option<Arc<Registration>>), Refusal> {
        let named = self.named(asked.topic, &[Right::Consume], cx)?;
        let kind = match asked.sub_type {
            SubType::Exclusive => SubscriptionKind::Exclusive,
            SubType::Shared => SubscriptionKind::Shared,
            SubType::Failover => SubscriptionKind::Failover,
            SubType::KeyShared => SubscriptionKind::KeyShared,
        };
        check_name("subscription", asked.subscription)?;
        check_length("consumer", asked.name().unwrap_or(""))?;
        if asked.read_compacted() && !(named.persistent && kind.is_single()) {
            return Err(Refusal::not_allowed(
                "a compacted topic is read by Exclusive or Failover consumers of a persistent topic",
            ));
        }
        if self.consumers.len() >= CONSUMERS_MAX {
            return Err(Refusal::not_allowed("the connection has 10,000 consumers"));
        }
        let by = self.holder(Opened::Consumer(asked.consumer_id));
        let (claim, other) =
            cx.shared
                .registry
                .consumers()
                .claim(&named.name, asked.subscription, Some(by));
        cx.shared
            .registry
            .check_bar(&named.name, Some(asked.subscription))?;
        let opening = OpeningConsumer {
            claim,
            epoch: asked.consumer_epoch,
            request_id: asked.request_id,
            consumer_id: asked.consumer_id,
            named,
            subscription: asked.subscription.to_owned(),
            kind,
            durable: asked.durable(),
            initial: initial_of(asked, cx.now.wall_ms),
            name: asked.name().unwrap_or("").to_owned(),
            priority_level: asked.priority_level(),
            key_shared: key_shared_of(asked, kind)?,
            schema: (asked.schema.as_ref())
                .filter(|schema| registers(schema.schema_type))
                .map(StoredSchema::of),
            topic: None,
        };
        Ok((opening, other))
    }

    /// It may consume from the topic, and its schema is one that the topic takes.
    pub(crate) fn consumer_admitted(
        &mut self,
        opening: OpeningConsumer,
        durability: Durability,
        cx: &Context,
    ) {
        self.open_topic(Then::ConsumerTopic(Box::new(opening)), durability, cx);
    }

    pub(crate) fn consumer_topic(
        &mut self,
        mut opening: OpeningConsumer,
        id: TopicId,
        cx: &Context,
    ) {
        let topic = Topic::new(&opening.named, id, cx.owner(&opening.named.name));
        let (sender, ring) = spsc(RING_RUNS);
        let signal = Arc::new(ConsumerSignal::that_follows());
        let (granter, account) = Granter::pair();
        let ports = Ports::Consumer {
            ring: sender,
            signal: Arc::clone(&signal),
        };
        let request = Request::Subscribe(Box::new(Subscribe {
            topic: id,
            subscription: opening.subscription.clone(),
            kind: opening.kind,
            initial: opening.initial,
            durable: opening.durable,
            consumer: opening.name.clone(),
            priority_level: opening.priority_level,
            key_shared: std::mem::take(&mut opening.key_shared),
            account,
            slot: 0,
        }));
        let shard = topic.handle.clone();
        opening.topic = Some(topic);
        let ends = Ends {
            ring,
            signal,
            granter,
        };
        let then = Then::ConsumerOpen(Box::new((opening, ends)));
        self.ask(&shard, request, ports, then);
    }

    pub(crate) fn consumer_open(
        &mut self,
        mut opening: OpeningConsumer,
        ends: Ends,
        id: ConsumerId,
        cx: &Context,
    ) {
        let (request_id, consumer_id) = (opening.request_id, opening.consumer_id);
        let Some(mut topic) = opening.topic.take() else {
            return;
        };
        opening.claim.attached(
            id.slot,
            self.peer,
            self.client.as_ref().map_or("", |it| &it.version),
        );
        self.attached_to(Opened::Consumer(consumer_id), &mut topic, cx);
        let consumer = Consumer::new(topic, opening, id, ends, cx.now.mono_ns);
        self.consumers.insert(consumer_id, consumer);
        self.ended.remove(&consumer_id);
        self.opening.end(Opened::Consumer(consumer_id));
        self.succeed(request_id);
    }

    pub(crate) fn refuse_consumer(&mut self, opening: &OpeningConsumer, refusal: &Refusal) {
        self.opening.end(Opened::Consumer(opening.consumer_id));
        self.refuse(opening.request_id, refusal);
    }

    pub(crate) fn flow(&mut self, asked: Flow, cx: &Context) {
        let consumer_id = asked.consumer_id;
        if let Some(consumer) = self.consumers.get_mut(&consumer_id)
            && consumer.parked_ns.is_none()
            && !consumer.is_seeking
        {
            if !consumer.grant(asked.message_permits) {
                count(&cx.shared.counters.flow_out_of_range);
            }
            return;
        }
        if self.opening.defer(Opened::Consumer(consumer_id), asked) {
            return;
        }
        // A client may send it behind our close of its consumer.
        count(&cx.shared.counters.flow_without_consumer);
        if cx.now.mono_ns >= self.says_flow_ns {
            self.says_flow_ns = cx.now.mono_ns + SAY_FLOW_NS;
            pelton_shard::log!(
                WARN,
                "flow_ignored",
                "connection of {}: FLOW for consumer {consumer_id}, which is not attached, is ignored",
                self.peer
            );
        }
    }

    /// Acks are read faster than a shard takes them, and would pile up without end.
    pub(super) fn look_at_overflow(&mut self, consumer_id: u64) {
        if let Some(consumer) = self.consumers.get_mut(&consumer_id)
            && std::mem::take(&mut consumer.has_overflowed)
        {
            self.has_overflowed = true;
            let (shard, consumer) = (consumer.topic.handle.clone(), consumer.id);
            let behind_them = Request::ConsumerStats { consumer };
            self.ask(&shard, behind_them, Ports::None, Then::AcksTaken);
        }
    }

    pub(crate) fn redeliver(&mut self, asked: &RedeliverUnacknowledgedMessages<'_>) {
        let consumer_id = asked.consumer_id;
        let Some(consumer) = self.consumers.get_mut(&consumer_id) else {
            return;
        };
        if let Some(epoch) = asked.consumer_epoch
            && consumer.kind.is_single()
        {
            consumer.rewinds += 1;
            let (shard, consumer) = (consumer.topic.handle.clone(), consumer.id);
            let then = Then::Rewound {
                consumer_id,
                consumer,
                epoch,
            };
            return self.ask(&shard, Request::NackAll { consumer }, Ports::None, then);
        }
        consumer.redeliver(asked.message_ids, asked.consumer_epoch);
        self.look_at_overflow(consumer_id);
    }

    pub(crate) fn close_consumer(&mut self, asked: &CloseConsumer<'_>) {
        if self
            .opening
            .defer(Opened::Consumer(asked.consumer_id), *asked)
        {
            return;
        }
        match self.consumers.contains_key(&asked.consumer_id) {
            true => self.end_consumer(asked.consumer_id, Closing::Client(asked.request_id)),
            false => self.succeed(asked.request_id),
        }
    }

    pub(crate) fn unsubscribe(&mut self, asked: Unsubscribe, cx: &mut Context) {
        let request_id = asked.request_id;
        if self
            .opening
            .defer(Opened::Consumer(asked.consumer_id), asked)
        {
            return;
        }
        let Some(consumer) = self.consumers.get(&asked.consumer_id) else {
            self.refuse(request_id, &no_consumer());
            return;
        };
        let (topic, subscription) = (consumer.topic.clone(), consumer.subscription.clone());
        let has_others = cx
            .shared
            .registry
            .consumers()
            .of(&topic.name, &subscription)
            .len()
            > 1;
        if has_others && !asked.force() {
            let text = "Other consumers are connected: close them first";
            return self.refuse(request_id, &Refusal::new(ServerError::ConsumerBusy, text));
        }
        let bar = has_others.then(|| cx.shared.registry.fence(&topic.name, Some(&subscription)));
        self.end_consumer(asked.consumer_id, Closing::Quiet);
        self.ended.remove(&asked.consumer_id);
        let going = Unsubscribing {
            request_id,
            topic,
            subscription,
            bar,
        };
        self.go_on_unsubscribing(Box::new(going), true, cx);
    }

    /// Ends the next consumer of a subscription, as long as they do end, and then the subscription.
    pub(crate) fn go_on_unsubscribing(
        &mut self,
        going: Box<Unsubscribing>,
        has_ended: bool,
        cx: &Context,
    ) {
        let mut others = cx
            .shared
            .registry
            .consumers()
            .of(&going.topic.name, &going.subscription);
        if let Some(held) = others.pop().filter(|_| has_ended && going.bar.is_some()) {
            let from = cx.shared.registry.request(held, OwnerRequest::Close);
            return self.wait_for(Waiting::demanded(from, Then::Unsubscribing(going)));
        }
        let request = Request::Unsubscribe {
            topic: going.topic.id,
            subscription: going.subscription.clone(),
        };
        let shard = going.topic.handle.clone();
        self.ask(&shard, request, Ports::None, Then::Unsubscribed(going));
    }

    pub(crate) fn seek(&mut self, asked: &Seek<'_>) {
        let (request_id, consumer_id) = (asked.request_id, asked.consumer_id);
        if self.opening.defer(Opened::Consumer(consumer_id), *asked) {
            return;
        }
        let Some(consumer) = self.consumers.get_mut(&consumer_id) else {
            self.refuse(request_id, &no_consumer());
            return;
        };
        let to = match (&asked.message_id, asked.message_publish_time) {
            (Some(id), _) => seek_to(id),
            (None, Some(ms)) => InitialPosition::Since(ms).into(),
            (None, None) => {
                self.refuse(request_id, &Refusal::not_allowed("a SEEK to nowhere"));
                return;
            }
        };
        let request = Request::Seek {
            topic: consumer.topic.id,
            subscription: consumer.subscription.clone(),
            to,
        };
        let shard = consumer.topic.handle.clone();
        // What its client sends behind it is meant for the attachment that follows (rule D134).
        consumer.is_seeking = true;
        self.opening.begin(Opened::Consumer(consumer_id));
        let then = Then::Sought {
            request_id,
            consumer_id,
        };
        self.ask(&shard, request, Ports::None, then);
    }

    /// The seek of a consumer is over. Its close goes before the answer: a client waits for both, in that
    /// order.
    pub(crate) fn sought(&mut self, consumer_id: u64, cx: &Context) {
        self.give_closes(cx);
        if let Some(consumer) = self.consumers.get_mut(&consumer_id)
            && std::mem::take(&mut consumer.is_seeking)
        {
            self.opening.end(Opened::Consumer(consumer_id));
        }
    }

    /// Tells clients which of their consumers a seek has closed.
    fn give_closes(&mut self, cx: &Context) {
        let knows_active = self
            .client
            .as_ref()
            .is_some_and(Client::knows_active_consumer);
        for (&consumer_id, consumer) in &mut self.consumers {
            let told = Told {
                consumer_id,
                waker: &self.waker,
                out_bytes_max: usize::MAX,
                knows_end: false,
                knows_active,
                now_ns: cx.now.mono_ns,
            };
            consumer.give_arrivals(told, &mut self.out);
        }
    }

    /// Ends consumers whose clients have not come back after a seek; true if there were any.
    pub(crate) fn give_up_parked(&mut self, now_ns: u64) -> bool {
        let overdue = |consumer: &Consumer| {
            let parked = consumer.parked_ns;
            parked.is_some_and(|since_ns| now_ns.saturating_sub(since_ns) > PARKED_NS)
        };
        let gone: Vec<u64> = (self.consumers.iter())
            .filter_map(|(&id, consumer)| overdue(consumer).then_some(id))
            .collect();
        for &id in &gone {
            self.end_consumer(id, Closing::Quiet);
        }
        !gone.is_empty()
    }

    pub(crate) fn last_message_id(&mut self, asked: GetLastMessageId) {
        let (request_id, consumer_id) = (asked.request_id, asked.consumer_id);
        let Some(consumer) = self.consumers.get(&consumer_id) else {
            self.refuse(request_id, &no_consumer());
            return;
        };
        let request = Request::LastPosition {
            topic: consumer.topic.id,
            subscription: consumer.subscription.clone(),
        };
        let shard = consumer.topic.handle.clone();
        let then = Then::LastMessageId {
            request_id,
            consumer_id,
        };
        self.ask(&shard, request, Ports::None, then);
    }

    pub(crate) fn give_last_message_id(
        &mut self,
        request_id: u64,
        consumer_id: u64,
        reply: Result<Reply, Refusal>,
    ) {
        let (last, deliverable, mark_delete) = match reply {
            Ok(Reply::LastPosition {
                last,
                last_messages,
                last_deliverable,
                mark_delete,
            }) => (
                last.map(|at| (at, last_messages.unwrap_or(1))),
                last_deliverable,
                mark_delete,
            ),
            Ok(_) => return,
            Err(refusal) => return self.refuse(request_id, &refusal),
        };
        let consumer = self.consumers.get_mut(&consumer_id);
        let partition = consumer.as_ref().and_then(|it| it.topic.partition);
        let last = consumer.map_or(last, |it| it.last_entry(last, deliverable, mark_delete));
        let (last, last_messages) = last.unzip();
        let id = |position: Option<pelton_shard::broker::storage::Position>| MessageId {
            partition,
            ..position.map_or(MessageId::EARLIEST, |at| {
                MessageId::new(at.ledger, at.entry)
            })
        };
        // A batch of one is not told from a single message by its count: both compare alike.
        let batch = last_messages.filter(|&messages| messages > 1);
        self.out.push(GetLastMessageIdResponse {
            last_message_id: MessageId {
                batch_index: batch.map(|messages| messages.cast_signed() - 1),
                ..id(last)
            },
            request_id,
            consumer_mark_delete_position: Some(id(mark_delete)),
        });
    }

    pub(crate) fn consumer_stats(&mut self, asked: ConsumerStats) {
        let (request_id, consumer_id) = (asked.request_id, asked.consumer_id);
        match self.consumers.get(&consumer_id) {
            Some(consumer) => {
                let shard = consumer.topic.handle.clone();
                let then = Then::ConsumerStats {
                    request_id,
                    consumer_id,
                };
                let request = Request::ConsumerStats {
                    consumer: consumer.id,
                };
                self.ask(&shard, request, Ports::None, then);
            }
            None => self.refuse_stats(request_id, &no_consumer()),
        }
    }

    pub(crate) fn give_consumer_stats(
        &mut self,
        request_id: u64,
        consumer_id: u64,
        reply: Result<Reply, Refusal>,
        now_ns: u64,
    ) {
        let (stats, backlog, consumer) = match (reply, self.consumers.get_mut(&consumer_id)) {
            (
                Ok(Reply::ConsumerStats {
                    stats,
                    backlog_messages,
                }),
                Some(consumer),
            ) => (stats, backlog_messages, consumer),
            (Err(refusal), _) => return self.refuse_stats(request_id, &refusal),
            _ => return self.refuse_stats(request_id, &no_consumer()),
        };
        let rates = consumer.meter.rates(now_ns);
        let address = self.peer.to_string();
        self.out.push(ConsumerStatsResponse {
            request_id,
            consumer_name: Some(&consumer.name),
            msg_rate_out: Some(rates.messages),
            msg_throughput_out: Some(rates.bytes),
            msg_rate_redeliver: Some(rates.again),
            available_permits: Some(stats.available_permits.max(0).cast_unsigned()),
            unacked_messages: Some(stats.unacked_messages),
            blocked_consumer_on_unacked_msgs: Some(stats.blocked),
            address: Some(&address),
            sub_type: Some(kind_name(consumer.kind)),
            msg_backlog: Some(backlog),
            ..ConsumerStatsResponse::default()
        });
    }

    fn refuse_stats(&mut self, request_id: u64, refusal: &Refusal) {
        self.out.push(ConsumerStatsResponse {
            request_id,
            error_code: Some(refusal.code),
            error_message: Some(&refusal.text),
            ..ConsumerStatsResponse::default()
        });
    }
}

/// As statistics name it.
fn kind_name(kind: SubscriptionKind) -> &'static str {
    match kind {
        SubscriptionKind::Exclusive => "Exclusive",
        SubscriptionKind::Failover => "Failover",
        SubscriptionKind::Shared => "Shared",
        SubscriptionKind::KeyShared => "Key_Shared",
    }
}

pub(super) fn no_consumer() -> Refusal {
    Refusal::new(ServerError::ConsumerNotFound, "Consumer not found")
}

/// Where a new subscription starts. One that is not durable starts at the entry it names.
fn initial_of(asked: &Asked<'_>, now_ms: u64) -> InitialPosition {
    let back_ms = asked
        .start_message_rollback_duration_sec()
        .saturating_mul(1_000);
    match &asked.start_message_id {
        _ if back_ms > 0 => InitialPosition::Since(now_ms.saturating_sub(back_ms)),
        Some(id) if !asked.durable() => position(id),
        _ if asked.initial_position == Some(Initial::Earliest) => InitialPosition::Earliest,
        _ => InitialPosition::Latest,
    }
}

/// Delivery starts at the entry: its client drops what it does not want of it. Source: wire spec 6.4.
fn position(id: &MessageId<'_>) -> InitialPosition {
    match (id.ledger_id, id.entry_id) {
        (NO_ID, _) => InitialPosition::Earliest,
        (_, NO_ID) => InitialPosition::At(position_of(&MessageId::new(id.ledger_id, 0))),
        ids if ids == (MessageId::LATEST.ledger_id, MessageId::LATEST.entry_id) => {
            InitialPosition::Latest
        }
        _ => InitialPosition::At(position_of(id)),
    }
}

fn seek_to(id: &MessageId<'_>) -> SeekTo {
    let still = still_of(id);
    let index = id.batch_index.unwrap_or(0).max(0).cast_unsigned();
    match position(id) {
        InitialPosition::At(position) if !still.is_empty() => SeekTo::Part { position, still },
        InitialPosition::At(position) if index > 0 => SeekTo::Message { position, index },
        start => start.into(),
    }
}

fn key_shared_of(asked: &Asked<'_>, kind: SubscriptionKind) -> Result<KeyShared, Refusal> {
    let Some(meta) = &asked.key_shared_meta else {
        return Ok(KeyShared::default());
    };
    if kind != SubscriptionKind::KeyShared {
        return Ok(KeyShared::default());
    }
    let assign = |text: String| Refusal::new(ServerError::ConsumerAssign, text);
    let mut ranges = Vec::new();
    if meta.key_shared_mode == KeySharedMode::Sticky {
        for range in meta.hash_ranges {
            let made = KeyRange::new(range.start.into(), range.end.into());
            ranges.push(made.map_err(|error| assign(error.to_string()))?);
        }
        if ranges.is_empty() {
            return Err(assign("a sticky consumer names at least one range".into()));
        }
    }
    Ok(KeyShared {
        ranges,
        allow_out_of_order_delivery: meta.allow_out_of_order_delivery(),
    })
}
