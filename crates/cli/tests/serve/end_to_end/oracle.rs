//! The record of sent messages, and of those that each subscription must deliver.

use std::collections::{BTreeMap, BTreeSet};

use super::message::Message;

/// Events of a message on which checks depend.
pub(super) const NACKED: &str = "nacked";
pub(super) const DISCARDED: &str = "receipted after a restored backup";

/// The ledger and entry id of an entry.
pub(super) type Position = (u64, u64);

struct Sent {
    message: Message,
    /// `None` once the topic is deleted.
    topic: Option<String>,
    events: Vec<&'static str>,
}

/// Every message of a run.
#[derive(Default)]
pub(super) struct History {
    /// By id.
    sent: Vec<Sent>,
    /// The messages with a receipt for any entry since the last backup began.
    since_backup: BTreeSet<u64>,
    /// The message that each position of each topic first named. Deletions and restores do not change it.
    positions: BTreeMap<(String, Position), u64>,
}

impl History {
    pub(super) fn next_id(&self) -> u64 {
        self.sent.len() as u64
    }

    pub(super) fn add(&mut self, topic: &str, message: Message) {
        assert_eq!(message.id, self.next_id());
        self.sent.push(Sent {
            message,
            topic: Some(topic.to_owned()),
            events: Vec::new(),
        });
    }

    pub(super) fn message(&self, id: u64) -> Message {
        self.sent[id as usize].message
    }

    pub(super) fn note(&mut self, id: u64, event: &'static str) {
        if !self.has(id, event) {
            self.sent[id as usize].events.push(event);
        }
    }

    pub(super) fn has(&self, id: u64, event: &'static str) -> bool {
        self.sent[id as usize].events.contains(&event)
    }

    pub(super) fn on_receipt(&mut self, id: u64) {
        self.since_backup.insert(id);
    }

    pub(super) fn on_backup(&mut self) {
        self.since_backup.clear();
    }

    /// Returns the messages that the backup may lack, wholly or in part.
    pub(super) fn on_restore(&mut self) -> BTreeSet<u64> {
        let discarded = std::mem::take(&mut self.since_backup);
        discarded.iter().for_each(|&id| self.note(id, DISCARDED));
        discarded
    }

    /// Returns the message that a position first named.
    pub(super) fn name(&mut self, topic: &str, position: Position, id: u64) -> u64 {
        let key = (topic.to_owned(), position);
        *self.positions.entry(key).or_insert(id)
    }

    pub(super) fn on_deleted(&mut self, topic: &str) {
        for sent in &mut self.sent {
            sent.topic.take_if(|name| name == topic);
        }
    }

    pub(super) fn verify(
        &self,
        id: u64,
        topic: &str,
        payloads: &[Vec<u8>],
    ) -> Result<(), &'static str> {
        let sent = &self.sent[id as usize];
        let is_letter = is_dead_letter_topic(topic) && self.has(id, NACKED);
        if sent.topic.as_deref() != Some(topic) && !is_letter {
            Err("message of another or a deleted topic")
        } else if sent.message.payloads() != payloads {
            Err("corrupt payload")
        } else {
            Ok(())
        }
    }

    pub(super) fn describe(&self, id: u64) -> String {
        let sent = &self.sent[id as usize];
        format!("{:?} {:?}", sent.message, sent.events)
    }
}

pub(super) fn is_dead_letter_topic(topic: &str) -> bool {
    topic.ends_with("-DLQ")
}

/// The obligations of one subscription of one partition.
#[derive(Default)]
pub(super) struct Oracle {
    /// Messages that must be delivered until the consumer acks them.
    required: BTreeSet<u64>,
    /// Messages delivered since the consumer last subscribed, by producer.
    delivered: BTreeMap<String, BTreeSet<u64>>,
    /// How often each message was nacked.
    nacks: BTreeMap<u64, u32>,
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

    pub(super) fn excuse(&mut self, ids: &BTreeSet<u64>) {
        self.required.retain(|id| !ids.contains(id));
    }

    pub(super) fn excuse_nacked(&mut self) {
        self.required.retain(|id| !self.nacks.contains_key(id));
    }

    pub(super) fn nacks(&self, id: u64) -> u32 {
        self.nacks.get(&id).copied().unwrap_or(0)
    }

    pub(super) fn on_nacked(&mut self, id: u64) {
        *self.nacks.entry(id).or_default() += 1;
        for delivered in self.delivered.values_mut() {
            delivered.remove(&id);
        }
    }

    pub(super) fn required(&self) -> &BTreeSet<u64> {
        &self.required
    }

    pub(super) fn on_subscribed(&mut self, is_ordered: bool, deduplicates: bool) {
        self.delivered.clear();
        self.is_ordered = is_ordered;
        self.deduplicates = deduplicates;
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
