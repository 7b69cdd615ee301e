//! One connection to each NATS server, so that an append can go straight to the leader of its stream.
//! Through any other server it takes one more round trip, and its bytes are copied once more.

use std::sync::Arc;
use std::time::Duration;

use async_nats::connection::State;
use async_nats::jetstream::Context;
use async_nats::{Event, ServerInfo};
use pelton_shard::log;

use crate::error::{Error, Result};
use crate::nats::{Connector, attempt_context, check_version, host_of};
use crate::task::boxed;

/// The time after which a server that has not answered is reported.
const CONNECT_PATIENCE: Duration = Duration::from_secs(10);

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Servers(Arc<[Server]>);

#[derive(Clone, Debug)]
pub(crate) struct Server {
    client: async_nats::Client,
    jetstream: Context,
}

impl Server {
    /// Returns `None` while the connection is broken.
    pub(crate) fn jetstream(&self) -> Option<&Context> {
        (self.client.connection_state() == State::Connected).then_some(&self.jetstream)
    }

    /// The other connections work without this server, so a mistyped URL would go unnoticed.
    async fn report_if_unreachable(self, host: String) {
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
                jetstream: attempt_context(&client),
                client,
            };
            tokio::spawn(boxed(
                server.clone().report_if_unreachable(host_of(address)),
            ));
            servers.push(server);
        }
        Ok(Servers(servers.into()))
    }

    /// Returns the connected server of this name.
    pub(crate) fn find(&self, name: &str) -> Option<Server> {
        let (server, _) = self.connected().find(|(_, it)| it.server_name == name)?;
        Some(server.clone())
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
