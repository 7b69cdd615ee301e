//! Drives one shard's broker, translating to and from its events, requests and effects.

use std::collections::BTreeMap;
use std::sync::Arc;

use pelton_broker::fake::{Disk, Meta};
use pelton_broker::flow::Granter;
use pelton_broker::storage::{
    CursorState, DiskDone, Durability, EntryBuf, LeaseReader, Log, Options as LogOptions, Position,
    Recovered, SharedTail, SubKey, TopicKey,
};
use pelton_broker::{
    Broker, BrokerStats, ConsumerId, Effect, Event, Handled, Letters, LogState, MetaDone, Now,
    Options, ProducerId, Publish, Receipts, Reply, Request, RequestError, RequestId, Settlement,
    ShardOp, TOPIC_PREFIX, TopicRecord, Why, producer_number,
};

use crate::check::{Check, ensure};
use crate::client::{AckSet, names};

#[derive(Debug)]
pub(crate) struct Driver {
    broker: Broker,
    shard: usize,
    /// Output of the last turn that follows its effects.
    receipts: Vec<Receipts>,
    /// Whether a disk operation has completed since [`Driver::take_follow_up`].
    has_follow_up: bool,
}

/// A broker effect that the simulation observes.
#[derive(Debug)]
pub(crate) enum Output {
    Delivery(Delivery),
    Lease(ConsumerId, LeaseReader),
    /// The limit of a consumer's read lease may have changed.
    Wake(ConsumerId),
    /// A producer may append entries with sequence ids during this opening of the shared tail.
    Credit(ProducerId, u64),
    /// A producer may append to this tail, which has a watermark.
    Tail(ProducerId, Arc<SharedTail>),
    /// A seek replaced the first consumer id with the second.
    Reset(ConsumerId, ConsumerId, Granter),
    /// The consumer reached the end of a terminated topic.
    EndOfTopic(ConsumerId),
    Terminated(ProducerId),
    /// A dead letter to publish, and the id under which to report the outcome.
    Letter(u64, Box<Letters>),
    /// A Failover consumer became active or inactive.
    Active(ConsumerId, bool),
    Receipts(Receipts),
    Reply(u64, Result<Reply, RequestError>),
    /// A topic's metadata record is being written or removed.
    Write(String, Option<Box<TopicRecord>>),
    Poisoned,
}

/// Consecutive entries delivered to one consumer.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) consumer: ConsumerId,
    pub(crate) first_ordinal: u64,
    pub(crate) entries: Vec<DeliveredEntry>,
    pub(crate) messages: u32,
    pub(crate) redeliveries: u32,
    pub(crate) still: Option<AckSet>,
}

impl Delivery {
    /// Returns the position, the ordinal and the unacked messages of each entry.
    pub(crate) fn each(&self) -> impl Iterator<Item = (Position, u64, u32)> {
        let entries = self.entries.iter().zip(self.first_ordinal..);
        entries.map(|(entry, ordinal)| {
            // A partly acked batch is a run of its own.
            let messages = (self.still.as_ref()).map_or(entry.messages, |_| self.messages);
            (entry.position, ordinal, messages)
        })
    }
}

/// A delivered entry.
#[derive(Clone, Debug)]
pub(crate) struct DeliveredEntry {
    pub(crate) position: Position,
    pub(crate) body: Vec<u8>,
    pub(crate) messages: u32,
    pub(crate) key_hash: u32,
    pub(crate) sequence: u64,
    pub(crate) publish_ms: u64,
    pub(crate) properties: Vec<u8>,
}

impl DeliveredEntry {
    pub(crate) fn at(block: &EntryBuf, slot: u32) -> DeliveredEntry {
        let meta = block.meta(slot);
        DeliveredEntry {
            position: meta.position,
            body: block.body(slot).to_vec(),
            messages: meta.messages,
            key_hash: meta.key_hash,
            sequence: meta.sequence,
            publish_ms: meta.publish_ms,
            properties: block.properties(slot).to_vec(),
        }
    }
}

/// A recovered topic.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) record: TopicRecord,
    pub(crate) durability: Durability,
    pub(crate) positions: Vec<Position>,
    /// The ordinals of those entries, and that of the next.
    pub(crate) ordinals: Vec<usize>,
    pub(crate) end: usize,
    /// Highest sequence id per producer name.
    pub(crate) sequences: BTreeMap<String, u64>,
    /// Cursors by durable subscription id.
    pub(crate) cursors: Vec<(u64, CursorState)>,
}

