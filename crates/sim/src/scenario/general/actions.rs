//! Client steps. Each selects a target and applies one action to both the broker and the model.

use pelton_broker::fake::Rng;
use pelton_broker::flow::DispatchRate;
use pelton_broker::storage::{Durability, Position};
use pelton_broker::{
    ConsumerOp, DeliveryOp, InitialPosition, NamedOp, Publish, Request, SeekTo, Settlement,
};

use crate::check::{Check, ensure};
use crate::client::options::{delay_ms, policy, subscribe_options};
use crate::client::{AckSet, Owed, Producer, producer_name, producer_request};
use crate::model::dedup::{Novelty, numbered};
use crate::model::key_shared::KEYS;
use crate::model::request::Operation;
use crate::model::{Entry, PublishState};
use crate::scenario::general::World;
use crate::scenario::general::replies::Expected;
use crate::steps::Step;

/// Subscriptions per topic. The last one is non-durable.
const SUBS: u8 = 4;
/// Picks at or above this value may also select closed clients.
const INCLUDE_CLOSED: u8 = 240;

impl World {
    pub(crate) fn client_step(&mut self, step: Step) -> Check {
        match step {
            Step::OpenTopic { topic, odd } => self.open_topic(self.topic(topic), odd),
            Step::DeleteTopic { topic } => self.delete_topic(self.topic(topic)),
            Step::OpenProducer { topic } => self.open_producer(self.topic(topic)),
            Step::CloseProducer { producer } => match self.producer(producer) {
                Some(producer) => self.close_producer(producer),
                None => Ok(()),
            },
            Step::Publish {
                producer,
                entries,
                size,
            } => match self.producer(producer) {
                Some(producer) => self.publish(producer, entries, size),
                None => Ok(()),
            },
            Step::Subscribe {
                topic,
                sub,
                kind,
                who,
                start,
                granted,
            } => {
                let (topic, sub) = (self.topic(topic), sub % SUBS);
                let initial = self.initial(topic, start % 8, who);
                let habit = 5 * topic + usize::from(sub);
                let subscribe_options = subscribe_options((habit, sub == SUBS - 1), kind, who);
                let granted = u32::from(granted);
                self.subscribe(
                    topic,
                    &format!("s{sub}"),
                    (subscribe_options, initial),
                    granted,
                )
            }
            Step::Unsubscribe { topic, sub } => {
                self.unsubscribe(self.topic(topic), &format!("s{}", sub % SUBS))
            }
            Step::CloseConsumer { consumer } => match self.consumer(consumer) {
                Some(consumer) => self.close_consumer(consumer),
                None => Ok(()),
            },
            Step::Grant { consumer, messages } => {
                if let Some(consumer) = self.consumer(consumer) {
                    self.grant(consumer, u32::from(messages));
                }
                Ok(())
            }
            Step::FlushAcks { consumer } => match self.consumer(consumer) {
                Some(consumer) => self.flush_acks(consumer),
                None => Ok(()),
            },
            Step::Ack { consumer, pick } => self.send_for_entry(consumer, pick, Settlement::Ack),
            Step::AckRun {
                consumer,
                pick,
                entries,
            } => self.send_for_entry(consumer, pick, |at| {
                Settlement::AckRun(at, u32::from(entries))
            }),
            Step::AckBatch {
                consumer,
                pick,
                seed,
            } => self.send_for_entry(consumer, pick, |at| Settlement::ack_part(at, still(seed))),
            Step::AckCumulative {
                consumer,
                pick,
                part,
            } => {
                let still = if part < 64 {
                    still(part.into())
                } else {
                    Vec::new()
                };
                self.send_for_entry(consumer, pick, |at| Settlement::ack_through(at, still))
            }
            Step::InvalidAck {
                consumer,
                pick,
                kind,
            } => self.invalid_ack(consumer, pick, kind),
            Step::Nack {
                consumer,
                pick,
                entries,
                delay,
            } => {
                for offset in 0..entries {
                    if let Some((of, at)) = self.pick_entry(consumer, pick.wrapping_add(offset)) {
                        let delay_ms =
                            delay_ms(delay).map(|it| if self.has_age_quotas { 0 } else { it });
                        self.nack(of, at, delay_ms)?;
                    }
                }
                Ok(())
            }
            Step::NackAll { consumer: pick } => match self.consumer(pick) {
                Some(consumer) => self.nack_all(consumer, pick),
                None => Ok(()),
            },
            Step::Release { consumer, pick } => match self.pick_entry(consumer, pick) {
                Some((consumer, at)) => self.give_back(consumer, at, DeliveryOp::Release),
                None => Ok(()),
            },
            Step::Seek {
                topic,
                sub,
                start,
                pick,
                index,
            } => {
                let (topic, name) = (self.topic(topic), format!("s{}", sub % SUBS));
                let to = self.seek_to(topic, start, pick, index);
                self.seek(topic, &name, to)
            }
            Step::Terminate { topic } => self.terminate(self.topic(topic)),
            Step::LastPosition { topic, sub } => {
                self.last_position(self.topic(topic), &format!("s{}", sub % SUBS))
            }
            Step::SetPolicy { topic, seed } => {
                let (topic, mut policy) = (self.topic(topic), policy(seed));
                if self.oracle.topics[topic].durability == Durability::NonPersistent {
                    // The model does not track entries dropped by a rate limit.
                    policy.dispatch_rate = DispatchRate::default();
                    policy.subscription_dispatch_rate = DispatchRate::default();
                }
                match self.has_age_quotas {
                    true => policy.redelivery_backoff.initial_ms = 0,
                    false => policy.backlog_quota.limit_time = -1,
                }
                self.set_policy(topic, policy)
            }
            _ => unreachable!("{step:?} is not a client step"),
        }
    }

