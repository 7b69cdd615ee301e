//! Access to NATS JetStream: connections, key-value buckets, leader elections and reserved space.

pub(super) mod bucket;
mod elections;
pub(super) mod nats;
pub(super) mod reserve;
mod security;
pub(super) mod servers;
