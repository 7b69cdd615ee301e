//! `pelton completions`: prints a shell's completion script.

use clap::CommandFactory as _;
use clap_complete::Shell;

use crate::args::Args;
use crate::outcome::{CliError, print};

pub(crate) fn run(shell: Shell) -> Result<(), CliError> {
    // Buffered, because the generator panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Args::command(), "pelton", &mut script);
    print(&String::from_utf8_lossy(&script))
}
