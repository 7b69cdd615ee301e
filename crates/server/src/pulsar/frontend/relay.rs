//! Takes a client from a node's port to the logical shard that its CONNECT names.
//!
//! A shard of this node gets the socket. For any other, a thread copies the bytes to and from the owner,
//! which authenticates the client and enforces the limits.
//!
//! Each relayed connection takes three file descriptors. If the node later needs those descriptors
//! for more shards, it closes some relayed connections.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd as _;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pelton_shard::cluster::Cluster;
use pelton_shard::{log, net, spawn_named};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, Interest};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::task::{self, LocalSet};
use tokio::{runtime, time};
use tokio_rustls::server::TlsStream;

use super::transfers::{Arrival, InTransit, Outlet};
use crate::peers::{self, Ticket};
use crate::pulsar::transport::{READ_BYTES, Socket};
use crate::state::{Shared, count};

/// The owner closes a connection that is not read for this long, but the relay would not notice.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// The time for a client to read the last responses and close its side.
const LINGER: Duration = Duration::from_secs(1);

/// The plaintext of one TLS record.
const RECORD_BYTES: usize = 16 << 10;

/// Cheap to clone. The thread ends with the last clone.
#[derive(Clone, Debug)]
pub(crate) struct Relay {
    cluster: Arc<dyn Cluster>,
    local: watch::Sender<BTreeMap<u32, Outlet>>,
    remote: mpsc::UnboundedSender<(u32, Arrival, InTransit)>,
    is_draining: watch::Sender<bool>,
    /// The limit of [`Relay::shed`].
    descriptors_max: watch::Sender<u64>,
}

impl Relay {
    pub(crate) fn start(cluster: Arc<dyn Cluster>) -> io::Result<Relay> {
        let runtime = runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let (remote, mut arrivals) = mpsc::unbounded_channel();
        let (is_draining, draining) = watch::channel(false);
        let descriptors_max = watch::Sender::new(u64::MAX);
        let relay = Relay {
            cluster: Arc::clone(&cluster),
            local: watch::Sender::default(),
            remote,
            is_draining,
            descriptors_max: descriptors_max.clone(),
        };
        spawn_named("pelton-relay", move || {
            LocalSet::new().block_on(&runtime, async {
                while let Some((shard, arrival, counted)) = arrivals.recv().await {
                    let (cluster, mut draining) = (Arc::clone(&cluster), draining.clone());
                    let (mut counted, limit) =
                        (Some(Counted::new(counted)), descriptors_max.subscribe());
                    task::spawn_local(async move {
                        let stop = async {
                            tokio::select! {
                                _ = draining.wait_for(|it| *it) => {}
                                () = wait_until_shed(&mut counted, limit) => {}
                            }
                        };
                        // After a failure the client reconnects.
                        let _ = forward(&*cluster, shard, arrival, stop).await;
                    });
                }
            });
        })?;
        Ok(relay)
    }

    pub(super) fn add_shard(&self, shard: u32, outlet: Outlet) {
        self.local
            .send_modify(|all| drop(all.insert(shard, outlet)));
    }

    pub(crate) fn remove_shard(&self, shard: u32) {
        self.local.send_modify(|all| drop(all.remove(&shard)));
    }

    /// Stops passing requests on. Each connection closes after its outstanding receipts.
    pub(crate) fn drain(&self) {
        self.is_draining.send_replace(true);
    }

    /// Closes connections in the same way, until all of the node have at most this many descriptors.
    pub(super) fn shed(&self, descriptors_max: u64) {
        self.descriptors_max.send_replace(descriptors_max);
    }

    /// Takes a client of this node's port.
    pub(super) fn send(&self, shard: u32, arrival: Arrival, shared: &Arc<Shared>) {
        match self.cluster.shard_status(shard).is_local {
            true => self.hand_over(shard, arrival, shared),
            false => drop(self.remote.send((shard, arrival, InTransit::new(shared)))),
        }
    }

    /// Takes a client that another node relays.
    pub(crate) fn receive(
        &self,
        shard: u32,
        stream: TlsStream<TcpStream>,
        ticket: Ticket,
        shared: &Arc<Shared>,
    ) -> io::Result<()> {
        let (stream, session) = stream.into_inner();
        let stream = net::TcpStream::from_std(stream.into_std()?);
        let arrival = Arrival {
            socket: Socket::with_session(stream, session, ticket.common_name),
            peer: ticket.address,
            input: Vec::new(),
        };
        self.hand_over(shard, arrival, shared);
        Ok(())
    }

