//! Builds the copies that go to a dead-letter topic, and explains why one is not stored.

use std::fmt::Write as _;

use pelton_storage::EntryBuf;

use crate::api::{
    ATTEMPTS_PROPERTY, AckSet, Chunk, ERROR_PROPERTY, Letter, LetterSource, Letters, Policy,
    Properties, REAL_SUBSCRIPTION_PROPERTY, REAL_TOPIC_PROPERTY, Reason, Why, push_property,
};
use crate::context::Ctx;
use crate::dead_letter::DeadEntry;
use crate::subscription::SubInfo;
use crate::subscription::cursor::Cursor;
use crate::subscription::cursor::window::State;
use crate::subscription::dispatch::reads::read_failed;
use crate::subscription::members::Members;
use crate::subscription::per_entry::PerEntry;

/// Room for the properties that every copy gets, apart from the names of its origin.
const PROPERTIES_BYTES: usize = 176;

/// The parts of a subscription that describe its dead letters.
pub(in crate::subscription) struct Copier<'a> {
    pub(super) info: &'a SubInfo,
    pub(super) policy: &'a Policy,
    pub(super) members: &'a Members,
    pub(super) cursor: &'a Cursor,
    pub(super) per_entry: &'a PerEntry,
}

impl Copier<'_> {
    /// Returns an empty group for the topic of an entry's copy.
    pub(super) fn group_for(&self, entry: &DeadEntry, cx: &mut Ctx) -> Letters {
        let policy = self.policy.dead_letter_policy(&entry.policy);
        let (topic, required_owner) = self.destination(&entry.policy, cx);
        Letters {
            topic,
            required_owner,
            durability: self.info.topic.durability,
            initial_subscription: policy.initial_subscription,
            source: Some(cx.dead_letters.gate_of(entry.sub)),
            ..Letters::default()
        }
    }

    /// Returns the topic for an entry that was given up under the `original` policy, and its
    /// [required owner](Letters::required_owner).
    fn destination(&self, original: &Policy, cx: &Ctx) -> (String, Option<LetterSource>) {
        let source = LetterSource::new(&self.info.topic.name, &self.info.name);
        match self.policy.dead_letter_policy(original).topic {
            Some(named) => (named, None),
            None if cx.dead_letters.is_displaced(self.info.id) => (source.second_name(), None),
            None => (source.default_name(), Some(source)),
        }
    }

    /// Builds the copy, with properties that identify its origin.
    pub(super) fn copy_of(&self, entry: &DeadEntry, block: &EntryBuf, at: u32) -> Letter {
        let (ordinal, reason) = (entry.ordinal, entry.reason);
        let (origin_topic, meta) = (&self.info.topic, block.meta(at));
        let (history, unacked) = (&self.per_entry.history, self.cursor.partial(ordinal));
        let part = history.leaving_part(ordinal).filter(|_| entry.is_part);
        let names = origin_topic.name.len() + self.info.name.len();
        let mut properties = Vec::with_capacity(PROPERTIES_BYTES + names);
        if let Some((chunk, copy)) = Chunk::at(block, at).zip(entry.chunk) {
            let message = copy.name;
            properties.extend(Chunk { message, ..chunk }.properties());
        }
        let mut add = |name, value: &str| push_property(&mut properties, name, value);
        add(REAL_TOPIC_PROPERTY, &origin_topic.name);
        add(REAL_SUBSCRIPTION_PROPERTY, &self.info.name);
        let partition = origin_topic
            .partition()
            .map_or(-1, |(_, number)| i64::from(number));
        let mut text = String::with_capacity(48);
        let _ = write!(text, "{}:{partition}", meta.position);
        add("ORIGIN_MESSAGE_ID", &text);
        add("PELTON_REASON", reason.name());
        let (count, attempts) = (part.and_then(|it| it.counts()))
            .unwrap_or_else(|| history.final_counts(ordinal, reason, self.members));
        text.clear();
        let _ = write!(text, "{count}");
        add("PELTON_REDELIVERY_COUNT", &text);
        if attempts != count.saturating_add(1) {
            add(ATTEMPTS_PROPERTY, &attempts.to_string());
        }
        if let Some(error) = history.errors().and_then(|it| it.get(ordinal)) {
            add(ERROR_PROPERTY, error);
        }
        if let Some(mut set) = part.map(|it| it.unacked(unacked)).or(unacked.cloned()) {
            // The batch may have been thinned since its delivery.
            if let Some(stored) = AckSet::of_letter(meta.messages, block.properties(at)) {
                set.merge(stored.words());
            }
            set.push_to(&mut properties);
        }
        // The entry may be a dead letter itself. Its error and attempts would not match the new reason.
        let own = Properties::of(block.properties(at));
        for (name, value) in Vec::from_iter(own).into_iter().rev() {
            if ![ERROR_PROPERTY, ATTEMPTS_PROPERTY].contains(&name)
                && Properties::of(&properties).get(name).is_none()
            {
                push_property(&mut properties, name, value);
            }
        }
        Letter {
            messages: meta.messages,
            key_hash: meta.key_hash,
            properties,
            body: block.body(at).to_vec(),
            encoding: meta.encoding,
        }
    }

    /// Describes a copy that could not be read or appended.
    pub(in crate::subscription) fn reason(&self, cx: &Ctx) -> Option<Reason> {
        cx.dead_letters
            .pending(self.info.id)
            .filter(|(entry, _)| self.cursor.state(entry.ordinal) == State::DeadLettering)
            .find_map(|(entry, failure)| {
                let Some(failure) = failure else {
                    return read_failed(entry.ordinal, self.info.topic.slot, cx);
                };
                let why = Why::DeadLetterBlocked {
                    topic: self.destination(&entry.policy, cx).0,
                    error: failure.error.clone(),
                    attempt: failure.attempts,
                    retry_in_ms: cx.now.ms_until(failure.retry_ns),
                };
                Some(cx.now.reason(failure.since_ns, why))
            })
            .or_else(|| {
                self.per_entry
                    .chunks
                    .dead_letter_reason(|it| self.destination(it, cx).0, cx)
            })
    }
}
