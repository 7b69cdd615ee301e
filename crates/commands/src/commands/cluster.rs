//! `pelton cluster`: shows the state of a cluster, or creates one from a data directory.

use std::path::Path;

use pelton_client::Method;
use pelton_cluster::{Import, LOG_BYTES, SHARDS_DEFAULT};
use pelton_load::render::table;
use pelton_server::{Limits, engine_options, topic_of_record};
use pelton_shard::broker::storage::Options as LogOptions;
use pelton_shard::cluster::{NodeStatus, Status, logical_shard};
use pelton_shard::{EngineOptions, Idle, KvWrite, Split};

use super::explain::shard_table;
use super::placement;
use crate::args::AdminArgs;
use crate::args::cluster::{Backup, ClusterCommand, Import as ImportArgs};
use crate::outcome::{CliError, json_line, print, warn};

pub(crate) fn run(command: &ClusterCommand) -> Result<(), CliError> {
    match command {
        ClusterCommand::Status { admin, json } => status(admin, *json),
        ClusterCommand::Move { shard, node } => placement::pin(shard, node),
        ClusterCommand::Unpin(args) => placement::unpin(args),
        ClusterCommand::Drain(args) => placement::drain(args),
        ClusterCommand::Resume(args) => placement::resume(args),
        ClusterCommand::Import(args) => import(args),
        ClusterCommand::Backup(args) => back_up(args),
        ClusterCommand::Restore(args) => restore(args),
    }
}

fn status(admin: &AdminArgs, json: bool) -> Result<(), CliError> {
    let client = admin.client()?;
    let text = client.call(Method::GET, "/pelton/cluster", "")?;
    let status: Status = client.parse(&text)?;
    print(&match json {
        true => json_line(text),
        false => format!("{}\n{}", node_table(&status), shard_table(&status.shards)),
    })?;
    let mut is_fine = status.has_lease && status.shards.iter().all(|it| it.is_serving);
    for node in status.nodes.iter().filter(|it| it.is_live) {
        if let Some(error) = &node.error {
            is_fine = false;
            warn(&format!("node {} is failing: {error}", node.name));
        }
        if let Some(error) = &node.recent_failure {
            let name = &node.name;
            warn(&format!(
                "other nodes are preferred to {name}, on which a shard has recently failed: {error}"
            ));
        }
    }
    let is_full = status.stores.is_jetstream_full;
    if is_full {
        warn("JetStream is full, so writes wait; give it more space");
    } else if !status.has_lease {
        warn("this node cannot renew its lease in NATS, so its view is old");
    }
    match is_fine && !is_full {
        true => Ok(()),
        false => Err(CliError::Reported),
    }
}

fn node_table(status: &Status) -> String {
    let row = |node: &NodeStatus| {
        let state = match (node.is_live, node.is_draining) {
            _ if !status.has_lease => "unknown",
            (false, _) => "dead",
            (_, true) => "draining",
            _ if node.error.is_some() => "failing",
            _ if node.is_drained => "drained",
            _ => "live",
        };
        [
            node.name.clone(),
            state.to_owned(),
            node.shards.to_string(),
            format!("{:.0}%", node.load),
            node.endpoints.url.clone().unwrap_or_default(),
            node.endpoints.admin_url.clone().unwrap_or_default(),
            node.capacity
                .map_or(status.shards.len(), |it| it as usize)
                .to_string(),
        ]
    };
    table(
        [
            "node",
            "state",
            ">shards",
            ">load",
            "url",
            "admin",
            ">capacity",
        ],
        status.nodes.iter().map(row),
    )
}

fn back_up(args: &Backup) -> Result<(), CliError> {
    let report = pelton_cluster::back_up(args.options()?, &args.dir).map_err(CliError::failed)?;
    print(&format!(
        "wrote {} logical shards, {:.1} MiB, to {:?}; writes paused for {} ms\n",
        report.shards,
        report.bytes as f64 / f64::from(1 << 20),
        args.dir,
        report.pause.as_millis(),
    ))
}

fn restore(args: &Backup) -> Result<(), CliError> {
    let shards = pelton_cluster::restore(args.options()?, &args.dir).map_err(CliError::failed)?;
    let name = &args.cluster_name;
    print(&format!(
        "restored the {shards} logical shards of cluster {name}\n"
    ))
}

fn import(args: &ImportArgs) -> Result<(), CliError> {
    let beside = args.dir.parent().filter(|it| !it.as_os_str().is_empty());
    let parent = args.scratch.as_deref().or(beside).unwrap_or(Path::new("."));
    let cluster = args.cluster.options(&args.cluster_name, parent)?;
    let cluster = cluster.ok_or_else(|| {
        CliError::Usage("give the new cluster with --cluster and --object-store".into())
    })?;
    let scratch = tempfile::tempdir_in(parent).map_err(|error| {
        CliError::Failed(format!(
            "cannot create a directory in {}: {error}; set --scratch",
            parent.display()
        ))
    })?;
    let shards = cluster.shards.unwrap_or(SHARDS_DEFAULT);
    // First, so that a directory that does not open leaves no cluster behind.
    let split = Split::new(
        &args.dir,
        scratch.path(),
        shards,
        &engine(args.segment_bytes)?,
    );
    let split = split.map_err(CliError::failed)?;
    let records_of = |shard: Option<u32>| {
        let records = split.server_records().iter().cloned();
        let records = records
            .filter(|(key, _)| topic_of_record(key).map(|it| logical_shard(it, shards)) == shard);
        Vec::from_iter(records.map(|(key, value)| KvWrite {
            key,
            value: Some(value),
        }))
    };
    let import = Import::begin(cluster).map_err(CliError::failed)?;
    let mut topics = 0;
    for shard in 0..shards {
        let copied = import.fill(shard, |volume| {
            split.copy_to(shard, records_of(Some(shard)), volume)
        });
        topics += copied.map_err(CliError::failed)?;
    }
    import.finish(records_of(None)).map_err(CliError::failed)?;
    if split.had_dispatch_rate() {
        warn("a cluster has no server-wide dispatch rate, so that was not imported");
    }
    let name = &args.cluster_name;
    print(&format!(
        "imported {topics} topics into the {shards} logical shards of cluster {name}\n"
    ))
}

/// Returns options with which opening and moving remove no entry that the server had kept.
fn engine(segment_bytes: u32) -> Result<EngineOptions, CliError> {
    let log = LogOptions {
        segment_bytes: segment_bytes.into(),
        log_bytes: LOG_BYTES,
        ..LogOptions::default()
    };
    let limits = Limits {
        message_bytes_max: (segment_bytes / 3 * 2).min(48 << 20),
        ..Limits::default()
    };
    let options = EngineOptions {
        idle: Idle::Park,
        acked_tail_entries: u32::MAX.into(),
        log,
        ..EngineOptions::default()
    };
    engine_options(options, &limits).map_err(|error| {
        CliError::Usage(format!(
            "--segment-bytes must be at least {}",
            error.min_bytes
        ))
    })
}
