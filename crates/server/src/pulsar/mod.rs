//! The server: real clients of Apache Pulsar on the shards that own their topics.
//!
//! Each shard listens on a port of its own, and its connections live on its thread (`host.rs`): a
//! frame is read, its entry published, dispatched and written in one turn, with no thread in between.
//! LOOKUP names the port of a topic's owner. Read `connection.rs` first, then `produce.rs` and
//! `consume.rs`.

mod acks;
mod connection;
mod consume;
mod consumer;
mod context;
mod demand;
pub(crate) mod entry_format;
mod host;
mod leave;
mod login;
mod lookup;
mod meter;
mod opening;
mod outbox;
mod produce;
mod producer;
mod socket;
mod topic;
mod waiting;
mod wake;

pub(crate) use host::Host;

use std::io;
use std::sync::Arc;

use pelton_shard::net::TcpListener;
use pelton_shard::{Control, MakeResident, PushError, Resident, reply};

use crate::state::Shared;

/// Puts listeners on their shard's thread.
pub(crate) fn start(
    shared: &Arc<Shared>,
    shard: u32,
    listeners: Vec<TcpListener>,
) -> io::Result<()> {
    let (to, made) = reply();
    let own = Arc::clone(shared);
    let make = MakeResident::new(move |sockets| {
        let host = Host::new(own, shard, listeners, sockets)?;
        Ok(Box::new(host) as Box<dyn Resident>)
    });
    let control = Control::Settle { make, reply: to };
    let handle = &shared.handles[shard as usize];
    if let Err(PushError::Full(control)) = handle.control(control) {
        let _stopped = handle.keep_control(control);
    }
    made.wait().map_err(io::Error::other)?
}
