//! Positions in a topic, as requests and responses name them.

use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{InitialPosition, SeekTo};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::admin::response::{HttpError, Result};
use crate::topic::TopicPath;

/// Unknown fields are accepted, because clients serialize their message id classes whole.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MessageId {
    ledger_id: i64,
    entry_id: i64,
    #[serde(alias = "partitionedIndex")]
    partition_index: Option<i32>,
    batch_index: Option<i32>,
    #[serde(alias = "isExcluded")]
    excluded: Option<bool>,
}

/// Both parts of an absent position are -1.
pub(in crate::admin::handlers) fn to_json(at: Option<Position>) -> Value {
    let [ledger, entry] = at.map_or([-1; 2], |at| [at.ledger, at.entry].map(u64::cast_signed));
    json!({ "ledgerId": ledger, "entryId": entry })
}

/// Parses the message id of the last entry to expire.
pub(in crate::admin::handlers) fn parse_last(body: &[u8], topic: &TopicPath) -> Result<Position> {
    let id = serde_json::from_slice::<MessageId>(body);
    let is_excluded = id.is_ok_and(|id| id.excluded == Some(true));
    match parse(body, topic)? {
        _ if is_excluded => Err(HttpError::invalid(
            "excluded is not supported here: give the id of the last message to expire",
        )),
        SeekTo::Start(InitialPosition::At(position)) | SeekTo::Message { position, .. } => {
            Ok(position)
        }
        _ => Err(HttpError::invalid(
            "expected the id of a message; skip_all expires everything",
        )),
    }
}

/// Parses the start of a new subscription. A body that has only its properties means latest.
pub(in crate::admin::handlers) fn parse_start(body: &[u8], topic: &TopicPath) -> Result<SeekTo> {
    match serde_json::from_slice::<Map<String, Value>>(body) {
        Ok(fields) if fields.keys().eq(["properties"]) => Ok(InitialPosition::Latest.into()),
        _ => parse(body, topic),
    }
}

/// Parses `"earliest"`, `"latest"` or a message id of `topic`. An empty body means latest.
pub(in crate::admin::handlers) fn parse(body: &[u8], topic: &TopicPath) -> Result<SeekTo> {
    if body.is_empty() {
        return Ok(InitialPosition::Latest.into());
    }
    match serde_json::from_slice::<String>(body).as_deref() {
        Ok("earliest") => return Ok(InitialPosition::Earliest.into()),
        Ok("latest") => return Ok(InitialPosition::Latest.into()),
        _ => {}
    }
    let id: MessageId = serde_json::from_slice(body).map_err(|error| {
        HttpError::invalid(format!(
            r#"expected "earliest", "latest" or {{"ledgerId":..,"entryId":..}}: {error}"#
        ))
    })?;
    let position = match (id.ledger_id, id.entry_id) {
        (-1, -1) => return Ok(InitialPosition::Earliest.into()),
        (i64::MAX, i64::MAX) => return Ok(InitialPosition::Latest.into()),
        (ledger @ 0.., entry @ 0..) => Position {
            ledger: ledger.cast_unsigned(),
            entry: entry.cast_unsigned(),
        },
        _ => {
            return Err(HttpError::invalid(
                "a message id has a ledgerId and an entryId of 0 or more",
            ));
        }
    };
    // Index 0 proves nothing: it is what Go sends for a field that was never set.
    if let (Some(given @ 1..), Some(own)) = (id.partition_index, topic.partition)
        && given != own
    {
        return Err(HttpError::invalid(format!(
            "the message id belongs to partition {given}, not to partition {own}"
        )));
    }
    let excluded = id.excluded.unwrap_or(false);
    match id.batch_index {
        Some(index @ 0..) if index > 0 || excluded => {
            let index = index.cast_unsigned() + u32::from(excluded);
            Ok(SeekTo::Message { position, index })
        }
        _ => Ok(InitialPosition::At(position.nth(excluded.into())).into()),
    }
}
