//! Load samples of a shard or machine, and their conversion to scores.
//!
//! A sample covers one window and has no history, because load measured before a move does not
//! predict the load after it.

use crate::{Report, Round, ShardId, UnitId, UnitLoad};

/// One window of a shard of this process.
#[derive(Clone, Debug, PartialEq)]
pub struct ShardSample {
    /// The shard.
    pub shard: ShardId,
    /// The round that the window covers.
    pub as_of: Round,
    /// Time in busy turns, excluding spinning.
    pub busy_ns: u64,
    /// Length of the window.
    pub wall_ns: u64,
    /// Mean number of items in the data lane.
    pub mean_depth: f64,
    /// Capacity of the data lane, in items.
    pub depth_capacity: u64,
    /// Bytes sent.
    pub bytes_out: u64,
    /// Bytes that may be sent in the window, if that is limited.
    pub bytes_budget: Option<u64>,
    /// The hosted units, in ascending order.
    pub units: Vec<ShardUnit>,
}

/// One unit's resource use within a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardUnit {
    /// The unit.
    pub unit: UnitId,
    /// Busy time spent for it.
    pub busy_ns: u64,
    /// Bytes sent for it.
    pub bytes_out: u64,
    /// Whether the unit is pinned. Its load then counts only in the score.
    pub pinned: bool,
}

/// One window of a machine.
#[derive(Clone, Debug, PartialEq)]
pub struct MachineSample {
    /// The machine.
    pub shard: ShardId,
    /// The round that the window covers.
    pub as_of: Round,
    /// CPU time used.
    pub cpu_ns: u64,
    /// CPU time available in the window, over all CPUs.
    pub cpu_capacity_ns: u64,
    /// Bytes over the network.
    pub network: NetworkUse,
    /// Bytes that the network can take in the window.
    pub network_capacity: NetworkUse,
    /// The hosted units, in ascending order.
    pub units: Vec<MachineUnit>,
}

/// Bytes in each direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NetworkUse {
    /// Received.
    pub bytes_in: u64,
    /// Sent.
    pub bytes_out: u64,
}

/// One unit's resource use within a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MachineUnit {
    /// The unit.
    pub unit: UnitId,
    /// CPU time used.
    pub cpu_ns: u64,
    /// Bytes over the network.
    pub network: NetworkUse,
    /// Whether the unit is pinned. Its load then counts only in the score.
    pub pinned: bool,
}

impl ShardSample {
    /// Returns a report whose score is the highest utilisation among busy time, lane depth and
    /// bytes out. A unit's load is its contribution to that resource. Lane depth is not tracked per
    /// unit, so it is apportioned by busy time.
    #[must_use]
    pub fn report(&self) -> Report {
        let busy = points(self.busy_ns as f64, self.wall_ns);
        let depth = points(self.mean_depth, self.depth_capacity);
        let bytes = |bytes: u64| self.bytes_budget.map_or(0.0, |of| points(bytes as f64, of));
        let bytes_score = bytes(self.bytes_out);
        let score = busy.max(depth).max(bytes_score);
        let load = |unit: &ShardUnit| {
            if score == busy {
                points(unit.busy_ns as f64, self.wall_ns)
            } else if score == depth {
                share(unit.busy_ns, self.busy_ns) * score
            } else {
                bytes(unit.bytes_out)
            }
        };
        let units = self.units.iter().filter(|unit| !unit.pinned);
        report(
            (self.shard, self.as_of, score),
            units.map(|unit| (unit.unit, load(unit))),
        )
    }
}

impl MachineSample {
    /// Returns a report whose score is the highest utilisation among CPU, network in and network
    /// out. Memory is ignored. A unit's load is its contribution to that resource.
    #[must_use]
    pub fn report(&self) -> Report {
        let cpu = |ns: u64| points(ns as f64, self.cpu_capacity_ns);
        let bytes_in = |bytes: u64| points(bytes as f64, self.network_capacity.bytes_in);
        let bytes_out = |bytes: u64| points(bytes as f64, self.network_capacity.bytes_out);
        let (cpu_score, in_score) = (cpu(self.cpu_ns), bytes_in(self.network.bytes_in));
        let score = cpu_score
            .max(in_score)
            .max(bytes_out(self.network.bytes_out));
        let load = |unit: &MachineUnit| {
            if score == cpu_score {
                cpu(unit.cpu_ns)
            } else if score == in_score {
                bytes_in(unit.network.bytes_in)
            } else {
                bytes_out(unit.network.bytes_out)
            }
        };
        let units = self.units.iter().filter(|unit| !unit.pinned);
        report(
            (self.shard, self.as_of, score),
            units.map(|unit| (unit.unit, load(unit))),
        )
    }
}

