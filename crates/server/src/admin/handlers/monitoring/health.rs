//! The health check, which waits for no shard.

use pelton_shard::cluster::Status;

use crate::admin::context::Context;
use crate::admin::handlers::cluster::ownership;
use crate::admin::response::{self, HttpError, Result};

/// Responds with 200 if every shard can store and serve, and otherwise 503 with each reason.
pub(in crate::admin) async fn check(cx: &Context) -> Result {
    check_node(cx, ownership::status(cx).as_ref())
}

/// The shards of other nodes do not count, or the loss of one node would fail the probes of all.
fn check_node(cx: &Context, status: Option<&Status>) -> Result {
    let problems = cx.shards().into_iter().filter_map(|(number, shard)| {
        let problem = shard.health().problem()?;
        Some(format!("shard {number}: {problem}"))
    });
    // The error itself can name hosts and buckets.
    let store = status.filter(|it| it.is_giving_way).map(|_| {
        "the object store fails for this node but not for others; see `pelton cluster status`"
            .to_owned()
    });
    let nats = status.and_then(|it| match (it.stores.is_jetstream_full, it.has_lease) {
        (true, _) if it.object_store_error.is_some() => {
            Some("JetStream is full and the object store fails, so writes wait for either")
        }
        (true, _) => Some("JetStream is full, so writes wait; give it more space"),
        (_, false) => Some("the node cannot renew its lease in NATS, so its shards are paused"),
        _ => None,
    });
    let nats = nats.map(str::to_owned);
    match &problems.chain(nats).chain(store).collect::<Vec<_>>()[..] {
        [] => Ok(response::text("text/plain", "ok")),
        problems => Err(HttpError::unavailable(problems.join("; "))),
    }
}

/// Also fails while a cluster has no room for some logical shards. Readiness does not, since that would
/// take all nodes out of their load balancer.
pub(in crate::admin) async fn check_with_room(cx: &Context) -> Result {
    let status = ownership::status(cx);
    let healthy = check_node(cx, status.as_ref())?;
    let shards = status.into_iter().flat_map(|it| it.shards);
    match &Vec::from_iter(
        shards
            .filter(|it| it.lacks_room)
            .map(|it| it.shard.to_string()),
    )[..]
    {
        [] => Ok(healthy),
        shards => Err(HttpError::unavailable(format!(
            "no node has room for logical shard {}; add a node, or raise --memory-limit or --max-owned-shards",
            shards.join(", ")
        ))),
    }
}
