//! Seeks by time, the acked tail and the last message id.

use std::ops::Range;
use std::path::Path;

use pelton_testkit::{Client, Server, raw_send_frame, send_frame, wait_until};
use pelton_wire::commands::{Ack, AckType, Command, GetLastMessageId, Seek, SubType, Subscribe};
use pelton_wire::{MessageId, MessageMetadata, NO_ID, Values, encode_entry_before};

use crate::failure_reports::metric;

const TOPIC: &str = "/admin/v2/persistent/public/default/t";
const CONSUMER: u64 = 2;
const READER: u64 = 3;
/// In the year 2096.
const FUTURE_MS: u64 = 4_000_000_000_000;

fn start(dir: &Path, flags: &[&str]) -> Server {
    let durable = ["--durability", "synced", "--data", dir.to_str().unwrap()];
    Server::start(&[&durable, flags].concat())
}

/// The payload of each message is its index.
fn publish_at(client: &mut Client, times_ms: &[u64]) {
    for (index, &publish_time) in (0u8..).zip(times_ms) {
        let sequence_id = index.into();
        let metadata = MessageMetadata {
            producer_name: "p",
            sequence_id,
            publish_time,
            ..MessageMetadata::default()
        };
        let mut content = Vec::new();
        encode_entry_before(&metadata, &[index], &mut content);
        content.push(index);
        client.write(&raw_send_frame(1, sequence_id, &content));
        client.receipt(sequence_id);
    }
}

/// Each payload is a number, padded to `bytes`.
fn publish_numbers(client: &mut Client, producer: u64, numbers: Range<u64>, bytes: usize) {
    for run in Vec::from_iter(numbers).chunks(1_000) {
        let frame = |&n: &u64| {
            let mut payload = n.to_be_bytes().to_vec();
            payload.resize(bytes, 0);
            send_frame(producer, n, &payload)
        };
        client.write(&Vec::from_iter(run.iter().map(frame)).concat());
        run.iter().for_each(|&n| client.receipt(n));
    }
}

fn seek(client: &mut Client, message_id: Option<MessageId<'_>>, message_publish_time: Option<u64>) {
    client.send(Seek {
        consumer_id: CONSUMER,
        request_id: 9,
        message_id,
        message_publish_time,
    });
    assert_eq!(client.response(9), Ok(()));
    assert_eq!(
        client.subscribe("t", "s", SubType::Exclusive, CONSUMER),
        Ok(())
    );
}

fn open_reader(client: &mut Client, rollback_s: Option<u64>) {
    client.send(Subscribe {
        topic: "t",
        subscription: "reader",
        consumer_id: READER,
        request_id: READER,
        durable: Some(false),
        start_message_id: Some(MessageId::EARLIEST),
        start_message_rollback_duration_sec: rollback_s,
        ..Subscribe::default()
    });
    assert_eq!(client.response(READER), Ok(()));
}

fn last_entry_id(client: &mut Client, consumer_id: u64) -> u64 {
    last_id(client, consumer_id).0
}

/// Returns the entry id and the batch index.
fn last_id(client: &mut Client, consumer_id: u64) -> (u64, Option<i32>) {
    client.send(GetLastMessageId {
        consumer_id,
        request_id: 9,
    });
    client.expect("the last message id", |command| match command {
        Command::GetLastMessageIdResponse(it) => {
            Some((it.last_message_id.entry_id, it.last_message_id.batch_index))
        }
        _ => None,
    })
}

/// Computes `has_message_available` as clients do for a new reader at earliest.
fn has_message_available(client: &mut Client) -> bool {
    open_reader(client, None);
    let last = last_entry_id(client, READER);
    client.close_consumer(READER);
    last != NO_ID
}

fn consume(client: &mut Client, count: u32) -> Vec<(u64, u64)> {
    client.flow(CONSUMER, count);
    let ids: Vec<_> = (0..count).map(|_| client.receive_id()).collect();
    for &id in &ids {
        client.ack(CONSUMER, id);
    }
    ids
}

#[test]
fn seeks_use_publish_time_across_restarts_and_moves() {
    let check = |server: &Server| {
        let mut client = server.backlog(SubType::Exclusive, 0);
        for (ms, first) in [
            (300, 1),
            (0, 0),
            (200, 1),
            (301, 3),
            (401, 4),
            (FUTURE_MS, 4),
        ] {
            seek(&mut client, None, Some(ms));
            client.flow(CONSUMER, 1);
            assert_eq!(client.receive(), [first], "seek to {ms}");
        }
        open_reader(&mut client, Some(3_600));
        client.flow(READER, 1);
        assert_eq!(client.receive(), [4]);
        for (ms, backlog) in [(FUTURE_MS + 1, 0), (400, 3)] {
            server.post(&format!("{TOPIC}/subscription/s/resetcursor/{ms}"), "");
            assert_eq!(server.stat("msgBacklog"), backlog);
        }
    };
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--shards", "2", "--balance=false"];
    let server = start(dir.path(), &flags);
    // These producer times are decades old, and must not expire anything.
    let mut client = server.backlog(SubType::Exclusive, 0);
    server.post(&format!("{TOPIC}/messageTTL?messageTTL=3600"), "");
    publish_at(&mut client, &[100, 300, 200, 400, FUTURE_MS, 50]);
    drop(client);
    check(&server);
    drop(server);
    let server = start(dir.path(), &flags);
    check(&server);
    let owner = server.owner_of("t");
    server.update("PUT", &format!("{TOPIC}/unload"), "");
    assert_ne!(server.owner_of("t"), owner);
    check(&server);
}

