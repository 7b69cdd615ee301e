//! Checks of receipts and replies.

use pelton_broker::storage::Durability;
use pelton_broker::{LastPosition, Outcome, Receipts, Refusal, Reply, RequestError};

use crate::check::{Check, ensure};
use crate::client::{Owed, Producer, producer_name};
use crate::model::PublishState;
use crate::model::request::ExpectedLast;
use crate::scenario::general::World;

/// The expected reply to a pending request.
#[derive(Clone, Debug)]
pub(crate) enum Expected {
    /// None yet: queued behind a metadata write for its topic.
    Waits,
    /// None yet: its own metadata write is in flight.
    Writes,
    OpenTopic {
        topic: usize,
        life: u64,
    },
    OpenProducer(usize),
    /// Like `OpenProducer`, but may fail if the newest subscription exceeds the backlog quota.
    MayOpenProducer(usize),
    /// Attaches the consumer at this index.
    Subscribe(usize),
    FlushAcks {
        consumer: usize,
        ack: u64,
    },
    /// A seek, identified by its ack number.
    Seek {
        topic: usize,
        ack: u64,
    },
    LastPosition(ExpectedLast),
    /// Success.
    Done,
    /// An error of this kind, with no change of state.
    Refused(&'static str),
}

impl World {
    pub(crate) fn receipts(&mut self, at: usize, receipts: Receipts) -> Check {
        let id = receipts.producer;
        let topics = &self.oracle.topics;
        let of = |p: &&mut Producer| topics[p.topic].shard == at && p.id == Some(id);
        let producer = self.producers.iter_mut().find(of);
        ensure("receipts", producer.is_some(), || {
            format!("{receipts:?} for an unknown producer")
        })?;
        let Some(producer) = producer else {
            return Ok(());
        };
        let disk = &self.shards[at].disk;
        for offset in 0..receipts.count {
            let sequence = receipts.first_sequence + u64::from(offset);
            let owed = producer.owed.remove(&sequence);
            ensure("receipts", owed.is_some(), || {
                format!("{receipts:?}: sequence {sequence} is not pending")
            })?;
            let Some(owed) = owed else { return Ok(()) };
            let stored = self.oracle.topics[producer.topic].durability;
            let is_in_memory = stored == Durability::Memory;
            let stored = stored != Durability::NonPersistent;
            let life = self.oracle.topics[producer.topic].life.as_mut();
            let Some(life) = life.filter(|life| life.serial == producer.life) else {
                continue; // the topic is deleted
            };
            let refused = match receipts.outcome {
                Outcome::Refused(Refusal::Closed) => !producer.open,
                Outcome::Refused(Refusal::DiskFull) => disk.was_full,
                Outcome::Refused(Refusal::Poisoned) | Outcome::Unknown => disk.write_failed,
                Outcome::Refused(Refusal::Terminated) => life.ended,
                Outcome::Refused(Refusal::BacklogQuota) => {
                    let before = match owed {
                        Owed::Entry(index) => index,
                        Owed::DuplicateOf(_) | Owed::Mixed(_) => life.entries.len(),
                    };
                    let last = life.entries.split_off(before);
                    let may_refuse = life.may_refuse_for_quota(self.now.wall_ms);
                    life.entries.extend(last);
                    may_refuse
                }
                // No scenario sends enough to reach the bound of a stored topic.
                Outcome::Refused(Refusal::Unclaimed) => is_in_memory && life.has_unclaimed(),
                Outcome::Refused(Refusal::PartlyDuplicate) => matches!(owed, Owed::Mixed(_)),
                Outcome::Refused(_) => false,
                Outcome::Stored(_)
                | Outcome::Unstored
                | Outcome::Duplicate
                | Outcome::DuplicateOf(_) => true,
            };
            ensure("receipts", refused, || {
                format!("{receipts:?} without a reason")
            })?;
            let index = match owed {
                Owed::Entry(index) => index,
                Owed::Mixed(new) => {
                    let Outcome::Refused(why) = receipts.outcome else {
                        return ensure("deduplication", false, || {
                            format!("{receipts:?} of a batch with duplicates and new messages")
                        });
                    };
                    if let Some(new) = new.filter(|_| why == Refusal::PartlyDuplicate) {
                        life.set_refused(&producer_name(producer.slot), new, true);
                    }
                    continue;
                }
                Owed::DuplicateOf(highest) => {
                    let name = producer_name(producer.slot);
                    life.check_repeated(&name, highest, receipts.outcome)?;
                    continue;
                }
            };
            match receipts.outcome {
                Outcome::Stored(first) => {
                    ensure("receipts", stored, || format!("{receipts:?} is not stored"))?;
                    let mut position = first;
                    position.entry += u64::from(offset);
                    life.learn(index, position)?;
                    life.entries[index].fate = PublishState::Stored;
                }
                Outcome::Unstored => {
                    ensure("receipts", !stored, || format!("{receipts:?} is stored"))?;
                    life.entries[index].fate = PublishState::Unstored;
                }
                Outcome::Duplicate | Outcome::DuplicateOf(_) => {
                    ensure("deduplication", false, || {
                        format!("{receipts:?} of {:?}", life.entries[index])
                    })?
                }
                Outcome::Unknown => life.entries[index].fate = PublishState::Unknown,
                Outcome::Refused(_) => {
                    // Only the most recent publish can be rejected.
                    let last = life.entries.len() == index + 1;
                    ensure("receipts", last, || format!("{receipts:?} comes too late"))?;
                    life.entries.pop();
                }
            }
        }
        Ok(())
    }

