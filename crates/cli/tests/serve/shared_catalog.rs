//! The library and the server share names, partitions and policies, at once and in turns.

use pelton::error::ErrorKind;
use pelton::policy::{BacklogQuota, DispatchRate, Retention};
use pelton::{DeadLetter, Durability, Engine, Policy};
use pelton_shard::broker::update;
use pelton_testkit::{Server, TIMEOUT, wait_until};
use pelton_wire::commands::{Command, GetTopicsOfNamespace, PartitionedMetadata, SubType};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::embedded::{Ports, TOPICS, both_ports};
use crate::failed::Failed;
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;

const NAMESPACE: &str = "/admin/v2/namespaces/public/default";

fn full(name: &str) -> String {
    format!("persistent://public/default/{name}")
}

/// A data directory that the library and the server use.
struct Shared {
    /// If set, both sides use it at once. Otherwise each opens the directory when it is called.
    running: Option<(pelton::server::Server, Engine)>,
    dir: TempDir,
}

impl Shared {
    fn each_way(test: impl Fn(&Shared)) {
        for is_embedded in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let mut shared = Shared { running: None, dir };
            if is_embedded {
                let engine = shared.open();
                shared.running = Some((both_ports().start(&engine).unwrap(), engine));
            }
            println!("embedded: {is_embedded}");
            test(&shared);
        }
    }

    fn open(&self) -> Engine {
        let builder = Engine::builder(self.dir.path()).shards(2);
        builder.segment_bytes(1 << 20).open().unwrap()
    }

    fn library<T>(&self, call: impl FnOnce(&Engine) -> T) -> T {
        match &self.running {
            Some((_, engine)) => call(engine),
            None => call(&self.open()),
        }
    }

    fn server(&self, call: impl FnOnce(&Ports)) {
        if let Some((server, _)) = &self.running {
            return call(&Ports::of(server));
        }
        let data = format!("--data={}", self.dir.path().display());
        let sizes = ["--segment-bytes=1MiB", "--max-message-bytes=64KiB"];
        let mut server = Server::start(&[
            &data,
            "--shards=2",
            "--durability=synced",
            sizes[0],
            sizes[1],
        ]);
        call(&Ports {
            pulsar: server.address.clone(),
            admin: server.address_of("http").to_owned(),
        });
        server.terminate();
        assert!(server.child.wait().unwrap().success());
    }
}

/// Returns the partition count that a client is told.
fn partitions_of(ports: &Ports, topic: &str) -> u32 {
    let mut client = ports.client();
    client.send(PartitionedMetadata {
        topic,
        ..PartitionedMetadata::default()
    });
    client.expect("a count", |command| match command {
        Command::PartitionedMetadataResponse(response) => response.partitions,
        _ => None,
    })
}

fn names(engine: &Engine) -> Vec<String> {
    let shards = engine.stats().unwrap().shards.into_iter();
    let topics = shards.flat_map(|shard| shard.broker.topics);
    let mut names = Vec::from_iter(topics.map(|topic| topic.name));
    names.sort();
    names
}

#[test]
fn each_side_reaches_the_topics_of_the_other_and_keeps_its_own_names() {
    Shared::each_way(|shared| {
        shared.library(|engine| {
            for name in ["own", "acme/prod/own", "not/pulsar"] {
                let topic = engine.topic(name).open().unwrap();
                topic.subscribe("s").open().unwrap();
            }
        });
        shared.server(|ports| {
            let mut client = ports.client();
            client.subscribe("theirs", "s", SubType::Shared, 1).unwrap();
            for (id, topic) in (2..).zip(["own", "persistent://acme/prod/own", "theirs"]) {
                client.produce(topic, id, "p").unwrap();
                client.publish(id, 0, b"m");
                client.receipt(0);
            }
            client.send(GetTopicsOfNamespace {
                namespace: "public/default",
                ..GetTopicsOfNamespace::default()
            });
            let listed = client.expect("a list", |command| match command {
                Command::GetTopicsOfNamespaceResponse(it) => Some(json!(Vec::from_iter(it.topics))),
                _ => None,
            });
            let expected = json!([full("own"), full("theirs")]);
            assert_eq!([&listed, &ports.get(TOPICS)], [&expected; 2]);
            let waiting = ports.get("/pelton/explain?topic=own");
            assert_eq!(waiting["waiting"][0]["topic"], full("own"));
            ports.update("PUT", &format!("{TOPICS}/own/unload"), "");
        });
        shared.library(|engine| {
            assert_eq!(engine.topic("theirs").open().unwrap().name(), "theirs");
            assert_eq!(
                names(engine),
                ["acme/prod/own", "not/pulsar", "own", &full("theirs")]
            );
            let stats = engine.stats().unwrap();
            for topic in ["own", "acme/prod/own", "theirs"] {
                assert_eq!(stats.subscription(topic, "s").unwrap().backlog_messages, 1);
            }
        });
    });
}

