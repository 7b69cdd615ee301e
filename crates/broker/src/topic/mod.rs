//! Topics: open, policy, delete.

use std::collections::BTreeMap;
use std::sync::Arc;

use pelton_storage::{CursorState, Durability, NewEntry, SubKey, TopicKey, TopicSlot};

use crate::access::Access;
use crate::broker::SubIndex;
use crate::change::{Answer, Change};
use crate::copy::Copying;
use crate::dispatch::PassRules;
use crate::entry_format::FormatCheck;
use crate::leases::DISPATCH_RATE_KEY;
use crate::limits::{SubLimits, TopicLimits};
use crate::load::Load;
use crate::meta::{NEXT_KEY_PREFIX, TOPIC_PREFIX};
use crate::name::check_name;
use crate::quota::Quota;
use crate::refusals::RefusedSequences;
use crate::retention::Kept;
use crate::subscription::Subscription;
use crate::terminate::End;
use crate::time_index::TimeIndex;
use crate::times::TopicTimes;
use crate::unacked::Caps;
use crate::{
    Broker, Now, Policy, Reply, RequestError, RequestId, RestoreError, SubscriptionRecord, TopicId,
    TopicRecord,
};

#[derive(Debug)]
pub(crate) struct Topic {
    pub(crate) name: Box<str>,
    pub(crate) key: TopicKey,
    pub(crate) slot: TopicSlot,
    pub(crate) durability: Durability,
    pub(crate) policy: Arc<Policy>,
    pub(crate) subs: Vec<SubIndex>,
    pub(crate) access: Access,
    /// Messages ever appended in this run, those found at the start included.
    pub(crate) messages: u64,
    pub(crate) end: End,
    /// Something may stand in the way of a publish: it is looked at closely.
    pub(crate) gated: bool,
    /// While it goes to another log.
    pub(crate) copying: Option<Copying>,
    /// Its entries have times, or its policy gives them some.
    pub(crate) times: Option<Box<TopicTimes>>,
    /// A publish of this turn woke its subscriptions already.
    pub(crate) woken: bool,
    /// It is in the list of topics to trim.
    pub(crate) trim: bool,
    pub(crate) kept: Kept,
    pub(crate) format: FormatCheck,
    /// Created by the first seek by the producers' time.
    pub(crate) time_index: Option<Box<TimeIndex>>,
    pub(crate) quota: Quota,
    pub(crate) refused: RefusedSequences,
    /// Once a rate limit concerned one of its subscriptions.
    pub(crate) limits: Option<Box<TopicLimits>>,
    pub(crate) load: Load,
}

/// Bits of a durable id below the number of its shard.
const KEY_BITS: u32 = 48;
const KEY_MASK: u64 = (1 << KEY_BITS) - 1;

impl Topic {
    pub(crate) fn entries_per_turn(&self) -> u64 {
        u64::from(self.policy.dispatcher_max_round_robin_batch_size).max(1)
    }

    /// The number behind "-partition-", if the topic is one of a partitioned topic's.
    pub(crate) fn partition(&self) -> Option<u32> {
        let (_, number) = self.name.rsplit_once("-partition-")?;
        number.parse().ok()
    }

    /// The name of that partitioned topic.
    pub(crate) fn parent(&self) -> Option<&str> {
        self.partition()?;
        Some(self.name.rsplit_once("-partition-")?.0)
    }
}