    /// Chooses the initial position of a subscription, usually the earliest.
    fn initial(&self, topic: usize, start: u8, pick: u8) -> InitialPosition {
        match (start, self.any_position(topic, pick)) {
            (0, _) => InitialPosition::Latest,
            (1, Some(position)) => InitialPosition::At(position),
            (2, _) => {
                let life = self.oracle.topics[topic].life.as_ref();
                let entries = life.map_or(&[][..], |life| &life.entries[..]);
                let at = usize::from(pick).checked_rem(entries.len());
                let ms = at.map_or(0, |at| entries[at].publish_ms);
                InitialPosition::Since(ms + u64::from(pick % 2))
            }
            _ => InitialPosition::Earliest,
        }
    }

    fn seek_to(&self, topic: usize, start: u8, pick: u8, index: u16) -> SeekTo {
        let position = self.any_position(topic, pick);
        match (start % 8, position) {
            (3, Some(position)) => SeekTo::Message {
                position,
                index: u32::from(index) % 25,
            },
            (4, Some(position)) => SeekTo::Part {
                position,
                still: still(index).into(),
            },
            (start, _) => self.initial(topic, start % 4, pick).into(),
        }
    }

    /// Picks the position of a known entry, or one past the end.
    fn any_position(&self, topic: usize, pick: u8) -> Option<Position> {
        let life = self.oracle.topics[topic].life.as_ref()?;
        let at = usize::from(pick).checked_rem(life.entries.len() + 1)?;
        let last = life.position(at.checked_sub(1)?);
        let behind = last.map(|last| Position {
            entry: last.entry + 1,
            ..last
        });
        life.position(at).or(behind)
    }

    fn topic(&self, pick: u8) -> usize {
        usize::from(pick) % self.oracle.topics.len()
    }

    fn producer(&self, pick: u8) -> Option<usize> {
        let wanted = |p: &&usize| pick >= INCLUDE_CLOSED || self.producers[**p].open;
        nth(&(0..self.producers.len()).collect::<Vec<_>>(), pick, wanted)
    }

    fn consumer(&self, pick: u8) -> Option<usize> {
        let of = |at: usize| &self.consumers[at];
        let wanted = |c: &&usize| of(**c).reported && (pick >= INCLUDE_CLOSED || of(**c).attached);
        nth(&(0..self.consumers.len()).collect::<Vec<_>>(), pick, wanted)
    }

