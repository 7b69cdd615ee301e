//! Unix sockets that only their owner can use, at paths of any length.

use std::io::{self, ErrorKind, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;

use mio::unix::SourceFd;
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags};
use socket2::{Domain, SockAddr, Socket, Type};

use crate::event::sockets::Sockets;
use crate::fork::LockedFd;
use crate::fs::anchored::{AnchoredPath, Inode};
use crate::syscall::check;

const BACKLOG: i32 = 128;

/// A listening or connected socket that never blocks.
#[derive(Debug)]
pub struct LocalSocket {
    /// A forked child would otherwise keep the socket alive after its parent has died.
    _closed_in_child: Arc<LockedFd>,
    socket: Socket,
}

/// The name of a listening socket. Dropping it removes the file, unless another has taken its place.
#[derive(Debug)]
pub struct SocketFile {
    path: AnchoredPath,
    inode: Inode,
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if self.path.status().is_ok_and(|it| it.inode == self.inode) {
            let _ = self.path.remove_file();
        }
    }
}

impl LocalSocket {
    fn new(socket: Socket) -> LocalSocket {
        LocalSocket {
            _closed_in_child: LockedFd::new(socket.as_raw_fd()),
            socket,
        }
    }

    /// Listens at `path`, with mode 0600. It replaces a socket on which nobody listens, and no other file.
    pub fn listen(path: &AnchoredPath) -> io::Result<(SocketFile, LocalSocket)> {
        let listener = LocalSocket::new(unconnected()?);
        // The socket gets its name last. So nobody finds it with another mode, or takes it for a leftover
        // because it does not listen yet.
        let number = fs::fstat(&listener.socket)?.st_ino;
        let draft = path.parent().join(format!(".pelton-{number}.sock"));
        let address = SockAddr::unix(draft.shown())
            .or_else(|_| SockAddr::unix(Path::new(&short_path(&draft.fd())).join(draft.name())))?;
        let _left_by_a_crash = draft.remove_file();
        listener.socket.bind(&address)?;
        let mut file = SocketFile {
            inode: draft.status()?.inode,
            path: draft.clone(),
        };
        fs::chmodat(
            draft.fd(),
            draft.name(),
            Mode::RUSR | Mode::WUSR,
            AtFlags::empty(),
        )?;
        listener.socket.listen(BACKLOG)?;
        match draft.rename_new(path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                replace_leftover(path, &draft)?
            }
            renamed => renamed?,
        }
        file.path = path.clone();
        Ok((file, listener))
    }

    /// Accepts a connection.
    pub fn accept(&self) -> io::Result<LocalSocket> {
        let (socket, _) = self
            .socket
            .accept4(libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK)?;
        Ok(LocalSocket::new(socket))
    }

    /// Makes the socket's events wake a poller.
    pub fn register(&self, sockets: &Sockets) -> io::Result<()> {
        sockets.add(&mut SourceFd(&self.socket.as_raw_fd()), 0)
    }

    /// Returns whether the peer has connected as this process's user, or as root.
    #[must_use]
    pub fn is_peer_trusted(&self) -> bool {
        let mut peer = libc::ucred {
            pid: 0,
            uid: libc::uid_t::MAX,
            gid: 0,
        };
        let mut bytes = size_of_val(&peer) as libc::socklen_t;
        let (fd, value) = (self.socket.as_raw_fd(), (&raw mut peer).cast());
        // SAFETY: the descriptor is open, and the kernel writes at most `bytes` bytes to `peer`.
        let result = unsafe {
            libc::getsockopt(
                fd,
                libc::SOL_SOCKET,
                libc::SO_PEERCRED,
                value,
                &raw mut bytes,
            )
        };
        // SAFETY: geteuid takes no arguments and cannot fail.
        let own = unsafe { libc::geteuid() };
        check(result).is_ok() && [0, own].contains(&peer.uid)
    }

    /// Reads what has arrived.
    pub fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        (&self.socket).read(buffer)
    }

    /// Writes what fits. It raises no SIGPIPE.
    pub fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.send_with_flags(bytes, libc::MSG_NOSIGNAL)
    }
}

/// Connects to the socket at `path`. It fails rather than wait for room in the listener's queue.
pub fn connect(path: &Path) -> io::Result<UnixStream> {
    let socket = unconnected()?;
    match SockAddr::unix(path) {
        Ok(address) => socket.connect(&address)?,
        Err(_too_long) => {
            let file = fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
            socket.connect(&SockAddr::unix(short_path(&file))?)?;
        }
    }
    socket.set_nonblocking(false)?;
    Ok(OwnedFd::from(socket).into())
}

fn unconnected() -> io::Result<Socket> {
    Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)
}

/// Returns a path to an open file that fits the 107 bytes of a socket address.
fn short_path(file: &impl AsRawFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

fn replace_leftover(path: &AnchoredPath, draft: &AnchoredPath) -> io::Result<()> {
    let found = fs::statat(path.fd(), path.name(), AtFlags::SYMLINK_NOFOLLOW)?;
    if FileType::from_raw_mode(found.st_mode) != FileType::Socket {
        let text = "it exists and is not a socket; choose another path";
        return Err(io::Error::new(ErrorKind::AlreadyExists, text));
    }
    let in_use = || {
        let text = "a running program uses it; stop that, or choose another path";
        io::Error::new(ErrorKind::AddrInUse, text)
    };
    // Two programs may find the same leftover. Without the lock, the slower one would replace the new
    // socket of the other.
    let lock_path = path.parent().join(format!(".pelton-{}.lock", found.st_ino));
    let lock = lock_path.open_with(OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW)?;
    if let Err(std::fs::TryLockError::WouldBlock) = lock.try_lock() {
        return Err(in_use());
    }
    let replaced = match connect(&path.shown()) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => draft.rename(path),
        Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
        _ => Err(in_use()),
    };
    let _ = lock_path.remove_file();
    replaced
}
