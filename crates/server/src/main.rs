//! The binary `pelton`.
#![forbid(unsafe_code)]

use std::process::ExitCode;

/// The engine frees many small blocks on a thread other than the one that allocated them.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    pelton_server::run()
}
