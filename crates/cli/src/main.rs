//! The `pelton` binary.
//!
//! Link-time optimization uses this crate's `opt-level` for the whole program. The commands are in
//! a crate of their own so that they can have a lower one, which shortens the build.
#![forbid(unsafe_code)]

use std::process::ExitCode;

/// The engine frees many small blocks on a thread other than the one that allocated them.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    pelton_commands::main()
}
