//! The signals that stop a server or make it reload its files.

use std::io::Read as _;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::low_level::pipe;

use crate::outcome::CliError;
use crate::signals::{failed, stop_flag};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Signal {
    /// SIGTERM or SIGINT.
    Stop,
    /// SIGHUP.
    Reload,
}

/// The signals that control a server.
pub(super) struct Signals {
    /// Receives one byte per signal.
    pipe: UnixStream,
    stop: Arc<AtomicBool>,
}

impl Signals {
    pub(super) fn register() -> Result<Signals, CliError> {
        let stop = stop_flag(&[SIGINT, SIGTERM])?;
        let (pipe, writer) = UnixStream::pair().map_err(failed)?;
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            pipe::register(signal, writer.try_clone().map_err(failed)?).map_err(failed)?;
        }
        Ok(Signals { pipe, stop })
    }

    pub(super) fn wait(&mut self) -> Result<Signal, CliError> {
        // A signal that arrived during registration set the flag without writing a byte.
        if !self.stop.load(Ordering::Acquire) {
            self.pipe.read_exact(&mut [0]).map_err(failed)?;
        }
        match self.stop.load(Ordering::Acquire) {
            true => Ok(Signal::Stop),
            false => Ok(Signal::Reload),
        }
    }
}
