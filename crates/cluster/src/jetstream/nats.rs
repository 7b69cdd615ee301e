//! Connects to NATS, and refuses servers and streams that could lose acknowledged writes.

use std::future::ready;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_nats::jetstream::context::{GetStreamErrorKind, PublishError, PublishErrorKind};
use async_nats::jetstream::stream::{
    ClusterInfo, Config, Info, PersistenceMode, RetentionPolicy, StorageType,
};
use async_nats::jetstream::{self, Context, ContextBuilder, ErrorCode};
use async_nats::{
    Client, ConnectError, ConnectErrorKind, ConnectOptions, Event, ReconnectToServer, ServerAddr,
    Subject,
};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use pelton_shard::log;
use tokio::sync::watch;
use tokio::time::{self, Instant};

use super::elections::Elections;
use super::security::{parse_servers, refusal_hint, secure, without_credentials};
use crate::error::{Error, Result};
use crate::holds::{Holds, Notice};
use crate::options::Options;
use crate::retries::Retries;
use crate::task::boxed;

/// The replicas of every stream.
pub(crate) const REPLICAS: usize = 3;

/// Earlier servers have known faults in recovery and elections.
const VERSION_MIN: [u32; 2] = [2, 15];

/// The time after which a request is repeated. A request to a leader that has died gets no answer.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The time for a request that waits for an election, such as creating a stream.
const SETUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The time without JetStream after which a connection tries another server.
const USELESS_AFTER: Duration = Duration::from_secs(4);

/// The same for a server that reaches most of its peers, and so is probably waiting for an election.
const USELESS_WITH_PEERS_AFTER: Duration = Duration::from_secs(20);

/// The followers of a leader elect no other within 4 s of its last heartbeat.
const FOLLOWER_SILENCE_MAX: Duration = Duration::from_secs(3);

/// A connection that receives this much during an attempt may have the answer in its queue.
const BUSY_BYTES: u64 = 256 << 10;

/// The pause before a failed request is repeated.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A connection, which is reopened whenever it breaks.
#[derive(Clone, Debug)]
pub(crate) struct Nats {
    pub(crate) client: Client,
    pub(crate) jetstream: Context,
    /// The same with a longer timeout.
    pub(crate) setup: Context,
    /// Shared by all connections of a node.
    pub(crate) holds: Holds,
    /// Also shared, and with the node's object store.
    pub(crate) retries: Retries,
    pub(crate) elections: Elections,
    notices: Subject,
    /// The server for the next reconnection.
    next_server: watch::Sender<Option<ServerAddr>>,
    has_peers: Arc<AtomicBool>,
}

impl Nats {
    pub(crate) async fn connect(connector: &Connector) -> Result<Nats> {
        let servers = connector.servers();
        let next_server = watch::Sender::new(None);
        let asked = next_server.clone();
        // By itself the client prefers a server that accepts connections, even if that is all it does.
        let choose = move |_, _| {
            let next = asked.send_replace(None);
            ready(next.map(|addr| ReconnectToServer { addr, delay: None }))
        };
        let connect = connector
            .options()
            .reconnect_to_server_callback(choose)
            .event_callback(|event| async move {
                if let Event::ServerError(_) = event {
                    log!(WARN, "nats_connection", "NATS: {event}");
                }
            });
        let client = match connect.connect(servers).await {
            Ok(client) => client,
            Err(error) => return Err(connector.diagnose(error).await),
        };
        let nats = Nats {
            jetstream: attempt_context(&client),
            setup: ContextBuilder::new()
                .timeout(SETUP_TIMEOUT)
                .build(client.clone()),
            elections: Elections::follow(&client).await?,
            client,
            holds: connector.holds.clone(),
            retries: connector.retries.clone(),
            notices: connector.notices.clone(),
            next_server,
            has_peers: Arc::default(),
        };
        nats.check_server()?;
        tokio::spawn(boxed(nats.clone().leave_useless_servers(servers.to_vec())));
        Ok(nats)
    }

