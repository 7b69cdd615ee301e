//! The contents of the flight recorder.

use pelton_shard::Trace;

use crate::admin::context::Context;
use crate::admin::response::{self, HttpError, Result};

pub(in crate::admin) async fn get(cx: &Context) -> Result {
    let shards = Vec::from_iter(cx.shards().into_iter().map(|(_, shard)| shard.clone()));
    if shards.is_empty() {
        return Err(HttpError::unavailable("this node serves no logical shard"));
    }
    match Trace::take(&shards).await {
        Ok(Some(trace)) => Ok(response::text("application/json", trace.to_json())),
        Ok(None) => Err(HttpError::invalid(
            "the flight recorder is off; turn it on with --flight-recorder or Builder::flight_recorder",
        )),
        Err(shard) => Err(HttpError::internal(format!("shard {shard} has stopped"))),
    }
}
