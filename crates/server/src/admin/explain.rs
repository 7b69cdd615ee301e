//! `/pelton/explain`: of everything, of a topic or all its partitions, or of one subscription there.

use super::answer::{Answered, Failure};
use super::route::Asked;
use super::topics::On;
use super::{State, ask, partitions, stats};
use crate::serve::Named;

pub(super) async fn answer(state: &State, asked: &Asked<'_>) -> Answered {
    let Some(topic) = asked.of_query("topic") else {
        return stats::explained(state, &state.explanations().await?);
    };
    let named = Named::parse(&topic).map_err(|refusal| Failure::bad(refusal.text))?;
    let on = On { state, named };
    let partitions = partitions::names(&on).await?;
    let mut all = if partitions.is_empty() {
        let topic = on.topic().await?;
        ask::explain(topic.shard, Some(topic.id())).await?
    } else {
        let mut all = state.explanations().await?;
        all.retain(|one| partitions.contains(&one.topic));
        all.sort_by(|one, other| one.topic.cmp(&other.topic));
        all
    };
    if let Some(name) = asked.of_query("subscription") {
        all.retain(|one| one.subscription == name);
        if all.is_empty() && !on.subscriptions().await?.contains(&*name) {
            let topic = &on.named.name;
            return Err(Failure::not_found(format!(
                "topic {topic:?} has no subscription {name:?}"
            )));
        }
    }
    stats::explained(state, &all)
}
