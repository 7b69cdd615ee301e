//! The health check, which waits for no shard.

use super::ownership;
use crate::admin::context::Context;
use crate::admin::response::{self, HttpError, Result};

/// Responds with 200 if every shard can store and serve, and otherwise 503 with each reason.
pub(in crate::admin) async fn check(cx: &Context) -> Result {
    let problems = cx.shards().into_iter().filter_map(|(number, shard)| {
        let problem = shard.health().problem()?;
        Some(format!("shard {number}: {problem}"))
    });
    // The shards of other nodes do not count, or the loss of one node would fail the probes of all.
    let status = ownership::status(cx);
    // The error itself can name hosts and buckets.
    let store = status.as_ref().filter(|it| it.is_giving_way).map(|_| {
        "the object store fails for this node but not for others; see `pelton cluster status`"
            .to_owned()
    });
    let lease = status.filter(|it| !it.has_lease);
    let lease = lease
        .map(|_| "the node cannot renew its lease in NATS, so its shards are paused".to_owned());
    match &problems.chain(lease).chain(store).collect::<Vec<_>>()[..] {
        [] => Ok(response::text("text/plain", "ok")),
        problems => Err(HttpError::unavailable(problems.join("; "))),
    }
}
