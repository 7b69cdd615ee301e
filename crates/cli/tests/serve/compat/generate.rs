//! Writes the frozen files. README.md in this folder says how to run it.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use pelton::policy::{DispatchRate, Retention};
use pelton::producers::ProducerAccess;
use pelton::{DeadLetter, Engine, Message, Policy, SubscriptionKind, Topic};
use pelton_shard::broker::update;
use pelton_testkit::{Client, Server, TIMEOUT, send_frame_with};
use pelton_wire::commands::{Ack, Producer, SubType};
use pelton_wire::{
    KeyValue, MessageId, MessageMetadata, Schema, SchemaType, SingleMessageMetadata, Values,
    push_single,
};

use super::server_data::{SCHEMAS, settings};
use super::{NAMESPACE, TOPICS, YEAR_2200_MS, interface, large, library, open, packs, serve};
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;

#[test]
#[ignore = "a generator, run once per release"]
fn freeze_this_build() {
    pack(&output("library.tar.gz"), write_library);
    pack(&output("server.tar.gz"), write_server);
    pack(&output("mixed.tar.gz"), write_mixed);
}

#[test]
#[ignore = "a generator, run once per release"]
fn list_this_interface() {
    let mut facts = interface::observe();
    // These depend on the host or on timing.
    let volatile = [
        "$.host.",
        "latency_ns.stages.",
        "$.ratio.",
        "notes[]",
        "waitSeconds.",
        "longestTurnNs ",
        "p50Ns ",
        "p99Ns ",
        "p999Ns ",
        "$.traceEvents[].",
        "slowMessages[]",
        "$.noise",
        "[].end_to_end_ns.",
        "[].publish_receipt_ns.",
    ];
    facts.retain(|line| !volatile.iter().any(|part| line.contains(part)));
    // A line that another one extends, such as a key without its type, adds nothing.
    let implied: BTreeSet<_> = facts
        .iter()
        .filter_map(|it| Some(it.rsplit_once(' ')?.0))
        .collect();
    let lines = facts.iter().filter(|line| !implied.contains(line.as_str()));
    let lines = lines.map(|line| format!("{line}\n"));
    fs::write(output("interface.txt"), lines.collect::<String>()).unwrap();
}

#[test]
#[ignore = "a generator, run once per format"]
fn freeze_this_format() {
    pack(&output("packed.tar.gz"), write_packed);
}

#[test]
#[ignore = "a generator, run once"]
fn freeze_the_shared_catalog() {
    pack(&output("shared.tar.gz"), |data| {
        let engine = library(data).open().unwrap();
        let policy = update!(Policy {
            max_consumers_per_subscription: 7,
            ..Policy::default()
        });
        let parts = engine.topic("persistent://public/default/parts");
        parts
            .open_partitioned(2)
            .unwrap()
            .update_policy(|it| it.clone_from(&policy))
            .unwrap();
        open(&engine, "short")
            .update_policy(|it| it.clone_from(&policy))
            .unwrap();
        drop(engine);
        let server = serve(data);
        server.post(&format!("{NAMESPACE}/messageTTL"), "60");
        server.stop();
    });
}

#[test]
#[ignore = "a generator, run once"]
fn freeze_the_admin_records() {
    pack(&output("admin.tar.gz"), super::admin_data::write);
}

#[test]
#[ignore = "a generator, run once"]
fn freeze_the_compacted_topics() {
    let data = super::compacted_data::write();
    archive_to(&output("compacted.tar.gz"), data.path());
}

#[test]
#[ignore = "a generator, run once"]
fn freeze_the_producer_names() {
    pack(&output("names.tar.gz"), super::names_data::write);
}

#[test]
#[ignore = "a generator, run once"]
fn freeze_the_amendments() {
    pack(&output("amended.tar.gz"), super::amended_data::write);
}

#[test]
#[ignore = "a generator, run once"]
fn freeze_the_stage() {
    pack(&output("stage.tar.gz"), super::stage_data::write);
}

#[test]
#[ignore = "a generator, run once"]
fn freeze_the_keyed_backlog() {
    pack(&output("keyed.tar.gz"), super::keyed_data::write);
}

#[test]
#[ignore = "a generator, run once"]
fn freeze_the_mapped_tail() {
    super::mapped_data::write(|data| archive_to(&output("mapped.tar.gz"), data));
}

#[test]
#[ignore = "a generator, run once"]
fn freeze_format_6() {
    pack(&output("backlogs.tar.gz"), super::format_6::write);
}

