//! Waits for a shard's eventfd, timer and sockets with one epoll instance.

use std::fmt;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::ptr;
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

use crate::clock::boot_time_ns;
use crate::event::notify::Notifier;
use crate::event::sockets::{Ready, Sockets, ready_of};
use crate::syscall::check;

/// Shorter timeouts use the timerfd, because epoll rounds up to whole milliseconds.
const TIMER_BELOW_NS: u64 = 2_000_000;
/// The timeout of epoll stops in a suspend, so a longer wait continues on the timerfd. Arming that takes a
/// system call, which a poller that is woken often would otherwise make for each wait.
const EPOLL_MAX_NS: u64 = 1_000_000_000;
const NS_PER_MS: u64 = 1_000_000;
const NS_PER_S: u64 = 1_000_000_000;
const EVENTS_PER_POLL: usize = 128;
const NOTIFIED: Token = Token(0);
const TIMER: Token = Token(1);

/// Sleeps until notified or until a deadline. Owns the epoll, eventfd and timer descriptors.
pub struct Poller {
    poll: Poll,
    events: Events,
    ready: Vec<Ready>,
    notifier: Notifier,
    timer: OwnedFd,
    timer_armed: bool,
}

/// The reasons why [`Poller::wait`] returned. All are false after a signal or a stale timer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Woken {
    /// The eventfd was signalled by another thread, the pool or the ring.
    pub notified: bool,
    /// The timeout expired.
    pub timed_out: bool,
    /// A socket is ready; see [`Poller::take_ready`].
    pub sockets: bool,
}

impl Poller {
    /// Creates a poller.
    ///
    /// # Errors
    /// If a descriptor cannot be created, usually with EMFILE.
    pub fn new() -> io::Result<Self> {
        let poll = Poll::new()?;
        let notifier = Notifier::new()?;
        let flags = libc::TFD_CLOEXEC | libc::TFD_NONBLOCK;
        // SAFETY: timerfd_create takes two integers and accesses no user memory.
        let fd = check(unsafe { libc::timerfd_create(libc::CLOCK_BOOTTIME, flags) })?;
        // SAFETY: the descriptor was just created and has no other owner.
        let timer = unsafe { OwnedFd::from_raw_fd(fd) };
        // Registration is edge-triggered, so neither descriptor has to be read.
        let registry = poll.registry();
        registry.register(
            &mut SourceFd(&notifier.raw_fd()),
            NOTIFIED,
            Interest::READABLE,
        )?;
        registry.register(&mut SourceFd(&timer.as_raw_fd()), TIMER, Interest::READABLE)?;
        let events = Events::with_capacity(EVENTS_PER_POLL);
        Ok(Self {
            poll,
            events,
            ready: Vec::new(),
            notifier,
            timer,
            timer_armed: false,
        })
    }

    /// Returns a handle that wakes this poller.
    #[must_use]
    pub fn notifier(&self) -> Notifier {
        self.notifier.clone()
    }

    /// Returns a handle for registering sockets.
    ///
    /// # Errors
    /// If the epoll descriptor cannot be duplicated.
    pub fn sockets(&self) -> io::Result<Sockets> {
        self.poll.registry().try_clone().map(Sockets::new)
    }

    /// Makes each new event of `inner` notify this poller too.
    ///
    /// # Errors
    /// The error of `epoll_ctl`, such as too many watches.
    pub fn nest(&self, inner: &Poller) -> io::Result<()> {
        let source = &mut SourceFd(&inner.poll.as_raw_fd());
        (self.poll.registry()).register(source, NOTIFIED, Interest::READABLE)
    }

    /// Makes the poller's descriptor readable after `timeout_ns`, for a caller that waits for it in
    /// another poller. Replaces the previous timeout.
    ///
    /// # Errors
    /// If a descriptor is invalid.
    pub fn set_timeout(&mut self, timeout_ns: Option<u64>) -> io::Result<()> {
        match timeout_ns {
            Some(0) => self.notifier.wake(),
            Some(ns) => self.set_timer(ns)?,
            None if self.timer_armed => self.set_timer(0)?,
            None => {}
        }
        Ok(())
    }

