//! Measures the host's limits between the rounds of a run, and keeps the best of each.
//!
//! If the run has no baselines, they are all 0, and a comparison ignores such rounds.

use pelton::Durability;

use super::{Bench, SYNCS_MIN};
use crate::baseline::{let_shards_park, limits};
use crate::error::LoadError;

/// Maximum duration of a baseline measurement, which cannot be interrupted.
const BASELINE_NS_MAX: u64 = 500_000_000;

/// More commits in a round do not improve the median.
const SYNCS_MAX: usize = 300;

/// Sync interval of the write baseline.
const SYNC_EACH_BYTES: u64 = 4 << 20;

impl Bench<'_> {
    /// Records the crossbeam baseline, in messages per second. `measure` gets its duration.
    pub(crate) fn crossbeam(
        &mut self,
        for_ns: u64,
        measure: impl FnOnce(u64) -> Result<f64, LoadError>,
    ) -> Result<f64, LoadError> {
        if !self.options.baselines {
            return Ok(0.0);
        }
        let_shards_park();
        let per_s = measure(for_ns.min(BASELINE_NS_MAX))?;
        keep_highest(&mut self.limits.crossbeam_pipeline_per_s, per_s);
        Ok(per_s)
    }

    /// Measures and records the median round trip over two rings.
    pub(crate) fn ring_rtt_ns(&mut self, for_ns: u64) -> Result<f64, LoadError> {
        if !self.options.baselines {
            return Ok(0.0);
        }
        let_shards_park();
        let trips = limits::ring_round_trips(for_ns.min(BASELINE_NS_MAX))?;
        if keep_lowest(&mut self.limits.ring_rtt_ns_p50, trips.p50_ns) {
            self.limits.ring_rtt_noisy = trips.are_noisy();
        }
        Ok(trips.p50_ns as f64)
    }

    /// Measures and records the median loopback round trip, sending `bytes` every `every_ns`.
    pub(crate) fn loopback_ns(
        &mut self,
        bytes: usize,
        every_ns: u64,
        for_ns: u64,
    ) -> Result<f64, LoadError> {
        if !self.options.baselines {
            return Ok(0.0);
        }
        let ns = limits::loopback_rtt_ns(bytes, every_ns, for_ns)?;
        keep_lowest(&mut self.limits.loopback_rtt_ns_p50, ns);
        Ok(ns as f64)
    }

    /// Measures the latency floor in nanoseconds: a sync or a ring round trip.
    pub(crate) fn latency_limit(&mut self, durability: Durability) -> Result<f64, LoadError> {
        match durability {
            Durability::Synced => self.fdatasync_ns(100_000_000),
            _ => self.ring_rtt_ns(100_000_000),
        }
    }

    /// Measures and records the throughput of bare rings.
    pub(crate) fn ring_per_s(&mut self, for_ns: u64) -> Result<(), LoadError> {
        if !self.options.baselines {
            return Ok(());
        }
        let_shards_park();
        let per_s = limits::ring_per_s(for_ns.min(BASELINE_NS_MAX))?;
        keep_highest(&mut self.limits.ring_per_s, per_s);
        Ok(())
    }

    /// Measures and records the median 4 KiB write and fdatasync, for about `for_ns`.
    pub(crate) fn fdatasync_ns(&mut self, for_ns: u64) -> Result<f64, LoadError> {
        if !self.options.baselines {
            return Ok(0.0);
        }
        let known_ns = self.limits.fdatasync_ns_p50;
        let rounds = known_ns.map_or(0, |ns| for_ns / ns.max(1));
        let rounds = usize::try_from(rounds).unwrap_or(usize::MAX);
        let rounds = rounds.clamp(SYNCS_MIN, SYNCS_MAX);
        let ns = limits::fdatasync_ns(self.work()?.path(), rounds)?;
        keep_lowest(&mut self.limits.fdatasync_ns_p50, ns);
        Ok(ns as f64)
    }

    /// Measures and records sequential write bandwidth, for about `for_ns`.
    pub(crate) fn write_bytes_per_s(&mut self, for_ns: u64) -> Result<f64, LoadError> {
        if !self.options.baselines {
            return Ok(0.0);
        }
        // Halved because the file is written twice: only the overwrite is measured.
        let known_per_s = self.limits.write_bytes_per_s.unwrap_or(0.0) / 2.0;
        let syncs = (known_per_s * for_ns as f64 / 1e9) as u64 / SYNC_EACH_BYTES;
        let bytes = syncs.clamp(4, 16) * SYNC_EACH_BYTES;
        let per_s = limits::write_bytes_per_s(self.work()?.path(), bytes)?;
        keep_highest(&mut self.limits.write_bytes_per_s, per_s);
        Ok(per_s)
    }

    /// Measures and records O_DIRECT read bandwidth. Returns `None` if O_DIRECT is unsupported.
    pub(crate) fn read_bytes_per_s(&mut self, bytes: u64) -> Result<Option<f64>, LoadError> {
        if !self.options.baselines {
            return Ok(None);
        }
        let per_s = limits::read_bytes_per_s(self.work()?.path(), bytes)?;
        if let Some(per_s) = per_s {
            keep_highest(&mut self.limits.read_bytes_per_s, per_s);
        }
        Ok(per_s)
    }
}

/// Keeps the best rate as the reported limit. Ratios use per-round values instead.
fn keep_highest(limit: &mut Option<f64>, per_s: f64) {
    let best = limit.get_or_insert(per_s);
    *best = per_s.max(*best);
}

/// Keeps the best latency and returns whether `ns` improved it.
fn keep_lowest(limit: &mut Option<u64>, ns: u64) -> bool {
    let lowest = limit.is_none_or(|best| ns < best);
    if lowest {
        *limit = Some(ns);
    }
    lowest
}
