//! Metadata transactions and durable keys.
//!
//! A change takes effect when its write is stored, and not at all if the write fails. Publishes,
//! acks and closes continue meanwhile. Requests that depend on the outcome queue behind the write
//! in order of arrival.

use std::collections::BTreeSet;
use std::collections::VecDeque;
use std::sync::Arc;

use pelton_flow::DispatchRate;
use pelton_ordered::OrderedMap;
use pelton_storage::{CursorState, Durability, Log, SubKey, TopicKey};

use crate::api::{
    Amendment, CopyHead, DISPATCH_RATE_KEY, Effect, InitialPosition, KeepNewest, KeyOverride,
    Letters, MetaOp, NEXT_KEY_PREFIX, OpenProducer, Options, Pause, Policy, Request, RequestId,
    RestoreError, Subscribe, SubscriptionProperties, TOPIC_PREFIX, TopicId, TopicRecord,
};
use crate::ids::SubId;

/// Stands in for the topic name in changes to the engine itself.
pub(crate) const ENGINE_NAME: &str = "";
/// The bits of a durable key below the shard number.
pub(crate) const KEY_BITS: u32 = 48;
pub(crate) const KEY_MASK: u64 = (1 << KEY_BITS) - 1;

/// A change to apply once it is stored.
#[derive(Debug)]
pub(crate) enum Change {
    NewTopic(Box<TopicRecord>, Durability),
    DeleteTopic(TopicId),
    /// Commits the deletion of several topics, which their shards then finish.
    DeleteRecords,
    /// Creates a subscription and attaches its first consumer.
    NewSubscription(SubKey, Box<Subscribe>),
    /// Creates a durable subscription without a consumer.
    CreateSubscription {
        properties: SubscriptionProperties,
        topic: TopicId,
        name: String,
        key: SubKey,
        initial: InitialPosition,
    },
    /// With the keys of the records of its overrides.
    Unsubscribe(SubId, Vec<String>),
    /// A policy, and its overridden fields.
    Policy(TopicId, Arc<Policy>, BTreeSet<String>),
    SubscriptionRate(SubId, Option<DispatchRate>),
    Paused(SubId, Pause),
    /// Replaces or removes the overrides of these hashes.
    Keys(SubId, Vec<(u32, Option<KeyOverride>)>),
    /// Sets the limit that a consumer has asked for, and attaches the consumer.
    KeepNewest(SubId, KeepNewest, Box<Subscribe>),
    Properties(SubId, SubscriptionProperties),
    DispatchRate(DispatchRate),
    /// Opens a copy of another shard's topic under this key.
    BeginImport(TopicKey, Box<CopyHead>),
    /// Makes the copy the authoritative topic.
    FinishImport,
    Terminate(TopicId),
    /// Gives a producer exclusive access in this epoch.
    ExclusiveProducer(Box<OpenProducer>, u64),
    /// Creates the letters' topic and initial subscription, each if there is a key for it. Then gives the
    /// topic to their required owner, and appends them.
    DeadLetterTarget {
        /// The key and the creation time.
        topic: Option<(TopicKey, u64)>,
        subscription: Option<SubKey>,
        letters: Box<Letters>,
    },
}

/// A key and its new value.
pub(crate) type Write = (String, Option<Vec<u8>>);

/// Requests in order of arrival.
pub(crate) type RequestQueue = VecDeque<(RequestId, Request)>;

/// A write in flight.
#[derive(Debug)]
pub(crate) struct Transaction {
    pub(crate) id: RequestId,
    pub(crate) name: String,
    pub(crate) change: Change,
    pub(crate) written: Written,
}

/// The kind of topic record that a transaction writes.
#[derive(Debug)]
pub(crate) enum Written {
    Record,
    Amendment(Vec<u8>),
    Nothing,
}

/// The metadata writes of a shard.
///
/// Each topic has at most one write in flight, so every record is the current state plus one
/// change. A key is stored before it is used, and never issued twice.
#[derive(Debug, Default)]
pub(crate) struct Metadata {
    shard: u32,
    next_key: u64,
    last_token: u64,
    in_flight: OrderedMap<u64, Transaction>,
    /// The waiting requests of each topic that is held or has a write in flight.
    busy: OrderedMap<String, RequestQueue>,
    /// The stored rate of the engine, which the options of a run can override.
    engine_rate: DispatchRate,
    /// Whether the disk may differ from memory. A write that has failed can still have reached it.
    is_in_doubt: bool,
}

/// A subscription that the log describes, and that is newer than the metadata.
#[derive(Debug)]
pub struct LostSubscription {
    /// The name of its topic.
    pub topic: String,
    /// Its name.
    pub name: String,
}

