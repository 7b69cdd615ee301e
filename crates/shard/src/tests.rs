//! Tests of whole shards: real threads, real rings, temporary directories.

mod harness;

mod balance;
mod control;
mod engine;
mod health;
mod idle;
mod inspect;
mod lanes;
mod open;
mod repair;
mod stalls;
mod stop;