fn report(
    (shard, as_of, score): (ShardId, Round, f64),
    units: impl Iterator<Item = (UnitId, f64)>,
) -> Report {
    Report {
        shard,
        as_of,
        score,
        throughput: None,
        units: units.map(|(unit, load)| UnitLoad { unit, load }).collect(),
    }
}

/// Returns `used` as a percentage of `capacity`, treating a capacity of 0 as 1.
fn points(used: f64, capacity: u64) -> f64 {
    100.0 * used / capacity.max(1) as f64
}

fn share(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(unit: u64, busy_ns: u64, bytes_out: u64) -> ShardUnit {
        ShardUnit {
            unit: UnitId(unit),
            busy_ns,
            bytes_out,
            pinned: false,
        }
    }

    fn sample() -> ShardSample {
        ShardSample {
            shard: ShardId(3),
            as_of: 7,
            busy_ns: 600_000_000,
            wall_ns: 1_000_000_000,
            mean_depth: 256.0,
            depth_capacity: 1024,
            bytes_out: 30,
            bytes_budget: Some(100),
            units: vec![unit(1, 400_000_000, 6), unit(2, 100_000_000, 24)],
        }
    }

    fn loads(report: &Report) -> Vec<f64> {
        report.units.iter().map(|unit| unit.load).collect()
    }

    #[test]
    fn busy_score_includes_unattributed_load() {
        let report = sample().report();
        assert_eq!((report.shard, report.as_of), (ShardId(3), 7));
        assert_eq!((report.score, loads(&report)), (60.0, vec![40.0, 10.0]));
    }

    #[test]
    fn depth_score_is_apportioned_by_busy_time() {
        let report = ShardSample {
            mean_depth: 921.6,
            ..sample()
        }
        .report();
        assert_eq!((report.score, loads(&report)), (90.0, vec![60.0, 15.0]));
    }

    #[test]
    fn bytes_are_scored_only_with_a_budget() {
        let mut sample = ShardSample {
            bytes_out: 70,
            ..sample()
        };
        let report = sample.report();
        assert_eq!((report.score, loads(&report)), (70.0, vec![6.0, 24.0]));
        sample.bytes_budget = None;
        assert_eq!(sample.report().score, 60.0);
    }

    #[test]
    fn a_pinned_unit_counts_and_cannot_move() {
        let mut sample = sample();
        sample.units[0].pinned = true;
        let report = sample.report();
        assert_eq!((report.score, loads(&report)), (60.0, vec![10.0]));
    }

    #[test]
    fn a_window_of_no_length_is_no_load() {
        let sample = ShardSample {
            busy_ns: 0,
            wall_ns: 0,
            mean_depth: 0.0,
            depth_capacity: 0,
            bytes_budget: Some(0),
            bytes_out: 0,
            units: vec![unit(1, 0, 0)],
            ..sample()
        };
        let report = sample.report();
        assert_eq!((report.score, loads(&report)), (0.0, vec![0.0]));
    }

    #[test]
    fn machine_score_is_the_highest_utilisation() {
        let network = |bytes_in, bytes_out| NetworkUse {
            bytes_in,
            bytes_out,
        };
        let mut sample = MachineSample {
            shard: ShardId(0),
            as_of: 1,
            cpu_ns: 2_000,
            cpu_capacity_ns: 8_000,
            network: network(30, 60),
            network_capacity: network(100, 100),
            units: vec![MachineUnit {
                unit: UnitId(9),
                cpu_ns: 1_000,
                network: network(20, 50),
                pinned: false,
            }],
        };
        let check = |sample: &MachineSample, score: f64, load: f64| {
            let report = sample.report();
            assert_eq!((report.score, loads(&report)), (score, vec![load]));
        };
        check(&sample, 60.0, 50.0);
        sample.network.bytes_in = 80;
        check(&sample, 80.0, 20.0);
        sample.cpu_ns = 7_200;
        check(&sample, 90.0, 12.5);
    }
}
