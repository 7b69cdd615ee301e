//! The health check, which waits for no shard.

use pelton_shard::cluster::Status;

use crate::admin::context::Context;
use crate::admin::handlers::cluster::ownership;
use crate::admin::response::{self, HttpError, Result};

/// Responds with 200 if every shard can store and serve, and otherwise 503 with each reason.
pub(in crate::admin) async fn check(cx: &Context) -> Result {
    respond(&problems_of_node(cx, ownership::status(cx).as_ref()))
}

/// Also fails for the problems that all nodes of a cluster can have while they still serve. Readiness does
/// not, since that would take all of them out of their load balancer.
pub(in crate::admin) async fn check_with_room(cx: &Context) -> Result {
    let status = ownership::status(cx);
    let mut problems = problems_of_node(cx, status.as_ref());
    if cx.catalogs().any(|it| it.keeps_failing()) {
        problems
            .push("an admin operation keeps failing, see operation_unfinished in the log".into());
    }
    if let Some(status) = status {
        let requests = status.failing_requests.iter();
        problems
            .extend(requests.map(|it| format!("{it} keeps failing, see `pelton cluster status`")));
        let shards = status.shards.iter().filter(|it| it.lacks_room);
        let shards = Vec::from_iter(shards.map(|it| it.shard.to_string()));
        problems.extend((!shards.is_empty()).then(|| {
            format!(
                "no node has room for logical shard {}; add a node, or raise --memory-limit or --max-owned-shards",
                shards.join(", ")
            )
        }));
    }
    respond(&problems)
}

/// The shards of other nodes do not count, or the loss of one node would fail the probes of all.
fn problems_of_node(cx: &Context, status: Option<&Status>) -> Vec<String> {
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
    problems.chain(nats).chain(store).collect()
}

fn respond(problems: &[String]) -> Result {
    match problems {
        [] => Ok(response::text("text/plain", "ok")),
        problems => Err(HttpError::unavailable(problems.join("; "))),
    }
}