#[test]
fn negative_times_and_ids_precede_every_message() {
    let negative = |value: i64| value.cast_unsigned();
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path(), &[]);
    let mut client = server.backlog(SubType::Exclusive, 0);
    publish_at(&mut client, &[negative(-5), 100, 200]);
    let (ledger, _) = consume(&mut client, 3)[0];
    for (id, ms, first) in [
        (None, Some(negative(-60)), 0),
        (None, Some(150), 2),
        (None, Some(negative(i64::MIN)), 0),
        (Some(MessageId::new(negative(-2), 0)), None, 0),
        (Some(MessageId::new(ledger, negative(-2))), None, 0),
    ] {
        seek(&mut client, id, ms);
        client.flow(CONSUMER, 1);
        assert_eq!(client.receive(), [first], "seek to {id:?} or {ms:?}");
    }
    for id in [
        MessageId::EARLIEST,
        MessageId::new(negative(-1), 0),
        MessageId::new(ledger, NO_ID),
    ] {
        client.send(Ack {
            consumer_id: CONSUMER,
            ack_type: AckType::Cumulative,
            message_id: Values::new(&[id]),
            ..Ack::default()
        });
        // A close takes effect after the consumer's acks.
        client.close_consumer(CONSUMER);
        assert_eq!(server.stat("msgBacklog"), 3, "ack of {id:?}");
        assert_eq!(
            client.subscribe("t", "s", SubType::Exclusive, CONSUMER),
            Ok(())
        );
    }
    for (ms, backlog) in [(150, 1), (-60, 3)] {
        server.post(&format!("{TOPIC}/subscription/s/resetcursor/{ms}"), "");
        assert_eq!(server.stat("msgBacklog"), backlog);
    }
    // A negative rollback is ignored, so the reader starts at its id.
    client.send(Subscribe {
        topic: "t",
        subscription: "reader",
        consumer_id: READER,
        request_id: READER,
        durable: Some(false),
        start_message_id: Some(MessageId::new(ledger, 2)),
        start_message_rollback_duration_sec: Some(negative(-60)),
        ..Subscribe::default()
    });
    assert_eq!(client.response(READER), Ok(()));
    client.flow(READER, 1);
    assert_eq!(client.receive(), [2]);
}

#[test]
fn a_seek_reaches_recently_acked_messages() {
    for (flags, kept) in [
        (&[][..], 10),
        (&["--acked-tail-entries=3"], 5),
        (&["--acked-tail-entries=0"], 2),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let server = start(dir.path(), flags);
        let mut client = server.backlog(SubType::Exclusive, 10);
        let (ledger, first) = consume(&mut client, 1)[0];
        seek(&mut client, Some(MessageId::new(ledger, first + 8)), None);
        assert_eq!(server.stat("msgBacklog"), 2);
        seek(&mut client, Some(MessageId::EARLIEST), None);
        assert_eq!(server.stat("msgBacklog"), kept);
        consume(&mut client, kept);
        assert_eq!(server.get(&format!("{TOPIC}/stats"))["backlogSize"], 0);
    }
}

#[test]
fn a_seek_reaches_50_000_acked_entries_by_default() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path(), &["--shards=1"]);
    let mut client = server.backlog(SubType::Exclusive, 0);
    publish_numbers(&mut client, 1, 1_000..52_000, 8);
    seek(&mut client, Some(MessageId::LATEST), None);
    seek(&mut client, Some(MessageId::EARLIEST), None);
    assert_eq!(server.stat("msgBacklog"), 50_000);
    client.flow(CONSUMER, 50_000);
    for n in 2_000..52_000_u64 {
        assert_eq!(client.receive(), n.to_be_bytes());
    }
}

#[test]
fn a_topic_keeps_no_memory_for_an_acked_tail_that_is_gone() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(
        dir.path(),
        &[
            "--shards=1",
            "--segment-bytes=1MiB",
            "--max-message-bytes=64KiB",
        ],
    );
    let mut client = Client::connected(&server);
    for id in 0..20 {
        server.update("PUT", &format!("{TOPIC}{id}/subscription/s"), "");
        client.produce(&format!("t{id}"), id, "p").unwrap();
        publish_numbers(&mut client, id, 0..5_000, 200);
        server.post(&format!("{TOPIC}{id}/subscription/s/skip_all"), "");
    }
    let used = |it| {
        metric(
            &server,
            &format!(r#"pelton_memory_bytes{{shard="0",use="{it}"}}"#),
        )
    };
    // The indexes of all tails took 2.4 MB.
    let bytes = used("topics") + used("index");
    assert!(bytes < 1_500_000, "{bytes}");
}

