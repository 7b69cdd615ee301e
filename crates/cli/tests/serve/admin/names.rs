//! A name that one interface accepts works on all of them.

use pelton_testkit::{Client, Request, Server};
use pelton_wire::ServerError;
use pelton_wire::commands::{
    Command, GetOrCreateSchema, GetTopicsOfNamespace, Lookup, PartitionedMetadata, Producer,
    SubType,
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;

use super::fixture::{Fixture, NAMESPACE};

#[test]
fn unusual_names_work_over_http_and_the_wire() {
    let it = Fixture::start();
    let long = "n".repeat(484);
    let mut client = it.client();
    for name in [
        "a b",
        "a+b",
        "a%2Fb",
        "a/b",
        "ü?#&=",
        "..",
        "subscription",
        "dispatchRate",
        "partitioned",
        &long,
    ] {
        let local = name.replace('/', "_");
        let [topic, sub] = [&local, name].map(|it| utf8_percent_encode(it, NON_ALPHANUMERIC));
        it.run(&format!("PUT {topic}"));
        it.run(&format!("PUT {topic}/subscription/{sub}"));
        client.subscribe(&local, name, SubType::Shared, 2).unwrap();
        client.close_consumer(2);
        assert_eq!(it.get(&format!("{topic}/subscriptions")), json!([name]));
        it.run(&format!("DELETE {topic}/subscription/{sub}"));
        it.run(&format!("DELETE {topic}"));
    }
    assert_eq!(it.topic_count(), 0);
}

#[test]
fn a_plus_is_a_space_unless_the_literal_name_exists() {
    let it = Fixture::start();
    it.run("PUT t%20u");
    it.run("PUT t+u/subscription/a%20b");
    it.run("PUT t+u/subscription/a%2Bb");
    it.run("DELETE t+u/subscription/a+b");
    assert_eq!(it.get("t+u/subscriptions"), json!(["a b"]));
    it.expect(404, "DELETE t+u/subscription/a%2Bb");
    it.run("POST t+u/subscription/a+b/skip_all");
}

#[test]
fn names_are_decoded_as_java_and_go_encode_them() {
    let it = Fixture::start();
    for (agent, topic, subscriptions) in [
        (
            "Pulsar-Java-v4.2.4",
            "j+k%2B",
            ["a%2Bb", "a%252Bb", "a%252Fb"],
        ),
        ("None", "g%20h+", ["a%2520b", "a+b", "a%252Fb"]),
    ] {
        for name in subscriptions {
            let path = format!("/admin/v2/persistent/public/default/{topic}/subscription/{name}");
            let response = it
                .server
                .send(Request::new("PUT", &path).header("user-agent", agent));
            assert_eq!(response.status, 204, "{path}: {}", response.head);
        }
    }
    for topic in ["j%20k%2B", "g%20h%2B"] {
        assert_eq!(
            it.get(&format!("{topic}/subscriptions")),
            json!(["a b", "a+b", "a/b"])
        );
    }
}

#[test]
fn partitions_that_no_client_could_use_are_refused() {
    let it = Fixture::start();
    let name = "n".repeat(472);
    it.run(&format!("PUT {name}/partitions 10"));
    it.publish(&format!("{name}-partition-9"), 1);
    it.expect(412, &format!("POST {name}/partitions 11"));
    it.expect(412, "PUT a%0Ab/partitions 1");
    it.run("PUT t-partition-5");
    it.run("PUT t/partitions 2");
    it.expect(404, "PUT t-partition-2");
    it.publish("t-partition-5", 1);
    // An older version accepted this count.
    let it = it.restart(&[(
        &format!("partitions/persistent://public/default/{name}"),
        "11",
    )]);
    it.publish(&format!("{name}-partition-9"), 1);
    it.run(&format!("DELETE {name}/partitions"));
    assert_eq!(it.topic_count(), 3);
}

#[test]
fn an_invalid_initial_subscription_is_refused() {
    let it = Fixture::start();
    let mut client = it.client();
    client.send(Producer {
        topic: "t",
        initial_subscription_name: Some("s "),
        ..Producer::default()
    });
    assert!(
        client
            .response(0)
            .unwrap_err()
            .contains("subscription name")
    );
}

#[test]
fn dead_letter_topics_never_get_partitions() {
    let it = Fixture::start();
    it.run("PUT t-s-DLQ/partitions 2");
    it.expect(412, &format!("POST {NAMESPACE}/deadLetter {{}}"));
    it.run("DELETE t-s-DLQ/partitions");
    for (policy, topic) in [("{}", "t-s-DLQ"), (r#"{"topic":"dead"}"#, "dead")] {
        it.run(&format!("POST {NAMESPACE}/deadLetter {policy}"));
        it.expect(412, &format!("PUT {topic}/partitions 2"));
    }
    let server = Server::start(&["--default-partitions=3"]);
    for (topic, count) in [("t", 3), ("t-s-DLQ", 0), (&"n".repeat(484), 0)] {
        let path = format!(
            "/admin/v2/persistent/public/default/{topic}/partitions?checkAllowAutoCreation=true"
        );
        assert_eq!(server.get(&path)["partitions"], count);
    }
}

#[test]
fn a_producer_cannot_recreate_partitions_of_a_deleted_topic() {
    let it = Fixture::start();
    let is_refused = |it: &Fixture| it.client().produce("t-partition-3", 1, "p").is_err();
    it.run("PUT t/partitions 4");
    it.run("DELETE t/partitions?force=true");
    assert!(is_refused(&it));
    let it = it.restart(&[]);
    assert!(is_refused(&it));
    assert_eq!(it.topic_count(), 0);
    it.run("PUT t-partition-0");
    it.publish("t-partition-0", 1);
    it.run("PUT t/partitions 2");
    assert!(is_refused(&it));
    it.run("POST t/partitions 4");
    it.publish("t-partition-3", 1);
}

/// NotAllowed is the one code for this that no client retries.
#[test]
fn a_refused_name_gets_a_final_error_and_a_log_line() {
    let server = Server::start(&["--default-partitions=2"]);
    let mut client = Client::connected(&server);
    let peer = client.peer();
    let mut check = |command: Command<'_>, cause: &str| {
        client.send(command);
        let code = client.expect("a response", |response| match response {
            Command::Error(it) => Some(Some(it.error)),
            Command::LookupResponse(it) => Some(it.error),
            Command::PartitionedMetadataResponse(it) => Some(it.error),
            Command::GetOrCreateSchemaResponse(it) => Some(it.error_code),
            _ => Some(None),
        });
        assert_eq!(code, Some(ServerError::NotAllowed), "{command:?}");
        server.expect_log(&[&peer, cause]);
    };
    let long = "n".repeat(600);
    let schema_type = pelton_wire::SchemaType::String;
    let schema = pelton_wire::Schema {
        schema_type,
        ..Default::default()
    };
    let subscribe = |topic, subscription| pelton_wire::commands::Subscribe {
        topic,
        subscription,
        ..Default::default()
    };
    for (topic, cause) in [
        ("t ", "whitespace"),
        ("a\tb", "control character"),
        (&*long, "too long"),
        ("a/b", "not a name"),
    ] {
        check(
            Producer {
                topic,
                ..Default::default()
            }
            .into(),
            cause,
        );
        check(subscribe(topic, "s").into(), cause);
        check(
            GetOrCreateSchema {
                topic,
                schema,
                ..Default::default()
            }
            .into(),
            cause,
        );
    }
    check(
        PartitionedMetadata {
            topic: &long,
            ..Default::default()
        }
        .into(),
        "too long",
    );
    check(
        Lookup {
            topic: "a/b",
            ..Default::default()
        }
        .into(),
        "not a name",
    );
    check(
        GetTopicsOfNamespace {
            namespace: "a/b ",
            ..Default::default()
        }
        .into(),
        "not a name",
    );
    check(subscribe("t", "s ").into(), "whitespace");
    check(
        Producer {
            topic: "t",
            producer_name: Some(&long),
            ..Default::default()
        }
        .into(),
        "producer name",
    );
}
