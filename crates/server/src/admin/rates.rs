//! Rate limits of one subscription, and of the server as a whole. Those of a topic are parts of its policy.

use pelton_shard::Ports;
use pelton_shard::broker::Request;
use pelton_shard::broker::flow::DispatchRate;

use super::answer::{Answer, Answered, Failure};
use super::ask::ask;
use super::route::Asked;
use super::topics::On;
use super::{State, stats};

/// Instead of what the topic's policy has for each subscription.
pub(super) async fn of_subscription(on: &On<'_>, name: &str, asked: &Asked<'_>) -> Answered {
    let topic = on.topic().await?;
    let rate = match asked.method.as_str() {
        "GET" => {
            let all = on.state.stats().await?;
            let (_, stats) = stats::find(&all, &on.named.name)?;
            let found = stats.subscriptions.iter().find(|sub| sub.name == name);
            let found = found.ok_or_else(|| {
                Failure::not_found(format!("the topic has no subscription {name:?}"))
            })?;
            let inherited = asked
                .flag("applied", false)?
                .then_some(topic.found.policy.subscription_dispatch_rate);
            return Ok(shown(found.dispatch_rate.or(inherited)));
        }
        "POST" | "PUT" => Some(rate_of(asked)?),
        "DELETE" => None,
        method => return Err(not_offered(method)),
    };
    let request = Request::SetSubscriptionRate {
        topic: topic.id(),
        subscription: name.to_owned(),
        rate,
    };
    topic.ask(request).await?;
    Ok(Answer::done())
}

/// Of all subscriptions of all shards together.
pub(super) async fn of_server(state: &State, asked: &Asked<'_>) -> Answered {
    let rate = match asked.method.as_str() {
        "GET" => {
            let all = state.stats().await?;
            let rate = all[0].broker.dispatch_rate;
            let is_shown = asked.flag("applied", false)? || rate != DispatchRate::default();
            return Ok(shown(is_shown.then_some(rate)));
        }
        "POST" | "PUT" => rate_of(asked)?,
        "DELETE" => DispatchRate::default(),
        method => return Err(not_offered(method)),
    };
    // The first shard tells the others.
    let first = &state.shared.handles[0];
    ask(first, Request::SetDispatchRate { rate }, Ports::None).await?;
    Ok(Answer::done())
}

fn rate_of(asked: &Asked<'_>) -> Result<DispatchRate, Failure> {
    let rate = serde_json::from_slice(asked.body);
    rate.map_err(|error| Failure::bad(format!("the body is no dispatch rate: {error}")))
}

fn shown(rate: Option<DispatchRate>) -> Answer {
    rate.map_or_else(Answer::done, |rate| Answer::json(&rate))
}

pub(super) fn not_offered(method: &str) -> Failure {
    Failure::not_allowed(format!(
        "{method} is not offered here: GET, POST and DELETE are"
    ))
}
