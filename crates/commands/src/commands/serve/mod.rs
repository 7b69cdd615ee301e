//! `pelton serve`: runs a server until it receives a stop signal.

mod config;
mod node;
mod signals;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use pelton_server::{
    AdvertisedOptions, BoundServer, Limits, SecurityOptions, Server, ServerOptions, ShardPorts,
    StartError, engine_options,
};
use pelton_shard::broker::storage::{Options as LogOptions, RecoverError};
use pelton_shard::{
    Clock, EngineOptions, MemoryOptions, OpenError, Rounds, Runtime, StallTraces, format_cpu_list,
    log,
};

use crate::args::{Durability, Serve, Shards};
use crate::logging::{self, LogFormat};
use crate::outcome::{CliError, print};
use signals::{Signal, Signals};

/// The time for connections to drain, and then for the engine to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn run(flags: &Serve) -> Result<(), CliError> {
    let serve = &config::load(flags)?;
    if serve.print_config {
        return print(&config::to_toml(serve)?);
    }
    let _flush = logging::init(serve.log_level, serve.log_format);
    let signals = Signals::register()?;
    let served = match serve.cluster.options(&serve.cluster_name, &serve.data)? {
        Some(cluster) => node::serve_until_signal(serve, cluster, signals),
        None => serve_until_signal(serve, signals),
    };
    match served {
        // A log collector expects nothing but JSON.
        Err(CliError::Failed(line)) if serve.log_format == LogFormat::Json => {
            log!(ERROR, "fatal", "{line}");
            Err(CliError::Reported)
        }
        result => result,
    }
}

fn serve_until_signal(serve: &Serve, signals: Signals) -> Result<(), CliError> {
    if serve.one_port || serve.advertised_admin.is_some() || serve.max_owned_shards.is_some() {
        let text = "--one-port, --advertised-admin and --max-owned-shards need --cluster";
        return Err(CliError::Usage(text.to_owned()));
    }
    let shards = match serve.shards {
        Shards::Exactly(shards) => shards,
        Shards::Auto => engine_of(serve, 1, &server_options(serve, 1).limits)?.auto_shards(),
    };
    let (bound, admin, limits) = bind(serve, shards)?;
    let runtime = open_engine(serve, shards, &limits)?;
    let server = bound.start(&runtime)?;
    if runtime.shards() > 1 {
        let rounds = match serve.balance {
            true => Rounds::Act,
            // Hot topics are still reported and counted.
            false => Rounds::Watch,
        };
        runtime.balancer().map_err(CliError::failed)?.run(rounds);
    }
    let urls = urls_of(&server);
    let version = env!("CARGO_PKG_VERSION");
    let data = serve.data.display();
    let cpus = match runtime.cpus() {
        [] => "not pinned".to_owned(),
        cpus => format!("on CPUs {}", format_cpu_list(cpus.iter().copied())),
    };
    log!(
        INFO,
        "started",
        "pelton {version} is serving {data} at {urls} (shards: {shards}, {cpus})"
    );
    for note in runtime.notes() {
        log!(DEBUG, "engine_note", "{note}");
    }
    wait_for_stop(&server, admin, signals)?;
    let report = server.shutdown(&runtime, SHUTDOWN_TIMEOUT);
    print(&format!("{report}\n"))?;
    match report.clean {
        true => Ok(()),
        false => Err(CliError::Reported),
    }
}

/// Also returns the address of the admin API.
fn bind(serve: &Serve, shards: usize) -> Result<(BoundServer, SocketAddr, Limits), CliError> {
    let options = server_options(serve, shards);
    let limits = options.limits;
    let mut bound = BoundServer::bind(options, Clock::new())?;
    let admin = bound.bind_admin(serve.admin)?;
    bound.set_metrics_detail(serve.metrics_detail);
    Ok((bound, admin, limits))
}

fn urls_of(server: &Server) -> String {
    [server.urls(), server.tls_urls()].concat().join(" ")
}

