//! Commands of producers: PRODUCER, SEND, CLOSE_PRODUCER. Source: wire spec 6.1.

use std::sync::Arc;

use pelton_shard::broker::storage::Durability;
use pelton_shard::broker::{
    InitialPosition, OpenProducer, OpenedProducer, ProducerAccess, Request, TopicId, check_name,
};
use pelton_shard::rings::{SlotSender, slots};
use pelton_shard::{Ports, ProducerSignal, Publish};
use pelton_wire::commands::{AccessMode, CloseProducer, Producer as Asked, ProducerSuccess, Send};
use pelton_wire::{SchemaType, ServerError};

use super::connection::{Connection, End, Next, OWED_BYTES_MAX, OWED_MAX};
use super::leave::Closing;
use super::producer::{Answered, ClientKind, Producer, RING_ENTRIES, entry_of};
use super::waiting::Then;
use crate::auth::Right;
use crate::catalog::CatalogRequest;
use crate::catalog::StoredSchema;
use crate::error::Refusal;
use crate::pulsar::context::Context;
use crate::pulsar::topic::{Topic, TopicPath, create_subscription};
use crate::registry::Opened;
use crate::registry::{Claim, Registration};

/// Producers of one connection. Source: wire spec 9.
const PRODUCERS_MAX: usize = 10_000;

/// Longest name of a producer, consumer or subscription, in bytes. Source: wire spec 9.
pub(crate) const NAME_BYTES_MAX: usize = 256;

/// A producer on its way: schema, topic, attachment.
#[derive(Debug)]
pub(crate) struct OpeningProducer {
    request_id: u64,
    pub(crate) producer_id: u64,
    pub(crate) named: TopicPath,
    pub(crate) name: String,
    pub(crate) claim: Claim,
    pub(crate) access: ProducerAccess,
    client: ClientKind,
    /// Of the attachment that it takes up again.
    topic_epoch: Option<u64>,
    schema_version: Option<u64>,
    initial_subscription: Option<String>,
    pub(crate) topic: Option<Topic>,
}

/// What connects a producer with its shard.
#[derive(Debug)]
pub(crate) struct ProducerEnds {
    pub(super) ring: SlotSender<Publish>,
    pub(super) signal: Arc<ProducerSignal>,
}

impl Connection {
    pub(crate) fn open_producer(&mut self, asked: &Asked<'_>, cx: &mut Context) {
        let opened = Opened::Producer(asked.producer_id);
        if self.opening.defer(opened, *asked) {
            return;
        }
        if let Some(open) = self.producers.get(&asked.producer_id) {
            if open.closing.is_some() {
                // It would drop the resends. The request opens a new producer once this one is closed.
                self.opening.begin(opened);
                self.opening.defer(opened, *asked);
                return;
            }
            let (name, answered) = (open.name.clone(), open.answered_open);
            self.give_producer(asked.request_id, &name, &answered);
            return;
        }
        let (opening, other) = match self.may_open_producer(asked, cx) {
            Ok(claimed) => claimed,
            Err(refusal) => return self.refuse(asked.request_id, &refusal),
        };
        match other {
            None => {
                self.opening.begin(opened);
                self.begin_producer(opening, asked, cx);
            }
            Some(held) if self.is_to_probe(&held) => {
                self.opening.begin(opened);
                self.probe(held, *asked, cx);
            }
            Some(_) => {
                let name = opening.name;
                let text = format!("Producer with name '{name}' is already connected to topic");
                let refusal = Refusal::new(ServerError::ProducerBusy, text);
                self.refuse(asked.request_id, &refusal);
            }
        }
    }

