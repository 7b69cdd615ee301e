//! Tracks the server that leads a stream. A wrong guess costs only time, since every server forwards.

use std::time::Duration;

use async_nats::jetstream::Context;
use async_nats::jetstream::stream::Stream;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::jetstream::servers::{Server, Servers};
use crate::task::boxed;

const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The channels serve as shared cells, and have no receivers.
#[derive(Clone, Debug)]
pub(super) struct Leader {
    servers: Servers,
    stream: Stream<()>,
    server: watch::Sender<Option<Server>>,
    refresh_at: watch::Sender<Instant>,
}

impl Leader {
    pub(super) fn new(servers: Servers, stream: Stream<()>) -> Leader {
        Leader {
            servers,
            stream,
            server: watch::Sender::new(None),
            refresh_at: watch::Sender::new(Instant::now()),
        }
    }

    /// Returns the connection to the last known leader. Only use causes a query, so that idle streams
    /// cost NATS nothing.
    pub(super) fn jetstream(&self) -> Option<Context> {
        if *self.refresh_at.borrow() <= Instant::now() {
            self.refresh_at
                .send_replace(Instant::now() + REFRESH_INTERVAL);
            let (servers, stream, server) = (
                self.servers.clone(),
                self.stream.clone(),
                self.server.clone(),
            );
            tokio::spawn(boxed(async move {
                let name = stream
                    .get_info()
                    .await
                    .ok()
                    .and_then(|it| it.cluster?.leader);
                server.send_replace(name.and_then(|name| servers.find(&name)));
            }));
        }
        self.server.borrow().as_ref()?.jetstream().cloned()
    }

    /// Avoids the direct connection for an interval, in case that is what has failed.
    pub(super) fn forget(&self) {
        self.server.send_replace(None);
        self.refresh_at
            .send_replace(Instant::now() + REFRESH_INTERVAL);
    }
}
