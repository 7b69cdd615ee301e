//! An exact token bucket driven by the caller's clock.
//!
//! The level is kept in units of token x period-nanosecond, so that a nanosecond adds exactly
//! `rate` units: nothing is lost however often the bucket is refilled. 128 bits hold every product
//! of a rate, a time and a period.

use crate::rate::{NS_PER_S, Rate};
use crate::refund::Peaks;

/// A larger backward clock step resets the refill time, so that one reading far in the future
/// cannot stall the bucket. Smaller steps are jitter between cores and are ignored.
const MAX_CLOCK_JITTER_NS: u64 = 1_000_000_000;

/// One limit of one scope, in messages or in bytes.
///
/// Callers [`refill`](Self::refill), check the balance, [`reserve`](Self::reserve) before a read,
/// and [`end_reservation`](Self::end_reservation) after sending or cancelling. One whole token
/// admits an entry of any size, so debt stays below one entry. Refill never lifts `level +
/// reserved` above the capacity, so slow reads accumulate no burst. Any window T admits at most
/// `rate * T + capacity + largest entry - 1` (apache/pulsar#8599, #23930).
#[derive(Clone, Debug, Default)]
pub struct TokenBucket {
    /// The rate in force, or the last one while the bucket is off; `None` if it was never on.
    rate: Option<Rate>,
    on: bool,
    /// The balance in token x period-ns. Negative values are debt.
    level: i128,
    /// Tokens taken for reads whose reservations have not ended.
    reserved: u64,
    refilled_ns: u64,
    /// Present while charges can be refunded. The levels include the reserved tokens.
    peaks: Option<Box<Peaks>>,
}

impl TokenBucket {
    /// Changes the limit, keeping the balance up to the new capacity, so that no debt is forgiven
    /// and no burst granted. `None` disables the bucket; re-enabling restores the balance plus the
    /// refill since. A new bucket starts full, or empty if it is allotted.
    pub fn set(&mut self, now_ns: u64, rate: Option<Rate>) {
        self.advance(now_ns);
        self.on = rate.is_some();
        let Some(new) = rate else {
            self.peaks = None;
            return;
        };
        if let Some((peaks, old)) = self.peaks.as_mut().zip(self.rate) {
            peaks.rescale(|level| rescaled(level, old.period_ns, new.period_ns));
        }
        let full = level_of(new.capacity, new.period_ns);
        self.level = match self.rate {
            Some(old) => rescaled(self.level, old.period_ns, new.period_ns).min(full),
            None if new.tokens == 0 => 0,
            None => full,
        };
        if self.rate.is_none() {
            self.refilled_ns = now_ns;
        }
        self.rate = rate;
    }