    /// Returns whether socket events are pending.
    #[must_use]
    pub fn any_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Moves the pending socket events to the end of `into`.
    pub fn take_ready(&mut self, into: &mut Vec<Ready>) {
        into.append(&mut self.ready);
    }

    /// Waits for a notification, a socket event or the timeout. `None` waits indefinitely and 0
    /// does not block.
    ///
    /// Timeouts below 2 ms use the timerfd; longer ones may be rounded down to milliseconds. A
    /// suspend delays the end by at most a second. A notification sent before the call is not lost.
    ///
    /// # Errors
    /// If a descriptor is invalid. Timeouts and signals are not errors.
    pub fn wait(&mut self, timeout_ns: Option<u64>) -> io::Result<Woken> {
        match timeout_ns {
            Some(ns) if ns > EPOLL_MAX_NS => self.wait_long(ns),
            _ => self.wait_once(timeout_ns, matches!(timeout_ns, Some(1..TIMER_BELOW_NS))),
        }
    }

    fn wait_long(&mut self, ns: u64) -> io::Result<Woken> {
        let end_ns = boot_time_ns().saturating_add(ns);
        let woken = self.wait_once(Some(EPOLL_MAX_NS), false)?;
        if !woken.timed_out {
            return Ok(woken);
        }
        self.wait_once(Some(end_ns.saturating_sub(boot_time_ns()).max(1)), true)
    }

    /// Uses the timerfd if `timed`, and otherwise the timeout of epoll.
    fn wait_once(&mut self, timeout_ns: Option<u64>, timed: bool) -> io::Result<Woken> {
        let poll_timeout = match timeout_ns {
            Some(ns) if timed => {
                self.set_timer(ns)?;
                None
            }
            other => {
                if self.timer_armed && other != Some(0) {
                    self.set_timer(0)?;
                }
                other.map(|ns| Duration::from_millis(ns / NS_PER_MS))
            }
        };
        match self.poll.poll(&mut self.events, poll_timeout) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                return Ok(Woken::default());
            }
            Err(error) => return Err(error),
        }
        let mut woken = Woken::default();
        let mut anything = false;
        for event in &self.events {
            anything = true;
            match event.token() {
                NOTIFIED => woken.notified = true,
                TIMER => {
                    self.timer_armed = false;
                    woken.timed_out |= timed;
                }
                _ => {
                    if let Some(ready) = ready_of(event) {
                        self.ready.push(ready);
                        woken.sockets = true;
                    }
                }
            }
        }
        woken.timed_out |= !anything && timeout_ns.is_some() && !timed;
        Ok(woken)
    }

    /// Arms the timer for `ns` from now; 0 disarms it.
    fn set_timer(&mut self, ns: u64) -> io::Result<()> {
        let zero = libc::timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };
        let value = libc::timespec {
            tv_sec: (ns / NS_PER_S).try_into().unwrap_or(i32::MAX.into()),
            tv_nsec: libc::c_long::try_from(ns % NS_PER_S).unwrap_or(0),
        };
        let spec = libc::itimerspec {
            it_interval: zero,
            it_value: value,
        };
        let fd = self.timer.as_raw_fd();
        // SAFETY: `self` owns the open descriptor, `spec` outlives the call, and the pointer for
        // the old value may be null.
        check(unsafe { libc::timerfd_settime(fd, 0, &raw const spec, ptr::null_mut()) })?;
        self.timer_armed = ns > 0;
        Ok(())
    }
}

/// The descriptor is readable while [`Poller::wait`] would return an event.
impl AsFd for Poller {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.poll.registry().as_fd()
    }
}

