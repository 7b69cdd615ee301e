//! The command lines of `pelton produce` and `pelton consume`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::NonEmptyStringValueParser;

use super::connection::PulsarArgs;
use super::values::{Topic, at_least_1, positive_duration};
use super::workload::SubscriptionType;

/// Without a MESSAGE or --file, sends each line of standard input. It exits once every message is
/// stored.
#[derive(Debug, clap::Args)]
pub(crate) struct Produce {
    /// The topic, which a server creates if it is missing
    #[arg(value_parser = Topic::parse)]
    pub(crate) topic: Topic,

    /// Messages to send
    #[arg(value_name = "MESSAGE")]
    pub(crate) messages: Vec<OsString>,

    /// Sends a whole file as one message, unchanged
    #[arg(long, value_name = "FILE", conflicts_with_all = ["messages", "from_json"])]
    pub(crate) file: Option<PathBuf>,

    /// Reads each line as an object with payload, key and properties, as `consume --json` prints it
    #[arg(long, conflicts_with = "messages")]
    pub(crate) from_json: bool,

    /// Key of the messages
    #[arg(long, short)]
    pub(crate) key: Option<String>,

    /// Property of the messages. Can be repeated
    #[arg(long, short, value_name = "NAME=VALUE", value_parser = property)]
    pub(crate) property: Vec<(String, String)>,

    /// Prints a JSON object with the id of each stored message
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) server: PulsarArgs,
}

/// Prints each payload on a line of its own, until Ctrl-C, --count or --idle. On a terminal,
/// control characters are escaped.
///
/// Without --subscription it only reads, and removes no message. With one, a message is acked once
/// it has been written to standard output. If that is a pipe, give --count or --ack.
#[derive(Debug, clap::Args)]
pub(crate) struct Consume {
    /// The topic
    #[arg(value_parser = Topic::parse)]
    pub(crate) topic: Topic,

    /// Durable subscription to consume from, created if it is missing
    #[arg(long, short, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) subscription: Option<String>,

    /// Type of the subscription
    #[arg(long, value_enum, ignore_case = true, default_value_t = SubscriptionType::Exclusive, requires = "subscription")]
    pub(crate) r#type: SubscriptionType,

    /// Where to start, unless the subscription exists
    #[arg(long, value_enum, ignore_case = true, default_value_t = Start::Earliest)]
    pub(crate) from: Start,

    /// Exits after this many messages
    #[arg(long, short = 'n', value_name = "N", value_parser = at_least_1::<u64>)]
    pub(crate) count: Option<u64>,

    /// Acks all that is written to a pipe, although its reader may exit before it has read that
    #[arg(long, requires = "subscription")]
    pub(crate) ack: bool,

    /// Exits when no message has come for this long, e.g. 2s; with 1 if --count was not reached
    #[arg(long, value_name = "TIME", value_parser = positive_duration)]
    pub(crate) idle: Option<Duration>,

    /// Prints a JSON object for each message, with its id, key, properties and times
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) server: PulsarArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Start {
    /// At the oldest message that the topic has
    Earliest,
    /// After the newest message
    Latest,
}

fn property(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}