    /// With who had its name before.
    fn may_open_producer(
        &self,
        asked: &Asked<'_>,
        cx: &mut Context,
    ) -> Result<(OpeningProducer, Option<Arc<Registration>>), Refusal> {
        let named = self.named(asked.topic, &[Right::Produce], cx)?;
        if let Some(subscription) = asked.initial_subscription() {
            check_name("subscription", subscription)?;
            self.check(&[Right::Consume], named.namespace(), cx)?;
        }
        if self.producers.len() >= PRODUCERS_MAX {
            return Err(Refusal::not_allowed("the connection has 10,000 producers"));
        }
        check_length("producer", asked.name().unwrap_or(""))?;
        let name = match asked.name() {
            Some(name) => name.to_owned(),
            None => cx.new_name(),
        };
        let by = self.holder(Opened::Producer(asked.producer_id));
        let (claim, other) = cx
            .shared
            .registry
            .producers()
            .claim(&named.name, &name, Some(by));
        cx.shared.registry.check_bar(&named.name, None)?;
        let version = self.client.as_ref().map_or("", |client| &client.version);
        let opening = OpeningProducer {
            client: ClientKind::from_version(version),
            claim,
            request_id: asked.request_id,
            producer_id: asked.producer_id,
            named,
            name,
            access: match asked.producer_access_mode.unwrap_or_default() {
                AccessMode::Shared => ProducerAccess::Shared,
                AccessMode::Exclusive => ProducerAccess::Exclusive,
                AccessMode::WaitForExclusive => ProducerAccess::WaitForExclusive,
                AccessMode::ExclusiveWithFencing => ProducerAccess::ExclusiveWithFencing,
            },
            topic_epoch: asked.topic_epoch,
            schema_version: None,
            initial_subscription: asked.initial_subscription().map(str::to_owned),
            topic: None,
        };
        Ok((opening, other))
    }

    fn begin_producer(&mut self, opening: OpeningProducer, asked: &Asked<'_>, cx: &mut Context) {
        let schema = asked.schema.filter(|schema| registers(schema.schema_type));
        if schema.is_none() && !cx.shared.catalog.any_partitioned() {
            return self.open_producer_topic(opening, cx);
        }
        let ask = CatalogRequest::Admit {
            named: opening.named.clone(),
            exists: true,
            schema: schema.as_ref().map(StoredSchema::of),
        };
        self.ask_record(ask, Then::ProducerAdmitted(Box::new(opening)), cx);
    }

    /// It may publish to the topic; `version` is that of its schema.
    pub(crate) fn producer_admitted(
        &mut self,
        mut opening: OpeningProducer,
        version: Option<u64>,
        cx: &Context,
    ) {
        opening.schema_version = version;
        self.open_producer_topic(opening, cx);
    }

    fn open_producer_topic(&mut self, opening: OpeningProducer, cx: &Context) {
        let durability = cx.shared.durability_of(&opening.named);
        self.open_topic(Then::ProducerTopic(Box::new(opening)), durability, cx);
    }

    /// Opens, or makes, the topic that is wanted next.
    pub(crate) fn open_topic(&mut self, then: Then, durability: Durability, cx: &Context) {
        let name = match &then {
            Then::ProducerTopic(opening) => opening.named.name.clone(),
            Then::ConsumerTopic(opening) => opening.named.name.clone(),
            _ => return,
        };
        let owner = cx.owner(&name);
        let request = Request::OpenTopic { name, durability };
        self.ask(owner, request, Ports::None, then);
    }

    pub(crate) fn producer_topic(
        &mut self,
        mut opening: OpeningProducer,
        id: TopicId,
        cx: &Context,
    ) {
        let topic = Topic::new(&opening.named, id, cx.owner(&opening.named.name));
        if let Some(subscription) = opening.initial_subscription.take() {
            self.make_subscription(&topic, subscription);
        }
        let (sender, receiver) = slots::<Publish>(RING_ENTRIES);
        let signal = Arc::new(ProducerSignal::that_follows());
        let ports = Ports::Producer {
            ring: receiver,
            signal: Arc::clone(&signal),
        };
        let request = OpenProducer {
            access: opening.access,
            topic_epoch: opening.topic_epoch,
            stop_on: opening.client.stop_on(),
            ..OpenProducer::shared(id, opening.name.clone())
        };
        if opening.access == ProducerAccess::WaitForExclusive {
            // A second answer follows when it is its turn.
            self.give_producer(opening.request_id, &opening.name, &Answered::default());
        }
        let shard = topic.handle.clone();
        opening.topic = Some(topic);
        let ring = sender;
        let then = Then::ProducerOpen(Box::new((opening, ProducerEnds { ring, signal })));
        self.ask(&shard, request.into(), ports, then);
    }

    /// A durable subscription at the first entry, unless there is one: what a dead-letter producer
    /// wants, so that nothing it sends is let go.
    fn make_subscription(&mut self, topic: &Topic, subscription: String) {
        let (request, ports) =
            create_subscription(topic.id, subscription, InitialPosition::Earliest);
        let then = Then::InitialSubscription(topic.clone());
        self.ask(&topic.handle, request, ports, then);
    }

