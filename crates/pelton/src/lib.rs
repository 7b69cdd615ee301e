//! An embeddable message dispatch engine.
//!
//! Pelton stores messages in topics, on disk or in memory, and delivers them to consumers and workers.
//! It runs inside your process, and needs neither a server nor an async runtime.
//!
//! ```
//! use std::time::Duration;
//! use pelton::{Engine, Message, Stop, workers::JobError};
//!
//! fn main() -> pelton::Result<()> {
//!     // Open. `Engine::builder("data")` stores the topics on disk.
//!     let engine = Engine::in_memory().open()?;
//!     let orders = engine.topic("orders").open()?;
//!     let mut billing = orders.subscribe("billing").open()?;
//!     let mail = orders.workers("mail").concurrency(4).open()?;
//!
//!     // Send, from any thread or task. `store` returns once the message is stored.
//!     let sender = orders.sender().open()?;
//!     sender.store(Message::new("order 1").key("ann"))?;
//!
//!     // Receive. Each subscription gets every message, until it acks it.
//!     let message = billing.recv_message()?;
//!     assert_eq!(message.payload(), b"order 1");
//!     message.ack();
//!
//!     // Run workers until the stop. A job that fails is retried, and then becomes a dead letter.
//!     let stop = Stop::new();
//!     mail.run(stop.clone(), move |job| -> Result<(), JobError> {
//!         println!("mailing {}", str::from_utf8(job.payload())?);
//!         stop.stop();
//!         Ok(())
//!     })?;
//!
//!     // Stop. This stores what is still queued.
//!     assert!(engine.shutdown(Duration::from_secs(5)).stored);
//!     Ok(())
//! }
//! ```
//!
//! | To | See |
//! |---|---|
//! | call all of this from async code | [`threading`](threading#blocking-and-async-calls) |
//! | spread a topic over several threads | [`TopicBuilder::open_partitioned`] |
//! | set retention, rates, quotas and dead letters | [`policy`] |
//! | send batches, replay a topic, or forward exactly once | [`producers`], [`Reader`], [`pipeline`] |
//! | monitor, or find out why a consumer is idle | [`stats`], [`diagnostics`] |
//!
//! The feature `stream` implements `futures_core::Stream`, `server` serves Pulsar clients, `cluster` runs
//! an active/standby pair, and `usdt` adds probes. The repository has a tutorial and the manual in `docs/`.
#![forbid(unsafe_code)]

mod api;
mod atomic;
mod consumer;
mod context;
mod coop;
mod crowd;
mod eager;
mod engine;
mod ignored;
mod job_sends;
mod link;
mod message;
mod ownership;
mod partitions;
mod pending;
mod port;
mod producer;
mod reply;
mod shards;
mod shed;
mod stop;
mod topic;
mod unsynced;
mod wait;

#[cfg(feature = "cluster")]
pub mod cluster;
pub mod error;
#[cfg(feature = "server")]
pub mod server;
pub mod workers;

pub use api::{
    balancing, consumers, diagnostics, pipeline, policy, producers, simulation, stats, storage,
    threading,
};
pub use consumer::{Consumer, Delivery, Reader, ReaderBuilder, ReceivedMessage, SubscribeBuilder};
pub use engine::{Builder, Engine};
pub use error::any::{Error, Result};
pub use message::Message;
pub use pending::Pending;
pub use producer::{Receipt, Sender, SenderBuilder};
pub use stop::Stop;
pub use topic::{Topic, TopicBuilder};

#[doc(inline)]
pub use pelton_shard::ShutdownReport;
#[doc(inline)]
pub use pelton_shard::broker::storage::{Durability, Position};
#[doc(inline)]
pub use pelton_shard::broker::{InitialPosition, Policy, SeekTo, SubscriptionKind};
#[doc(inline)]
pub use pelton_shard::port::Verdict;

#[doc(inline)]
pub use pelton_shard::{inspect, repair};

// The examples import these from the root. Each is documented in its module.
#[doc(no_inline)]
pub use {
    consumers::{Cancellation, SharedConsumer},
    diagnostics::Activity,
    error::{RecvError, ReplyError},
    pipeline::{HandlerDelivery, HandlerGuard},
    policy::DeadLetter,
    producers::{PendingReply, Producer},
    stats::PROMETHEUS_CONTENT_TYPE,
    threading::Driver,
};

// The public modules group items by job, and the private ones by implementation. The crate's own code
// and its links name a public item from here, so that they do not depend on the first grouping.
use {
    balancing::*, consumers::*, diagnostics::*, error::*, pipeline::*, policy::*, producers::*,
    stats::*, storage::*, threading::*,
};
// Only links use these.
#[cfg(doc)]
use {pipeline::Stage, simulation::*};