impl Broker {
    /// Takes over the metadata of this shard and the cursors that its log recovered, at `now`.
    ///
    /// # Errors
    /// A record that cannot be read, or is older than the log; nothing was changed on disk.
    pub fn restore(
        &mut self,
        records: &[(String, Vec<u8>)],
        cursors: &[CursorState],
        now: Now,
    ) -> Result<(), RestoreError> {
        self.now = now;
        let next_key = format!("{NEXT_KEY_PREFIX}{}", self.options.shard);
        let by_key: BTreeMap<_, _> = cursors.iter().map(|c| ((c.topic, c.sub), c)).collect();
        for (key, value) in records {
            if *key == next_key {
                let text = String::from_utf8_lossy(value);
                let why = |error: std::num::ParseIntError| RestoreError {
                    key: key.clone(),
                    why: error.to_string(),
                };
                self.next_key = self.next_key.max(text.parse().map_err(why)?);
            }
            if *key == DISPATCH_RATE_KEY && self.options.dispatch_rate.is_none() {
                let why = |error: serde_json::Error| RestoreError {
                    key: key.clone(),
                    why: error.to_string(),
                };
                let rate = serde_json::from_slice(value).map_err(why)?;
                self.limit_engine(rate);
            }
            if !key.starts_with(TOPIC_PREFIX) {
                continue;
            }
            let record = TopicRecord::decode(key, value)?;
            if record.shard == self.options.shard {
                self.restore_topic(&record, &by_key);
            }
        }
        // An id is written down before it is used, so this topic was not deleted: it is not known.
        if let Some(unknown) = self
            .log
            .unopened()
            .find(|key| key.0 & KEY_MASK >= self.next_key)
        {
            let why = format!(
                "it is older than the log, which has a topic with id {}",
                unknown.0
            );
            return Err(RestoreError { key: next_key, why });
        }
        // A cursor may be in the log although the metadata that was to name it was lost with a crash:
        // its id must not become another subscription's.
        for cursor in cursors {
            self.next_key = self.next_key.max((cursor.sub.0 & KEY_MASK) + 1);
        }
        self.log.forget_unopened();
        Ok(())
    }

    fn restore_topic(
        &mut self,
        record: &TopicRecord,
        cursors: &BTreeMap<(TopicKey, SubKey), &CursorState>,
    ) {
        let durability = record.durable().expect("decode checked it");
        let index = self.insert_topic(record.name.clone(), record.key, durability);
        let slot = self.topic_at(index).slot;
        let first = self.log.first(slot);
        let messages = self.log.backlog_messages(slot, first);
        let topic = self.topic_mut(index);
        topic.messages = messages;
        if record.terminated {
            topic.end = End::Terminated;
        }
        if let Some(policy) = &record.policy {
            topic.policy = Arc::new(policy.clone());
        }
        topic.access.restore(record.topic_epoch);
        topic.look_at_gate();
        for stored in &record.subscriptions {
            let cursor = cursors.get(&(TopicKey(record.key), SubKey(stored.key)));
            self.log.open_sub(slot, SubKey(stored.key), None);
            let mut sub = Subscription::new(
                stored.name.clone(),
                SubKey(stored.key),
                (index, slot),
                first,
                self.now.mono_ns,
            );
            sub.skipped_messages = 0;
            sub.paused_by_operator = stored.paused;
            if let Some(cursor) = cursor {
                sub.restore(cursor, &self.log);
            } else if let Some(start) = stored.starts_after {
                self.restore_start(&mut sub, start);
            }
            if let Some(rate) = stored.dispatch_rate {
                sub.limits = Some(Box::new(SubLimits::of(rate)));
            }
            let sub = self.insert_sub(sub);
            self.look_at_pause(sub);
        }
        self.check_formats(index);
        self.apply_limits(index);
        self.list_times(index);
        self.mark_trim(index);
        self.look_at_quota(index);
    }

    pub(crate) fn open_topic(
        &mut self,
        id: RequestId,
        name: String,
        durability: Durability,
        subscriptions: impl IntoIterator<Item = String>,
    ) -> Answer {
        check_name("topic", &name)?;
        if durability.is_stored() && !self.options.durable {
            return Err(RequestError::NoDirectory {
                name,
                asked: durability,
            });
        }
        if let Some(&index) = self.names.get(name.as_str()) {
            let existing = self.topic_at(index).durability;
            if existing != durability {
                return Err(RequestError::DurabilityMismatch {
                    name,
                    existing,
                    asked: durability,
                });
            }
            return Ok(Some(Reply::Topic(TopicId(index))));
        }
        let key = self.new_key();
        let mut record = self.new_record(&name, key, durability);
        for name in subscriptions {
            check_name("subscription", &name)?;
            let sub = SubscriptionRecord::new(&name, SubKey(self.new_key()));
            record.subscriptions.push(sub);
        }
        let change = Change::NewTopic {
            name,
            key,
            durability,
            subscriptions: record.subscriptions.clone(),
        };
        if !durability.is_stored() {
            return self.make(id, change);
        }
        self.write_record(id, &record, change);
        Ok(None)
    }

