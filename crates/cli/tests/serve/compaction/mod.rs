//! Key compaction, and consumers that read the compacted view.

mod durability;
pub(crate) mod fixture;

use std::io::Write as _;

use pelton::{Engine, Message};
use pelton_testkit::{Client, TIMEOUT, wait_until, wait_within};
use pelton_wire::commands::{Producer, Seek, SubType, Subscribe};
use pelton_wire::{Compression, EncryptionKey, MessageId, MessageMetadata, Values};
use serde_json::json;

use fixture::{Fixture, Writer, batch, compacted};

const NOTHING: [&str; 0] = [];

#[test]
fn the_view_has_the_last_value_of_each_key_and_then_the_newer_messages() {
    let it = Fixture::start();
    let mut writer = it.writer("t");
    writer.send("a=1 b=1 keyless a=2 c=1 b= d=1,a=3,c=2,e=1,d=2,c= f=1,f=2");
    assert_eq!(it.status("t"), "NOT_RUN");
    assert_eq!(it.view("t").len(), 14);
    it.compact("t");
    assert_eq!(it.view("t"), ["keyless", "a=3", "e=1", "d=2", "f=2"]);
    writer.send("d=3 e=");
    assert_eq!(
        it.view("t"),
        ["keyless", "a=3", "e=1", "d=2", "f=2", "d=3", "e="]
    );
    it.compact("t");
    assert_eq!(it.view("t"), ["keyless", "a=3", "f=2", "d=3"]);
}

#[test]
fn the_last_id_is_that_of_the_last_message_in_the_view() {
    let it = Fixture::start();
    for (topic, entries, view) in [
        ("tombstone", "a=1 b=1 b=", &["a=1"][..]),
        ("end-of-batch", "a=1,b=1,c=1,c=", &["a=1", "b=1"]),
        ("start-of-batch", "a=1,b=1 b=", &["a=1"]),
        ("whole-batch", "a=1 b=1,b=", &["a=1"]),
        ("all", "a=1 a=", &[]),
    ] {
        it.writer(topic).send(entries);
        it.compact(topic);
        assert_eq!(it.view(topic), view, "{topic}");
        let consumer = it.subscribe(compacted(topic, "durable")).unwrap();
        assert_eq!(consumer.read_and_close(), view, "{topic}");
    }
    it.update("PUT", "empty", "");
    it.compact("empty");
    assert_eq!(it.view("empty"), NOTHING);
}

#[test]
fn an_ordinary_subscription_keeps_its_backlog() {
    let it = Fixture::start();
    it.update("PUT", "t/subscription/s", "");
    it.writer("t").send("a=1 a=2,b=1 b=");
    it.compact("t");
    let ordinary = Subscribe {
        read_compacted: None,
        ..compacted("t", "s")
    };
    let messages = it.subscribe(ordinary).unwrap().read_and_close();
    assert_eq!(messages, ["a=1", "a=2", "b=1", "b="]);
    // These were delivered and returned, so they wait for a replay.
    let consumer = it.subscribe(compacted("t", "s")).unwrap();
    assert_eq!(it.get("t/stats")["subscriptions"]["s"]["msgBacklog"], 1);
    assert_eq!(consumer.read_and_close(), ["a=2"]);
}

#[test]
fn a_durable_subscription_resumes_in_the_view_and_seeks_within_it() {
    let it = Fixture::start();
    it.writer("t").send("a=1 b=1 c=1 b=2 d=1");
    it.compact("t");
    let mut consumer = it.subscribe(compacted("t", "s")).unwrap();
    consumer.client.flow(2, 2);
    let ids = [(); 2].map(|()| consumer.client.receive_id());
    ids.into_iter().for_each(|id| consumer.client.ack(2, id));
    let it = it.kill_and_restart();
    let consumer = it.subscribe(compacted("t", "s")).unwrap();
    assert_eq!(consumer.read_and_close(), ["b=2", "d=1"]);

    let mut consumer = it.subscribe(compacted("t", "s")).unwrap();
    consumer.client.send(Seek {
        consumer_id: 2,
        message_id: Some(MessageId::EARLIEST),
        ..Seek::default()
    });
    assert_eq!(consumer.client.response(0), Ok(()));
    consumer.client.send(Subscribe {
        consumer_id: 2,
        ..compacted("t", "s")
    });
    assert_eq!(consumer.client.response(0), Ok(()));
    assert_eq!(consumer.read_and_close(), ["a=1", "c=1", "b=2", "d=1"]);
}

