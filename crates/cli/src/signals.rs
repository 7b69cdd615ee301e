//! Signal handling. The first stop signal requests a graceful stop, and the second exits at once.

use std::ffi::c_int;
use std::io::{self, Read as _};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::{flag, low_level::pipe};

use super::outcome::CliError;

/// Returns a flag that any of `signals` sets.
pub(super) fn stop_flag(signals: &[c_int]) -> Result<Arc<AtomicBool>, CliError> {
    let stop = Arc::new(AtomicBool::new(false));
    for &signal in signals {
        // Handlers run in this order, so the first signal finds the flag unset.
        flag::register_conditional_shutdown(signal, 1, Arc::clone(&stop)).map_err(failed)?;
        flag::register(signal, Arc::clone(&stop)).map_err(failed)?;
    }
    Ok(stop)
}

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

fn failed(error: io::Error) -> CliError {
    CliError::Failed(format!("cannot handle signals: {error}"))
}
