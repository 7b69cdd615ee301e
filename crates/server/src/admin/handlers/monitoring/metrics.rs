//! Prometheus metrics of shards, connections, topics, subscriptions and consumers.
//!
//! Topic metrics have Pulsar's names, so that its dashboards work.
//!
//! `promtool check metrics` parses the pages, and its lint objects only to names that Pulsar has
//! chosen, such as gauges that end in `_count`.
//!
//! The page is sent as it is written, and compressed if the request has `Accept-Encoding: gzip`, as
//! Prometheus's does.

mod storage;
mod topics;

use std::sync::atomic::Ordering;

use pelton_control::report::Measured;
use pelton_metrics::{Kind, Page, shard_page};
use pelton_shard::{ShardStats, exposition};

use self::topics::Topics;
use super::stats::sum;
use crate::admin::context::{Context, ServerStats};
use crate::admin::handlers::cluster::ownership;
use crate::admin::response::Result;
use crate::admin::stream;
use crate::cluster::ClusterName;

type Label<'a> = (&'a str, &'a str);

pub(in crate::admin) async fn page(cx: &Context) -> Result {
    let detail = cx.metrics_detail().or_requested(cx.request())?;
    let splits_counts = cx.request().flag("splitCounts", false)?;
    // A shard that is stuck or dead gives no statistics, and the page must still show that.
    let shards = cx.shards();
    let numbers = || shards.iter().map(|(number, _)| *number);
    let stats = match shards.iter().all(|(_, shard)| shard.is_alive()) {
        true => cx.stats().await.ok(),
        false => None,
    };
    let (mut page, cluster) = (Page::new(), cx.shared().cluster.clone());
    let health = Vec::from_iter(shards.iter().map(|(_, shard)| shard.health()));
    exposition::health(&mut page, numbers().zip(&health));
    connections(&mut page, cx);
    if let Some(status) = ownership::status(cx) {
        ownership::metrics(&mut page, &status);
    }
    let (mut head, mut topics) = (String::new(), None::<Topics>);
    if let Some(ServerStats {
        shards: all,
        topics: measured,
    }) = stats
    {
        head = shard_page(&Vec::from_iter(
            all.iter().map(|it| (it.shard, &*it.metrics)),
        ));
        exposition::lanes(&mut page, &all);
        shard_gauges(&mut page, cluster_label(&cluster), &all, &measured);
        exposition::tokens(&mut page, &all);
        storage::publish_latency(&mut page, cluster_label(&cluster), &all, &cx.collector());
        let (mut storage, mut memory) = (Vec::new(), Vec::new());
        for (_, shard) in &shards {
            // A shard may have died since. The page then lacks these series from that shard on.
            let (Ok(disk), Ok(ram)) = (shard.storage_stats().await, shard.memory_stats().await)
            else {
                break;
            };
            storage.push(disk);
            memory.push(ram);
        }
        exposition::storage(&mut page, numbers().zip(&storage));
        exposition::memory(&mut page, numbers().zip(&memory));
        topics = Some(Topics::new(measured));
    }
    head += &page.finish();
    let (response, mut body) = stream::response(exposition::CONTENT_TYPE, cx.request());
    tokio::task::spawn_local(async move {
        body.write(head).await?;
        if let Some(topics) = topics {
            topics
                .write(cluster_label(&cluster), detail, splits_counts, &mut body)
                .await?;
        }
        body.finish().await
    });
    Ok(response)
}

fn cluster_label(name: &ClusterName) -> Label<'_> {
    ("cluster", name.as_str())
}

fn connections(page: &mut Page, cx: &Context) {
    let cluster = cluster_label(&cx.shared().cluster);
    page.family(
        "pulsar_version_info",
        Kind::Gauge,
        "Always 1; the version is a label.",
    );
    page.number(&[cluster, ("version", env!("CARGO_PKG_VERSION"))], 1);
    let [(_, open), events @ ..] = cx.shared().counters.all();
    page.family("pelton_connections", Kind::Gauge, "Open connections.");
    page.number(&[], open);
    page.family(
        "pelton_connection_events_total",
        Kind::Counter,
        "Connection events, by kind.",
    );
    for (kind, value) in events {
        page.number(&[("kind", kind)], value);
    }
    page.family(
        "pelton_flow_ignored_total",
        Kind::Counter,
        "FLOW commands that granted nothing, by reason.",
    );
    let counters = &cx.shared().counters;
    for (reason, counter) in [
        ("out_of_range", &counters.flow_out_of_range),
        ("no_consumer", &counters.flow_without_consumer),
    ] {
        page.number(&[("reason", reason)], counter.load(Ordering::Relaxed));
    }
    let help = "Bytes queued for writing to sockets.";
    page.family("pulsar_broker_pending_bytes_to_dispatch", Kind::Gauge, help);
    page.number(&[cluster], counters.queued_bytes.load(Ordering::Relaxed));
}

/// Writes the gauges for read buffers and damaged entries.
fn shard_gauges(page: &mut Page, cluster: Label<'_>, all: &[ShardStats], topics: &[Measured]) {
    let brokers = || all.iter().map(|shard| &shard.broker);
    let help = "Bytes of the read buffers in use.";
    page.family("pulsar_ml_reads_inflight_bytes", Kind::Gauge, help);
    page.number(&[cluster], brokers().map(|broker| broker.read_bytes).sum());
    let help = "Bytes of read buffers that are free.";
    page.family(
        "pulsar_ml_reads_available_inflight_bytes",
        Kind::Gauge,
        help,
    );
    let free = brokers().map(|broker| broker.read_bytes_max.saturating_sub(broker.read_bytes));
    page.number(&[cluster], free.sum());
    let help = "Unacked entries that subscriptions skipped as damaged.";
    page.family("pelton_damaged_entries", Kind::Gauge, help);
    for shard in all {
        let topics = topics.iter().filter(|topic| topic.shard() == shard.shard);
        let damaged = topics.map(|topic| sum(topic.stats(), |sub| sub.damaged_entries));
        page.number(&[("shard", &shard.shard.to_string())], damaged.sum());
    }
}
