//! Decides how many entries a dispatch pass may read.

use crate::limiter::{Step, TokensLeft};
use crate::{Allowance, Bytes, Entries, Messages, Withheld};

/// The remaining limits of one read plan for one consumer.
///
/// An entry is admitted while every limit has at least one unit left, and is then charged in full.
/// A large entry therefore never rounds a read down to zero entries (apache/pulsar#6719).
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// The tightest limit per unit, for the fast path. Empty during a step, which forces the slow
    /// path.
    least: Tightest,
    step: Option<Step>,
    /// The initial limits, or the remaining ones during a step.
    caps: Caps,
}

/// Remaining amounts minus one, so that a single sign test checks all three.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Tightest {
    messages: i64,
    bytes: i64,
    entries: i64,
}

/// The individual limits.
#[derive(Clone, Copy, Debug)]
struct Caps {
    permits: i64,
    tokens: TokensLeft,
    bytes: i64,
    headroom: i64,
    entries: i64,
}

/// The limit that refused an entry. Limits are checked in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The consumer has no permits.
    Permits,
    /// A rate limit has no whole token, or others wait for it.
    Tokens,
    /// The pass used up its share of a contended rate limit.
    Step,
    /// The byte limit of a pass was reached.
    Bytes,
    /// The unacked limit of the consumer or subscription was reached.
    Unacked,
    /// The entry limit of a pass was reached.
    Entries,
}

impl Budget {
    /// Creates a budget. `permits` is [`crate::Account::available`] and may be negative.
    #[inline]
    #[must_use]
    pub fn new(permits: i64, entries: Entries, bytes: Bytes) -> Self {
        let caps = Caps {
            permits,
            tokens: TokensLeft::UNLIMITED,
            bytes: i64::try_from(bytes.0).unwrap_or(i64::MAX),
            headroom: i64::MAX,
            entries: i64::try_from(entries.0).unwrap_or(i64::MAX),
        };
        Self {
            least: caps.least(),
            step: None,
            caps,
        }
    }

    /// Adds the rate limits of the pass.
    #[inline]
    #[must_use]
    pub fn with_tokens(self, allowance: &Allowance) -> Self {
        let tokens = allowance.left();
        Self::of(
            Caps {
                tokens,
                ..self.caps
            },
            allowance.step(),
        )
    }

    /// Adds a limit of `messages` further unacked messages. Zero or less admits nothing.
    #[inline]
    #[must_use]
    pub fn with_headroom(self, messages: i64) -> Self {
        Self::of(
            Caps {
                headroom: messages,
                ..self.caps
            },
            self.step,
        )
    }

    #[inline]
    fn of(caps: Caps, step: Option<Step>) -> Self {
        let least = if step.is_some() {
            Tightest::NOTHING
        } else {
            caps.least()
        };
        Self { least, step, caps }
    }

    /// Admits and charges one entry.
    ///
    /// # Errors
    /// The [`Stop`] reason; nothing is charged then.
    #[inline(always)]
    pub fn admit(&mut self, messages: Messages, bytes: Bytes) -> Result<(), Stop> {
        if !self.least.has_room() {
            // By value: a reference would keep the plan in memory instead of in registers.
            let Some(step) = self.step else {
                return Err(refusal(self.caps, self.least));
            };
            let (caps, step) = admit_within(self.caps, step, messages, bytes)?;
            (self.caps, self.step) = (caps, Some(step));
            return Ok(());
        }
        self.least.charge(messages, bytes);
        Ok(())
    }

    fn left(&self) -> Caps {
        if self.step.is_some() {
            self.caps
        } else {
            self.caps.after(self.least)
        }
    }

    /// Returns the totals of the `candidates` that only rate limits hold back, after
    /// [`Stop::Tokens`] or [`Stop::Step`]. With several consumers, the budget must hold the permits
    /// of all eligible ones.
    #[must_use]
    pub fn withheld(&self, candidates: impl Iterator<Item = (Messages, Bytes)>) -> Withheld {
        let others = Caps {
            tokens: TokensLeft::UNLIMITED,
            ..self.left()
        };
        let mut others = Self::of(others, None);
        let mut withheld = Withheld::default();
        for (messages, bytes) in candidates {
            if others.admit(messages, bytes).is_err() {
                break;
            }
            withheld.entries += Entries(1);
            withheld.messages += messages;
            withheld.bytes += bytes;
        }
        withheld
    }
}

impl Tightest {
    const NOTHING: Self = Self {
        messages: -1,
        bytes: -1,
        entries: -1,
    };

    #[inline]
    fn has_room(&self) -> bool {
        (self.messages | self.bytes | self.entries) >= 0
    }

    /// There must be room. No amount is negative then, so the subtractions cannot overflow.
    #[inline]
    fn charge(&mut self, messages: Messages, bytes: Bytes) {
        debug_assert!(self.has_room());
        let signed = |amount| i64::try_from(amount).unwrap_or(i64::MAX);
        self.messages = self.messages.wrapping_sub(signed(messages.0));
        self.bytes = self.bytes.wrapping_sub(signed(bytes.0));
        self.entries = self.entries.wrapping_sub(1);
    }
}

impl Caps {
    #[inline]
    fn least(&self) -> Tightest {
        let messages = self.permits.min(self.tokens.messages).min(self.headroom);
        let bytes = self.bytes.min(self.tokens.bytes);
        let entries = self.entries.min(self.tokens.entries);
        Tightest {
            messages: messages.saturating_sub(1),
            bytes: bytes.saturating_sub(1),
            entries: entries.saturating_sub(1),
        }
    }