/// Announces that the server is ready, and reloads it on request.
fn wait_for_stop(server: &Server, admin: SocketAddr, mut signals: Signals) -> Result<(), CliError> {
    print(&format!("ready: {} http://{admin}\n", urls_of(server)))?;
    while signals.wait()? == Signal::Reload {
        match server.reload() {
            Ok(()) => log!(
                INFO,
                "reloaded",
                "certificates, keys and passwords were reloaded"
            ),
            Err(error) => log!(ERROR, "reload_failed", "nothing was changed: {error}"),
        }
    }
    log!(INFO, "stopping", "shutting down");
    Ok(())
}

fn engine_of(serve: &Serve, shards: usize, limits: &Limits) -> Result<EngineOptions, CliError> {
    let options = EngineOptions {
        dir: Some(serve.data.clone()),
        shards,
        disk: serve.disk.into(),
        pin: serve.pin,
        cpus: serve.cpus.clone().map(|cpus| cpus.0),
        idle: serve.idle.into(),
        acked_tail_entries: serve.acked_tail_entries.into(),
        flight_recorder: serve.flight_recorder,
        stall_traces: serve.trace_dir.clone().map(|dir| StallTraces {
            dir,
            threshold: Duration::from_millis(serve.trace_stall_ms),
        }),
        log: LogOptions {
            segment_bytes: serve.segment_bytes.into(),
            log_bytes: serve.log_bytes,
            memory_backlog_bytes: serve.memory_backlog_bytes,
            ..LogOptions::default()
        },
        memory: MemoryOptions {
            limit: serve.memory_limit,
            favors_memory_topics: matches!(serve.durability, Durability::Memory),
            keeps_backlog_bytes: serve.is_backlog_given,
            ..MemoryOptions::default()
        },
        ..EngineOptions::default()
    };
    engine_options(options, limits).map_err(|error| {
        CliError::Usage(format!(
            "--segment-bytes must be at least {} for --max-message-bytes {}",
            error.min_bytes, serve.max_message_bytes
        ))
    })
}

fn open_engine(serve: &Serve, shards: usize, limits: &Limits) -> Result<Runtime, CliError> {
    let options = engine_of(serve, shards, limits)?;
    if options.memory.is_below_default(shards) {
        // Each thread's partly used huge pages would take much of a small limit.
        pelton_shard::disable_huge_pages();
    }
    pelton_shard::open(options).map_err(|error| {
        let mut line = describe_open_error(&error, &serve.data, "--shards");
        if let (OpenError::Cpus(_), Some(cpus)) = (&error, &serve.cpus)
            && cpus.0.len() < shards
        {
            line += match serve.shards {
                Shards::Auto => "; the data directory already has that many, so add CPUs to --cpus",
                Shards::Exactly(_) => "; add CPUs to --cpus, or lower --shards",
            };
        }
        CliError::Failed(line)
    })
}

impl From<StartError> for CliError {
    fn from(error: StartError) -> CliError {
        let remedy = match &error {
            StartError::Listen { .. } => {
                "free the port, or change --listen, --listen-tls or --shard-port-base"
            }
            StartError::ListenAdmin { .. } => "free the port, or change --admin",
            StartError::Catalog(cause) => match cause.kind() {
                ErrorKind::InvalidData | ErrorKind::UnexpectedEof => {
                    "restore it from a copy, or move it away, run `pelton log repair` on the data directory and set those again: it holds no messages"
                }
                ErrorKind::NotFound => {
                    "restore it from a copy, or accept the loss with `pelton log repair` on the data directory and set those again: it holds no messages"
                }
                _ => "check that the disk has space and that the file is readable and writable",
            },
            _ => return CliError::failed(error),
        };
        CliError::Failed(format!("{error}; {remedy}"))
    }
}

