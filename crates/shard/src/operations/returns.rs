//! Returns dead letters to their source, for the library and the server.
//!
//! A letter is acked only once its copy is synced, or is in a memory topic. So the work can stop anywhere:
//! that can leave a letter in both topics, but never in neither.

use pelton_broker::storage::{Encoding, Position};
use pelton_broker::{
    ACK_SET_PROPERTY, ATTEMPTS_PROPERTY, CHUNK_PROPERTY, ERROR_PROPERTY, FoundTopic, Letter,
    Properties, Request, Run, SubscriptionOp, push_property,
};
use pelton_ordered::{CompactSort, OrderedSet};
use pelton_wire::Entry;

use crate::port::ShardCall;

/// The letters that one request appends, to keep the shard's turn short.
const LETTERS_MAX: usize = 128;

/// The properties that an entry got when it became a dead letter.
const LETTER_PROPERTIES: [&str; 8] = [
    "REAL_TOPIC",
    "REAL_SUBSCRIPTION",
    "ORIGIN_MESSAGE_ID",
    "PELTON_REASON",
    "PELTON_REDELIVERY_COUNT",
    ATTEMPTS_PROPERTY,
    ERROR_PROPERTY,
    ACK_SET_PROPERTY,
];

/// Sends requests to the shards.
pub trait Caller {
    /// The failure of a request.
    type Error;

    /// Sends a request to the owner of `topic`.
    fn call<T: Send + 'static>(
        &self,
        topic: &str,
        call: ShardCall<T>,
    ) -> impl Future<Output = Result<T, Self::Error>>;

    /// Returns the cause of a failure.
    fn describe(error: Self::Error) -> String;
}

/// The result of [`return_letters`], in entries.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The letters that are back in their source.
    pub returned: u64,
    /// The letters and positions that were not returned.
    pub failed: u64,
    /// One of those, with the cause.
    pub failure: Option<(Position, String)>,
}

impl Outcome {
    /// Returns the number of letters if all were returned, and otherwise describes the failure.
    pub fn into_count(self) -> Result<u64, String> {
        let (returned, failed) = (self.returned, self.failed);
        match self.failure {
            None => Ok(returned),
            Some((position, why)) => Err(format!(
                "returning dead letters failed for {failed} of {}, such as {position}: {why}",
                failed + returned
            )),
        }
    }

    fn fail(&mut self, position: Position, why: &str) {
        self.failed += 1;
        self.failure
            .get_or_insert_with(|| (position, why.to_owned()));
    }
}

/// Returns the letters in the backlog of `subscription`: all that are there now, or `only` some. One
/// that cannot be returned stays, and does not hold up the others.
///
/// # Errors
/// Fails if the backlog cannot be read or acked.
pub async fn return_letters<C: Caller>(
    caller: &C,
    topic: &str,
    subscription: &str,
    mut only: Option<OrderedSet<Position>>,
) -> Result<Outcome, C::Error> {
    // A job that fails again is soon a new letter, so the end is fixed first.
    let FoundTopic { id, last, .. } = *find(caller, topic).await?;
    let mut outcome = Outcome::default();
    let mut from = only.as_ref().and_then(|it| it.first().copied());
    loop {
        let read = ShardCall::read_backlog(id, subscription, from, u32::MAX, None);
        let entries = caller.call(topic, read).await?;
        let mut letters = Vec::new();
        for run in entries.runs {
            for slot in run.first_slot..run.first_slot + run.count {
                let position = run.block.position(slot);
                if Some(position) <= last && only.as_mut().is_none_or(|it| it.remove(&position)) {
                    match letter_of(&run, slot) {
                        Ok((source, letter)) => letters.push((position, source, letter)),
                        Err(why) => outcome.fail(position, why),
                    }
                }
            }
        }
        // Partitions share a dead-letter topic. Grouping their letters saves a commit for each.
        letters.compact_sort_by(|a, b| a.1.cmp(&b.1));
        let groups = Vec::from_iter(letters.chunk_by(|a, b| a.1 == b.1));
        for group in groups {
            let returned = send_back(caller, group, &mut outcome).await;
            outcome.returned += returned.len() as u64;
            let ack = Request::Subscription(
                id,
                subscription.to_owned(),
                SubscriptionOp::AckReturned(returned),
            );
            caller.call(topic, ShardCall::from(ack)).await?;
        }
        from = entries.next.and_then(|next| match &only {
            Some(rest) => rest.range(next..).next().copied(),
            None => Some(next),
        });
        if from.is_none() || from > last {
            break;
        }
    }
    for position in only.unwrap_or_default() {
        outcome.fail(
            position,
            "it is not in the backlog; it may be acked or returned already",
        );
    }
    Ok(outcome)
}

async fn find<C: Caller>(caller: &C, topic: &str) -> Result<Box<FoundTopic>, C::Error> {
    caller
        .call(topic, ShardCall::find_topic(topic.to_owned()))
        .await
}

/// The topic and the subscription that get a letter back.
type Source = (String, String);

/// Appends letters of one source, and returns the positions of those that it has stored.
async fn send_back<C: Caller>(
    caller: &C,
    mut rest: &[(Position, Source, Letter)],
    outcome: &mut Outcome,
) -> Vec<Position> {
    let (topic, subscription) = &rest[0].1;
    let describe = |error| {
        // Only the dead-letter outbox retries.
        let why = C::describe(error).replace(": the append will be retried", "");
        format!("its source {topic:?} did not take it: {why}")
    };
    let id = match find(caller, topic).await.map_err(describe) {
        Ok(found) => found.id,
        Err(why) => {
            rest.iter().for_each(|it| outcome.fail(it.0, &why));
            return Vec::new();
        }
    };
    let (mut returned, mut most) = (Vec::new(), LETTERS_MAX);
    while !rest.is_empty() {
        let letters = Vec::from_iter(rest.iter().take(most).map(|it| it.2.clone()));
        match caller
            .call(topic, ShardCall::take_back(id, subscription, letters))
            .await
        {
            Ok(count) => {
                returned.extend(rest[..count].iter().map(|it| it.0));
                (rest, most) = (&rest[count..], LETTERS_MAX);
            }
            Err(error) => {
                outcome.fail(rest[0].0, &describe(error));
                (rest, most) = (&rest[1..], 1);
            }
        }
    }
    returned
}

/// Returns the unacked messages of a dead letter as they were in its source, or why it has to stay.
fn letter_of(run: &Run, slot: u32) -> Result<(Source, Letter), &'static str> {
    let (meta, body) = (run.block.meta(slot), run.block.body(slot));
    let own = Properties::of(run.block.properties(slot));
    let Some((topic, subscription)) = own.get("REAL_TOPIC").zip(own.get("REAL_SUBSCRIPTION"))
    else {
        return Err("the engine has recorded no source for it");
    };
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
