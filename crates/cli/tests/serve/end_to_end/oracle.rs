//! What was sent, and what each subscription must deliver.

use std::collections::{BTreeMap, BTreeSet};

use super::message::{Layout, Message};

struct Sent {
    message: Message,
    /// `None` once the topic is deleted.
    topic: Option<String>,
    events: Vec<&'static str>,
}

/// Every message of a run, by id.
#[derive(Default)]
pub(super) struct History(Vec<Sent>);

impl History {
    pub(super) fn next_id(&self) -> u64 {
        self.0.len() as u64
    }

    pub(super) fn create(&mut self, topic: &str, layout: Layout, bytes: usize) -> Message {
        let message = Message {
            id: self.next_id(),
            layout,
            bytes,
        };
        self.0.push(Sent {
            message,
            topic: Some(topic.to_owned()),
            events: Vec::new(),
        });
        message
    }

    pub(super) fn note(&mut self, id: u64, event: &'static str) {
        let events = &mut self.0[id as usize].events;
        if !events.contains(&event) {
            events.push(event);
        }
    }

    pub(super) fn on_deleted(&mut self, topic: &str) {
        for sent in &mut self.0 {
            sent.topic.take_if(|name| name == topic);
        }
    }

    pub(super) fn verify(
        &self,
        id: u64,
        topic: &str,
        payloads: &[Vec<u8>],
    ) -> Result<(), &'static str> {
        let sent = &self.0[id as usize];
        if sent.topic.as_deref() != Some(topic) {
            Err("message of another or a deleted topic")
        } else if sent.message.payloads() != payloads {
            Err("corrupt payload")
        } else {
            Ok(())
        }
    }

    pub(super) fn describe(&self, id: u64) -> String {
        let sent = &self.0[id as usize];
        format!("{:?} {:?}", sent.message, sent.events)
    }
}

/// The obligations of one subscription of one partition.
#[derive(Default)]
pub(super) struct Oracle {
    /// Messages that must be delivered until the consumer acks them.
    required: BTreeSet<u64>,
    /// Messages delivered since the consumer last subscribed, by producer.
    delivered: BTreeMap<String, BTreeSet<u64>>,
    is_ordered: bool,
    deduplicates: bool,
}

impl Oracle {
    pub(super) fn require(&mut self, id: u64) {
        self.required.insert(id);
    }

    /// A policy or an operator may remove everything that was sent so far.
    pub(super) fn excuse_all(&mut self) {
        self.required.clear();
    }

    pub(super) fn required(&self) -> &BTreeSet<u64> {
        &self.required
    }

    pub(super) fn on_subscribed(&mut self, is_ordered: bool, deduplicates: bool) {
        self.delivered.clear();
        (self.is_ordered, self.deduplicates) = (is_ordered, deduplicates);
    }

    pub(super) fn on_delivered(&mut self, producer: &str, id: u64) -> Result<(), &'static str> {
        let delivered = self.delivered.entry(producer.to_owned()).or_default();
        if !delivered.insert(id) {
            return if self.deduplicates {
                Err("duplicate")
            } else {
                Ok(())
            };
        }
        // Without deduplication this may be the resent copy of a message that was acked or removed.
        let is_first_copy = self.deduplicates || self.required.contains(&id);
        match self.is_ordered && is_first_copy && delivered.last() != Some(&id) {
            true => Err("out of order"),
            false => Ok(()),
        }
    }

    /// Returns whether the message was required.
    pub(super) fn on_acked(&mut self, id: u64) -> bool {
        self.required.remove(&id)
    }
}
