//! Gives dead-letter topics the schemas of their letters.
//!
//! A message names its schema by a version, which a consumer looks up on the topic that it reads.

use crate::call::Call;
use crate::catalog::Origin;
use crate::error::Refusal;
use crate::state::Shared;
use crate::topic::TopicPath;

/// Returns the version that `to` has for a version of `from`, or `None` if there is no such schema.
pub(super) async fn import_schema(
    shared: &Shared,
    from: &str,
    version: u64,
    to: &str,
) -> Result<Option<u64>, Refusal> {
    // Clients cannot reach a topic whose name is not valid for them.
    let (Ok(from), Ok(to)) = (TopicPath::parse(from), TopicPath::parse(to)) else {
        return Ok(None);
    };
    let Some(found) = shared.schema(from, Some(version)).await? else {
        return Ok(None);
    };
    let schema = found.schema;
    let version = match shared.remote(&to.name) {
        Some(member) => {
            let (shard, topic) = (member.home_of(&to.name), to.name);
            let schema = serde_json::json!(schema);
            let call = Call::ImportSchema { topic, schema };
            member.call(shard, &call).await?
        }
        None => {
            (shared
                .catalog
                .register_schema(to, schema, Origin::DeadLetter))
            .await?
        }
    };
    Ok(Some(version))
}
