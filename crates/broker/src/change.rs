//! Changes of metadata: made when their write is stored, and not at all if it fails.
//!
//! Until then the topic is as if nobody had asked: publishes, acks and closes go on. Requests that
//! depend on how the write ends wait at the topic, in order of arrival, and go on behind its answer.
//! So a topic has one write under way at a time, and each record is what holds and one change of it.

use std::sync::Arc;

use pelton_flow::DispatchRate;
use pelton_storage::{Durability, SubKey, TopicKey};

use crate::broker::SubIndex;
use crate::copy::CopyHead;
use crate::meta::{NEXT_KEY_PREFIX, Queue, TOPIC_PREFIX, durability_name};
use crate::terminate::End;
use crate::{
    Broker, Effect, InitialPosition, Letter, MetaDone, OpenProducer, Policy, Reply, Request,
    RequestError, RequestId, Subscribe, SubscriptionRecord, TopicId, TopicRecord,
};

/// Where changes of the engine itself wait, in the place of a topic's name.
pub(crate) const ENGINE: &str = "";

/// What is to be made true.
#[derive(Debug)]
pub(crate) enum Change {
    /// A topic with this durable id.
    NewTopic {
        name: String,
        key: u64,
        durability: Durability,
        subscriptions: Vec<SubscriptionRecord>,
    },
    /// The topic is not there any more, nor is anything of it.
    DeleteTopic(TopicId),
    /// A subscription with this durable id, and its first consumer.
    NewSubscription(SubKey, Box<Subscribe>),
    /// The subscription is not there any more.
    Unsubscribe(SubIndex),
    /// What the topic goes by.
    Policy(TopicId, Arc<Policy>),
    /// What the subscription goes by, if not by its topic's policy.
    SubscriptionRate(SubIndex, Option<DispatchRate>),
    /// Whether the subscription is paused.
    Paused(SubIndex, bool),
    /// What the engine goes by.
    DispatchRate(DispatchRate),
    /// A topic of another shard is copied to this one, under this id.
    Copy(TopicKey, Box<CopyHead>),
    /// It is named: from now on it is the topic.
    Copied,
    /// The topic takes nothing more.
    Terminate(TopicId),
    /// A producer has the topic for itself, in this epoch.
    TakeTopic(Box<OpenProducer>, u64),
    /// The first subscription of the letter's topic, and that topic if `topic` has an id for it; then
    /// the letter is appended.
    PlaceForLetter {
        topic: Option<u64>,
        subscription: SubKey,
        letter: Box<Letter>,
    },
}

/// How a request is answered: now, later, or not as asked.
pub(crate) type Answer = Result<Option<Reply>, RequestError>;

impl Broker {
    /// A request waits while a write for its topic is under way.
    pub(crate) fn request(&mut self, id: RequestId, request: Request) {
        if !self.meta.is_empty()
            && let Some(name) = self.waits_for(&request)
        {
            return self.meta.queue(&name, id, request);
        }
        let answered = self.carry_out(id, request);
        self.answer(id, answered);
    }

    /// The busy topic that a request depends on. Closes and flushes depend on none: what they are about
    /// is there, and what a consumer held is owed to others at once.
    fn waits_for(&self, request: &Request) -> Option<String> {
        match request {
            Request::OpenTopic { name, .. }
            | Request::CreateTopic { name, .. }
            | Request::FindTopic { name }
            | Request::DeleteTopic { name } => {
                return self.meta.is_busy(name).then(|| name.clone());
            }
            Request::Explain { .. } | Request::Ack(_) => return None,
            Request::DeadLetter(letter) => {
                let name = &letter.topic;
                return self.meta.is_busy(name).then(|| name.clone());
            }
            Request::SetDispatchRate { .. } => {
                return self.meta.is_busy(ENGINE).then(|| ENGINE.to_owned());
            }
            _ => {}
        }
        let name = &self.find_topic(request.topic()?).ok()?.name;
        self.meta.is_busy(name).then(|| name.to_string())
    }

    pub(crate) fn answer(&mut self, id: RequestId, answered: Answer) {
        // If not now, its metadata or its commit answers.
        if let Some(reply) = answered.transpose() {
            self.effects.push_back(Effect::Reply { id, reply });
        }
    }

    /// Changes a topic that is there: at once if nothing of it is stored, else once its record is, of
    /// which `edit` makes what is to be.
    pub(crate) fn change(
        &mut self,
        id: RequestId,
        (topic, is_stored): (TopicId, bool),
        change: Change,
        edit: impl FnOnce(&mut TopicRecord),
    ) -> Answer {
        if !is_stored {
            return self.make(id, change);
        }
        let mut record = self.record(topic.0);
        edit(&mut record);
        self.write_record(id, &record, change);
        Ok(None)
    }

