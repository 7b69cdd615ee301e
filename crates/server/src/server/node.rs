//! Runs an engine and a server for each logical shard that a node of a cluster owns.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use pelton_shard::cluster::{Cluster, Endpoints, Host, NodeKeys};
use pelton_shard::net::TcpListener;
use pelton_shard::{Control, EngineOptions, Replica, ReplyFrom, Runtime, ShardLoad, Volume, reply};
use tokio::sync::{mpsc, watch};

use super::{BoundServer, Server, ServerOptions, ShardPorts, StartError};
use crate::admin::{IncomingCall, NodeLink, Relayed, ShardServers};
use crate::member::Member;
use crate::peers::Identity;
use crate::pulsar::Relay;
use crate::state::Shared;

/// The time for a shard's clients to get their last responses before a handover.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// The time for its engine to store what it has accepted.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The logical shards of a node.
#[derive(Debug)]
pub struct ClusterServer {
    front: Arc<Shared>,
    member: Member,
    endpoints: Endpoints,
    keys: NodeKeys,
    relay: Relay,
    options: ServerOptions,
    ports: ShardPorts,
    engine: EngineOptions,
    #[expect(
        clippy::disallowed_types,
        reason = "only the cluster's threads lock it, to start and stop shards"
    )]
    running: std::sync::Mutex<BTreeMap<u32, (Server, Runtime)>>,
    /// The same servers, for the admin thread.
    servers: watch::Sender<ShardServers>,
    calls: mpsc::UnboundedSender<IncomingCall>,
}

impl ClusterServer {
    /// Starts the node's front server on `runtime`, which never gets a topic. Each logical shard is
    /// opened with `engine`, and listens on `port_base` plus its number, or with 0 on a free port.
    ///
    /// # Errors
    /// See [`BoundServer::start`].
    pub fn start(
        mut bound: BoundServer,
        runtime: &Runtime,
        cluster: Arc<dyn Cluster>,
        engine: EngineOptions,
        port_base: u16,
    ) -> Result<(Server, ClusterServer), StartError> {
        let ports = ShardPorts {
            shards: cluster.shards() as usize,
            base: port_base,
        };
        let (member, options) = (
            Member {
                cluster,
                shard: None,
            },
            bound.options.clone(),
        );
        check_ports(&bound, ports)?;
        let admin = bound.admin.as_ref().and_then(|it| it.local_addr().ok());
        let admin_url = match &options.advertised.admin {
            Some(address) => Some(format!("http://{address}")),
            None => admin.map(|it| options.advertised_url("http", it)),
        };
        let identity = Identity::generate().map_err(StartError::Relay)?;
        let relay = Relay::start(Arc::clone(&member.cluster)).map_err(StartError::Relay)?;
        let keys = identity.keys().clone();
        let (servers, (calls, incoming)) = (watch::Sender::default(), mpsc::unbounded_channel());
        bound.member = Some(member.clone());
        let link = NodeLink {
            member: member.clone(),
            servers: servers.subscribe(),
            calls: incoming,
        };
        let relayed = Relayed {
            identity,
            relay: relay.clone(),
        };
        (bound.node, bound.relay) = (Some((link, relayed)), Some(relay.clone()));
        let front = bound.start(runtime)?;
        let node = ClusterServer {
            front: Arc::clone(&front.shared),
            member,
            endpoints: endpoints(&front, admin_url),
            keys,
            relay,
            options,
            ports,
            engine,
            running: Default::default(),
            servers,
            calls,
        };
        Ok((front, node))
    }

    /// Returns the addresses of the front server.
    #[must_use]
    pub fn endpoints(&self) -> Endpoints {
        self.endpoints.clone()
    }

