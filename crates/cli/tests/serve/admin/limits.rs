//! Limits on consumers, subscriptions and topics, and on how clients subscribe.

use pelton_testkit::{Client, wait_until};
use pelton_wire::commands::{Command, Producer, Seek, SubType, Subscribe, Unsubscribe};
use serde_json::json;

use super::fixture::{Fixture, NAMESPACE};
use crate::embedded::{Ports, both_ports};

pub(super) const NO_CREATION: &str = r#"{"allowAutoSubscriptionCreation":false}"#;
const TOO_MANY_TOPICS: &str = "Exceed maximum number of topics in namespace.";

fn attach(it: &Fixture, topic: &str, subscription: &str, durable: bool) -> Result<Client, String> {
    let mut client = it.client_for(topic);
    client.send(Subscribe {
        topic,
        subscription,
        sub_type: SubType::Shared,
        durable: Some(durable),
        ..Subscribe::default()
    });
    client.response(0).map(|()| client)
}

fn produce_with(it: &Fixture, topic: &str, subscription: &str) -> Result<(), String> {
    let mut client = it.client();
    client.send(Producer {
        topic,
        initial_subscription_name: Some(subscription),
        ..Producer::default()
    });
    client.response(0)
}

#[track_caller]
pub(super) fn refused<T>(result: Result<T, String>, code: &str, cause: &str) {
    let text = result.map(drop).unwrap_err();
    assert!(text.starts_with(code) && text.contains(cause), "{text}");
}

#[test]
fn the_consumer_limit_spans_subscriptions_and_readers() {
    let it = Fixture::start();
    it.run("PUT p/partitions 1");
    it.run(&format!("POST {NAMESPACE}/maxConsumersPerTopic 2"));
    it.run("POST p/maxConsumers 3");
    it.run("POST p/partitions 2");
    let it = it.restart(&[]);
    it.run("PUT p/unload");
    assert_eq!(it.get("p-partition-1/maxConsumers?applied=true"), 3);
    let other = "non-persistent://public/default/n";
    for (topic, limit) in [
        ("p-partition-0", 3),
        ("p-partition-1", 3),
        (other, 2),
        ("t", 2),
    ] {
        let mut reader = attach(&it, topic, "reader", false).unwrap();
        let _others = Vec::from_iter((1..limit).map(|_| attach(&it, topic, "s", true).unwrap()));
        for name in ["s", "new"] {
            refused(
                attach(&it, topic, name, true),
                "ConsumerBusy",
                "max consumers limit",
            );
        }
        reader.close_consumer(0);
        attach(&it, topic, "s", true).unwrap();
    }
    assert_eq!(it.get("t/subscriptions"), json!(["s"]));
}

#[test]
fn simultaneous_clients_fill_each_limit_exactly() {
    for (policy, topics) in [
        ("maxConsumersPerTopic", 1),
        ("maxSubscriptionsPerTopic", 1),
        ("maxTopicsPerNamespace", 8),
    ] {
        let it = Fixture::start();
        it.run(&format!("POST {NAMESPACE}/{policy} 3"));
        let mut clients = Vec::from_iter((0..8).map(|_| it.client()));
        for (n, client) in clients.iter_mut().enumerate() {
            let (topic, subscription) = (&format!("t{}", n % topics), &format!("s{n}"));
            client.send(Subscribe {
                topic,
                subscription,
                ..Subscribe::default()
            });
        }
        let admitted = clients.iter_mut().flat_map(|client| client.response(0));
        assert_eq!(admitted.count(), 3, "{policy}");
    }
}

#[test]
fn the_subscription_limit_covers_every_way_to_create_one() {
    let it = Fixture::start();
    it.subscribe("t");
    it.run(&format!("POST {NAMESPACE}/maxSubscriptionsPerTopic 1"));
    let it = it.restart(&[]);
    it.run("PUT t/unload");
    for durable in [true, false] {
        refused(
            attach(&it, "t", "new", durable),
            "NotAllowed",
            "maxSubscriptionsPerTopic",
        );
    }
    refused(
        produce_with(&it, "t", "new"),
        "NotAllowed",
        "maxSubscriptionsPerTopic",
    );
    it.expect(409, "PUT t/subscription/new");
    produce_with(&it, "t", "s").unwrap();
    attach(&it, "t", "s", true).unwrap().close_consumer(0);
    it.run("DELETE t/subscription/s");
    refused(
        attach(&it, "t", "pelton-admin-reader-7", false),
        "NotAllowed",
        "reserved",
    );
    it.run("PUT t/subscription/new");

    it.run("PUT p/partitions 2");
    it.run("PUT p-partition-1/subscription/s");
    it.expect(409, "PUT p/subscription/new");
    assert_eq!(it.get("p/subscriptions"), json!(["s"]));
    it.run("PUT p/subscription/s");
}

