//! Runs the job queue's binary.
#![expect(
    clippy::disallowed_methods,
    reason = "a thread reads the program's output"
)]

mod commands;
mod harness;
mod kills;
