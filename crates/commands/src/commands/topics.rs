//! `pelton topics`: lists, inspects, creates and deletes topics.

use pelton_client::{Method, topic_path};
use pelton_control::letters::Fate;
use pelton_control::protocol::Request;
use pelton_load::text::printable;
use pelton_load::units;
use pelton_wire::TopicName;
use serde_json::json;

use super::source::Source;
use super::topic_stats::{TopicStats, partition_count, print_done};
use crate::args::manage::{Inspect, InspectTopic, TopicsCommand};
use crate::outcome::{CliError, json_line, print};

pub(crate) fn run(command: &TopicsCommand) -> Result<(), CliError> {
    match command {
        TopicsCommand::List { namespace, common } => list(namespace, common),
        TopicsCommand::ReturnDeadLetters(args) => super::letters::run(args, Fate::Return),
        TopicsCommand::DiscardDeadLetters(args) => super::letters::run(args, Fate::Discard),
        TopicsCommand::Stats(on) => stats(on),
        TopicsCommand::Create { partitions, on } => {
            let admin = on.common.admin.client()?;
            let topic = on.topic.name();
            if partition_count(&admin, &topic)? > 0 {
                return Err(CliError::Failed(format!("topic {topic} exists")));
            }
            match partitions {
                0 => admin.call(Method::PUT, &topic_path(&topic), ""),
                _ => admin.call(
                    Method::PUT,
                    &(topic_path(&topic) + "/partitions"),
                    &partitions.to_string(),
                ),
            }?;
            let json = json!({ "created": topic.to_string(), "partitions": partitions });
            print_done(on.common.json, &format!("created {topic}"), &json)
        }
        TopicsCommand::Delete { force, on } => {
            let admin = on.common.admin.client()?;
            let topic = on.topic.name();
            let route = if partition_count(&admin, &topic)? > 0 {
                "/partitions"
            } else {
                ""
            };
            let path = format!("{}{route}?force={force}", topic_path(&topic));
            admin
                .call(Method::DELETE, &path, "")
                .map_err(super::subscriptions::suggest_force)?;
            print_done(
                on.common.json,
                &format!("deleted {topic}"),
                &json!({ "deleted": topic.to_string() }),
            )
        }
    }
}

fn list(namespace: &str, common: &Inspect) -> Result<(), CliError> {
    let namespace = namespace.to_owned();
    let topics: Vec<String> = Source::new(&common.source)?.get(&Request::Topics { namespace })?;
    match common.json {
        true => print(&json_line(json!(topics))),
        false => print(&String::from_iter(
            topics.iter().map(|name| format!("{}\n", printable(name))),
        )),
    }
}

fn stats(on: &InspectTopic) -> Result<(), CliError> {
    let source = Source::new(&on.common.source)?;
    let text = source.call(&Request::Stats {
        topic: on.topic.clone(),
    })?;
    if on.common.json {
        return print(&json_line(text));
    }
    let stats: TopicStats = source.parse(&text)?;
    let topic = TopicName::parse(&on.topic).map_or_else(|_| on.topic.clone(), |it| it.to_string());
    let partitions = stats.partitions();
    let facts = [
        ("topic", printable(&topic).into_owned()),
        (
            "partitions",
            if partitions > 0 {
                partitions.to_string()
            } else {
                "none".into()
            },
        ),
        ("producers", stats.producers().to_string()),
        ("published", units::many(stats.msg_in_counter, "message")),
        ("stored", units::bytes(stats.storage_size)),
        ("in", units::rate(stats.msg_rate_in, "msg")),
        ("out", units::rate(stats.msg_rate_out, "msg")),
    ];
    let facts = String::from_iter(facts.map(|(name, value)| format!("{name:12}{value}\n")));
    print(&format!("{facts}\n{}", stats.subscriptions_table()))
}
