//! Runs the `channel` scenario at each durability.
//!
//! The peers overwrite a file of 4 MiB in a cycle, so a write allocates no blocks.
//!
//! With a report flag such as `--json`, with `--size` or with more than one shard, `mix` also runs
//! `rtt`, `throughput`, `batch` and two parts of `synced` within the same duration. The size and
//! the shards affect only those parts. With `--target`, it runs the scenarios that a server
//! supports. The column `CPU` is left out with `--busy`.

use pelton::Durability;

use crate::bench::{Bench, close};
use crate::error::LoadError;
use crate::report::Part;
use crate::scenario::durability_name;

/// The topics that are compared with their peers, each with its shares of the time. A synced topic
/// has the slowest round trips, so it needs longer to collect enough of them for a p99.
const CHANNELS: [(Durability, u32); 3] = [
    (Durability::Memory, 1),
    (Durability::Written, 1),
    (Durability::Synced, 2),
];

/// Divides the time of a run among its parts. A part that overruns shortens the later ones.
pub(crate) struct Shares {
    end_ns: u64,
    /// The time that counts as left however late it is.
    least_s: f64,
    left: u32,
}

impl Shares {
    /// Divides `seconds` among the topics of [`each_durability`], and `others` shares that come first.
    ///
    /// The first part needs no directory. It is created here all the same, so that a run which
    /// cannot have one fails at once.
    pub(crate) fn begin(
        bench: &mut Bench<'_>,
        seconds: f64,
        others: u32,
    ) -> Result<Shares, LoadError> {
        bench.work()?;
        Ok(Shares {
            end_ns: bench.clock.now_ns() + (seconds * 1e9) as u64,
            least_s: seconds / 10.0,
            left: others + CHANNELS.iter().map(|it| it.1).sum::<u32>(),
        })
    }

    /// Returns the seconds for the next part.
    pub(crate) fn take(&mut self, bench: &Bench<'_>, shares: u32) -> f64 {
        let left_s = self.end_ns.saturating_sub(bench.clock.now_ns()) as f64 / 1e9;
        let seconds = left_s.max(self.least_s) * f64::from(shares) / f64::from(self.left);
        self.left -= shares;
        seconds
    }
}

/// Measures a memory, a written and a synced topic, each in an engine of its own.
pub(crate) fn each_durability(
    bench: &mut Bench<'_>,
    mut shares: Shares,
) -> Result<Vec<Part>, LoadError> {
    let mut parts = Vec::new();
    for (durability, share) in CHANNELS {
        if bench.stopped() {
            break;
        }
        let name = durability_name(durability);
        bench.announce(&format!("measuring a {name} topic"));
        let engine = bench.engine(durability, &format!("channel-{name}"))?;
        let seconds = shares.take(bench, share);
        parts.push(super::scenario::run(bench, &engine, durability, seconds)?);
        close(bench, &engine)?;
    }
    Ok(parts)
}