/// A recovered record that the rest of the core acts on.
pub(crate) enum Restored {
    Topic(Box<TopicRecord>),
    EngineRate(DispatchRate),
}

impl Metadata {
    pub(crate) fn new(shard: u32) -> Self {
        Self {
            shard,
            next_key: 1,
            ..Self::default()
        }
    }

    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.busy.is_empty()
    }

    pub(crate) fn is_busy(&self, name: &str) -> bool {
        self.busy.contains_key(name)
    }

    /// Returns whether a setting has to be written, given whether it differs from the value in effect.
    pub(crate) fn needs_write(&self, is_changed: bool) -> bool {
        is_changed || self.is_in_doubt
    }

    pub(crate) fn on_failed_write(&mut self) {
        self.is_in_doubt = true;
    }

    /// Returns the queue of a topic that has a write in flight.
    pub(crate) fn queue_of(&mut self, name: &str) -> Option<&mut RequestQueue> {
        self.busy.get_mut(name)
    }

    pub(crate) fn new_key(&mut self) -> u64 {
        let key = u64::from(self.shard) << KEY_BITS | self.next_key;
        self.next_key += 1;
        key
    }

    fn next_key_name(&self) -> String {
        format!("{NEXT_KEY_PREFIX}{}", self.shard)
    }

    fn next_key_write(&self) -> Write {
        (
            self.next_key_name(),
            Some(self.next_key.to_string().into_bytes()),
        )
    }

    pub(crate) fn put_topic(
        &mut self,
        id: RequestId,
        record: &TopicRecord,
        change: Change,
    ) -> Effect {
        let write = (
            format!("{TOPIC_PREFIX}{}", record.name),
            Some(record.encode()),
        );
        let mut writes = vec![write, self.next_key_write()];
        writes.extend(amendment_removals(&record.name, record.amendments));
        self.begin(id, &record.name, writes, change, Written::Record)
    }

    pub(crate) fn amend_topic(
        &mut self,
        id: RequestId,
        name: &str,
        amendment: &Amendment,
        change: Change,
    ) -> Effect {
        let value = serde_json::to_vec(amendment).expect("strings and numbers serialize to JSON");
        let write = (Amendment::key(name, amendment.number), Some(value.clone()));
        let writes = vec![write, self.next_key_write()];
        self.begin(id, name, writes, change, Written::Amendment(value))
    }

    /// Writes other records than that of the topic `name`, or removes any.
    pub(crate) fn write(
        &mut self,
        id: RequestId,
        name: &str,
        writes: Vec<Write>,
        change: Change,
    ) -> Effect {
        self.begin(id, name, writes, change, Written::Nothing)
    }

    pub(crate) fn has_engine_rate(&self, rate: DispatchRate) -> bool {
        !self.needs_write(rate != self.engine_rate)
    }

    pub(crate) fn put_engine_rate(&mut self, id: RequestId, rate: DispatchRate) -> Effect {
        self.engine_rate = rate;
        let value = serde_json::to_vec(&rate).expect("numbers serialize to JSON");
        let writes = vec![(DISPATCH_RATE_KEY.to_owned(), Some(value))];
        self.write(id, ENGINE_NAME, writes, Change::DispatchRate(rate))
    }

    /// Reserves a key for an incoming copy, so that no other topic gets it even if the copy is
    /// abandoned.
    pub(crate) fn reserve_import(&mut self, id: RequestId, head: Box<CopyHead>) -> Effect {
        let name = head.name.clone();
        let change = Change::BeginImport(TopicKey(self.new_key()), head);
        self.write(id, &name, vec![self.next_key_write()], change)
    }

    /// Makes the requests of a topic wait while its record is written, by this shard or another.
    pub(crate) fn hold(&mut self, name: &str) {
        let before = self.busy.insert(name.to_owned(), RequestQueue::new());
        assert!(before.is_none(), "concurrent metadata writes for {name:?}");
    }

    /// Ends a [hold](Self::hold), and returns the requests that waited.
    pub(crate) fn release(&mut self, name: &str) -> RequestQueue {
        self.busy.remove(name).unwrap_or_default()
    }

    fn begin(
        &mut self,
        id: RequestId,
        name: &str,
        mut writes: Vec<Write>,
        mut change: Change,
        written: Written,
    ) -> Effect {
        // The overrides of keys come and go with their subscription.
        match &mut change {
            Change::NewTopic(record, _) => {
                writes.extend(record.key_records().map(|(key, value)| (key, Some(value))));
            }
            Change::Unsubscribe(_, keys) => writes.extend(removals(std::mem::take(keys))),
            _ => {}
        }
        self.hold(name);
        self.last_token += 1;
        let (token, name) = (self.last_token, name.to_owned());
        self.in_flight.insert(
            token,
            Transaction {
                id,
                name,
                change,
                written,
            },
        );
        Effect::Meta(MetaOp { token, writes })
    }

    /// Removes a completed write and the requests that waited for it.
    pub(crate) fn finish(&mut self, token: u64) -> Option<(Transaction, RequestQueue)> {
        let transaction = self.in_flight.remove(&token)?;
        let queue = self.release(&transaction.name);
        Some((transaction, queue))
    }

    /// Decodes one stored record. Ignores other shards' records, and the engine's rate if `options`
    /// override it.
    pub(crate) fn restore(
        &mut self,
        key: &str,
        value: &[u8],
        options: &Options,
    ) -> Result<Option<Restored>, RestoreError> {
        let invalid = |error: &dyn std::error::Error| RestoreError {
            key: key.to_owned(),
            why: error.to_string(),
        };
        if key.starts_with(TOPIC_PREFIX) {
            let record = Box::new(TopicRecord::decode(key, value)?);
            return Ok((record.shard == self.shard).then_some(Restored::Topic(record)));
        }
        if key == DISPATCH_RATE_KEY {
            let applies = options.dispatch_rate.is_none();
            match serde_json::from_slice(value) {
                Ok(rate) => self.engine_rate = rate,
                Err(error) if applies => return Err(invalid(&error)),
                Err(_) => self.is_in_doubt = true,
            }
            return Ok(applies.then_some(Restored::EngineRate(self.engine_rate)));
        }
        if key == self.next_key_name() {
            let stored = String::from_utf8_lossy(value).parse::<u64>();
            self.next_key = self.next_key.max(stored.map_err(|error| invalid(&error))?);
        }
        Ok(None)
    }

    /// Returns the subscriptions in the log's `descriptions` that the restored records lack.
    pub(crate) fn lost_subscriptions(&self, descriptions: &[Vec<u8>]) -> Vec<LostSubscription> {
        let newer = |it: &Vec<u8>| newer_subscriptions(it, self.shard, self.next_key);
        descriptions.iter().flat_map(newer).collect()
    }

    /// Checks the restored keys against the log, and drops deleted topics from it.
    pub(crate) fn finish_restore(
        &mut self,
        cursors: &[CursorState],
        log: &mut Log,
    ) -> Result<(), RestoreError> {
        // Keys are stored before use, so such a topic was not deleted: the metadata is stale.
        if let Some(unknown) = log.unopened().find(|key| key.0 & KEY_MASK >= self.next_key) {
            return Err(RestoreError {
                key: self.next_key_name(),
                why: format!(
                    "it is older than the log, which has a topic with id {}",
                    unknown.0
                ),
            });
        }
        // The log may hold a cursor whose metadata was lost in a crash. Its key must not be reused.
        for cursor in cursors {
            self.next_key = self.next_key.max((cursor.sub.0 & KEY_MASK) + 1);
        }
        log.forget_unopened();
        Ok(())
    }
}

