//! Divides a run into rounds. A scenario that compares two loads runs both in each round, so that a
//! change of the host's speed affects both.

pub(crate) use pelton_measure::ROUNDS;

use super::Bench;
use crate::error::LoadError;
use pelton_measure::Neighbours;
use pelton_measure::compare::Round;

/// One figure under two loads, from the same round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) measured: f64,
    pub(crate) baseline: f64,
}

/// The plan of a scenario's rounds.
#[derive(Debug)]
pub(crate) struct Rounds {
    label: String,
    end_ns: u64,
}

impl Rounds {
    /// Plans [`ROUNDS`] rounds. Each reports its progress as "`label` round 1 of 5".
    pub(crate) fn new(label: impl Into<String>) -> Rounds {
        Rounds {
            label: label.into(),
            end_ns: u64::MAX,
        }
    }

    /// Starts no round but the first after `end_ns`.
    pub(crate) fn until(self, end_ns: u64) -> Rounds {
        Rounds { end_ns, ..self }
    }

    /// Calls `round` with the numbers from 1, until the rounds are done or the run is stopped.
    /// Returns the results for each of its `N` figures, with the CPU share of other processes.
    pub(crate) fn run<'a, const N: usize>(
        self,
        bench: &mut Bench<'a>,
        mut round: impl FnMut(&mut Bench<'a>, u64) -> Result<[Option<Sample>; N], LoadError>,
    ) -> Result<[Vec<Round>; N], LoadError> {
        let mut results = [const { Vec::new() }; N];
        for number in 1..=ROUNDS {
            let start_ns = bench.clock.now_ns();
            if bench.stopped() || (number > 1 && start_ns > self.end_ns) {
                break;
            }
            bench.progress(&format!("{} round {number} of {ROUNDS}", self.label));
            let neighbours = Neighbours::now();
            let samples = round(bench, number)?;
            let others = neighbours.share();
            for (rounds, sample) in results.iter_mut().zip(samples) {
                rounds.extend(sample.map(|Sample { measured, baseline }| Round {
                    measured,
                    baseline,
                    others,
                }));
            }
        }
        Ok(results)
    }
}
