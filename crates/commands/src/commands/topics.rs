//! `pelton topics`: lists, inspects, creates and deletes topics.

use std::collections::BTreeSet;

use pelton_client::{Method, topic_path};
use pelton_load::text::printable;
use pelton_load::units;
use pelton_wire::TopicName;
use serde_json::json;

use super::topic_stats::{self, TopicStats, partition_count, print_done};
use crate::args::manage::{Common, OnTopic, TopicsCommand};
use crate::outcome::{CliError, json_line, print};

pub(crate) fn run(command: &TopicsCommand) -> Result<(), CliError> {
    match command {
        TopicsCommand::List { namespace, common } => list(namespace, common),
        TopicsCommand::ReturnDeadLetters(args) => super::returns::run(args),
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

fn list(namespace: &str, common: &Common) -> Result<(), CliError> {
    let admin = common.admin.client()?;
    let mut topics = BTreeSet::<String>::new();
    for domain in ["persistent", "non-persistent"] {
        topics.extend(
            admin.get::<Vec<String>>(&format!("/admin/v2/{domain}/{namespace}/partitioned"))?,
        );
    }
    let all: Vec<String> =
        admin.get(&format!("/admin/v2/namespaces/{namespace}/topics?mode=ALL"))?;
    let is_partition = |name: &String| {
        TopicName::parse(name).is_ok_and(|it| topics.contains(&it.parent().to_string()))
    };
    let others = Vec::from_iter(all.into_iter().filter(|name| !is_partition(name)));
    topics.extend(others);
    match common.json {
        true => print(&json_line(json!(topics))),
        false => print(&String::from_iter(
            topics.iter().map(|name| format!("{}\n", printable(name))),
        )),
    }
}

fn stats(on: &OnTopic) -> Result<(), CliError> {
    let admin = on.common.admin.client()?;
    let topic = on.topic.name();
    let (partitions, text) = topic_stats::fetch(&admin, &topic)?;
    if on.common.json {
        return print(&json_line(text));
    }
    let stats: TopicStats = admin.parse(&text)?;
    let facts = [
        ("topic", printable(&topic.to_string()).into_owned()),
        (
            "partitions",
            if partitions > 0 {
                partitions.to_string()
            } else {
                "none".into()
            },
        ),
        ("producers", stats.publishers.len().to_string()),
        ("published", units::many(stats.msg_in_counter, "message")),
        ("stored", units::bytes(stats.storage_size)),
        ("in", units::rate(stats.msg_rate_in, "msg")),
        ("out", units::rate(stats.msg_rate_out, "msg")),
    ];
    let facts = String::from_iter(facts.map(|(name, value)| format!("{name:12}{value}\n")));
    print(&format!("{facts}\n{}", stats.subscriptions_table()))
}
