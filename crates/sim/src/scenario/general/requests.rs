//! Ordering and outcome of topic requests.
//!
//! A metadata change takes effect only when its write succeeds. Until then, later requests for the
//! topic queue in arrival order. Each write must contain the current state plus one change.

use std::collections::VecDeque;

use pelton_broker::storage::Durability;
use pelton_broker::{
    BacklogPolicy, InitialPosition, Policy, Request, SeekTo, SubscriptionKind, TopicRecord,
};

use crate::check::{Check, ensure};
use crate::client::SubscribeOptions;
use crate::model::Incarnation;
use crate::model::non_persistent_state::NonPersistentState;
use crate::model::request::{Operation, QueuedRequest};
use crate::model::subscription::{Seek, Subscription};
use crate::scenario::general::World;
use crate::scenario::general::replies::Expected;

/// A metadata write in flight.
#[derive(Debug)]
pub(crate) struct Write {
    id: u64,
    topic: usize,
    operation: Operation,
    /// True once the broker has issued it.
    write_issued: bool,
    /// Durable id of the topic in the written record.
    topic_key: u64,
    sub_key: u64,
}

/// Progress through the requests that were queued behind a completed write.
#[derive(Debug)]
pub(crate) struct Resuming {
    topic: usize,
    /// Id of the last executed request, initially that of the write.
    last: u64,
    waiting: VecDeque<QueuedRequest>,
}

impl World {
    /// Sends a topic request, addressed by name if `life` is `None`.
    pub(crate) fn request(
        &mut self,
        topic: usize,
        life: Option<u64>,
        ask: Request,
        operation: Operation,
    ) -> Check {
        let id = self.last_request + 1;
        match operation {
            Operation::OpenProducer(producer) => self.producers[producer].asked = Some(id),
            Operation::Subscribe(consumer, ..) => self.consumers[consumer].asked = Some(id),
            _ => {}
        }
        let wanted = QueuedRequest {
            id,
            life,
            operation,
        };
        let asked = match &mut self.oracle.topics[topic].waiting {
            Some(waiting) => {
                waiting.push_back(wanted);
                self.totals.waited += 1;
                Expected::Waits
            }
            None => self.execute(topic, wanted),
        };
        self.ask(self.oracle.topics[topic].shard, ask, asked)
    }

    /// Completes a metadata write, applies it if stored, and resumes the queued requests.
    pub(crate) fn written(&mut self, shard: usize, is_stored: bool) -> Check {
        let write = self.shards[shard].writes.pop_front();
        let write = write.filter(|write| write.write_issued);
        ensure("metadata write", write.is_some(), || {
            "unexpected metadata write".to_owned()
        })?;
        let Some(write) = write else { return Ok(()) };
        let (id, topic) = (write.id, write.topic);
        let waiting = self.oracle.topics[topic].waiting.take();
        self.totals.failed += u64::from(!is_stored);
        self.shards[shard].has_failed_write |= !is_stored;
        let asked = match is_stored {
            true => self.apply_change(topic, write.operation, (write.topic_key, write.sub_key)),
            false => Expected::Refused("metadata"),
        };
        self.expect(id, asked);
        self.resuming = Some(Resuming {
            topic,
            last: id,
            waiting: waiting.unwrap_or_default(),
        });
        Ok(())
    }

    /// Executes the next queued request once all effects of the previous one have been seen. Stops
    /// when the topic is busy again.
    pub(crate) fn resume_queued(&mut self) {
        while let Some(Resuming { topic, last, .. }) = self.resuming {
            let life = self.oracle.topics[topic].life.as_ref();
            let mut subs = life.into_iter().flat_map(|life| &life.subs);
            // A seek that needs no write replies before the next request starts.
            let has_begun =
                |sub: &Subscription| sub.to_reset.is_empty() && (sub.durable || !sub.is_seeking());
            match self.asked.get(&last) {
                None => {}
                Some((_, Expected::Seek { .. })) if subs.all(has_begun) => {}
                Some((_, Expected::Writes)) => {
                    let rest = self.resuming.take().map(|resuming| resuming.waiting);
                    self.oracle.topics[topic].waiting = rest;
                    return;
                }
                Some(_) => return,
            }
            let Some(resuming) = &mut self.resuming else {
                return;
            };
            let Some(next) = resuming.waiting.pop_front() else {
                self.resuming = None;
                return;
            };
            let id = next.id;
            resuming.last = id;
            let asked = self.execute(topic, next);
            self.expect(id, asked);
        }
    }

