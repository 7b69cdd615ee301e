//! The size of a workload's messages, or a mix of sizes.

use std::fmt;
use std::str::FromStr;

use crate::parse;

/// A message size, written as `BYTES[:SHARE]`. Sizes without a share divide the rest equally.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Size {
    bytes: usize,
    share: Option<f64>,
}

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Size, String> {
        let (bytes, share) = match text.split_once(':') {
            Some((bytes, share)) => (bytes, Some(parse::share(share.trim())?)),
            None => (text, None),
        };
        match usize::try_from(parse::bytes(bytes.trim())?) {
            Ok(bytes @ 1..) => Ok(Size { bytes, share }),
            _ => Err("expected a size above 0".into()),
        }
    }
}

/// One or more sizes in bytes, each with its share of the messages.
#[derive(Clone, Debug, PartialEq)]
pub struct Sizes(Vec<(usize, f64)>);

impl Sizes {
    /// Gives all messages the same size.
    #[must_use]
    pub fn one(bytes: usize) -> Sizes {
        Sizes(vec![(bytes, 1.0)])
    }

    /// Returns `None` unless the shares add up to 1, and leave something for every size.
    #[must_use]
    pub fn mix(sizes: &[Size]) -> Option<Sizes> {
        const ROUNDING: f64 = 1e-9;
        let rest = 1.0 - sizes.iter().filter_map(|it| it.share).sum::<f64>();
        let others = sizes.iter().filter(|it| it.share.is_none()).count();
        let share = |it: &Size| (it.bytes, it.share.unwrap_or(rest / others as f64));
        let mix = Vec::from_iter(sizes.iter().map(share));
        let is_whole = others > 0 || rest.abs() < ROUNDING;
        (is_whole && mix.iter().all(|it| it.1 > ROUNDING)).then_some(Sizes(mix))
    }

    pub(crate) fn is_mixed(&self) -> bool {
        self.0.len() > 1
    }

    pub(crate) fn smallest(&self) -> usize {
        self.0.iter().map(|it| it.0).min().unwrap_or(0)
    }

    pub(crate) fn largest(&self) -> usize {
        self.0.iter().map(|it| it.0).max().unwrap_or(0)
    }

    pub(crate) fn mean(&self) -> usize {
        let weighted = self.0.iter().map(|&(bytes, share)| bytes as f64 * share);
        weighted.sum::<f64>().round() as usize
    }

    /// Draws a size. A receiver that has the same `seed` knows which size to expect.
    pub(crate) fn draw(&self, seed: u64) -> usize {
        let mut left = fastrand::Rng::with_seed(seed).f64();
        let drawn = self.0.iter().find(|it| {
            left -= it.1;
            left < 0.0
        });
        drawn.unwrap_or(&self.0[0]).0
    }
}

impl fmt::Display for Sizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show = |&(bytes, share): &(usize, f64)| match self.is_mixed() {
            true => format!("{bytes} B ({} %)", (share * 1e6).round() / 1e4),
            false => format!("{bytes} B"),
        };
        f.write_str(&Vec::from_iter(self.0.iter().map(show)).join(" / "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mix(text: &str) -> Option<Sizes> {
        Sizes::mix(&Vec::from_iter(
            text.split(',').map(|it| it.parse().unwrap()),
        ))
    }

    #[test]
    fn sizes_without_a_share_divide_the_rest() {
        let sizes = mix("100,200,1KiB:10%").unwrap();
        assert_eq!(
            sizes.to_string(),
            "100 B (45 %) / 200 B (45 %) / 1024 B (10 %)"
        );
        let large = (0..100_000).filter(|&seed| sizes.draw(seed) == 1_024);
        assert!(large.count().abs_diff(10_000) < 500);
        assert!(mix("100:90%,200:10%").is_some());
        for text in ["100:50%", "100:60%,200:60%", "100,200:100%"] {
            assert_eq!(mix(text), None, "{text}");
        }
    }
}
