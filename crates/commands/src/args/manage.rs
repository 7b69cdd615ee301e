//! The command lines of the commands that inspect and change a running server.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;
use jiff::Timestamp;
use pelton::Position;
use pelton_control::report::peek::COUNT_MAX;

use super::connection::{AdminArgs, SourceArgs};
use super::messages::Start;
use super::steering::Steering;
use super::values::{Topic, at_least_1, namespace, partitions};

/// The flags of the commands that a control socket serves too.
#[derive(Debug, clap::Args)]
pub(crate) struct Inspect {
    /// Prints the result as JSON
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) source: SourceArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct InspectTopic {
    /// NAME, or TENANT/NAMESPACE/NAME
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) topic: String,

    #[command(flatten)]
    pub(crate) common: Inspect,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Peek {
    /// The topic, such as jobs
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) topic: String,

    /// The subscription (default: all)
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) subscription: Option<String>,

    /// Messages to show of each subscription and partition, oldest first
    #[arg(long, short = 'n', value_name = "N", default_value_t = 10, value_parser = peek_count)]
    pub(crate) count: u32,

    /// Show the dead letters that the subscription has given up
    #[arg(long, requires = "subscription")]
    pub(crate) dead_letters: bool,

    /// Show only this message, as explain and trace name it
    #[arg(long, value_name = "LEDGER:ENTRY", value_parser = peek_id)]
    pub(crate) id: Option<Position>,

    /// Show only the messages with this key
    #[arg(long, conflicts_with = "id")]
    pub(crate) key: Option<String>,

    /// Start at this message, as the previous page names it
    #[arg(long, value_name = "LEDGER:ENTRY", value_parser = peek_id, conflicts_with = "id")]
    pub(crate) from: Option<Position>,

    #[command(flatten)]
    pub(crate) common: Inspect,
}

fn peek_id(text: &str) -> Result<Position, String> {
    position(text).map_err(|_| "expected LEDGER:ENTRY, such as 3:17".into())
}

fn peek_count(text: &str) -> Result<u32, String> {
    let count = at_least_1(text).ok().filter(|&it| it <= COUNT_MAX);
    count.ok_or_else(|| format!("expected an integer from 1 to {COUNT_MAX}"))
}

