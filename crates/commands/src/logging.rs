//! Log output of `pelton serve`: one line per event on standard error.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::time::Duration;

use clap::ValueEnum;
use pelton_shard::{log, logging};
use serde::Serialize;
use tracing::Level;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::prelude::*;

/// How long an exit waits for standard error, which may be a full pipe.
const FLUSH_MAX: Duration = Duration::from_secs(2);

/// The least severe level that is logged.
#[derive(Clone, Copy, Debug, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogLevel {
    Error,
    Warn,
    Info,
    Debug,
}

/// The format of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    Text,
    Json,
}

/// Flushes the log when dropped.
#[derive(Debug)]
pub(crate) struct FlushGuard(());

/// Installs the subscriber and logs panics through it.
pub(crate) fn init(level: LogLevel, format: LogFormat) -> FlushGuard {
    let builder = tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_target(false)
        .log_internal_errors(false)
        .with_max_level(match level {
            LogLevel::Error => Level::ERROR,
            LogLevel::Warn => Level::WARN,
            LogLevel::Info => Level::INFO,
            LogLevel::Debug => Level::DEBUG,
        });
    // The NATS and HTTP clients log every connection, without an event name or a rate limit.
    let own = || filter_fn(|it| it.target().starts_with("pelton"));
    // A subscriber that the caller has already installed stays.
    let _ = match format {
        LogFormat::Text => builder.finish().with(own()).try_init(),
        LogFormat::Json => builder
            .json()
            .flatten_event(true)
            .finish()
            .with(own())
            .try_init(),
    };
    // The default hook writes to standard error, which could block a shard.
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("unnamed");
        let trace = Backtrace::capture();
        match trace.status() {
            BacktraceStatus::Captured => log!(ERROR, "panic", "thread {name} {panic}\n{trace}"),
            _ => log!(ERROR, "panic", "thread {name} {panic}"),
        }
    }));
    FlushGuard(())
}

impl Drop for FlushGuard {
    fn drop(&mut self) {
        logging::flush(FLUSH_MAX);
    }
}
