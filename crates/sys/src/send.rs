//! Sends on a TCP socket without building a queue in the kernel, where nothing can overtake.
//!
//! After [`limit_unsent`], the kernel starts a new segment only when it has sent all earlier ones.
//! It would still add to the last one, unless that ended a batch. So at most one batch is unsent.
//! Data in flight is not limited, so long paths keep their throughput.

use std::io::{self, IoSlice};
use std::os::fd::AsRawFd as _;

use mio::net::TcpStream;
use socket2::SockRef;

use crate::syscall::check;

/// Makes a socket writable only while it has nothing unsent.
///
/// # Errors
/// The error of `setsockopt`.
pub fn limit_unsent(stream: &TcpStream) -> io::Result<()> {
    SockRef::from(stream).set_tcp_notsent_lowat(1)
}

/// Sends a prefix of `slices` and returns its length. If that is everything and `ends_batch` is
/// set, the socket accepts nothing more until it is sent.
///
/// # Errors
/// The error of `sendmsg`, including `WouldBlock`.
#[inline]
pub fn send(stream: &TcpStream, slices: &[IoSlice<'_>], ends_batch: bool) -> io::Result<usize> {
    let flags = libc::MSG_NOSIGNAL | if ends_batch { libc::MSG_EOR } else { 0 };
    match slices {
        [slice] => SockRef::from(stream).send_with_flags(slice, flags),
        _ => SockRef::from(stream).send_vectored_with_flags(slices, flags),
    }
}

/// Checks that [`send`] would accept a new batch. If not, a writable event follows when it would.
///
/// # Errors
/// `WouldBlock`, or the error of `poll`.
pub fn check_writable(stream: &TcpStream) -> io::Result<()> {
    let mut request = libc::pollfd {
        fd: stream.as_raw_fd(),
        events: libc::POLLOUT,
        revents: 0,
    };
    // SAFETY: the pointer covers one pollfd that outlives the call.
    match check(unsafe { libc::poll(&raw mut request, 1, 0) })? {
        0 => Err(io::ErrorKind::WouldBlock.into()),
        _ => Ok(()),
    }
}
