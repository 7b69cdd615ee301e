//! Requests from the admin thread to a shard.

use std::time::Duration;

use pelton_shard::{Control, PushError, ShardCall, ShardHandle};
use tokio::time;

use super::response::{HttpError, Result};

/// The delay before a full control lane or a moving topic is tried again.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(1);

/// Sends a request to a shard and waits for its reply.
pub(super) async fn call<T>(shard: &ShardHandle, call: impl Into<ShardCall<T>>) -> Result<T> {
    let (control, reply) = call.into().into_control();
    push(shard, control).await?;
    Ok(reply.await?)
}

/// Pushes to a shard's control lane, waiting while it is full.
pub(super) async fn push(shard: &ShardHandle, mut control: Control) -> Result<()> {
    loop {
        match shard.control(control) {
            Ok(()) => return Ok(()),
            Err(PushError::Full(rejected)) => control = rejected,
            Err(PushError::Closed(_)) => return Err(HttpError::internal("the server is stopping")),
        }
        time::sleep(RETRY_DELAY).await;
    }
}