    /// Returns the remaining limits, given the remainder of the tightest ones.
    fn after(&self, least: Tightest) -> Self {
        let start = self.least();
        let messages = start.messages.saturating_sub(least.messages);
        let bytes = start.bytes.saturating_sub(least.bytes);
        let entries = start.entries - least.entries;
        Self {
            permits: self.permits.saturating_sub(messages),
            tokens: TokensLeft {
                messages: self.tokens.messages.saturating_sub(messages),
                entries: self.tokens.entries - entries,
                bytes: self.tokens.bytes.saturating_sub(bytes),
            },
            bytes: self.bytes.saturating_sub(bytes),
            headroom: self.headroom.saturating_sub(messages),
            entries: self.entries - entries,
        }
    }

    fn first_without_room(&self) -> Option<Stop> {
        Some(match self {
            _ if self.permits <= 0 => Stop::Permits,
            _ if self.tokens.is_spent() => Stop::Tokens,
            _ if self.bytes <= 0 => Stop::Bytes,
            _ if self.headroom <= 0 => Stop::Unacked,
            _ if self.entries <= 0 => Stop::Entries,
            _ => return None,
        })
    }
}

#[cold]
fn refusal(caps: Caps, least: Tightest) -> Stop {
    let stop = caps.after(least).first_without_room();
    stop.expect("the least of all limits has no room")
}

#[cold]
fn admit_within(
    caps: Caps,
    mut step: Step,
    messages: Messages,
    bytes: Bytes,
) -> Result<(Caps, Step), Stop> {
    if let Some(stop) = caps.first_without_room() {
        return Err(stop);
    }
    if !step.admit(messages, bytes) {
        return Err(Stop::Step);
    }
    let mut least = caps.least();
    least.charge(messages, bytes);
    Ok((caps.after(least), step))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const PASS: (Entries, Bytes) = (Entries(500), Bytes(5 << 20));

    fn taken(permits: i64, sizes: &[u64]) -> (usize, Stop) {
        let mut budget = Budget::new(permits, PASS.0, PASS.1);
        for (count, &size) in sizes.iter().enumerate() {
            if let Err(stop) = budget.admit(Messages(size), Bytes(size)) {
                return (count, stop);
            }
        }
        panic!("the plan did not end");
    }

    #[test]
    fn a_thousand_permits_take_one_entry_of_a_thousand() {
        assert_eq!(taken(1000, &[1000; 500]), (1, Stop::Permits));
    }

    #[test]
    fn permit_zero_read_one_permit_takes_a_whole_entry_and_debt_takes_none() {
        assert_eq!(taken(1, &[100; 3]), (1, Stop::Permits));
        assert_eq!(taken(0, &[100; 3]), (0, Stop::Permits));
        assert_eq!(taken(-99, &[100; 3]), (0, Stop::Permits));
    }

    #[test]
    fn a_headroom_of_one_message_takes_one_whole_entry() {
        let budget = Budget::new(1000, PASS.0, PASS.1);
        let mut one = budget.with_headroom(1);
        assert_eq!(one.admit(Messages(36), Bytes(1)), Ok(()));
        assert_eq!(one.admit(Messages(1), Bytes(1)), Err(Stop::Unacked));
        let full = budget.with_headroom(0).admit(Messages(1), Bytes(1));
        assert_eq!(full, Err(Stop::Unacked));
    }

    #[test]
    fn the_first_limit_without_room_is_named_and_a_refusal_charges_nothing() {
        let one = (Messages(1), Bytes(1));
        let refusal = |permits, bytes, headroom, entries| {
            let budget =
                Budget::new(permits, Entries(entries), Bytes(bytes)).with_headroom(headroom);
            let mut twice = budget;
            let refused = twice.admit(one.0, one.1).unwrap_err();
            assert_eq!(twice.least, budget.least);
            refused
        };
        assert_eq!(refusal(0, 0, 0, 0), Stop::Permits);
        assert_eq!(refusal(1, 0, 0, 0), Stop::Bytes);
        assert_eq!(refusal(1, 1, 0, 0), Stop::Unacked);
        assert_eq!(refusal(1, 1, 1, 0), Stop::Entries);
        for (permits, bytes, headroom, entries, stop) in [
            (3, 9, 9, 9, Stop::Permits),
            (9, 3, 9, 9, Stop::Bytes),
            (9, 9, 3, 9, Stop::Unacked),
            (9, 9, 9, 3, Stop::Entries),
        ] {
            let budget = Budget::new(permits, Entries(entries), Bytes(bytes));
            let mut budget = budget.with_headroom(headroom);
            (0..3).for_each(|_| assert_eq!(budget.admit(one.0, one.1), Ok(())));
            assert_eq!(budget.admit(one.0, one.1), Err(stop), "after three");
        }
    }

    proptest! {
        #[test]
        fn overshoot_is_less_than_the_largest_entry(
            permits in 1i64..5000, sizes in prop::collection::vec(1u64..2000, 1..400)
        ) {
            let mut budget = Budget::new(permits, Entries(1000), Bytes(u64::MAX));
            let mut sum = 0;
            for &size in &sizes {
                if budget.admit(Messages(size), Bytes(1)).is_ok() { sum += size } else { break }
            }
            let largest = sizes.iter().copied().max().unwrap_or(1);
            prop_assert!(sum >= 1 && (sum as i64) - permits < largest as i64);
        }
    }
}
