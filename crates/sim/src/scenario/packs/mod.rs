//! Topics whose entries outlive a very short log, so that they are packed, removed, merged, evicted
//! from the index and moved between shards, under disk faults and crashes.
//!
//! Receipted entries must be delivered until they are acked, and flushed acks must persist. Backlogs
//! must be counted correctly, the log must stay short, and no pack may outlive its entries.

mod model;

use std::cell::Cell;

use pelton_broker::fake::{Disk, Rng};
use pelton_broker::storage::{Durability, LogStats, Options as LogOptions, Position};
use pelton_broker::{
    ConsumerOp, DeliveryOp, InitialPosition, KeyShared, MemoryPart, Now, Outcome, ProducerId,
    Publish, Reply, Request, SeekKind, Settlement, SkipTo, SubscriptionKind, SubscriptionOp,
    TopicStats, Why,
};

use self::model::{Due, Entry, READER, SUBS};
use crate::check::{Check, Violation, ensure};
use crate::client::{Consumer, SubscribeOptions, producer_request};
use crate::driver::{Driver, Output};
use crate::scenario::shards::{SHARDS, Shards};
use crate::scenario::{ROUNDS_MAX, Totals};
use crate::steps::{End, Step, run_steps};

const TOPICS: [&str; 3] = ["hot", "a", "b"];
const SUB_NAMES: [&str; SUBS] = ["s0", "s1", "reader"];
const KINDS: [SubscriptionKind; 3] = [
    SubscriptionKind::Shared,
    SubscriptionKind::KeyShared,
    SubscriptionKind::Exclusive,
];
const DELAY_MS: u64 = 20_000;

/// Runs the steps, recording progress in `at`.
pub(crate) fn run(seed: u64, steps: &[Step], at: &Cell<usize>) -> Result<Totals, Violation> {
    let mut world = World::new(seed)?;
    run_steps(steps, at, |step| world.step(step))?;
    world.finish()?;
    Ok(world.shards.totals)
}

/// A subscription, as the indices of its topic and of its name.
type Sub = (usize, usize);

#[derive(Debug)]
struct World {
    shards: Shards,
    durability: Durability,
    kinds: [SubscriptionKind; SUBS],
    topics: [Topic; TOPICS.len()],
    /// Pending flush requests and the acks that each covers.
    flushes: Vec<(u64, Sub, Vec<usize>)>,
}

#[derive(Debug, Default)]
struct Topic {
    entries: Vec<Entry>,
    producer: Option<ProducerId>,
    /// Numbers of the entries published since the last restart.
    sent: Vec<usize>,
    consumers: [Option<Consumer>; SUBS],
}

fn log_options(rng: &mut Rng) -> LogOptions {
    LogOptions {
        segment_bytes: 64 << 10,
        overcommits: true,
        log_bytes: 64 << 10 << rng.below(2),
        index_bytes: [0, 0, 4 << 10, 1 << 20][rng.below(4) as usize],
        collect_bytes: 8 << 10 << rng.below(4),
        collect_write_bytes: 12 << 10,
        tail_bytes: 16 << 10,
        read_buffers: 1 + rng.below(6) as u32,
        read_buffer_bytes: 16 << 10,
        entry_bytes_max: 24 << 10,
        ack_delay_ns: [20_000, 100_000_000][rng.below(2) as usize],
        log_index_bytes: [16 << 10, 48 << 20][rng.below(2) as usize],
        tracking_bytes: [1 << 10, 8 << 10, 64 << 20][rng.below(3) as usize],
        log_id: 0x9AC5,
        ..LogOptions::default()
    }
}

fn topic_stats(core: &mut Driver, now: Now) -> Result<Vec<TopicStats>, Violation> {
    let rule = "statistics";
    Ok(core
        .stats(now)
        .map_err(|what| Violation { rule, what })?
        .topics)
}

fn sub_of(pick: u8) -> Sub {
    let pick = usize::from(pick);
    (pick % TOPICS.len(), pick / TOPICS.len() % SUBS)
}

