//! The health check and the failure metrics. Neither waits for a shard.

use pelton_metrics::{Kind, Page};
use pelton_shard::{FailureKind, Kv, logging};

use crate::admin::context::Context;
use crate::admin::response::{self, HttpError, Result};

/// Responds with 200 if every shard can store and serve, and otherwise 503 with each reason.
pub(in crate::admin) async fn check(cx: &Context) -> Result {
    let problems = cx.shared().handles.iter().filter_map(|shard| {
        let problem = shard.health().problem()?;
        Some(format!("shard {}: {problem}", shard.index()))
    });
    match &problems.collect::<Vec<_>>()[..] {
        [] => Ok(response::text("text/plain", "ok")),
        problems => Err(HttpError::unavailable(problems.join("; "))),
    }
}

pub(super) fn metrics(page: &mut Page, cx: &Context) {
    let shards = cx.shared().handles.iter();
    let shards: Vec<_> = shards
        .map(|shard| (shard.index().to_string(), shard.health()))
        .collect();
    let help = "1 if the shard can store and serve messages.";
    page.family("pelton_shard_healthy", Kind::Gauge, help);
    for (shard, health) in &shards {
        page.number(&[("shard", shard)], health.problem().is_none().into());
    }
    let help = "Failures, by the event name of their log lines.";
    page.family("pelton_failures_total", Kind::Counter, help);
    for (shard, health) in &shards {
        for &kind in FailureKind::ALL {
            page.number(
                &[("shard", shard), ("kind", kind.name())],
                health.failures(kind),
            );
        }
    }
    let help = "Failed writes to meta.redb and server.redb.";
    page.family("pelton_metadata_write_failures_total", Kind::Counter, help);
    page.number(&[], Kv::write_failures());
    let help = "Log lines dropped by the rate limit.";
    page.family("pelton_log_lines_suppressed_total", Kind::Counter, help);
    page.number(&[], logging::suppressed());
}