#[test]
fn a_reset_without_consumers_skips_nothing() {
    let it = Fixture::start();
    it.update("PUT", "t/subscription/keeps", "");
    it.writer("t").send("a=1 a=2");
    it.compact("t");
    let consumer = it.subscribe(compacted("t", "s")).unwrap();
    assert_eq!(consumer.read_and_close(), ["a=2"]);
    it.update("POST", "t/subscription/s/resetcursor/0", "");
    let ordinary = Subscribe {
        read_compacted: None,
        ..compacted("t", "s")
    };
    let messages = it.subscribe(ordinary).unwrap().read_and_close();
    assert_eq!(messages, ["a=1", "a=2"]);
}

#[test]
fn a_tombstone_stays_until_the_attached_readers_have_it() {
    let it = Fixture::start();
    it.writer("t").send("a=1 b=1 b=2 a=");
    let mut reader = it.reader("t");
    let last = reader.last_id();
    reader.client.flow(2, 1);
    assert_eq!(reader.next_entry()[0].1, "a=1");
    it.compact("t");
    assert_eq!(reader.last_id(), last);
    assert_eq!(reader.read_through(last).last().unwrap(), "a=");
    it.compact("t");
    reader.client.close_consumer(2);
    assert_eq!(it.view("t"), ["b=2"]);
}

#[test]
fn a_tombstone_stays_until_the_durable_subscriptions_have_acked_it() {
    let it = Fixture::start();
    it.writer("t").send("a=1 a=");
    let mut consumer = it.subscribe(compacted("t", "s")).unwrap();
    consumer.client.flow(2, 2);
    let [value, tombstone] = [(); 2].map(|()| consumer.client.receive_id());
    consumer.client.ack(2, value);
    it.compact("t");
    assert_eq!(it.view("t"), ["a="], "delivered, but not acked");
    consumer.client.close_consumer(2);
    it.compact("t");
    assert_eq!(it.view("t"), ["a="], "its consumer is away");
    let it = it.kill_and_restart();
    it.compact("t");
    assert_eq!(
        it.view("t"),
        ["a="],
        "it has had no consumer since a restart"
    );
    let mut consumer = it.subscribe(compacted("t", "s")).unwrap();
    consumer.client.flow(2, 1);
    assert_eq!(consumer.client.receive_id(), tombstone);
    consumer.client.ack(2, tombstone);
    it.compact("t");
    assert_eq!(it.view("t"), NOTHING);
}

fn zlib(metadata: MessageMetadata<'_>, payload: &[u8], writer: &mut Writer) {
    let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), Default::default());
    encoder.write_all(payload).unwrap();
    let metadata = MessageMetadata {
        compression: Some(Compression::Zlib as i32),
        uncompressed_size: Some(payload.len() as u32),
        ..metadata
    };
    writer.send_entry(metadata, &encoder.finish().unwrap());
}

fn keyed(key: &str) -> MessageMetadata<'_> {
    MessageMetadata {
        partition_key: Some(key.as_bytes()),
        ..MessageMetadata::default()
    }
}

#[test]
fn compressed_batches_and_tombstones_are_understood() {
    let it = Fixture::start();
    let mut writer = it.writer("t");
    writer.send("a=1 b=1 c=1 d=1");
    let (metadata, payload) = batch("a=2,a=3,a=4");
    zlib(metadata, &payload, &mut writer);
    zlib(keyed("b"), b"", &mut writer);
    let null = MessageMetadata {
        null_value: Some(true),
        ..keyed("c")
    };
    writer.send_entry(null, b"");
    let undeclared = MessageMetadata {
        uncompressed_size: Some(0),
        ..keyed("d")
    };
    writer.send_entry(undeclared, b"2");
    it.compact("t");
    assert_eq!(it.view("t"), ["?", "d=2"]);
}

