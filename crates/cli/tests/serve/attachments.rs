//! Commands sent during a subscribe or seek, and notifications to consumers.

use pelton_testkit::{Client, Server, send_frame_with};
use pelton_wire::commands::{
    Command, Connect, Flow, RedeliverUnacknowledgedMessages, Seek, SubType, Subscribe,
};
use pelton_wire::{MessageId, MessageMetadata, Values};

fn subscribe(sub_type: SubType, consumer_id: u64) -> Command<'static> {
    Command::from(Subscribe {
        topic: "t",
        subscription: "s",
        sub_type,
        consumer_id,
        request_id: consumer_id,
        ..Subscribe::default()
    })
}

fn flow(consumer_id: u64, message_permits: u32) -> Command<'static> {
    Command::from(Flow {
        consumer_id,
        message_permits,
    })
}

fn seek(to: MessageId<'_>) -> Command<'_> {
    Command::from(Seek {
        consumer_id: 2,
        request_id: 9,
        message_id: Some(to),
        message_publish_time: None,
    })
}

/// Asserts that exactly these commands arrive next.
#[track_caller]
fn assert_next(client: &mut Client, expected: &[&str]) {
    for expected in expected {
        let heard = client.expect(expected, |command| match command {
            Command::Ping(_) => None,
            Command::Success(it) => Some(format!("success {}", it.request_id)),
            Command::Message(it) => Some(format!("entry {}", it.message_id.entry_id)),
            Command::ActiveConsumerChange(it) => Some(format!("active {}", it.is_active?)),
            Command::CloseConsumer(_) => Some("close".to_owned()),
            Command::ReachedEndOfTopic(_) => Some("end".to_owned()),
            other => Some(format!("{other:?}")),
        });
        assert_eq!(heard, *expected);
    }
}

#[test]
fn flows_pipelined_after_subscribe_are_granted_on_success() {
    let server = Server::start(&[]);
    let mut client = server.backlog(SubType::Shared, 3);
    client.send_all([subscribe(SubType::Shared, 3), flow(3, 1), flow(3, 1)]);
    assert_next(&mut client, &["success 3", "entry 0", "entry 1"]);
    assert_eq!(server.stat("unackedMessages"), 2);
}

#[test]
fn flow_for_an_unknown_consumer_is_logged_once_per_connection() {
    let server = Server::start(&[]);
    for _ in 0..2 {
        let mut client = Client::connected(&server);
        let peer = client.peer();
        client.send_all([flow(7, 1), flow(8, 1), Connect::default().into()]);
        assert!(server.expect_log(&[&peer]).contains("FLOW for consumer 7"));
        assert!(server.expect_log(&[&peer]).contains("a second CONNECT"));
    }
}

#[test]
fn any_redeliver_rewinds_and_a_lower_epoch_is_ignored() {
    let server = Server::start(&[]);
    let mut client = server.backlog(SubType::Exclusive, 1);
    client.flow(2, 2);
    assert_next(&mut client, &["entry 0"]);
    let unknown = [MessageId::new(77, 77)];
    let again = |consumer_epoch| {
        Command::from(RedeliverUnacknowledgedMessages {
            consumer_id: 2,
            message_ids: Values::new(&unknown),
            consumer_epoch,
        })
    };
    client.send(again(None));
    assert_next(&mut client, &["entry 0"]);
    client.send_all([again(Some(5)), again(Some(3)), flow(2, 1)]);
    let epoch = client.expect("a message", |command| match command {
        Command::Message(it) => Some(it.consumer_epoch),
        _ => None,
    });
    assert_eq!(epoch, Some(5));
}

#[test]
fn an_active_consumer_change_reaches_all_consumers_before_new_messages() {
    let server = Server::start(&[]);
    let mut first = server.backlog(SubType::Failover, 1);
    let mut others = [3, 4].map(|id| {
        let mut client = Client::connected(&server);
        client.send_all([subscribe(SubType::Failover, id), flow(id, 9)]);
        assert_next(&mut client, &[&format!("success {id}"), "active false"]);
        client
    });
    first.close_consumer(2);
    let mut told = others.each_mut().map(|client| {
        let is_active = client.expect("a notice", |command| match command {
            Command::ActiveConsumerChange(it) => it.is_active,
            _ => None,
        });
        if is_active {
            assert_next(client, &["entry 0"]);
        }
        is_active
    });
    told.sort_unstable();
    assert_eq!(told, [false, true]);
}

/// The expected names are those that Pulsar 4.2.4 chose for the topics `t0`, `t1` and so on.
#[test]
fn the_active_failover_consumer_is_the_one_that_pulsar_picks() {
    let server = Server::start(&["--durability=memory"]);
    let (mut client, mut id) = (Client::connected(&server), 0);
    for (domain, names, expected) in [
        ("persistent", "b a c", "c c a a b b a a a c a a"),
        (
            "persistent",
            "c1 c c2 größe",
            "c c1 c2 c1 c1 c1 c1 größe c2 größe c c2",
        ),
        ("non-persistent", "b a c", "a a a a"),
    ] {
        for (index, active) in expected.split(' ').enumerate() {
            for name in names.split(' ') {
                id += 1;
                client.send(Subscribe {
                    topic: &format!("{domain}://answers/a/t{index}"),
                    subscription: names,
                    sub_type: SubType::Failover,
                    consumer_name: Some(name),
                    consumer_id: id,
                    request_id: id,
                    ..Subscribe::default()
                });
                assert_eq!(client.response(id), Ok(()));
            }
            let stats = server.get(&format!("/admin/v2/{domain}/answers/a/t{index}/stats"));
            assert_eq!(
                stats["subscriptions"][names]["activeConsumerName"], active,
                "t{index}"
            );
        }
    }
}

#[test]
fn end_of_topic_is_sent_once_despite_repeated_subscribes() {
    let server = Server::start(&[]);
    let mut client = Client::raw(&server);
    client.connect_as("Pulsar-Java-v4");
    assert_eq!(client.subscribe("t", "s", SubType::Shared, 2), Ok(()));
    server.expect(
        200,
        "POST",
        "/admin/v2/persistent/public/default/t/terminate",
        "",
    );
    assert_next(&mut client, &["end"]);
    for _ in 0..2 {
        client.send(subscribe(SubType::Shared, 2));
        assert_next(&mut client, &["success 2"]);
    }
}

#[test]
fn subscribe_and_flow_pipelined_after_a_seek_wait_for_it() {
    let server = Server::start(&["--durability", "synced"]);
    let mut client = server.backlog(SubType::Exclusive, 4);
    client.flow(2, 1);
    let (ledger, _) = client.receive_id();
    let to = |entry| seek(MessageId::new(ledger, entry));
    client.send_all([to(1), to(2), subscribe(SubType::Exclusive, 2), flow(2, 9)]);
    assert_next(
        &mut client,
        &[
            "close",
            "success 9",
            "success 9",
            "success 2",
            "entry 2",
            "entry 3",
        ],
    );
}

#[test]
fn a_seek_with_a_batch_index_resumes_at_that_message() {
    let server = Server::start(&[]);
    let mut client = server.backlog(SubType::Exclusive, 0);
    let batch = MessageMetadata {
        num_messages_in_batch: Some(4),
        ..MessageMetadata::default()
    };
    client.write(&send_frame_with(1, batch, b"four"));
    client.flow(2, 1);
    let (ledger, entry) = client.receive_id();
    let to = MessageId {
        batch_index: Some(2),
        ..MessageId::new(ledger, entry)
    };
    client.send_all([seek(to), subscribe(SubType::Exclusive, 2), flow(2, 1)]);
    let still: Vec<i64> = client.expect("a message", |command| match command {
        Command::Message(it) => Some(it.ack_set.into_iter().collect()),
        _ => None,
    });
    assert_eq!(still, [0b1100]);
}

#[test]
fn many_idle_endpoints_of_a_connection_get_receipts_messages_and_closes() {
    let server = Server::start(&[]);
    let mut client = Client::connected(&server);
    for id in 0..70 {
        client.produce("t", id, "").unwrap();
        client.subscribe("t", "s", SubType::Shared, id).unwrap();
    }
    let mut other = Client::connected(&server);
    other.produce("t", 0, "").unwrap();
    for id in (0..70).rev() {
        client.publish(id, id, b"own");
        client.receipt(id);
        client.flow(id, 2);
        assert_eq!(client.receive(), b"own");
        other.publish(0, 70 - id, b"other");
        assert_eq!(client.receive(), b"other");
    }
    client.send(Seek {
        message_publish_time: Some(0),
        ..Seek::default()
    });
    let mut closes = 0;
    client.expect("the seek's response", |command| {
        closes += u32::from(matches!(command, Command::CloseConsumer(_)));
        matches!(command, Command::Success(_)).then_some(())
    });
    assert_eq!(closes, 70);
    server.expect(
        200,
        "POST",
        "/admin/v2/persistent/public/default/t/terminate",
        "",
    );
    for _ in 0..70 {
        client.expect("a close", |it| {
            matches!(it, Command::CloseProducer(_)).then_some(())
        });
    }
}

#[test]
fn a_lost_connection_with_many_consumers_returns_a_message_once() {
    let server = Server::start(&[]);
    let mut client = server.backlog(SubType::Shared, 1);
    client.flow(2, 1);
    client.receive();
    for id in 3..200 {
        client.subscribe("t", "s", SubType::Shared, id).unwrap();
        client.flow(id, 1);
    }
    client.ping();
    drop(client);
    pelton_testkit::wait_until(|| server.stat("consumers") == serde_json::json!([]));
    assert_eq!(server.stat("msgOutCounter"), 1);
    assert_eq!(server.stat("msgBacklog"), 1);
}

#[test]
fn a_lost_connection_with_many_producers_frees_their_names() {
    let server = Server::start(&[]);
    let publishers =
        || server.get("/admin/v2/persistent/public/default/t/stats")["publishers"].clone();
    for _ in 0..2 {
        let mut client = Client::connected(&server);
        for id in 0..200 {
            pelton_testkit::wait_until(|| client.produce("t", id, &id.to_string()).is_ok());
        }
        assert_eq!(publishers().as_array().unwrap().len(), 200);
        drop(client);
        pelton_testkit::wait_until(|| publishers() == serde_json::json!([]));
    }
}
