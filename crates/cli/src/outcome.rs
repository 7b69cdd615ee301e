//! Output and errors of commands.

use std::{
    fmt,
    io::{self, Write as _},
    process::ExitCode,
};

/// The reason for a non-zero exit code.
#[derive(Debug)]
pub(crate) enum CliError {
    /// The failure is already described in the output.
    Reported,
    /// The command failed. One line gives the operation, the cause and a remedy.
    Failed(String),
    /// The arguments are invalid.
    Usage(String),
}

impl CliError {
    pub(crate) fn failed(error: impl fmt::Display) -> CliError {
        CliError::Failed(error.to_string())
    }
}

/// Prints to standard output, stripping colours unless it is a terminal.
pub(crate) fn print(text: &str) -> Result<(), CliError> {
    let mut out = anstream::stdout().lock();
    check_stdout(out.write_all(text.as_bytes()).and_then(|()| out.flush()))
}

/// Checks a write to standard output. A closed pipe, as with `| head`, is not an error.
pub(crate) fn check_stdout(result: io::Result<()>) -> Result<(), CliError> {
    match result {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(CliError::Failed(format!(
            "writing to standard output failed: {error}"
        ))),
        _ => Ok(()),
    }
}

/// Prints an error to standard error and returns the exit code.
pub(crate) fn fail(line: &str, code: u8) -> ExitCode {
    let mut out = anstream::stderr().lock();
    let _ = writeln!(out, "\x1b[1;31mpelton:\x1b[0m {line}");
    ExitCode::from(code)
}