#[derive(Debug)]
pub(crate) struct Opened {
    pub(crate) core: Driver,
    pub(crate) found: Vec<Found>,
    pub(crate) clean: bool,
}

impl Driver {
    /// Recovers the log and starts a broker. Recovers twice to check that repairs are idempotent.
    pub(crate) fn open(
        shard: usize,
        options: &LogOptions,
        disk: &mut Disk,
        records: &[(String, Vec<u8>)],
        now: Now,
    ) -> Result<Opened, String> {
        Driver::open_with(shard, options, disk, records, now, |_, _| {})
    }

    /// Like [`Driver::open`]. `prepare` gets the log and the options before the broker does.
    pub(crate) fn open_with(
        shard: usize,
        options: &LogOptions,
        disk: &mut Disk,
        records: &[(String, Vec<u8>)],
        now: Now,
        prepare: impl FnOnce(&mut Log, &mut Options),
    ) -> Result<Opened, String> {
        let first = recover(options, disk)?;
        for repair in &first.repairs {
            disk.repair(repair);
        }
        let mut again = recover(options, disk)?;
        let extent = |it: &Recovered| (it.report.entries, it.report.end);
        if again.cursors != first.cursors || extent(&again) != extent(&first) {
            return Err("second recovery gave a different result".to_owned());
        }
        if let Some(torn) = again.report.torn {
            return Err(format!("{torn:?} is still torn after the repairs"));
        }
        let clean = first.report.clean;
        let found = look(first.log, &first.cursors, shard, records)?;
        let mut options = Options {
            shard: shard as u32,
            durable: true,
            ..Options::default()
        };
        prepare(&mut again.log, &mut options);
        let mut broker = Broker::new(again.log, options);
        let restored = broker.restore(records, &again.cursors, now);
        if let [lost, ..] = &restored.map_err(|error| error.to_string())?[..] {
            return Err(format!("the metadata lacks {lost:?}"));
        }
        let core = Driver::of(broker, shard);
        Ok(Opened { core, found, clean })
    }

    /// Returns a driver without topics, which stands in while no process runs.
    pub(crate) fn stopped() -> Driver {
        let log = Log::in_memory(LogOptions::default());
        Driver::of(Broker::new(log, Options::default()), 0)
    }

    fn of(broker: Broker, shard: usize) -> Driver {
        Driver {
            broker,
            shard,
            receipts: Vec::new(),
            has_follow_up: false,
        }
    }

    pub(crate) fn ask(&mut self, id: u64, request: Request, now: Now) {
        let id = RequestId(id);
        self.event(Event::Request { id, request }, now);
    }

    /// Returns the broker, for driving migrations.
    pub(crate) fn broker(&mut self) -> &mut Broker {
        &mut self.broker
    }

    pub(crate) fn send(&mut self, consumer: ConsumerId, how: &Settlement, now: Now) {
        self.event(Event::Settle { consumer, how }, now);
    }

    /// Returns `false` if the publish was held and must be retried.
    pub(crate) fn publish(&mut self, producer: ProducerId, entry: Publish<'_>, now: Now) -> bool {
        let entry = &entry;
        let event = Event::Publish { producer, entry };
        self.broker.handle(event, now) == Handled::Taken
    }

    pub(crate) fn granted(&mut self, consumer: ConsumerId, now: Now) {
        self.event(Event::Granted { consumer }, now);
    }

    pub(crate) fn acked(&mut self, consumer: ConsumerId, now: Now) {
        let slot = consumer.slot;
        self.event(Event::Acked { slot }, now);
    }

    pub(crate) fn disk_done(&mut self, done: DiskDone, now: Now) {
        self.has_follow_up = true;
        self.event(Event::Disk(done), now);
    }

    /// Returns whether a shard would run another turn after this one, because an operation has completed.
    pub(crate) fn take_follow_up(&mut self) -> bool {
        std::mem::take(&mut self.has_follow_up)
    }

    pub(crate) fn meta_done(&mut self, done: MetaDone, now: Now) {
        self.event(Event::Meta(done), now);
    }

