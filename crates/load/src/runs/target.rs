//! A server under test.

use crate::baseline::neighbours::Neighbours;
use crate::baseline::server_cpu::ServerCpu;
use crate::bench::{Bench, part_from};
use crate::client::remote::Remote;
use crate::error::LoadError;
use crate::report::Part;
use crate::scenario::{Options, durability_name};

/// CPU counters at the start of a round.
pub(super) struct Others {
    neighbours: Neighbours,
    server_ns: Option<u64>,
    since_ns: u64,
}

/// A client and the server's CPU counter.
pub(super) struct Target {
    pub(super) remote: Remote,
    cpu: Option<ServerCpu>,
    /// The server's CPU time at the start of the measurement.
    cpu_ns: Option<u64>,
}

impl Target {
    pub(super) fn open(
        bench: &Bench<'_>,
        server: &str,
        options: &Options,
    ) -> Result<Target, LoadError> {
        let topic = format!(
            "persistent://public/default/bench-{}",
            bench.clock.wall_ms()
        );
        let shape = (options.message_bytes(), options.batch());
        let remote = Remote::open(server, &topic, shape, bench.stop())?;
        let cpu = remote.peer().and_then(ServerCpu::of);
        let cpu_ns = None;
        Ok(Target {
            remote,
            cpu,
            cpu_ns,
        })
    }

    /// Starts a new measurement.
    pub(super) fn reset(&mut self) {
        self.remote.reset();
        self.cpu_ns = self.used_ns();
    }

    fn used_ns(&self) -> Option<u64> {
        self.cpu.as_ref()?.ns()
    }

    /// Returns the server's CPU time since an earlier [`Target::used_ns`].
    fn used_since_ns(&self, before_ns: Option<u64>) -> Option<u64> {
        Some(self.used_ns()?.saturating_sub(before_ns?))
    }

    /// Starts measuring the CPU share of processes other than this one and the server.
    pub(super) fn neighbours(&self) -> Others {
        Others {
            neighbours: Neighbours::now(),
            server_ns: self.used_ns(),
            since_ns: self.remote.now_ns(),
        }
    }

    /// Returns the share of all CPUs that those processes used since [`Target::neighbours`].
    pub(super) fn others_share(&self, others: &Others) -> f64 {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from) as f64;
        let used_ns = self.used_since_ns(others.server_ns).unwrap_or(0);
        let server = used_ns as f64 / (self.remote.now_ns() - others.since_ns) as f64 / cpus;
        (others.neighbours.share() - server).max(0.0)
    }

    /// Finishes the run and builds its part, including the server's CPU time.
    pub(super) fn part(
        mut self,
        name: &'static str,
        options: &Options,
        seconds: f64,
    ) -> Result<Part, LoadError> {
        let used_ns = self.used_since_ns(self.cpu_ns);
        self.remote.finish()?;
        let remote = &mut self.remote;
        let messages = remote.recorder.messages;
        let figures = (&mut remote.recorder, &remote.publish_receipt, &remote.lag);
        let durability = durability_name(options.durability());
        let mut part = part_from(name, durability, figures, seconds);
        if let Some(cpu_ns) = used_ns
            && messages > 0
        {
            part.cpu.server_ns_per_message = Some(cpu_ns as f64 / messages as f64);
        }
        part.verdict = self.remote.recorder.verifier.verdict();
        Ok(part)
    }
}
