//! The flags of `pelton serve`, which are also the keys of its configuration file.

use std::{net::SocketAddr, path::PathBuf, sync::Once};

use clap::ArgAction;
use clap::builder::{NonEmptyStringValueParser, TypedValueParser};
use pelton_load::parse;
use pelton_server::{ClusterName, ListenerUrl, MetricsDetail, url_host as host};
use serde::Serialize;

use super::cluster::ClusterFlags;
use super::values::{
    any_duration, at_least_1, partitions, positive_bytes, segment_bytes, size, whole_seconds,
};
use super::{Cpus, Disk, Durability, Idle, Shards};
use crate::logging::{LogFormat, LogLevel};
use crate::outcome::warn;

/// Each shard listens on its own port. Clients need only the --listen address, also behind a port
/// mapping: their connections are handed to the shards that own their topics.
///
/// Every client has full access unless authentication is enabled with --token-secret,
/// --token-public-key, --password-file or --tls-client-ca. A role then has the rights granted to it
/// per namespace, and --superuser-roles have all rights. SIGHUP reloads these files. An address other
/// than loopback needs one of them, or --no-authentication.
///
/// Every flag except --config and --print-config is also a key of the configuration file, with _ in
/// place of -. Flags override the file.
#[derive(Clone, Debug, clap::Args, Serialize)]
#[command(args_override_self = true)]
pub(crate) struct Serve {
    /// TOML file with values for these flags, e.g. shards = 2
    ///
    /// The file may be UTF-8, or UTF-16 with a byte order mark, with any line ending.
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    pub(crate) config: Option<PathBuf>,

    /// Prints the effective configuration as TOML and exits
    #[arg(long)]
    #[serde(skip)]
    pub(crate) print_config: bool,

    /// Data directory, created if missing
    #[arg(long, value_name = "DIR", default_value = "pelton.data")]
    pub(crate) data: PathBuf,

    /// Listen address of shard 0
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:6650")]
    pub(crate) listen: SocketAddr,

    /// Shard N listens on this port plus N; 0 selects free ports
    #[arg(long, value_name = "PORT", default_value_t = 6_700)]
    pub(crate) shard_port_base: u16,

    /// TLS listen address of shard 0, if there is a certificate; shard N uses --shard-port-base plus
    /// 100 plus N
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:6651")]
    pub(crate) listen_tls: SocketAddr,

    /// Host returned to clients by lookups, if it differs from that of --listen
    ///
    /// If --listen is a wildcard address, the default is the name of the machine.
    #[arg(long, value_name = "HOST", value_parser = host)]
    pub(crate) advertised_host: Option<String>,

    /// Comma-separated ports returned by lookups: one for all shards, or one for each, to which clients
    /// then connect directly
    #[arg(long, value_name = "PORTS", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) advertised_ports: Vec<u16>,

    /// Like --advertised-ports, for TLS
    #[arg(long, value_name = "PORTS", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) advertised_tls_ports: Vec<u16>,

    /// Comma-separated NAME:URL pairs for clients that set a listener name, e.g.
    /// external:pulsar://example.com:16650; a name has one URL for all shards, or one for each
    #[arg(long, value_name = "LISTENERS", value_delimiter = ',', value_parser = ListenerUrl::parse)]
    pub(crate) advertised_listeners: Vec<ListenerUrl>,