/// The flags of the commands that need a server.
#[derive(Debug, clap::Args)]
pub(crate) struct Common {
    /// Prints the result as JSON
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Topics {
    #[command(subcommand)]
    pub(crate) command: TopicsCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TopicsCommand {
    /// Prints the topics of a namespace, one a line; a partitioned topic appears once
    List {
        #[arg(value_name = "TENANT/NAMESPACE", default_value = "public/default", value_parser = namespace)]
        namespace: String,
        #[command(flatten)]
        common: Inspect,
    },
    /// Shows a topic's rates, size and subscriptions
    Stats(InspectTopic),
    /// Creates a topic
    Create {
        /// Partitions; 0 leaves it unpartitioned
        #[arg(long, value_name = "N", default_value_t = 0, value_parser = partitions)]
        partitions: u32,
        #[command(flatten)]
        on: OnTopic,
    },
    /// Moves dead letters back to the subscriptions that gave them up
    ///
    /// With --dir, the program may be running or stopped.
    ReturnDeadLetters(SomeLetters),
    /// Deletes dead letters
    ///
    /// With --dir, the program may be running or stopped.
    DiscardDeadLetters(SomeLetters),
    /// Deletes a topic with its messages and subscriptions
    Delete {
        /// Disconnects its producers and consumers first
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        on: OnTopic,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct SomeLetters {
    /// The topic of the jobs, or a dead-letter topic such as jobs-workers-DLQ
    pub(crate) topic: String,

    /// Ids of letters, such as 3:17, as `peek --dead-letters` shows them
    #[arg(value_name = "ID", value_parser = position, required_unless_present_any = ["all", "key"])]
    pub(crate) ids: Vec<Position>,

    /// Every dead letter
    #[arg(long, conflicts_with = "ids")]
    pub(crate) all: bool,

    /// The dead letters with this key
    #[arg(long, conflicts_with_all = ["ids", "all"])]
    pub(crate) key: Option<String>,

    /// The subscription that gave them up, or that of a dead-letter topic in which they wait
    #[arg(long, value_name = "NAME", default_value = "dlq", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) subscription: String,

    #[command(flatten)]
    pub(crate) common: Inspect,
}

fn position(text: &str) -> Result<Position, String> {
    match SeekTarget::parse(text) {
        Ok(SeekTarget::Id(ledger, entry, None)) => Ok(Position { ledger, entry }),
        _ => Err("expected LEDGER:ENTRY; a batch counts as one letter".into()),
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct OnTopic {
    /// NAME, or TENANT/NAMESPACE/NAME
    #[arg(value_parser = Topic::parse)]
    pub(crate) topic: Topic,

    #[command(flatten)]
    pub(crate) common: Common,
}

#[derive(Debug, clap::Args)]
pub(crate) struct OnSubscription {
    /// NAME, or TENANT/NAMESPACE/NAME
    #[arg(value_parser = Topic::parse)]
    pub(crate) topic: Topic,

    /// The subscription
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) subscription: String,

    #[command(flatten)]
    pub(crate) common: Common,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Subscriptions {
    #[command(subcommand)]
    pub(crate) command: SubscriptionsCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SubscriptionsCommand {
    /// Shows the subscriptions of a topic with their backlogs
    List(InspectTopic),
    /// Creates a subscription, so that the topic keeps messages for it
    Create {
        #[command(flatten)]
        on: OnSubscription,
        /// Where it starts
        #[arg(long, value_enum, ignore_case = true, default_value_t = Start::Earliest)]
        from: Start,
    },
    /// Moves a subscription back or forward. Fails if messages after the target are gone
    Seek {
        #[command(flatten)]
        on: OnSubscription,
        /// earliest, latest, a message id such as 3:17, a time such as 2024-03-01T12:00Z, or an age such
        /// as 10m
        #[arg(value_parser = SeekTarget::parse)]
        to: SeekTarget,
    },
    /// Delivers the messages from a time or an id on again. Unlike seek, it skips none
    Rewind {
        #[command(flatten)]
        on: InspectTopic,
        /// The subscription
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        subscription: String,
        /// earliest, a message id such as 3:17, a time such as 2024-03-01T12:00Z, or an age such as 10m
        #[arg(value_parser = SeekTarget::parse)]
        to: SeekTarget,
    },
    /// Acks the oldest messages of a subscription
    Skip {
        #[command(flatten)]
        on: OnSubscription,
        /// A number of messages, or all. A batch is acked whole, which can exceed the number
        #[arg(value_parser = SkipCount::parse)]
        count: SkipCount,
    },
    #[command(flatten)]
    Steering(Steering),
    /// Deletes a subscription with its backlog
    Delete {
        #[command(flatten)]
        on: OnSubscription,
        /// Disconnects its consumers first
        #[arg(long)]
        force: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SeekTarget {
    Start(Start),
    /// A ledger, an entry and an index within a batch.
    Id(u64, u64, Option<u32>),
    UnixMs(i64),
    Age(Duration),
}

impl SeekTarget {
    fn parse(text: &str) -> Result<SeekTarget, String> {
        let id = || match Vec::from_iter(text.split(':'))[..] {
            [ledger, entry] => Some(SeekTarget::Id(
                ledger.parse().ok()?,
                entry.parse().ok()?,
                None,
            )),
            [ledger, entry, index] => Some(SeekTarget::Id(
                ledger.parse().ok()?,
                entry.parse().ok()?,
                Some(index.parse().ok()?),
            )),
            _ => None,
        };
        // A bare number could be an age, a Unix time or a count.
        let age = || {
            super::values::any_duration(text)
                .ok()
                .filter(|_| text.ends_with(char::is_alphabetic))
        };
        let time = || {
            text.parse::<Timestamp>()
                .ok()
                .map(|it| it.as_millisecond().max(0))
        };
        let start = clap::ValueEnum::from_str(text, true)
            .ok()
            .map(SeekTarget::Start);
        let target = start.or_else(id).or_else(|| time().map(SeekTarget::UnixMs));
        target.or_else(|| age().map(SeekTarget::Age)).ok_or_else(|| {
            "expected earliest, latest, LEDGER:ENTRY, a time with its UTC offset such as 2024-03-01T12:00Z, or an age such as 10m".into()
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SkipCount {
    All,
    Messages(u64),
}

impl SkipCount {
    fn parse(text: &str) -> Result<SkipCount, String> {
        match text {
            "all" => Ok(SkipCount::All),
            _ => at_least_1(text)
                .map(SkipCount::Messages)
                .map_err(|why| why + ", or all"),
        }
    }
}

/// Keys: up and down select a row, / searches, q quits. If standard output is not a terminal, it
/// prints one screen and exits.
#[cfg(feature = "top")]
#[derive(Debug, clap::Args)]
pub(crate) struct Top {
    /// Shows only the topics and subscriptions whose name contains this
    #[arg(value_name = "TEXT")]
    pub(crate) search: Option<String>,

    /// Time between updates
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = super::values::positive_duration)]
    pub(crate) interval: Duration,

    #[command(flatten)]
    pub(crate) common: Inspect,
}

/// Open the file at ui.perfetto.dev or in chrome://tracing.
#[derive(Debug, clap::Args)]
pub(crate) struct Trace {
    /// File to write, or - for standard output
    #[arg(value_name = "FILE", default_value = "pelton-trace.json")]
    pub(crate) file: PathBuf,

    /// Topic whose slow messages to list (default: all)
    #[arg(long, value_name = "TOPIC")]
    pub(crate) topic: Option<String>,

    /// Subscription whose slow messages to list (default: all)
    #[arg(long, value_name = "NAME")]
    pub(crate) subscription: Option<String>,

    #[command(flatten)]
    pub(crate) source: SourceArgs,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seek_target_is_a_position_a_time_or_an_age() {
        for (text, expected) in [
            ("Latest", SeekTarget::Start(Start::Latest)),
            ("3:17", SeekTarget::Id(3, 17, None)),
            ("3:17:2", SeekTarget::Id(3, 17, Some(2))),
            ("1970-01-01T01:00:01+01:00", SeekTarget::UnixMs(1_000)),
            ("10m", SeekTarget::Age(Duration::from_secs(600))),
        ] {
            assert_eq!(SeekTarget::parse(text), Ok(expected));
        }
        for ambiguous in ["1700000000", "2024-03-01T12:00", "3:", ""] {
            assert!(SeekTarget::parse(ambiguous).is_err(), "{ambiguous}");
        }
    }
}