    pub(crate) fn delete_topic(&mut self, id: RequestId, name: &str) -> Answer {
        let not_found = || RequestError::NotFound {
            what: "topic",
            name: name.to_owned(),
        };
        let index = *self.names.get(name).ok_or_else(not_found)?;
        let topic = self.topic_at(index);
        let consumers: usize = topic
            .subs
            .iter()
            .map(|&sub| self.sub(sub).consumers.len())
            .sum();
        let users = consumers + topic.access.users();
        if users > 0 {
            return Err(RequestError::InUse {
                what: "topic",
                name: name.to_owned(),
                users,
            });
        }
        let change = Change::DeleteTopic(TopicId(index));
        if !topic.durability.is_stored() {
            return self.make(id, change);
        }
        let writes = vec![(format!("{TOPIC_PREFIX}{name}"), None)];
        self.write_meta(id, name.to_owned(), writes, change);
        Ok(None)
    }

    pub(crate) fn set_policy(&mut self, id: RequestId, topic: TopicId, policy: Policy) -> Answer {
        let is_stored = self.find_topic(topic)?.durability.is_stored();
        if let Err(why) = policy.check() {
            let topic = self.topic_at(topic.0).name.to_string();
            return Err(RequestError::InvalidPolicy { topic, why });
        }
        if let Some(dead_letter) = &policy.dead_letter {
            check_name("subscription", &dead_letter.initial_subscription)?;
            dead_letter
                .topic
                .as_deref()
                .map_or(Ok(()), |name| check_name("topic", name))?;
        }
        let change = Change::Policy(topic, Arc::new(policy.clone()));
        self.change(id, (topic, is_stored), change, |record| {
            record.policy = Some(policy);
        })
    }

    /// The policy holds from now on, for what is pending too.
    pub(crate) fn use_policy(&mut self, topic: TopicId, policy: Arc<Policy>) {
        let Some(state) = self.topics[topic.0 as usize].as_mut() else {
            return;
        };
        state.policy = policy;
        state.look_at_gate();
        self.mark_trim(topic.0);
        self.look_at_quota(topic.0);
        let state = self.topic_at(topic.0);
        for index in state.subs.clone() {
            let policy = &self.topics[topic.0 as usize]
                .as_ref()
                .expect("it is there")
                .policy;
            let sub = self.subs[index.0 as usize].as_mut().expect("a topic's own");
            Caps::new(sub.kind, policy).apply(sub, &mut self.consumers);
            sub.pass_rules = PassRules::new(policy);
            sub.selector.use_policy(policy);
            let delays = policy.delays(sub.kind);
            self.look_at_pause(index); // and offers to all who may go on now
            if !delays {
                self.heed_no_later(index);
            }
            self.look_at_ranges(index);
            self.skip_damaged(index);
            self.arm(index);
            self.want(index);
        }
        self.apply_limits(topic.0);
        self.list_times(topic.0);
    }

    /// An entry was appended that no producer waits for.
    pub(crate) fn note_append(&mut self, index: u32, ordinal: u64, entry: &NewEntry<'_>) {
        let topic = self.topics[index as usize].as_mut().expect("appended to");
        topic.messages += u64::from(entry.messages);
        topic.load.published(entry.body.len());
        if !topic.woken && !topic.durability.is_stored() {
            topic.woken = true;
            self.woken.push(index);
        }
        if topic.times.is_some() {
            let with = (&self.log, &mut self.wall_alarms);
            topic.note_times(index, ordinal, &entry.hints(), with);
        }
        if topic.policy.backlog_quota.is_limited() {
            self.note_backlog(index, entry.payload_bytes());
        }
    }

