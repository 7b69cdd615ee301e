//! Sends a request to the control socket of another process.

use std::io::{self, BufReader, ErrorKind, Write as _};
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pelton_sys::{AnchoredPath, DirLock, unix};

use crate::SOCKET_FILE;
use crate::protocol::{Request, read_response};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The way to a program's control socket. Each request uses a connection of its own.
#[derive(Clone, Debug)]
pub struct Client {
    path: PathBuf,
}

/// A failed request. It displays as one line.
#[derive(Debug, thiserror::Error)]
#[error("request to {} failed: {why}", path.display())]
pub struct ClientError {
    path: PathBuf,
    why: String,
}

impl Client {
    /// `path` is a socket, or the data directory that has it.
    pub fn new(path: impl Into<PathBuf>) -> Client {
        Client { path: path.into() }
    }

    /// Returns that path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the id of the process that uses the path as its data directory, or "unknown", or `None` if
    /// none does.
    #[must_use]
    pub fn holder(&self) -> Option<String> {
        DirLock::holder(&AnchoredPath::open(&self.path).ok()?)
    }

    /// Returns whether the path is a socket.
    #[must_use]
    pub fn is_socket(&self) -> bool {
        self.path
            .metadata()
            .is_ok_and(|it| it.file_type().is_socket())
    }

    /// Sends a request, and returns the JSON of its response.
    ///
    /// # Errors
    /// Fails if no engine listens, or it refuses the request.
    pub fn call(&self, request: &Request) -> Result<String, ClientError> {
        let exchange = || {
            let mut stream = match self.path.is_dir() {
                true => unix::connect(&self.path.join(SOCKET_FILE))?,
                false => unix::connect(&self.path)?,
            };
            stream.set_write_timeout(Some(TIMEOUT))?;
            stream.set_read_timeout((!request.is_untimed()).then_some(TIMEOUT))?;
            // The engine closes the connection when it refuses, and its reason can still be read.
            let _ = stream.write_all(&request.encode());
            read_response(BufReader::new(stream))
        };
        let response = exchange().unwrap_or_else(|error| Err(self.describe(&error)));
        response.map_err(|why| ClientError {
            path: self.path.clone(),
            why,
        })
    }

    fn describe(&self, error: &io::Error) -> String {
        let text = match error.kind() {
            ErrorKind::NotFound | ErrorKind::ConnectionRefused => return self.describe_absence(),
            ErrorKind::PermissionDenied => {
                "permission denied; run the command as the program's user or as root"
            }
            ErrorKind::WouldBlock => "the program does not respond; it may be suspended",
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset => {
                "the response is incomplete: the program has stopped, or this command was too slow"
            }
            ErrorKind::InvalidData => "it is not the control socket of a Pelton engine",
            _ => return error.to_string(),
        };
        text.to_owned()
    }

    fn describe_absence(&self) -> String {
        match self.holder() {
            Some(holder) => format!(
                "it is in use by process {holder}, which has no control socket in it; turn one on with \
                 Builder::control(true), or in C with the option control. For a socket elsewhere, pass its path; \
                 for `pelton serve`, use --url"
            ),
            None if self.path.is_dir() => "no program is using this directory; check that it is the data directory and start the program, or read it with `pelton log dump`".to_owned(),
            None if self.is_socket() => "the program that made this socket has stopped".to_owned(),
            None if self.path.exists() => "it is neither a data directory nor a socket".to_owned(),
            None => "it does not exist; check the path, and that the program is running".to_owned(),
        }
    }
}
