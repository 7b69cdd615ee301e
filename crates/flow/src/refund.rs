//! Returns the tokens of entries that were charged and then never started.
//!
//! A refund leaves a bucket where it would be if the charge had never been made. Adding the tokens
//! back is not enough for that. If the bucket has refilled to its capacity since the charge, the
//! refill has replaced them already, and others may have spent the whole burst by now. So a bucket
//! remembers its highest levels, and refunds only what has been missing all the time.

/// The most levels that a bucket remembers.
const PEAKS_MAX: usize = 256;

/// Tokens to return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refund {
    /// In the order of [`crate::Unit::ALL`].
    pub tokens: [u64; 2],
    /// When they were charged.
    pub charged_ns: u64,
}

/// The times and levels of a bucket's refills, oldest first, without those that a later one has
/// reached. The list is therefore short unless the level keeps falling.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peaks(Vec<(u64, i128)>);

impl Peaks {
    #[inline(never)]
    pub(crate) fn record(&mut self, now_ns: u64, level: i128) {
        while self.0.pop_if(|it| it.1 <= level).is_some() {}
        if self.0.len() == PEAKS_MAX {
            // Taking a level to have lasted longer can only make a refund smaller.
            let (_, oldest) = self.0.remove(0);
            self.0[0].1 = self.0[0].1.max(oldest);
        }
        self.0.push((now_ns, level));
    }

    /// Raises the levels after `since_ns` by `wanted`, or by as much as keeps them at most `full`.
    /// Returns that amount.
    pub(crate) fn raise(&mut self, since_ns: u64, wanted: i128, full: i128) -> i128 {
        let later = self.0.iter().filter(|it| it.0 > since_ns);
        let raised = later
            .fold(wanted, |most, it| most.min(full.saturating_sub(it.1)))
            .max(0);
        let later = self.0.iter_mut().filter(|it| it.0 > since_ns);
        later.for_each(|it| it.1 += raised);
        raised
    }

    /// Converts the levels to other units.
    pub(crate) fn rescale(&mut self, convert: impl Fn(i128) -> i128) {
        self.0.iter_mut().for_each(|it| it.1 = convert(it.1));
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use proptest::prelude::*;

    use crate::{Rate, TokenBucket};

    const SECOND: u64 = 1_000_000_000;

    /// Returns a full bucket of one token a second.
    fn bucket(burst: u64) -> TokenBucket {
        let mut bucket = TokenBucket::default();
        bucket.set(0, Rate::new(1, 1, Some(burst)));
        bucket.allow_refunds(0);
        bucket
    }

    fn charge(bucket: &mut TokenBucket, now_ns: u64, tokens: u64) {
        bucket.end_reservation(now_ns, 0, tokens);
    }

    #[test]
    fn only_the_tokens_that_the_refill_has_not_replaced_are_refunded() {
        for (waited_s, refunded) in [(0, 5), (1, 4), (4, 1), (5, 0), (60, 0)] {
            let (mut bucket, now_ns) = (bucket(10), waited_s * SECOND);
            charge(&mut bucket, 0, 5);
            bucket.refill(now_ns);
            let all = bucket.tokens().cast_unsigned();
            charge(&mut bucket, now_ns, all);
            bucket.undo_charge(now_ns, 5, 0);
            assert_eq!(bucket.tokens(), refunded, "after {waited_s} s");
        }
    }

    #[test]
    fn a_bucket_that_was_off_at_the_charge_refunds_nothing() {
        let mut bucket = bucket(10);
        charge(&mut bucket, 0, 10);
        bucket.set(0, None);
        bucket.set(2, Rate::new(1, 1, Some(10)));
        bucket.allow_refunds(2);
        bucket.undo_charge(3, 5, 1);
        assert_eq!(bucket.tokens(), 0);
    }

    #[test]
    fn a_long_fall_forgets_the_oldest_levels_and_never_refunds_more_for_that() {
        let mut bucket = bucket(1_000);
        (1..=1_000).for_each(|now_ns| charge(&mut bucket, now_ns, 1));
        bucket.undo_charge(1_000, 5, 1);
        assert!(bucket.tokens() <= 1);
        let before = bucket.tokens();
        bucket.undo_charge(1_000, 1, 900);
        assert_eq!(bucket.tokens(), before + 1);
    }

    proptest! {
        #[test]
        fn refunds_leave_a_bucket_as_if_their_charges_had_never_been_made(
            steps in prop::collection::vec((1..3 * SECOND, 1..4_u64, 0..6_usize), 1..40),
        ) {
            let (mut refunding, mut spared) = (bucket(8), bucket(8));
            let (mut now_ns, mut due) = (0, Vec::new());
            // A charge is refunded `after` this many steps, unless that is 0.
            for (step, &(pause_ns, tokens, after)) in steps.iter().enumerate() {
                now_ns += pause_ns;
                charge(&mut refunding, now_ns, tokens);
                match after {
                    0 => charge(&mut spared, now_ns, tokens),
                    _ => due.push(((step + after).min(steps.len() - 1), tokens, now_ns)),
                }
                for (_, tokens, charged_ns) in due.extract_if(.., |it| it.0 == step) {
                    refunding.undo_charge(now_ns, tokens, charged_ns);
                }
                spared.refill(now_ns);
                prop_assert!(refunding.full_at_ns() >= spared.full_at_ns());
            }
            prop_assert_eq!(refunding.full_at_ns(), spared.full_at_ns());
        }
    }
}
