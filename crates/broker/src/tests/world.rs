//! Test harness: a broker with one topic, in memory by default.

use std::collections::BTreeMap;

use pelton_flow::{Grant, Granter};
use pelton_metrics::StageTimes;
use pelton_storage::{Durability, Log, Options as LogOptions, Position};

use super::disk::FakeDisk;
use crate::{
    Broker, ConsumerId, ConsumerOp, DeliveryId, DeliveryOp, Effect, Event, Handled,
    InitialPosition, KeyShared, Letters, LimitMessage, Now, OpenProducer, Options, Policy,
    ProducerId, Publish, Receipts, Reply, Request, RequestError, RequestId, SeekKind, Settlement,
    ShardOp, Subscribe, SubscriptionKind, SubscriptionOp, SubscriptionStats, TopicId, TopicOp, Why,
};

/// How the harness forwards dead letters to their topic in the same broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeadLetterMode {
    Works,
    /// Left in flight.
    Holds,
    /// Stored without confirmation.
    Unanswered,
    /// Rejected.
    Fails,
}

/// Offset added to a dead letter's token to form its request id.
const LETTER: u64 = 1 << 32;

/// How a consumer attaches.
#[derive(Clone, Debug)]
pub(super) struct ConsumerConfig {
    pub(super) kind: SubscriptionKind,
    pub(super) name: Option<String>,
    pub(super) priority_level: i32,
    pub(super) key_shared: KeyShared,
    /// Allows backlog and permits to coexist, as with limits or delays.
    pub(super) capped: bool,
}

impl Default for ConsumerConfig {
    fn default() -> Self {
        Self {
            kind: SubscriptionKind::Shared,
            name: None,
            priority_level: 0,
            key_shared: KeyShared::default(),
            capped: false,
        }
    }
}

/// The initial time.
pub(super) const START: Now = Now {
    mono_ns: 1,
    wall_ms: 1,
};

pub(super) struct World {
    pub(super) broker: Broker,
    pub(super) disk: FakeDisk,
    pub(super) now: Now,
    pub(super) topic: TopicId,
    pub(super) producer: ProducerId,
    pub(super) sequence: u64,
    pub(super) granters: BTreeMap<ConsumerId, Granter>,
    /// How the next consumers attach.
    pub(super) config: ConsumerConfig,
    /// Key hash of each entry published, by its number in the ledger.
    pub(super) hashes: Vec<u32>,
    /// Ack sets of partially acked deliveries, in order.
    pub(super) parts: Vec<(Position, Vec<u64>)>,
    pub(super) first_ledger: Option<u64>,
    /// Failover notifications, in order.
    pub(super) told: Vec<(ConsumerId, bool)>,
    /// Every delivery in order: consumer, position, messages, redeliveries.
    pub(super) got: Vec<(ConsumerId, Position, u32, u32)>,
    /// The last delivery of each entry to each consumer.
    deliveries: BTreeMap<(ConsumerId, Position), DeliveryId>,
    /// The number of messages that each consumer has been given.
    delivered: BTreeMap<ConsumerId, u32>,
    /// The shared tails that producers have been given.
    pub(super) lent: Vec<Effect>,
    pub(super) receipts: Vec<Receipts>,
    pub(super) replies: Vec<Result<Reply, RequestError>>,
    /// Old and new ids of the consumers reset by a seek.
    pub(super) resets: Vec<(ConsumerId, ConsumerId)>,
    /// Consumers notified of the end of the topic.
    pub(super) ended: Vec<ConsumerId>,
    /// Producers notified that they were fenced.
    pub(super) fenced: Vec<ProducerId>,
    /// Rate limit messages queued for other shards.
    pub(super) limit_messages: Vec<(u32, LimitMessage)>,
    /// Stage times of sampled, acked entries, with their sample weights.
    pub(super) stages: Vec<(StageTimes, u32)>,
    pub(super) dead_letter_mode: DeadLetterMode,
    pub(super) letters: Vec<(u64, Box<Letters>)>,
    /// Properties and bodies of deliveries that have properties, in order.
    pub(super) read: Vec<(Vec<u8>, Vec<u8>)>,
}

impl World {
    pub(super) fn new() -> Self {
        World::with(Durability::Memory)
    }

    /// Creates an in-memory world as shard `shard` of `shards`.
    pub(super) fn on_shard(shard: u32, shards: u32) -> Self {
        World::in_memory(Options {
            shard,
            shards,
            ..Options::default()
        })
    }