#[test]
fn the_seek_of_a_client_skips_removed_entries() {
    let dir = tempfile::tempdir().unwrap();
    let start = || start(dir.path(), &["--shards=1", "--acked-tail-entries=2"]);
    let server = start();
    let mut client = server.backlog(SubType::Exclusive, 0);
    publish_at(&mut client, &[10, 20, 30, 40]);
    seek(&mut client, Some(MessageId::EARLIEST), None);
    seek(&mut client, None, Some(5));
    let ids = consume(&mut client, 4);
    let id = |at: usize| Some(MessageId::new(ids[at].0, ids[at].1));
    let check = |server: &Server, client: &mut Client| {
        for (id, ms, backlog) in [
            (None, Some(FUTURE_MS), 0),
            (None, Some(35), 1),
            (id(2), None, 2),
            (id(1), None, 2),
            (None, Some(15), 2),
            (Some(MessageId::EARLIEST), None, 2),
            (Some(MessageId::LATEST), None, 0),
        ] {
            seek(client, id, ms);
            assert_eq!(server.stat("msgBacklog"), backlog);
        }
    };
    check(&server, &mut client);
    drop(client);
    server.stop();
    let server = start();
    check(&server, &mut server.backlog(SubType::Exclusive, 0));
}

#[test]
fn no_message_is_available_once_all_are_acked() {
    for flags in [
        &[][..],
        &["--durability=memory"],
        &["--acked-tail-entries=0"],
    ] {
        let dir = tempfile::tempdir().unwrap();
        let server = start(dir.path(), flags);
        let mut client = server.backlog(SubType::Exclusive, 0);
        assert!(!has_message_available(&mut client), "empty");
        publish_at(&mut client, &[1, 2, 3]);
        assert!(has_message_available(&mut client));
        open_reader(&mut client, None);
        client.flow(READER, 3);
        assert_eq!([(); 3].map(|()| client.receive()[0]), [0, 1, 2]);
        consume(&mut client, 3);
        assert_eq!(
            last_entry_id(&mut client, READER),
            2,
            "still in the client's queue"
        );
        assert_eq!(last_entry_id(&mut client, CONSUMER), 2);
        client.close_consumer(READER);
        assert!(!has_message_available(&mut client), "acked, {flags:?}");
        drop(server);
        let server = start(dir.path(), flags);
        assert!(
            !has_message_available(&mut Client::connected(&server)),
            "restarted, {flags:?}"
        );
    }
}

#[test]
fn no_message_is_available_once_all_are_expired_or_evicted() {
    let retention = r#"{"retentionTimeInMinutes":-1,"retentionSizeInMB":-1}"#;
    let quota = r#"{"limitSize":-1,"limitTime":1,"policy":"consumer_backlog_eviction"}"#;
    let ttl = ("messageTTL?messageTTL=1", "");
    for policies in [
        &[ttl][..],
        &[("retention", retention), ttl],
        &[("backlogQuota?backlogQuotaType=message_age", quota)],
    ] {
        let dir = tempfile::tempdir().unwrap();
        let server = start(dir.path(), &[]);
        let mut client = server.backlog(SubType::Exclusive, 3);
        for (path, body) in policies {
            server.post(&format!("{TOPIC}/{path}"), body);
        }
        wait_until(|| server.stat("msgBacklog") == 0);
        assert!(!has_message_available(&mut client), "{policies:?}");
    }
}

#[test]
fn the_last_id_equals_the_start_id_of_a_reader_at_a_batch_of_one() {
    let server = Server::start(&[]);
    let mut client = Client::connected(&server);
    assert_eq!(
        client.subscribe("t", "s", SubType::Exclusive, CONSUMER),
        Ok(())
    );
    assert_eq!(client.produce("t", 1, "p"), Ok(()));
    publish_at(&mut client, &[1]);
    client.flow(CONSUMER, 1);
    let (ledger, entry) = client.receive_id();
    for (batch_index, expected) in [(Some(0), Some(0)), (Some(-1), None), (None, None)] {
        client.send(Subscribe {
            topic: "t",
            subscription: "reader",
            consumer_id: READER,
            request_id: READER,
            durable: Some(false),
            start_message_id: Some(MessageId {
                batch_index,
                ..MessageId::new(ledger, entry)
            }),
            ..Subscribe::default()
        });
        assert_eq!(client.response(READER), Ok(()));
        assert_eq!(last_id(&mut client, READER), (entry, expected));
        client.close_consumer(READER);
    }
}