    /// A server that is cut off from its peers still answers pings, so the connection would never break.
    async fn leave_useless_servers(self, servers: Vec<ServerAddr>) {
        let (mut served, mut turn) = (Instant::now(), fastrand::usize(..servers.len()));
        loop {
            time::sleep(ATTEMPT_TIMEOUT).await;
            // Only a server that reaches the leader of JetStream, or is that leader, can answer this.
            let account = self.queued(self.setup.query_account()).await;
            let checked = account
                .and_then(|it| it.map_err(|it| it.to_string()))
                .map_err(|it| Error::nats("reach JetStream", it))
                .and_then(|_| self.check_server());
            let patience = match self.has_peers.load(Ordering::Relaxed) {
                true => USELESS_WITH_PEERS_AFTER,
                false => USELESS_AFTER,
            };
            match checked {
                Ok(()) => served = Instant::now(),
                Err(error) if served.elapsed() >= patience => {
                    turn = (turn + 1) % servers.len();
                    self.move_to(servers[turn].clone(), &error.to_string())
                        .await;
                    served = Instant::now();
                }
                Err(_) => {}
            }
        }
    }

    pub(crate) async fn move_to(&self, server: ServerAddr, reason: &str) {
        log!(WARN, "nats_connection", "{reason}; trying another server");
        self.next_server.send_replace(Some(server));
        let _ = self.client.force_reconnect().await;
    }

    /// Records whether the connected server is known to reach a majority of all.
    pub(crate) fn set_has_peers(&self, has_peers: bool) {
        self.has_peers.store(has_peers, Ordering::Relaxed);
    }

    /// Applies the notices of all nodes and backups to the holds, in the background.
    pub(crate) async fn follow_notices(&self) -> Result<()> {
        let notices = self.client.subscribe(self.notices.clone()).await;
        let mut notices = notices.map_err(|it| Error::nats("subscribe", it))?;
        let holds = self.holds.clone();
        holds.on_subscribed();
        tokio::spawn(boxed(async move {
            while let Some(message) = notices.next().await {
                // A later release may have more kinds.
                if let Ok(notice) = serde_json::from_slice(&message.payload) {
                    holds.apply(notice);
                }
            }
        }));
        Ok(())
    }

    pub(crate) async fn broadcast(&self, notice: Notice) {
        let notice = serde_json::to_vec(&notice).expect("a notice has no maps");
        let _ = self
            .client
            .publish(self.notices.clone(), notice.into())
            .await;
    }

    /// Tells all nodes, including this one, that JetStream is full. A leader steps down as it refuses a
    /// write, so the others would see only an election.
    pub(crate) fn on_full(&self) {
        let nats = self.clone();
        tokio::spawn(boxed(async move { nats.broadcast(Notice::Full).await }));
    }

