//! `pelton serve`: every key of its configuration file, which is a flag as well.

use std::{
    net::{Ipv6Addr, SocketAddr},
    path::PathBuf,
};

use clap::{ArgAction, builder::NonEmptyStringValueParser};
use serde::Serialize;

use super::{Disk, Durability, at_least_1, shards};
use crate::cli::logging::{LogFormat, LogLevel};

/// Each shard listens on a port of its own, and clients find the one of their topic: they are given
/// the address of --listen alone.
///
/// Who can connect may do everything, unless tokens, passwords or certificates of clients are asked for
/// (--token-secret, --token-public-key, --password-file, --tls-client-ca). Then a role may do what it was
/// granted for a namespace, and --superuser-roles everything. SIGHUP has those files read again.
///
/// Every flag but --config and --print-config is a key of the configuration file too, with _ for -. A
/// flag goes before the file, the file before the default.
#[derive(Clone, Debug, clap::Args, Serialize)]
#[command(args_override_self = true)]
pub(crate) struct Serve {
    /// TOML file with values for these flags, e.g. shards = 2
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    pub(crate) config: Option<PathBuf>,

    /// Prints the values in force as such a file, and ends
    #[arg(long)]
    #[serde(skip)]
    pub(crate) print_config: bool,

    /// Directory of the data, made if missing
    #[arg(long, value_name = "DIR", default_value = "pelton.data")]
    pub(crate) data: PathBuf,

    /// Address of the first shard's port
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:6650")]
    pub(crate) listen: SocketAddr,

    /// Shard N listens on this port plus N; 0 takes any free port
    #[arg(long, value_name = "PORT", default_value_t = 6_700)]
    pub(crate) shard_port_base: u16,

    /// Address of the first shard's port with TLS, if there is a certificate; shard N has --shard-port-base
    /// plus 100 plus N
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:6651")]
    pub(crate) listen_tls: SocketAddr,

    /// Host that clients are told, if it is not the one of --listen
    #[arg(long, value_name = "HOST", value_parser = host)]
    pub(crate) advertised_host: Option<String>,

    /// Address of the admin interface over HTTP: page, metrics, statistics, policies
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:8080")]
    pub(crate) admin: SocketAddr,

    /// Comma-separated names of the admin interface or its proxies, besides localhost, IP addresses and
    /// --advertised-host; * allows any. If unset, only an unauthenticated loopback port refuses other names
    #[arg(long, value_name = "HOSTS", value_delimiter = ',', value_parser = allowed_host)]
    pub(crate) allowed_hosts: Vec<String>,