#[test]
fn clients_see_the_partitions_of_the_library_and_the_admin_api_adds_to_them() {
    Shared::each_way(|shared| {
        for (local, name) in [("short", "short".to_owned()), ("long", full("long"))] {
            let open = |engine: &Engine, count| {
                let topic = engine.topic(&name).durability(Durability::Written);
                topic.open_partitioned(count)
            };
            shared.library(|engine| drop(open(engine, 2).unwrap().subscribe("s").open().unwrap()));
            shared.server(|ports| {
                assert_eq!(partitions_of(ports, local), 2);
                let refused = ports.client().produce(local, 1, "p").unwrap_err();
                assert!(refused.contains("has partitions"), "{refused}");
                let stats = ports.get(&format!("{TOPICS}/{local}/partitioned-stats"));
                assert!(
                    stats["partitions"][full(local) + "-partition-1"].is_object(),
                    "{stats}"
                );
                ports.update("POST", &format!("{TOPICS}/{local}/partitions"), "3");
            });
            shared.library(|engine| {
                assert_eq!(engine.topic(local).partition_count().unwrap(), 3);
                assert!(open(engine, 2).failed_with(ErrorKind::Conflict, "opening topic"));
                open(engine, 5).unwrap();
                for index in 0..5 {
                    let partition = format!("{name}-partition-{index}");
                    assert!(names(engine).contains(&partition));
                    assert!(
                        engine
                            .stats()
                            .unwrap()
                            .subscription(&partition, "s")
                            .is_some()
                    );
                }
            });
            shared.server(|ports| assert_eq!(partitions_of(ports, local), 5));
        }
    });
}

#[test]
fn the_library_sees_the_partitions_of_the_admin_api_and_adds_to_them() {
    Shared::each_way(|shared| {
        shared.server(|ports| {
            ports.update("PUT", &format!("{TOPICS}/t/partitions"), "2");
            ports.update("PUT", &format!("{TOPICS}/t/subscription/s"), "");
            ports.update("POST", &format!("{TOPICS}/t/messageTTL"), "60");
            ports.update("PUT", &format!("{TOPICS}/plain"), "");
        });
        shared.library(|engine| {
            engine.topic(full("stray-partition-0")).open().unwrap();
            let past = engine.topic("t-partition-2").open().unwrap_err();
            assert!(past.to_string().contains("no such partition"), "{past}");
            assert_eq!(engine.topic("t").open().unwrap().partitions().len(), 2);
            let split = engine.topic("plain").open_partitioned(2).unwrap_err();
            assert!(split.to_string().contains("without partitions"), "{split}");
            engine.topic("t").open_partitioned(3).unwrap();
            assert!(names(engine).contains(&full("t-partition-2")));
        });
        shared.server(|ports| {
            let counts = ["t", "plain", "stray"].map(|topic| partitions_of(ports, topic));
            assert_eq!(counts, [3, 0, 0]);
            let new = format!("{TOPICS}/t-partition-2");
            assert_eq!(ports.get(&format!("{new}/messageTTL?applied=true")), 60);
            assert_eq!(ports.get(&format!("{new}/subscriptions")), json!(["s"]));
        });
    });
}

#[test]
fn clients_create_no_partition_that_no_count_covers() {
    Shared::each_way(|shared| {
        let assert_refused = |ports: &Ports, topic: &str| {
            let mut client = ports.client();
            for name in [
                topic.to_owned(),
                full(topic),
                format!("non-{}", full(topic)),
            ] {
                let produced = client.produce(&name, 1, "p");
                for result in [produced, client.subscribe(&name, "s", SubType::Shared, 2)] {
                    assert!(result.unwrap_err().contains("TopicNotFound"), "{name}");
                }
            }
            let policy = json!({ "topic": topic }).to_string();
            for (method, path, body) in [
                ("PUT", format!("{TOPICS}/{topic}/subscription/s"), ""),
                ("POST", format!("{NAMESPACE}/deadLetter"), &policy),
            ] {
                assert_eq!(ports.http(method, &path, body).0, 404, "{path}");
            }
        };
        shared.server(|ports| {
            assert_refused(ports, "t-partition-2");
            ports
                .client()
                .subscribe("t", "s", SubType::Shared, 1)
                .unwrap();
            assert_refused(ports, "t-partition-0");
            assert_refused(ports, "t-partition-2");
        });
        shared.library(|engine| {
            assert_eq!(names(engine), [full("t")]);
            engine.topic("p").open_partitioned(2).unwrap();
            // As clients could in earlier releases.
            engine.topic(full("old-partition-2")).open().unwrap();
        });
        shared.server(|ports| {
            assert_refused(ports, "p-partition-2");
            let mut client = ports.client();
            client.produce("old", 3, "p").unwrap();
            client
                .subscribe("old-partition-2", "s", SubType::Shared, 2)
                .unwrap();
            client.produce("old-partition-2", 1, "p").unwrap();
            client.flow(2, 1);
            client.publish(1, 0, b"m");
            assert_eq!(client.receive(), b"m");
        });
    });
}

