//! Access to NATS JetStream: connections, key-value buckets, leader elections and the ballast.

pub(super) mod ballast;
pub(super) mod bucket;
mod elections;
pub(super) mod nats;
mod security;
pub(super) mod servers;
