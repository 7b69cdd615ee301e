//! Alternates between the engine and a baseline, so that a change of the host's speed affects both.

use pelton_metrics::Histogram;

use super::Bench;
use crate::baseline::neighbours::Neighbours;
use crate::baseline::server_cpu::ServerCpu;
use crate::error::LoadError;
use crate::report::compare::Round;

/// The usual number of rounds.
pub(crate) const ROUNDS: u64 = 5;

/// One figure of the engine and of the baseline, from the same round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) measured: f64,
    pub(crate) baseline: f64,
}

impl Sample {
    /// Compares the median of `latencies`, if there are any.
    pub(crate) fn of_median(latencies: &Histogram, baseline: f64) -> Option<Sample> {
        let measured = latencies.quantile(5_000)? as f64;
        Some(Sample { measured, baseline })
    }
}

/// The plan of a scenario's rounds.
#[derive(Debug)]
pub(crate) struct Rounds {
    label: String,
    count: u64,
    end_ns: u64,
    server: Option<ServerCpu>,
}

impl Rounds {
    /// Plans [`ROUNDS`] rounds. Each reports its progress as "`label` round 1 of 5".
    pub(crate) fn new(label: impl Into<String>) -> Rounds {
        Rounds {
            label: label.into(),
            count: ROUNDS,
            end_ns: u64::MAX,
            server: None,
        }
    }

    pub(crate) fn count(self, count: u64) -> Rounds {
        Rounds { count, ..self }
    }

    /// Starts no round but the first after `end_ns`.
    pub(crate) fn until(self, end_ns: u64) -> Rounds {
        Rounds { end_ns, ..self }
    }

    /// Does not count the CPU time of the server under test as noise.
    pub(crate) fn against(self, server: Option<ServerCpu>) -> Rounds {
        Rounds { server, ..self }
    }

    /// Calls `round` with the numbers from 1, until the rounds are done or the run is stopped.
    /// Returns the results for each of its `N` figures, with the CPU share of other processes.
    pub(crate) fn run<'a, const N: usize>(
        self,
        bench: &mut Bench<'a>,
        mut round: impl FnMut(&mut Bench<'a>, u64) -> Result<[Option<Sample>; N], LoadError>,
    ) -> Result<[Vec<Round>; N], LoadError> {
        let mut results = [const { Vec::new() }; N];
        for number in 1..=self.count {
            let start_ns = bench.clock.now_ns();
            if bench.stopped() || (number > 1 && start_ns > self.end_ns) {
                break;
            }
            bench.progress(&format!("{} round {number} of {}", self.label, self.count));
            let neighbours = Neighbours::now();
            let server_ns = self.server.as_ref().and_then(ServerCpu::ns);
            let samples = round(bench, number)?;
            let server_share = self.server_share(server_ns, bench.clock.now_ns() - start_ns);
            let others = (neighbours.share() - server_share.unwrap_or(0.0)).max(0.0);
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

    /// Returns the share of all CPUs that the server has used since its CPU time was `before_ns`.
    fn server_share(&self, before_ns: Option<u64>, elapsed_ns: u64) -> Option<f64> {
        let used_ns = self.server.as_ref()?.ns()?.saturating_sub(before_ns?);
        let cpus = pelton_sys::parallelism();
        Some(used_ns as f64 / elapsed_ns as f64 / cpus as f64)
    }
}
