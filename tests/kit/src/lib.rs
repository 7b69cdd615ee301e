//! Support for tests that talk to a server over sockets.
//!
//! The kit does not use `pelton-client`, so that a fault there cannot hide one in the server, and
//! so that tests can send what no real client would. Its functions panic on unexpected errors.
#![forbid(unsafe_code)]
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "tests talk to a process of their own, and wait for it"
)]

mod client;
mod frames;
mod http;
mod polling;
mod server;
mod wait;

pub use client::{Client, raw_send_frame, send_frame, send_frame_with};
pub use http::{Request, Response};
pub use nix::sys::signal::Signal;
pub use polling::{PollingClient, State};
pub use server::{Refusal, Server, binary, refused_start, send_signal, serve, status_kib};
pub use wait::{TIMEOUT, wait_for, wait_until, wait_within};
