//! Sends on a TCP socket without building a queue in the kernel, where nothing can overtake.
//!
//! Output is written in batches. With `TCP_NOTSENT_LOWAT` at 1, the kernel starts a new segment only
//! when it has sent all earlier ones, and `MSG_EOR` keeps it from adding to the last. So at most one
//! batch is unsent.
//!
//! On a fast path that would leave the link idle whenever the shard is late with the next batch. So
//! the kernel may hold more while it fits the peer's receive window, because such data leaves even
//! if the peer stops reading.

use std::io::{self, IoSlice};
use std::mem::{self, offset_of};
use std::os::fd::AsRawFd;

use mio::net::TcpStream;
use socket2::SockRef;

use crate::syscall::check;

/// The low-water mark at which a socket is writable only while it has nothing unsent.
const STRICT: u32 = 1;

/// The most that the kernel may hold for an open window, as time at the connection's pacing rate.
const UNSENT_MS: u64 = 4;
const UNSENT_BYTES_MAX: u64 = 1 << 20;

/// The largest batch. Less output does not repay the system calls that look at the window.
const BULK_BYTES: usize = 64 << 10;

/// An allowance for the framing that TLS adds to one write.
const FRAMING_BYTES: usize = 1 << 10;

/// Limits the unsent data of one socket.
#[derive(Debug)]
pub struct SendLimit {
    low_water: u32,
}

impl SendLimit {
    /// Starts with a limit of one batch. A kernel without the option accepts all that fits.
    #[must_use]
    pub fn new(stream: &TcpStream) -> SendLimit {
        let _ = SockRef::from(stream).set_tcp_notsent_lowat(STRICT);
        SendLimit { low_water: STRICT }
    }

    /// Adjusts the limit before a write for which `waiting` bytes are ready. Returns the offset
    /// below which batches other than the first may start in that write.
    #[inline]
    pub fn update(&mut self, stream: &TcpStream, waiting: usize) -> usize {
        if self.low_water == STRICT && waiting <= BULK_BYTES {
            return 0;
        }
        let (low_water, room) = relaxed(stream, waiting).unwrap_or((STRICT, 0));
        if mem::replace(&mut self.low_water, low_water) != low_water {
            let _ = SockRef::from(stream).set_tcp_notsent_lowat(low_water);
        }
        room
    }
}

/// Returns a higher low-water mark and the room in the peer's window, if the connection is busy and
/// fast and there is room.
fn relaxed(stream: &TcpStream, waiting: usize) -> Option<(u32, usize)> {
    // In this order, an ACK between the two calls makes the room look smaller and not larger.
    let unacked = unacked_bytes(stream)?;
    let info = tcp_info(stream)?;
    // A segment that crosses the end of the window waits as a whole.
    let reserved = unacked + info.tcpi_snd_mss as usize + FRAMING_BYTES;
    let room = (info.tcpi_snd_wnd as usize).saturating_sub(reserved);
    let unsent_max = (info.tcpi_pacing_rate / 1_000 * UNSENT_MS).min(UNSENT_BYTES_MAX);
    let is_busy = waiting > BULK_BYTES || info.tcpi_notsent_bytes > 0;
    let is_fast = unsent_max >= 2 * BULK_BYTES as u64;
    // A power of two, so that the mark rarely changes.
    (is_busy && is_fast && room > 0).then(|| (1 << unsent_max.ilog2(), room))
}

/// Returns the bytes that are unsent or in flight.
fn unacked_bytes(stream: &TcpStream) -> Option<usize> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the request writes one int, which outlives the call.
    check(unsafe { libc::ioctl(stream.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) }).ok()?;
    usize::try_from(bytes).ok()
}

/// Returns `None` if the kernel does not report the peer's window, as before Linux 5.4.
fn tcp_info(stream: &TcpStream) -> Option<libc::tcp_info> {
    // SAFETY: a tcp_info contains only integers; all zeros is a valid value.
    let mut info: libc::tcp_info = unsafe { mem::zeroed() };
    let (fd, into) = (stream.as_raw_fd(), (&raw mut info).cast());
    let mut bytes = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: `into` covers `bytes` writable bytes, and both outlive the call.
    check(unsafe { libc::getsockopt(fd, libc::SOL_TCP, libc::TCP_INFO, into, &raw mut bytes) })
        .ok()?;
    (bytes as usize > offset_of!(libc::tcp_info, tcpi_snd_wnd)).then_some(info)
}

/// Sends a prefix of `slices` and returns its length. If that is everything and `ends_batch` is
/// set, later data is not added to its last segment.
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
    match output_events(stream)? {
        0 => Err(io::ErrorKind::WouldBlock.into()),
        _ => Ok(()),
    }
}

/// Returns whether `output` is a pipe that its reader has closed.
pub fn has_lost_reader(output: &impl AsRawFd) -> bool {
    output_events(output).is_ok_and(|events| events & libc::POLLERR != 0)
}

fn output_events(output: &impl AsRawFd) -> io::Result<libc::c_short> {
    let mut request = libc::pollfd {
        fd: output.as_raw_fd(),
        events: libc::POLLOUT,
        revents: 0,
    };
    // SAFETY: the pointer covers one pollfd that outlives the call.
    check(unsafe { libc::poll(&raw mut request, 1, 0) })?;
    Ok(request.revents)
}
