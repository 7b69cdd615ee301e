//! Steps that attach and close consumers or change a topic's policy.

use pelton_broker::{
    ConsumerOp, InitialPosition, Policy, Request, SeekKind, SeekTo, SubscriptionOp, TopicOp,
};

use crate::check::{Check, ensure};
use crate::client::{Consumer, SubscribeOptions};
use crate::model::request::Operation;
use crate::scenario::general::World;
use crate::scenario::general::actions::free_slot;
use crate::scenario::general::replies::Expected;

impl World {
    pub(crate) fn subscribe(
        &mut self,
        topic: usize,
        name: &str,
        (subscribe_options, initial): (SubscribeOptions, InitialPosition),
        granted: u32,
    ) -> Check {
        let state = &mut self.oracle.topics[topic];
        let shard = state.shard;
        let Some((life, id)) = state.opened() else {
            return self.open_topic(topic, false);
        };
        let serial = life.serial;
        let slot = free_slot(&self.consumers, |c| {
            let here = self.oracle.topics[c.topic].shard == shard;
            (here && (c.attached || c.asked.is_some())).then_some(c.slot)
        });
        let (mut consumer, account) =
            Consumer::new(&subscribe_options, topic, name.to_owned(), slot);
        let ask = subscribe_options.request(id, name, initial, account, slot);
        if granted > 0 {
            let rung = consumer.grant(granted);
            ensure("doorbell", !rung, || {
                "early grant requested a wake-up".to_owned()
            })?;
        }
        let operation = Operation::Subscribe(self.consumers.len(), subscribe_options, initial);
        self.consumers.push(consumer);
        self.request(topic, Some(serial), ask, operation)
    }

    pub(crate) fn close_consumer(&mut self, consumer: usize) -> Check {
        let of = &mut self.consumers[consumer];
        let (Some(id), topic) = (of.id.filter(|_| of.reported), of.topic) else {
            return Ok(());
        };
        let (came_back, now_ns) = (of.came_back(), self.now.mono_ns);
        if std::mem::take(&mut of.attached)
            && let Some((sub, entries)) = self.oracle.sub_of(&self.consumers[consumer])
        {
            sub.detach(consumer, entries, now_ns);
            if sub.ends(came_back) {
                let name = sub.name.clone();
                self.oracle.forget_sub(topic, &name);
            }
        }
        let shard = self.oracle.topics[topic].shard;
        self.ask(
            shard,
            Request::Consumer(id, ConsumerOp::Close),
            Expected::Done,
        )
    }

    pub(crate) fn unsubscribe(&mut self, topic: usize, name: &str) -> Check {
        let Some((life, id)) = self.oracle.topics[topic].opened() else {
            return Ok(());
        };
        let (life, name) = (life.serial, name.to_owned());
        let ask = Request::Subscription(id, name.clone(), SubscriptionOp::Delete);
        self.request(topic, Some(life), ask, Operation::Unsubscribe(name))
    }

    pub(crate) fn seek(&mut self, topic: usize, name: &str, to: SeekTo) -> Check {
        let Some((life, id)) = self.oracle.topics[topic].opened() else {
            return Ok(());
        };
        let (life, name) = (life.serial, name.to_owned());
        let ask = Request::Subscription(
            id,
            name.clone(),
            SubscriptionOp::Seek(to.clone(), SeekKind::Plain),
        );
        self.request(topic, Some(life), ask, Operation::Seek(name, to))
    }

    pub(crate) fn terminate(&mut self, topic: usize) -> Check {
        let Some((life, id)) = self.oracle.topics[topic].opened() else {
            return Ok(());
        };
        let life = life.serial;
        self.request(
            topic,
            Some(life),
            Request::Topic(id, TopicOp::Terminate),
            Operation::Terminate,
        )
    }

    pub(crate) fn last_position(&mut self, topic: usize, name: &str) -> Check {
        let Some((life, id)) = self.oracle.topics[topic].opened() else {
            return Ok(());
        };
        let (life, name) = (life.serial, name.to_owned());
        let ask = Request::Subscription(id, name.clone(), SubscriptionOp::LastPosition);
        self.request(topic, Some(life), ask, Operation::LastPosition(name))
    }

    pub(crate) fn set_policy(&mut self, topic: usize, policy: Policy) -> Check {
        let Some((life, id)) = self.oracle.topics[topic].opened() else {
            return Ok(());
        };
        let (life, policy) = (life.serial, Box::new(policy));
        let ask = Request::Topic(id, TopicOp::SetPolicy(policy.clone()));
        self.request(topic, Some(life), ask, Operation::SetPolicy(policy))
    }
}
