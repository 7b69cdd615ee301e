//! `/pelton/explain`: of everything, of a topic or all its partitions, or of one subscription there.

use pelton_shard::broker::Explanation;
use serde_json::{Value, json};

use super::answer::{Answer, Answered, Failure};
use super::route::Asked;
use super::topics::On;
use super::{State, ask, partitions, stats};
use crate::topic::TopicPath;

pub(super) async fn answer(state: &State, asked: &Asked<'_>) -> Answered {
    let Some(topic) = asked.of_query("topic") else {
        let mut all = state.explanations().await?;
        if let Some(name) = asked.of_query("subscription") {
            all.retain(|one| one.subscription == name);
        }
        return explained(state, &all);
    };
    let named = TopicPath::parse(&topic).map_err(|refusal| Failure::bad(refusal.text))?;
    state.require_visible(&named.name)?;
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
            return Err(missing(&on, &name));
        }
    }
    explained(state, &all)
}

/// `{T}/subscription/{s}/explain` (rule D144). One that is moving has no reasons.
pub(super) async fn of_subscription(on: &On<'_>, name: &str) -> Answered {
    let topic = on.topic().await?;
    let all = ask::explain(topic.shard, Some(topic.id())).await?;
    if let Some(waits) = all.iter().find(|one| one.subscription == name) {
        return Ok(Answer::json(&with_sentences(waits)));
    }
    let all = on.state.stats().await?;
    let mut subs = stats::find(&all, &on.named.name)?.1.subscriptions.iter();
    let sub = subs.find(|sub| sub.name == name);
    Ok(Answer::json(&with_sentences(&Explanation {
        topic: on.named.name.clone(),
        subscription: name.to_owned(),
        kind: sub.ok_or_else(|| missing(on, name))?.kind,
        reasons: Vec::new(),
    })))
}

fn missing(on: &On<'_>, name: &str) -> Failure {
    let topic = &on.named.name;
    Failure::not_found(format!("topic {topic:?} has no subscription {name:?}"))
}

/// What waits, of one topic or of all, and why: each reason with the sentence that says it.
fn explained(state: &State, all: &[Explanation]) -> Answered {
    let waiting: Vec<Value> = all.iter().map(with_sentences).collect();
    let now_ms = state.clock.wall_ms();
    Ok(Answer::json(
        &json!({ "nowUnixMs": now_ms, "waiting": waiting }),
    ))
}

fn with_sentences(explanation: &Explanation) -> Value {
    let mut value = json!(explanation);
    value["schema"] = json!(1);
    value["sinceUnixMs"] = json!(explanation.first().map(|first| first.since_unix_ms));
    if let Some(reasons) = value["reasons"].as_array_mut() {
        for (value, reason) in reasons.iter_mut().zip(&explanation.reasons) {
            value["text"] = reason.why.to_string().into();
        }
    }
    value
}