    pub(super) fn in_memory(options: Options) -> Self {
        let broker = Broker::new(Log::in_memory(LogOptions::default()), options);
        World::of(broker, FakeDisk::default(), Durability::Memory)
    }

    pub(super) fn with(durability: Durability) -> Self {
        if durability.is_stored() {
            return World::reopen(FakeDisk::default(), durability);
        }
        let options = Options::default();
        let broker = Broker::new(Log::in_memory(LogOptions::default()), options);
        World::of(broker, FakeDisk::default(), durability)
    }

    /// The same topic after a restart.
    pub(super) fn reopen(disk: FakeDisk, durability: Durability) -> Self {
        World::reopen_with(disk, durability, Options::default())
    }

    pub(super) fn reopen_with(disk: FakeDisk, durability: Durability, options: Options) -> Self {
        let mut disk = disk.reopened();
        let recovered = disk.recover();
        let options = Options {
            durable: true,
            tail_entries: disk.tail_entries,
            ..options
        };
        let mut broker = Broker::new(recovered.log, options);
        broker
            .restore(&disk.records(), &recovered.cursors, START)
            .expect("the records are good");
        World::of(broker, disk, durability)
    }

    pub(super) fn of(broker: Broker, disk: FakeDisk, durability: Durability) -> Self {
        let mut world = World {
            broker,
            disk,
            now: START,
            topic: TopicId(0),
            producer: ProducerId { slot: 0, serial: 0 },
            sequence: 0,
            granters: BTreeMap::new(),
            config: ConsumerConfig::default(),
            hashes: Vec::new(),
            parts: Vec::new(),
            told: Vec::new(),
            first_ledger: None,
            got: Vec::new(),
            deliveries: BTreeMap::new(),
            delivered: BTreeMap::new(),
            lent: Vec::new(),
            receipts: Vec::new(),
            replies: Vec::new(),
            resets: Vec::new(),
            ended: Vec::new(),
            fenced: Vec::new(),
            limit_messages: Vec::new(),
            stages: Vec::new(),
            dead_letter_mode: DeadLetterMode::Works,
            letters: Vec::new(),
            read: Vec::new(),
        };
        let name = "t".to_owned();
        let open = Request::open_topic(name, durability);
        let Ok(Reply::Topic(topic)) = world.ask(open) else {
            panic!("no topic")
        };
        world.topic = topic;
        let open = Request::from(OpenProducer::shared(topic, "p"));
        match world.ask(open) {
            Ok(Reply::Producer(opened)) => world.producer = opened.id,
            Err(RequestError::Terminated { .. }) => {}
            other => panic!("{other:?}"),
        }
        world
    }

    pub(super) fn send(&mut self, event: Event<'_>) {
        assert_eq!(self.broker.handle(event, self.now), Handled::Taken);
    }

    pub(super) fn send_from(&mut self, consumer: ConsumerId, how: Settlement) {
        self.send(Event::Settle {
            consumer,
            how: &how,
        });
    }

    pub(super) fn ask(&mut self, request: Request) -> Result<Reply, RequestError> {
        assert!(self.replies.is_empty(), "an answer nobody took");
        self.begin(request);
        for _ in 0..100 {
            self.carry_out_all();
            if let Some(reply) = self.replies.pop() {
                return reply;
            }
            self.now.mono_ns += 1;
            self.send(Event::Tick);
        }
        panic!("no answer");
    }

    /// Sends a request without waiting for the reply.
    pub(super) fn begin(&mut self, request: Request) {
        self.send(Event::Request {
            id: RequestId(1),
            request,
        });
    }

    fn carry_out_all(&mut self) {
        loop {
            while let Some(effect) = self.broker.poll_effect() {
                self.carry_out(effect);
            }
            if self.carry_mail() {
                continue;
            }
            let Some(done) = self.disk.next_done() else {
                return;
            };
            self.send(done);
        }
    }

