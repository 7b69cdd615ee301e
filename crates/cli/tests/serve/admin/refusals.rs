//! A refused producer or consumer leaves no topic, subscription or schema behind.

use pelton_testkit::{Client, wait_until};
use pelton_wire::commands::{
    AccessMode, CloseProducer, Command, IntRange, KeySharedMeta, KeySharedMode, Producer, SubType,
    Subscribe,
};
use pelton_wire::{Schema, SchemaType, Values};
use serde_json::json;

use super::fixture::{Fixture, NAMESPACE};
use super::limits::{NO_CREATION, refused};

fn schema(schema_type: SchemaType) -> Option<Schema<'static>> {
    Some(Schema {
        schema_type,
        ..Schema::default()
    })
}

/// A producer that would add a schema and a subscription to its topic.
fn producer(topic: &str) -> Producer<'_> {
    Producer {
        topic,
        schema: schema(SchemaType::String),
        initial_subscription_name: Some("initial"),
        ..Producer::default()
    }
}

/// A Failover consumer that would add a schema to its topic.
fn consumer<'a>(topic: &'a str, subscription: &'a str) -> Subscribe<'a> {
    Subscribe {
        topic,
        subscription,
        sub_type: SubType::Failover,
        schema: schema(SchemaType::String),
        ..Subscribe::default()
    }
}

fn open<'a>(it: &Fixture, command: impl Into<Command<'a>>) -> Result<Client, String> {
    let mut client = it.client();
    client.send(command);
    client.response(0).map(|()| client)
}

fn schema_route(topic: &str) -> String {
    format!("/admin/v2/schemas/public/default/{topic}/schema")
}

#[track_caller]
fn assert_untouched(it: &Fixture, topic: &str) {
    it.expect(404, &format!("GET {}", schema_route(topic)));
    assert_eq!(it.get(&format!("{topic}/subscriptions")), json!(["s"]));
}

#[test]
fn a_refused_producer_adds_no_schema_and_no_subscription() {
    let it = Fixture::start();
    let first = |topic| {
        it.subscribe(topic);
        let mut client = it.client();
        client.produce(topic, 1, "first").unwrap();
        client
    };
    let _limited = first("limited");
    it.run("POST limited/maxProducersPerTopic 1");
    refused(
        open(&it, producer("limited")),
        "ProducerBusy",
        "max producers",
    );

    let _used = first("used");
    let with_access = |mode| Producer {
        producer_access_mode: Some(mode),
        ..producer("used")
    };
    refused(
        open(&it, with_access(AccessMode::Exclusive)),
        "ProducerFenced",
        "",
    );
    let mut waiting = open(&it, with_access(AccessMode::WaitForExclusive)).unwrap();
    waiting.send(CloseProducer {
        request_id: 1,
        ..CloseProducer::default()
    });
    refused(waiting.response(0), "NotAllowed", "closed while it waited");

    it.subscribe("ended");
    it.expect(200, "POST ended/terminate");
    refused(open(&it, producer("ended")), "TopicTerminated", "");

    for topic in ["limited", "used", "ended"] {
        assert_untouched(&it, topic);
    }
}

#[test]
fn a_producer_that_is_refused_its_subscription_or_schema_fences_no_other() {
    let it = Fixture::start();
    it.subscribe("t");
    let mut first = it.client();
    first.produce("t", 1, "first").unwrap();
    let fencing = Producer {
        producer_access_mode: Some(AccessMode::ExclusiveWithFencing),
        ..producer("t")
    };
    for (route, value, code) in [
        ("maxSubscriptionsPerTopic", "1", "NotAllowed"),
        ("autoSubscriptionCreation", NO_CREATION, "NotAllowed"),
        ("isAllowAutoUpdateSchema", "false", "IncompatibleSchema"),
    ] {
        it.run(&format!("POST {NAMESPACE}/{route} {value}"));
        refused(open(&it, fencing), code, route);
        it.run(&format!("DELETE {NAMESPACE}/{route}"));
        assert_untouched(&it, "t");
    }
    first.publish(1, 0, b"still open");
    first.receipt(0);
}

#[test]
fn a_refused_consumer_adds_no_schema() {
    let it = Fixture::start();
    let _first = it.consumer("t");
    refused(open(&it, consumer("t", "s")), "ConsumerBusy", "");
    for (route, code) in [
        ("maxSubscriptionsPerTopic", "NotAllowed"),
        ("maxConsumersPerTopic", "ConsumerBusy"),
    ] {
        it.run(&format!("POST t/{route} 1"));
        refused(open(&it, consumer("t", "new")), code, "");
        it.run(&format!("DELETE t/{route}"));
    }
    assert_untouched(&it, "t");
    open(&it, consumer("t", "new")).unwrap();
    assert_eq!(it.get(&schema_route("t"))["type"], "STRING");
}