    /// Returns whether there is a limit.
    #[inline]
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.on
    }

    /// Adds the tokens accrued since the last refill, up to the capacity. An earlier `now_ns` adds
    /// nothing.
    pub fn refill(&mut self, now_ns: u64) {
        if self.on {
            self.advance(now_ns);
        }
    }

    /// Returns the balance at the last refill, rounded down, or `i64::MAX` if unlimited. Negative
    /// values are debt.
    #[must_use]
    pub fn tokens(&self) -> i64 {
        let Some(rate) = self.rate.filter(|_| self.on) else {
            return i64::MAX;
        };
        // Usual limits fit 64 bits, where a division costs a tenth.
        match (i64::try_from(self.level), i64::try_from(rate.period_ns)) {
            (Ok(level), Ok(period_ns)) => level.div_euclid(period_ns),
            _ => {
                let tokens = self.level.div_euclid(i128::from(rate.period_ns));
                i64::try_from(tokens).unwrap_or(if tokens < 0 { i64::MIN } else { i64::MAX })
            }
        }
    }

    /// Returns whether the bucket has a whole token or is unlimited.
    #[inline]
    #[must_use]
    pub fn admits(&self) -> bool {
        !self.on
            || self
                .rate
                .is_none_or(|rate| self.level >= i128::from(rate.period_ns))
    }

    /// Reserves tokens for a read. Call this in the same turn as the refill.
    pub fn reserve(&mut self, tokens: u64) {
        self.debit(tokens);
        self.reserved = self.reserved.saturating_add(tokens);
    }

    /// Ends a reservation, refunding or debiting the difference from `sent`.
    pub fn end_reservation(&mut self, now_ns: u64, reserved: u64, sent: u64) {
        // Refill first, while the reservation still lowers the ceiling.
        self.advance(now_ns);
        self.reserved = self.reserved.saturating_sub(reserved);
        if reserved > sent {
            self.refund(reserved - sent);
        } else if reserved < sent {
            self.debit(sent - reserved);
        }
    }

    /// Ends a reservation of `tokens` that were all spent by `by_ns`, which may be in the past. The
    /// bucket refills from then on as if they had been debited at that time.
    pub fn spend_reserved(&mut self, by_ns: u64, tokens: u64) {
        self.end_reservation(by_ns.max(self.refilled_ns), tokens, tokens);
    }

    /// Returns the earliest nanosecond at which the balance reaches `tokens`. This is the last
    /// refill time if it already has, and `u64::MAX` if refill alone cannot reach it because tokens
    /// are reserved or allotted.
    #[must_use]
    pub fn ready_at_ns(&self, tokens: u64) -> u64 {
        let Some(rate) = self.rate.filter(|_| self.on) else {
            return self.refilled_ns;
        };
        let wanted = level_of(tokens, rate.period_ns);
        let missing = wanted.saturating_sub(self.level);
        if missing <= 0 {
            return self.refilled_ns;
        }
        if rate.tokens == 0 || self.ceiling(rate) < wanted {
            return u64::MAX;
        }
        let wait_ns = missing.unsigned_abs().div_ceil(u128::from(rate.tokens));
        let wait_ns = u64::try_from(wait_ns).unwrap_or(u64::MAX);
        self.refilled_ns.saturating_add(wait_ns)
    }

    /// Returns when the bucket is full. See [`Self::ready_at_ns`].
    #[must_use]
    pub fn full_at_ns(&self) -> u64 {
        self.ready_at_ns(self.capacity())
    }

    /// Lowers the balance of a full bucket, so that it is full again at `full_at_ns`.
    pub fn drain_until(&mut self, full_at_ns: u64) {
        if let Some(rate) = self.rate {
            let missing = level_of(rate.tokens, full_at_ns.saturating_sub(self.refilled_ns));
            self.level = self.level.saturating_sub(missing);
        }
    }

    /// Caps the balance at `tokens`, which may be negative.
    pub fn lower_to(&mut self, now_ns: u64, tokens: i64) {
        self.advance(now_ns);
        self.level = self.level.min(self.level_of(1) * i128::from(tokens));
    }

    /// Returns the capacity, or `u64::MAX` if unlimited.
    #[must_use]
    pub fn capacity(&self) -> u64 {
        self.rate
            .filter(|_| self.on)
            .map_or(u64::MAX, |rate| rate.capacity)
    }

    /// Returns the refill rate per second, or 0 if allotted or unlimited.
    #[must_use]
    pub fn tokens_per_s(&self) -> f64 {
        let rate = self.rate.filter(|_| self.on);
        rate.map_or(0.0, |rate| {
            rate.tokens as f64 * (NS_PER_S as f64 / rate.period_ns as f64)
        })
    }

    /// Returns the time in which the limit yields one token, or 0 if unlimited.
    pub(crate) fn ns_per_token(&self) -> f64 {
        let rate = self.rate();
        rate.map_or(0.0, |it| it.period_ns as f64 / it.nominal_tokens as f64)
    }

    /// Returns the number of tokens held by reservations that have not ended.
    #[must_use]
    pub fn reserved(&self) -> u64 {
        self.reserved
    }

    /// Removes tokens without a reservation.
    pub fn debit(&mut self, tokens: u64) {
        self.level = self.level.saturating_sub(self.level_of(tokens));
    }

    /// Adds allotted tokens. Ignores the capacity, which the coordinator has already enforced.
    pub(crate) fn deposit(&mut self, tokens: u64) {
        self.level = self.level.saturating_add(self.level_of(tokens));
    }

    /// Puts tokens back, up to the capacity, which may be lower than when they were taken.
    pub fn refund(&mut self, tokens: u64) {
        let Some(rate) = self.rate else { return };
        let full = level_of(rate.capacity, rate.period_ns).max(self.level);
        self.level = self.level.saturating_add(self.level_of(tokens)).min(full);
    }

    /// Makes the charges from now on refundable, for as long as the bucket stays on.
    pub(crate) fn allow_refunds(&mut self, now_ns: u64) {
        if self.on && self.peaks.is_none() {
            // For all that is known, it was full until now.
            let full = self.level_of(self.capacity());
            self.peaks.insert(Box::default()).record(now_ns, full);
        }
    }

    /// Returns the `tokens` of a charge at `charged_ns`, except for those that the refill has
    /// replaced since.
    pub(crate) fn undo_charge(&mut self, now_ns: u64, tokens: u64, charged_ns: u64) {
        self.advance(now_ns);
        let Some(rate) = self.rate else { return };
        let room = self.ceiling(rate).saturating_sub(self.level);
        let [wanted, full] = [tokens, rate.capacity].map(|it| level_of(it, rate.period_ns));
        if let Some(peaks) = &mut self.peaks {
            self.level += peaks.raise(charged_ns, wanted.min(room), full);
        }
    }

    /// Returns the rate in force.
    pub(crate) fn rate(&self) -> Option<Rate> {
        self.rate.filter(|_| self.on)
    }

    fn advance(&mut self, now_ns: u64) {
        let Some(rate) = self.rate else { return };
        if now_ns == self.refilled_ns {
            return;
        }
        if now_ns < self.refilled_ns {
            if self.refilled_ns - now_ns > MAX_CLOCK_JITTER_NS {
                self.refilled_ns = now_ns;
            }
            return;
        }
        // Below 2^63 * 2^64.
        let gained = u128::from(rate.tokens) * u128::from(now_ns - self.refilled_ns);
        let gained = i128::try_from(gained).unwrap_or(i128::MAX);
        let room = self.ceiling(rate).saturating_sub(self.level).max(0);
        self.level += gained.min(room);
        self.refilled_ns = now_ns;
        if let Some(peaks) = &mut self.peaks {
            peaks.record(now_ns, self.level + level_of(self.reserved, rate.period_ns));
        }
    }

    /// Returns the highest level that refill may reach: the capacity minus reservations.
    fn ceiling(&self, rate: Rate) -> i128 {
        level_of(rate.capacity, rate.period_ns) - level_of(self.reserved, rate.period_ns)
    }

    fn level_of(&self, tokens: u64) -> i128 {
        self.rate.map_or(0, |rate| level_of(tokens, rate.period_ns))
    }
}

/// Converts tokens to level units. The result is below 2^64 * 2^62.
fn level_of(tokens: u64, period_ns: u64) -> i128 {
    // Unsigned, because only a signed product of this width needs a check.
    (u128::from(tokens) * u128::from(period_ns)).cast_signed()
}

/// Converts a level to another period's units, rounding down.
fn rescaled(level: i128, old_ns: u64, new_ns: u64) -> i128 {
    let (old, new) = (i128::from(old_ns), i128::from(new_ns));
    if old == new {
        return level;
    }
    // Scale whole and fractional tokens separately, because `level * period` can overflow.
    let (tokens, part) = (level.div_euclid(old), level.rem_euclid(old));
    tokens.saturating_mul(new).saturating_add(part * new / old)
}
