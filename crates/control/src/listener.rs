//! The socket, and the thread that serves all its connections. The thread sleeps while it has none.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use pelton_shard::Attachment;
use pelton_sys::unix::{LocalSocket, SocketFile};
use pelton_sys::{AnchoredPath, Notifier, Poller, Sockets, log, spawn_named};

use crate::answers::Answers;
use crate::connection::Connection;
use crate::target::{Target, stopped};
use crate::timer::Timer;

/// Bounds the descriptors and the memory that clients take from the program.
const CONNECTIONS_MAX: usize = 16;

/// The pause after `accept` has failed, usually for lack of descriptors.
const ACCEPT_DELAY: Duration = Duration::from_millis(100);

/// A control socket whose clients wait until it is [served](Listener::serve).
#[derive(Debug)]
pub struct Listener {
    file: SocketFile,
    events: Events,
}

#[derive(Debug)]
struct Events {
    socket: LocalSocket,
    poller: Poller,
    sockets: Sockets,
}

/// A control socket that is being served. Dropping it removes the socket and ends its thread, without
/// waiting for that.
#[derive(Debug)]
pub struct Listening {
    file: Option<SocketFile>,
    signal: Arc<Signal>,
}

impl Attachment for Listening {}

impl Drop for Listening {
    fn drop(&mut self) {
        // The file goes first. Once the thread has closed the socket, another engine may replace it.
        drop(self.file.take());
        self.signal.is_stopped.store(true, Ordering::Release);
        self.signal.notifier.wake();
    }
}

#[derive(Debug)]
struct Signal {
    notifier: Notifier,
    is_stopped: AtomicBool,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.notifier.wake();
    }
}

impl Listener {
    /// Creates the socket.
    ///
    /// # Errors
    /// Fails if `path` cannot be created, or is anything but the leftover of a crash.
    pub fn bind(path: &AnchoredPath) -> io::Result<Listener> {
        let poller = Poller::new()?;
        let sockets = poller.sockets()?;
        let (file, socket) = LocalSocket::listen(path)?;
        socket.register(&sockets)?;
        let events = Events {
            socket,
            poller,
            sockets,
        };
        Ok(Listener { file, events })
    }

    /// Starts the thread that answers requests about `target`.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn serve(self, target: Target) -> io::Result<Listening> {
        let Listener { file, events } = self;
        let signal = Arc::new(Signal {
            notifier: events.poller.notifier(),
            is_stopped: AtomicBool::new(false),
        });
        let listening = Listening {
            file: Some(file),
            signal: Arc::clone(&signal),
        };
        spawn_named("pelton-control", move || {
            if let Err(error) = events.run(target, &signal) {
                log!(
                    ERROR,
                    "control_failed",
                    "the control socket has closed: {error}"
                );
            }
        })?;
        Ok(listening)
    }
}

impl Events {
    fn run(mut self, target: Target, signal: &Arc<Signal>) -> io::Result<()> {
        let timer = Timer::default();
        let answers = Answers::new(target, &timer);
        let waker = Waker::from(Arc::clone(signal));
        let mut task = Context::from_waker(&waker);
        let mut connections = Vec::new();
        while !signal.is_stopped.load(Ordering::Acquire) {
            // One at a time, so that each is read before a later one can take its place.
            match self.socket.accept() {
                Ok(socket) => {
                    self.admit(socket, &mut connections, &timer);
                    timer.wake_at(0);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => timer.wake_at(timer.after(ACCEPT_DELAY)),
            }
            // There are so few that it does not matter which one had an event.
            connections.retain_mut(|it| it.poll(&answers, &timer, &mut task).is_pending());
            self.poller.wait(timer.take_timeout_ns())?;
            self.poller.take_ready(&mut Vec::new());
        }
        connections
            .into_iter()
            .for_each(|it| it.refuse(&stopped(())));
        Ok(())
    }

    fn admit(&self, socket: LocalSocket, connections: &mut Vec<Connection<'_>>, timer: &Timer) {
        // The file's mode says the same, but someone may have changed it.
        let admitted = match socket.is_peer_trusted() {
            true => socket
                .register(&self.sockets)
                .map_err(|error| error.to_string()),
            false => Err("only the program's user and root may connect".to_owned()),
        };
        let connection = Connection::new(socket, timer);
        if let Err(why) = admitted {
            return connection.refuse(&why);
        }
        let silent = connections.iter().position(Connection::is_reading);
        connections.push(connection);
        // The oldest client that has not sent its request makes room, or else one that has not read its
        // response. If there is neither, this finds the new one.
        if connections.len() > CONNECTIONS_MAX
            && let Some(index) =
                silent.or_else(|| connections.iter().position(Connection::waits_for_client))
        {
            let why = format!("more than {CONNECTIONS_MAX} commands are connected; try again");
            connections.remove(index).refuse(&why);
        }
    }
}
