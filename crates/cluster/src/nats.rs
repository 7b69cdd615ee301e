//! Connects to NATS, and refuses servers and streams that could lose acknowledged writes.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use async_nats::jetstream::stream::{Config, PersistenceMode, RetentionPolicy, StorageType};
use async_nats::jetstream::{Context, ContextBuilder};
use async_nats::{
    Client, ConnectErrorKind, ConnectOptions, Event, ReconnectToServer, Server, ServerAddr,
};
use futures_util::future::join_all;
use pelton_shard::log;
use tokio::time::{self, Instant};

use crate::error::{Error, Result};
use crate::options::Options;
use crate::security::{refusal_hint, secure};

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

/// The pause before a failed request is repeated.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A connection, which is reopened whenever it breaks.
#[derive(Clone, Debug)]
pub(crate) struct Nats {
    pub(crate) client: Client,
    pub(crate) jetstream: Context,
    /// The same with a longer timeout.
    pub(crate) setup: Context,
}

impl Nats {
    pub(crate) async fn connect(options: &Options) -> Result<Nats> {
        let servers = parse_servers(options)?;
        let (moves_on, turns) = (
            Arc::new(AtomicBool::new(false)),
            AtomicUsize::new(fastrand::usize(..servers.len())),
        );
        let asked = Arc::clone(&moves_on);
        // By itself the client prefers a server that accepts connections, even if that is all it does.
        let next_server = move |servers: Vec<Server>, _| {
            let next = || servers.get(turns.fetch_add(1, Ordering::Relaxed) % servers.len().max(1));
            let next = asked.swap(false, Ordering::Relaxed).then(next).flatten();
            ready(next.map(|it| ReconnectToServer {
                addr: it.addr.clone(),
                delay: None,
            }))
        };
        let connect = connect_options(options, &servers)?
            .reconnect_to_server_callback(next_server)
            .event_callback(|event| async move {
                if let Event::ServerError(_) = event {
                    log!(WARN, "nats_connection", "NATS: {event}");
                }
            });
        let Ok(client) = connect.connect(&servers).await else {
            return Err(diagnose(options, &servers).await);
        };
        let nats = Nats {
            jetstream: attempt_context(&client),
            setup: ContextBuilder::new()
                .timeout(SETUP_TIMEOUT)
                .build(client.clone()),
            client,
        };
        nats.check_server()?;
        tokio::spawn(nats.clone().leave_useless_servers(moves_on));
        Ok(nats)
    }

    /// A server that is cut off from its peers still answers pings, so the connection would never break.
    async fn leave_useless_servers(self, moves_on: Arc<AtomicBool>) {
        let mut served = Instant::now();
        loop {
            time::sleep(ATTEMPT_TIMEOUT).await;
            // Only a server that reaches the leader of JetStream can answer this.
            let account = self.jetstream.query_account().await;
            let checked = account
                .map_err(|it| Error::nats("reach JetStream", it))
                .and_then(|_| self.check_server());
            match checked {
                Ok(()) => served = Instant::now(),
                Err(error) if served.elapsed() >= USELESS_AFTER => {
                    log!(WARN, "nats_connection", "{error}; trying another server");
                    moves_on.store(true, Ordering::Relaxed);
                    let _ = self.client.force_reconnect().await;
                    served = Instant::now();
                }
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
        self.client
            .server_info()
            .max_payload
            .clamp(2 << 10, 1 << 20)
            - (1 << 10)
    }
}

pub(crate) fn parse_servers(options: &Options) -> Result<Vec<ServerAddr>> {
    let servers = options.servers.iter().enumerate().map(|(index, url)| {
        // The URL is not quoted, because it can hold a password.
        url.parse::<ServerAddr>().map_err(|_| {
            Error::Options(format!(
                "NATS URL {} is not of the form nats://HOST:PORT or tls://HOST:PORT",
                index + 1
            ))
        })
    });
    servers.collect()
}

/// Tries each server by itself. The client reports only its last attempt, so a server that is down would
/// hide why the others refuse.
async fn diagnose(options: &Options, servers: &[ServerAddr]) -> Error {
    let attempt = async |server| {
        let error = connect_options(options, servers)
            .ok()?
            .connect(server)
            .await
            .err()?;
        let hint = match error.kind() {
            ConnectErrorKind::AuthorizationViolation => format!(" ({})", refusal_hint(options)),
            _ => String::new(),
        };
        Some(format!(
            "cannot connect to {}: {error}{hint}",
            host_of(server)
        ))
    };
    let causes = Vec::from_iter(
        join_all(servers.iter().map(attempt))
            .await
            .into_iter()
            .flatten(),
    );
    Error::Nats(match causes.is_empty() {
        true => "cannot connect, although the servers answer now; try again".to_owned(),
        false => causes.join("; "),
    })
}

/// Omits the user and password.
pub(crate) fn host_of(server: &ServerAddr) -> String {
    format!("{}:{}", server.host(), server.port())
}

/// Returns the timeouts, credentials and TLS settings that all connections share.
pub(crate) fn connect_options(options: &Options, servers: &[ServerAddr]) -> Result<ConnectOptions> {
    let connect = ConnectOptions::new()
        .name(format!("pelton {}", options.node))
        // Membership must be fixed, and an operator may have put proxies in between.
        .ignore_discovered_servers()
        .ping_interval(ATTEMPT_TIMEOUT)
        .connection_timeout(2 * ATTEMPT_TIMEOUT)
        .reconnect_delay_callback(|attempts| RETRY_DELAY * attempts.saturating_sub(1).min(5) as u32)
        .request_timeout(None);
    secure(connect, options, servers)
}

/// Returns a context whose requests time out soon enough to be repeated.
pub(crate) fn attempt_context(client: &Client) -> Context {
    ContextBuilder::new()
        .timeout(ATTEMPT_TIMEOUT)
        .build(client.clone())
}

/// Repeats a step that NATS has failed, for as long as an election can take.
pub(crate) async fn patiently<T, F: Future<Output = Result<T>>>(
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
    use super::*;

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
