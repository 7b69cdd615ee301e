//! Returns dead letters to their source, or discards them.
//!
//! A letter is acked only once its copy is synced, or is in a memory topic. So the work can stop anywhere:
//! that can leave a letter in both topics, but never in neither.

use std::collections::BTreeSet;

use pelton_codec::Stored;
use pelton_ordered::CompactSort;
use pelton_shard::broker::keys::stored_hash;
use pelton_shard::broker::storage::{Encoding, Position};
use pelton_shard::broker::{
    ACK_SET_PROPERTY, ATTEMPTS_PROPERTY, CHUNK_PROPERTY, ERROR_PROPERTY, Letter, LetterSource,
    Properties, REAL_SUBSCRIPTION_PROPERTY, REAL_TOPIC_PROPERTY, RETURNED_TO_PROPERTY, Request,
    Run, SubscriptionOp, given_up_by, push_property,
};
use pelton_shard::{Caller, ShardCall};
use pelton_wire::Entry;
use serde::{Deserialize, Serialize};

use super::Store;
use crate::backlog::is_of_key;

/// The letters that one request appends, to keep the shard's turn short.
const LETTERS_MAX: usize = 128;

const NO_SOURCE: &str = "the engine has recorded no source for it";

/// The properties that an entry got when it became a dead letter.
const LETTER_PROPERTIES: [&str; 9] = [
    REAL_TOPIC_PROPERTY,
    REAL_SUBSCRIPTION_PROPERTY,
    "ORIGIN_MESSAGE_ID",
    "PELTON_REASON",
    "PELTON_REDELIVERY_COUNT",
    ATTEMPTS_PROPERTY,
    ERROR_PROPERTY,
    ACK_SET_PROPERTY,
    RETURNED_TO_PROPERTY,
];

/// Some of a subscription's dead letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Letters<'a> {
    /// All that are there when the call starts.
    All,
    /// Those of them with this key. A batch counts under the key of its first message.
    Key(&'a [u8]),
    /// Those at these positions. A letter has its own position, which is not that of the original.
    At(&'a [Position]),
}

impl<'a> Letters<'a> {
    /// Returns [`Letters::Key`], for bytes or a string.
    pub fn key(key: &'a (impl AsRef<[u8]> + ?Sized)) -> Letters<'a> {
        Letters::Key(key.as_ref())
    }
}

/// Whether dead letters are returned or discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fate {
    /// They are appended to their source, and then acked.
    Return,
    /// They are only acked.
    Discard,
}

impl Fate {
    /// Returns the word for an error.
    #[must_use]
    pub fn verb(self) -> &'static str {
        match self {
            Fate::Return => "returning",
            Fate::Discard => "discarding",
        }
    }
}

/// A return or a discard with its progress, as it goes from store to store. It counts entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settlement {
    /// What it does.
    pub fate: Fate,
    /// The only key whose letters it covers.
    pub key: Option<Vec<u8>>,
    /// The only positions that it covers, without those that it has found.
    pub positions: Option<BTreeSet<Position>>,
    done: u64,
    failed: u64,
    /// One of those that have failed, with the cause.
    failure: Option<(Position, String)>,
}

impl Settlement {
    /// Returns one that has not begun.
    #[must_use]
    pub fn new(fate: Fate, letters: Letters<'_>) -> Settlement {
        let (key, positions) = match letters {
            Letters::All => (None, None),
            Letters::Key(key) => (Some(key.to_vec()), None),
            Letters::At(all) => (None, Some(all.iter().copied().collect())),
        };
        Settlement {
            fate,
            key,
            positions,
            done: 0,
            failed: 0,
            failure: None,
        }
    }

    /// Settles the letters that a store has now. One that cannot be returned stays, and does not hold up the others.
    ///
    /// # Errors
    /// Fails if the store cannot be read or acked.
    pub async fn apply<C: Caller>(&mut self, caller: &C, store: &Store) -> Result<(), C::Error> {
        let Some(found) = store.open(caller).await? else {
            return Ok(());
        };
        // A job that fails again is soon a new letter, so the end is fixed first.
        let (topic, name, last) = (&found.name, &store.subscription, found.last);
        let key_hash = self.key.as_deref().map(stored_hash);
        let mut from = self.positions.as_ref().and_then(|it| it.first().copied());
        loop {
            let read = ShardCall::read_backlog(found.id, name, from, u32::MAX, key_hash);
            let entries = caller.call(topic, read).await?;
            let chosen = (entries.slots())
                .filter(|(run, slot)| Some(run.block.position(*slot)) <= last)
                .filter(|(run, slot)| self.take(Stored::at(&run.block, *slot), store));
            let chosen = Vec::from_iter(chosen);
            let settled = match self.fate {
                Fate::Return => self.send_all_back(caller, &chosen).await,
                Fate::Discard => self.only_letters(&chosen),
            };
            if !settled.is_empty() {
                self.done += settled.len() as u64;
                let ack = SubscriptionOp::AckLetters(settled);
                let ack = Request::Subscription(found.id, name.clone(), ack);
                caller.call(topic, ShardCall::from(ack)).await?;
            }
            from = entries.next.and_then(|next| match &self.positions {
                Some(rest) => rest.range(next..).next().copied(),
                None => Some(next),
            });
            if from.is_none() || from > last {
                return Ok(());
            }
        }
    }

