//! Positions, and the places at which a subscription can start.

use pelton::{InitialPosition, Position, SeekTo};

use crate::values::Parsed;

/// The place of an entry in its topic. Both fields are `UINT64_MAX` in the receipt of a duplicate
/// sequence, and of a non-persistent topic.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub struct pelton_position {
    /// Positions are ordered by this field first.
    pub ledger: u64,
    /// The index within the ledger.
    pub entry: u64,
}

impl From<Position> for pelton_position {
    fn from(Position { ledger, entry }: Position) -> pelton_position {
        pelton_position { ledger, entry }
    }
}

impl From<&pelton_position> for Position {
    fn from(&pelton_position { ledger, entry }: &pelton_position) -> Position {
        Position { ledger, entry }
    }
}

pub(crate) fn parse_initial(text: &str) -> Parsed<InitialPosition> {
    let parsed = match text.split_once(':') {
        Some(("since", unix_ms)) => unix_ms.parse().ok().map(InitialPosition::Since),
        None if text == "earliest" => Some(InitialPosition::Earliest),
        None if text == "latest" => Some(InitialPosition::Latest),
        _ => text.parse().ok().map(InitialPosition::At),
    };
    parsed.ok_or_else(|| "earliest, latest, since:UNIX_MS or LEDGER:ENTRY".to_owned())
}

pub(crate) fn parse_target(text: &str) -> Parsed<SeekTo> {
    if let Some((entry, index)) = text.rsplit_once(':')
        && let (Ok(position), Ok(index)) = (entry.parse(), index.parse())
    {
        return Ok(SeekTo::Message { position, index });
    }
    let forms = "earliest, latest, since:UNIX_MS, LEDGER:ENTRY or LEDGER:ENTRY:INDEX";
    let start = parse_initial(text).map_err(|_| forms.to_owned())?;
    Ok(SeekTo::Start(start))
}
