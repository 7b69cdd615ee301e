//! Servers that sync each 256 B message to disk before its receipt, and the disk without a server.

mod client;
mod launch;
mod nats;
mod process;
mod pulsar;
mod raw;
mod redis;
mod server;
mod socket;

pub use launch::{nats, pelton, pulsar, redis};
pub use raw::Raw;