    fn expect(&mut self, id: u64, now: Expected) {
        if let Some((_, asked)) = self.asked.get_mut(&id) {
            *asked = now;
        }
    }

    /// Checks that a metadata write contains the current state plus the requested change.
    pub(crate) fn write_issued(
        &mut self,
        shard: usize,
        name: &str,
        record: Option<&TopicRecord>,
    ) -> Check {
        let writes = &mut self.shards[shard].writes;
        let write = writes.iter_mut().find(|write| !write.write_issued);
        let named = write.filter(|write| self.oracle.topics[write.topic].name == name);
        ensure("metadata write", named.is_some(), || {
            format!("unexpected write of {name}: {record:?}")
        })?;
        let Some(write) = self.shards[shard]
            .writes
            .iter_mut()
            .find(|write| !write.write_issued)
        else {
            return Ok(());
        };
        write.write_issued = true;
        let topic = &self.oracle.topics[write.topic];
        let Some(record) = record else {
            let deletes = matches!(write.operation, Operation::DeleteTopic);
            return ensure("metadata write", deletes, || format!("{name}: {write:?}"));
        };
        let none = Incarnation::default();
        let life = topic.life.as_ref().unwrap_or(&none);
        let mut subs: Vec<(String, u64)> = life.durable_subs();
        let (mut policy, mut ended) = (life.policy().clone(), life.ended);
        write.topic_key = match life.key {
            0 => record.key,
            key => key,
        };
        match &write.operation {
            Operation::OpenTopic(_) => {}
            Operation::Subscribe(consumer, ..) => {
                let new = record.subscriptions.last().map_or(0, |sub| sub.key);
                let known = subs.iter().any(|(_, key)| *key == new);
                write.sub_key = if known { 0 } else { new };
                subs.push((self.consumers[*consumer].sub.clone(), write.sub_key));
            }
            Operation::Unsubscribe(gone) => subs.retain(|(name, _)| name != gone),
            Operation::SetPolicy(new) => policy = Policy::clone(new),
            Operation::Terminate => ended = true,
            Operation::DeleteTopic
            | Operation::OpenProducer(_)
            | Operation::Seek(..)
            | Operation::LastPosition(_) => {
                return ensure("metadata write", false, || format!("{write:?}: {record:?}"));
            }
        }
        let apply_command = record.subscriptions.iter();
        let apply_command: Vec<(String, u64)> = apply_command
            .map(|sub| (sub.name.clone(), sub.key))
            .collect();
        let fine = apply_command == subs
            && record.policy.clone().unwrap_or_default() == policy
            && record.terminated == ended
            && record.key == write.topic_key;
        ensure("metadata record", fine, || {
            format!("{write:?} is written as {record:?}, {subs:?} are known")
        })
    }

    /// Resolves a metadata write interrupted by a crash.
    pub(crate) fn interrupt_write(&mut self, shard: usize, is_stored: bool) {
        let write = self.shards[shard].writes.pop_front();
        if let Some(write) = write.filter(|_| is_stored) {
            let subscribes = matches!(write.operation, Operation::Subscribe(..));
            self.apply_change(
                write.topic,
                write.operation,
                (write.topic_key, write.sub_key),
            );
            // The start was never reported, so any position up to the latest valid one is allowed.
            if subscribes
                && let Some(sub) = self.oracle.life(write.topic).subs.last_mut()
                && let Some((may, ack)) = sub.may_start.take()
            {
                (0..*may.end()).for_each(|at| sub.cursor.set_acked(at, ack));
            }
        }
        for topic in self
            .oracle
            .topics
            .iter_mut()
            .filter(|topic| topic.shard == shard)
        {
            topic.waiting = None;
        }
    }

