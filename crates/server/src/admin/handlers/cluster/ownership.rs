//! The nodes of a cluster, and the owners of its logical shards.
//!
//! These series of `pelton_cluster_*` need more than their help texts:
//!
//! - `object_store_failing`, `nats_failing`: 1 while a request has been failing for 10 s. Time without
//!   a lease or with a full JetStream does not count for NATS.
//! - `object_store_requests_total`, `object_store_failures_total`: A request counts once, with its
//!   two retries.
//! - `stream_bytes`, `pack_bytes`: The size of each replica of the shard's stream, and of its
//!   packs, measured every 5 s.
//! - `live_nodes`, `unserved_shards`: Of the whole cluster, as this node sees it.

use pelton_metrics::{Kind, Page};
use pelton_shard::cluster::{ShardStatus, Status, StoreStatus};

use crate::admin::context::Context;
use crate::admin::response::{self, HttpError, Result};
use crate::member::Member;
use crate::topic::TopicPath;

/// A write that waits this long for a quorum explains why a subscription gets nothing.
const LAG_MS_MIN: u64 = 500;

/// Responds with the whole cluster, or with the logical shard of `topic`.
pub(in crate::admin) async fn get(cx: &Context) -> Result {
    let member = cx.shared().member.as_ref();
    let member = member.ok_or_else(|| HttpError::not_found("this server is not in a cluster"))?;
    Ok(match cx.request().query("topic")? {
        Some(topic) => {
            let shard = member.find_shard(&TopicPath::parse(&topic)?).await?;
            response::json(status_of(cx, member, shard))
        }
        None => response::json(status(cx)),
    })
}

pub(in crate::admin::handlers) fn status(cx: &Context) -> Option<Status> {
    let mut status = cx.shared().member.as_ref()?.cluster.status();
    status
        .shards
        .iter_mut()
        .for_each(|it| redact(cx, &mut it.error));
    // Metrics and the exit status of `pelton cluster status` depend on the presence of these.
    let own = [&mut status.object_store_error, &mut status.nats_error];
    let nodes = status.nodes.iter_mut();
    let errors = (nodes.flat_map(|it| [&mut it.error, &mut it.recent_failure])).chain(own);
    for error in errors.flatten().filter(|_| cx.is_restricted()) {
        *error = "only a superuser is shown the cause".to_owned();
    }
    Some(status)
}

fn status_of(cx: &Context, member: &Member, shard: u32) -> ShardStatus {
    let mut status = member.cluster.shard_status(shard);
    redact(cx, &mut status.error);
    status
}

/// Errors are free text that can name paths and hosts.
fn redact(cx: &Context, error: &mut Option<String>) {
    error.take_if(|_| cx.is_restricted());
}

/// Returns the logical shards of `topic`, or without one those that are not served or that lag.
pub(in crate::admin::handlers) fn explain(
    cx: &Context,
    topic: Option<&TopicPath>,
) -> Option<Vec<ShardStatus>> {
    if let Some(topic) = topic {
        let member = cx.shared().member.as_ref()?;
        let shards = member
            .own_shard()
            .into_iter()
            .chain(cx.catalog().placement().peers(&topic.name));
        return Some(shards.map(|it| status_of(cx, member, it)).collect());
    }
    let mut shards = status(cx)?.shards;
    shards.retain(|it| !it.is_serving || it.replication_lag_ms >= LAG_MS_MIN);
    Some(shards)
}

pub(in crate::admin::handlers) fn metrics(
    page: &mut Page,
    Status {
        has_lease,
        object_store_error,
        nats_error,
        shard_failures,
        stores,
        nodes,
        shards,
        ..
    }: &Status,
) {
    let totals = [
        (
            "pelton_cluster_has_lease",
            "1 if this node can renew its lease.",
            usize::from(*has_lease),
        ),
        (
            "pelton_cluster_object_store_failing",
            "1 if a request of this node to the object store keeps failing.",
            usize::from(object_store_error.is_some()),
        ),
        (
            "pelton_cluster_nats_failing",
            "1 if a request of this node to NATS keeps failing.",
            usize::from(nats_error.is_some()),
        ),
        (
            "pelton_cluster_jetstream_full",
            "1 if writes wait for space in JetStream.",
            usize::from(stores.is_jetstream_full),
        ),
        (
            "pelton_cluster_live_nodes",
            "Nodes that renew their leases.",
            nodes.iter().filter(|it| it.is_live).count(),
        ),
        (
            "pelton_cluster_unserved_shards",
            "Logical shards that no node serves.",
            shards.iter().filter(|it| !it.is_serving).count(),
        ),
    ];
    for (name, help, value) in totals {
        page.family(name, Kind::Gauge, help);
        page.number(&[], value as u64);
    }
    let help = "Times that a logical shard has failed on this node.";
    page.family("pelton_cluster_shard_failures_total", Kind::Counter, help);
    page.number(&[], *shard_failures);
    store_metrics(page, stores);
    let labelled = || shards.iter().map(|it| (it.shard.to_string(), it));
    page.family(
        "pelton_cluster_shard_owned",
        Kind::Gauge,
        "1 if this node serves the logical shard.",
    );
    for (shard, it) in labelled() {
        page.number(&[("shard", &shard)], (it.is_local && it.is_serving).into());
    }
    let own = || labelled().filter(|(_, it)| it.is_local);
    page.family(
        "pelton_cluster_shard_epoch",
        Kind::Gauge,
        "Times that a node has taken the logical shard.",
    );
    for (shard, it) in own() {
        page.number(&[("shard", &shard)], it.epoch);
    }
    let help = "Age of the write that is waiting for a quorum.";
    page.family("pelton_cluster_replication_lag_seconds", Kind::Gauge, help);
    for (shard, it) in own() {
        page.seconds(
            &[("shard", &shard)],
            u128::from(it.replication_lag_ms) * 1_000_000,
        );
    }
}

fn store_metrics(page: &mut Page, stores: &StoreStatus) {
    for (name, help, value) in [
        (
            "pelton_cluster_jetstream_refusals_total",
            "Writes of all nodes that a full JetStream has refused.",
            stores.jetstream_refusals,
        ),
        (
            "pelton_cluster_object_store_requests_total",
            "Requests to the object store.",
            stores.object_requests,
        ),
        (
            "pelton_cluster_object_store_failures_total",
            "Failed requests to the object store.",
            stores.object_failures,
        ),
    ] {
        page.family(name, Kind::Counter, help);
        page.number(&[], value);
    }
    let help = "Size of each replica of the logical shard's stream.";
    page.family("pelton_cluster_stream_bytes", Kind::Gauge, help);
    for (shard, size) in &stores.sizes {
        page.number(&[("shard", &shard.to_string())], size.stream_bytes);
    }
    let help = "Size of the logical shard's packs in the object store, without those that wait for their delete.";
    page.family("pelton_cluster_pack_bytes", Kind::Gauge, help);
    for (shard, size) in &stores.sizes {
        page.number(&[("shard", &shard.to_string())], size.pack_bytes);
    }
}