    /// Notices a full JetStream, and describes the failure.
    pub(crate) fn on_write_failure(&self, error: &(dyn std::error::Error + 'static)) -> String {
        match error_code(error) {
            Some(ErrorCode::INSUFFICIENT_RESOURCES | ErrorCode::ACCOUNT_RESOURCES_EXCEEDED) => {
                self.on_full();
                format!("JetStream is full ({error})")
            }
            _ => write_failure(error),
        }
    }

    /// Waits for a request of `setup` for one attempt, and longer while the connection is busy. An
    /// abandoned answer still arrives, so asking again would only lengthen the queue.
    pub(crate) async fn queued<T>(&self, request: impl Future<Output = T>) -> Result<T, String> {
        let received = || self.client.statistics().in_bytes.load(Ordering::Relaxed);
        let mut request = Box::pin(request);
        loop {
            let before = received();
            match time::timeout(ATTEMPT_TIMEOUT, &mut request).await {
                Ok(answer) => return Ok(answer),
                Err(_) if received() - before < BUSY_BYTES => return Err("timed out".to_owned()),
                Err(_) => {}
            }
        }
    }

    /// Checks the server that is connected now.
    pub(crate) fn check_server(&self) -> Result<()> {
        let info = self.client.server_info();
        check_version(&info.server_name, &info.version)?;
        match info.jetstream && info.cluster.is_some() {
            true => Ok(()),
            false => Err(Error::Unsafe(format!(
                "server {:?} is not one of a cluster of at least {REPLICAS} with JetStream",
                info.server_name
            ))),
        }
    }

    /// Returns the largest payload that leaves room for headers.
    pub(crate) fn payload_bytes_max(&self) -> usize {
        payload_bytes_max(&self.client)
    }
}

/// Like [`Nats::payload_bytes_max`], for any connection.
pub(super) fn payload_bytes_max(client: &Client) -> usize {
    client.max_payload().clamp(2 << 10, 1 << 20) - (1 << 10)
}

/// The servers, and the timeouts, credentials and TLS settings that all connections share.
#[derive(Clone)]
pub(crate) struct Connector {
    servers: Vec<ServerAddr>,
    options: ConnectOptions,
    refusal_hint: String,
    holds: Holds,
    retries: Retries,
    notices: Subject,
}

impl Connector {
    /// Reads the credentials and certificates.
    pub(crate) fn new(options: &Options) -> Result<Connector> {
        let servers = parse_servers(options)?;
        let connect = ConnectOptions::new()
            .name(format!("pelton {}", options.node))
            // Membership must be fixed, and an operator may have put proxies in between.
            .ignore_discovered_servers()
            .ping_interval(ATTEMPT_TIMEOUT)
            .connection_timeout(2 * ATTEMPT_TIMEOUT)
            .reconnect_delay_callback(|attempts| {
                RETRY_DELAY * attempts.saturating_sub(1).min(5) as u32
            })
            .request_timeout(None);
        Ok(Connector {
            options: secure(connect, options, &servers)?,
            servers: servers.into_iter().map(without_credentials).collect(),
            refusal_hint: refusal_hint(options),
            holds: Holds::default(),
            retries: Retries::default(),
            notices: format!("{}.notices", options.name).into(),
        })
    }

    pub(crate) fn servers(&self) -> &[ServerAddr] {
        &self.servers
    }

    pub(crate) fn options(&self) -> ConnectOptions {
        self.options.clone()
    }