    /// Executes a request on an idle topic and returns the expected reply. Marks the topic busy if
    /// the request needs a metadata write.
    fn execute(&mut self, topic: usize, wanted: QueuedRequest) -> Expected {
        let state = &self.oracle.topics[topic];
        let durability = state.durability;
        let here = state.life.as_ref().map(|life| life.serial);
        if wanted.life.is_some() && wanted.life != here {
            return Expected::Refused("not found");
        }
        let mut is_stored = durability.is_stored();
        match &wanted.operation {
            &Operation::OpenTopic(asked_for) => match here {
                Some(_) if asked_for != durability => return Expected::Refused("durability"),
                Some(life) => return Expected::OpenTopic { topic, life },
                None => {}
            },
            Operation::DeleteTopic => match &state.life {
                None => return Expected::Refused("not found"),
                Some(life) if life.is_used() => return Expected::Refused("in use"),
                Some(_) => {}
            },
            &Operation::OpenProducer(producer) => return self.open_for(topic, producer),
            Operation::Subscribe(consumer, subscribe_options, _) => {
                is_stored &= subscribe_options.durable;
                if let Some(asked) = self.join(topic, *consumer, subscribe_options) {
                    return asked;
                }
            }
            Operation::Unsubscribe(name) => match self.oracle.life(topic).sub(name) {
                None => return Expected::Refused("not found"),
                Some(sub) if !sub.consumers.is_empty() => return Expected::Refused("in use"),
                Some(sub) => is_stored &= sub.durable,
            },
            Operation::Seek(name, to) => return self.begin_seek(topic, name, to),
            Operation::LastPosition(name) => {
                let last = self.oracle.last_of(topic, name);
                return last.map_or(Expected::Refused("not found"), Expected::LastPosition);
            }
            Operation::SetPolicy(policy) => {
                is_stored &= self.shards[state.shard].has_failed_write
                    || **policy != *self.oracle.life(topic).policy();
            }
            Operation::Terminate if durability == Durability::NonPersistent => {
                return Expected::Refused("not possible");
            }
            Operation::Terminate if self.oracle.life(topic).ended => return Expected::Done,
            Operation::Terminate => {}
        }
        if !is_stored {
            return self.apply_change(topic, wanted.operation, (0, 0));
        }
        let state = &mut self.oracle.topics[topic];
        state.waiting = Some(VecDeque::new());
        self.shards[state.shard].writes.push_back(Write {
            id: wanted.id,
            topic,
            operation: wanted.operation,
            write_issued: false,
            topic_key: 0,
            sub_key: 0,
        });
        Expected::Writes
    }

    /// Applies a metadata change to the model.
    fn apply_change(
        &mut self,
        topic: usize,
        operation: Operation,
        (topic_key, sub_key): (u64, u64),
    ) -> Expected {
        match operation {
            Operation::OpenTopic(_) => {
                let mut life = self.new_life();
                life.key = topic_key;
                let serial = life.serial;
                self.oracle.topics[topic].life = Some(life);
                return Expected::OpenTopic {
                    topic,
                    life: serial,
                };
            }
            Operation::DeleteTopic => {
                self.oracle.topics[topic].life = None;
                self.totals.removed += 1;
            }
            Operation::Subscribe(consumer, subscribe_options, initial) => {
                self.create_subscription(topic, consumer, (&subscribe_options, initial), sub_key);
                let joined = self.join(topic, consumer, &subscribe_options);
                return joined.expect("the subscription was just created");
            }
            Operation::Unsubscribe(name) => {
                self.oracle.forget_sub(topic, &name);
                self.totals.removed += 1;
            }
            Operation::SetPolicy(policy) => {
                let now_ns = self.now.mono_ns;
                self.oracle.life(topic).use_policy(*policy, now_ns);
            }
            Operation::Terminate => self.oracle.life(topic).ended = true,
            Operation::OpenProducer(_) | Operation::Seek(..) | Operation::LastPosition(_) => {
                unreachable!("{operation:?} changes no metadata")
            }
        }
        Expected::Done
    }

    fn open_for(&mut self, topic: usize, producer: usize) -> Expected {
        let now_ms = self.now.wall_ms;
        let state = &mut self.oracle.topics[topic];
        let stored = state.durability != Durability::NonPersistent;
        let life = state.life.as_mut().expect("the topic exists");
        if life.ended {
            return Expected::Refused("terminated");
        }
        // A quota that holds producers lets those of the library open.
        let refusing = Some(BacklogPolicy::ProducerException);
        let exceeded_quota = stored && life.exceeded_quota(now_ms) == refusing;
        let is_uncertain = match exceeded_quota {
            true => life.subs.iter().any(|sub| sub.may_start.is_some()),
            false => stored && life.may_refuse_for_quota(now_ms),
        };
        if is_uncertain {
            return Expected::MayOpenProducer(producer);
        }
        if exceeded_quota {
            return Expected::Refused("quota");
        }
        life.producers += 1;
        self.producers[producer].open = true;
        Expected::OpenProducer(producer)
    }

