//! Serves an [`Engine`](crate::Engine) to Pulsar clients and over HTTP. Needs the feature `server`.
//!
//! This is the server of `pelton serve`. Its clients and the program's own producers and consumers
//! use the same topics, partitions and policies.
//!
//! ```
//! use std::time::Duration;
//! use pelton::{Engine, server::Server};
//!
//! let engine = Engine::in_memory().open()?;
//! let server = Server::builder()
//!     .pulsar("127.0.0.1:0")
//!     .admin("127.0.0.1:0")
//!     .start(&engine)?;
//! println!("clients connect to {}", server.pulsar_url().unwrap());
//!
//! server.shutdown(Duration::from_secs(5));
//! engine.shutdown(Duration::from_secs(5));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The shards serve the Pulsar connections, and the admin API has a thread of its own. The server
//! needs no async runtime, and can be started, stopped and dropped inside one.

mod builder;
mod error;

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use crate::error::Error;
use crate::pending::{Pending, poll_reply};
use crate::wait::WaitPolicy;

pub use builder::ServerBuilder;

/// The time that connections get to drain when a [`Server`] is dropped.
const DROP_WAIT: Duration = Duration::from_secs(5);

/// The time beyond the deadline for the shards to close connections, and the server its files.
const EXIT_GRACE: Duration = Duration::from_secs(2);

/// A running server. An engine has at most one at a time.
///
/// It does not keep the engine running. Dropping it calls [`shutdown`](Server::shutdown) with a
/// timeout of 5 seconds.
#[must_use = "a server stops when it is dropped"]
pub struct Server {
    /// `None` once it is stopping.
    running: Option<pelton_server::Server>,
    admin: Option<SocketAddr>,
    wait: WaitPolicy,
}

impl Server {
    /// Returns a builder for a server. It has no port until one is set.
    pub fn builder() -> ServerBuilder {
        ServerBuilder::new()
    }

    /// Returns the URL to give to Pulsar clients, or `None` without a Pulsar port.
    #[must_use]
    pub fn pulsar_url(&self) -> Option<&str> {
        Some(self.running.as_ref()?.urls().first()?)
    }

    /// Returns the URL to give to Pulsar clients that use TLS, or `None` without such a port.
    #[must_use]
    pub fn pulsar_tls_url(&self) -> Option<&str> {
        Some(self.running.as_ref()?.tls_urls().first()?)
    }

    /// Returns the address that the admin port is bound to, or `None` without one.
    #[must_use]
    pub fn admin_addr(&self) -> Option<SocketAddr> {
        self.admin
    }

    /// Reads the certificate, keys and passwords again. Open connections are not affected.
    ///
    /// # Errors
    /// Fails if a file is unusable. The previous ones then stay in effect.
    pub fn reload(&self) -> Result<(), Error> {
        let result = self
            .running
            .as_ref()
            .map_or(Ok(()), |server| server.reload());
        result.map_err(|it| error::security(&it))
    }

    /// Stops the server gracefully, and leaves the engine running.
    ///
    /// Closes the ports, sends outstanding receipts and tells clients to reconnect. Connections
    /// that have not finished after `wait` are dropped. Blocks until the engine can have another
    /// server, for at most `wait` plus 2 seconds. On a thread that runs a shard, this starts the
    /// shutdown and returns immediately.
    pub fn shutdown(mut self, wait: Duration) {
        self.stop(wait)
            .wait_timeout(wait.saturating_add(EXIT_GRACE));
    }

    /// The non-blocking form of [`Server::shutdown`]. Dropping the result does not cancel the
    /// shutdown.
    pub fn begin_shutdown(mut self, wait: Duration) -> Pending<()> {
        self.stop(wait)
    }

    fn stop(&mut self, wait: Duration) -> Pending<()> {
        let Some(server) = self.running.take() else {
            return Pending::ready(());
        };
        if self.wait.is_forked() {
            // In a forked child, the server's threads do not exist and its sockets are shared with
            // the parent, so it must not be stopped from here.
            std::mem::forget(server);
            return Pending::ready(());
        }
        let stopped = server.stop(wait);
        Pending::new(self.wait, move |waker| {
            poll_reply(&stopped, waker).map(drop)
        })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop(DROP_WAIT).wait_timeout(DROP_WAIT + EXIT_GRACE);
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server")
            .field("pulsar_url", &self.pulsar_url())
            .field("admin_addr", &self.admin)
            .finish_non_exhaustive()
    }
}