    /// Returns the number of letters if all were settled, and otherwise describes the failure, as in
    /// "failed for 1 of 2, such as ...".
    pub fn finish(mut self) -> Result<u64, String> {
        for position in self.positions.take().unwrap_or_default() {
            let why = "it is not in the backlog; it may be acked or returned already";
            self.fail(position, why);
        }
        let (failed, all) = (self.failed, self.failed + self.done);
        match self.failure {
            None => Ok(all),
            Some((at, why)) => Err(format!("failed for {failed} of {all}, such as {at}: {why}")),
        }
    }

    /// Returns whether it covers an entry of a store.
    fn take(&mut self, entry: Stored<'_>, store: &Store) -> bool {
        (store.is_named() || LetterSource::of_letter(entry.annotations) == store.source)
            && (self.key.as_ref()).is_none_or(|key| is_of_key(entry, key))
            && (self.positions.as_mut()).is_none_or(|it| it.remove(&entry.meta.position))
    }

    fn fail(&mut self, position: Position, why: &str) {
        self.failed += 1;
        self.failure
            .get_or_insert_with(|| (position, why.to_owned()));
    }

    /// Returns the positions of the entries that are dead letters. Their topic may have live messages too.
    fn only_letters(&mut self, all: &[(&Run, u32)]) -> Vec<Position> {
        let mut letters = Vec::new();
        for &(run, slot) in all {
            match LetterSource::of_letter(run.block.properties(slot)) {
                Some(_) => letters.push(run.block.position(slot)),
                None => self.fail(run.block.position(slot), NO_SOURCE),
            }
        }
        letters
    }

    /// Appends letters to their sources, and returns the positions of those that are stored there.
    async fn send_all_back<C: Caller>(&mut self, caller: &C, all: &[(&Run, u32)]) -> Vec<Position> {
        let (mut letters, mut returned) = (Vec::new(), Vec::new());
        for &(run, slot) in all {
            let position = run.block.position(slot);
            match letter_of(run, slot) {
                Ok((source, letter)) => letters.push((position, source, letter)),
                Err(why) => self.fail(position, why),
            }
        }
        // Partitions share a dead-letter topic. Grouping their letters saves a commit for each.
        letters.compact_sort_by(|a, b| a.1.cmp(&b.1));
        for group in Vec::from_iter(letters.chunk_by(|a, b| a.1 == b.1)) {
            returned.extend(send_back(caller, group, self).await);
        }
        returned
    }
}

/// The topic and the subscription that get a letter back.
type Source = (String, String);

/// Appends letters of one source, and returns the positions of those that it has stored.
async fn send_back<C: Caller>(
    caller: &C,
    mut rest: &[(Position, Source, Letter)],
    outcome: &mut Settlement,
) -> Vec<Position> {
    let (topic, subscription) = &rest[0].1;
    let describe = |error| {
        // Only the dead-letter outbox retries.
        let why = C::describe(error).replace(": the append will be retried", "");
        format!("its source {topic:?} did not take it: {why}")
    };
    let (mut returned, mut most) = (Vec::new(), LETTERS_MAX);
    while !rest.is_empty() {
        let letters = Vec::from_iter(rest.iter().take(most).map(|it| it.2.clone()));
        match caller.take_back(topic, subscription, letters).await {
            Ok(count) => {
                returned.extend(rest[..count].iter().map(|it| it.0));
                (rest, most) = (&rest[count..], LETTERS_MAX);
            }
            Err(error) => {
                // Any other refusal may concern only the first letter.
                let count = if C::is_not_found(&error) {
                    rest.len()
                } else {
                    1
                };
                let why = describe(error);
                rest[..count].iter().for_each(|it| outcome.fail(it.0, &why));
                (rest, most) = (&rest[count..], 1);
            }
        }
    }
    returned
}

/// Returns the unacked messages of a dead letter as they were in its source, or why it has to stay.
fn letter_of(run: &Run, slot: u32) -> Result<(Source, Letter), &'static str> {
    let (meta, body) = (run.block.meta(slot), run.block.body(slot));
    let own = Properties::of(run.block.properties(slot));
    let (topic, subscription) = given_up_by(run.block.properties(slot)).ok_or(NO_SOURCE)?;
    if own.get(CHUNK_PROPERTY).is_some() {
        return Err("it is a chunk; resend its message with a Pulsar client");
    }
    // Its version was replaced by that of the dead-letter topic, which means another schema at the source.
    if meta.encoding == Encoding::Pulsar
        && Entry::decode_trusted(body)
            .is_ok_and(|it| it.metadata.schema_version.is_some_and(|it| !it.is_empty()))
    {
        return Err("it has a schema; resend it with a Pulsar client");
    }
    let mut properties = Vec::new();
    for (name, value) in own.filter(|(name, _)| !LETTER_PROPERTIES.contains(name)) {
        push_property(&mut properties, name, value);
    }
    let unacked = run.unacked_at(slot);
    if unacked.left() < meta.messages {
        unacked.push_to(&mut properties);
    }
    let letter = Letter {
        messages: meta.messages,
        key_hash: meta.key_hash,
        properties,
        body: body.to_vec(),
        encoding: meta.encoding,
    };
    Ok(((topic.to_owned(), subscription.to_owned()), letter))
}