#[test]
fn an_unreadable_batch_stays_whole_and_so_do_the_tombstones_after_it() {
    let it = Fixture::start();
    let keys = [EncryptionKey::default()];
    let (plain, payload) = batch("a=1,a=2");
    let encrypted = MessageMetadata {
        encryption_keys: Values::new(&keys),
        ..plain
    };
    let corrupt = MessageMetadata {
        compression: Some(Compression::Zlib as i32),
        ..plain
    };
    for (topic, metadata, kept) in [("e", encrypted, ["a=1", "a=2"]), ("c", corrupt, ["?"; 2])] {
        let mut writer = it.writer(topic);
        writer.send("b=1 b=");
        writer.send_entry(metadata, &payload);
        writer.send("a=3 a=");
        it.compact(topic);
        assert_eq!(it.view(topic), [kept[0], kept[1], "a="]);
        it.update(
            "POST",
            &format!("{topic}/subscription/__compaction/skip/2"),
            "",
        );
        assert_eq!(it.view(topic), ["a="]);
        it.compact(topic);
        assert_eq!(it.view(topic), NOTHING);
    }
}

#[test]
fn a_chunked_message_stays_or_goes_whole_and_counts_only_when_complete() {
    let it = Fixture::start();
    let chunk = |writer: &mut Writer, key, uuid, id| {
        let metadata = MessageMetadata {
            uuid: Some(uuid),
            chunk_id: Some(id),
            num_chunks_from_msg: Some(2),
            ..keyed(key)
        };
        writer.send_entry(metadata, format!("{uuid}{id}").as_bytes());
    };
    let mut first = it.writer("t");
    let mut second = it.writer("t");
    chunk(&mut first, "a", "x", 0);
    chunk(&mut first, "a", "x", 1);
    chunk(&mut first, "a", "y", 0);
    second.send("a=1 b=1");
    it.compact("t");
    assert_eq!(it.view("t"), ["a=y0", "a=1", "b=1"]);
    chunk(&mut first, "a", "y", 1);
    chunk(&mut second, "b", "z", 0);
    first.send("c=");
    it.compact("t");
    assert_eq!(it.view("t"), ["a=y0", "b=1", "a=y1", "b=z0", "c="]);
    first.send("a=2");
    it.compact("t");
    assert_eq!(it.view("t"), ["b=1", "b=z0", "a=2"]);
}

#[test]
fn a_partitioned_topic_is_compacted_in_every_partition() {
    let it = Fixture::start();
    it.update("PUT", "p/partitions", "2");
    let partitions = ["p-partition-0", "p-partition-1"];
    partitions
        .iter()
        .for_each(|name| it.writer(name).send("a=1 a=2"));
    it.compact(partitions[0]);
    assert_eq!(it.status("p"), "NOT_RUN");
    it.compact("p");
    assert_eq!(partitions.map(|name| it.view(name)), [["a=2"]; 2]);
    assert_eq!(
        it.get("p/compaction"),
        json!({ "status": "SUCCESS", "lastError": "" })
    );
}

#[test]
fn a_threshold_keeps_acked_messages_and_compacts_them() {
    let it = Fixture::start();
    let policy = "/admin/v2/namespaces/public/default/compactionThreshold";
    assert_eq!(it.server.http("PUT", policy, "-1").0, 412);
    it.server.update("PUT", policy, "1000");
    for topic in ["never", "t"] {
        it.update("PUT", &format!("{topic}/subscription/s"), "");
    }
    it.update("POST", "never/compactionThreshold", "0");
    for topic in ["never", "small", "t"] {
        it.writer(topic).send("a=1 b=1");
    }
    it.update("POST", "t/subscription/s/skip_all", "");
    let it = it.kill_and_restart();
    for topic in ["never", "t"] {
        it.writer(topic)
            .send(&format!("a={},a=2", "x".repeat(1_000)));
    }
    // After a slow check of the thresholds, as on a busy host, the server pauses for up to a minute.
    wait_within(2 * TIMEOUT, || match it.status("t") == "SUCCESS" {
        true => Ok(()),
        false => Err("no job has succeeded"),
    });
    assert_eq!(it.view("t"), ["b=1", "a=2"]);
    assert_eq!(
        ["never", "small"].map(|name| it.status(name)),
        ["NOT_RUN"; 2]
    );
}

