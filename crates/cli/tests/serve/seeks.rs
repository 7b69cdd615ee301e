//! Seeks by time, the acked tail and the last message id.

use std::path::Path;

use pelton_testkit::{Client, Server, raw_send_frame, wait_until};
use pelton_wire::commands::{Command, GetLastMessageId, Seek, SubType, Subscribe};
use pelton_wire::{MessageId, MessageMetadata, NO_ID, encode_entry_before};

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
    client.send(GetLastMessageId {
        consumer_id,
        request_id: 9,
    });
    client.expect("the last message id", |command| match command {
        Command::GetLastMessageIdResponse(it) => Some(it.last_message_id.entry_id),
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