#[test]
fn without_auto_creation_only_an_operator_adds_a_durable_subscription() {
    let it = Fixture::start();
    it.run(&format!(
        "POST {NAMESPACE}/autoSubscriptionCreation {NO_CREATION}"
    ));
    it.run("PUT p/partitions 1");
    it.run("PUT p/subscription/s");
    it.run("PUT t/subscription/s");
    it.run("POST p/partitions 2");
    let it = it.restart(&[]);
    for topic in ["t", "p-partition-1"] {
        refused(
            attach(&it, topic, "new", true),
            "SubscriptionNotFound",
            "autoSubscriptionCreation",
        );
        refused(
            produce_with(&it, topic, "new"),
            "NotAllowed",
            "autoSubscriptionCreation",
        );
        attach(&it, topic, "s", true).unwrap();
        attach(&it, topic, "reader", false).unwrap();
    }
    attach(&it, "non-persistent://public/default/n", "new", true).unwrap();
    it.run(r#"POST p/autoSubscriptionCreation {"allowAutoSubscriptionCreation":true}"#);
    attach(&it, "p-partition-1", "new", true).unwrap();
}

fn set_rate(it: &Fixture, count: u32, seconds: u32) {
    let rate =
        json!({ "subscribeThrottlingRatePerConsumer": count, "ratePeriodInSecond": seconds });
    it.run(&format!("POST {NAMESPACE}/subscribeRate {rate}"));
}

#[test]
fn a_subscribe_rate_limits_one_consumer_on_one_topic() {
    let it = Fixture::start();
    set_rate(&it, 2, 3_600);
    let again = || attach(&it, "t", "s", true).map(|mut it| it.close_consumer(0));
    again().and(again()).unwrap();
    refused(again(), "NotAllowed", "subscribeRate");
    attach(&it, "other", "s", true).unwrap();
    it.subscribe("t");
    set_rate(&it, 1, 1);
    wait_until(|| again().is_err());
    wait_until(|| again().is_ok());
}

#[test]
fn a_consumer_that_the_server_closes_may_subscribe_again() {
    for shards in ["--shards=1", "--shards=2"] {
        let it = Fixture::start_with(&[shards]);
        set_rate(&it, 1, 3_600);
        let mut client = attach(&it, "t", "s", true).unwrap();
        for request in [
            "PUT t/unload",
            "PUT t/unload",
            "POST t/subscription/s/resetcursor/0",
            "DELETE t/subscription/s?force=true",
            "DELETE t?force=true",
        ] {
            it.run(request);
            client.expect("CLOSE_CONSUMER", |it| {
                matches!(it, Command::CloseConsumer(_)).then_some(())
            });
            client = attach(&it, "t", "s", true).expect(request);
        }
        client.close_consumer(0);
        refused(attach(&it, "t", "s", true), "NotAllowed", "subscribeRate");
    }
}

#[test]
fn a_subscribe_that_is_refused_for_another_reason_does_not_count_toward_the_rate() {
    let it = Fixture::start();
    set_rate(&it, 1, 3_600);
    let mut first = it.consumer("t");
    it.run("POST t/maxConsumers 1");
    for _ in 0..2 {
        refused(attach(&it, "t", "s", true), "ConsumerBusy", "max consumers");
    }
    first.close_consumer(2);
    attach(&it, "t", "s", true).unwrap();
}

#[test]
fn a_non_persistent_topic_counts_only_subscriptions_with_consumers() {
    let it = Fixture::start();
    it.run(&format!("POST {NAMESPACE}/maxSubscriptionsPerTopic 2"));
    let subscribe = |name| attach(&it, "non-persistent://public/default/n", name, true);
    for name in ["a", "b", "c"] {
        subscribe(name).unwrap().close_consumer(0);
    }
    let [mut first, mut second, _other] = ["a", "a", "d"].map(|name| subscribe(name).unwrap());
    first.close_consumer(0);
    for name in ["b", "new"] {
        refused(subscribe(name), "NotAllowed", "maxSubscriptionsPerTopic");
    }
    second.close_consumer(0);
    subscribe("b").unwrap();
}

#[test]
fn a_subscription_of_a_non_persistent_topic_ends_with_its_consumers() {
    let it = Fixture::start();
    let topic = "non-persistent://public/default/n";
    let route = "/admin/v2/non-persistent/public/default/n";
    let _attached = attach(&it, topic, "attached", true).unwrap();
    attach(&it, topic, "left", true).unwrap().close_consumer(0);
    produce_with(&it, topic, "initial").unwrap();
    it.expect(400, &format!("PUT {route}/subscription/created"));
    assert_eq!(
        it.get(&format!("{route}/subscriptions")),
        json!(["attached"])
    );
}

#[test]
fn the_subscription_limit_bounds_the_idle_subscriptions_of_a_programs_non_persistent_topic() {
    let engine = pelton::Engine::in_memory().open().unwrap();
    let name = "non-persistent://public/default/n";
    let topic = engine
        .topic(name)
        .durability(pelton::Durability::NonPersistent);
    let topic = topic.open().unwrap();
    for name in ["joined", "old", "recent"] {
        drop(
            topic
                .subscribe(name)
                .kind(pelton::SubscriptionKind::Shared)
                .open()
                .unwrap(),
        );
    }
    let server = crate::embedded::both_ports().start(&engine).unwrap();
    let ports = crate::embedded::Ports::of(&server);
    ports.update(
        "POST",
        &format!("{NAMESPACE}/maxSubscriptionsPerTopic"),
        "3",
    );
    let names = || ports.get("/admin/v2/non-persistent/public/default/n/subscriptions");
    let mut client = ports.client();
    client
        .subscribe(name, "joined", SubType::Shared, 1)
        .unwrap();
    client.subscribe(name, "new", SubType::Shared, 2).unwrap();
    assert_eq!(names(), json!(["joined", "new", "recent"]));
    [1, 2].into_iter().for_each(|id| client.close_consumer(id));
    assert_eq!(names(), json!(["joined", "recent"]));
}

#[test]
fn a_seek_gives_a_client_no_new_subscribes() {
    let it = Fixture::start();
    set_rate(&it, 1, 3_600);
    let seek = |topic| {
        let mut client = attach(&it, topic, "s", true).unwrap();
        client.send(Seek {
            message_publish_time: Some(0),
            ..Seek::default()
        });
        client.response(0).unwrap();
        client
    };
    let assert_limited = |topic, name| {
        refused(
            attach(&it, topic, name, true),
            "NotAllowed",
            "subscribeRate",
        );
    };
    seek("closed").close_consumer(0);
    assert_limited("closed", "s");

    let mut client = seek("returned");
    client
        .subscribe("returned", "s", SubType::Shared, 0)
        .unwrap();
    assert_limited("returned", "s");

    drop(seek("dropped"));
    wait_until(|| it.get("dropped/stats")["subscriptions"]["s"]["consumers"] == json!([]));
    assert_limited("dropped", "s");

    // The client may return on another connection, but only once and to the same subscription.
    let _parked = seek("parked");
    assert_limited("parked", "other");
    attach(&it, "parked", "s", true).unwrap().close_consumer(0);
    assert_limited("parked", "s");
}

#[test]
fn a_memory_topic_admits_only_the_subscriptions_that_an_operator_has_created_and_kept() {
    let flags = ["--durability=memory"];
    let it = Fixture::start_with(&flags);
    it.run(&format!(
        "POST {NAMESPACE}/autoSubscriptionCreation {NO_CREATION}"
    ));
    it.run("PUT p/partitions 2");
    for topic in ["t", "p", "gone"] {
        for name in ["s", "deleted", "left"] {
            it.run(&format!("PUT {topic}/subscription/{name}"));
        }
        it.run(&format!("DELETE {topic}/subscription/deleted"));
    }
    it.run("DELETE gone");
    it.run("POST p/partitions 3");
    for topic in ["t", "p-partition-1"] {
        let mut client = attach(&it, topic, "left", true).unwrap();
        client.send(Unsubscribe::default());
        client.response(0).unwrap();
    }
    let check = |it: &Fixture| {
        let assert_refused = |topic, name| {
            let cause = "autoSubscriptionCreation";
            refused(attach(it, topic, name, true), "SubscriptionNotFound", cause);
        };
        for topic in ["t", "p-partition-1"] {
            for name in ["new", "deleted", "left"] {
                assert_refused(topic, name);
            }
            attach(it, topic, "s", true).unwrap();
        }
        assert_refused("gone", "s");
        attach(it, "p-partition-2", "left", true).unwrap();
    };
    check(&it);
    check(&it.restart_with(&flags));
}

#[test]
fn a_restart_locks_no_consumer_out_of_a_memory_topic() {
    let it = Fixture::start();
    it.run(&format!(
        "POST {NAMESPACE}/autoSubscriptionCreation {NO_CREATION}"
    ));
    it.run("PUT stored");
    let it = it.restart_with(&["--durability=memory"]);
    it.run("PUT p/partitions 1");
    for topic in ["t", "p"] {
        it.run(&format!("PUT {topic}/subscription/s"));
    }
    let it = it.restart_with(&["--durability=memory"]);
    for topic in ["t", "p-partition-0"] {
        attach(&it, topic, "s", true).unwrap();
    }
    refused(
        attach(&it, "stored", "s", true),
        "SubscriptionNotFound",
        "autoSubscriptionCreation",
    );
}

#[test]
fn a_subscription_of_all_partitions_counts_readers_as_a_client_does() {
    let it = Fixture::start();
    it.run("PUT p/partitions 2");
    it.run("POST p/maxSubscriptionsPerTopic 1");
    let mut reader = attach(&it, "p-partition-1", "reader", false).unwrap();
    it.expect(409, "PUT p/subscription/s");
    assert_eq!(it.get("p-partition-0/subscriptions"), json!([]));
    reader.close_consumer(0);
    it.run("PUT p/subscription/s");
}

#[test]
fn seeks_and_the_servers_own_readers_pass_full_limits() {
    let it = Fixture::start();
    it.run("PUT t");
    it.run("POST t/compactionThreshold 1000000");
    it.run("POST t/maxSubscriptionsPerTopic 1");
    it.run("POST t/maxConsumers 1");
    set_rate(&it, 1, 3_600);
    let mut client = attach(&it, "t", "s", true).unwrap();
    it.run(&format!("POST t/autoSubscriptionCreation {NO_CREATION}"));
    it.publish("t", 2);
    for route in [
        "subscription/s/position/1",
        "examinemessage",
        "lastMessageId",
    ] {
        it.get(&format!("t/{route}"));
    }
    assert_eq!(
        it.expect(200, "POST t/subscription/s/analyzeBacklog")["entries"],
        2
    );
    it.run("PUT t/compaction");
    wait_until(|| it.get("t/compaction")["status"] == "SUCCESS");
    client.send(Seek {
        message_publish_time: Some(0),
        ..Seek::default()
    });
    client.response(0).unwrap();
    client.subscribe("t", "s", SubType::Shared, 0).unwrap();
    client.flow(0, 1);
    assert_eq!(client.receive(), [0]);
}

#[test]
fn the_topic_limit_counts_partitions_and_both_domains() {
    let it = Fixture::start();
    it.run("PUT p/partitions 2");
    it.run("PUT t");
    it.run(&format!("POST {NAMESPACE}/maxTopicsPerNamespace 4"));
    let it = it.restart(&[]);
    it.run("PUT t/unload");
    it.expect(412, "PUT q/partitions 2");
    it.run("PUT /admin/v2/non-persistent/public/default/n");
    assert_eq!(it.expect(409, "PUT u")["reason"], TOO_MANY_TOPICS);
    for request in [
        "PUT q/partitions 1",
        "POST p/partitions 3",
        "PUT u/subscription/s",
    ] {
        assert_eq!(it.expect(412, request)["reason"], TOO_MANY_TOPICS);
    }
    refused(
        it.client().produce("u", 1, "p"),
        "NotAllowed",
        TOO_MANY_TOPICS,
    );
    assert_eq!(it.topic_count(), 3);
    assert_ne!(it.expect(409, "PUT t")["reason"], TOO_MANY_TOPICS);
    it.run("DELETE p-partition-1");
    for topic in ["p-partition-1", "public/other/u"] {
        it.subscribe(topic);
    }
    it.run("DELETE t");
    it.run("POST p/partitions 3");
}

#[test]
fn the_library_and_dead_letters_count_but_are_not_refused() {
    let engine = pelton::Engine::in_memory().open().unwrap();
    let server = both_ports().start(&engine).unwrap();
    let ports = Ports::of(&server);
    for (policy, value) in [
        ("maxConsumersPerTopic", "1"),
        ("maxSubscriptionsPerTopic", "1"),
        ("maxTopicsPerNamespace", "1"),
        ("autoSubscriptionCreation", NO_CREATION),
        ("deadLetter", r#"{"maxDeliveries":1}"#),
    ] {
        ports.update("POST", &format!("{NAMESPACE}/{policy}"), value);
    }
    let [topic, _] = ["t", "u"].map(|name| engine.topic(name).open().unwrap());
    let [first, second] = ["a", "s"].map(|name| topic.subscribe(name).open().unwrap());
    drop(second);
    let mut client = ports.client();
    refused(client.produce("v", 1, "p"), "NotAllowed", TOO_MANY_TOPICS);
    refused(
        client.subscribe("t", "s", SubType::Shared, 2),
        "ConsumerBusy",
        "max consumers limit",
    );
    drop(first);

    client.produce("t", 1, "p").unwrap();
    client.publish(1, 0, b"bad");
    client.subscribe("t", "s", SubType::Shared, 2).unwrap();
    client.flow(2, 1);
    client.receive();
    client.close_consumer(2);
    wait_until(|| {
        client
            .subscribe("t-s-DLQ", "dlq", SubType::Shared, 3)
            .is_ok()
    });
    client.flow(3, 1);
    assert_eq!(client.receive(), b"bad");
}