#[test]
#[ignore = "a generator, run once"]
fn freeze_the_spools() {
    super::spooled_data::write(|data| archive_to(&output("spooled.tar.gz"), data));
}

#[test]
#[ignore = "a generator, run once"]
fn freeze_the_packed_ids() {
    let data = super::unpack_from("90d97d1c", "ids");
    super::id_data::check(data.path(), None);
    archive_to(&output("ids.tar.gz"), data.path());
}

#[test]
#[ignore = "a generator, run once"]
fn freeze_the_steering() {
    pack(&output("steering.tar.gz"), super::steering_data::write);
}

fn output(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("frozen");
    fs::create_dir_all(&folder).unwrap();
    folder.join(name)
}

fn pack(archive: &Path, write: fn(&Path)) {
    let data = tempfile::tempdir().unwrap();
    write(data.path());
    archive_to(archive, data.path());
}

fn archive_to(archive: &Path, data: &Path) {
    // Segments are mostly preallocated zeros. As holes they cost nothing to unpack.
    let script = r#"find . -type f -size +0 -exec fallocate --dig-holes {} \; &&
        tar --sparse --sort=name --numeric-owner --owner=0 --group=0 -czf "$0" ."#;
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).arg(archive).current_dir(data);
    assert!(shell.status().unwrap().success());
}

/// Opens a topic and creates its subscription `s`.
fn subscribed(engine: &Engine, name: &str) -> Topic {
    let topic = open(engine, name);
    topic.subscribe("s").open().unwrap().close().unwrap();
    topic
}

fn send<'m>(topic: &Topic, messages: impl IntoIterator<Item = impl Into<Message<'m>>>) {
    let mut producer = topic.producer().name("p").open().unwrap();
    for message in messages {
        let receipt = producer.send_message(message.into()).unwrap();
        receipt.wait().unwrap();
    }
    producer.close().unwrap();
}

/// Receives `count` entries of subscription `s` and acks those with the given payloads.
fn ack(topic: &Topic, count: usize, acked: &[&str]) {
    let mut consumer = topic.subscribe("s").open().unwrap();
    for _ in 0..count {
        let delivery = consumer.recv().unwrap();
        match acked.iter().any(|it| it.as_bytes() == delivery.payload()) {
            true => delivery.ack(),
            false => delivery.keep(),
        }
    }
    consumer.close().unwrap();
}

fn write_library(data: &Path) {
    let engine = library(data).open().unwrap();
    let holes = subscribed(&engine, "holes");
    holes.subscribe("all").open().unwrap().close().unwrap();
    send(&holes, ["0", "1", "2", "3", "4", "5", "6", "7"]);
    ack(&holes, 8, &["0", "2", "3"]);

    let batches = subscribed(&engine, "batches");
    let mut producer = batches.producer().open().unwrap();
    let batch = ["a", "b", "c", "d"].map(|it| Message::from(it).key(b"key"));
    producer.send_batch(batch).unwrap().wait().unwrap();
    let mut consumer = batches.subscribe("s").open().unwrap();
    let mut delivery = consumer.recv().unwrap();
    delivery.ack_message(0);
    delivery.ack_message(2);
    delivery.keep();
    consumer.close().unwrap();

    let delays = subscribed(&engine, "delays");
    delays.subscribe("all").open().unwrap().close().unwrap();
    let future = Message::from("future").deliver_at_ms(YEAR_2200_MS);
    let due = Message::from("due").deliver_at_ms(engine.clock().wall_ms() + 500);
    send(&delays, [future, due.deadline_ms(YEAR_2200_MS)]);

    let policies = subscribed(&engine, "policies");
    let policy = update!(Policy {
        deduplication_enabled: true,
        max_consumers_per_subscription: 1,
        retention: Retention {
            retention_time_in_minutes: -1,
            retention_size_in_mb: -1,
        },
        dead_letter: Some(DeadLetter::default()),
        ..Policy::default()
    });
    policies.update_policy(|it| it.clone_from(&policy)).unwrap();
    let numbered = [("acked", 40), ("rejected", 41)];
    send(
        &policies,
        numbered.map(|(it, n)| Message::from(it).sequence(n)),
    );
    let shared = policies.subscribe("s").kind(SubscriptionKind::Shared);
    let mut consumer = shared.open().unwrap();
    consumer.recv().unwrap().ack();
    consumer.recv().unwrap().reject();
    while engine
        .stats()
        .unwrap()
        .subscription("policies", "s")
        .unwrap()
        .backlog_messages
        > 0
    {
        std::thread::yield_now();
    }
    consumer.close().unwrap();

    let paused = subscribed(&engine, "paused");
    paused.set_paused("s", true).unwrap();
    let rate = DispatchRate {
        messages: 777,
        ..DispatchRate::default()
    };
    paused
        .set_subscription_dispatch_rate("s", Some(rate))
        .unwrap();
    for _ in 0..2 {
        let exclusive = paused.producer().access(ProducerAccess::Exclusive);
        exclusive.open().unwrap().close().unwrap();
    }

    let terminated = subscribed(&engine, "terminated");
    send(&terminated, ["last"]);
    terminated.terminate().unwrap();

    send(&subscribed(&engine, "written"), ["written"]);
    send(&subscribed(&engine, "odd name/ü:%"), ["odd"]);
    engine.topic("deleted").open().unwrap();
    engine.delete_topic("deleted").unwrap();

    engine.topic("parts").open_partitioned(3).unwrap();
    send(&subscribed(&engine, "parts-partition-1"), ["one"]);

    let moved = subscribed(&engine, "moved");
    send(&moved, ["before", "acked"]);
    ack(&moved, 2, &["acked"]);
    engine
        .move_topic("moved", 1 - moved.shard() as u32, "fixture")
        .unwrap();
    send(&moved, [&*format!("on shard {}", moved.shard())]);

    let payloads: Vec<_> = (0..20).map(large).collect();
    send(
        &subscribed(&engine, "segments"),
        payloads.iter().map(String::as_str),
    );
    engine.shutdown(TIMEOUT);

    // The second run ends without a shutdown, so that its records are recovered from the log's tail.
    let engine = library(data).open().unwrap();
    let holes = engine.topic("holes").open().unwrap();
    send(&holes, ["8"]);
    ack(&holes, 6, &["6"]);
    engine.abort();
}