#[test]
fn partitions_that_the_library_deletes_are_gone_for_clients() {
    Shared::each_way(|shared| {
        shared.library(|engine| engine.topic("t").open_partitioned(2).unwrap());
        shared.server(|ports| {
            assert_eq!(
                ports.get(&format!("{TOPICS}/partitioned")),
                json!([full("t")])
            )
        });
        shared.library(|engine| {
            engine.delete_topic("t-partition-0").unwrap();
            engine.delete_topic("t-partition-1").unwrap();
        });
        shared.server(|ports| {
            assert_eq!(
                (partitions_of(ports, "t"), ports.get(TOPICS)),
                (0, json!([]))
            );
        });
    });
}

#[test]
fn partitions_that_the_admin_api_adds_get_the_policy_and_open_consumers() {
    let engine = Engine::in_memory().shards(2).open().unwrap();
    let server = both_ports().start(&engine).unwrap();
    let ports = Ports::of(&server);
    let topic = engine.topic("t").open_partitioned(1).unwrap();
    let update = topic.update_policy(|it| it.message_ttl_seconds = 600);
    update.unwrap();
    let limit = "maxConsumersPerSubscription";
    ports.update("POST", &format!("{TOPICS}/t-partition-0/{limit}"), "3");
    let mut consumer = topic.subscribe("s").non_durable().open().unwrap();
    ports.update("POST", &format!("{TOPICS}/t/partitions"), "3");

    let mut client = ports.client();
    client.produce("t-partition-2", 1, "p").unwrap();
    client.publish(1, 0, b"m");
    let delivery = consumer.recv_timeout(TIMEOUT).unwrap().unwrap();
    let partition = delivery.partition();
    assert_eq!((partition, delivery.payload()), (2, &b"m"[..]));
    let new = engine.topic("t-partition-2").open().unwrap();
    let policy = new.policy().unwrap();
    assert_eq!(policy.message_ttl_seconds, 600);
    assert_eq!(policy.max_consumers_per_subscription, 0);
}

#[test]
fn the_catalog_forgets_a_partitioned_topic_that_the_library_deletes() {
    let dir = tempfile::tempdir().unwrap();
    let mut shared = Shared { running: None, dir };
    let engine = shared.open();
    shared.running = Some((both_ports().start(&engine).unwrap(), engine));
    shared.library(|engine| engine.topic("own").open_partitioned(2).unwrap());
    shared.server(|ports| {
        for name in ["theirs", "offline"] {
            ports.update("PUT", &format!("{TOPICS}/{name}/partitions"), "3");
        }
        ports.update("POST", &format!("{TOPICS}/theirs/messageTTL"), "5");
    });
    shared.library(|engine| {
        for name in ["own", "theirs"] {
            engine.delete_topic(name).unwrap();
        }
        let again = engine.topic("theirs").open_partitioned(1).unwrap();
        let policy = again.partitions()[0].policy().unwrap();
        assert_eq!(policy, Policy::default());
    });
    let counts = |ports: &Ports| ["own", "theirs", "offline"].map(|it| partitions_of(ports, it));
    shared.server(|ports| assert_eq!(counts(ports), [0, 1, 3]));

    shared.running = None;
    shared.library(|engine| {
        engine.delete_topic("offline").unwrap();
        engine.topic("offline").open().unwrap();
    });
    shared.server(|ports| assert_eq!(counts(ports), [0, 1, 0]));
}