/// Describes an error with command-line remedies in place of the library's.
fn describe_open_error(error: &OpenError, data: &Path, shards_flag: &str) -> String {
    let data = data.display();
    match error {
        OpenError::Recover { dir, source } => {
            let cause = match source {
                RecoverError::Missing { segments } => {
                    let files = Vec::from_iter(segments.iter().map(ToString::to_string)).join(", ");
                    format!("files with live entries are missing: {files}")
                }
                RecoverError::Short { found, reached } => format!(
                    "the log ends at block {found} but had reached block {reached}, so files were truncated or removed"
                ),
                _ => return error.to_string(),
            };
            format!(
                "recover {}: {cause}; restore them from a copy, or keep what is left with `pelton log repair {data}`",
                dir.display()
            )
        }
        OpenError::NoShard { dir } => format!(
            "{} is missing, but the metadata lists topics in it; restore it from a copy, or keep what is left with `pelton log repair {data}`",
            dir.display()
        ),
        OpenError::OldMetadata {
            topic,
            subscription,
        } => format!(
            "meta.redb is older than the log, and lacks subscription {subscription:?} of {topic:?}; rebuild it with `pelton log repair {data}`"
        ),
        OpenError::Options(text) if text.starts_with("memory_limit") => format!(
            "{}; raise it, or lower {shards_flag}, --max-message-bytes or --memory-backlog-bytes",
            text.replacen("memory_limit", "--memory-limit", 1)
        ),
        OpenError::Driver(error) => format!(
            "io_uring is unavailable: {}; {}, or use --disk auto",
            error.why, error.remedy
        ),
        _ => error.to_string(),
    }
}

fn server_options(serve: &Serve, shards: usize) -> ServerOptions {
    let base = serve.shard_port_base;
    let ports = ShardPorts { shards, base };
    ServerOptions {
        addresses: ports.plain(serve.listen),
        tls_addresses: ports.tls(serve.listen_tls),
        security: SecurityOptions {
            tls_cert: serve.tls_cert.clone(),
            tls_key: serve.tls_key.clone(),
            tls_client_ca: serve.tls_client_ca.clone(),
            token_secret: serve.token_secret.clone(),
            token_public_key: serve.token_public_key.clone(),
            token_audience: serve.token_audience.clone(),
            token_issuer: serve.token_issuer.clone(),
            password_file: serve.password_file.clone(),
            anonymous_role: serve.anonymous_role.clone(),
            superuser_roles: serve.superuser_roles.clone(),
            allowed_hosts: serve.allowed_hosts.clone(),
            no_authentication: serve.no_authentication,
        },
        advertised_host: serve.advertised_host.clone(),
        advertised: AdvertisedOptions {
            ports: serve.advertised_ports.clone(),
            tls_ports: serve.advertised_tls_ports.clone(),
            listeners: serve.advertised_listeners.clone(),
            admin: serve.advertised_admin.clone(),
            one_port: serve.one_port,
        },
        durability: serve.durability.into(),
        default_partitions: serve.default_partitions,
        cluster_name: serve.cluster_name.clone(),
        require_namespaces: serve.require_namespaces,
        limits: Limits {
            message_bytes_max: serve.max_message_bytes,
            handshake_ns: serve.handshake_timeout_s * 1_000_000_000,
            keep_alive_ns: serve.keep_alive_s * 1_000_000_000,
            connections_max: serve.max_connections as usize,
            connections_per_address_max: match serve.max_connections_per_address {
                0 => None,
                max => Some(max as usize),
            },
            ..Limits::default()
        },
    }
}

#[cfg(test)]
mod tests {
    use pelton_shard::broker::storage::SegmentId;

    use super::*;

    #[test]
    fn a_missing_pack_or_folder_is_not_called_a_segment() {
        let dir = Path::new("d/shard-0");
        let segments = vec![SegmentId::pack(1)];
        let source = RecoverError::Missing { segments };
        let pack = OpenError::Recover {
            dir: dir.into(),
            source,
        };
        for error in [pack, OpenError::NoShard { dir: dir.into() }] {
            let line = describe_open_error(&error, Path::new("d"), "--shards");
            assert!(
                line.ends_with("`pelton log repair d`") && !line.contains("segment"),
                "{line}"
            );
        }
    }

    #[test]
    fn missing_segments_get_a_command_line_remedy() {
        let missing = RecoverError::Missing { segments: vec![] };
        let short = RecoverError::Short {
            found: 1,
            reached: 2,
        };
        for source in [missing, short] {
            let dir = "d/shard-0".into();
            let line = describe_open_error(
                &OpenError::Recover { dir, source },
                Path::new("d"),
                "--shards",
            );
            assert!(line.starts_with("recover d/shard-0: "), "{line}");
            assert!(line.ends_with("`pelton log repair d`"), "{line}");
            assert!(!line.contains("accept_loss"), "{line}");
        }
    }
}
