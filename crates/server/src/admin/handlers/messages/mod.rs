//! Finds single entries of a topic by their place, and responds with their id or their content.

mod entry;
pub(super) mod position;

use pelton_codec::Stored;
use pelton_control::report::peek;
use pelton_shard::ShardCall;
use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{InitialPosition, SkipTo};
use serde_json::Value;

use crate::admin::call::call;
use crate::admin::reader::Reader;
use crate::admin::request::Request;
use crate::admin::request::{number, time};
use crate::admin::response::{self, HttpError, Result};
use crate::admin::target::{Subscription, Topic};

/// The highest place that can be asked for. Each entry on the way takes a request to the shard.
const PLACE_MAX: u64 = 1_000;

pub(in crate::admin) async fn last_id(topic: Topic<'_>) -> Result {
    last_id_of(&topic).await.map(response::json)
}

pub(super) async fn last_id_of(topic: &Topic<'_>) -> Result<Value> {
    let reader = Reader::open(topic, InitialPosition::Latest).await?;
    let (last, messages) = reader.last().await?.unzip();
    let batch_index = messages.filter(|&n| n > 1).map(|n| n - 1);
    Ok(message_id(topic, last, batch_index))
}

/// Responds with the id of the first entry that was stored at a time or later.
pub(in crate::admin) async fn id_at(topic: Topic<'_>, unix_ms: &str) -> Result {
    let reader = Reader::open(&topic, InitialPosition::Since(time(unix_ms)?)).await?;
    let first = advance(reader.subscription(), None, 1).await?;
    let first = first.ok_or_else(no_message)?;
    Ok(response::json(message_id(&topic, Some(first), None)))
}

pub(in crate::admin) async fn by_id(topic: Topic<'_>, ledger: &str, entry: &str) -> Result {
    let (ledger, entry) = (number(ledger)?, number(entry)?);
    read(&topic, Position { ledger, entry }).await
}

/// Responds with the unacked entry at a place in the backlog, counted from 1.
pub(in crate::admin) async fn peek(sub: Subscription<'_>, place: &str) -> Result {
    let position = nth(&sub, parse_place(place)?).await?;
    read(&sub.topic, position.ok_or_else(no_message)?).await
}

/// Responds with the oldest messages of each subscription, for `pelton peek`.
pub(in crate::admin) async fn backlogs(topic: Topic<'_>) -> Result {
    let (request, name) = (topic.cx.request(), &topic.path.name);
    let (only, query) = (request.query("subscription")?, peek_query(request)?);
    let all = peek::backlogs(topic.cx, name, only.as_deref(), &query).await?;
    Ok(response::json(all))
}

/// Reads the parameters that choose the messages of a peek.
pub(super) fn peek_query(request: &Request) -> Result<peek::Query> {
    let count = number(request.query("count")?.as_deref().unwrap_or("10"))?;
    if !(1..=u64::from(peek::COUNT_MAX)).contains(&count) {
        return Err(HttpError::invalid(format!(
            "count {count} is not between 1 and {}",
            peek::COUNT_MAX
        )));
    }
    let position = |name: &str| {
        let invalid = |id| HttpError::invalid(format!("{name} {id:?} is not LEDGER:ENTRY"));
        let text = request.query(name)?;
        (text.map(|id| id.parse().map_err(|_| invalid(id)))).transpose()
    };
    Ok(peek::Query {
        count: count as u32,
        key: request.query("key")?.map(|it| it.as_bytes().to_vec()),
        id: position("id")?,
        from: position("from")?,
    })
}

/// Responds with the entry at a place from the start or the end of the topic, counted from 1.
pub(in crate::admin) async fn examine(topic: Topic<'_>) -> Result {
    let request = topic.cx.request();
    let place = parse_place(request.query("messagePosition")?.as_deref().unwrap_or("1"))?;
    let reader = Reader::open(&topic, InitialPosition::Earliest).await?;
    let position = match request.query("initialPosition")?.as_deref() {
        Some("earliest") => nth(reader.subscription(), place).await?,
        Some("latest") | None => nth_from_end(reader.subscription(), place).await?,
        Some(other) => {
            return Err(HttpError::invalid(format!(
                "initialPosition must be earliest or latest, not {other:?}"
            )));
        }
    };
    read(&topic, position.ok_or_else(no_message)?).await
}

async fn read(topic: &Topic<'_>, position: Position) -> Result {
    if topic.find().await?.1.policy.dispatch_paused {
        return Err(HttpError::invalid(
            "messages cannot be read while dispatchPaused is set",
        ));
    }
    let mut reader = Reader::open(topic, InitialPosition::At(position)).await?;
    if advance(reader.subscription(), None, 1).await? != Some(position) {
        return Err(no_message());
    }
    let run = reader.read().await?;
    let stored = Stored::at(&run.block, run.first_slot);
    match stored.meta.position == position {
        true => entry::respond(stored, topic.cx.request().dialect()),
        false => Err(no_message()),
    }
}

async fn nth(sub: &Subscription<'_>, place: usize) -> Result<Option<Position>> {
    let entries = entries_after(sub, None, place).await?;
    Ok(entries.get(place - 1).copied())
}

/// Shards count messages and only forwards, so this lists an ever longer tail of the backlog.
async fn nth_from_end(sub: &Subscription<'_>, place: usize) -> Result<Option<Position>> {
    let (total, mut tail) = (sub.stats().await?.backlog_messages, place as u64);
    let last = advance(sub, None, total).await?;
    loop {
        let before = advance(sub, None, total.saturating_sub(tail)).await?;
        let mut entries = entries_after(sub, before, tail.min(total) as usize).await?;
        entries.retain(|&it| Some(it) <= last);
        if entries.len() >= place || tail >= total {
            return Ok(entries.into_iter().nth_back(place - 1));
        }
        tail *= 2;
    }
}

/// Lists up to `count` unacked entries.
async fn entries_after(
    sub: &Subscription<'_>,
    mut after: Option<Position>,
    count: usize,
) -> Result<Vec<Position>> {
    let mut entries = Vec::new();
    while entries.len() < count
        && let Some(next) = advance(sub, after, 1).await?
    {
        entries.push(next);
        after = Some(next);
    }
    Ok(entries)
}

/// Returns the entry with the last of the next `messages` unacked messages, or the last entry if
/// there are fewer. Returns `None` if there are none.
async fn advance(
    sub: &Subscription<'_>,
    after: Option<Position>,
    messages: u64,
) -> Result<Option<Position>> {
    let (shard, found) = sub.topic.find().await?;
    let (mut next, mut reached) = (Some(SkipTo::Messages(messages)), None);
    while let Some(to) = next {
        let plan = ShardCall::plan_skip(found.id, sub.name.clone(), to, reached.or(after));
        let plan = call(shard, plan).await?;
        next = plan.rest;
        reached = plan.last.or(reached);
    }
    Ok(reached)
}

fn parse_place(text: &str) -> Result<usize> {
    match number(text)? {
        place @ 1..=PLACE_MAX => Ok(place as usize),
        place => Err(HttpError::invalid(format!(
            "position {place} is not between 1 and {PLACE_MAX}"
        ))),
    }
}

/// An absent part of the id is -1.
pub(super) fn message_id(
    topic: &Topic<'_>,
    position: Option<Position>,
    batch_index: Option<u32>,
) -> Value {
    let mut id = position::to_json(position);
    id["partitionIndex"] = topic.path.partition.unwrap_or(-1).into();
    id["batchIndex"] = batch_index.map_or(-1, i64::from).into();
    id
}

fn no_message() -> HttpError {
    HttpError::not_found("there is no such message")
}
