//! `pelton serve`: opens the engine, listens, and ends in order at a signal.

use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam_channel::bounded;
use pelton_shard::broker::Retention;
use pelton_shard::broker::storage::{Options as LogOptions, RecoverError};
use pelton_shard::{Clock, EngineOptions, OpenError, Rounds, Runtime, log};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::{flag, low_level::pipe};

use crate::admin;
use crate::auth::SecurityOptions;
use crate::cli::args::Serve;
use crate::cli::config;
use crate::cli::logging::{self, LogFormat};
use crate::cli::outcome::{Failure, print};
use crate::server::{Entrances, Server, Serving};
use crate::state::Limits;

/// How long connections have to take what they are owed, and how long the engine has to end.
const DRAIN: Duration = Duration::from_secs(5);

pub(crate) fn run(flags: &Serve) -> Result<(), Failure> {
    let serve = &config::in_force(flags)?;
    if serve.print_config {
        return print(&config::printed(serve)?);
    }
    let _flush = logging::init(serve.log_level, serve.log_format);
    match serve_until_signal(serve) {
        // A log collector expects nothing but JSON.
        Err(Failure::Error(line)) if serve.log_format == LogFormat::Json => {
            log!(ERROR, "fatal", "{line}");
            Err(Failure::Told)
        }
        result => result,
    }
}

fn serve_until_signal(serve: &Serve) -> Result<(), Failure> {
    let mut signals = Signals::watch().map_err(|error| {
        let text =
            format!("watching for SIGTERM failed: {error}; run it where signals are handled");
        Failure::Error(text)
    })?;
    // Before the engine: to open a directory with more shards cannot be undone.
    let serving = serving(serve);
    let entrances = Entrances::take(&serving, Clock::new()).map_err(Failure::Error)?;
    let (admin, admin_port) = std::net::TcpListener::bind(serve.admin)
        .and_then(|it| Ok((it.local_addr()?, it)))
        .map_err(|error| Failure::Error(format!("cannot listen on {}: {error}", serve.admin)))?;
    let runtime = pelton_shard::open(EngineOptions {
        dir: Some(serve.data.clone()),
        shards: serve.shards,
        disk: serve.disk.into(),
        pin: serve.pin,
        log: log_options(serve)?,
        unclaimed: UNCLAIMED,
        acked_tail_entries: serve.acked_tail_entries.into(),
        format: crate::pulsar::entry_format::PULSAR,
        ..EngineOptions::default()
    })
    .map_err(|error| Failure::Error(not_opened(&error, &serve.data)))?;
    let started = Server::start_at(entrances, &runtime, &serving);
    let server = started.map_err(Failure::Error)?;
    let _admin: admin::AdminHandle =
        admin::start(admin_port, Arc::clone(server.shared()), runtime.clock())
            .map_err(Failure::error)?;
    if runtime.shards() > 1 {
        let rounds = match serve.balance {
            true => Rounds::Act,
            // A topic too hot for its shard is explained and counted all the same.
            false => Rounds::Watch,
        };
        runtime.balancer().map_err(Failure::error)?.run(rounds);
    }
    warn_of_others(serve, &server);
    let urls = [server.urls(), server.tls_urls()].concat().join(" ");
    let (version, data) = (env!("CARGO_PKG_VERSION"), serve.data.display());
    log!(
        INFO,
        "started",
        "pelton {version} is serving {data} at {urls}"
    );
    for note in runtime.notes() {
        log!(DEBUG, "engine_note", "{note}");
    }
    print(&format!("ready: {urls} http://{admin}\n"))?;
    while signals.wait().map_err(Failure::error)? == Signal::Reload {
        match server.reload() {
            Ok(()) => log!(
                INFO,
                "reloaded",
                "certificates, keys and passwords were read again"
            ),
            Err(why) => log!(ERROR, "reload_failed", "nothing was changed: {why}"),
        }
    }
    end(&server, &runtime)
}

/// With remedies of the command line, where the engine names those of its API.
fn not_opened(error: &OpenError, dir: &Path) -> String {
    let (text, dir) = (error.to_string(), dir.display());
    match error {
        OpenError::TooFewShards { found, asked } => format!(
            "{dir} holds {found} shards: serve it with --shards {found} or more, not {asked}"
        ),
        OpenError::Recover {
            source: RecoverError::Missing { .. } | RecoverError::Short { .. },
            ..
        } => {
            let why = text.rsplit_once("; ").map_or(text.as_str(), |(why, _)| why);
            format!(
                "{why}; put them back from a copy, or see what is left with `pelton log dump {dir}`"
            )
        }
        OpenError::Driver(_) => text.replace("PELTON_DISK=auto", "--disk auto"),
        _ => text,
    }
}

/// Lines about addresses that others can reach, and that ask for nothing or say it to everybody.
fn warn_of_others(serve: &Serve, server: &Server) {
    let has_tls = serve.tls_cert.is_some();
    let tls = has_tls.then_some((serve.listen_tls, true));
    // The admin interface takes TLS on its one port, and from others nothing else.
    let ports = [(serve.listen, false), (serve.admin, has_tls)];
    for (address, is_sealed) in ports.into_iter().chain(tls) {
        let what = match (server.asks(), is_sealed) {
            _ if address.ip().is_loopback() => continue,
            (false, _) => "asks nobody who they are",
            (true, false) => "takes tokens and passwords in the clear",
            (true, true) => continue,
        };
        log!(
            WARN,
            "insecure_listener",
            "{address} is open to others, and {what}"
        );
    }
}

