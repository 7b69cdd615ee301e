//! The pinned thread: joins the pure core (`pelton-broker`) to the kernel (`pelton-sys`).
//!
//! A shard is one thread that owns topics, their log, and everything attached to them. This crate has
//! its turn loop, the two-lane inbox it takes from, the mesh to other shards, what it does when idle,
//! and its orderly end. What it does not know: how messages are framed, and every rule of dispatch.
//!
//! Read `turn.rs` first. Handles on other threads talk to a shard through [`port`] alone.
//!
//! | file | has |
//! |---|---|
//! | `turn.rs` | the duty cycle: the whole machine on one page |
//! | `port.rs`, `port/` | what handles on other threads push into and are answered by |
//! | `inbox.rs`, `watched.rs`, `producers.rs`, `producer_port.rs` | every source as two lanes; rings of producers, receipts owed to them |
//! | `effects.rs`, `consumers.rs`, `disk.rs`, `requests.rs` | what the core asks for, carried out |
//! | `resident.rs` | what else lives on the thread: the connections of a server |
//! | `mesh.rs`, `routes.rs` | ring pair per ordered pair of shards, forwards of handlers; who owns a topic |
//! | `moves.rs`, `copying.rs`, `parcel.rs`, `follow.rs`, `places.rs`, `slots.rs` | topics that move to another shard while they are in use |
//! | `idle.rs`, `watch.rs`, `levels.rs`, `load.rs` | spin, look again, park; busy time, long turns; lanes that stand still; load by topic |
//! | `spawn.rs`, `plan.rs`, `start.rs`, `runtime.rs`, `driver.rs`, `stop.rs`, `error.rs` | open, recover, run, stop; why an open failed |
//! | `health.rs` | failure counts and health, readable from any thread |
//! | `simulated.rs` | clock, disk and metadata of an engine whose world is made from a seed |
//! | `balancer.rs` | asks shards for their load, plans which topics should live elsewhere |
//! | `inspect.rs`, `limits.rs` | a directory read-only; what this machine can do at best |
#![forbid(unsafe_code)]

mod turn;

#[path = "endpoint/consumers.rs"]
mod consumers;
#[path = "migration/copy.rs"]
mod copying;
#[path = "backend/local.rs"]
mod disk;
#[path = "turn/effects.rs"]
mod effects;
#[path = "turn/control.rs"]
mod explain;
#[path = "migration/mod.rs"]
mod follow;
#[path = "event_loop/inbox.rs"]
mod inbox;
#[path = "mesh/mod.rs"]
mod mesh;
#[path = "migration/outgoing.rs"]
mod moves;
#[path = "migration/transfer.rs"]
mod parcel;
#[path = "migration/locations.rs"]
mod places;
#[path = "endpoint/producer_port.rs"]
mod producer_port;
#[path = "endpoint/producers.rs"]
mod producers;
#[path = "event_loop/requests.rs"]
mod requests;
#[path = "port/frontend.rs"]
mod resident;
#[path = "placement/routes.rs"]
mod routes;
#[path = "endpoint/slots.rs"]
mod slots;
#[path = "endpoint/polled.rs"]
mod watched;

#[path = "port/health.rs"]
mod health;
#[path = "event_loop/idle.rs"]
mod idle;
#[path = "observe/stalls.rs"]
mod levels;
#[path = "placement/load.rs"]
mod load;
#[path = "observe/turn_stats.rs"]
mod watch;

#[path = "placement/balancer.rs"]
mod balancer;
#[path = "lifecycle/driver.rs"]
mod driver;
mod error;
#[path = "lifecycle/plan.rs"]
mod plan;
#[path = "backend/high_water.rs"]
mod reached;
#[path = "lifecycle/runtime.rs"]
mod runtime;
#[path = "backend/simulated.rs"]
mod simulated;
#[path = "lifecycle/spawn.rs"]
mod spawn;
#[path = "lifecycle/start.rs"]
mod start;
#[path = "event_loop/shutdown.rs"]
mod stop;

pub mod inspect;
pub mod limits;
pub mod port;

#[cfg(test)]
mod tests;

pub use balancer::{Balancer, HotSpot, Outlook, Rounds, TopicMove, TopicMoved};
pub use driver::Driver;
pub use error::OpenError;
pub use health::{FailureKind, ShardHealth, Unhealthy};
pub use idle::Idle;
pub use inbox::LaneLevels;
pub use load::{ShardLoad, unit_of};
pub use plan::SERVER_FILE;
pub use port::*;
pub use resident::{MakeResident, Resident};
pub use routes::{Owners, Router};
pub use runtime::{Runtime, ShutdownReport};
pub use simulated::World;
pub use spawn::{EngineOptions, SHARDS_MAX, open, open_driven, open_simulated};
pub use stop::ShardReport;
pub use turn::Work;
pub use watch::{LONG_TURN_NS, LongTurn, TurnWork};

// What handles need of the crates below, so that the facade needs no arrow to them.
pub use pelton_balance as balance;
pub use pelton_broker as broker;
pub use pelton_fakes::Fault;
pub use pelton_metrics as metrics;
pub use pelton_sys::{
    Clock, DescriptorBudget, DiskChoice, DiskReport, Fact, HostReport, Kv, KvWrite, ManualClock,
    Verdict as FactVerdict, host_report, log, logging, nanos, raise_open_files, spawn_named,
};

/// Sockets of a resident.
pub mod net {
    pub use pelton_sys::{Ready, Sockets, TcpListener, TcpStream};
}

/// The rings that handles and shards share.
pub mod rings {
    pub use pelton_rings::{Full, Receiver, Sender, SlotReceiver, SlotSender, slots, spsc};
}
