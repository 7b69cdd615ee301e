//! The signal that ends receives.

use std::mem::MaybeUninit;

use pelton::workers::Stop;

use crate::arguments::required;
use crate::error::{ErrorOut, call, release};
use crate::status::pelton_status;

/// A signal that ends the receives of the consumers and pools that were opened with it. Threads can
/// share it.
#[derive(Debug)]
pub struct pelton_stop(pub(crate) Stop);

/// Creates a signal that has not been given.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_stop_open(
    stop: Option<&mut MaybeUninit<Box<pelton_stop>>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        required(stop, "stop")?.write(Box::new(pelton_stop(Stop::new())));
        Ok(())
    })
}

/// Gives the signal. Receives return `PELTON_STOPPED` from now on, also those that are waiting and
/// those of handles that are opened later. Messages that the program holds can still be settled.
/// Prefetched ones use no attempt, and go to another consumer once theirs is closed.
///
/// It takes a lock, so do not call it within a signal handler.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_stop_signal(stop: Option<&pelton_stop>, error: ErrorOut) -> pelton_status {
    call(error, || required(stop, "stop").map(|it| it.0.stop()))
}

/// Frees the handle. That neither gives the signal nor takes it back.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_stop_close(stop: Option<Box<pelton_stop>>) {
    release(stop);
}