    pub(crate) fn open_topic(&mut self, topic: usize, odd: bool) -> Check {
        let state = &self.oracle.topics[topic];
        let name = state.name.clone();
        // After a pending deletion, the request would create the topic with the other durability.
        let odd = odd && state.life.is_some() && state.waiting.is_none();
        let asked_for = match (odd, state.durability) {
            (false, durability) => durability,
            (true, Durability::Memory) => Durability::Synced,
            (true, _) => Durability::Memory,
        };
        let operation = Operation::OpenTopic(asked_for);
        self.request(topic, None, Request::open_topic(name, asked_for), operation)
    }

    fn delete_topic(&mut self, topic: usize) -> Check {
        let name = self.oracle.topics[topic].name.clone();
        self.request(
            topic,
            None,
            Request::Named(name, NamedOp::Delete),
            Operation::DeleteTopic,
        )
    }

    fn open_producer(&mut self, topic: usize) -> Check {
        let state = &mut self.oracle.topics[topic];
        let shard = state.shard;
        let Some((life, id)) = state.opened() else {
            return self.open_topic(topic, false);
        };
        let serial = life.serial;
        // The open would wait for that segment, and the model knows only of waits for the metadata.
        let log = self.shards[shard].core.broker().log();
        if state.durability.is_stored() && log.awaits_first_segment() {
            return Ok(());
        }
        let slot = free_slot(&self.producers, |p| {
            let here = self.oracle.topics[p.topic].shard == shard;
            (here && (p.open || p.asked.is_some())).then_some(p.slot)
        });
        let producer = self.producers.len();
        self.producers.push(Producer {
            topic,
            slot,
            id: None,
            asked: None,
            open: false,
            at_end: false,
            next_sequence: 0,
            owed: std::collections::BTreeMap::new(),
            life: serial,
        });
        let operation = Operation::OpenProducer(producer);
        self.request(topic, Some(serial), producer_request(id, slot), operation)
    }

    fn close_producer(&mut self, producer: usize) -> Check {
        let of = &mut self.producers[producer];
        let Some(id) = of.id else { return Ok(()) };
        if std::mem::take(&mut of.open) {
            let life = self.oracle.topics[of.topic].life.as_mut();
            if let Some(life) = life.filter(|life| life.serial == of.life) {
                life.producers -= 1;
            }
        }
        let shard = self.oracle.topics[of.topic].shard;
        self.ask(
            shard,
            Request::CloseProducer { producer: id },
            Expected::Done,
        )
    }

    fn publish(&mut self, producer: usize, entries: u8, size: u8) -> Check {
        for _ in 0..entries {
            let of = &mut self.producers[producer];
            let (topic, sequence) = (of.topic, of.next_sequence);
            let shard = self.oracle.topics[topic].shard;
            let counted = self.oracle.topics[topic].durability != Durability::NonPersistent;
            let (Some(id), life) = (of.id, self.oracle.topics[topic].life.as_mut()) else {
                return Ok(());
            };
            let Some(life) = life.filter(|life| life.serial == of.life) else {
                return Ok(());
            };
            self.last_entry += 1;
            let number = self.last_entry;
            let name = producer_name(of.slot);
            let highest = life.highest(&name);
            let counts = life.policy().deduplication_enabled && counted;
            let numbers = numbered(highest, number ^ u64::from(size)).filter(|_| counts);
            let repeats = match numbers.map(|it| life.novelty(&name, it)) {
                None | Some(Novelty::New) => None,
                Some(Novelty::Duplicate) => highest.map(Owed::DuplicateOf),
                Some(Novelty::Mixed(new)) => Some(Owed::Mixed(new)),
            };
            let entry = Entry {
                id: number,
                body: body(number, size),
                messages: messages(number, size),
                key_hash: key_of(number),
                sequence: numbers.map_or(sequence, |numbers| numbers.last),
                numbered: numbers.map(|numbers| (name.clone(), numbers.last)),
                publish_ms: self.now.wall_ms,
                fate: PublishState::Owed,
            };
            let offered = Publish {
                body: &entry.body.clone(),
                messages: entry.messages,
                key_hash: entry.key_hash,
                sequence,
                numbered: numbers,
                arrived_ns: self.now.mono_ns,
                ..Publish::default()
            };
            // The age quota is only checked once per second.
            let exceeded_quota = life.exceeded_quota(0).filter(|_| counted);
            let owed = repeats.unwrap_or(Owed::Entry(life.entries.len()));
            of.owed.insert(sequence, owed);
            of.next_sequence += 1;
            life.entries.extend(repeats.is_none().then_some(entry));
            let taken = self.shards[shard].core.publish(id, offered, self.now);
            if !taken {
                // A held publish is abandoned; later steps publish new entries.
                ensure("held publish", repeats.is_none(), || {
                    format!("entry {number} is held")
                })?;
                self.oracle.life(topic).entries.pop();
                let of = &mut self.producers[producer];
                of.owed.remove(&sequence);
                of.next_sequence -= 1;
                return self.pump(shard);
            }
            self.totals.entries += 1;
            self.pump(shard)?;
            let life = self.oracle.life(topic);
            let refused = life.entries.last().is_none_or(|last| last.id != number);
            if let Some(numbers) = numbers
                && repeats.is_none()
                && self.producers[producer].open
            {
                life.set_refused(&name, numbers, refused);
            }
            ensure("publish after termination", refused || !life.ended, || {
                format!("entry {number} accepted after termination")
            })?;
            ensure("backlog quota", refused || exceeded_quota.is_none(), || {
                format!("entry {number} accepted despite {exceeded_quota:?}")
            })?;
        }
        Ok(())
    }