#[test]
fn a_view_goes_with_its_threshold_unless_it_has_had_a_job() {
    let it = Fixture::start();
    let policy = "/admin/v2/namespaces/public/default/compactionThreshold";
    it.server.update("PUT", policy, "1000000");
    let topics = ["compacted", "own", "unset", "zero"];
    for topic in topics {
        it.writer(topic).send("a=1 a=2");
    }
    it.compact("compacted");
    it.update("POST", "own/compactionThreshold", "1000000");
    let it = it.kill_and_restart();
    let views = || topics.map(|name| it.get(&format!("{name}/subscriptions")) != json!([]));
    it.update("POST", "zero/compactionThreshold", "0");
    assert_eq!(views(), [true, true, true, false]);
    it.server.update("DELETE", policy, "");
    assert_eq!(views(), [true, true, false, false]);
    assert_eq!(it.view("compacted"), ["a=2"]);
}

#[test]
fn the_view_is_no_backlog() {
    let it = Fixture::start();
    for action in ["producer_exception", "consumer_backlog_eviction"] {
        let mut writer = it.writer(action);
        writer.send("a=1 a=2");
        it.compact(action);
        let quota = json!({ "limitSize": 1, "policy": action }).to_string();
        it.update("POST", &format!("{action}/backlogQuota"), &quota);
        writer.send("b=1 c=1");
        it.update(
            "POST",
            &format!("{action}/all_subscription/expireMessages/0"),
            "",
        );
        it.server
            .post("/admin/v2/namespaces/public/default/clearBacklog", "");
        assert_eq!(it.view(action), ["a=2", "b=1", "c=1"]);
        assert_eq!(it.get(&format!("{action}/stats"))["backlogSize"], 0);
    }
    let explained = it.server.get("/pelton/explain").to_string();
    assert!(!explained.contains("__compaction"), "{explained}");
}

#[test]
fn truncation_and_deadlines_empty_the_view_without_dead_letters() {
    let it = Fixture::start();
    for topic in ["truncated", "late"] {
        it.writer(topic).send("a=1 a=2 b=1");
        it.compact(topic);
    }
    it.update("DELETE", "truncated/truncate", "");
    assert_eq!(it.view("truncated"), NOTHING);
    it.update("POST", "late/deadLetter", "{}");
    it.update("POST", "late/deadlineAction", r#""deadLetter""#);
    it.update("POST", "late/maxDeliveryLagMillis", "1");
    let view = || it.get("late/stats")["subscriptions"]["__compaction"].take();
    wait_until(|| view()["msgBacklog"] == 0);
    assert_eq!(view()["pelton"]["deadlineDropped"], 2);
    assert_eq!(view()["pelton"]["deadLettered"], 0);
}

#[test]
fn an_update_that_expires_before_a_job_still_replaces_the_old_value() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::builder(dir.path()).shards(2).open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    let earliest = pelton::InitialPosition::Earliest;
    topic.create_subscription("__compaction", earliest).unwrap();
    let mut producer = topic.producer().open().unwrap();
    let value = |key: &'static str, value: &'static str| Message::from(value).key(key.as_bytes());
    let update = value("a", "2").deadline_after(std::time::Duration::from_millis(1));
    for message in [value("a", "1"), value("b", "1"), update] {
        producer.send_message(message).unwrap().wait().unwrap();
    }
    // Its sweep shows that the deadline has passed for the view too.
    topic.create_subscription("witness", earliest).unwrap();
    drop((producer, topic, engine));
    let it = Fixture::open(dir);
    let backlog = |name| it.get("t/stats")["subscriptions"][name]["msgBacklog"].take();
    wait_until(|| backlog("witness") == 2);
    it.compact("t");
    assert_eq!(it.view("t"), ["b=1"]);
    wait_until(|| backlog("__compaction") == 1);
}

#[test]
fn the_view_does_not_expire_as_an_unused_subscription() {
    let it = Fixture::start();
    it.writer("t").send("a=1 a=2");
    it.compact("t");
    it.update("PUT", "t/subscription/unused", "");
    it.update("POST", "t/subscriptionExpirationTime", "0.001");
    wait_until(|| it.get("t/subscriptions") == json!(["__compaction"]));
    assert_eq!(it.view("t"), ["a=2"]);
}