    /// Attaches a consumer and returns the expected reply. Returns `None` if the key ranges are
    /// valid but the subscription must be created first.
    fn join(
        &mut self,
        topic: usize,
        consumer: usize,
        subscribe_options: &SubscribeOptions,
    ) -> Option<Expected> {
        let now_ns = self.now.mono_ns;
        let topic = &mut self.oracle.topics[topic];
        let life = topic.life.as_mut().expect("the topic exists");
        let name = self.consumers[consumer].sub.clone();
        let policy = life.policy().clone();
        let of = (topic.name.as_str(), &life.entries[..]);
        let Some(sub) = life.subs.iter_mut().find(|sub| sub.name == name) else {
            let mut like_it = Subscription::new(&name, subscribe_options.durable, &policy);
            let attached = like_it.attach(consumer, subscribe_options, of, now_ns);
            return (!attached).then_some(Expected::Refused("keys"));
        };
        if let Some(why) = refusal(sub, subscribe_options) {
            return Some(Expected::Refused(why));
        }
        if !sub.attach(consumer, subscribe_options, of, now_ns) {
            return Some(Expected::Refused("keys"));
        }
        self.consumers[consumer].attached = true;
        Some(Expected::Subscribe(consumer))
    }

    fn create_subscription(
        &mut self,
        topic: usize,
        consumer: usize,
        (subscribe_options, initial): (&SubscribeOptions, InitialPosition),
        key: u64,
    ) {
        self.oracle.last_ack += 1;
        let ack = self.oracle.last_ack;
        let durability = self.oracle.topics[topic].durability;
        let life = self.oracle.life(topic);
        let mut sub = Subscription::new(
            &self.consumers[consumer].sub,
            subscribe_options.durable,
            life.policy(),
        );
        sub.key = key;
        if durability == Durability::NonPersistent {
            sub.passed = Some(NonPersistentState::new(life.entries.len()));
        } else {
            sub.start(life.start_of(durability, &initial.into()), ack);
        }
        life.subs.push(sub);
    }

    fn begin_seek(&mut self, topic: usize, name: &str, to: &SeekTo) -> Expected {
        self.oracle.last_ack += 1;
        let (ack, failed) = (self.oracle.last_ack, false);
        let state = &mut self.oracle.topics[topic];
        let poisoned = self.shards[state.shard].poisoned && state.durability.is_stored();
        let life = state.life.as_mut().expect("the topic exists");
        let start = life.start_of(state.durability, to);
        match life.subs.iter_mut().find(|sub| sub.name == name) {
            None => Expected::Refused("not found"),
            Some(sub) if sub.passed.is_some() => Expected::Refused("not possible"),
            Some(sub) if poisoned && sub.durable => Expected::Refused("poisoned"),
            Some(sub) => {
                let seek = Seek { start, ack, failed };
                sub.begin_seek(seek, &life.entries, self.now.mono_ns);
                Expected::Seek { topic, ack }
            }
        }
    }
}

impl Incarnation {
    /// Returns `true` if an attached client prevents deletion.
    fn is_used(&self) -> bool {
        self.producers > 0 || self.subs.iter().any(|sub| !sub.consumers.is_empty())
    }

    /// Returns the name and id of each durable subscription.
    pub(crate) fn durable_subs(&self) -> Vec<(String, u64)> {
        let durable = self.subs.iter().filter(|sub| sub.durable);
        durable.map(|sub| (sub.name.clone(), sub.key)).collect()
    }
}

/// Returns the reason why the subscription rejects these options, if it does.
fn refusal(sub: &Subscription, subscribe_options: &SubscribeOptions) -> Option<&'static str> {
    let used = !sub.consumers.is_empty();
    if used && (sub.kind == SubscriptionKind::Exclusive || sub.kind != subscribe_options.kind) {
        return Some("busy");
    }
    let is_compatible = sub
        .keys
        .as_ref()
        .is_none_or(|keys| keys.is_compatible(&subscribe_options.keys));
    if used && !is_compatible {
        return Some("key mode");
    }
    (sub.durable != subscribe_options.durable).then_some("not possible")
}