    /// Forwards the queued dead letters. Returns `true` if there were any.
    fn carry_mail(&mut self) -> bool {
        if self.dead_letter_mode == DeadLetterMode::Holds {
            return false;
        }
        let letters = std::mem::take(&mut self.letters);
        let any = !letters.is_empty();
        for (token, letter) in letters {
            if self.dead_letter_mode == DeadLetterMode::Fails {
                let stored = Err("no room".to_owned());
                self.send(Event::DeadLettered { token, stored });
                continue;
            }
            let request = Request::Shard(ShardOp::DeadLetter(letter));
            let id = RequestId(LETTER + token);
            self.send(Event::Request { id, request });
        }
        any
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::HandOver { consumer, run } => {
                for slot in run.first_slot..run.first_slot + run.count {
                    let meta = run.block.meta(slot);
                    self.got
                        .push((consumer, meta.position, meta.messages, run.redeliveries));
                    let number = self.delivered.entry(consumer).or_default();
                    *number += run.still.as_ref().map_or(meta.messages, |_| run.messages);
                    let delivery = DeliveryId {
                        ordinal: run.first_ordinal + u64::from(slot - run.first_slot),
                        number: *number,
                    };
                    self.deliveries.insert((consumer, meta.position), delivery);
                    let properties = run.block.properties(slot);
                    if !properties.is_empty() {
                        let body = run.block.body(slot).to_vec();
                        self.read.push((properties.to_vec(), body));
                    }
                    if let Some(still) = &run.still {
                        self.parts.push((meta.position, still.to_vec()));
                    }
                }
            }
            Effect::Active { consumer, active } => self.told.push((consumer, active)),
            Effect::Receipts(receipts) => self.receipts.push(receipts),
            Effect::Reply { id, reply } if id.0 >= LETTER => {
                if self.dead_letter_mode == DeadLetterMode::Works {
                    self.send(Event::DeadLettered {
                        token: id.0 - LETTER,
                        stored: reply.map_err(|it| it.to_string()).map(|it| match it {
                            Reply::Letters(count) => count,
                            other => panic!("{other:?}"),
                        }),
                    });
                }
            }
            Effect::Reply { reply, .. } => self.replies.push(reply),
            Effect::DeadLetter { token, letters } => self.letters.push((token, letters)),
            Effect::Reset {
                consumer,
                becomes,
                granter,
            } => {
                self.granters.remove(&consumer);
                self.granters.insert(becomes, granter);
                self.resets.push((consumer, becomes));
            }
            Effect::EndOfTopic { consumer } => self.ended.push(consumer),
            Effect::Limit { to, message } => self.limit_messages.push((to, message)),
            Effect::Warning(_) => {}
            // The tests of pools look at the offers themselves.
            Effect::Dispatched { .. }
            | Effect::Offered { .. }
            | Effect::Wake { .. }
            | Effect::Answered { .. } => {}
            Effect::Stages { spent_ns, samples } => self.stages.push((spent_ns, samples)),
            Effect::Fenced { producer } => self.fenced.push(producer),
            Effect::Tail { .. } => self.lent.push(effect),
            Effect::Terminated { .. }
            | Effect::Credit { .. }
            | Effect::Deduplicates { .. }
            | Effect::LogState(_) => {}
            other => self.disk.carry_out(other),
        }
    }

    /// Runs until idle and returns the number of deliveries.
    pub(super) fn run_until_idle(&mut self) -> usize {
        let before = self.got.len();
        loop {
            self.now.mono_ns += 1;
            self.send(Event::Tick);
            self.carry_out_all();
            self.check();
            if !self.broker.has_work() {
                return self.got.len() - before;
            }
        }
    }

    pub(super) fn publish(&mut self, entries: usize, messages: u32) {
        for _ in 0..entries {
            self.publish_keyed(0, messages);
        }
    }

    pub(super) fn publish_keyed(&mut self, key_hash: u32, messages: u32) {
        self.publish_with(|entry| {
            entry.key_hash = key_hash;
            entry.messages = messages;
        });
    }

    /// Publishes a single message, customized by `with`.
    pub(super) fn publish_with(&mut self, with: impl FnOnce(&mut Publish<'_>)) {
        let (sequence, body) = (self.sequence, self.sequence.to_le_bytes());
        let mut entry = Publish {
            body: &body,
            messages: 1,
            sequence,
            arrived_ns: 1,
            ..Publish::default()
        };
        with(&mut entry);
        let key_hash = entry.key_hash;
        self.send(Event::Publish {
            producer: self.producer,
            entry: &entry,
        });
        self.hashes.push(key_hash);
        self.sequence += 1;
    }

    pub(super) fn try_attach(
        &mut self,
        slot: u32,
        kind: SubscriptionKind,
    ) -> Result<ConsumerId, RequestError> {
        self.subscribe("s", slot, |asked| asked.kind = kind)
    }

    /// Subscribes, by default Shared, durable and from the first entry. `ask` edits the request.
    pub(super) fn subscribe(
        &mut self,
        subscription: &str,
        slot: u32,
        ask: impl FnOnce(&mut Subscribe),
    ) -> Result<ConsumerId, RequestError> {
        let (granter, account) = Granter::pair();
        let name = self
            .config
            .name
            .clone()
            .unwrap_or_else(|| format!("c{slot}"));
        let mut asked = Subscribe {
            consumer: name,
            priority_level: self.config.priority_level,
            key_shared: self.config.key_shared.clone(),
            slot,
            ..Subscribe::shared(self.topic, subscription, account)
        };
        ask(&mut asked);
        match self.ask(Request::from(asked))? {
            Reply::Consumer(id) => {
                self.granters.insert(id, granter);
                Ok(id)
            }
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn attach(&mut self, slot: u32) -> ConsumerId {
        self.try_attach(slot, self.config.kind).unwrap()
    }

    pub(super) fn flow(&mut self, consumer: ConsumerId, permits: u32) -> usize {
        if self.granters.get_mut(&consumer).unwrap().grant(permits) == Grant::Ring {
            self.send(Event::Granted { consumer });
        }
        self.run_until_idle()
    }

    pub(super) fn ack(&mut self, consumer: ConsumerId, position: Position) {
        self.send_from(consumer, Settlement::Ack(position));
    }

    /// Returns the last delivery of an entry to a consumer.
    pub(super) fn delivery(&self, consumer: ConsumerId, position: Position) -> DeliveryId {
        self.deliveries[&(consumer, position)]
    }

    /// Acts on the last delivery of an entry, as the library does.
    pub(super) fn apply(&mut self, consumer: ConsumerId, position: Position, op: DeliveryOp) {
        self.send_from(consumer, self.delivery(consumer, position).with(op));
    }

    /// Nacks as the server does.
    pub(super) fn nack(&mut self, consumer: ConsumerId, position: Position) {
        self.send_from(consumer, Settlement::Nack(position));
    }

    pub(super) fn ack_all(&mut self) {
        for (consumer, position, ..) in self.got.clone() {
            self.ack(consumer, position);
        }
        self.run_until_idle();
    }

    pub(super) fn close(&mut self, consumer: ConsumerId) {
        let done = self.ask(Request::Consumer(consumer, ConsumerOp::Close));
        assert!(matches!(done, Ok(Reply::Done)));
        self.run_until_idle();
    }

    /// Returns the count of a warning since the previous call.
    pub(super) fn take_warnings(&mut self, kind: pelton_metrics::Warning) -> u64 {
        self.run_until_idle();
        let mut metrics = pelton_metrics::ShardMetrics::new();
        self.broker.drain_metrics(&mut metrics);
        metrics.counters.warnings(kind)
    }

    pub(super) fn stats(&mut self) -> SubscriptionStats {
        let Ok(Reply::Stats(mut stats)) = self.ask(Request::Shard(ShardOp::Stats)) else {
            panic!("no stats")
        };
        stats.topics[0].subscriptions.remove(0)
    }

    /// Returns the first subscription's reasons for waiting, with their start times.
    pub(super) fn why(&mut self) -> Vec<(u64, Why)> {
        let request = Request::Topic(self.topic, TopicOp::Explain);
        let Ok(Reply::Explain(mut all)) = self.ask(request) else {
            panic!("no explanation")
        };
        let reasons = all.drain(..).next().map_or(Vec::new(), |one| one.reasons);
        self.check_wait(&reasons);
        reasons
            .into_iter()
            .map(|reason| (reason.since_unix_ms, reason.why))
            .collect()
    }

    /// Checks that wait time is attributed to one of the reported reasons.
    fn check_wait(&self, reasons: &[crate::Reason]) {
        let sub = self.broker.first_sub();
        let (counted, _) = sub
            .counters()
            .waited(1 << 62)
            .iter()
            .max_by_key(|it| it.1)
            .unwrap();
        let is_it = |reason| serde_json::to_value(reason).unwrap()["kind"] == counted;
        // Unsynced entries and log failures do not schedule a dispatch.
        let is_older = sub.is_scheduled() || counted == "caught_up";
        assert!(
            is_older || reasons.iter().any(is_it),
            "{counted}: {reasons:?}"
        );
    }

    /// Advances both clocks to this Unix millisecond without firing timers on the way.
    pub(super) fn at_ms(&mut self, wall_ms: u64) {
        self.now = Now {
            mono_ns: wall_ms * 1_000_000,
            wall_ms,
        };
    }

    pub(super) fn permits(&mut self, name: &str) -> i64 {
        let stats = self.stats();
        stats
            .consumers
            .iter()
            .find(|c| c.name == name)
            .unwrap()
            .available_permits
    }

    /// Checks that the unacked counts agree and that no consumer with permits is stalled.
    pub(super) fn check(&mut self) {
        let stats = self.broker.stats();
        for sub in stats.topics.iter().take(1).flat_map(|t| &t.subscriptions) {
            let held: u64 = sub.consumers.iter().map(|c| c.unacked_messages).sum();
            assert_eq!(held, sub.unacked_messages);
            assert!(sub.unacked_messages <= sub.backlog_messages);
            let rotation = [SubscriptionKind::Exclusive, SubscriptionKind::Shared];
            if !rotation.contains(&self.config.kind) || self.config.capped {
                continue;
            }
            let waiting = sub.backlog_messages > sub.unacked_messages && !sub.seeking;
            let asked = sub.consumers.iter().any(|c| c.available_permits > 0);
            assert!(
                self.broker.has_work() || !(waiting && asked),
                "a lost wake-up: {sub:?}"
            );
        }
    }

    /// Advances time, firing timers, and returns the number of deliveries.
    pub(super) fn pass_ns(&mut self, ns: u64) -> usize {
        let (before, until) = (self.got.len(), self.now.mono_ns + ns);
        while let Some(due_ns) = self
            .broker
            .next_deadline()
            .filter(|&due_ns| due_ns <= until)
        {
            self.move_clocks(due_ns.saturating_sub(1));
            self.run_until_idle();
        }
        self.move_clocks(until);
        self.run_until_idle();
        self.got.len() - before
    }

    /// Advances both clocks to at least `mono_ns`.
    fn move_clocks(&mut self, mono_ns: u64) {
        let mono_ns = self.now.mono_ns.max(mono_ns);
        self.now.wall_ms += mono_ns / 1_000_000 - self.now.mono_ns / 1_000_000;
        self.now.mono_ns = mono_ns;
    }

    /// Advances time until the wall clock reaches `wall_ms`.
    pub(super) fn pass_until_ms(&mut self, wall_ms: u64) -> usize {
        let ms = wall_ms - self.now.wall_ms;
        let into_ms = self.now.mono_ns % 1_000_000;
        self.pass_ns(ms * 1_000_000 - into_ms.min(ms * 1_000_000))
    }

    pub(super) fn policy(&mut self, policy: Policy) -> usize {
        let (topic, policy) = (self.topic, Box::new(policy));
        let done = self.ask(Request::Topic(topic, TopicOp::SetPolicy(policy)));
        assert!(matches!(done, Ok(Reply::Done)));
        self.run_until_idle()
    }

    /// Releases the topic's unclaimed entries, with a reader in `slot` that starts after them.
    pub(super) fn pass_all(&mut self, slot: u32) {
        let reader = self.subscribe(&format!("r{slot}"), slot, |it| {
            (it.durable, it.initial) = (false, crate::InitialPosition::Latest);
        });
        reader.unwrap();
    }

    /// Sets the policy from JSON.
    pub(super) fn policy_of(&mut self, json: &str) -> usize {
        self.policy(serde_json::from_str(json).unwrap())
    }

    /// Seeks subscription "s" to its first entry.
    pub(super) fn seek_earliest(&mut self) {
        let (topic, subscription) = (self.topic, "s".to_owned());
        let to = InitialPosition::Earliest.into();
        self.ask(Request::Subscription(
            topic,
            subscription,
            SubscriptionOp::Seek(to, SeekKind::Plain),
        ))
        .unwrap();
    }

    /// Takes the recorded deliveries as (consumer slot, entry number).
    pub(super) fn take_entries(&mut self) -> Vec<(u32, u64)> {
        let got = std::mem::take(&mut self.got);
        got.into_iter()
            .map(|got| (got.0.slot, got.1.entry))
            .collect()
    }
}
