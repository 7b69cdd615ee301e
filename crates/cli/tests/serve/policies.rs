//! The effect of policies on clients.

use pelton_testkit::{Client, Server, send_frame, send_frame_with, wait_until};
use pelton_wire::commands::{Command, RedeliverUnacknowledgedMessages, SubType};
use pelton_wire::{Entry, KeyValue, MessageId, MessageMetadata, Values};
use serde_json::{Value, json};

fn set(server: &Server, name: &str, value: &str) {
    server.post(
        &format!("/admin/v2/namespaces/public/default/{name}"),
        value,
    );
}

fn nack_next(client: &mut Client) {
    let (ledger, entry) = client.receive_id();
    client.send(RedeliverUnacknowledgedMessages {
        consumer_id: 2,
        message_ids: Values::new(&[MessageId::new(ledger, entry)]),
        consumer_epoch: None,
    });
}

#[track_caller]
fn wait_for_reason(server: &Server, kind: &str) {
    wait_until(|| server.get("/pelton/explain").to_string().contains(kind));
}

#[test]
fn the_consumer_limit_is_enforced() {
    let server = Server::start(&[]);
    let mut client = server.backlog(SubType::Shared, 0);
    set(&server, "maxConsumersPerSubscription", "1");
    let refused = client.subscribe("t", "s", SubType::Shared, 3);
    assert!(refused.is_err_and(|why| why.contains("ConsumerBusy")));
    server.post(
        "/admin/v2/persistent/public/default/t/maxConsumersPerSubscription",
        "2",
    );
    assert_eq!(client.subscribe("t", "s", SubType::Shared, 3), Ok(()));
}

#[test]
fn the_server_unacked_limit_survives_a_restart_and_lifts_immediately() {
    let path = "/admin/v2/brokers/configuration/maxUnackedMessagesPerBroker";
    let dir = tempfile::tempdir().expect("a directory");
    let flags = ["--shards=2", "--data", dir.path().to_str().expect("text")];
    Server::start(&flags).post(&format!("{path}/2"), "");
    let server = Server::start(&flags);
    assert_eq!(server.http("POST", &format!("{path}/-1"), "").0, 412);
    let values = server.get("/admin/v2/brokers/configuration/values");
    assert_eq!(values["maxUnackedMessagesPerBroker"], "2");
    let mut client = server.backlog(SubType::Shared, 3);
    client.flow(2, 2);
    assert_eq!([client.receive(), client.receive()], [[0], [1]]);
    wait_for_reason(&server, "unacked_cap");
    for (number, method, end) in [(2, "DELETE", ""), (3, "POST", "/100")] {
        client.flow(2, 1);
        client.publish(1, number + 1, b"more");
        client.receipt(number + 1);
        assert_eq!(server.stat("unackedMessages"), number);
        server.update(method, &format!("{path}{end}"), "");
        assert_eq!(client.receive_id().1, number);
        server.post(&format!("{path}/2"), "");
    }
}

#[test]
fn a_nack_waits_for_the_backoff() {
    let server = Server::start(&[]);
    let mut client = server.backlog(SubType::Shared, 1);
    set(
        &server,
        "redeliveryBackoff",
        r#"{"initialMillis":3600000,"maxMillis":3600000}"#,
    );
    client.flow(2, 9);
    nack_next(&mut client);
    wait_for_reason(&server, "redelivery_delay");
}