    /// Limits /metrics, /pelton/*, the page and lists to the namespaces in which the caller's role has a right
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_value_t = false, default_missing_value = "true", action = ArgAction::Set)]
    pub(crate) restrict_metrics: bool,

    /// Least severe level that is logged to standard error
    #[arg(long, value_enum, value_name = "LEVEL", default_value_t = LogLevel::Info)]
    pub(crate) log_level: LogLevel,

    /// Format of log lines
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t = LogFormat::Text)]
    pub(crate) log_format: LogFormat,

    /// Shards, one thread each
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = shards, allow_negative_numbers = true)]
    pub(crate) shards: usize,

    /// Pins each shard to a CPU of its own, if there are enough
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_value_t = false, default_missing_value = "true", action = ArgAction::Set)]
    pub(crate) pin: bool,

    /// Moves topics from shards that are busy to those that are not
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_value_t = true, default_missing_value = "true", action = ArgAction::Set)]
    pub(crate) balance: bool,

    /// When a message of a new topic counts as stored
    #[arg(long, value_enum, default_value_t = Durability::Synced)]
    pub(crate) durability: Durability,

    /// Partitions of topics that clients make by asking how many they have; 0 makes such topics without
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = partitions, allow_negative_numbers = true)]
    pub(crate) default_partitions: u32,

    /// How the disk is driven
    #[arg(long, value_enum, default_value_t = Disk::Auto)]
    pub(crate) disk: Disk,

    /// Memory of each shard for the backlog of topics that are not on disk, bytes
    #[arg(long, value_name = "BYTES", default_value_t = 256 << 20, value_parser = at_least_1, allow_negative_numbers = true)]
    pub(crate) memory_backlog_bytes: u64,

    /// Size of a log segment, bytes; each shard preallocates three
    #[arg(long, value_name = "BYTES", default_value_t = 64 << 20, value_parser = segment_bytes, allow_negative_numbers = true)]
    pub(crate) segment_bytes: u32,

    /// Acked entries that a durable topic without retention keeps for seeks, within its shard's two newest
    /// segments; 0 keeps none
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1_000,
        allow_negative_numbers = true
    )]
    pub(crate) acked_tail_entries: u32,

    /// Largest message, bytes
    #[arg(long, value_name = "BYTES", default_value_t = pelton_wire::MESSAGE_BYTES_MAX, value_parser = message_bytes, allow_negative_numbers = true)]
    pub(crate) max_message_bytes: u32,

    /// Connections of each shard; one more is closed at once
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = at_least_1, allow_negative_numbers = true)]
    pub(crate) max_connections: u64,

    /// Of them, connections from one address; 0 is any number
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) max_connections_per_address: u64,

    /// A connection that has not said who it is after so long is closed, seconds
    #[arg(long, value_name = "S", default_value_t = 30, value_parser = short_seconds, allow_negative_numbers = true)]
    pub(crate) handshake_timeout_s: u64,

    /// A silent connection is asked for a sign of life after so long, and closed after twice that, seconds
    #[arg(long, value_name = "S", default_value_t = 30, value_parser = short_seconds, allow_negative_numbers = true)]
    pub(crate) keep_alive_s: u64,

    /// Certificate for TLS, with those up to its authority, PEM
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_cert: Option<PathBuf>,

    /// Its private key, PEM
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_key: Option<PathBuf>,

    /// Authorities of clients' certificates, PEM: TLS then asks for one, and its common name is a role
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_client_ca: Option<PathBuf>,

    /// Secret that tokens are signed with (HS256, HS384, HS512), as `pelton token secret` makes it
    #[arg(long, value_name = "FILE")]
    pub(crate) token_secret: Option<PathBuf>,

    /// Public key of tokens signed with RS256 or ES256, PEM or DER
    #[arg(long, value_name = "FILE")]
    pub(crate) token_public_key: Option<PathBuf>,

    /// Accepts only tokens whose audience (aud) contains this value
    #[arg(long, value_name = "AUDIENCE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) token_audience: Option<String>,

    /// Accepts only tokens with this issuer (iss)
    #[arg(long, value_name = "ISSUER", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) token_issuer: Option<String>,

    /// Passwords, a line `user:hash` each, as `htpasswd -B` makes them; a user is a role
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,

    /// Roles that may do everything, with commas between them; * is every role
    #[arg(long, value_name = "ROLES", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    pub(crate) superuser_roles: Vec<String>,
}

/// As it stands in a URL, before the port.
fn host(text: &str) -> Result<String, String> {
    let bare = text.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    let is_of_name = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    match bare.unwrap_or(text).parse::<Ipv6Addr>() {
        Ok(address) => Ok(format!("[{address}]")),
        Err(_) if !text.is_empty() && text.bytes().all(is_of_name) => Ok(text.to_owned()),
        Err(_) => Err("give a name or an IP address without a port: each shard has its own".into()),
    }
}

fn allowed_host(text: &str) -> Result<String, String> {
    let text = text.trim();
    let with_port = || {
        let (name, port) = text.rsplit_once(':')?;
        Some(format!(
            "{}:{}",
            host(name).ok()?,
            port.parse::<u16>().ok()?
        ))
    };
    match text {
        "*" => Ok(text.to_owned()),
        _ => host(text)
            .ok()
            .or_else(with_port)
            .ok_or_else(|| "expected HOST, HOST:PORT or *, without a scheme or path".into()),
    }
}

fn partitions(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(partitions) if partitions <= crate::catalog::PARTITIONS_MAX => Ok(partitions),
        _ => Err(format!(
            "give a whole number, 0 to {}",
            crate::catalog::PARTITIONS_MAX
        )),
    }
}

fn short_seconds(text: &str) -> Result<u64, String> {
    match text.parse() {
        Ok(seconds) if (1..=86_400).contains(&seconds) => Ok(seconds),
        _ => Err("give a whole number, 1 to 86400 (a day)".into()),
    }
}

/// What a segment and the protocol have room for, whatever is asked.
fn segment_bytes(text: &str) -> Result<u32, String> {
    match text.parse::<u32>() {
        Ok(bytes) if bytes.is_multiple_of(4_096) => Ok(bytes),
        _ => Err("give a multiple of 4096 below 4294967296 (4 GiB)".into()),
    }
}

fn message_bytes(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(bytes) if (1_024..=48 << 20).contains(&bytes) => Ok(bytes),
        _ => Err("give a whole number, 1024 to 50331648 (48 MiB)".into()),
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
