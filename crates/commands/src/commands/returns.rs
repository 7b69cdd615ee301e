//! `pelton topics return-dead-letters`: through a server, or in the directory of a stopped program.

use std::path::Path;
use std::time::Duration;

use pelton::{Engine, Letters};
use pelton_client::{Method, path_segment, topic_path};
use pelton_load::units;
use pelton_wire::{TopicName, partition_name};
use serde::Deserialize;
use serde_json::{Value, json};

use super::topic_stats::{partition_count, print_done};
use crate::args::manage::ReturnDeadLetters;
use crate::outcome::CliError;

const SHUTDOWN_WAIT: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
struct Report {
    returned: u64,
}

pub(super) fn run(args: &ReturnDeadLetters) -> Result<(), CliError> {
    let returned = match &args.dir {
        Some(dir) => in_directory(args, dir)?,
        None => on_server(args)?,
    };
    let text = format!("returned {}", units::many(returned, "dead letter"));
    print_done(args.common.json, &text, &json!({ "returned": returned }))
}

fn on_server(args: &ReturnDeadLetters) -> Result<u64, CliError> {
    let topic = TopicName::parse(&args.topic).map_err(|it| CliError::Usage(it.to_string()))?;
    let admin = args.common.admin.client()?;
    // The engine sends every dead letter to the first partition.
    let name = match partition_count(&admin, &topic)? {
        0 => topic.to_string(),
        _ => partition_name(topic, 0),
    };
    let path = format!(
        "{}/subscription/{}/returnDeadLetters",
        topic_path(&TopicName::parse(&name).map_err(CliError::failed)?),
        path_segment(&args.subscription)
    );
    let ids = (args.ids.iter()).map(|it| json!({ "ledgerId": it.ledger, "entryId": it.entry }));
    let body = match args.all {
        true => String::new(),
        false => Value::from_iter(ids).to_string(),
    };
    // The duration depends on the backlog.
    let admin = admin.with_timeout(None);
    let report: Report = admin.parse(&admin.call(Method::POST, &path, &body)?)?;
    Ok(report.returned)
}

fn in_directory(args: &ReturnDeadLetters, dir: &Path) -> Result<u64, CliError> {
    // Opening would create a directory that is missing.
    if !dir.join("meta.redb").is_file() {
        return Err(CliError::Failed(format!(
            "{dir:?} is not a data directory: it has no meta.redb"
        )));
    }
    // The library would trim what only a server keeps, such as topics without a subscription.
    if dir.join(pelton_shard::SERVER_FILE).exists() {
        return Err(CliError::Failed(format!(
            "{dir:?} belongs to a server; start that, and leave out --dir"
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
    let Some(found) = topics.iter().find(|it| names.contains(&it.name)) else {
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
