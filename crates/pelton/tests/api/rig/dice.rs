//! Random choices. They come from the simulation, so that one seed fixes the whole run.

use std::time::Duration;

use pelton::simulation::Simulation;

pub(super) trait Dice {
    fn index(&self, len: usize) -> usize;

    fn one_in(&self, n: usize) -> bool {
        self.index(n) == 0
    }

    fn pick<T: Copy>(&self, all: &[T]) -> T {
        all[self.index(all.len())]
    }

    fn choose<T>(&self, all: impl IntoIterator<Item = T>) -> Option<T> {
        let mut all = Vec::from_iter(all);
        (!all.is_empty()).then(|| all.swap_remove(self.index(all.len())))
    }

    fn weighted<T: Copy>(&self, all: &[(usize, T)]) -> T {
        let mut left = self.index(all.iter().map(|it| it.0).sum());
        for &(weight, item) in all {
            match left.checked_sub(weight) {
                Some(rest) => left = rest,
                None => return item,
            }
        }
        unreachable!("the index is below the sum")
    }

    fn up_to(&self, time: Duration) -> Duration {
        Duration::from_micros(self.index(time.as_micros() as usize + 1) as u64)
    }
}

impl Dice for Simulation {
    fn index(&self, len: usize) -> usize {
        self.below(len as u64) as usize
    }
}

pub(super) const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}
