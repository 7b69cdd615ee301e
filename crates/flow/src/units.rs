//! The units of the dispatch path, one type each, and a quantity in all of them.

macro_rules! unit {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl std::ops::AddAssign for $name {
            fn add_assign(&mut self, other: Self) {
                self.0 += other.0;
            }
        }

        impl std::iter::Sum for $name {
            fn sum<I: Iterator<Item = Self>>(values: I) -> Self {
                Self(values.map(|value| value.0).sum())
            }
        }
    };
}

unit!(
    /// Messages: permits, unacked, tokens, rates, the backlog shown to users.
    Messages
);
unit!(
    /// Entries: stored records of one or more messages; plans, positions, replay.
    Entries
);
unit!(
    /// Stored bytes of payload: byte tokens and read budgets.
    Bytes
);

/// A quantity in each of the units that limits use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amounts {
    /// The number of entries.
    pub entries: u64,
    /// The number of their messages.
    pub messages: u64,
    /// Their stored size.
    pub bytes: u64,
}

impl Amounts {
    /// No limit in any unit.
    pub const UNLIMITED: Amounts = Amounts {
        entries: u64::MAX,
        messages: u64::MAX,
        bytes: u64::MAX,
    };

    /// Returns the cost of one entry.
    #[inline(always)]
    #[must_use]
    pub fn of_entry(messages: u32, bytes: u32) -> Amounts {
        Amounts {
            entries: 1,
            messages: messages.into(),
            bytes: bytes.into(),
        }
    }

    /// Combines the two quantities of each unit.
    #[inline(always)]
    #[must_use]
    pub fn zip(self, other: Amounts, combine: impl Fn(u64, u64) -> u64) -> Amounts {
        Amounts {
            entries: combine(self.entries, other.entries),
            messages: combine(self.messages, other.messages),
            bytes: combine(self.bytes, other.bytes),
        }
    }

    /// Returns whether it is at least `other` in every unit.
    #[inline(always)]
    #[must_use]
    pub fn covers(self, other: Amounts) -> bool {
        self.entries >= other.entries
            && self.messages >= other.messages
            && self.bytes >= other.bytes
    }
}
