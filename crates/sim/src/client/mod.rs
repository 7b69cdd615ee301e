//! Simulated producers and consumers, which behave like the library's handles.

pub(crate) mod deliveries;
pub(crate) mod options;

use std::collections::BTreeMap;

use pelton_broker::flow::{Account, Counted, Grant, Granter};
use pelton_broker::storage::Position;
use pelton_broker::{
    ConsumerId, DeliveryId, InitialPosition, KeyShared, OpenProducer, ProducerId, Request,
    Subscribe, SubscriptionKind, TopicId,
};

use self::deliveries::Deliveries;

#[derive(Debug)]
pub(crate) struct Producer {
    pub(crate) topic: usize,
    pub(crate) slot: u32,
    pub(crate) id: Option<ProducerId>,
    /// Id of the pending open request.
    pub(crate) asked: Option<u64>,
    /// True while open in the broker.
    pub(crate) open: bool,
    /// True once notified that the topic is terminated.
    pub(crate) at_end: bool,
    pub(crate) next_sequence: u64,
    /// Publishes awaiting a receipt, by sequence.
    pub(crate) owed: BTreeMap<u64, Owed>,
    /// Incarnation of the topic, which tells it apart from a recreated one.
    pub(crate) life: u64,
}

/// A publish that awaits its receipt.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Owed {
    /// The entry at this index of the topic.
    Entry(usize),
    /// A duplicate, with the highest sequence id of its producer name.
    DuplicateOf(u64),
    /// A batch of duplicates and new messages, with its ids above all stored ones.
    Mixed(Option<pelton_broker::Numbered>),
}

#[derive(Debug)]
pub(crate) struct Consumer {
    pub(crate) name: String,
    pub(crate) priority: i32,
    pub(crate) topic: usize,
    pub(crate) sub: String,
    pub(crate) slot: u32,
    pub(crate) id: Option<ConsumerId>,
    /// Id of the pending subscribe request.
    pub(crate) asked: Option<u64>,
    /// True while attached in the broker.
    pub(crate) attached: bool,
    /// True once the subscribe reply has arrived.
    pub(crate) reported: bool,
    granter: Granter,
    /// The deliveries to this attachment.
    pub(crate) deliveries: Deliveries,
    /// True once notified of the end of the topic.
    pub(crate) at_end: bool,
    /// The consumer id invalidated by the last seek.
    pub(crate) ended: Option<ConsumerId>,
    pub(crate) granted: u64,
    pub(crate) delivered: u64,
    /// All delivered entries, in order.
    pub(crate) saw: Vec<usize>,
}

impl Consumer {
    pub(crate) fn new(
        subscribe_options: &SubscribeOptions,
        topic: usize,
        sub: String,
        slot: u32,
    ) -> (Consumer, Account) {
        let (granter, account) = Granter::pair();
        let consumer = Consumer {
            name: subscribe_options.name.clone(),
            priority: subscribe_options.priority,
            topic,
            sub,
            slot,
            id: None,
            asked: None,
            attached: false,
            reported: false,
            granter,
            deliveries: Deliveries::default(),
            at_end: false,
            ended: None,
            granted: 0,
            delivered: 0,
            saw: Vec::new(),
        };
        (consumer, account)
    }

    /// Switches to the new attachment created by a seek.
    pub(crate) fn reattach(&mut self, becomes: ConsumerId, granter: Granter) {
        self.ended = self.id.replace(becomes);
        self.granter = granter;
        self.deliveries = Deliveries::default();
        self.at_end = false;
        (self.granted, self.delivered) = (0, 0);
    }

    /// Returns `false` if the consumer was reset by a seek and has granted no permits since.
    pub(crate) fn came_back(&self) -> bool {
        self.ended.is_none() || self.granted > 0
    }

    pub(crate) fn answered_rewinds(&self) -> u64 {
        self.granter.answered_rewinds()
    }

    /// Acks through the counter, if all of the entries were delivered to this attachment.
    pub(crate) fn count_acks(&self, first: Position, entries: u32) -> bool {
        let is_known = |n| self.deliveries.latest(first.nth(n)).is_some();
        let add = |first: DeliveryId| self.granter.ack_sender().add(first.ordinal, entries);
        entries > 0
            && (0..u64::from(entries)).all(is_known)
            && (self.deliveries.latest(first)).is_some_and(|it| add(it) != Counted::Refused)
    }

    /// Grants permits. Returns `true` if the shard must be woken.
    pub(crate) fn grant(&mut self, messages: u32) -> bool {
        let grant = self.granter.grant(messages);
        if grant != Grant::Ignored {
            self.granted += u64::from(messages);
        }
        grant == Grant::Ring
    }
}

/// A consumer's subscribe options.
#[derive(Clone, Debug)]
pub(crate) struct SubscribeOptions {
    pub(crate) kind: SubscriptionKind,
    pub(crate) durable: bool,
    pub(crate) name: String,
    pub(crate) priority: i32,
    pub(crate) rank: Option<u64>,
    pub(crate) keys: KeyShared,
}

impl SubscribeOptions {
    /// Returns the request that attaches a consumer with these options.
    pub(crate) fn request(
        &self,
        topic: TopicId,
        subscription: &str,
        initial: InitialPosition,
        account: Account,
        slot: u32,
    ) -> Request {
        Request::from(Subscribe {
            kind: self.kind,
            initial,
            durable: self.durable,
            consumer: self.name.clone(),
            priority_level: self.priority,
            failover_rank: self.rank,
            key_shared: self.keys.clone(),
            slot,
            ..Subscribe::shared(topic, subscription, account)
        })
    }
}

/// Returns the request that opens the producer in `slot`.
pub(crate) fn producer_request(topic: TopicId, slot: u32) -> Request {
    let shared = OpenProducer::shared(topic, producer_name(slot));
    Request::from(OpenProducer { slot, ..shared })
}

/// Bit set of the unacked messages of an entry.
pub(crate) type AckSet = Vec<u64>;

/// Number of distinct producer names, small so that producers share them.
const NAMES: u32 = 2;

/// Returns the name of the producer in `slot`.
pub(crate) fn producer_name(slot: u32) -> String {
    format!("p{}", slot % NAMES)
}

/// Iterates over all producer names.
pub(crate) fn names() -> impl Iterator<Item = String> {
    (0..NAMES).map(producer_name)
}
