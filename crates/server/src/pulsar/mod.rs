//! The server: real clients of Apache Pulsar on the shards that own their topics.
//!
//! Each shard listens on a port of its own, and its connections live on its thread (`host.rs`): a
//! frame is read, its entry published, dispatched and written in one turn, with no thread in between.
//! LOOKUP names the port of a topic's owner. Read `connection.rs` first, then `produce.rs` and
//! `consume.rs`.

pub(crate) mod acks;
pub(crate) mod connection;
pub(crate) mod consume;
pub(crate) mod consumer;
pub(crate) mod demand;
pub(crate) mod entry_format;
pub(crate) mod host;
pub(crate) mod leave;
pub(crate) mod login;
pub(crate) mod lookup;
pub(crate) mod meter;
pub(crate) mod opening;
pub(crate) mod outbox;
pub(crate) mod produce;
pub(crate) mod producer;
pub(crate) mod socket;
pub(crate) mod waiting;
pub(crate) mod wake;