/// Everything of [`write_library`] in packs, and a topic with holes whose packs another shard wrote.
fn write_packed(data: &Path) {
    write_library(data);
    let engine = library(data).log_bytes(64 << 10).open().unwrap();
    let packed = subscribed(&engine, "packed");
    let payloads: Vec<_> = (0..30).map(large).collect();
    send(&packed, payloads.iter().map(String::as_str));
    let acked = (0..30).filter(|number| number % 3 != 0);
    ack(
        &packed,
        30,
        &Vec::from_iter(acked.map(|number| &*payloads[number])),
    );
    let filler = open(&engine, "filler");
    for _ in 0..2 {
        // Appends wait for the collector, so this leaves nothing older in the log.
        send(&filler, [&*large(0); 60]);
        assert!(packs(data, filler.shard()) > 0);
        engine
            .move_topic("filler", 1 - filler.shard() as u32, "fixture")
            .unwrap();
    }
    engine
        .move_topic("packed", 1 - packed.shard() as u32, "fixture")
        .unwrap();
    ack(&packed, 10, &[&payloads[6]]);
    engine.abort();
}

/// A connection with producer 1, named `raw`, and consumer 2 of subscription `s`.
fn attach(server: &Server, topic: &str) -> Client {
    let mut client = Client::connected(server);
    client.subscribe(topic, "s", SubType::Shared, 2).unwrap();
    client.produce(topic, 1, "raw").unwrap();
    client
}

fn publish(client: &mut Client, first: u64, payloads: &[&str]) {
    for (sequence, payload) in (first..).zip(payloads) {
        client.publish(1, sequence, payload.as_bytes());
        client.receipt(sequence);
    }
}

fn publish_with(client: &mut Client, metadata: MessageMetadata<'_>, payload: &[u8]) {
    client.write(&send_frame_with(1, metadata, payload));
    client.receipt(metadata.sequence_id);
}

/// Receives `count` entries and acks those at the given indexes.
fn ack_indexes(client: &mut Client, count: u32, indexes: &[usize]) {
    client.flow(2, count);
    let ids: Vec<_> = (0..count).map(|_| client.receive_id()).collect();
    indexes.iter().for_each(|&index| client.ack(2, ids[index]));
}

