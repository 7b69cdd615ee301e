//! Compiles the Rust blocks of the README and the manual. Only those of [`recipes`] also run.
//!
//! `tests/tidy/manual.rs` copies the blocks to `blocks.rs`, and fails if that copy is out of date.
//! A block is a fragment of a program, so this file declares the variables and functions that the
//! blocks take for granted. If a new block needs another, add it here.
//!
//! Some blocks need the features `server` and `cluster`, which `cargo test --workspace` turns on.
#![cfg(all(feature = "server", feature = "cluster"))]
#![allow(
    unused,
    reason = "the blocks are never called, and leave results to the reader"
)]

use std::error::Error;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use mio::{Events, Interest, Poll, Token, unix::SourceFd};
use pelton::consumers::*;
use pelton::error::*;
use pelton::pipeline::*;
use pelton::policy::*;
use pelton::producers::*;
use pelton::threading::*;
use pelton::*;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use crate::recipes::{Board, State};

mod recipes;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// Stands for a value that the reader's program has.
fn given<T>() -> T {
    unreachable!("the blocks are only compiled")
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
struct Order {
    id: u64,
    cents: u64,
}

async fn deliver(mail: &[u8]) -> Outcome {
    given()
}

const ENGINE: Token = Token(0);

async fn blocks() -> Outcome {
    let (engine, dir, topic): (Engine, &Path, Topic) = given();
    let (sender, mut producer, mut consumer): (Sender, Producer, Consumer) = given();
    let (mut driver, mut poll, mut ready): (Driver, Poll, Events) = given();
    let [orders, checked, priced, prices]: [Topic; 4] = given();
    let [transfers, debits, credits]: [Topic; 3] = given();
    let [jobs, dead, quotes, events, hooks]: [Topic; 5] = given();
    let (order, ordered_at_ms): (Order, u64) = given();
    let (mut board, state, last): (Board, State, Option<Position>) = given();
    let (payload, id): (&[u8], &[u8]) = given();
    let earlier = engine.metrics()?.merged();
    let stop = Stop::new();
    let sigterm = async {};

    let encode: fn(&Order, &mut [u8]) -> usize = given();
    let process: fn(ReceivedMessage) = given();
    let bill: fn(&[u8]) -> Outcome = given();
    let run = bill;
    let post: fn(&[u8]) -> (u16, Duration) = given();
    let show: fn(&[u8], &str) = given();
    let price: fn(&[u8]) -> Vec<u8> = given();
    let price_of = price;
    let is_safe: fn(&[u8]) -> bool = given();
    let [route, archive]: [fn(&[u8]); 2] = given();
    let take_orders: fn(&Sender, &Stop) = given();
    let load_snapshot = given::<Outcome<(State, Option<Position>)>>;
    let save_snapshot: fn(&State, Position) -> Outcome = given();

    include!("blocks.rs");
    Ok(())
}