    /// Closes the connections that are relayed to other nodes, each after its outstanding receipts.
    pub fn drain_relay(&self) {
        self.relay.drain();
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<u32, (Server, Runtime)>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change<T>(&self, change: impl FnOnce(&mut BTreeMap<u32, (Server, Runtime)>) -> T) -> T {
        let mut running = self.running();
        let result = change(&mut running);
        let servers = running
            .iter()
            .map(|(shard, it)| (*shard, Arc::clone(&it.0.shared)));
        self.servers.send_replace(servers.collect());
        result
    }
}

/// Finds a port that is taken now, and not when its logical shard arrives.
fn check_ports(bound: &BoundServer, ports: ShardPorts) -> Result<(), StartError> {
    let mut held = Vec::new();
    for shard in (0..ports.shards as u32).filter(|_| ports.base > 0) {
        for (front, port) in [&bound.plain, &bound.tls]
            .into_iter()
            .zip(ports.logical(shard))
        {
            if let Some(Ok(front)) = front.first().map(TcpListener::local_addr) {
                let address = SocketAddr::new(front.ip(), port);
                held.push(
                    TcpListener::bind(address)
                        .map_err(|source| StartError::Listen { address, source })?,
                );
            }
        }
    }
    Ok(())
}

fn endpoints(server: &Server, admin_url: Option<String>) -> Endpoints {
    let [url, tls_url] = [server.urls(), server.tls_urls()].map(|urls| urls.first().cloned());
    Endpoints {
        url,
        tls_url,
        admin_url,
    }
}

impl Host for ClusterServer {
    fn start(&self, shard: u32, volume: Arc<dyn Volume>) -> Result<Endpoints, String> {
        let member = Member {
            shard: Some((shard, Arc::clone(&volume))),
            ..self.member.clone()
        };
        let replica = Some(Replica {
            volume,
            letters: Some(Arc::new(member.clone())),
        });
        let runtime = pelton_shard::open(EngineOptions {
            replica,
            ..self.engine.clone()
        });
        let runtime = runtime.map_err(|it| it.to_string())?;
        let [port, tls_port] = self.ports.logical(shard);
        let at = |front: &[SocketAddr], port| {
            front
                .iter()
                .map(|it| SocketAddr::new(it.ip(), port))
                .collect()
        };
        let options = ServerOptions {
            addresses: at(&self.options.addresses, port),
            tls_addresses: at(&self.options.tls_addresses, tls_port),
            ..self.options.clone()
        };
        let bound = BoundServer::bind_with(options, Arc::clone(&self.front.security));
        let (member, counters) = (Some(member), Arc::clone(&self.front.counters));
        let server = bound.and_then(|it| {
            BoundServer {
                member,
                counters,
                relay: Some(self.relay.clone()),
                ..it
            }
            .start(&runtime)
        });
        let server = server.map_err(|it| it.to_string())?;
        let endpoints = endpoints(&server, self.endpoints.admin_url.clone());
        self.change(|running| running.insert(shard, (server, runtime)));
        // A change since the catalog was loaded has not reached this server.
        self.on_records_changed();
        Ok(endpoints)
    }

    fn abort(&self, shard: u32) {
        if let Some((server, runtime)) = self.running().get(&shard) {
            server.drop_connections_after(Duration::ZERO);
            runtime.start_shutdown(Duration::ZERO, true);
        }
    }

    fn stop(&self, shard: u32) -> bool {
        self.relay.remove_shard(shard);
        let stopped = self.change(|running| running.remove(&shard));
        stopped.is_none_or(|(server, runtime)| {
            let is_aborted = server.shared.is_draining();
            let _ = server.stop(DRAIN_TIMEOUT).wait_timeout(DRAIN_TIMEOUT);
            runtime.shutdown(STOP_TIMEOUT, is_aborted).stored
        })
    }

    fn is_running(&self, shard: u32) -> bool {
        self.servers
            .borrow()
            .get(&shard)
            .is_some_and(|it| !it.handles[0].is_closed())
    }

    fn load(&self, shard: u32, closes_idle_memory: bool) -> Option<ReplyFrom<ShardLoad>> {
        let (reply, sample) = reply();
        let request = Control::Load {
            round: 0,
            closes_idle_memory,
            reply,
        };
        // A request that is refused gets no reply.
        drop(self.servers.borrow().get(&shard)?.handles[0].control(request));
        Some(sample)
    }

    fn answer(&self, shard: u32, request: Vec<u8>) -> ReplyFrom<Vec<u8>> {
        let (to, from) = reply();
        let _ = self.calls.send((shard, request, to));
        from
    }

    fn keys(&self) -> Option<NodeKeys> {
        Some(self.keys.clone())
    }

    fn on_records_changed(&self) {
        for shared in self.servers.borrow().values().chain([&self.front]) {
            drop(shared.catalog.reload());
        }
    }
}
