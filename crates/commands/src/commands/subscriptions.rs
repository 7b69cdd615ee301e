//! `pelton subscriptions`: lists, creates, moves and deletes subscriptions.

use std::time::Duration;

use pelton::Position;
use pelton::threading::Clock;
use pelton_client::{Admin, ClientError, Method, path_segment, topic_path};
use pelton_control::protocol::{Past, Request, check_one_partition};
use pelton_wire::{TopicName, partition_name};
use serde_json::{Value, json};

use super::source::Source;
use super::topic_stats::{self, TopicStats, partition_count, print_done};
use crate::args::manage::{
    InspectTopic, OnSubscription, SeekTarget, SkipCount, SubscriptionsCommand,
};
use crate::args::messages::Start;
use crate::outcome::{CliError, json_line, print};

/// A request to a subscription's route.
struct Change {
    /// For the report: "moved".
    verb: &'static str,
    method: Method,
    /// The route below the subscription's path.
    route: String,
    body: String,
    scope: Scope,
    /// The entry to seek to.
    id: Option<Position>,
}

/// How a request applies to a partitioned topic.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Topic,
    EachPartition,
    OnePartition,
}

impl Change {
    fn new(verb: &'static str, method: Method, route: impl Into<String>, scope: Scope) -> Change {
        let route = route.into();
        let body = String::new();
        Change {
            verb,
            method,
            route,
            body,
            scope,
            id: None,
        }
    }

    fn with_body(self, body: String) -> Change {
        Change { body, ..self }
    }

    fn skip(count: SkipCount) -> Change {
        let (route, scope) = match count {
            SkipCount::All => ("/skip_all".into(), Scope::EachPartition),
            SkipCount::Messages(count) => (format!("/skip/{count}"), Scope::OnePartition),
        };
        Change::new("skipped", Method::POST, route, scope)
    }

    fn seek(to: SeekTarget) -> Change {
        let seek = |time: String, scope| {
            Change::new(
                "moved",
                Method::POST,
                format!("/resetcursor{time}?exact=true"),
                scope,
            )
        };
        match to {
            SeekTarget::Start(start) => {
                seek(String::new(), Scope::EachPartition).with_body(message_id(start))
            }
            SeekTarget::Id(ledger, entry, index) => {
                let id = json!({ "ledgerId": ledger, "entryId": entry, "batchIndex": index.map_or(-1, i64::from) });
                Change {
                    id: Some(Position { ledger, entry }),
                    ..seek(String::new(), Scope::OnePartition).with_body(id.to_string())
                }
            }
            SeekTarget::UnixMs(unix_ms) => seek(format!("/{unix_ms}"), Scope::EachPartition),
            SeekTarget::Age(age) => seek(format!("/{}", unix_ms_before(age)), Scope::EachPartition),
        }
    }
}

fn unix_ms_before(age: Duration) -> u64 {
    let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
    Clock::new().wall_ms().saturating_sub(age_ms)
}

fn rewind(on: &InspectTopic, name: &str, to: SeekTarget) -> Result<(), CliError> {
    let to = match to {
        SeekTarget::Start(Start::Earliest) => Past::Earliest,
        SeekTarget::Id(ledger, entry, None) => Past::At(Position { ledger, entry }),
        SeekTarget::UnixMs(unix_ms) => Past::Since(unix_ms.unsigned_abs()),
        SeekTarget::Age(age) => Past::Since(unix_ms_before(age)),
        SeekTarget::Start(Start::Latest) | SeekTarget::Id(.., Some(_)) => {
            let why = "a rewind goes to earliest, LEDGER:ENTRY, a time or an age";
            return Err(CliError::Usage(why.into()));
        }
    };
    let (topic, subscription) = (on.topic.clone(), name.to_owned());
    Source::new(&on.common.source)?.call(&Request::Rewind {
        topic,
        subscription,
        to,
    })?;
    let json = json!({ "topic": on.topic, "rewound": name });
    let sentence = format!("rewound subscription {name} of {}", on.topic);
    print_done(on.common.json, &sentence, &json)
}

