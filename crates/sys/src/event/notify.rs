//! Wakes a shard through an eventfd.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;

use crate::syscall::check;

/// Wakes a [`Poller`](crate::Poller) from any thread.
///
/// Both io_uring and the I/O pool signal this eventfd, so the shard loop is the same for either
/// driver. It is never read: every write triggers a new edge, and reading would add a system call
/// per wake-up.
#[derive(Clone, Debug)]
pub struct Notifier(Arc<OwnedFd>);

impl Notifier {
    pub(crate) fn new() -> io::Result<Self> {
        // SAFETY: eventfd takes two integers and accesses no user memory.
        let fd = check(unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) })?;
        // SAFETY: the descriptor was just created and has no other owner.
        Ok(Self(Arc::new(unsafe { OwnedFd::from_raw_fd(fd) })))
    }

    /// Wakes the poller, or makes its next wait return immediately.
    pub fn wake(&self) {
        let one = 1_u64;
        loop {
            // SAFETY: the descriptor is open as long as `self`; the pointer covers 8 bytes.
            let written = unsafe { libc::write(self.0.as_raw_fd(), (&raw const one).cast(), 8) };
            if written == 8 {
                return;
            }
            match io::Error::last_os_error().raw_os_error() {
                Some(libc::EINTR) => {}
                // EAGAIN means that the counter is saturated and writes no longer trigger an edge.
                // That takes 2^64 wake-ups, so it is unreachable in practice.
                other => panic!("eventfd write failed: errno {other:?}"),
            }
        }
    }

    pub(crate) fn raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}