    pub(super) fn grant(&mut self, consumer: usize, messages: u32) {
        let of = &mut self.consumers[consumer];
        let shard = self.oracle.topics[of.topic].shard;
        if of.attached && of.grant(messages) {
            self.shards[shard].bells.push(consumer);
        }
    }

    pub(crate) fn flush_acks(&mut self, consumer: usize) -> Check {
        let of = &self.consumers[consumer];
        let (Some(id), shard) = (of.id, self.oracle.topics[of.topic].shard) else {
            return Ok(());
        };
        let ack = self.oracle.last_ack;
        self.ask(
            shard,
            Request::Consumer(id, ConsumerOp::FlushAcks),
            Expected::FlushAcks { consumer, ack },
        )
    }

    pub(crate) fn ack(&mut self, consumer: usize, index: usize) -> Check {
        let topic = self.consumers[consumer].topic;
        match self.oracle.life(topic).position(index) {
            Some(position) => self.send(consumer, &Settlement::Ack(position)),
            None => Ok(()),
        }
    }

    fn send_for_entry(
        &mut self,
        consumer: u8,
        pick: u8,
        command: impl FnOnce(Position) -> Settlement,
    ) -> Check {
        match self.pick_entry(consumer, pick) {
            Some((consumer, position)) => self.send(consumer, &command(position)),
            None => Ok(()),
        }
    }

    /// Picks a consumer and, two times in three, an entry that it holds. Otherwise the entry is any
    /// of its recent deliveries.
    fn pick_entry(&mut self, consumer: u8, pick: u8) -> Option<(usize, Position)> {
        let consumer = self.consumer(consumer)?;
        let held = self.holds(consumer);
        let of = &self.consumers[consumer];
        let seen = &of.saw[of.saw.len().saturating_sub(16)..];
        let from = if pick % 3 < 2 && !held.is_empty() {
            &held
        } else {
            seen
        };
        let index = nth(from, pick / 3, |_| true)?;
        let life = self.oracle.topics[of.topic].life.as_ref()?;
        Some((consumer, life.position(index)?))
    }