pub(crate) fn run(command: &SubscriptionsCommand) -> Result<(), CliError> {
    match command {
        SubscriptionsCommand::List(on) => list(on),
        SubscriptionsCommand::Create { on, from } => apply(
            on,
            &Change::new("created", Method::PUT, "", Scope::Topic).with_body(message_id(*from)),
        ),
        SubscriptionsCommand::Delete { on, force } => apply(
            on,
            &Change::new(
                "deleted",
                Method::DELETE,
                format!("?force={force}"),
                Scope::Topic,
            ),
        ),
        SubscriptionsCommand::Rewind {
            on,
            subscription,
            to,
        } => rewind(on, subscription, *to),
        SubscriptionsCommand::Steering(it) => super::steering::run(it),
        SubscriptionsCommand::Skip { on, count } => apply(on, &Change::skip(*count)),
        SubscriptionsCommand::Seek { on, to } => apply(on, &Change::seek(*to)),
    }
}

fn message_id(start: Start) -> String {
    let id = match start {
        Start::Earliest => -1,
        Start::Latest => i64::MAX,
    };
    json!({ "ledgerId": id, "entryId": id }).to_string()
}

fn apply(on: &OnSubscription, change: &Change) -> Result<(), CliError> {
    let admin = on.common.admin.client()?;
    let topic = on.topic.name();
    let name = &on.subscription;
    let targets = match (change.scope, partition_count(&admin, &topic)?) {
        (Scope::Topic, _) | (_, 0) => vec![topic.to_string()],
        (_, count) => Vec::from_iter((0..count).map(|index| partition_name(topic, index))),
    };
    if change.scope == Scope::OnePartition {
        check_one_partition(&topic.to_string(), &targets, "an id or a count")
            .map_err(CliError::Usage)?;
    }
    if let Some(id) = change.id {
        let target = TopicName::parse(&targets[0]).map_err(CliError::failed)?;
        check_not_past_end(&admin, &target, id)?;
    }
    let verb = change.verb;
    for (done, target) in targets.iter().enumerate() {
        let path = topic_path(&TopicName::parse(target).map_err(CliError::failed)?);
        let path = format!("{path}/subscription/{}{}", path_segment(name), change.route);
        admin
            .call(change.method.clone(), &path, &change.body)
            .map_err(|error| match change.method {
                Method::DELETE => suggest_force(error),
                _ if done > 0 => CliError::Failed(format!(
                    "{target}: {}; subscription {name} was already {verb} on {}",
                    CliError::from(error).into_line(),
                    targets[..done].join(", ")
                )),
                _ => error.into(),
            })?;
    }
    let mut json = json!({ "topic": topic.to_string() });
    json[verb] = json!(name);
    let mut sentence = format!("{verb} subscription {name} of {topic}");
    if change.method != Method::DELETE {
        let stats: Value = admin.parse(&topic_stats::fetch(&admin, &topic)?)?;
        json["backlog"] = stats["subscriptions"][name]["msgBacklog"].clone();
        sentence += &format!("; its backlog is {}", json["backlog"]);
    }
    print_done(on.common.json, &sentence, &json)
}

/// A server takes such an id for the topic's end, so a typo would discard the backlog.
fn check_not_past_end(admin: &Admin, topic: &TopicName<'_>, id: Position) -> Result<(), CliError> {
    let last: Value = admin.get(&(topic_path(topic) + "/lastMessageId"))?;
    // An empty topic has -1.
    if [id.ledger, id.entry].map(Some) <= ["ledgerId", "entryId"].map(|key| last[key].as_u64()) {
        return Ok(());
    }
    Err(CliError::Failed(format!(
        "{id} is past the last message of {topic}; to skip all messages, seek to latest"
    )))
}

/// Adds the remedy for a deletion that is refused because of connected clients.
pub(super) fn suggest_force(error: ClientError) -> CliError {
    match error.status() {
        Some(412) => CliError::Failed(format!("{error}; --force disconnects its clients")),
        _ => error.into(),
    }
}

fn list(on: &InspectTopic) -> Result<(), CliError> {
    let source = Source::new(&on.common.source)?;
    let text = source.call(&Request::Stats {
        topic: on.topic.clone(),
    })?;
    match on.common.json {
        true => print(&json_line(&source.parse::<Value>(&text)?["subscriptions"])),
        false => print(&source.parse::<TopicStats>(&text)?.subscriptions_table()),
    }
}
