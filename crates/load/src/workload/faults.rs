//! Faults that a run injects on a schedule.

use std::time::Duration;

use pelton_sys::nanos;

use crate::parse;
use crate::units;

const DEFAULT_LENGTH: Duration = Duration::from_secs(1);

/// The effect of a [`Fault`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// A consumer or a pool stays attached and processes nothing.
    Stall,
    /// A consumer closes without acking what it holds, and attaches again at the end.
    Drop,
    /// A topic or partition moves to another shard, or is unloaded by a server.
    Move,
}

impl FaultKind {
    const ALL: [FaultKind; 3] = [FaultKind::Stall, FaultKind::Drop, FaultKind::Move];

    pub(crate) fn name(self) -> &'static str {
        match self {
            FaultKind::Stall => "stall",
            FaultKind::Drop => "drop",
            FaultKind::Move => "move",
        }
    }
}

/// A fault, written as `KIND[:INDEX]@START[+LENGTH]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    pub(crate) kind: FaultKind,
    /// The consumer or the pool, or the partition to move.
    pub(crate) index: usize,
    /// The start, counted from the end of the warm-up.
    pub(crate) at_ns: u64,
    /// 0 for a move.
    pub(crate) for_ns: u64,
}

impl Fault {
    pub(crate) fn ends_ns(&self) -> u64 {
        self.at_ns.saturating_add(self.for_ns)
    }

    /// Describes it for a workload that has pools, or else consumers.
    pub(crate) fn describe(&self, has_pools: bool) -> String {
        let (name, index) = (self.kind.name(), self.index);
        let [at, length] = [self.at_ns, self.for_ns].map(units::duration);
        match self.kind {
            FaultKind::Move => format!("{name} topic or partition {index} at {at}"),
            _ if has_pools => format!("{name} pool {index} at {at} for {length}"),
            _ => format!("{name} consumer {index} at {at} for {length}"),
        }
    }
}

impl std::str::FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Fault, String> {
        let invalid = || {
            "expected stall@START+LENGTH, drop@START+LENGTH or move@START, e.g. stall@2s+500ms"
                .to_owned()
        };
        let (what, when) = text.trim().split_once('@').ok_or_else(invalid)?;
        let (name, index) = what.split_once(':').unwrap_or((what, "0"));
        let kind = FaultKind::ALL
            .into_iter()
            .find(|kind| kind.name().eq_ignore_ascii_case(name));
        let kind = kind.ok_or_else(invalid)?;
        let (start, length) = match (when.split_once('+'), kind) {
            (Some(_), FaultKind::Move) => return Err(invalid()),
            (None, FaultKind::Move) => (when, Duration::ZERO),
            (Some((start, length)), _) => (start, parse::duration(length)?),
            (None, _) => (when, DEFAULT_LENGTH),
        };
        Ok(Fault {
            kind,
            index: parse::count(index)?,
            at_ns: nanos(parse::duration(start)?),
            for_ns: nanos(length),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_have_a_default_index_and_length() {
        for (text, shown) in [
            ("stall@2s+500ms", "stall consumer 0 at 2.00 s for 500 ms"),
            ("drop:3@1.5", "drop consumer 3 at 1.50 s for 1.00 s"),
            ("move:1@4s", "move topic or partition 1 at 4.00 s"),
        ] {
            assert_eq!(text.parse::<Fault>().unwrap().describe(false), shown);
        }
        for text in [
            "",
            "stall",
            "halt@1s",
            "move@1s+1s",
            "drop:x@1s",
            "stall@soon",
        ] {
            assert!(text.parse::<Fault>().is_err(), "{text}");
        }
    }
}