fn write_server(data: &Path) {
    let plain = MessageMetadata::default();
    let server = serve(data);
    let mut client = attach(&server, "holes");
    server.update("PUT", &format!("{TOPICS}/holes/subscription/all"), "");
    publish(&mut client, 0, &["0", "1", "2", "3", "4", "5", "6", "7"]);
    ack_indexes(&mut client, 8, &[0, 2, 3]);

    client = attach(&server, "batches");
    let mut batch = Vec::new();
    for payload in [b"a", b"b", b"c", b"d"] {
        push_single(&SingleMessageMetadata::default(), payload, &mut batch);
    }
    publish_with(
        &mut client,
        MessageMetadata {
            num_messages_in_batch: Some(4),
            ..plain
        },
        &batch,
    );
    publish(&mut client, 4, &["acked"]);
    client.flow(2, 5);
    let [(ledger, entry), single] = [(); 2].map(|()| client.receive_id());
    let partial = MessageId {
        ack_set: Values::new(&[0b1010]),
        batch_size: Some(4),
        ..MessageId::new(ledger, entry)
    };
    client.send(Ack {
        consumer_id: 2,
        message_id: Values::new(&[partial]),
        ..Ack::default()
    });
    client.ack(2, single);

    client = attach(&server, "delays");
    server.update("PUT", &format!("{TOPICS}/delays/subscription/all"), "");
    for (at, payload) in [(YEAR_2200_MS as i64, "future"), (1_000, "due")] {
        publish_with(
            &mut client,
            MessageMetadata {
                deliver_at_time: Some(at),
                ..plain
            },
            payload.as_bytes(),
        );
    }

    server.update("PUT", &format!("{TOPICS}/parts/partitions"), "3");
    publish(&mut attach(&server, "parts-partition-1"), 0, &["one"]);
    server.update("PUT", &format!("{TOPICS}/unused/partitions"), "2");
    for topic in ["policies", "dedup", "retained", "deleted"] {
        server.update("PUT", &format!("{TOPICS}/{topic}"), "");
    }
    server.update("DELETE", &format!("{TOPICS}/deleted"), "");
    server.update("PUT", &format!("{TOPICS}/policies/subscription/s"), "");
    for (path, value) in settings() {
        server.post(&path, &value.to_string());
    }
    server.post(
        "/admin/v2/brokers/configuration/maxUnackedMessagesPerBroker/9000",
        "",
    );
    server.post(&format!("{NAMESPACE}/permissions/writer"), r#"["produce"]"#);
    server.post(&format!("{NAMESPACE}/permissions/reader"), r#"["consume"]"#);

    client = attach(&server, "dedup");
    for (id, payload) in [(0, "chunk 0"), (1, "chunk 1")] {
        let chunk = MessageMetadata {
            sequence_id: 40,
            uuid: Some("raw-40"),
            chunk_id: Some(id),
            num_chunks_from_msg: Some(2),
            total_chunk_msg_size: Some(14),
            ..plain
        };
        publish_with(&mut client, chunk, payload.as_bytes());
    }
    publish(&mut client, 41, &["41"]);

    client = attach(&server, "retained");
    publish(&mut client, 0, &["acked"]);
    ack_indexes(&mut client, 1, &[0]);

    for (id, definition) in (10..).zip(SCHEMAS) {
        let schema = Schema {
            name: "typed",
            schema_data: definition.as_bytes(),
            schema_type: SchemaType::Json,
            properties: Values::new(&[KeyValue {
                key: b"team",
                value: b"billing",
            }]),
        };
        client.send(Producer {
            topic: "typed",
            producer_id: id,
            request_id: id,
            schema: Some(schema),
            ..Producer::default()
        });
        client.response(id).unwrap();
    }

    client = attach(&server, "terminated");
    publish(&mut client, 0, &["last"]);
    server.expect(200, "POST", &format!("{TOPICS}/terminated/terminate"), "");

    client = attach(&server, "moved");
    publish(&mut client, 0, &["before", "acked"]);
    ack_indexes(&mut client, 2, &[1]);
    drop(client);
    server.update("PUT", &format!("{TOPICS}/moved/unload"), "");
    server.stop();

    // The second run is killed, so that its records are recovered from the log's tail.
    let server = serve(data);
    let shard = u8::from(server.owner_of("moved") != server.address);
    publish(
        &mut attach(&server, "moved"),
        2,
        &[&format!("on shard {shard}")],
    );
    client = attach(&server, "holes");
    publish(&mut client, 8, &["8"]);
    ack_indexes(&mut client, 6, &[3]);
}

fn write_mixed(data: &Path) {
    let server = serve(data);
    publish(&mut attach(&server, "by-server"), 0, &["s0", "s1"]);
    publish(&mut attach(&server, "by-both"), 0, &["server"]);
    server.stop();
    let engine = library(data).open().unwrap();
    send(&subscribed(&engine, "by-library"), ["l0", "l1"]);
    send(
        &subscribed(&engine, "persistent://public/default/by-library"),
        ["l2"],
    );
    send(
        &subscribed(&engine, "persistent://public/default/by-both"),
        ["library"],
    );
    engine.shutdown(TIMEOUT);
}
