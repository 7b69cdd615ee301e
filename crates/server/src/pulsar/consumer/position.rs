//! Converts message ids to positions in the log.

use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{InitialPosition, SeekTo};
use pelton_wire::MessageId;
use pelton_wire::commands::Seek;

pub(super) fn position(id: &MessageId<'_>) -> Position {
    Position {
        ledger: id.ledger_id,
        entry: id.entry_id,
    }
}

/// Returns the bits of the batch's messages that an id excludes. Empty for a whole entry.
pub(super) fn ack_set(id: &MessageId<'_>) -> Box<[u64]> {
    id.ack_set.into_iter().map(i64::cast_unsigned).collect()
}

/// Returns the start for an id. It includes the entry: the client drops messages it does not want.
pub(super) fn start_at(id: &MessageId<'_>) -> InitialPosition {
    // The id of a chunked message is that of its last chunk.
    let id = &id.first_chunk_message_id.into_iter().next().unwrap_or(*id);
    // The protocol declares both parts as unsigned, but clients hold them in signed integers.
    match (id.ledger_id, id.entry_id) {
        (ledger, _) if ledger.cast_signed() < 0 => InitialPosition::Earliest,
        (ledger, entry) if entry.cast_signed() < 0 => {
            InitialPosition::At(Position { ledger, entry: 0 })
        }
        ids if ids == (MessageId::LATEST.ledger_id, MessageId::LATEST.entry_id) => {
            InitialPosition::Latest
        }
        _ => InitialPosition::At(position(id)),
    }
}

pub(super) fn seek_target(seek: &Seek<'_>) -> Option<SeekTo> {
    let Some(id) = &seek.message_id else {
        // Clients send a time before 1970 as a negative number in the unsigned field.
        let unix_ms = seek.message_publish_time?.cast_signed().max(0);
        return Some(InitialPosition::Since(unix_ms.cast_unsigned()).into());
    };
    let still = ack_set(id);
    let index = id.batch_index.unwrap_or(0).max(0).cast_unsigned();
    Some(match start_at(id) {
        InitialPosition::At(position) if !still.is_empty() => SeekTo::Part { position, still },
        InitialPosition::At(position) if index > 0 => SeekTo::Message { position, index },
        start => start.into(),
    })
}