    pub(crate) fn dead_lettered(&mut self, token: u64, stored: usize, now: Now) {
        let stored = Some(stored)
            .filter(|&it| it > 0)
            .ok_or_else(|| "lost".to_owned());
        self.event(Event::DeadLettered { token, stored }, now);
    }

    pub(crate) fn tick(&mut self, now: Now) {
        self.broker.dispatch(now);
        self.commit();
    }

    /// The second half of [`Driver::tick`].
    pub(crate) fn commit(&mut self) {
        self.receipts.extend(self.broker.commit());
    }

    pub(crate) fn event(&mut self, event: Event<'_>, now: Now) {
        let handled = self.broker.handle(event, now);
        assert_eq!(handled, Handled::Taken, "only publishes are held");
    }

    /// Begins a shutdown at `now`. Closing a shared tail delivers entries, and judges their age by the last time that
    /// the broker was told. A shard closes it within a turn, so that time is never an old one.
    pub(crate) fn close(&mut self, now: Now) {
        self.broker.follow_wall_clock(now);
        self.broker.close();
    }

    pub(crate) fn is_quiescent(&self) -> bool {
        self.broker.is_quiescent() && !self.broker.has_work()
    }

    /// Like [`Driver::is_quiescent`], although passes may be scheduled.
    pub(crate) fn is_stored(&self) -> bool {
        self.broker.is_quiescent()
    }

    pub(crate) fn has_work(&self) -> bool {
        self.broker.has_work()
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.broker.next_deadline()
    }

    /// Checks that every backlog has a dispatch scheduled or a reason to wait. The watchdog is off,
    /// so it cannot hide a lost wake-up.
    pub(crate) fn check_reasons(&mut self) -> Check {
        let unexplained = self.broker.unexplained();
        ensure("unexplained stall", unexplained.is_none(), || {
            format!("{unexplained:?} is stalled")
        })?;
        let faults = self.broker.take_faults();
        ensure("permit balance", faults.permit_violations == 0, || {
            format!("{faults:?}")
        })
    }

    /// Returns `true` if a subscription is backing off after a failed read.
    pub(crate) fn waits_for_retry(&mut self, now: Now) -> bool {
        let rests = |why: &Why| {
            matches!(
                why,
                Why::ReadFailed {
                    retry_in_ms: 1..,
                    ..
                }
            )
        };
        self.next_deadline().is_some() && {
            let all = self.broker.explain(None, now, |_, _| {});
            all.iter()
                .flat_map(|one| &one.reasons)
                .any(|reason| rests(&reason.why))
        }
    }

    /// Returns the statistics of all topics. Fails if reading them causes another effect.
    pub(crate) fn stats(&mut self, now: Now) -> Result<BrokerStats, String> {
        let (id, request) = (RequestId(u64::MAX), Request::Shard(ShardOp::Stats));
        self.event(Event::Request { id, request }, now);
        match (self.broker.poll_effect(), self.broker.poll_effect()) {
            (
                Some(Effect::Reply {
                    reply: Ok(Reply::Stats(stats)),
                    ..
                }),
                None,
            ) => Ok(*stats),
            other => Err(format!("reading statistics gave {other:?}")),
        }
    }