#[test]
fn dead_letters_reach_a_client_with_their_reasons() {
    let server = Server::start(&[]);
    let mut client = server.backlog(SubType::Shared, 1);
    set(
        &server,
        "deadLetter",
        r#"{"maxRedeliverCount":1,"topic":"dead"}"#,
    );
    set(&server, "deadlineAction", r#""deadLetter""#);
    let mut reader = Client::connected(&server);
    assert_eq!(reader.subscribe("dead", "dlq", SubType::Shared, 1), Ok(()));
    reader.flow(1, 9);
    let mut expect = |payload: &[u8], properties: [(&str, &str); 2]| {
        reader.expect_entry("a dead letter", |command, content| {
            matches!(command, Command::Message(_)).then_some(())?;
            let entry = Entry::decode(content).expect("a valid checksum");
            assert_eq!(entry.payload, payload);
            for (key, value) in properties {
                let mut all = entry.metadata.properties.into_iter();
                let found = all.find(|it| it.key == key.as_bytes());
                assert_eq!(found.map(|it| it.value), Some(value.as_bytes()), "{key}");
            }
            Some(())
        });
    };
    client.flow(2, 9);
    nack_next(&mut client);
    nack_next(&mut client);
    expect(
        &[0],
        [
            ("PELTON_REASON", "max_redeliveries"),
            ("REAL_SUBSCRIPTION", "s"),
        ],
    );
    let long_ago = [KeyValue {
        key: b"PELTON_DEADLINE_MS",
        value: b"5",
    }];
    let late = MessageMetadata {
        properties: Values::new(&long_ago),
        ..MessageMetadata::default()
    };
    client.write(&send_frame_with(1, late, b"late"));
    expect(
        b"late",
        [("PELTON_REASON", "deadline"), ("PELTON_DEADLINE_MS", "5")],
    );
}

#[test]
fn the_backlog_quota_closes_and_refuses_producers_until_there_is_room() {
    for (policy, code) in [
        ("producer_request_hold", "QuotaExceededError"),
        ("producer_exception", "QuotaExceededException"),
    ] {
        let server = Server::start(&["--durability", "synced"]);
        let mut client = server.backlog(SubType::Shared, 0);
        set(
            &server,
            "backlogQuota",
            &format!(r#"{{"limitSize":1,"policy":"{policy}"}}"#),
        );
        let frames: Vec<_> = (0..400).map(|number| send_frame(1, number, b"x")).collect();
        client.write(&frames.concat());
        client.receipt(0);
        client.expect("the close", |command| match command {
            Command::CloseProducer(_) => Some(()),
            Command::Ping(_) => None,
            other => panic!("{other:?}"),
        });
        let refused = client.produce("t", 1, "p").expect_err("no room");
        assert!(refused.contains(code), "{refused}");
        client.flow(2, 1);
        let id = client.receive_id();
        client.ack(2, id);
        assert_eq!(client.produce("t", 1, "p"), Ok(()));
        client.publish(1, 1, b"again");
        client.flow(2, 1);
        assert_eq!(client.receive(), b"again");
    }
}

#[test]
fn a_dead_letter_topic_neither_feeds_itself_nor_has_partitions() {
    let server = Server::start(&[]);
    let namespace = "/admin/v2/namespaces/public/default";
    let topics = "/admin/v2/persistent/public/default";
    server.update("PUT", &format!("{topics}/parts/partitions"), "2");
    let path = format!("{namespace}/deadLetter");
    assert_eq!(server.http("POST", &path, r#"{"topic":"parts"}"#).0, 412);
    server.post(&path, r#"{"topic":"dead"}"#);
    server.post(&format!("{namespace}/maxDeliveryLagMillis"), "5");
    for (topic, lag_ms) in [("dead", 0), ("other", 5)] {
        server.update("PUT", &format!("{topics}/{topic}"), "");
        let applied = server.get(&format!("{topics}/{topic}/policies?applied=true"));
        assert_eq!(applied["maxDeliveryLagMillis"], lag_ms, "{applied}");
        assert_eq!(applied["deadLetter"].is_null(), lag_ms == 0);
    }
}

/// Returns the defaults in the manual's policy tables, in the form of `policies?applied=true`.
fn documented_defaults() -> Value {
    let page = include_str!("../../../../docs/reference/POLICIES.md");
    let tables = page.split("| Policy | Default | Meaning |\n").skip(1);
    let rows = tables.flat_map(|table| table.lines().skip(1).take_while(|row| !row.is_empty()));
    let mut defaults = json!({});
    for row in rows {
        let [_, name, default, meaning, _] = row.split('|').collect::<Vec<_>>()[..] else {
            panic!("expected three cells: {row}");
        };
        assert!(!meaning.trim().is_empty(), "{row}");
        let code = |cell: &'static str| cell.split('`').nth(1).expect(row);
        let value = match default.starts_with(" As ") {
            true => defaults[code(default)].clone(),
            false => serde_json::from_str(code(default)).expect(row),
        };
        let path = code(name).split('.');
        *path.fold(&mut defaults, |object, key| &mut object[key]) = value;
    }
    defaults
}

#[test]
fn the_manual_has_every_policy_with_its_default() {
    let server = Server::start(&[]);
    let actual = server.get("/admin/v2/namespaces/public/default/policies?applied=true");
    let documented = documented_defaults();
    for side in [&actual, &documented] {
        for name in side.as_object().expect("an object").keys() {
            assert_eq!(
                documented.get(name),
                actual.get(name),
                "{name} in docs/reference/POLICIES.md"
            );
        }
    }
}