impl World {
    fn new(seed: u64) -> Result<World, Violation> {
        let mut rng = Rng(seed);
        let mut world = World {
            shards: Shards::new(log_options(&mut rng)),
            durability: [Durability::Synced, Durability::Written][(seed % 2) as usize],
            kinds: [(); SUBS].map(|()| KINDS[rng.below(3) as usize]),
            topics: Default::default(),
            flushes: Vec::new(),
        };
        world.open()?;
        Ok(world)
    }

    fn open(&mut self) -> Check {
        self.shards.open(&TOPICS)?;
        for (topic, name) in TOPICS.into_iter().enumerate() {
            self.ask(topic, Request::open_topic(name.to_owned(), self.durability))?;
            let request = producer_request(self.shards.id(name), topic as u32);
            if let Reply::Producer(opened) = self.ask(topic, request)? {
                self.topics[topic].producer = Some(opened.id);
            }
            (0..READER).try_for_each(|sub| self.attach((topic, sub)))?;
        }
        Ok(())
    }

    fn step(&mut self, step: Step) -> Check {
        self.shards.now.mono_ns += 1_000;
        let sub = match step {
            Step::Publish {
                producer,
                entries,
                size,
            } => {
                let topic = usize::from(producer) % TOPICS.len();
                let bytes = usize::from(size) * if size % 8 == 0 { 40 } else { 1 };
                for at in 0..3 * entries {
                    self.publish(topic, bytes, size.wrapping_add(at));
                }
                return self.pump();
            }
            Step::OpenProducer { .. } | Step::OpenTopic { .. } => return self.churn(),
            Step::SetWall { .. } => return self.pass_ms(1_100),
            Step::Crash { end, rng } => return self.crash(end, u64::from(rng)),
            Step::DeleteTopic { .. } => {
                self.shards.abort_migration();
                return self.pump();
            }
            Step::Grant { consumer, .. }
            | Step::Ack { consumer, .. }
            | Step::AckRun { consumer, .. }
            | Step::AckBatch { consumer, .. }
            | Step::AckCumulative { consumer, .. }
            | Step::InvalidAck { consumer, .. }
            | Step::Release { consumer, .. }
            | Step::FlushAcks { consumer }
            | Step::CloseConsumer { consumer } => sub_of(consumer),
            Step::Subscribe {
                topic,
                start: ..128,
                ..
            }
            | Step::Seek { topic, .. }
            | Step::Unsubscribe { topic, .. } => sub_of(topic),
            _ => {
                if !self.shards.step(step)? {
                    let topic = TOPICS[self.shards.totals.entries as usize % TOPICS.len()];
                    self.shards.move_on(topic);
                }
                self.pump()?;
                return self.check_backlogs();
            }
        };
        if !self.shards.is_between(TOPICS[sub.0]) {
            self.act(sub, step)?;
        }
        self.pump()
    }

