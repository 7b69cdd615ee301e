//! `pelton topics return-dead-letters`: through a running engine, or in a stopped directory.

use std::path::Path;
use std::time::Duration;

use pelton::Engine;
use pelton::policy::Letters;
use pelton_control::Client;
use pelton_control::protocol::Request;
use pelton_load::units;
use pelton_shard::names::short;
use serde::Deserialize;
use serde_json::json;

use super::source::Source;
use super::topic_stats::print_done;
use crate::args::manage::ReturnDeadLetters;
use crate::outcome::CliError;

const SHUTDOWN_WAIT: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
struct Report {
    returned: u64,
}

pub(super) fn run(args: &ReturnDeadLetters) -> Result<(), CliError> {
    let is_stopped = |it: &Client| !it.is_socket() && it.holder().is_none();
    let returned = match Source::new(&args.common.source)? {
        Source::Program(client) if is_stopped(&client) => in_directory(args, client.path())?,
        source => in_running(args, &source)?,
    };
    let text = format!("returned {}", units::many(returned, "dead letter"));
    print_done(args.common.json, &text, &json!({ "returned": returned }))
}

fn in_running(args: &ReturnDeadLetters, source: &Source) -> Result<u64, CliError> {
    // The engine sends every dead letter to the first partition.
    let first = source.members(&args.topic)?.into_iter().next();
    let ids = args.ids.iter().map(|it| [it.ledger, it.entry]);
    let report: Report = source.get(&Request::ReturnDeadLetters {
        topic: first.unwrap_or_default(),
        subscription: args.subscription.clone(),
        only: (!args.all).then(|| ids.collect()),
    })?;
    Ok(report.returned)
}

fn in_directory(args: &ReturnDeadLetters, dir: &Path) -> Result<u64, CliError> {
    // Opening would create a directory that is missing.
    if !dir.join("meta.redb").is_file() {
        return Err(CliError::Failed(format!(
            "{dir:?} is not a data directory: it has no meta.redb"
        )));
    }
    let engine = Engine::builder(dir).open().map_err(CliError::failed)?;
    let returned = in_engine(args, &engine);
    let report = engine.shutdown(SHUTDOWN_WAIT);
    match returned? {
        returned if report.clean => Ok(returned),
        _ => Err(CliError::Failed(report.to_string())),
    }
}

fn in_engine(args: &ReturnDeadLetters, engine: &Engine) -> Result<u64, CliError> {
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
    let letters = match args.all {
        true => Letters::All,
        false => Letters::At(&args.ids),
    };
    (topic.return_dead_letters(&args.subscription, letters)).map_err(CliError::failed)
}