    /// `last` is the client's last attempt, and names no server. If there are several, each is tried by
    /// itself, because one that is down would hide why the others refuse.
    async fn diagnose(&self, last: ConnectError) -> Error {
        let describe = |host: &str, error: &ConnectError| match error.kind() {
            ConnectErrorKind::AuthorizationViolation => {
                format!("cannot connect to {host}: {error} ({})", self.refusal_hint)
            }
            _ => format!("cannot connect to {host}: {error}"),
        };
        let mut causes = Vec::new();
        if self.servers.len() > 1 {
            let attempt = async |server| {
                let error = self.options().connect(server).await.err()?;
                Some(describe(&host_of(server), &error))
            };
            let attempts = join_all(self.servers.iter().map(attempt)).await;
            causes.extend(attempts.into_iter().flatten());
        }
        if causes.is_empty() {
            let hosts = Vec::from_iter(self.servers.iter().map(host_of));
            causes.push(describe(&hosts.join(", "), &last));
        }
        Error::Nats(causes.join("; "))
    }
}

pub(crate) fn host_of(server: &ServerAddr) -> String {
    format!("{}:{}", server.host(), server.port())
}

/// Describes a failed write to a stream or a bucket. The client reports a missing stream whenever nobody
/// answers for it, as in every election.
fn write_failure(error: &(dyn std::error::Error + 'static)) -> String {
    match cause(error).map(PublishError::kind) {
        Some(PublishErrorKind::StreamNotFound) => "it has no leader or does not exist".to_owned(),
        _ => error.to_string(),
    }
}

pub(crate) fn error_code(error: &(dyn std::error::Error + 'static)) -> Option<ErrorCode> {
    cause(error).map(jetstream::Error::error_code)
}

fn cause<'a, T: std::error::Error + 'static>(
    error: &'a (dyn std::error::Error + 'static),
) -> Option<&'a T> {
    std::iter::successors(Some(error), |it| it.source()).find_map(|it| it.downcast_ref())
}

pub(crate) fn is_missing(kind: &GetStreamErrorKind) -> bool {
    matches!(kind, GetStreamErrorKind::JetStream(it) if it.error_code() == ErrorCode::STREAM_NOT_FOUND)
}

/// Returns the sequences of a stream, unless the answer may lack acknowledged ones.
pub(crate) fn current_bounds(info: Result<Info, impl ToString>) -> Result<Range<u64>, String> {
    let Info { cluster, state, .. } = info.map_err(|it| it.to_string())?;
    match cluster.as_ref().is_none_or(is_from_leader) {
        true => Ok(state.first_sequence.max(1)..state.last_sequence + 1),
        false => Err("it has no leader".to_owned()),
    }
}

/// A follower can answer from what it has applied so far, and a leader that is cut off does so for up
/// to 20 s. The replicas are all but the server that answers.
fn is_from_leader(
    ClusterInfo {
        leader, replicas, ..
    }: &ClusterInfo,
) -> bool {
    // A replica that was never heard has a silence of zero.
    let heard = replicas
        .iter()
        .filter(|it| !it.active.is_zero() && it.active < FOLLOWER_SILENCE_MAX);
    let is_own = |leader: &String| replicas.iter().all(|it| it.name != *leader);
    leader.as_ref().is_some_and(is_own) && 2 * heard.count() >= replicas.len()
}

/// Returns a context whose requests time out soon enough to be repeated.
pub(crate) fn attempt_context(client: &Client) -> Context {
    ContextBuilder::new()
        .timeout(ATTEMPT_TIMEOUT)
        .build(client.clone())
}

/// Repeats a step that NATS has failed, for as long as an election can take.
pub(crate) async fn retry_during_election<T, F: Future<Output = Result<T>>>(
    mut attempt: impl FnMut() -> F,
) -> Result<T> {
    let deadline = Instant::now() + 3 * SETUP_TIMEOUT;
    loop {
        match attempt().await {
            Err(Error::Nats(_)) if Instant::now() < deadline => time::sleep(RETRY_DELAY).await,
            result => return result,
        }
    }
}

pub(crate) fn check_version(server: &str, version: &str) -> Result<()> {
    let mut numbers = version.split(['.', '-']).map(|it| it.parse().unwrap_or(0));
    let [major, minor] = VERSION_MIN;
    match [(); 2].map(|()| numbers.next().unwrap_or(0)) >= VERSION_MIN {
        true => Ok(()),
        false => Err(Error::Unsafe(format!(
            "server {server:?} has version {version:?}; upgrade all servers to {major}.{minor} or later"
        ))),
    }
}

/// Checks a stream that an operator may have created or changed. A bucket keeps only the last message
/// of each subject.
pub(crate) fn check_stream(config: &Config, is_bucket: bool) -> Result<()> {
    let remedies = [
        (config.num_replicas < REPLICAS, "at least 3 replicas"),
        (config.storage != StorageType::File, "file storage"),
        (
            config.persist_mode == Some(PersistenceMode::Async),
            "the default persist mode",
        ),
        (
            config.retention != RetentionPolicy::Limits,
            "the retention policy `limits`",
        ),
        (!config.max_age.is_zero(), "no maximum age"),
        (config.max_bytes > 0, "no maximum size"),
        (
            !is_bucket && (1..1 << 20).contains(&config.max_message_size),
            "no maximum message size below 1 MiB",
        ),
        (config.max_messages > 0, "no maximum number of messages"),
        (
            !is_bucket && config.max_messages_per_subject > 0,
            "no limit per subject",
        ),
    ];
    match remedies.iter().find(|(is_wrong, _)| *is_wrong) {
        Some((_, remedy)) => Err(Error::Unsafe(format!(
            "stream {} must have {remedy}",
            config.name
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use async_nats::jetstream::kv::{PutError, PutErrorKind, UpdateError};
    use serde_json::json;
    use tokio::net::TcpListener;

    use super::*;

    fn connector(url: &str) -> Result<Connector> {
        Connector::new(&Options {
            servers: vec![url.to_owned()],
            ..Options::default()
        })
    }

    #[test]
    fn a_write_that_nobody_answers_suggests_an_election() {
        let unanswered = || PublishError::new(PublishErrorKind::StreamNotFound);
        for text in [
            write_failure(&unanswered()),
            write_failure(&PutError::with_source(PutErrorKind::Ack, unanswered())),
            write_failure(&UpdateError::from(unanswered())),
        ] {
            assert_eq!(text, "it has no leader or does not exist");
        }
        let other = PublishError::new(PublishErrorKind::BrokenPipe);
        assert_eq!(write_failure(&other), "broken pipe");
    }

    #[test]
    fn only_a_leader_that_hears_a_quorum_is_believed() {
        for (leader, [b, c], expected) in [
            (Some("a"), [1, 60], true),
            (Some("a"), [4, 4], false),
            (Some("a"), [0, 4], false),
            (Some("b"), [1, 1], false),
            (None, [1, 1], false),
        ] {
            let peer = |name, s: u64| json!({ "name": name, "current": true, "active": s * 1_000_000_000 });
            let info = json!({ "leader": leader, "replicas": [peer("b", b), peer("c", c)] });
            let info = serde_json::from_value(info).unwrap();
            assert_eq!(is_from_leader(&info), expected, "{info:?}");
        }
    }

    #[test]
    fn no_address_holds_a_part_of_the_credentials() {
        for url in ["nats://user:hunter2@a:1", "nats://hunter2@a:1"] {
            let connector = connector(url).unwrap();
            assert_eq!(connector.servers()[0].as_url_str(), "nats://a:1");
        }
        // These parse, with a part of the secret as their host or port.
        for url in ["nats://hunter2/x@a", "nats://u:2?x@a", "nats://u:2#x@a"] {
            let error = connector(url).err().unwrap().to_string();
            assert!(error.starts_with("NATS URL 1 is not"), "{error}");
        }
    }

    #[tokio::test]
    async fn the_only_server_is_tried_once() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = listener.local_addr().unwrap().to_string();
        // Hangs up once. A second attempt would be refused.
        tokio::spawn(async move { listener.accept().await.map(drop) });
        let error = Nats::connect(&connector(&host).unwrap()).await.unwrap_err();
        let text = error.to_string();
        assert!(text.contains(&host) && !text.contains("refused"), "{text}");
    }

    #[test]
    fn old_servers_are_refused() {
        for version in ["2.15.0", "2.15.3-RC.1", "2.100.0", "3.0.0"] {
            assert_eq!(check_version("a", version), Ok(()));
        }
        for version in ["2.12.1", "2.9.25", "1.99.0", ""] {
            let error = check_version("a", version).unwrap_err().to_string();
            assert!(
                error.ends_with("upgrade all servers to 2.15 or later"),
                "{error}"
            );
        }
    }

    #[test]
    fn streams_that_drop_messages_are_refused() {
        let good = Config {
            name: "s".into(),
            num_replicas: 3,
            ..Config::default()
        };
        assert_eq!(check_stream(&good, false), Ok(()));
        let changes: [fn(&mut Config); 8] = [
            |it| it.num_replicas = 1,
            |it| it.storage = StorageType::Memory,
            |it| it.persist_mode = Some(PersistenceMode::Async),
            |it| it.retention = RetentionPolicy::WorkQueue,
            |it| it.max_age = Duration::from_secs(1),
            |it| it.max_bytes = 1,
            |it| it.max_messages = 1,
            |it| it.max_messages_per_subject = 1,
        ];
        for change in changes {
            let mut config = good.clone();
            change(&mut config);
            assert!(
                matches!(check_stream(&config, false), Err(Error::Unsafe(_))),
                "{config:?}"
            );
        }
    }
}
