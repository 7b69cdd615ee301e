//! The durable address of an entry.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The address of an entry: a ledger id and an entry number within that ledger.
///
/// Ledger ids increase with gaps, and entry numbers are consecutive within a ledger. Within a
/// topic, positions compare in publish order. Adding 1 to the entry number does not always give the
/// next entry, because that may be the first of another ledger.
///
/// Its text form is `LEDGER:ENTRY`, as in `3:17`. With serde, it is a struct of the two fields.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Position {
    /// Ledger id, unique within the log; never 0 for a stored entry.
    pub ledger: u64,
    /// Number of the entry within its ledger, from 0.
    pub entry: u64,
}

impl Position {
    /// The position of an entry that is not stored: (-1, -1) on the wire.
    pub const NOWHERE: Position = Position {
        ledger: u64::MAX,
        entry: u64::MAX,
    };

    /// Returns the position `by` entries later in the same ledger.
    #[inline]
    #[must_use]
    pub fn nth(self, by: u64) -> Position {
        Position {
            ledger: self.ledger,
            entry: self.entry.saturating_add(by),
        }
    }

    /// Returns the last of `entries` (at least 1) consecutive positions that start here.
    #[must_use]
    pub fn last_of(self, entries: u64) -> Position {
        self.nth(entries.saturating_sub(1))
    }

    /// Returns whether this position directly follows the `entries` that start at `first`.
    #[inline]
    #[must_use]
    pub fn is_behind(self, first: Position, entries: u64) -> bool {
        self.ledger == first.ledger && self.entry == first.entry.wrapping_add(entries)
    }

    /// Splits `entries` consecutive entries from this one on into ranges whose length fits a record.
    pub(crate) fn chunks(self, entries: u64) -> impl Iterator<Item = (Position, u32)> {
        let starts = (0..entries).step_by(u32::MAX as usize);
        starts.map(move |at| {
            (
                self.nth(at),
                u32::try_from(entries - at).unwrap_or(u32::MAX),
            )
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}:{}", self.ledger, self.entry))
    }
}

impl FromStr for Position {
    type Err = ParsePositionError;

    fn from_str(text: &str) -> Result<Position, ParsePositionError> {
        let parts = text.split_once(':');
        match parts.map(|(ledger, entry)| (ledger.parse(), entry.parse())) {
            Some((Ok(ledger), Ok(entry))) => Ok(Position { ledger, entry }),
            _ => Err(ParsePositionError(text.chars().take(64).collect())),
        }
    }
}

/// An error parsing a [`Position`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "parsing the position {0:?} failed: it is not two unsigned 64-bit numbers; write LEDGER:ENTRY, as in 3:17"
)]
pub struct ParsePositionError(String);