    pub(crate) fn answered(
        &mut self,
        at: usize,
        asked: Expected,
        reply: Result<Reply, RequestError>,
    ) -> Check {
        let shard = &self.shards[at];
        let fine = match (&asked, &reply) {
            (&Expected::OpenTopic { topic, life }, &Ok(Reply::Topic(id))) => {
                let now = self.oracle.topics[topic].life.as_mut();
                now.filter(|now| now.serial == life)
                    .is_some_and(|now| now.id.replace(id).is_none_or(|old| old == id))
            }
            (&Expected::OpenProducer(producer), &Ok(Reply::Producer(opened))) => {
                self.producers[producer].id = Some(opened.id);
                true
            }
            (&Expected::MayOpenProducer(producer), Ok(Reply::Producer(opened))) => {
                let producer = &mut self.producers[producer];
                (producer.id, producer.open) = (Some(opened.id), true);
                self.oracle.life(producer.topic).producers += 1;
                true
            }
            (Expected::MayOpenProducer(_), Err(error)) => name_of(error) == "quota",
            (&Expected::Subscribe(consumer), &Ok(Reply::Consumer(id))) => {
                let consumer = &mut self.consumers[consumer];
                consumer.reported = true;
                consumer.attached && *consumer.id.get_or_insert(id) == id
            }
            (&Expected::FlushAcks { consumer, ack }, Ok(Reply::Done)) => {
                let consumer = &self.consumers[consumer];
                let life = self.oracle.topics[consumer.topic].life.as_mut();
                if let Some(sub) = life.and_then(|life| life.sub(&consumer.sub)) {
                    sub.cursor.promised = sub.cursor.promised.max(ack);
                }
                true
            }
            (&Expected::FlushAcks { consumer, .. }, Err(RequestError::NotFound { .. })) => {
                !self.consumers[consumer].attached
            }
            (Expected::FlushAcks { .. }, Err(RequestError::Poisoned { .. })) => {
                shard.disk.write_failed
            }
            (&Expected::Seek { topic, ack }, reply) => {
                let write_failed = shard.disk.write_failed;
                self.oracle.complete_seek(topic, ack, reply, write_failed)?
            }
            (
                Expected::LastPosition(expected),
                Ok(Reply::LastPosition(LastPosition {
                    last, mark_delete, ..
                })),
            ) => self.oracle.is_last(expected, *last, *mark_delete),
            (Expected::Done, Ok(Reply::Done)) => true,
            (Expected::Refused(why), Err(error)) => name_of(error) == *why,
            _ => false,
        };
        ensure("wrong reply", fine, || format!("{asked:?} got {reply:?}"))
    }
}

fn name_of(error: &RequestError) -> &'static str {
    match error {
        RequestError::InvalidName { .. } => "invalid name",
        RequestError::DurabilityMismatch { .. } => "durability",
        RequestError::NoDirectory { .. } => "no directory",
        RequestError::NotFound { .. } => "not found",
        RequestError::ConsumerBusy { .. } => "busy",
        RequestError::InUse { .. } => "in use",
        RequestError::Metadata { .. } => "metadata",
        RequestError::Poisoned { .. } => "poisoned",
        RequestError::KeyRanges { .. } => "keys",
        RequestError::KeySharedMode { .. } => "key mode",
        RequestError::Terminated { .. } => "terminated",
        RequestError::NotPossible { .. } => "not possible",
        RequestError::BacklogQuota { .. } => "quota",
        _ => "another",
    }
}
