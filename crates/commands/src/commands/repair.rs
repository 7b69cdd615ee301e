//! `pelton log repair`: replaces the damaged files of a data directory.

use std::path::Path;

use pelton::Position;
use pelton::repair::{self, RepairReport, RepairedShard, RepairedTopic};
use serde_json::{Value, json};

use crate::outcome::{CliError, print};

pub(crate) fn run(dir: &Path, dry_run: bool, as_json: bool) -> Result<(), CliError> {
    let report = match dry_run {
        true => repair::dry_run(dir),
        false => repair::repair(dir),
    };
    let report = report.map_err(|error| {
        CliError::Failed(format!("repairing {} failed: {error}", dir.display()))
    })?;
    if as_json {
        return print(&format!("{:#}\n", to_json(&report, dry_run)));
    }
    let outcome = match &report.set_aside {
        Some(folder) => format!(
            "repaired: the originals and this report are in {}",
            folder.display()
        ),
        None if report.was_sound() => {
            "sound: nothing to repair, and nothing was changed".to_owned()
        }
        None => "dry run: nothing was changed".to_owned(),
    };
    print(&format!("{report}{outcome}\n"))
}

fn to_json(report: &RepairReport, dry_run: bool) -> Value {
    let partitioned = report.partitioned.iter();
    let partitioned = partitioned.map(|(name, count)| json!({"name": name, "partitions": count}));
    json!({
        "schema": 1,
        "dry_run": dry_run,
        "was_sound": report.was_sound(),
        // The figures of an interrupted repair are only in its text.
        "lost_entries": report.interrupted.is_none().then(|| report.lost_entries()),
        "may_have_lost_more": report.interrupted.is_none().then(|| report.may_have_lost_more()),
        "shards": Value::from_iter(report.shards.iter().map(shard_json)),
        "metadata": report.metadata,
        "server_store": report.server_store,
        "partitioned": Value::from_iter(partitioned),
        "placeholders": report.placeholders,
        "interrupted": report.interrupted,
        "set_aside": report.set_aside.as_ref().map(|folder| folder.to_string_lossy()),
    })
}

fn shard_json(shard: &RepairedShard) -> Value {
    let damage = shard.damage.iter();
    let damage = damage.map(|it| json!({"file": it.file, "offset": it.offset, "what": it.what}));
    json!({
        "shard": shard.shard,
        "fault": shard.fault,
        "damage": Value::from_iter(damage),
        "is_exact": shard.is_exact,
        "may_have_lost_acks": shard.may_have_lost_acks,
        "topics": Value::from_iter(shard.topics.iter().map(topic_json)),
    })
}

fn topic_json(topic: &RepairedTopic) -> Value {
    let position = |at: Position| json!({"ledger": at.ledger, "entry": at.entry});
    let lost = topic.lost.iter();
    let lost = lost.map(|run| json!({"first": position(run.first), "entries": run.entries}));
    let subs = topic.subscriptions.iter();
    let subs = subs.map(|(name, mark)| json!({"name": name, "mark_delete": mark.map(position)}));
    json!({
        "name": topic.name,
        "kept": topic.kept,
        "lost": Value::from_iter(lost),
        "lost_acked": topic.lost_acked,
        "may_have_lost_more": topic.may_have_lost_more,
        "last_kept": topic.last_kept.map(position),
        "subscriptions": Value::from_iter(subs),
    })
}
