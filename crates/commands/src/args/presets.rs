//! The scenarios of `pelton bench`. Each is a workload file, which flags override.

use pelton_load::Scenario;

/// A scenario as the command line names it.
#[derive(Debug)]
pub(crate) struct Preset {
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
    pub(crate) scenario: Scenario,
    file: &'static str,
    /// The file for a server, if it differs. A network needs larger windows, and a server has its
    /// own durability.
    server_file: Option<&'static str>,
}

impl Preset {
    const fn new(name: &'static str, help: &'static str, file: &'static str) -> Preset {
        Preset {
            name,
            help,
            scenario: Scenario::Run,
            file,
            server_file: None,
        }
    }

    const fn on_server(self, file: &'static str) -> Preset {
        Preset {
            server_file: Some(file),
            ..self
        }
    }

    const fn driven_by(self, scenario: Scenario) -> Preset {
        Preset { scenario, ..self }
    }

    pub(crate) fn file(&self, has_server: bool) -> &'static str {
        (self.server_file.filter(|_| has_server)).unwrap_or(self.file)
    }
}

/// Reads a file of the folder `presets`.
macro_rules! preset {
    ($name:literal) => {
        include_str!(concat!("presets/", $name, ".toml"))
    };
}

const IN_MEMORY: &str = "durability = \"memory\"\nsize = 64\n";

pub(crate) static PRESETS: [Preset; 16] = [
    Preset::new("mix", "10 s overview: the latency and the rate of a memory, a written and a synced topic", preset!("mix")).on_server(preset!("server/mix")),
    Preset::new("rtt", "latency with one message in flight", preset!("rtt")).on_server(preset!("server/rtt")),
    Preset::new("throughput", "single-message entries, at maximum rate", preset!("throughput")).on_server(preset!("server/throughput")),
    Preset::new("batch", "entries of 100 messages, at maximum rate", preset!("batch")).on_server(preset!("server/batch")),
    Preset::new("synced", "durable publish latency, and throughput at 256 B and 4 KiB; with --target, one message in flight at 1,000 msg/s", preset!("synced")).on_server(preset!("server/synced")),
    Preset::new("backlog", "drain a large uncached backlog from disk", preset!("backlog")),
    Preset::new("shared", "one Shared subscription with 100 consumers", preset!("shared")).on_server(preset!("server/shared")),
    Preset::new("fanout", "ten subscriptions on one topic", preset!("fanout")).on_server(preset!("server/fanout")),
    Preset::new("idle-topics", "100,000 idle topics: memory and open time of each", preset!("idle-topics")),
    Preset::new("key-churn", "ordering of 10,000 keys while 16 consumers join and leave", preset!("key-churn")).on_server(preset!("server/key-churn")),
    Preset::new("ack-holes", "drain a backlog and leave 250,000 ack holes", preset!("ack-holes")),
    Preset::new("consumers", "the rate with 10 to 10,000 Shared or KeyShared consumers", preset!("consumers")),
    Preset::new("control", "control request latency while data queues are full", IN_MEMORY).driven_by(Scenario::Control),
    Preset::new("move", "a topic moved 1,000 times between two shards at 70 % load", IN_MEMORY).driven_by(Scenario::Move),
    // The balancer works on a scale of seconds.
    Preset::new("balance", "rebalance 20 unevenly loaded topics that start on one shard", "durability = \"memory\"\nsize = 64\nduration = 60\n").driven_by(Scenario::Balance),
    Preset::new("replay", "replay a JSON Lines or CSV file (--input), paced by its times", "").driven_by(Scenario::Replay),
];
