//! Deletes topics of any shards atomically, by a two-phase commit.
//!
//! Each shard holds its partition's requests back, one write removes all records, and then the
//! shards drop the topics.

use pelton_broker::{FoundTopic, NamedOp, Request, RequestError, ShardOp};

use crate::port::{CallError, ShardCall, ShardHandle};

/// Deletes all of the topics that exist, or none if `confirm` rejects one. Returns whether it did.
///
/// A topic cannot change after `confirm` has seen it. Its requests wait meanwhile, so the future must
/// be polled to its end.
///
/// # Errors
/// Fails if no topic exists, or if one has producers or consumers.
pub async fn delete_topics<'a>(
    names: Vec<String>,
    owner_of: impl Fn(&str) -> &'a ShardHandle,
    confirm: impl Fn(&FoundTopic) -> bool,
) -> Result<bool, CallError> {
    let mut prepared = Vec::new();
    let result = prepare_and_commit(names, &owner_of, confirm, &mut prepared).await;
    let is_committed = matches!(result, Ok(true));
    let mut replies = Vec::new();
    for name in prepared {
        let shard = owner_of(&name);
        replies.push(shard.call(Request::Named(name, NamedOp::FinishDelete { is_committed })));
    }
    for reply in replies {
        // Only a shard that has stopped fails, and the records decide what it has after a restart.
        let _ = reply.await;
    }
    result
}

/// Adds the topics that are prepared to `prepared`, even if it fails.
async fn prepare_and_commit<'a>(
    names: Vec<String>,
    owner_of: &impl Fn(&str) -> &'a ShardHandle,
    confirm: impl Fn(&FoundTopic) -> bool,
    prepared: &mut Vec<String>,
) -> Result<bool, CallError> {
    let (mut stored, mut not_found) = (Vec::new(), Ok(true));
    // One at a time and in order, so that two deletions cannot wait for each other.
    for name in names {
        let shard = owner_of(&name);
        match shard.call(ShardCall::prepare_delete(name)).await {
            Ok(found) => {
                prepared.push(found.name.clone());
                if !confirm(&found) {
                    return Ok(false);
                }
                if found.durability.is_stored() {
                    stored.extend(found.record_keys());
                }
            }
            Err(error @ CallError::Refused(RequestError::NotFound { .. })) => {
                not_found = Err(error)
            }
            Err(error) => return Err(error),
        }
    }
    let Some(first) = prepared.first() else {
        return not_found;
    };
    if !stored.is_empty() {
        // This shard does not stop before its partition is finished.
        let commit = Request::Shard(ShardOp::DeleteRecords(stored));
        owner_of(first).call(commit).await?;
    }
    Ok(true)
}