    /// In a cluster, keeps clients at the address that they were given, such as a load balancer's, and
    /// relays them to the owners of their topics
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_value_t = false, default_missing_value = "true", action = ArgAction::Set)]
    pub(crate) one_port: bool,

    /// In a cluster, the address under which other nodes and redirected clients reach --admin; if unset,
    /// --advertised-host with that port
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    pub(crate) advertised_admin: Option<String>,

    /// Listen address of the HTTP admin API, status page and metrics
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:8080")]
    pub(crate) admin: SocketAddr,

    /// Comma-separated names of the admin interface or its proxies, besides localhost, IP addresses and
    /// --advertised-host; * allows any. If unset, only a port that needs no credentials refuses other names
    #[arg(long, value_name = "HOSTS", value_delimiter = ',', value_parser = allowed_host)]
    pub(crate) allowed_hosts: Vec<String>,

    /// Smallest object with its own series in /metrics, unless a scrape sets ?detail=
    #[arg(long, value_enum, ignore_case = true, value_name = "LEVEL", default_value_t = MetricsDetail::Consumer)]
    pub(crate) metrics_detail: MetricsDetail,

    /// Keeps each shard's recent turns, parks and disk operations for `pelton trace`
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_value_t = true, default_missing_value = "true", action = ArgAction::Set)]
    pub(crate) flight_recorder: bool,

    /// Directory outside --data that receives a trace after each stall; the newest ten are kept
    #[arg(long, value_name = "DIR")]
    pub(crate) trace_dir: Option<PathBuf>,

    /// Shortest turn, commit, read or loss of the CPU that is a stall, milliseconds or e.g. 1s
    #[arg(long, value_name = "MS", default_value_t = 50, value_parser = stall_ms)]
    pub(crate) trace_stall_ms: u64,

    /// Least severe level that is logged to standard error
    #[arg(long, value_enum, ignore_case = true, value_name = "LEVEL", default_value_t = LogLevel::Info)]
    pub(crate) log_level: LogLevel,

    /// Format of log lines
    #[arg(long, value_enum, ignore_case = true, value_name = "FORMAT", default_value_t = LogFormat::Text)]
    pub(crate) log_format: LogFormat,

    /// Number of shards, one thread each; auto is one per usable CPU. Only a number that is given reduces
    /// those of --data
    #[arg(long, value_name = "N", default_value = "1", value_parser = Shards::parse, allow_negative_numbers = true)]
    pub(crate) shards: Shards,

    /// Pins each shard to a CPU of its own, if there are enough
    ///
    /// It uses the lowest allowed CPUs. With too few, no shard is pinned and `pin_failed` is
    /// logged.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_value_t = false, default_missing_value = "true", action = ArgAction::Set)]
    pub(crate) pin: bool,

    /// Pins the shards to these CPUs in order, e.g. 0,2-3; overrides --pin
    ///
    /// This adds no shards; --shards auto does. The start fails if the list is shorter than the
    /// shards, or if a CPU is offline or outside the cpuset. Isolated CPUs can be listed. In the
    /// configuration file, the value is a string or a list of numbers, and an empty list means
    /// unset.
    #[arg(long, value_name = "LIST", value_parser = Cpus::parse, allow_negative_numbers = true)]
    pub(crate) cpus: Option<Cpus>,

    /// How a shard waits for work
    ///
    /// An adaptive shard spins for up to 20 us while work arrives often, and for up to 1 ms after
    /// sustained work. With fewer CPUs than busy shards, `too_few_cpus` is logged.
    #[arg(long, value_enum, ignore_case = true, default_value_t = Idle::Adaptive)]
    pub(crate) idle: Idle,

    /// Moves topics from busy shards to less loaded ones
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_value_t = true, default_missing_value = "true", action = ArgAction::Set)]
    pub(crate) balance: bool,

    /// Durability of new topics
    #[arg(long, value_enum, ignore_case = true, default_value_t = Durability::Synced)]
    pub(crate) durability: Durability,

    /// Partition count of automatically created topics; 0 leaves them unpartitioned
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = partitions, allow_negative_numbers = true)]
    pub(crate) default_partitions: u32,

    /// Refuses topics, policies and permissions in a namespace that has not been created
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_value_t = false, default_missing_value = "true", action = ArgAction::Set)]
    pub(crate) require_namespaces: bool,

    /// Name of the cluster in the admin API and in the labels of metrics. With --cluster it also selects the streams
    ///
    /// A single server can change it at any start.
    #[arg(long, value_name = "NAME", default_value_t = ClusterName::default(), value_parser = ClusterName::parse)]
    pub(crate) cluster_name: ClusterName,

    /// Disk driver
    #[arg(long, value_enum, ignore_case = true, default_value_t = Disk::Auto)]
    pub(crate) disk: Disk,

    /// Memory limit for all shards together, bytes or e.g. 512MiB; if unset, 400 MiB a shard and at most
    /// three quarters of the cgroup's limit
    ///
    /// With less than 400 MiB a shard, the server also turns off transparent huge pages.
    #[arg(long, value_name = "BYTES", value_parser = parse::bytes, allow_negative_numbers = true)]
    pub(crate) memory_limit: Option<u64>,

    /// In a cluster, the most logical shards that this node owns, among which --memory-limit is divided; if
    /// unset, as many as fit
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(pelton_cluster::SHARDS_MAX)))]
    pub(crate) max_owned_shards: Option<u32>,

    /// Memory limit per shard for the backlog of in-memory topics, bytes or e.g. 256MiB; unless it is
    /// given, it follows --memory-limit
    ///
    /// If --memory-limit is set too, the other parts of the memory share what is left of it.
    /// Otherwise they keep their sizes, and the total changes.
    #[arg(long, value_name = "BYTES", default_value_t = 256 << 20, value_parser = positive_bytes, allow_negative_numbers = true)]
    pub(crate) memory_backlog_bytes: u64,

    /// Whether a flag or key has set `memory_backlog_bytes`.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) is_backlog_given: bool,

    /// Size to which log segments grow, bytes or e.g. 64MiB; each shard preallocates four and a
    /// half. In a cluster the default is 8MiB
    #[arg(long, value_name = "BYTES", default_value_t = 64 << 20, value_parser = segment_bytes, allow_negative_numbers = true)]
    pub(crate) segment_bytes: u32,

    /// Size of a shard's log beyond which its oldest live entries move to packs, bytes or e.g. 128MiB; at
    /// least one segment is used. In a cluster the default is 8MiB
    #[arg(long, value_name = "BYTES", default_value_t = 128 << 20, value_parser = positive_bytes, allow_negative_numbers = true)]
    pub(crate) log_bytes: u64,

    /// Acked entries that a durable topic without retention keeps for seeks, within its shard's newest
    /// segments; 0 keeps none
    #[arg(
        long,
        value_name = "N",
        default_value_t = 50_000,
        value_parser = parse::count::<u32>,
        allow_negative_numbers = true
    )]
    pub(crate) acked_tail_entries: u32,

    /// Maximum message size, bytes or e.g. 5MiB
    #[arg(long, value_name = "BYTES", default_value_t = pelton_wire::MESSAGE_BYTES_MAX, value_parser = message_bytes, allow_negative_numbers = true)]
    pub(crate) max_message_bytes: u32,

    /// Maximum connections per shard; further ones are closed immediately
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = at_least_1::<u64>, allow_negative_numbers = true)]
    pub(crate) max_connections: u64,

    /// Maximum connections per shard from one IP address; 0 is unlimited
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = parse::count::<u64>)]
    pub(crate) max_connections_per_address: u64,

    /// Time for a connection to complete its handshake, seconds
    #[arg(long, value_name = "S", default_value_t = 30, value_parser = short_seconds, allow_negative_numbers = true)]
    pub(crate) handshake_timeout_s: u64,

    /// Idle time before a connection is pinged, seconds; it is closed after twice that
    #[arg(long, value_name = "S", default_value_t = 30, value_parser = short_seconds, allow_negative_numbers = true)]
    pub(crate) keep_alive_s: u64,

    /// TLS certificate chain, PEM
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_cert: Option<PathBuf>,

    /// TLS private key, PEM
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_key: Option<PathBuf>,

    /// CA certificates, PEM; TLS then requires a client certificate, whose common name is the role
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_client_ca: Option<PathBuf>,

    /// Secret that verifies HS256, HS384 and HS512 tokens; create one with `pelton token secret`
    #[arg(long, value_name = "FILE")]
    pub(crate) token_secret: Option<PathBuf>,

    /// Public key that verifies RS256 or ES256 tokens, PEM or DER
    #[arg(long, value_name = "FILE")]
    pub(crate) token_public_key: Option<PathBuf>,

    /// Accepts only tokens whose audience (aud) contains this value; if unset, only tokens without one
    #[arg(long, value_name = "AUDIENCE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) token_audience: Option<String>,

    /// Accepts only tokens with this issuer (iss)
    #[arg(long, value_name = "ISSUER", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) token_issuer: Option<String>,

    /// File of `user:hash` lines, as written by `htpasswd -B`; the user name is the role
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,

    /// Allows addresses other than loopback without authentication, which gives every client full access
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_value_t = false, default_missing_value = "true", action = ArgAction::Set)]
    pub(crate) no_authentication: bool,

    /// Role of clients that present no credentials; without it they are refused
    #[arg(long, value_name = "ROLE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) anonymous_role: Option<String>,

    /// Comma-separated roles that have every right; * matches any role but --anonymous-role
    #[arg(long, value_name = "ROLES", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new().map(role))]
    pub(crate) superuser_roles: Vec<String>,

    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) cluster: ClusterFlags,
}