#[test]
fn a_refused_request_creates_no_topic() {
    let it = Fixture::start();
    let ranges = [(0, 9), (9, 20)].map(|(start, end)| IntRange { start, end });
    let overlapping = Subscribe {
        sub_type: SubType::KeyShared,
        key_shared_meta: Some(KeySharedMeta {
            key_shared_mode: KeySharedMode::Sticky,
            hash_ranges: Values::new(&ranges),
            ..KeySharedMeta::default()
        }),
        ..consumer("t", "s")
    };
    refused(open(&it, overlapping), "ConsumerAssign", "overlap");

    it.run(&format!("POST {NAMESPACE}/maxSubscriptionsPerTopic 5"));
    let reserved = "pelton-admin-reader-7";
    refused(open(&it, consumer("t", reserved)), "NotAllowed", "reserved");
    let error = it.expect(412, &format!("PUT t/subscription/{reserved}"));
    assert!(error.to_string().contains("reserved"), "{error}");

    it.run(&format!(
        "POST {NAMESPACE}/autoSubscriptionCreation {NO_CREATION}"
    ));
    // With a limit on topics, the catalog creates the topic in place of the connection.
    for limit in [0, 5] {
        it.run(&format!("POST {NAMESPACE}/maxTopicsPerNamespace {limit}"));
        let cause = "autoSubscriptionCreation";
        refused(
            it.client().subscribe("t", "s", SubType::Shared, 1),
            "SubscriptionNotFound",
            cause,
        );
        refused(open(&it, consumer("t", "s")), "SubscriptionNotFound", cause);
        refused(open(&it, producer("t")), "NotAllowed", cause);
    }
    assert_eq!(it.topic_count(), 0);
    it.expect(404, &format!("GET {}", schema_route("t")));
}

#[test]
fn simultaneous_clients_with_one_schema_all_attach_to_a_new_topic() {
    let it = Fixture::start();
    let (mut producers, mut consumers) = (it.client(), it.client());
    for id in 0..40 {
        let topic = &format!("t{id}");
        producers.send(Producer {
            producer_id: id,
            request_id: id,
            ..producer(topic)
        });
        // The consumer then arrives around the time at which the producer attaches.
        wait_until(|| it.topic_count() as u64 > id);
        consumers.send(Subscribe {
            consumer_id: id,
            request_id: id,
            ..consumer(topic, "s")
        });
        producers.response(id).and(consumers.response(id)).unwrap();
        assert_eq!(it.get(&schema_route(topic))["version"], 0);
    }
}

#[test]
fn of_simultaneous_producers_with_conflicting_schemas_only_one_attaches() {
    let it = Fixture::start();
    let types = [
        SchemaType::String,
        SchemaType::Int32,
        SchemaType::Int64,
        SchemaType::Double,
    ];
    let mut clients = types.map(|_| it.client());
    for (client, schema_type) in clients.iter_mut().zip(types) {
        client.send(Producer {
            schema: schema(schema_type),
            ..producer("t")
        });
    }
    let admitted = clients.iter_mut().flat_map(|client| client.response(0));
    assert_eq!(admitted.count(), 1);
    assert_eq!(it.get("t/stats")["publishers"].as_array().unwrap().len(), 1);
}

#[test]
fn a_producer_whose_schema_is_overtaken_while_it_waits_adds_no_subscription() {
    let it = Fixture::start();
    it.subscribe("t");
    let mut holder = it.client();
    holder.produce("t", 1, "holder").unwrap();
    let waiter = Producer {
        producer_access_mode: Some(AccessMode::WaitForExclusive),
        ..producer("t")
    };
    let mut waiting = open(&it, waiter).unwrap();
    let upload = r#"{"type":"INT32","schema":"","properties":{}}"#;
    it.expect(200, &format!("POST {} {upload}", schema_route("t")));
    drop(holder);
    refused(waiting.response(0), "IncompatibleSchema", "");
    assert_eq!(it.get("t/subscriptions"), json!(["s"]));
    assert_eq!(it.get(&schema_route("t"))["type"], "INT32");
}

#[test]
fn a_producer_that_loses_the_race_for_the_schema_fences_no_other() {
    let it = Fixture::start();
    let mut clients = [it.client(), it.client()];
    for id in 0..20 {
        let topic = &format!("t{id}");
        let entrants = [(SchemaType::String, "a"), (SchemaType::Int32, "b")];
        for (client, (schema_type, name)) in clients.iter_mut().zip(entrants) {
            client.send(Producer {
                producer_id: id,
                request_id: id,
                producer_access_mode: Some(AccessMode::ExclusiveWithFencing),
                schema: schema(schema_type),
                initial_subscription_name: Some(name),
                ..producer(topic)
            });
        }
        let results = clients.each_mut().map(|client| client.response(id));
        let winner = usize::from(results[0].is_err());
        refused(results[1 - winner].clone(), "IncompatibleSchema", "");
        let subscriptions = it.get(&format!("{topic}/subscriptions"));
        assert_eq!(subscriptions, json!([entrants[winner].1]));
        clients[winner].publish(id, 0, b"not fenced");
        clients[winner].receipt(0);
    }
}

#[test]
fn of_simultaneous_consumers_with_conflicting_schemas_only_one_attaches() {
    let it = Fixture::start();
    it.run(&format!(
        r#"PUT {NAMESPACE}/schemaCompatibilityStrategy "FULL""#
    ));
    for n in 0..20 {
        let topic = &format!("t{n}");
        let entrants = [(SchemaType::String, "a"), (SchemaType::Int32, "b")];
        let mut clients = [it.client(), it.client()];
        for (client, (schema_type, name)) in clients.iter_mut().zip(entrants) {
            client.send(Subscribe {
                consumer_id: n,
                request_id: n,
                schema: schema(schema_type),
                ..consumer(topic, name)
            });
        }
        let results = clients.each_mut().map(|client| client.response(n));
        let winner = usize::from(results[0].is_err());
        refused(results[1 - winner].clone(), "IncompatibleSchema", "");
        let subscriptions = it.get(&format!("{topic}/subscriptions"));
        assert_eq!(subscriptions, json!([entrants[winner].1]));
    }
}
