//! Engines in a world made from a seed, for tests of what is built on them.

use std::fmt;
use std::time::Duration;

use pelton_shard::{Fault, World, nanos};

use super::{Driver, Engine};
use crate::OpenError;

/// Bytes of a segment: small, so that a short run fills some.
const SEGMENT_BYTES: u64 = 1 << 20;

/// A world made from a seed, in which a real engine runs on the calling thread: [`Engine::simulated`].
///
/// Its clock stands still while there is something to do and then jumps to what happens next, so an
/// hour takes no time. Its disk takes a while for everything, ends what is in flight in any order, and
/// fails reads that the engine has to try again; more goes wrong when it is told to. The same seed and
/// the same calls give the same run, to the nanosecond, as long as no other thread takes part and the
/// caller's own choices come from the seed too ([`Simulation::below`]).
///
/// The world outlives the engine: after [`Simulation::kill`] or [`Simulation::cut_power`] the next
/// [`Simulation::open`] finds what a real disk would have kept.
pub struct Simulation {
    world: World,
}

impl Engine {
    /// A world made from `seed`, with nothing in it yet. See `examples/simulated.rs`.
    #[must_use]
    pub fn simulated(seed: u64) -> Simulation {
        let world = World::new(seed);
        Simulation { world }
    }
}

impl Simulation {
    /// Opens an engine of one shard, with durable topics, on what is on the disk; the calling thread drives it.
    ///
    /// # Errors
    /// [`OpenError`]: the disk holds what no crash leaves, which is a fault of the engine.
    pub fn open(&self) -> Result<(Engine, Driver), OpenError> {
        self.open_with_shards(1)
    }

    /// The same with several shards, each on a disk of its own. They take turns in an order that follows
    /// from the seed, and now and then one falls behind. The balancer is a thread, and no part of the world.
    ///
    /// # Errors
    /// As [`Simulation::open`], and if there are fewer shards than before.
    pub fn open_with_shards(&self, shards: usize) -> Result<(Engine, Driver), OpenError> {
        let builder = Engine::in_memory().segment_bytes(SEGMENT_BYTES);
        builder.shards(shards).open_simulated(&self.world)
    }

    /// A number below `n`, which is not 0, from the same seed: for choices of the caller's own.
    #[must_use]
    pub fn below(&self, n: u64) -> u64 {
        self.world.below(n)
    }

    /// Something goes wrong on the disk, at the next chance for it.
    pub fn fault(&self, fault: Fault) {
        self.fault_of(0, fault);
    }

    /// The same on the disk of any shard.
    ///
    /// # Panics
    /// No engine of this world had that shard.
    pub fn fault_of(&self, shard: usize, fault: Fault) {
        self.world.fault(shard, fault);
    }

    /// The next write of metadata by a shard fails.
    ///
    /// # Panics
    /// No engine can have that shard.
    pub fn metadata_fault_of(&self, shard: usize) {
        self.world.metadata_fault(shard);
    }

    /// One of several shards takes no turn for so long from now, as if it had no CPU.
    ///
    /// # Panics
    /// No engine of this world had that shard.
    pub fn stall(&self, shard: usize, time: Duration) {
        self.world.stall(shard, nanos(time));
    }

    /// The process dies: what the engine wrote is there, what it had in memory is not. Its handles say
    /// that they are closed.
    pub fn kill(&self, driver: Driver) {
        self.crash(driver, false);
    }

    /// The machine dies: of what was not synced any part is left.
    pub fn cut_power(&self, driver: Driver) {
        self.crash(driver, true);
    }

    fn crash(&self, mut driver: Driver, power: bool) {
        self.world.crash(power);
        driver.abort();
    }
}

impl fmt::Debug for Simulation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.world.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ack_that_nobody_flushes_is_stored_after_the_delay_that_was_set() {
        for (delay_ms, backlog) in [(100, 0), (60_000, 1)] {
            let simulation = Engine::simulated(1);
            let builder = Engine::in_memory().segment_bytes(SEGMENT_BYTES).shards(1);
            let builder = builder.ack_flush_max_delay(Duration::from_millis(delay_ms));
            let (engine, mut driver) = builder.open_simulated(&simulation.world).unwrap();
            let topic = driver.run_until(engine.topic("t").begin()).unwrap();
            let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
            let mut producer = driver.run_until(topic.producer().begin()).unwrap();
            producer.send("x").unwrap();
            driver.run_for(Duration::from_secs(1));
            driver.run_until(consumer.recv_async()).unwrap().ack();
            driver.run_for(Duration::from_secs(1));
            simulation.kill(driver);
            let (engine, mut driver) = simulation.open().unwrap();
            let stats = driver.run_until(engine.begin_stats()).unwrap();
            assert_eq!(
                stats.subscription("t", "s").unwrap().backlog_entries,
                backlog
            );
        }
    }
}
