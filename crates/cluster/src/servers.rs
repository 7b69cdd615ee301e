//! One connection to each NATS server, so that an append can go straight to the leader of its stream.
//! Through any other server it takes one more round trip, and its bytes are copied once more.

use std::sync::Arc;

use async_nats::connection::State;
use async_nats::jetstream::Context;

use crate::error::{Error, Result};
use crate::nats::{attempt_context, check_version, connect_options, parse_servers};
use crate::options::Options;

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
}

impl Servers {
    /// Connects in the background, and for as long as it takes.
    pub(crate) async fn connect(options: &Options) -> Result<Servers> {
        let (addresses, mut servers) = (parse_servers(options)?, Vec::new());
        for address in &addresses {
            let connect = connect_options(options, &addresses)?;
            let client = connect.retry_on_initial_connect().connect(address).await;
            let client = client.map_err(|it| Error::nats("connect", it))?;
            servers.push(Server {
                jetstream: attempt_context(&client),
                client,
            });
        }
        Ok(Servers(servers.into()))
    }

    /// Returns the connected server of this name.
    pub(crate) fn find(&self, name: &str) -> Option<Server> {
        self.connected()
            .find(|it| it.client.server_info().server_name == name)
            .cloned()
    }

    /// Fails if a connected server is too old, since any of them can become a leader.
    pub(crate) fn check_versions(&self) -> Result<()> {
        let mut infos = self.connected().map(|it| it.client.server_info());
        infos.try_for_each(|it| check_version(&it.server_name, &it.version))
    }

    fn connected(&self) -> impl Iterator<Item = &Server> {
        self.0.iter().filter(|it| it.jetstream().is_some())
    }
}
