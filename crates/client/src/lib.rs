//! Clients of a Pulsar-protocol server, for the command line and the load generator.
//!
//! [`Client`] produces and consumes on the calling thread, and [`Admin`] calls the HTTP API. The
//! published Pulsar crates are not used: one needs `protoc` to build, and a load generator has to
//! control when each byte is written.
#![forbid(unsafe_code)]

mod address;
mod admin;
mod client;
mod connection;
mod error;
mod handles;
mod pool;
mod security;

pub use address::Address;
pub use admin::{Admin, Method, path_segment, topic_path};
pub use client::{Client, Event};
pub use error::ClientError;
pub use handles::{ConsumerId, ProducerId, Subscription};
pub use security::{Security, SecurityFiles};
