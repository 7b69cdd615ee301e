//! Signal handling. The first stop signal requests a graceful stop, and the second exits at once.

use std::ffi::c_int;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use signal_hook::flag;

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

pub(super) fn failed(error: io::Error) -> CliError {
    CliError::Failed(format!("cannot handle signals: {error}"))
}
