//! One connection to each NATS server, so that an append can go straight to the leader of its stream.
//! Through any other server it takes one more round trip, and its bytes are copied once more.
//!
//! These connections also show which servers reach each other.

use std::sync::Arc;
use std::time::Duration;

use async_nats::connection::State;
use async_nats::jetstream::Context;
use async_nats::{Event, ServerAddr, ServerInfo};
use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _};
use pelton_shard::log;

use super::nats::{Connector, Nats, attempt_context, check_version, host_of, payload_bytes_max};
use crate::error::{Error, Result};
use crate::task::boxed;

/// The time after which a server that has not answered is reported.
const CONNECT_PATIENCE: Duration = Duration::from_secs(10);

const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// The probes in a row that reach only a minority of the servers before a connection moves.
const CUT_OFF_AFTER: u32 = 3;

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Servers(Arc<[Server]>);

#[derive(Clone, Debug)]
pub(crate) struct Server {
    address: ServerAddr,
    client: async_nats::Client,
    jetstream: Context,
}

impl Server {
    /// Returns `None` while the connection is broken.
    pub(crate) fn jetstream(&self) -> Option<&Context> {
        (self.client.connection_state() == State::Connected).then_some(&self.jetstream)
    }

    /// The other connections work without this server, so a mistyped URL would go unnoticed.
    async fn report_if_unreachable(self) {
        let host = host_of(&self.address);
        tokio::time::sleep(CONNECT_PATIENCE).await;
        if self.jetstream().is_none() {
            log!(
                WARN,
                "nats_connection",
                "NATS: cannot connect to {host}; trying again"
            );
        }
    }
}

impl Servers {
    /// Connects in the background, and for as long as it takes.
    pub(crate) async fn connect(connector: &Connector) -> Result<Servers> {
        let mut servers = Vec::new();
        for address in connector.servers() {
            let host = host_of(address);
            let connect = connector.options().event_callback(move |event| {
                match event {
                    Event::Connected => log!(INFO, "nats_connection", "NATS: connected to {host}"),
                    Event::Disconnected => {
                        log!(WARN, "nats_connection", "NATS: disconnected from {host}")
                    }
                    _ => {}
                }
                std::future::ready(())
            });
            let client = connect.retry_on_initial_connect().connect(address).await;
            let client = client.map_err(|it| Error::nats("connect", it))?;
            let server = Server {
                address: address.clone(),
                jetstream: attempt_context(&client),
                client,
            };
            tokio::spawn(boxed(server.clone().report_if_unreachable()));
            servers.push(server);
        }
        Ok(Servers(servers.into()))
    }

    /// Moves `nats` away from any server that passes its messages on to only a minority. Asking that
    /// server would not do: if it leads JetStream, it answers as usual for up to 20 s.
    pub(crate) async fn avoid_cut_off(self, nats: Nats) {
        let (subject, mut inboxes, mut failures) = (nats.client.new_inbox(), Vec::new(), 0);
        for server in self.0.iter() {
            let inbox = server.client.subscribe(subject.clone()).await;
            inboxes.extend(inbox.map(|inbox| (server, inbox)));
        }
        while nats
            .client
            .publish(subject.clone(), Bytes::new())
            .await
            .is_ok()
        {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let (mut reached, mut missed) = (0, Vec::new());
            for (server, inbox) in &mut inboxes {
                match std::iter::from_fn(|| inbox.next().now_or_never()?).count() {
                    0 => missed.extend(server.jetstream().map(|_| server.address.clone())),
                    _ => reached += 1,
                }
            }
            nats.set_has_peers(2 * reached > self.0.len());
            // If not even its own server is reached, the connection is merely busy or broken.
            failures = if (1..missed.len()).contains(&reached) {
                failures + 1
            } else {
                0
            };
            if let Some(next) = fastrand::choice(missed).filter(|_| failures >= CUT_OFF_AFTER) {
                let name = nats.client.server_info().server_name;
                nats.move_to(
                    next,
                    &format!("NATS: server {name:?} is cut off from its peers"),
                )
                .await;
                failures = 0;
            }
        }
    }

    /// Returns the connected server of this name.
    pub(crate) fn find(&self, name: &str) -> Option<Server> {
        let (server, _) = self.connected().find(|(_, it)| it.server_name == name)?;
        Some(server.clone())
    }

    /// Returns the largest payload that all connected servers take, since any of them can be a leader.
    pub(crate) fn payload_bytes_max(&self) -> usize {
        let connected = self.0.iter().filter(|it| it.jetstream().is_some());
        let limits = connected.map(|it| payload_bytes_max(&it.client));
        limits.min().unwrap_or(usize::MAX)
    }

    /// Fails if a connected server is too old, since any of them can become a leader.
    pub(crate) fn check_versions(&self) -> Result<()> {
        self.connected()
            .try_for_each(|(_, it)| check_version(&it.server_name, &it.version))
    }

    fn connected(&self) -> impl Iterator<Item = (&Server, ServerInfo)> {
        let connected = self.0.iter().filter(|it| it.jetstream().is_some());
        connected.filter_map(|it| Some((it, it.client.try_server_info()?)))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;
    use crate::options::Options;

    /// Starts a server that only introduces itself, and returns its URL.
    async fn introduce(version: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("nats://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (input, mut output) = listener.accept().await?.0.into_split();
            let info = serde_json::json!({ "server_name": version, "version": version });
            output
                .write_all(format!("INFO {info}\r\n").as_bytes())
                .await?;
            let mut lines = BufReader::new(input).lines();
            while let Some(line) = lines.next_line().await? {
                if line == "PING" {
                    output.write_all(b"PONG\r\n").await?;
                }
            }
            std::io::Result::Ok(())
        });
        url
    }

    #[tokio::test]
    async fn any_old_server_is_refused() {
        let servers = vec![introduce("2.15.0").await, introduce("2.12.1").await];
        let connector = Connector::new(&Options {
            servers,
            ..Options::default()
        });
        let servers = Servers::connect(&connector.unwrap()).await.unwrap();
        while servers.find("2.15.0").and(servers.find("2.12.1")).is_none() {
            tokio::task::yield_now().await;
        }
        let error = servers.check_versions().unwrap_err().to_string();
        assert!(error.contains("has version \"2.12.1\""), "{error}");
    }
}