    pub(crate) fn find_topic(&self, topic: TopicId) -> Result<&Topic, RequestError> {
        let found = self.topics.get(topic.0 as usize).and_then(Option::as_ref);
        found.ok_or_else(|| RequestError::NotFound {
            what: "topic",
            name: format!("#{}", topic.0),
        })
    }

    pub(crate) fn topic_at(&self, index: u32) -> &Topic {
        self.topics[index as usize]
            .as_ref()
            .expect("an index in use names a topic")
    }

    pub(crate) fn topic_mut(&mut self, index: u32) -> &mut Topic {
        self.topics[index as usize]
            .as_mut()
            .expect("an index in use names a topic")
    }

    /// A durable id that is never given out again: the shard in the upper bits.
    pub(crate) fn new_key(&mut self) -> u64 {
        let key = u64::from(self.options.shard) << KEY_BITS | self.next_key;
        self.next_key += 1;
        key
    }

    pub(crate) fn insert_topic(&mut self, name: String, key: u64, durability: Durability) -> u32 {
        let key = TopicKey(key);
        let slot = self.log.open_topic(key, durability);
        let index = u32::try_from(self.topics.len()).expect("fewer than 2^32 topics");
        let name: Box<str> = name.into();
        self.topics.push(None);
        self.place_topic(
            index,
            Topic {
                name,
                key,
                slot,
                durability,
                policy: Arc::clone(&self.default_policy),
                subs: Vec::new(),
                access: Access::default(),
                messages: 0,
                end: End::default(),
                gated: false,
                copying: None,
                times: None,
                woken: false,
                trim: false,
                kept: Kept::default(),
                format: FormatCheck::default(),
                time_index: None,
                quota: Quota::default(),
                refused: RefusedSequences::default(),
                limits: None,
                load: Load::default(),
            },
        );
        index
    }

    /// A topic that comes from another core gets the place of one that went to one, if there is any.
    pub(crate) fn list_topic(&mut self, mut topic: Topic) -> u32 {
        (topic.woken, topic.trim) = (false, false);
        topic.copying = None;
        topic.look_at_gate();
        topic.quota.look_again();
        topic.load.unlist();
        let index = self.left.pop().unwrap_or_else(|| {
            self.topics.push(None);
            u32::try_from(self.topics.len() - 1).expect("fewer than 2^32 topics")
        });
        self.place_topic(index, topic);
        index
    }

    fn place_topic(&mut self, index: u32, topic: Topic) {
        let at = topic.slot.0 as usize;
        if self.by_slot.len() <= at {
            self.by_slot.resize(at + 1, u32::MAX);
        }
        self.by_slot[at] = index;
        self.names.insert(topic.name.clone(), index);
        self.topics[index as usize] = Some(topic);
    }

    pub(crate) fn remove_topic(&mut self, index: u32) {
        let subs = self.topics[index as usize].iter().flat_map(|t| &t.subs);
        for sub in subs.copied().collect::<Vec<_>>() {
            self.leave_limits(sub);
        }
        let Some(topic) = self.unlist_topic(index) else {
            return;
        };
        self.names.remove(&topic.name);
        for sub in &topic.subs {
            self.log.drop_sub(topic.slot, self.sub(*sub).key);
            self.remove_sub(*sub);
        }
        self.log.drop_topic(topic.slot);
    }
}

/// Places a value at a dense index that the shell chose.
pub(crate) fn put<T>(slots: &mut Vec<Option<T>>, slot: u32, value: T) {
    let at = slot as usize;
    if slots.len() <= at {
        slots.resize_with(at + 1, || None);
    }
    slots[at] = Some(value);
}
