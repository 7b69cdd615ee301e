//! `pelton subscriptions pause`, `resume`, `retry-now` and the limits of a key, on a server or in a running program.

use pelton::Position;
use pelton_control::protocol::{Request, check_one_partition};
use pelton_load::units;
use pelton_shard::broker::{KeyChange, Pause};
use serde::Deserialize;
use serde_json::json;

use super::source::Source;
use super::topic_stats::print_done;
use crate::args::steering::{Steered, Steering};
use crate::outcome::CliError;

#[derive(Deserialize)]
struct Report {
    retried: u64,
}

pub(super) fn run(command: &Steering) -> Result<(), CliError> {
    let verb = |is_set| if is_set { "set" } else { "cleared" };
    match command {
        Steering::Pause { on, key, time } => {
            pause(on, key.as_deref(), time.map_or(Pause::On, Pause::For))
        }
        Steering::Resume { on, key } => pause(on, key.as_deref(), Pause::Off),
        Steering::RetryNow { on, key, id } => retry_now(on, key.as_deref(), *id),
        Steering::SetKeyRate { on, key, rate } => {
            let done = format!("{} the rate of", verb(rate.0.is_some()));
            change_key(on, key, KeyChange::Rate(rate.0), &done)
        }
        Steering::SetKeyConcurrency { on, key, jobs } => {
            let done = format!("{} the concurrency of", verb(jobs.0.is_some()));
            change_key(on, key, KeyChange::Concurrency(jobs.0), &done)
        }
    }
}

fn pause(on: &Steered, key: Option<&str>, pause: Pause) -> Result<(), CliError> {
    let done = if pause == Pause::Off {
        "resumed"
    } else {
        "paused"
    };
    if let Some(key) = key {
        return change_key(on, key, KeyChange::Pause(pause), done);
    }
    let (topic, subscription) = (on.topic.clone(), on.subscription.clone());
    apply(
        on,
        &Request::Pause {
            topic,
            subscription,
            pause,
        },
        done,
    )
}

fn change_key(on: &Steered, key: &str, change: KeyChange, done: &str) -> Result<(), CliError> {
    let request = Request::SetKey {
        topic: on.topic.clone(),
        subscription: on.subscription.clone(),
        key: key.to_owned(),
        change,
    };
    apply(on, &request, &format!("{done} key {key:?} in"))
}

/// `done` begins the report.
fn apply(on: &Steered, request: &Request, done: &str) -> Result<(), CliError> {
    Source::new(&on.source)?.call(request)?;
    let text = format!("{done} subscription {} of {}", on.subscription, on.topic);
    let json = json!({ "topic": on.topic, "changed": on.subscription });
    print_done(on.json, &text, &json)
}

fn retry_now(on: &Steered, key: Option<&str>, id: Option<Position>) -> Result<(), CliError> {
    let source = Source::new(&on.source)?;
    let members = source.members(&on.topic)?;
    if id.is_some() {
        check_one_partition(&on.topic, &members, "an id").map_err(CliError::Usage)?;
    }
    let mut retried = 0;
    for topic in members {
        let report: Report = source.get(&Request::RetryNow {
            topic,
            subscription: on.subscription.clone(),
            key: key.map(str::to_owned),
            id,
        })?;
        retried += report.retried;
    }
    let text = format!("made {} due", units::many(retried, "job"));
    print_done(on.json, &text, &json!({ "retried": retried }))
}
