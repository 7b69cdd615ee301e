//! `pelton topics return-dead-letters` and `discard-dead-letters`: through a running engine, or in a stopped directory.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use pelton::{Engine, Topic};
use pelton_control::Client;
use pelton_control::letters::{Fate, Letters, Settlement};
use pelton_control::protocol::Request;
use pelton_control::report::letters::Task;
use pelton_load::units;
use pelton_shard::names::short;
use serde_json::json;

use super::source::Source;
use super::topic_stats::print_done;
use crate::args::manage::SomeLetters;
use crate::outcome::CliError;

const SHUTDOWN_WAIT: Duration = Duration::from_secs(60);

pub(super) fn run(args: &SomeLetters, fate: Fate) -> Result<(), CliError> {
    let verb = match fate {
        Fate::Return => "returned",
        Fate::Discard => "discarded",
    };
    let is_stopped = |it: &Client| !it.is_socket() && it.holder().is_none();
    let count = match Source::new(&args.common.source)? {
        Source::Program(client) if is_stopped(&client) => in_directory(args, fate, client.path())?,
        source => {
            let report: BTreeMap<String, u64> = source.get(&Request::DeadLetters {
                topic: args.topic.clone(),
                subscription: args.subscription.clone(),
                task: Task::Settle(Settlement::new(fate, chosen(args))),
            })?;
            report.into_values().sum()
        }
    };
    let text = format!("{verb} {}", units::many(count, "dead letter"));
    print_done(args.common.json, &text, &json!({ verb: count }))
}

fn chosen(args: &SomeLetters) -> Letters<'_> {
    match &args.key {
        Some(key) => Letters::key(key),
        None if args.all => Letters::All,
        None => Letters::At(&args.ids),
    }
}

fn in_directory(args: &SomeLetters, fate: Fate, dir: &Path) -> Result<u64, CliError> {
    // Opening would create a directory that is missing.
    if !dir.join("meta.redb").is_file() {
        return Err(CliError::Failed(format!(
            "{dir:?} is not a data directory: it has no meta.redb"
        )));
    }
    let engine = Engine::builder(dir).open().map_err(CliError::failed)?;
    let settled = in_engine(args, fate, &engine);
    let report = engine.shutdown(SHUTDOWN_WAIT);
    match settled? {
        count if report.clean => Ok(count),
        _ => Err(CliError::Failed(report.to_string())),
    }
}

fn in_engine(args: &SomeLetters, fate: Fate, engine: &Engine) -> Result<u64, CliError> {
    let names = [
        args.topic.clone(),
        pelton_shard::partition::name(&args.topic, 0),
    ];
    let topics = engine.topics().map_err(CliError::failed)?;
    let exact = topics.iter().find(|it| names.contains(&it.name));
    // A topic that a server has created is stored under its full name.
    let is_alias = |stored: &str| names.iter().any(|it| short(it) == short(stored));
    let Some(found) = exact.or_else(|| topics.iter().find(|it| is_alias(&it.name))) else {
        return Err(CliError::Failed(format!(
            "the directory has no topic {:?}",
            args.topic
        )));
    };
    let topic = engine
        .topic(&found.name)
        .durability(found.durability)
        .open()
        .map_err(CliError::failed)?;
    let settle = match fate {
        Fate::Return => Topic::return_dead_letters,
        Fate::Discard => Topic::discard_dead_letters,
    };
    settle(&topic, &args.subscription, chosen(args)).map_err(CliError::failed)
}