    /// Writes a record; the change is made when it is stored.
    pub(crate) fn write_record(&mut self, id: RequestId, record: &TopicRecord, change: Change) {
        let next_key = self.next_key.to_string().into_bytes();
        let writes = vec![
            (
                format!("{TOPIC_PREFIX}{}", record.name),
                Some(record.encode()),
            ),
            (
                format!("{NEXT_KEY_PREFIX}{}", self.options.shard),
                Some(next_key),
            ),
        ];
        self.write_meta(id, record.name.clone(), writes, change);
    }

    pub(crate) fn write_meta(
        &mut self,
        id: RequestId,
        name: String,
        writes: Vec<(String, Option<Vec<u8>>)>,
        change: Change,
    ) {
        let op = self.meta.begin(writes, (id, name, change));
        self.effects.push_back(Effect::Meta(op));
    }

    /// A write ended: its change is made or was never asked for, and who waited goes on.
    pub(crate) fn meta_done(&mut self, done: MetaDone) {
        let Some((wait, queue)) = self.meta.take(done.token) else {
            return;
        };
        let answered = match done.result {
            Ok(()) => self.make(wait.id, wait.change),
            Err(error) => Err(RequestError::Metadata {
                name: wait.name.clone(),
                error,
            }),
        };
        self.answer(wait.id, answered);
        self.go_on(&wait.name, queue);
        self.mark_closed();
    }

    /// Carries out what waited at a topic until it is busy again.
    fn go_on(&mut self, name: &str, mut queue: Queue) {
        // Whoever waits for the topic itself came before all of the queue.
        if let Some(&index) = self.names.get(name) {
            self.hand_on(index);
        }
        while !self.meta.is_busy(name) {
            let Some((id, request)) = queue.pop_front() else {
                return;
            };
            let answered = self.carry_out(id, request);
            self.answer(id, answered);
        }
        self.meta.queue_again(name, queue);
    }

    /// It is so from now on; the answer to who asked for it.
    pub(crate) fn make(&mut self, id: RequestId, change: Change) -> Answer {
        let reply = match change {
            Change::NewTopic {
                name,
                key,
                durability,
                subscriptions,
            } => {
                let topic = TopicId(self.insert_topic(name, key, durability));
                for sub in subscriptions {
                    let id = (topic, SubKey(sub.key));
                    self.create_subscription(id, &sub.name, InitialPosition::Earliest, true);
                }
                Reply::Topic(topic)
            }
            Change::DeleteTopic(topic) => {
                self.remove_topic(topic.0);
                Reply::Done
            }
            Change::NewSubscription(key, asked) => {
                let index = self.create_subscription(
                    (asked.topic, key),
                    &asked.subscription,
                    asked.initial,
                    asked.durable,
                );
                Reply::Consumer(self.attach(index, *asked)?)
            }
            Change::Unsubscribe(index) => {
                self.end_subscription(index);
                Reply::Done
            }
            Change::Policy(topic, policy) => {
                self.use_policy(topic, policy);
                Reply::Done
            }
            Change::SubscriptionRate(index, rate) => {
                self.use_subscription_rate(index, rate);
                Reply::Done
            }
            Change::Paused(index, paused) => {
                self.sub_mut(index).paused_by_operator = paused;
                self.look_at_pause(index);
                Reply::Done
            }
            Change::DispatchRate(rate) => {
                self.use_dispatch_rate(rate);
                Reply::Done
            }
            Change::Copy(key, head) => self.open_copy(key, &head),
            Change::Copied => Reply::Done,
            Change::Terminate(topic) => {
                self.terminated(topic);
                Reply::Done
            }
            Change::TakeTopic(asked, epoch) => Reply::Producer(self.take_topic(&asked, epoch)),
            Change::PlaceForLetter {
                topic,
                subscription,
                letter,
            } => return self.place_letter(id, (topic, subscription), &letter),
        };
        Ok(Some(reply))
    }

    /// What holds of a topic, as it is stored.
    pub(crate) fn record(&self, index: u32) -> TopicRecord {
        let topic = self.topic_at(index);
        let subs = topic.subs.iter().map(|&sub| self.sub(sub));
        TopicRecord {
            policy: (!Arc::ptr_eq(&topic.policy, &self.default_policy))
                .then(|| (*topic.policy).clone()),
            terminated: topic.end != End::Open,
            topic_epoch: topic.access.epoch(),
            subscriptions: subs
                .filter(|sub| sub.durable)
                .map(|sub| SubscriptionRecord {
                    dispatch_rate: sub.limits.as_ref().and_then(|limits| limits.own),
                    paused: sub.paused_by_operator,
                    starts_after: sub.starts_after,
                    ..SubscriptionRecord::new(&sub.name, sub.key)
                })
                .collect(),
            ..self.new_record(&topic.name, topic.key.0, topic.durability)
        }
    }

    /// Of a topic that is new.
    pub(crate) fn new_record(&self, name: &str, key: u64, durability: Durability) -> TopicRecord {
        TopicRecord {
            name: name.to_owned(),
            key,
            shard: self.options.shard,
            durability: durability_name(durability).to_owned(),
            policy: None,
            topic_epoch: None,
            terminated: false,
            subscriptions: Vec::new(),
        }
    }
}
