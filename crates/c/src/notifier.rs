//! A descriptor that wakers make readable.

use std::ffi::c_int;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use crate::arguments::required;
use crate::error::{ErrorOut, Failure, Outcome, call, release};
use crate::status::pelton_status::{self, *};

/// A descriptor for an event loop. It can serve many handles, and threads can share it.
///
/// After a `pelton_poll_` function has returned `PELTON_AGAIN`, the descriptor becomes readable when
/// that call is worth repeating. Only the latest call that polls or waits on a handle is notified.
#[derive(Debug)]
pub struct pelton_notifier {
    eventfd: Arc<OwnedFd>,
    waker: Waker,
}

/// A waker can fire after its notifier is closed. It shares the descriptor, so that it cannot write to
/// another one with the same number.
struct Signal(Arc<OwnedFd>);

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        // SAFETY: the descriptor is open. A write fails only if it is readable already.
        unsafe { libc::eventfd_write(self.0.as_raw_fd(), 1) };
    }
}

impl pelton_notifier {
    fn new(eventfd: Arc<OwnedFd>) -> pelton_notifier {
        let waker = Arc::new(Signal(Arc::clone(&eventfd))).into();
        pelton_notifier { eventfd, waker }
    }

    pub(crate) fn poll<T>(&self, poll: impl FnOnce(&mut Context) -> Poll<T>) -> Outcome<T> {
        match poll(&mut Context::from_waker(&self.waker)) {
            Poll::Ready(value) => Ok(value),
            Poll::Pending => Err(Failure::again()),
        }
    }

    /// Returns a notifier with this descriptor and a waker of its own, which is kept in `cache`.
    ///
    /// Consumers with the same waker count as one task, and yield together. The first one in a loop
    /// would then starve the others for as long as it has a backlog.
    pub(crate) fn as_own_task<'a>(&self, cache: &'a mut Option<Self>) -> &'a Self {
        cache.take_if(|it| !Arc::ptr_eq(&it.eventfd, &self.eventfd));
        cache.get_or_insert_with(|| Self::new(Arc::clone(&self.eventfd)))
    }
}

/// Creates a notifier.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_notifier_open(
    notifier: Option<&mut MaybeUninit<Box<pelton_notifier>>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let out = required(notifier, "notifier")?;
        // SAFETY: the call takes no pointers.
        let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) };
        if fd < 0 {
            let text = format!("creating an eventfd failed: {}", io::Error::last_os_error());
            return Err(Failure::new(PELTON_IO, text));
        }
        // SAFETY: the descriptor is new, so nothing else owns it.
        let eventfd = unsafe { OwnedFd::from_raw_fd(fd) };
        out.write(Box::new(pelton_notifier::new(Arc::new(eventfd))));
        Ok(())
    })
}

/// Returns the descriptor, or -1 for null. Watch it edge- or level-triggered, and do not close it.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_notifier_fd(notifier: Option<&pelton_notifier>) -> c_int {
    notifier.map_or(-1, |it| it.eventfd.as_raw_fd())
}

/// Makes the descriptor unreadable. Call this before polling the handles, or a wake-up can be lost.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_notifier_clear(notifier: Option<&pelton_notifier>) -> pelton_status {
    call(None, || {
        let fd = required(notifier, "notifier")?.eventfd.as_raw_fd();
        // SAFETY: the descriptor is open and the count is writable. A read fails only if it is clear.
        unsafe { libc::eventfd_read(fd, &mut 0) };
        Ok(())
    })
}

/// Frees the handle. Remove the descriptor from your event loop first: it can stay open until the
/// handles that were polled with it are closed.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_notifier_close(notifier: Option<Box<pelton_notifier>>) {
    release(notifier);
}
