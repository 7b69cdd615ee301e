//! The linear congruential generator used by the reference vectors. The policy or scenario supplies
//! the seed.

/// A seeded pseudo-random number generator.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Lcg(u64);

impl Lcg {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next number in [0, 1).
    pub(crate) fn unit(&mut self) -> f64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// Returns a number below `n`. Advances the generator even if `n` is 1.
    pub(crate) fn below(&mut self, n: usize) -> usize {
        (self.unit() * n as f64) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_7_gives_the_numbers_of_the_reference() {
        let mut lcg = Lcg::new(7);
        let first = [(); 4].map(|()| lcg.unit());
        let expected = [
            0.493_212_266_839_229_5,
            0.955_659_538_405_286_1,
            0.906_575_821_992_613_1,
            0.272_746_511_386_016_9,
        ];
        assert_eq!(first, expected);
    }
}
