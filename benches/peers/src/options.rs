//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Parser, ValueEnum};

const NOT_FOR_SCENES: [&str; 3] = ["peers", "duration", "out"];

/// Compares Pelton with other channels and servers, on an idle and on a busy host.
#[derive(Debug, Parser)]
#[command(override_usage = "run.sh [OPTIONS]")]
#[command(group = ArgGroup::new("for_tail").multiple(true).requires("tail")
    .conflicts_with("scenes").conflicts_with_all(NOT_FOR_SCENES))]
pub struct Options {
    /// Peers to run, separated by commas (default: all)
    #[arg(long, value_enum, value_delimiter = ',')]
    peers: Vec<Name>,

    /// Measured seconds for each peer, once idle and once busy
    #[arg(long, value_name = "S", default_value = "6", value_parser = seconds)]
    pub duration: Duration,

    /// Existing directory on the disk to measure (default: $PEERS_HOME, or target/peers)
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,

    /// Directory for peers.md and peers.svg (default: results in $PEERS_HOME, or in target/peers)
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,

    /// The server's binary (default: a release build of this checkout)
    #[arg(long, value_name = "FILE", env = "PELTON")]
    pub pelton: Option<PathBuf>,

    /// Compares default options and calls with a channel, in Cargo's default release profile.
    /// A name selects a group (plain) or one scene (plain.stream), or is a prefix (default: all)
    #[arg(long, value_name = "NAME", num_args = 0.., group = "in_rounds", conflicts_with_all = NOT_FOR_SCENES)]
    pub scenes: Option<Vec<String>>,

    /// Measures latency up to p99.99 beside Aeron and Chronicle Queue. A name is a row (mapped+prepared+scrape)
    /// or a group: targets, rust (the same without Java), disturbed, settings or top (default: targets disturbed)
    #[arg(long, value_name = "NAME", num_args = 0.., group = "in_rounds", conflicts_with_all = NOT_FOR_SCENES)]
    #[arg(conflicts_with = "pelton_only")]
    pub tail: Option<Vec<String>>,

    /// Seconds for which --tail times the latency of a row, after a warm-up
    #[arg(long, value_name = "S", default_value = "10", value_parser = seconds, group = "for_tail")]
    pub seconds: Duration,

    /// Seconds of each stream of --tail
    #[arg(long, value_name = "S", default_value = "1", value_parser = seconds, group = "for_tail")]
    pub stream_seconds: Duration,

    /// Shows what held the slowest messages of --tail
    #[arg(long, group = "for_tail")]
    pub trace: bool,

    /// Rounds of each row (default: 5 with --scenes, 3 with --tail)
    #[arg(long, value_name = "N", requires = "in_rounds", conflicts_with_all = NOT_FOR_SCENES)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub rounds: Option<u32>,

    /// Runs only Pelton's side of each scene, for profiling
    #[arg(long, requires = "scenes", conflicts_with_all = NOT_FOR_SCENES)]
    pub pelton_only: bool,

    /// Installs and builds, but measures nothing
    #[arg(long)]
    pub install_only: bool,

    /// The directory in which run.sh has installed the servers.
    #[arg(long, hide = true)]
    pub home: PathBuf,

    /// Prints the selected peers, for run.sh to install.
    #[arg(long, hide = true)]
    pub list: bool,
}

/// The peers, in the order of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Name {
    Crossbeam,
    Tokio,
    Disruptor,
    PeltonHandler,
    PeltonConsumer,
    Raw,
    Redis,
    Nats,
    Pulsar,
    Pelton,
}

impl Name {
    pub fn is_durable(self) -> bool {
        matches!(
            self,
            Name::Raw | Name::Redis | Name::Nats | Name::Pulsar | Name::Pelton
        )
    }
}

impl Options {
    pub fn selected(&self) -> Vec<Name> {
        let all = Name::value_variants().iter().copied();
        all.filter(|name| self.peers.is_empty() || self.peers.contains(name))
            .collect()
    }
}

fn seconds(text: &str) -> Result<Duration, String> {
    match text.parse() {
        Ok(seconds @ 0.1..=600.0) => Ok(Duration::from_secs_f64(seconds)),
        _ => Err("expected a number from 0.1 to 600".into()),
    }
}
