//! The health check, which waits for no shard.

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