    /// Sends a stale nack, and an ack that a well-behaved consumer would not send.
    fn invalid_ack(&mut self, consumer: u8, pick: u8, kind: u8) -> Check {
        let Some(consumer) = self.consumer(consumer) else {
            return Ok(());
        };
        self.nack_stale(consumer, pick)?;
        let topic = self.consumers[consumer].topic;
        let shard = self.oracle.topics[topic].shard;
        let others: Vec<usize> = (0..self.oracle.topics.len())
            .filter(|&other| other != topic && self.oracle.topics[other].shard == shard)
            .collect();
        let last = |topic: usize| {
            let life = self.oracle.topics[topic].life.as_ref()?;
            life.position(life.entries.len().checked_sub(1)?)
        };
        let beyond = |at: Position| Position {
            entry: at.entry + u64::from(pick % 4),
            ..at
        };
        let any = self.oracle.topics[topic].life.as_ref().and_then(|life| {
            let len = life.entries.len();
            (len > 0)
                .then(|| life.position(usize::from(pick) % len))
                .flatten()
        });
        let nowhere = Position {
            ledger: 1 << 40,
            entry: u64::from(pick),
        };
        if kind % 9 == 8 {
            // Commands under a consumer id from before a seek must be ignored.
            if let Some((ended, at)) = self.consumers[consumer].ended.zip(any) {
                self.shards[shard]
                    .core
                    .send(ended, &Settlement::Ack(at), self.now);
            }
            return self.pump(shard);
        }
        let command = match kind % 9 {
            // Any entry of the topic, even one held by another consumer.
            0 => any.map(Settlement::Ack),
            1 => any.map(Settlement::Nack),
            2 => last(topic).map(|at| Settlement::Ack(beyond(at))),
            3 => last(topic).map(|at| Settlement::AckCumulative(beyond(at))),
            4 => Some(Settlement::Ack(nowhere)),
            5 => Some(Settlement::AckRun(nowhere, u32::MAX)),
            6 => nth(&others, pick, |_| true)
                .and_then(last)
                .map(Settlement::Ack),
            _ => any.map(|at| Settlement::AckRun(at, 1 + 3 * u32::from(pick))),
        };
        match command {
            Some(nack @ Settlement::Nack(_)) => self.nack_as_server(consumer, &nack),
            Some(command) => self.send(consumer, &command),
            None => Ok(()),
        }
    }

    pub(super) fn send(&mut self, consumer: usize, command: &Settlement) -> Check {
        let of = &self.consumers[consumer];
        let (Some(id), shard) = (of.id, self.oracle.topics[of.topic].shard) else {
            return Ok(());
        };
        self.oracle.apply_command(consumer, of, command, self.now);
        // Half of the acks take each of the two routes that a handle has.
        let is_counted = match *command {
            Settlement::Ack(at) if at.entry % 2 == 0 => of.count_acks(at, 1),
            Settlement::AckRun(at, entries) if at.entry % 2 == 0 => of.count_acks(at, entries),
            _ => false,
        };
        let core = &mut self.shards[shard].core;
        match is_counted {
            true => core.acked(id, self.now),
            false => core.send(id, command, self.now),
        }
        self.pump(shard)
    }
}

/// Returns the `pick`-th element that satisfies `wanted`, wrapping around.
fn nth(all: &[usize], pick: u8, wanted: impl FnMut(&&usize) -> bool) -> Option<usize> {
    let all: Vec<usize> = all.iter().filter(wanted).copied().collect();
    all.get(usize::from(pick).checked_rem(all.len())?).copied()
}

/// Returns the lowest free slot, as the shard runtime does.
pub(crate) fn free_slot<T>(all: &[T], used: impl Fn(&T) -> Option<u32>) -> u32 {
    let used: Vec<u32> = all.iter().filter_map(used).collect();
    (0..)
        .find(|slot| !used.contains(slot))
        .expect("fewer than 2^32")
}

/// One in four entries has no key.
fn key_of(number: u64) -> u32 {
    let of_all = Rng(number).below(KEYS.len() as u64 * 4 / 3);
    KEYS.get(of_all as usize).copied().unwrap_or(0).into()
}

/// Returns a random ack set, occasionally with too many or too few words.
fn still(seed: u16) -> AckSet {
    let mut rng = Rng(u64::from(seed));
    let words = [1, 1, 1, 2, 16, 17][rng.below(6) as usize];
    let mut word = || match rng.below(4) {
        0 => u64::MAX,
        1 => rng.draw() | rng.draw(),
        _ => rng.draw(),
    };
    (0..words).map(|_| word()).collect()
}

fn messages(number: u64, size: u8) -> u32 {
    match size % 8 {
        0..4 => 1,
        4 => 100,
        5 => 1_000,
        _ => 1 + (number % 20) as u32,
    }
}

/// Builds a payload from the entry number and filler. Most are short; a few fill a segment.
fn body(number: u64, size: u8) -> Vec<u8> {
    let len = match size / 8 {
        0 => 20_000,
        1..5 => 4_000,
        5..12 => 700,
        _ => usize::from(size),
    };
    let mut body = number.to_le_bytes().to_vec();
    body.resize(len.max(8), number.to_le_bytes()[0]);
    body
}
