//! Measurements of the host that benchmark results are compared with.

pub(crate) mod commit;
#[cfg(feature = "scenarios")]
pub(crate) mod echo;
pub(crate) mod limits;
pub(crate) mod neighbours;
pub(crate) mod server_cpu;

/// Outlasts the spin of a shard that has just been busy. A baseline's thread that started meanwhile
/// could be placed on the client's CPU, and would flatter the engine.
#[expect(clippy::disallowed_methods, reason = "a parked shard signals nothing")]
pub(crate) fn let_shards_park() {
    std::thread::sleep(std::time::Duration::from_millis(2));
}