    /// Drains all effects, submitting disk and metadata operations and returning the rest.
    pub(crate) fn drain(&mut self, disk: &mut Disk, meta: &mut Meta, now: Now) -> Vec<Output> {
        let mut out = Vec::new();
        while let Some(effect) = self.broker.poll_effect() {
            match effect {
                Effect::Lease { consumer, reader } => out.push(Output::Lease(consumer, *reader)),
                Effect::Credit { producer, opening } => out.push(Output::Credit(producer, opening)),
                Effect::Tail { producer, tail } => out.push(Output::Tail(producer, tail)),
                Effect::Wake { consumer } | Effect::Answered { consumer } => {
                    out.push(Output::Wake(consumer))
                }
                Effect::HandOver { consumer, run } => {
                    let slots = run.first_slot..run.first_slot + run.count;
                    let entry = |slot| DeliveredEntry::at(&run.block, slot);
                    out.push(Output::Delivery(Delivery {
                        consumer,
                        first_ordinal: run.first_ordinal,
                        entries: slots.map(entry).collect(),
                        messages: run.messages,
                        redeliveries: run.redeliveries,
                        still: run.still.map(Vec::from),
                    }));
                }
                Effect::Active { consumer, active } => out.push(Output::Active(consumer, active)),
                Effect::Receipts(receipts) => out.push(Output::Receipts(receipts)),
                Effect::Reply { id, reply } => out.push(Output::Reply(id.0, reply)),
                Effect::Disk(op) => {
                    if let Some(done) = disk.submit(op) {
                        self.disk_done(done, now);
                    }
                }
                Effect::Meta(op) => {
                    for (key, value) in &op.writes {
                        let Some(name) = key.strip_prefix(TOPIC_PREFIX) else {
                            continue;
                        };
                        let record = value.as_ref().map(|value| {
                            let record = TopicRecord::decode(key, value);
                            Box::new(record.expect("the broker writes valid records"))
                        });
                        out.push(Output::Write(name.to_owned(), record));
                    }
                    meta.begin(self.shard, op);
                }
                Effect::LogState(LogState::Poisoned(_)) => out.push(Output::Poisoned),
                Effect::LogState(LogState::Open | LogState::AtMargin | LogState::DiskFull)
                | Effect::Stages { .. }
                | Effect::Deduplicates { .. }
                | Effect::Warning(_) => {}
                Effect::Reset {
                    consumer,
                    becomes,
                    granter,
                } => out.push(Output::Reset(consumer, becomes, granter)),
                Effect::EndOfTopic { consumer } => out.push(Output::EndOfTopic(consumer)),
                Effect::Terminated { producer } => out.push(Output::Terminated(producer)),
                Effect::DeadLetter { token, letters } => out.push(Output::Letter(token, letters)),
                other @ (Effect::Fenced { .. }
                | Effect::Dispatched { .. }
                | Effect::Offered { .. }
                | Effect::PoolReset { .. }
                | Effect::Gap { .. }
                | Effect::Limit { .. }) => {
                    unreachable!("unexpected effect {other:?}")
                }
            }
        }
        out.extend(self.receipts.drain(..).map(Output::Receipts));
        out
    }
}

fn recover(options: &LogOptions, disk: &Disk) -> Result<Recovered, String> {
    let mut read = |id, offset, into: &mut [u8]| disk.read(id, offset, into);
    let recovered = Log::recover(options.clone(), &disk.infos(), &mut read);
    recovered.map_err(|error| error.to_string())
}

/// Opens the shard's topics in a separate log for inspection.
fn look(
    mut log: Log,
    cursors: &[CursorState],
    shard: usize,
    records: &[(String, Vec<u8>)],
) -> Result<Vec<Found>, String> {
    let mut found = Vec::new();
    for (key, value) in records {
        if !key.starts_with(TOPIC_PREFIX) {
            continue;
        }
        let record = TopicRecord::decode(key, value).map_err(|error| error.to_string())?;
        if record.shard as usize != shard {
            continue;
        }
        let durability = match record.durability.as_str() {
            "written" => Durability::Written,
            _ => Durability::Synced,
        };
        let slot = log.open_topic(TopicKey(record.key), durability);
        let (ordinals, positions) = (log.first(slot)..log.end(slot))
            .filter(|&ordinal| log.live_from(slot, ordinal).start == ordinal)
            .filter_map(|ordinal| Some((ordinal as usize, log.position(slot, ordinal)?)))
            .unzip();
        let of_topic = |c: &&CursorState| c.topic == TopicKey(record.key);
        let cursors = cursors.iter().filter(of_topic).map(|cursor| {
            let SubKey(key) = cursor.sub;
            (key, cursor.clone())
        });
        // A cursor in the log takes precedence over the start position in the metadata.
        let starts = record.subscriptions.iter().filter_map(|sub| {
            let (ledger, entry) = sub.starts_after?;
            let start = CursorState {
                attempts: Vec::new(),
                topic: TopicKey(record.key),
                sub: SubKey(sub.key),
                mark_delete: Some(Position { ledger, entry }),
                acked: Default::default(),
                partial: Vec::new(),
            };
            Some((sub.key, start))
        });
        found.push(Found {
            cursors: cursors.chain(starts).collect(),
            sequences: names()
                .filter_map(|name| {
                    let sequence = log.last_sequence(slot, producer_number(&name))?;
                    Some((name, sequence))
                })
                .collect(),
            positions,
            ordinals,
            end: log.end(slot) as usize,
            durability,
            record,
        });
    }
    Ok(found)
}