    /// Executes a step of a subscription's client.
    fn act(&mut self, sub @ (topic, at): Sub, step: Step) -> Check {
        let held = self.numbers(sub, |it| it.due[at] == Due::Held);
        let stored = self.numbers(sub, |it| it.position.is_some());
        let one_of = |numbers: &[usize], pick: u8| {
            numbers
                .get(usize::from(pick) * numbers.len() / 256)
                .copied()
        };
        let is_attached = self.topics[topic].consumers[at].is_some();
        match step {
            Step::Subscribe { .. } if !is_attached => return self.attach(sub),
            _ if !is_attached => {}
            Step::CloseConsumer { .. } => return self.close(sub),
            Step::Grant { messages, .. } => self.grant(sub, messages.into()),
            Step::Ack { pick, .. } => self.ack(sub, one_of(&held, pick)),
            // Leaves some behind, between which the others are removed.
            Step::AckRun { pick, entries, .. } => {
                let spacing = 4 * usize::from(entries);
                self.ack(
                    sub,
                    held.into_iter()
                        .filter(|it| (it + usize::from(pick)) % spacing != 0),
                );
            }
            Step::InvalidAck { pick, kind, .. } => {
                let from = usize::from(pick) * stored.len() / 256;
                self.ack(
                    sub,
                    stored.into_iter().skip(from).take(usize::from(kind) / 8),
                );
            }
            Step::AckBatch { pick, .. } => {
                let batches = self.numbers(sub, |it| it.due[at] == Due::Held && it.messages > 1);
                if let Some(number) = one_of(&batches, pick) {
                    self.topics[topic].entries[number].is_partly_acked[at] = true;
                    self.send(sub, number, |position| {
                        Settlement::ack_part(position, vec![!1])
                    });
                }
            }
            Step::AckCumulative { pick, .. } if self.kinds[at] == SubscriptionKind::Exclusive => {
                if let Some(last) = one_of(&held, pick) {
                    self.topics[topic].entries[..=last]
                        .iter_mut()
                        .for_each(|it| it.ack(at));
                    self.send(sub, last, Settlement::AckCumulative);
                }
            }
            Step::Release { pick, .. } => {
                if let Some(number) = one_of(&held, pick) {
                    self.topics[topic].entries[number].give_back(at);
                    let of = &self.topics[topic];
                    let delivery = (of.consumers[at].as_ref().zip(of.entries[number].position))
                        .and_then(|(consumer, position)| consumer.deliveries.latest(position));
                    let release = delivery.expect("it is held").with(DeliveryOp::Release);
                    self.send(sub, number, |_| release.clone());
                }
            }
            Step::FlushAcks { .. } if at != READER => {
                let consumer = self.topics[topic].consumers[at]
                    .as_ref()
                    .and_then(|it| it.id);
                let request =
                    Request::Consumer(consumer.expect("it is attached"), ConsumerOp::FlushAcks);
                let id = self.shards.begin(TOPICS[topic], request);
                self.flushes
                    .push((id, sub, self.numbers(sub, |it| it.due[at] == Due::Acked)));
            }
            Step::Seek { pick, .. } | Step::Unsubscribe { sub: pick, .. } if at != READER => {
                if let Some(number) = one_of(&stored, pick) {
                    return self.reposition(sub, number, matches!(step, Step::Seek { .. }));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn numbers(&self, (topic, _): Sub, selects: impl Fn(&Entry) -> bool) -> Vec<usize> {
        let entries = self.topics[topic].entries.iter().enumerate();
        entries.filter(|it| selects(it.1)).map(|it| it.0).collect()
    }

    /// `mix` chooses the batch size, key and delay.
    fn publish(&mut self, topic: usize, body_bytes: usize, mix: u8) {
        let (now, state) = (self.shards.now, &mut self.topics[topic]);
        let deliver_at_ms = match mix % 32 {
            31 => now.wall_ms + DELAY_MS,
            24.. => now.wall_ms + u64::from(mix) * 7_919 % (DELAY_MS / 4),
            _ => 0,
        };
        let entry = Entry::new(1 + u32::from(mix % 4), body_bytes, deliver_at_ms);
        let publish = Publish {
            body: &entry.body(state.entries.len()),
            messages: entry.messages,
            key_hash: u32::from(mix % 7),
            sequence: state.sent.len() as u64,
            deliver_at_ms,
            ..Publish::default()
        };
        let (name, producer) = (TOPICS[topic], state.producer.expect("it was opened"));
        if !self.shards.is_between(name) && self.shards.owner(name).publish(producer, publish, now)
        {
            state.sent.push(state.entries.len());
            state.entries.push(entry);
            self.shards.totals.entries += 1;
        }
    }

    /// Fills a segment with entries that are acked at once.
    fn churn(&mut self) -> Check {
        let first = self.topics[0].entries.len();
        for _ in 0..3 {
            self.publish(0, 20_000, 0);
        }
        self.pass_ms(60)?;
        if !self.shards.is_between(TOPICS[0]) {
            let stored = self.numbers((0, 0), |it| it.position.is_some());
            for sub in 0..READER {
                self.ack((0, sub), stored.iter().copied().filter(|&it| it >= first));
            }
        }
        self.pump()
    }

    fn pass_ms(&mut self, ms: u64) -> Check {
        self.shards.now.mono_ns += ms * 1_000_000;
        self.shards.now.wall_ms += ms;
        self.shards.run_until_idle()?;
        self.pump()
    }

    fn attach(&mut self, (topic, at): Sub) -> Check {
        let subscribe_options = SubscribeOptions {
            kind: self.kinds[at],
            durable: at != READER,
            name: "c".to_owned(),
            priority: 0,
            rank: None,
            keys: KeyShared::default(),
        };
        let (sub, slot) = (SUB_NAMES[at].to_owned(), (topic * SUBS + at) as u32);
        let (mut consumer, account) = Consumer::new(&subscribe_options, topic, sub.clone(), slot);
        let request = subscribe_options.request(
            self.shards.id(TOPICS[topic]),
            &sub,
            InitialPosition::Earliest,
            account,
            slot,
        );
        match self.ask(topic, request) {
            Ok(Reply::Consumer(id)) => consumer.id = Some(id),
            Err(violation) if !self.may_fail(&violation) => return Err(violation),
            _ => return Ok(()),
        }
        self.topics[topic].consumers[at] = Some(consumer);
        Ok(())
    }

    /// Returns whether the disks explain why a request was refused or not answered.
    fn may_fail(&self, violation: &Violation) -> bool {
        let had_outage = self.shards.disks.iter().any(|disk| disk.had_outage);
        ["refused", "no answer"].contains(&violation.rule)
            && (had_outage || !self.shards.is_healthy())
    }

    fn close(&mut self, (topic, at): Sub) -> Check {
        if let Some(id) = self.topics[topic].consumers[at]
            .as_ref()
            .and_then(|it| it.id)
        {
            self.ask(topic, Request::Consumer(id, ConsumerOp::Close))?;
            self.topics[topic].consumers[at] = None;
            for entry in &mut self.topics[topic].entries {
                match at {
                    READER => entry.rewind(at),
                    _ => entry.give_back(at),
                }
            }
        }
        Ok(())
    }

    fn grant(&mut self, (topic, at): Sub, messages: u32) {
        let now = self.shards.now;
        if let Some(consumer) = &mut self.topics[topic].consumers[at]
            && consumer.grant(messages)
            && let Some(id) = consumer.id
        {
            self.shards.owner(TOPICS[topic]).granted(id, now);
        }
    }

    fn ack(&mut self, sub: Sub, numbers: impl IntoIterator<Item = usize>) {
        if self.topics[sub.0].consumers[sub.1].is_some() {
            for number in numbers {
                self.topics[sub.0].entries[number].ack(sub.1);
                self.send(sub, number, Settlement::Ack);
            }
        }
    }

    fn send(&mut self, (topic, at): Sub, number: usize, command: impl Fn(Position) -> Settlement) {
        let (now, state) = (self.shards.now, &self.topics[topic]);
        let consumer = state.consumers[at].as_ref().and_then(|it| it.id);
        if let Some((id, position)) = consumer.zip(state.entries[number].position) {
            self.shards
                .owner(TOPICS[topic])
                .send(id, &command(position), now);
        }
    }

    /// Seeks to an entry, or skips through it. No consumer is attached meanwhile.
    fn reposition(&mut self, sub @ (topic, at): Sub, number: usize, is_seek: bool) -> Check {
        // A skip ends at the entries that may be dispatched, which can lag behind the receipts.
        self.pass_ms(0)?;
        self.close(sub)?;
        self.flushes.retain(|flush| flush.1 != sub);
        let position = self.topics[topic].entries[number]
            .position
            .expect("it is stored");
        let (id, name) = (self.shards.id(TOPICS[topic]), SUB_NAMES[at].to_owned());
        let result = self.ask(
            topic,
            match is_seek {
                true => Request::Subscription(
                    id,
                    name,
                    SubscriptionOp::Seek(InitialPosition::At(position).into(), SeekKind::Plain),
                ),
                false => {
                    Request::Subscription(id, name, SubscriptionOp::Skip(SkipTo::Through(position)))
                }
            },
        );
        let entries = self.topics[topic].entries.iter_mut();
        match result {
            Ok(_) if is_seek => entries
                .enumerate()
                .for_each(|(other, it)| match other < number {
                    true => it.set(at, Due::Gone),
                    false => it.rewind(at),
                }),
            Ok(_) => entries.take(number + 1).for_each(|it| it.ack(at)),
            Err(violation) => {
                entries.for_each(|it| it.set(at, Due::Maybe));
                return match self.may_fail(&violation) {
                    true => self.crash(End::Kill, 0),
                    false => Err(violation),
                };
            }
        }
        self.attach(sub)
    }

    fn ask(&mut self, topic: usize, request: Request) -> Result<Reply, Violation> {
        let reply = self.shards.ask(TOPICS[topic], request);
        self.pump().and(reply)
    }

    /// Executes and checks the brokers' effects.
    fn pump(&mut self) -> Check {
        self.shards.pump();
        for out in std::mem::take(&mut self.shards.outputs) {
            match out {
                Output::Delivery(run) => {
                    let slot = run.consumer.slot as usize;
                    let (topic, at) = (slot / SUBS, slot % SUBS);
                    let delays = self.kinds[at] != SubscriptionKind::Exclusive;
                    let now_ms = delays.then_some(self.shards.now.wall_ms);
                    if let Some(consumer) = &mut self.topics[topic].consumers[at] {
                        consumer.deliveries.record(run.each());
                    }
                    for got in &run.entries {
                        let number =
                            usize::from_le_bytes(*got.body.first_chunk().expect("8 bytes"));
                        self.topics[topic].entries[number].deliver((number, at), got, now_ms)?;
                        self.shards.totals.delivered += 1;
                    }
                }
                Output::Receipts(receipts) => {
                    let topic = &mut self.topics[receipts.producer.slot as usize];
                    let numbers = &topic.sent[receipts.first_sequence as usize..];
                    for (&number, by) in numbers.iter().zip(0..receipts.count.into()) {
                        let entry = &mut topic.entries[number];
                        match receipts.outcome {
                            Outcome::Stored(first) => entry.position = Some(first.nth(by)),
                            _ => (0..SUBS).for_each(|sub| entry.set(sub, Due::Maybe)),
                        }
                    }
                }
                Output::Reply(id, reply) => {
                    for (_, (topic, at), acked) in self.flushes.extract_if(.., |it| it.0 == id) {
                        for number in acked.into_iter().filter(|_| reply.is_ok()) {
                            self.topics[topic].entries[number].set(at, Due::Gone);
                        }
                    }
                }
                other => return ensure("nobody asked", false, || format!("{other:?}")),
            }
        }
        Ok(())
    }

    fn check_backlogs(&mut self) -> Check {
        let had_outage = self.shards.disks.iter().any(|disk| disk.had_outage);
        for core in &mut self.shards.cores {
            core.check_reasons()?;
            // An ack of an unread entry is estimated until its page has been read.
            let is_exact = core.broker().log().stats().reads_in_flight == 0 && !had_outage;
            for stats in topic_stats(core, self.shards.now)? {
                let topic = TOPICS.iter().position(|&name| name == stats.name);
                let topic = &self.topics[topic.expect("it is one of ours")];
                for sub in stats.subscriptions.iter().filter(|_| is_exact) {
                    let at = SUB_NAMES.iter().position(|&name| name == sub.name);
                    let bounds = topic
                        .entries
                        .iter()
                        .map(|it| it.backlog(at.expect("it is ours")));
                    let (least, most) = bounds.fold((0, 0), |a, b| (a.0 + b.0, a.1 + b.1));
                    let is_right = !sub.durable || (least..=most).contains(&sub.backlog_messages);
                    ensure("backlog", is_right, || {
                        format!("{least} to {most}: {sub:?}")
                    })?;
                }
            }
        }
        Ok(())
    }

    fn crash(&mut self, end: End, rng: u64) -> Check {
        let is_synced = self.durability == Durability::Synced;
        let sync_failed = self.shards.disks.iter().any(|disk| disk.sync_failed);
        self.shards.crash(end != End::Kill && is_synced, rng);
        self.flushes.clear();
        for topic in &mut self.topics {
            let mut entries = std::mem::take(&mut topic.entries);
            entries
                .iter_mut()
                .for_each(|it| it.restart(is_synced || !sync_failed));
            *topic = Topic {
                entries,
                ..Topic::default()
            };
        }
        self.open()
    }

    /// Drains every subscription on healthy disks, and checks what is left on them.
    fn finish(&mut self) -> Check {
        self.shards.disks.iter_mut().for_each(Disk::heal);
        self.shards.finish_migration()?;
        self.pump()?;
        if !self.shards.is_healthy() || self.shards.disks.iter().any(|disk| disk.had_outage) {
            self.crash(End::Kill, 0)?;
        }
        self.rest()?;
        self.check_backlogs()?;
        self.check_logs("short log", |stats| stats.segments_in_use <= 5)?;
        let subs = (0..TOPICS.len()).flat_map(|topic| (0..READER).map(move |at| (topic, at)));
        for sub @ (topic, at) in subs {
            if self.topics[topic].consumers[at].is_none() {
                self.attach(sub)?;
            }
            self.grant(sub, 1 << 20);
            self.pass_ms(DELAY_MS)?;
            self.rest()?;
            while self.waits_for_acks(sub) {
                let held = self.numbers(sub, |it| it.due[at] == Due::Held);
                ensure("held with nothing to ack", !held.is_empty(), || {
                    format!("{sub:?}")
                })?;
                self.ack(sub, held);
                self.rest()?;
            }
            let (owed, now) = (
                self.numbers(sub, |it| it.due[at] == Due::Owed),
                self.shards.now,
            );
            ensure("undelivered entry", owed.is_empty(), || {
                let why = self
                    .shards
                    .owner(TOPICS[topic])
                    .broker()
                    .explain(None, now, |_, _| {});
                format!(
                    "{sub:?}: {:?} and {} more: {why:?}",
                    owed[0],
                    owed.len() - 1
                )
            })?;
            self.ack(sub, self.numbers(sub, |it| it.due[at] == Due::Held));
        }
        self.rest()?;
        for core in &mut self.shards.cores {
            for topic in topic_stats(core, self.shards.now)? {
                let is_empty = topic
                    .subscriptions
                    .iter()
                    .all(|it| it.backlog_messages == 0);
                ensure("drained", is_empty && topic.entries == 0, || {
                    format!("{topic:?}")
                })?;
            }
        }
        self.check_logs("freed packs", |stats| {
            stats.packs + stats.live_bytes + stats.index_bytes == 0
        })?;
        self.crash(End::Kill, 0)
    }

    /// Returns whether a subscription is held for the memory of its unacked entries.
    fn waits_for_acks(&mut self, (topic, at): Sub) -> bool {
        let now = self.shards.now;
        let all = self
            .shards
            .owner(TOPICS[topic])
            .broker()
            .explain(None, now, |_, _| {});
        let own = all
            .iter()
            .filter(|it| it.topic == TOPICS[topic] && it.subscription == SUB_NAMES[at]);
        own.flat_map(|it| &it.reasons).any(|it| {
            matches!(
                it.why,
                Why::MemoryFull {
                    part: MemoryPart::Tracking,
                    ..
                }
            )
        })
    }

    /// Gives the collectors and waiting reads time to finish.
    fn rest(&mut self) -> Check {
        self.pass_ms(0)?;
        for _ in 0..ROUNDS_MAX {
            let due_ns = self
                .shards
                .cores
                .iter()
                .filter_map(|core| core.next_deadline())
                .min();
            match due_ns.map(|it| it.saturating_sub(self.shards.now.mono_ns)) {
                Some(ns @ ..10_000_000_000) => self.pass_ms(ns.div_ceil(1_000_000).max(100))?,
                _ => return Ok(()),
            }
        }
        ensure("idle", false, || "the collectors never finish".to_owned())
    }

    fn check_logs(&mut self, rule: &'static str, holds: impl Fn(&LogStats) -> bool) -> Check {
        (0..SHARDS).try_for_each(|shard| {
            let stats = self.shards.cores[shard].broker().log().stats();
            ensure(rule, holds(&stats), || format!("{stats:?}"))
        })
    }
}