/// Returns the subscriptions in a topic's `description` whose keys `shard` had not issued when it stored
/// `next_key`. A subscription is described only after its key is stored, so a crash cannot cause that.
pub(crate) fn newer_subscriptions(
    description: &[u8],
    shard: u32,
    next_key: u64,
) -> Vec<LostSubscription> {
    let Ok(topic) = TopicRecord::decode("", description) else {
        return Vec::new();
    };
    let is_newer = |key: u64| key >> KEY_BITS == u64::from(shard) && key & KEY_MASK >= next_key;
    let newer = topic.subscriptions.iter().filter(|it| is_newer(it.key));
    Vec::from_iter(newer.map(|it| LostSubscription {
        topic: topic.name.clone(),
        name: it.name.clone(),
    }))
}

fn amendment_removals(topic: &str, count: u32) -> impl Iterator<Item = Write> {
    (0..count).map(|number| (Amendment::key(topic, number), None))
}

pub(crate) fn removals(keys: Vec<String>) -> Vec<Write> {
    keys.into_iter().map(|key| (key, None)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_not_reissued_after_a_restart() {
        let mut metadata = Metadata::new(3);
        let key = metadata.new_key();
        let record = TopicRecord::new("t", TopicKey(key), 3, Durability::Synced);
        let Effect::Meta(op) = metadata.put_topic(RequestId(1), &record, Change::FinishImport)
        else {
            panic!("expected a metadata write")
        };
        assert!(metadata.is_busy("t") && metadata.finish(op.token).is_some());
        assert!(metadata.is_idle() && !metadata.is_busy("t"));
        let mut restarted = Metadata::new(3);
        for (key, value) in op.writes {
            restarted
                .restore(&key, &value.unwrap(), &Options::default())
                .unwrap();
        }
        assert_eq!(restarted.new_key(), key + 1);
    }
}