#[test]
fn the_last_side_to_set_a_field_of_a_topic_wins_and_the_others_are_inherited() {
    let retention = Retention {
        retention_time_in_minutes: 5,
        retention_size_in_mb: 6,
    };
    let policy = update!(Policy {
        retention,
        message_ttl_seconds: 20,
        delayed_delivery_enabled: false,
        backlog_quota: BacklogQuota {
            limit_size: 4_096,
            ..BacklogQuota::default()
        },
        ..Policy::default()
    });
    Shared::each_way(|shared| {
        shared.server(|ports| {
            ports.update("PUT", &format!("{TOPICS}/t"), "");
            ports.update("POST", &format!("{TOPICS}/t/messageTTL"), "10");
            ports.update(
                "POST",
                &format!("{TOPICS}/t/maxConsumersPerSubscription"),
                "3",
            );
        });
        shared.library(|engine| {
            engine
                .topic("t")
                .open()
                .unwrap()
                .update_policy(|it| it.clone_from(&policy))
                .unwrap()
        });
        shared.server(|ports| {
            ports.update("POST", &format!("{NAMESPACE}/messageTTL"), "30");
            ports.update("POST", &format!("{NAMESPACE}/maxDeliveryLagMillis"), "40");
            ports.update(
                "POST",
                &format!("{NAMESPACE}/backlogQuota"),
                r#"{"limitSize":1}"#,
            );
            // Attaching applies the catalog's policies again.
            ports.client().produce("t", 1, "p").unwrap();
            for query in ["", "?applied=true"] {
                let set = ports.get(&format!("{TOPICS}/t/policies{query}"));
                assert_eq!(
                    (&set["messageTTL"], &set["retention"]),
                    (&json!(20), &json!(retention))
                );
                assert_eq!(
                    set["maxConsumersPerSubscription"], 0,
                    "set_policy replaces it"
                );
                assert_eq!(set["backlogQuota"]["limitSize"], 4_096);
                assert_eq!(set["delayedDelivery"]["active"], false);
            }
            assert_eq!(
                ports.get(&format!("{TOPICS}/t/maxDeliveryLagMillis?applied=true")),
                40
            );
            ports.update(
                "POST",
                &format!("{TOPICS}/t/maxConsumersPerSubscription"),
                "1",
            );
            ports.update("DELETE", &format!("{TOPICS}/t/messageTTL"), "");
        });
        shared.library(|engine| {
            let topic = engine.topic("t").open().unwrap();
            let policy = topic.policy().unwrap();
            assert_eq!(
                (policy.message_ttl_seconds, policy.max_delivery_lag_millis),
                (30, 40)
            );
            topic
                .update_policy(|it| it.dispatcher_max_read_batch_size = 9)
                .unwrap();
            let subscribe = || {
                topic
                    .subscribe("s")
                    .kind(pelton::SubscriptionKind::Shared)
                    .open()
            };
            let _only = subscribe().unwrap();
            assert!(subscribe().is_err());
        });
        shared.server(|ports| {
            assert_eq!(ports.get(&format!("{TOPICS}/t/messageTTL")), Value::Null);
            assert_eq!(
                ports.get(&format!("{TOPICS}/t/dispatcherMaxReadBatchSize")),
                9
            );
            let applied = ports.get(&format!("{TOPICS}/t/policies?applied=true"));
            assert_eq!(
                (&applied["messageTTL"], &applied["retention"]),
                (&json!(30), &json!(retention))
            );
        });
    });
}

#[test]
fn a_partitioned_topic_has_one_policy_on_both_sides() {
    let policy = update!(Policy {
        dispatch_rate: DispatchRate::messages_per_second(100),
        ..Policy::default()
    });
    Shared::each_way(|shared| {
        shared.library(|engine| {
            let topic = engine.topic("t").open_partitioned(2).unwrap();
            topic.update_policy(|it| it.clone_from(&policy)).unwrap();
        });
        shared.server(|ports| {
            let rate = |path: &str| {
                ports.get(&format!("{TOPICS}/{path}"))["dispatchThrottlingRateInMsg"].take()
            };
            assert_eq!(rate("t/dispatchRate"), 100);
            let body = r#"{"dispatchThrottlingRateInMsg":7}"#;
            ports.update("POST", &format!("{TOPICS}/t/dispatchRate"), body);
            assert_eq!(rate("t/dispatchRate"), 7);
            assert_eq!(rate("t-partition-1/dispatchRate?applied=true"), 7);
        });
    });
}