    /// Closes the socket if the shard has just left.
    fn hand_over(&self, shard: u32, arrival: Arrival, shared: &Arc<Shared>) {
        if let Some(outlet) = self.local.borrow().get(&shard) {
            outlet.send(arrival, shared);
        }
    }
}

/// Counts a connection as open and relayed.
struct Counted(InTransit);

impl Counted {
    fn new(open: InTransit) -> Counted {
        count(&open.counters().relayed);
        Counted(open)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.counters().relayed.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Drops `counted` before the connection has closed, or all others would be shed too.
async fn wait_until_shed(counted: &mut Option<Counted>, mut limit: watch::Receiver<u64>) {
    while limit.changed().await.is_ok() {
        if let Some(shed) = counted.take_if(|it| it.0.counters().descriptors() > *limit.borrow()) {
            count(&shed.0.counters().shed);
            log!(
                WARN,
                "descriptor_limit",
                "closed a relayed connection to leave open files to the logical shards; raise the limit with ulimit -n"
            );
            return;
        }
    }
}

/// Passes no more requests on once `stop` is ready.
async fn forward(
    cluster: &dyn Cluster,
    shard: u32,
    arrival: Arrival,
    stop: impl Future<Output = ()>,
) -> io::Result<()> {
    let ticket = Ticket {
        shard: Some(shard),
        address: arrival.peer,
        is_tls: matches!(arrival.socket, Socket::Tls(_)),
        common_name: arrival.socket.certified_name(),
    };
    let client = Client::new(arrival.socket)?;
    peers::with_owner(cluster, shard, &ticket, async |owner| {
        let (from_owner, mut to_owner) = tokio::io::split(owner);
        let mut requests = pin!(async {
            tokio::select! {
                biased;
                () = stop => {}
                _ = copy_requests(&client, arrival.input, &mut to_owner) => {}
            }
            // The owner still sends the receipts of what it has read.
            let _ = to_owner.shutdown().await;
            // Closing a socket with unread input would discard those.
            copy_requests(&client, Vec::new(), tokio::io::sink()).await
        });
        let mut responses = pin!(copy_responses(from_owner, &client));
        tokio::select! {
            _ = &mut requests => responses.await,
            _ = &mut responses => {
                client.socket.borrow_mut().close();
                time::timeout(LINGER, requests).await?
            }
        }
    })
    .await
}

/// A socket that both directions of a relay use.
struct Client {
    socket: RefCell<Socket>,
    /// A second descriptor of it, for tokio to poll.
    events: TcpStream,
}

impl Client {
    fn new(mut socket: Socket) -> io::Result<Client> {
        Ok(Client {
            events: TcpStream::from_std(socket.stream().as_fd().try_clone_to_owned()?.into())?,
            socket: RefCell::new(socket),
        })
    }

    /// Repeats `action` until it does not block.
    async fn when<T>(
        &self,
        interest: Interest,
        mut action: impl FnMut(&mut Socket) -> io::Result<T>,
    ) -> io::Result<T> {
        let attempt = || action(&mut self.socket.borrow_mut());
        self.events.async_io(interest, attempt).await
    }
}

thread_local! {
    /// Shared, so that an idle connection holds no buffer of this size.
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// Writes `input`, and then all that the client sends.
async fn copy_requests(
    client: &Client,
    mut input: Vec<u8>,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let read = |socket: &mut Socket| {
        SCRATCH.with_borrow_mut(|scratch| {
            let count = socket.read(scratch)?;
            Ok(scratch[..count].to_vec())
        })
    };
    loop {
        to.write_all(&std::mem::take(&mut input)).await?;
        to.flush().await?;
        match client.when(Interest::READABLE, read).await {
            Ok(bytes) if bytes.is_empty() => return Ok(()),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            result => input = result?,
        }
    }
}

async fn copy_responses(mut from: impl AsyncRead + Unpin, client: &Client) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(RECORD_BYTES);
    while from.read_buf(&mut buffer).await? > 0 {
        let mut rest = &buffer[..];
        let write = client.when(Interest::WRITABLE, |it| it.write_all(&mut rest));
        time::timeout(WRITE_TIMEOUT, write).await??;
        buffer.clear();
    }
    Ok(())
}
