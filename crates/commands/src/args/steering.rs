//! The command lines that pause a subscription or a key, change a key's limits, and retry jobs.

use std::time::Duration;

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;
use pelton::Position;
use pelton::policy::DispatchRate;

use super::connection::SourceArgs;
use super::values::{any_duration, at_least_1};

#[derive(Debug, clap::Args)]
pub(crate) struct Steered {
    /// NAME, or TENANT/NAMESPACE/NAME
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) topic: String,

    /// The subscription
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) subscription: String,

    /// Prints the result as JSON
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) source: SourceArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Steering {
    /// Stops the deliveries of a subscription, or of one key of a keyed pool
    Pause {
        #[command(flatten)]
        on: Steered,
        /// Pauses only this key
        #[arg(long, value_parser = NonEmptyStringValueParser::new())]
        key: Option<String>,
        /// Resumes after this time, such as 1h
        #[arg(long = "for", value_name = "TIME", value_parser = pause_time)]
        time: Option<Duration>,
    },
    /// Ends the pause of a subscription, or of one key
    Resume {
        #[command(flatten)]
        on: Steered,
        /// Resumes only this key
        #[arg(long, value_parser = NonEmptyStringValueParser::new())]
        key: Option<String>,
    },
    /// Makes the jobs due that are in backoff or postponed. They keep their attempts
    RetryNow {
        #[command(flatten)]
        on: Steered,
        /// Retries only the jobs of this key
        #[arg(long, value_parser = NonEmptyStringValueParser::new())]
        key: Option<String>,
        /// Retries only this job, as peek names it
        #[arg(long, value_name = "LEDGER:ENTRY", value_parser = id, conflicts_with = "key")]
        id: Option<Position>,
    },
    /// Gives one key of a keyed pool a rate of its own
    SetKeyRate {
        #[command(flatten)]
        on: Steered,
        /// The key
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        key: String,
        /// Jobs for a period and optionally a burst, such as 10/1s or 100/1m,5; or default, for the pool's rate
        #[arg(value_parser = |it: &str| Limit::parse(it, rate))]
        rate: Limit<DispatchRate>,
    },
    /// Gives one key of a keyed pool a concurrency of its own
    SetKeyConcurrency {
        #[command(flatten)]
        on: Steered,
        /// The key
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        key: String,
        /// The most jobs that run at once, which are in order only if it is 1; or default, for the pool's limit
        #[arg(value_parser = |it: &str| Limit::parse(it, at_least_1::<u32>))]
        jobs: Limit<u32>,
    },
}

/// A key's own limit, or `None` for that of its pool.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit<T>(pub(crate) Option<T>);

impl<T> Limit<T> {
    fn parse(text: &str, parse: fn(&str) -> Result<T, String>) -> Result<Limit<T>, String> {
        match text.eq_ignore_ascii_case("default") {
            true => Ok(Limit(None)),
            false => (parse(text).map(|it| Limit(Some(it)))).map_err(|why| why + ", or default"),
        }
    }
}

fn id(text: &str) -> Result<Position, String> {
    (text.parse()).map_err(|_| "expected LEDGER:ENTRY, such as 3:17".into())
}

fn pause_time(text: &str) -> Result<Duration, String> {
    let time = Some(any_duration(text)?).filter(|it| !it.is_zero());
    time.ok_or_else(|| "expected a duration above 0".into())
}

fn rate(text: &str) -> Result<DispatchRate, String> {
    let parse = || {
        let (rate, burst) = text
            .split_once(',')
            .map_or((text, None), |it| (it.0, Some(it.1)));
        let (jobs, period) = rate.split_once('/')?;
        let period = pause_time(period)
            .ok()
            .filter(|it| it.subsec_nanos() == 0)?;
        Some(DispatchRate {
            messages: at_least_1(jobs).ok()?,
            period_s: period.as_secs().try_into().ok()?,
            burst_messages: burst.map(at_least_1).transpose().ok()?,
            ..DispatchRate::default()
        })
    };
    parse().ok_or_else(|| "expected at least 1 job for a period of whole seconds and optionally a burst, such as 10/1s or 100/1m,5; to stop a key, pause it".into())
}
