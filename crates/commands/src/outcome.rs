//! Output and errors of commands.

use std::{
    fmt,
    io::{self, Write as _},
    process::ExitCode,
};

use clap::error::ContextKind;
use pelton_client::ClientError;
use pelton_load::LoadError;
use pelton_load::render::style::{BOLD_RED, PLAIN};
use pelton_load::text::{argument_without_secrets, is_unprintable, printable, without_secrets};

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
    pub(crate) fn into_line(self) -> String {
        match self {
            CliError::Reported => String::new(),
            CliError::Failed(line) | CliError::Usage(line) => line,
        }
    }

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
    let mut text = json.to_string();
    text.truncate(text.trim_end().len());
    // Without an early exit, many bytes are checked at once.
    if (text.bytes()).fold(true, |all, it| all & matches!(it, b' '..=b'~')) {
        return text + "\n";
    }
    let mut line = String::new();
    for c in text.chars() {
        match is_unprintable(c) && !c.is_ascii_whitespace() {
            true => {
                for unit in c.encode_utf16(&mut [0; 2]) {
                    line += &format!("\\u{unit:04x}");
                }
            }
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

/// Returns the text of a usage error. In the arguments that it quotes, credentials are hidden and control
/// characters and special spaces are escaped.
pub(crate) fn usage_error_text(error: &clap::Error) -> String {
    let mut text = error.to_string();
    let kinds = [
        ContextKind::InvalidValue,
        ContextKind::InvalidArg,
        ContextKind::InvalidSubcommand,
    ];
    for argument in kinds.into_iter().filter_map(|kind| error.get(kind)) {
        let argument = argument.to_string();
        let mut shown = String::new();
        for c in printable(&argument_without_secrets(&argument)).chars() {
            // With a no-break space, a value that was refused would look correct.
            match c.is_whitespace() {
                true => shown.extend(c.escape_default()),
                false => shown.push(c),
            }
        }
        text = text.replace(&argument, &shown);
    }
    without_secrets(&text)
}

/// Like [`clap::Error::exit`], with the text of [`usage_error_text`].
pub(crate) fn exit_with(error: &clap::Error) -> ! {
    let hidden = usage_error_text(error);
    if !error.use_stderr() || hidden == error.to_string() {
        error.exit();
    }
    let _ = writeln!(io::stderr(), "{}", hidden.trim_end());
    std::process::exit(error.exit_code())
}

/// Prints a remark to standard error.
pub(crate) fn warn(line: &str) {
    let _ = writeln!(io::stderr(), "pelton: {}", printable(line));
}

/// Warns of each flag that is set and has no effect. A row has whether that is so, the flag and the
/// reason.
pub(crate) fn warn_of_ignored(flags: &[(bool, &str, &str)]) {
    for (_, flag, why) in flags.iter().filter(|it| it.0) {
        warn(&format!("{flag} has no effect {why}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_lines_escape_invisible_characters_and_keep_their_value() {
        let name = serde_json::json!("a\u{202e}\u{200b}\u{e0041}");
        let line = json_line(&name);
        assert_eq!(line, "\"a\\u202e\\u200b\\udb40\\udc41\"\n");
        assert_eq!(line.parse::<serde_json::Value>().unwrap(), name);
        assert_eq!(json_line("\"a\u{7f}\" "), "\"a\\u007f\"\n");
    }
}
