//! Output and errors of commands.

use std::{
    fmt,
    io::{self, Write as _},
    process::ExitCode,
};

use pelton_client::ClientError;
use pelton_load::LoadError;
use pelton_load::render::style::{BOLD_RED, PLAIN};
use pelton_load::text::{is_unprintable, printable, without_secrets};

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

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> CliError {
        let remedy = match &error {
            ClientError::Connection { url, why } if !why.contains("; ") => {
                match url.starts_with("http") {
                    true => "; set --url to the http:// address that `pelton serve` prints",
                    false => "; check that the server is running at that address",
                }
            }
            _ => "",
        };
        CliError::Failed(format!("{error}{remedy}"))
    }
}

impl From<LoadError> for CliError {
    fn from(error: LoadError) -> CliError {
        match error {
            LoadError::Server(ClientError::Connection { url, why }) if !why.contains("; ") => {
                CliError::Failed(format!(
                    "request to {url} failed: {why}; check that the server is running at that address"
                ))
            }
            error if error.is_usage() => CliError::Usage(error.to_string()),
            error => CliError::failed(error),
        }
    }
}

/// Returns a line of JSON that is safe on a terminal. JSON itself escapes only ASCII's controls.
pub(crate) fn json_line(json: impl fmt::Display) -> String {
    let mut line = String::new();
    for c in json.to_string().trim_end().chars() {
        match is_unprintable(c) && !c.is_ascii_whitespace() {
            true => line += &format!("\\u{:04x}", u32::from(c)),
            false => line.push(c),
        }
    }
    line + "\n"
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
    let line = without_secrets(line);
    let _ = writeln!(out, "{BOLD_RED}pelton:{PLAIN} {}", printable(&line));
    ExitCode::from(code)
}

/// Like [`clap::Error::exit`], but hides credentials in the arguments that the error quotes.
pub(crate) fn exit_with(error: &clap::Error) -> ! {
    let text = error.to_string();
    let hidden = without_secrets(&text);
    if !error.use_stderr() || hidden == text {
        error.exit();
    }
    let _ = writeln!(io::stderr(), "{}", hidden.trim_end());
    std::process::exit(error.exit_code())
}

/// Prints a remark to standard error.
pub(crate) fn warn(line: &str) {
    let _ = writeln!(io::stderr(), "pelton: {}", printable(line));
}