/// Clients often send first and subscribe then, from the earliest message on: Apache Pulsar lets go of
/// nothing for the first ten minutes.
const UNCLAIMED: Retention = Retention {
    retention_time_in_minutes: 10,
    retention_size_in_mb: 1_024,
};

/// What a stored message needs beside its own bytes: its metadata, and the framing of the log.
const FRAMING_BYTES: u32 = 16 << 10;

fn log_options(serve: &Serve) -> Result<LogOptions, Failure> {
    // An entry cannot span segments, and publishing leaves a quarter of one, up to 1 MiB, to acks.
    let needed = (serve.max_message_bytes / 3 * 4 + 4 * FRAMING_BYTES)
        .min(serve.max_message_bytes + (2 << 20))
        .next_multiple_of(4_096);
    if serve.segment_bytes < needed {
        return Err(Failure::Usage(format!(
            "--segment-bytes must be at least {needed} for --max-message-bytes {}",
            serve.max_message_bytes
        )));
    }
    Ok(LogOptions {
        segment_bytes: serve.segment_bytes.into(),
        memory_backlog_bytes: serve.memory_backlog_bytes,
        entry_bytes_max: serve.max_message_bytes + FRAMING_BYTES,
        ..LogOptions::default()
    })
}

fn serving(serve: &Serve) -> Serving {
    Serving {
        addresses: addresses(serve, serve.listen, 0),
        tls_addresses: addresses(serve, serve.listen_tls, TLS_PORTS_ABOVE),
        security: SecurityOptions {
            tls_cert: serve.tls_cert.clone(),
            tls_key: serve.tls_key.clone(),
            tls_client_ca: serve.tls_client_ca.clone(),
            token_secret: serve.token_secret.clone(),
            token_public_key: serve.token_public_key.clone(),
            token_audience: serve.token_audience.clone(),
            token_issuer: serve.token_issuer.clone(),
            password_file: serve.password_file.clone(),
            superuser_roles: serve.superuser_roles.clone(),
            allowed_hosts: serve.allowed_hosts.clone(),
            restrict_metrics: serve.restrict_metrics,
        },
        advertised_host: serve.advertised_host.clone(),
        durability: serve.durability.into(),
        default_partitions: serve.default_partitions,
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

/// Ports with TLS are so far above those without. Source: wire spec 1.
const TLS_PORTS_ABOVE: u16 = 100;

/// One for each shard, after that of the first.
fn addresses(serve: &Serve, first: SocketAddr, above: u16) -> Vec<SocketAddr> {
    let port = |shard: usize| match serve.shard_port_base {
        0 => 0,
        base => base.saturating_add(above).saturating_add(shard as u16),
    };
    let of_shard = |shard: usize| match shard {
        0 => first,
        _ => SocketAddr::new(first.ip(), port(shard)),
    };
    (0..serve.shards).map(of_shard).collect()
}

/// Stops in order: nobody new, receipts that are owed, then the engine.
fn end(server: &Server, runtime: &Runtime) -> Result<(), Failure> {
    log!(INFO, "stopping", "shutting down");
    server.drain();
    let clock = runtime.clock();
    let until_ns = clock.now_ns() + pelton_shard::nanos(DRAIN);
    let (_nobody, never) = bounded::<()>(0);
    while server.open() > 0 && clock.now_ns() < until_ns {
        // A drained connection is told by nobody: there is no hurry, and no hot path.
        let _ = never.recv_timeout(Duration::from_millis(5));
    }
    let report = runtime.shutdown(DRAIN, false);
    print(&format!("{report}\n"))?;
    match report.clean {
        true => Ok(()),
        false => Err(Failure::Told),
    }
}

/// What the process is told from outside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Signal {
    /// SIGTERM and Ctrl-C; a second one ends the process.
    End,
    /// SIGHUP.
    Reload,
}

#[derive(Debug)]
struct Signals {
    /// A byte for each that came.
    came: UnixStream,
    /// One of them was to end it.
    ends: Arc<AtomicBool>,
}

impl Signals {
    fn watch() -> io::Result<Signals> {
        let (came, write) = UnixStream::pair()?;
        let ends = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM] {
            // In this order: the first signal finds the flag not yet set.
            flag::register_conditional_shutdown(signal, 1, Arc::clone(&ends))?;
            flag::register(signal, Arc::clone(&ends))?;
            pipe::register(signal, write.try_clone()?)?;
        }
        pipe::register(SIGHUP, write)?;
        Ok(Signals { came, ends })
    }

    fn wait(&mut self) -> io::Result<Signal> {
        loop {
            match self.came.read(&mut [0]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
                Ok(_) if self.ends.load(Ordering::Acquire) => return Ok(Signal::End),
                Ok(_) => return Ok(Signal::Reload),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_segments_have_a_remedy_of_the_command_line() {
        let missing = RecoverError::Missing { segments: vec![] };
        let short = RecoverError::Short {
            found: 1,
            reached: 2,
        };
        for source in [missing, short] {
            let dir = "d/shard-0".into();
            let line = not_opened(&OpenError::Recover { dir, source }, Path::new("d"));
            assert!(line.starts_with("recover d/shard-0: "), "{line}");
            assert!(line.ends_with("`pelton log dump d`"), "{line}");
            assert!(!line.contains("accept_loss"), "{line}");
        }
    }
}