    pub(crate) fn producer_open(
        &mut self,
        opening: OpeningProducer,
        ends: ProducerEnds,
        opened: OpenedProducer,
        cx: &Context,
    ) {
        opening.claim.attached(
            opened.id.slot,
            self.peer,
            self.client.as_ref().map_or("", |it| &it.version),
        );
        let OpeningProducer {
            request_id,
            producer_id,
            name,
            claim,
            access,
            client,
            schema_version,
            topic,
            ..
        } = opening;
        let Some(mut topic) = topic else { return };
        self.attached_to(Opened::Producer(producer_id), &mut topic, cx);
        let answered = Answered {
            ready: true,
            schema_version,
            topic_epoch: opened.topic_epoch,
            last_sequence: opened.last_sequence,
        };
        self.closed_producers.remove(&producer_id);
        self.opening.end(Opened::Producer(producer_id));
        self.give_producer(request_id, &name, &answered);
        let can_leave = access == ProducerAccess::Shared;
        let producer = Producer::new(
            topic,
            (name, claim),
            can_leave,
            opened,
            ends,
            client,
            answered,
        );
        self.producers.insert(producer_id, producer);
        self.has_produced = true;
    }

    fn give_producer(&mut self, request_id: u64, name: &str, answered: &Answered) {
        let version = answered.schema_version.map(u64::to_be_bytes);
        self.out.push(ProducerSuccess {
            request_id,
            producer_name: name,
            last_sequence_id: Some(answered.last_sequence.map_or(-1, u64::cast_signed)),
            schema_version: Some(version.as_ref().map_or(&[], |version| &version[..])),
            topic_epoch: answered.topic_epoch,
            producer_ready: Some(answered.ready),
        });
    }

    pub(crate) fn refuse_producer(&mut self, opening: &OpeningProducer, refusal: &Refusal) {
        self.opening.end(Opened::Producer(opening.producer_id));
        self.refuse(opening.request_id, refusal);
    }

    pub(crate) fn close_producer(&mut self, asked: &CloseProducer<'_>) {
        let opened = Opened::Producer(asked.producer_id);
        if self.opening.defer(opened, *asked) {
            // One that waits for its turn would wait in vain.
            for waiting in &self.waiting {
                waiting.cancel_producer(Some(asked.producer_id));
            }
            return;
        }
        match self.producers.get_mut(&asked.producer_id) {
            Some(producer) => {
                producer.closing = Some(Closing::Client(asked.request_id));
                self.opening.begin(opened);
            }
            None => self.succeed(asked.request_id),
        }
    }

    pub(crate) fn send(
        &mut self,
        send: &Send<'_>,
        content: &[u8],
        cx: &Context,
    ) -> Result<Next, End> {
        let Some(producer) = self.producers.get_mut(&send.producer_id) else {
            return match self.closed_producers.contains(&send.producer_id) {
                true => Ok(Next::Frame),
                false => Err(End::Rule("a SEND of a producer that is not open")),
            };
        };
        if producer.closing.is_some() {
            return Ok(Next::Frame); // a client sends again what has no receipt
        }
        let waits = producer.has_aside() || !producer.has_room(&self.waker);
        // Acks come behind the SENDs of the same client, and may be what makes room.
        let must_read_on = !self.consumers.is_empty();
        let is_owed_enough = self.owed >= OWED_MAX || waits;
        if self.owed_bytes >= OWED_BYTES_MAX || (is_owed_enough && !must_read_on) {
            return Ok(Next::Later);
        }
        let entry = entry_of(send, content)?;
        self.owed += 1;
        self.owed_bytes += content.len();
        if waits {
            self.aside += 1;
            producer.set_aside(*send, content);
        } else {
            producer.take(send, &entry, content.len(), cx.now.mono_ns);
        }
        Ok(Next::Frame)
    }

    /// Publishes what was set aside, as far as there is room for it by now. How many entries.
    pub(crate) fn publish_aside(&mut self, now_ns: u64) -> u32 {
        let mut count = 0;
        if self.aside > 0 {
            for producer in self.producers.values_mut() {
                count += producer.publish_aside(&self.waker, now_ns);
            }
            self.aside -= count;
        }
        count as u32
    }
}

/// Whether a schema of that type is one to keep.
pub(crate) fn registers(schema_type: SchemaType) -> bool {
    !matches!(schema_type, SchemaType::None | SchemaType::AutoConsume)
}

pub(crate) fn check_length(what: &str, name: &str) -> Result<(), Refusal> {
    match name.len() > NAME_BYTES_MAX {
        true => Err(Refusal::not_allowed(format!(
            "the {what} name has {} bytes: use at most {NAME_BYTES_MAX}",
            name.len()
        ))),
        false => Ok(()),
    }
}
