//! The values of `--shards`, `--cpus` and `--idle`.

use std::path::Path;

use clap::ValueEnum;
use pelton::threading::SHARDS_MAX;
use pelton_shard::{auto_shards, format_cpu_list, parse_cpu_list};
use serde::{Serialize, Serializer};

/// A number of shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shards {
    Auto,
    Exactly(usize),
}

impl Shards {
    pub(crate) fn parse(text: &str) -> Result<Shards, String> {
        match text.parse() {
            Ok(shards) if (1..=SHARDS_MAX).contains(&shards) => Ok(Shards::Exactly(shards)),
            _ if text.eq_ignore_ascii_case("auto") => Ok(Shards::Auto),
            _ => Err(format!(
                "expected an integer from 1 to {SHARDS_MAX}, or auto"
            )),
        }
    }

    /// Returns the number for an engine on `cpus` with its data in `dir`.
    pub(crate) fn count(self, cpus: Option<&Cpus>, dir: Option<&Path>) -> usize {
        match self {
            Shards::Auto => auto_shards(cpus.map(|cpus| &*cpus.0), dir),
            Shards::Exactly(shards) => shards,
        }
    }
}

impl Serialize for Shards {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Shards::Auto => "auto".serialize(serializer),
            Shards::Exactly(shards) => shards.serialize(serializer),
        }
    }
}

/// A list of CPUs, in the order in which shards take them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cpus(pub(crate) Vec<usize>);

impl Cpus {
    pub(crate) fn parse(text: &str) -> Result<Cpus, String> {
        parse_cpu_list(text).map(Cpus)
    }
}

impl Serialize for Cpus {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        format_cpu_list(self.0.iter().copied()).serialize(serializer)
    }
}

/// How a shard waits for work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Idle {
    /// Sleeps at once
    Park,
    /// Spins briefly while work arrives often, then sleeps
    Adaptive,
    /// Never sleeps; needs a CPU per shard
    Busy,
}

impl From<Idle> for pelton::threading::Idle {
    fn from(idle: Idle) -> pelton::threading::Idle {
        match idle {
            Idle::Park => pelton::threading::Idle::Park,
            Idle::Adaptive => pelton::threading::Idle::default(),
            Idle::Busy => pelton::threading::Idle::Busy,
        }
    }
}