#[test]
fn messages_of_the_library_are_compacted() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::builder(dir.path()).shards(2).open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    topic.subscribe("s").open().unwrap().close().unwrap();
    let mut producer = topic.producer().allow_mixed_keys().open().unwrap();
    let pairs = [("a", "1"), ("b", "1"), ("a", "2"), ("c", "1")];
    let batch = pairs.map(|(key, value)| Message::from(value).key(key.as_bytes()));
    producer.send_batch(batch).unwrap().wait().unwrap();
    producer
        .send_batch([Message::from("").key(b"c")])
        .unwrap()
        .wait()
        .unwrap();
    drop((producer, topic, engine));
    let it = Fixture::open(dir);
    it.compact("t");
    assert_eq!(
        it.view("t"),
        ["b=1", "a=2", "c="],
        "s may need the tombstone"
    );
    it.update("DELETE", "t/subscription/s", "");
    it.compact("t");
    assert_eq!(it.view("t"), ["b=1", "a=2"]);
}

#[test]
fn deleting_the_subscription_ends_compaction() {
    let it = Fixture::start();
    it.update("PUT", "t/subscription/s", "");
    it.writer("t").send("a=1 a=2");
    it.compact("t");
    it.update("DELETE", "t/subscription/__compaction", "");
    assert_eq!(it.status("t"), "NOT_RUN");
    assert_eq!(it.view("t"), ["a=1", "a=2"]);
    it.compact("t");
    assert_eq!(it.view("t"), ["a=2"]);
}

#[test]
fn what_would_corrupt_the_view_or_has_no_meaning_is_refused() {
    let it = Fixture::start();
    it.writer("t").send("a=1");
    it.compact("t");
    let refusal = |command| it.subscribe(command).err().unwrap();
    assert!(refusal(compacted("t", "__compaction")).contains("belongs to compaction"));
    let with = |sub_type| Subscribe {
        sub_type,
        ..compacted("t", "s")
    };
    for sub_type in [SubType::Shared, SubType::KeyShared] {
        assert!(refusal(with(sub_type)).contains("Exclusive or Failover"));
    }
    let _active = it.subscribe(with(SubType::Failover)).unwrap();
    let ordinary = Subscribe {
        read_compacted: None,
        ..with(SubType::Failover)
    };
    assert!(refusal(ordinary).contains("differ in read_compacted"));
    let (status, why) = it.http("POST", "t/subscription/__compaction/resetcursor/0", "");
    assert!(status == 412 && why.contains("deleted keys"), "{why}");
    for method in ["PUT", "GET"] {
        assert_eq!(it.http(method, "missing/compaction", "").0, 404);
        let path = "/admin/v2/non-persistent/public/default/t/compaction";
        assert_eq!(it.server.http(method, path, "").0, 405);
    }
}

#[test]
fn clients_can_neither_create_the_view_nor_change_its_status() {
    let it = Fixture::start();
    it.writer("t").send("a=1");
    it.compact("t");
    it.update("PUT", "u", "");
    let mut client = Client::connected(&it.server);
    client.send(Producer {
        topic: "u",
        initial_subscription_name: Some("__compaction"),
        ..Producer::default()
    });
    let why = client.response(0).unwrap_err();
    assert!(why.contains("belongs to compaction"), "{why}");
    for (method, path, body) in [
        (
            "POST",
            "u/deadLetter",
            r#"{"initialSubscription":"__compaction"}"#,
        ),
        ("PUT", "u/subscription/__compaction", ""),
        ("PUT", "t/subscription/__compaction/properties", "{}"),
    ] {
        let (status, why) = it.http(method, path, body);
        assert!(
            status == 412 && why.contains("belongs to compaction"),
            "{path}: {why}"
        );
    }
    assert_eq!(it.get("u/subscriptions"), json!([]));
    assert_eq!(it.status("t"), "SUCCESS");
}

#[test]
fn internal_statistics_describe_the_view_without_the_newer_messages() {
    let it = Fixture::start();
    let ledger = |it: &Fixture| it.get("t/internalStats")["compactedLedger"].take();
    let mut writer = it.writer("t");
    writer.send("a=1 b=1 a=2 a=3");
    let bytes = it.get("t/internalStats")["totalSize"].as_u64().unwrap();
    assert_eq!(ledger(&it)["ledgerId"], -1);
    it.compact("t");
    let compacted = ledger(&it);
    assert!(compacted["ledgerId"].is_u64(), "{compacted}");
    assert_eq!(compacted["entries"], 2);
    assert_eq!(compacted["size"], bytes / 2);
    writer.send("c=1");
    assert_eq!(ledger(&it), compacted);
    assert_eq!(ledger(&it.kill_and_restart()), compacted);
}
