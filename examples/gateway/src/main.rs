//! An order gateway: TCP clients and three exactly-once stages in one mio loop.
//!
//! It needs no shutdown, because it can be killed at any time. `examples/gateway/README.md` has the protocol.
//!
//! Usage: `order-gateway [DIR [PORT [SEGMENT_BYTES]]]`
#![forbid(unsafe_code)]

mod connection;
mod order;
mod pipeline;
mod session;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::process::ExitCode;

use mio::net::TcpListener;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Registry, Token};
use pelton::Engine;

use crate::connection::Connection;
use crate::pipeline::Pipeline;

type Result<T, E = Box<dyn std::error::Error>> = std::result::Result<T, E>;

// The token of a connection is its descriptor.
const ENGINE: Token = Token(usize::MAX);
const LISTENER: Token = Token(usize::MAX - 1);

fn main() -> ExitCode {
    let Err(error) = run();
    eprintln!("order-gateway: {error}");
    ExitCode::FAILURE
}

fn run() -> Result<std::convert::Infallible> {
    let argument = |n, default: &str| std::env::args().nth(n).unwrap_or(default.into());
    let port: u16 = argument(2, "7000")
        .parse()
        .or(Err("PORT must be from 0 to 65535"))?;
    let mut builder = Engine::builder(argument(1, "gateway.data"));
    if let Some(bytes) = std::env::args().nth(3) {
        builder = builder.segment_bytes(bytes.parse().or(Err("SEGMENT_BYTES must be a number"))?);
    }
    let (engine, mut driver) = builder.open_driven()?;
    let pipeline = driver.run_until(Pipeline::open(&engine))?;

    let mut listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port).into())
        .map_err(|error| format!("cannot listen on port {port}: {error}"))?;
    let mut poll = Poll::new()?;
    let registry = poll.registry();
    registry.register(
        &mut SourceFd(&driver.as_raw_fd()),
        ENGINE,
        Interest::READABLE,
    )?;
    registry.register(&mut listener, LISTENER, Interest::READABLE)?;
    println!("listening on {}", listener.local_addr()?);

    let mut connections = BTreeMap::<Token, Connection>::new();
    let mut events = Events::with_capacity(256);
    loop {
        match poll.poll(&mut events, None) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            result => result?,
        }
        for event in &events {
            if let Some(connection) = connections.get_mut(&event.token()) {
                connection.wake();
            } else if event.token() == LISTENER
                && let Err(error) = accept(&listener, poll.registry(), &mut connections)
            {
                eprintln!("cannot accept a client: {error}");
            }
        }

        // Work that remains raises another event, and so do the requests that are sent below.
        driver.run_once();
        pipeline.check()?;
        // A socket error ends only its connection. The orders that were sent still take effect.
        connections.retain(|_, connection| connection.advance(&pipeline.orders).unwrap_or(false));
    }
}

fn accept(
    listener: &TcpListener,
    registry: &Registry,
    connections: &mut BTreeMap<Token, Connection>,
) -> io::Result<()> {
    loop {
        let (mut socket, _) = match listener.accept() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            result => result?,
        };
        let token = Token(socket.as_raw_fd() as usize);
        socket.set_nodelay(true)?;
        registry.register(&mut socket, token, Interest::READABLE | Interest::WRITABLE)?;
        connections.insert(token, Connection::new(socket));
    }
}