/// Warns of a space after a comma. A role can have spaces, so they stay.
fn role(name: String) -> String {
    static WARNED: Once = Once::new();
    if name.trim() != name {
        WARNED.call_once(|| warn(&format!("the role {name:?} begins or ends with a space")));
    }
    name
}

fn host_and_port(text: &str) -> Result<String, String> {
    let parts = text.rsplit_once(':');
    match parts.map(|(name, port)| (host(name), port.parse::<u16>())) {
        Some((Ok(host), Ok(port))) => Ok(format!("{host}:{port}")),
        _ => Err("expected HOST:PORT, without a scheme or path".into()),
    }
}

fn allowed_host(text: &str) -> Result<String, String> {
    let text = text.trim();
    match text {
        "*" => Ok(text.to_owned()),
        _ => host(text)
            .ok()
            .or_else(|| host_and_port(text).ok())
            .ok_or_else(|| "expected HOST, HOST:PORT or *, without a scheme or path".into()),
    }
}

fn short_seconds(text: &str) -> Result<u64, String> {
    let seconds = whole_seconds(text)
        .ok()
        .filter(|&seconds| seconds <= 86_400);
    seconds
        .ok_or_else(|| "expected an integer from 1 to 86400 (a day), or a time such as 5m".into())
}

/// A number without a unit is in milliseconds, as the flag's name says.
fn stall_ms(text: &str) -> Result<u64, String> {
    let with_unit = || u64::try_from(any_duration(text).ok()?.as_millis()).ok();
    let ms = text
        .parse()
        .ok()
        .or_else(with_unit)
        .filter(|ms| (1..=86_400_000).contains(ms));
    ms.ok_or_else(|| "expected a time from 1ms to a day".into())
}

/// The upper bound fits both a default segment and a protocol frame.
fn message_bytes(text: &str) -> Result<u32, String> {
    match size(text) {
        Some(bytes) if (1_024..=48 << 20).contains(&bytes) => Ok(bytes),
        _ => Err("expected an integer from 1024 to 50331648 (48 MiB)".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowed_hosts_are_hosts_with_an_optional_port() {
        for text in ["*", "a.test", "a.test:1", "[::1]:1"] {
            assert_eq!(allowed_host(text).as_deref(), Ok(text));
        }
        for text in ["", "*.test", "http://a.test", "a.test/", "a.test:x"] {
            assert!(allowed_host(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_host_is_a_name_or_an_address_and_nothing_more() {
        for text in ["a-1.example", "10.0.0.1", "[::1]"] {
            assert_eq!(host(text).as_deref(), Ok(text));
        }
        assert_eq!(host("::1").as_deref(), Ok("[::1]"));
        for text in ["", "a:1", "[::1]:1", "pulsar://a", "a b"] {
            assert!(host(text).is_err(), "{text}");
        }
    }
}