#[test]
fn a_running_server_gives_a_new_topic_its_policies_and_forgets_those_of_a_deleted_one() {
    let engine = Engine::in_memory().open().unwrap();
    let server = both_ports().start(&engine).unwrap();
    let ports = Ports::of(&server);
    ports.update("POST", &format!("{NAMESPACE}/messageTTL"), "30");
    let ttl = || ports.get(&format!("{TOPICS}/t/messageTTL?applied=true"));
    engine.topic("t").open().unwrap();
    assert_eq!(ttl(), 30);
    ports.update("POST", &format!("{TOPICS}/t/messageTTL"), "5");
    engine.delete_topic("t").unwrap();
    engine.topic("t").open().unwrap();
    assert_eq!(ttl(), 30);
}

#[test]
fn dropping_a_pending_open_or_delete_cancels_no_step() {
    let engine = Engine::in_memory().open().unwrap();
    let server = both_ports().start(&engine).unwrap();
    let ports = Ports::of(&server);
    ports.update("POST", &format!("{NAMESPACE}/messageTTL"), "30");
    let own = format!("{TOPICS}/t/messageTTL");
    drop(engine.topic("t").begin());
    wait_until(|| names(&engine) == ["t"]);
    ports.update("POST", &own, "5");
    drop(engine.begin_delete_topic("t"));
    wait_until(|| names(&engine).is_empty());
    let topic = engine.topic("t").open().unwrap();
    assert_eq!(topic.policy().unwrap().message_ttl_seconds, 30);
}

#[test]
fn dead_letters_reach_a_topic_that_a_client_created() {
    let engine = Engine::in_memory().shards(2).open().unwrap();
    let server = both_ports().start(&engine).unwrap();
    Ports::of(&server).update("PUT", &format!("{TOPICS}/t-s-DLQ"), "");
    let mut letters = engine
        .topic("t-s-DLQ")
        .open()
        .unwrap()
        .subscribe("dlq")
        .open()
        .unwrap();
    let topic = engine.topic("t").open().unwrap();
    let policy = update!(Policy {
        dead_letter: Some(DeadLetter::default()),
        ..Policy::default()
    });
    topic.update_policy(|it| it.clone_from(&policy)).unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    topic.producer().open().unwrap().send("poison").unwrap();
    consumer.recv().unwrap().reject();
    assert_eq!(
        letters.recv_timeout(TIMEOUT).unwrap().unwrap().payload(),
        b"poison"
    );
    assert_eq!(names(&engine), [&full("t-s-DLQ"), "t"]);
}

#[test]
fn serving_does_not_change_what_the_library_retains() {
    let engine = Engine::in_memory().open().unwrap();
    let _server = both_ports().start(&engine).unwrap();
    let topic = engine.topic("t").open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    let mut reader = topic
        .reader(pelton::InitialPosition::Earliest)
        .open()
        .unwrap();
    // The library releases a passed message once a later send is passed. A server would keep both.
    for payload in ["released", "kept"] {
        producer.send(payload).unwrap().wait().unwrap();
        drop(reader.read().unwrap());
        // Round trips, after which the turn that trims has ended.
        (0..2).for_each(|_| drop(engine.metrics().unwrap()));
    }
    drop(reader);
    let mut consumer = topic.subscribe("s").open().unwrap();
    assert_eq!(consumer.recv_message().unwrap().payload(), b"kept");
}

#[test]
fn explain_and_the_metrics_tell_whether_the_library_uses_the_fast_path() {
    let engine = Engine::in_memory().open().unwrap();
    let server = both_ports().start(&engine).unwrap();
    let ports = Ports::of(&server);
    let topic = engine.topic("ticks").open().unwrap();
    topic
        .create_subscription("s", pelton::InitialPosition::Earliest)
        .unwrap();
    let explain = || ports.get("/pelton/explain?topic=ticks")["fastPath"].clone();
    assert_eq!(explain(), Value::Null);

    let mut producer = topic.producer().open().unwrap();
    producer.send("tick").unwrap().wait().unwrap();
    let path = &explain()[0];
    assert_eq!(path["topic"], full("ticks"));
    assert_eq!(path["sendFallback"], Value::Null);
    let subscriptions = json!([{"name": "s", "receiveFallback": "consumer"}]);
    assert_eq!(path["subscriptions"], subscriptions);
    let text = path["text"].as_str().unwrap();
    assert!(text.contains("sends are on the fast path"), "{text}");
    assert!(text.contains("has no consumer"), "{text}");

    let (_, page) = ports.http("GET", "/metrics", "");
    let has = |family: &str, end: &str| {
        (page.lines()).any(|line| line.starts_with(family) && line.ends_with(end))
    };
    assert!(has("pelton_topic_fast_path{", "fallback=\"none\"} 1"));
    let end = "subscription=\"s\",fallback=\"consumer\"} 0";
    assert!(has("pelton_subscription_fast_path{", end));
}