impl fmt::Debug for Poller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Poller")
            .field("timer_armed", &self.timer_armed)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::{Poller, Woken};
    use crate::{Clock, TcpListener, TcpStream};

    #[test]
    fn wake_before_wait_is_reported_once() {
        let mut poller = Poller::new().expect("a poller");
        poller.notifier().wake();
        poller.notifier().wake();
        let woken = poller.wait(None).expect("a wait");
        assert_eq!(
            woken,
            Woken {
                notified: true,
                timed_out: false,
                ..Woken::default()
            }
        );
        assert_eq!(
            poller.wait(Some(0)).expect("a look"),
            Woken {
                notified: false,
                timed_out: true,
                ..Woken::default()
            }
        );
    }

    #[test]
    fn each_wake_ends_one_wait() {
        let mut poller = Poller::new().expect("a poller");
        let notifier = poller.notifier();
        let (request, requests) = std::sync::mpsc::channel();
        let waker = crate::spawn_named("waker", move || {
            while requests.recv().is_ok() {
                notifier.wake();
            }
        })
        .expect("a thread");
        for _ in 0..1_000 {
            request.send(()).expect("the waker lives");
            assert!(poller.wait(Some(5_000_000_000)).expect("a wait").notified);
        }
        drop(request);
        waker.join().expect("no panic");
    }

    /// The epoll timeout has millisecond resolution, so shorter deadlines need the timerfd.
    #[test]
    fn short_timeout_uses_timerfd() {
        let clock = Clock::new();
        let mut poller = Poller::new().expect("a poller");
        for _ in 0..50 {
            let start = clock.now_ns();
            let woken = poller.wait(Some(300_000)).expect("a wait");
            let took = clock.now_ns() - start;
            assert!(woken.timed_out && !woken.notified && !woken.sockets);
            assert!(took >= 290_000, "fired early: {took} ns");
            let tokens: Vec<_> = poller.events.iter().map(|event| event.token()).collect();
            assert_eq!(tokens, [super::TIMER]);
        }
    }

    #[test]
    fn a_wait_of_over_a_second_ends_on_the_timer_that_runs_in_a_suspend() {
        let (clock, ns) = (Clock::new(), super::EPOLL_MAX_NS + 20_000_000);
        let mut poller = Poller::new().expect("a poller");
        let start = clock.now_ns();
        assert!(poller.wait(Some(ns)).expect("a wait").timed_out);
        assert!(clock.now_ns() - start >= ns - 100_000);
        let tokens: Vec<_> = poller.events.iter().map(|event| event.token()).collect();
        assert_eq!(tokens, [super::TIMER]);
    }

    #[test]
    fn long_timeout_rounds_down_and_ignores_stale_timer() {
        let clock = Clock::new();
        let mut poller = Poller::new().expect("a poller");
        poller.notifier().wake();
        assert!(poller.wait(Some(1_900_000)).expect("a wait").notified);
        let start = clock.now_ns();
        let woken = poller.wait(Some(4_900_000)).expect("a wait");
        assert_eq!(
            woken,
            Woken {
                notified: false,
                timed_out: true,
                ..Woken::default()
            }
        );
        assert!(clock.now_ns() - start >= 3_900_000);
    }

    #[test]
    fn ready_socket_is_reported_by_id() {
        let mut poller = Poller::new().expect("a poller");
        let sockets = poller.sockets().expect("a registry");
        let any = "127.0.0.1:0".parse().expect("an address");
        let mut listener = TcpListener::bind(any).expect("a port");
        sockets.add(&mut listener, 7).expect("a watch");
        let peer = TcpStream::connect(listener.local_addr().expect("bound")).expect("a peer");
        assert!(poller.wait(Some(5_000_000_000)).expect("a wait").sockets);
        let mut ready = Vec::new();
        poller.take_ready(&mut ready);
        assert_eq!(ready.iter().map(|ready| ready.id).collect::<Vec<_>>(), [7]);
        assert!(ready[0].readable && !poller.any_ready());
        drop(peer);
        sockets.remove(&mut listener).expect("watched until now");
    }
}
