//! Ranges of hashes, and the results of assigning them.

/// Hashes `first` to `last`, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub struct KeyRange {
    /// The lowest hash.
    pub first: u16,
    /// The highest hash.
    pub last: u16,
}

/// A range whose owner changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    /// The hashes that moved.
    pub range: KeyRange,
    /// The previous owner, if any.
    pub old: Option<u32>,
    /// The new owner, if any.
    pub new: Option<u32>,
}

/// The disjoint ranges moved by one join or leave.
pub type Changes = Vec<Change>;

/// Why hashes cannot be assigned to a consumer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AssignError {
    /// A range is reversed or outside 0 to 65,535.
    #[error("{first}..={last} is not a range within 0..=65535")]
    OutOfRange {
        /// The requested bound.
        first: i64,
        /// The requested bound.
        last: i64,
    },
    /// A sticky consumer specified no ranges.
    #[error("a sticky consumer must specify at least one range")]
    NoRanges,
    /// A range overlaps another, of any consumer.
    #[error("{}..={} overlaps {}..={}", range.first, range.last, other.first, other.last)]
    Overlap {
        /// The requested range.
        range: KeyRange,
        /// The conflicting range.
        other: KeyRange,
    },
    /// Every hash already has a consumer of its own.
    #[error("no range is wide enough to be halved")]
    TooManyConsumers,
}

impl KeyRange {
    /// All hashes.
    pub const ALL: Self = Self {
        first: 0,
        last: u16::MAX,
    };

    /// Validates a client's range.
    ///
    /// # Errors
    /// Fails if a bound is outside `0..=65535`, or if `first` is above `last`.
    pub fn new(first: i64, last: i64) -> Result<Self, AssignError> {
        match (u16::try_from(first), u16::try_from(last)) {
            (Ok(low), Ok(high)) if low <= high => Ok(Self {
                first: low,
                last: high,
            }),
            _ => Err(AssignError::OutOfRange { first, last }),
        }
    }

    /// Returns whether the range contains `hash`.
    #[must_use]
    pub fn contains(self, hash: u16) -> bool {
        (self.first..=self.last).contains(&hash)
    }
}
