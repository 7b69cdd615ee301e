//! Prometheus metrics of shards, connections, topics, subscriptions and consumers.
//!
//! Topic metrics have Pulsar's names, so that its dashboards work.

mod storage;
mod topics;

use std::sync::atomic::Ordering;

use pelton_metrics::{Kind, Page, shard_page};
use pelton_shard::broker::Tokens;
use pelton_shard::{LaneLevels, ShardStats};

use self::topics::Topics;
use super::stats::sum;
use crate::admin::context::{Context, ServerStats};
use crate::admin::detail::MetricsDetail;
use crate::admin::measured::Measured;
use crate::admin::response::Result;
use crate::admin::stream;

const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
const CLUSTER: (&str, &str) = ("cluster", super::cluster::CLUSTER);

pub(in crate::admin) async fn page(cx: &Context) -> Result {
    let mut detail = cx.metrics_detail().or_requested(cx.request())?;
    // A shard that is stuck or dead gives no statistics, and the page must still show that.
    let stats = match cx.shared().handles.iter().all(|shard| shard.is_alive()) {
        true => cx.stats().await.ok(),
        false => None,
    };
    let mut page = Page::new();
    super::health::metrics(&mut page, cx);
    connections(&mut page, cx);
    let (mut head, mut topics) = (String::new(), Topics::default());
    if let Some(ServerStats {
        shards: all,
        topics: measured,
    }) = stats
    {
        head = shard_page(&Vec::from_iter(cx.collector().totals()));
        lanes(&mut page, &all);
        shard_gauges(&mut page, &all, &measured);
        tokens(&mut page, &all);
        storage::write(&mut page, cx).await;
        super::memory::metrics(&mut page, cx).await;
        topics = Topics::new(measured);
        topics.count(&mut page);
    } else {
        detail = MetricsDetail::Server;
    }
    head += &page.finish();
    let (response, mut body) = stream::response(CONTENT_TYPE, cx.request());
    tokio::task::spawn_local(async move {
        body.write(head).await?;
        topics.write(detail, &mut body).await?;
        body.finish().await
    });
    Ok(response)
}

fn connections(page: &mut Page, cx: &Context) {
    page.family(
        "pulsar_version_info",
        Kind::Gauge,
        "Always 1; the version is a label.",
    );
    page.number(&[CLUSTER, ("version", env!("CARGO_PKG_VERSION"))], 1);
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
    page.number(&[CLUSTER], counters.queued_bytes.load(Ordering::Relaxed));
}

/// Writes the gauges of each shard's lanes.
fn lanes(page: &mut Page, all: &[ShardStats]) {
    type Get = fn(&LaneLevels) -> u64;
    const BY_LANE: [(&str, &str, [Get; 2]); 2] = [
        (
            "pelton_lane_depth",
            "Items queued in a lane, including entries in producer rings.",
            [|l| l.control as u64, |l| l.data as u64 + l.entries],
        ),
        (
            "pelton_lane_capacity",
            "Capacity of a lane, excluding producer rings.",
            [|l| l.capacity.0 as u64, |l| l.capacity.1 as u64],
        ),
    ];
    let shards = all.iter().map(|of| (of.shard.to_string(), &of.lanes));
    let shards: Vec<(String, &LaneLevels)> = shards.collect();
    for (name, help, lanes) in BY_LANE {
        page.family(name, Kind::Gauge, help);
        for (shard, levels) in &shards {
            for (lane, get) in ["control", "data"].into_iter().zip(lanes) {
                page.number(&[("shard", shard), ("lane", lane)], get(levels));
            }
        }
    }
    const FAMILIES: [(&str, &str, Get); 2] = [
        (
            "pelton_lane_credit",
            "Control items that may run before the next data item.",
            |l| l.credit.into(),
        ),
        (
            "pelton_lane_fenced_waiting",
            "Requests waiting for earlier data from the same source.",
            |l| l.fenced as u64,
        ),
    ];
    for (name, help, get) in FAMILIES {
        page.family(name, Kind::Gauge, help);
        for (shard, levels) in &shards {
            page.number(&[("shard", shard)], get(levels));
        }
    }
    const AGES: [(&str, &str, Get); 2] = [
        (
            "pelton_lane_oldest_age_seconds",
            "Age of the oldest entry in a producer ring.",
            |l| l.oldest_entry_ns,
        ),
        (
            "pelton_lane_claimed_unpublished_seconds",
            "Time a lane has been blocked by a preempted sender.",
            |l| l.stalled_ns,
        ),
    ];
    for (name, help, get) in AGES {
        page.family(name, Kind::Gauge, help);
        for (shard, levels) in &shards {
            page.seconds(&[("shard", shard)], get(levels).into());
        }
    }
}

/// Writes the gauges for read buffers and damaged entries.
fn shard_gauges(page: &mut Page, all: &[ShardStats], topics: &[Measured]) {
    let brokers = || all.iter().map(|shard| &shard.broker);
    let help = "Bytes of the read buffers in use.";
    page.family("pulsar_ml_reads_inflight_bytes", Kind::Gauge, help);
    page.number(&[CLUSTER], brokers().map(|broker| broker.read_bytes).sum());
    let help = "Bytes of read buffers that are free.";
    page.family(
        "pulsar_ml_reads_available_inflight_bytes",
        Kind::Gauge,
        help,
    );
    let free = brokers().map(|broker| broker.read_bytes_max.saturating_sub(broker.read_bytes));
    page.number(&[CLUSTER], free.sum());
    let help = "Unacked entries that subscriptions skipped as damaged.";
    page.family("pelton_damaged_entries", Kind::Gauge, help);
    for shard in all {
        let topics = topics.iter().filter(|topic| topic.shard() == shard.shard);
        let damaged = topics.map(|topic| sum(topic.stats(), |sub| sub.damaged_entries));
        page.number(&[("shard", &shard.shard.to_string())], damaged.sum());
    }
}

fn tokens(page: &mut Page, all: &[ShardStats]) {
    type Get = fn(&Tokens) -> u64;
    const FAMILIES: [(&str, &str, Get); 2] = [
        (
            "pelton_limiter_debt_tokens",
            "Tokens spent ahead of the rate, because entries are not split.",
            |tokens| tokens.debt,
        ),
        (
            "pelton_limiter_leased_tokens",
            "Tokens that shards have leased from shared limits.",
            |tokens| tokens.leased,
        ),
    ];
    for (name, help, get) in FAMILIES {
        page.family(name, Kind::Gauge, help);
        for (row, scope) in ["broker", "topic", "subscription"].into_iter().enumerate() {
            for (column, unit) in ["msg", "bytes"].into_iter().enumerate() {
                let each = all
                    .iter()
                    .map(|shard| get(&shard.broker.tokens[row][column]));
                page.number(
                    &[("scope", scope), ("unit", unit)],
                    each.fold(0, u64::saturating_add),
                );
            }
        }
    }
}
