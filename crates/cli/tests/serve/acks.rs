//! Which acks apply, and their responses.

use pelton_testkit::{Client, Server, send_frame};
use pelton_wire::ServerError::{ConsumerNotFound, NotAllowed};
use pelton_wire::commands::AckType::{Cumulative, Individual};
use pelton_wire::commands::{Ack, SubType, Unsubscribe};
use pelton_wire::{MessageId, Values};

const TOPIC: &str = "/admin/v2/persistent/public/default/t";

/// Returns a client with four unacked messages, and their ids.
fn with_unacked(server: &Server, kind: SubType) -> (Client, [(u64, u64); 4]) {
    let mut client = server.backlog(kind, 4);
    client.flow(2, 4);
    let ids = [(); 4].map(|()| client.receive_id());
    (client, ids)
}

#[test]
fn a_cumulative_ack_on_shared_is_confirmed_and_ignored() {
    let server = Server::start(&[]);
    let (mut client, ids) = with_unacked(&server, SubType::Shared);
    assert_eq!(client.try_ack(2, Cumulative, &ids[3..]), None);
    assert_eq!(server.stat("msgBacklog"), 4);
}

#[test]
fn acking_an_unknown_entry_fails_and_acking_a_removed_one_succeeds() {
    let server = Server::start(&[]);
    let (mut client, ids) = with_unacked(&server, SubType::Exclusive);
    let (ledger, last) = ids[3];
    for backlog in [4, 0] {
        for (kind, named) in [
            (Individual, &[(ledger, last + 1)][..]),
            (Individual, &[(ledger + 9, 0)]),
            (Cumulative, &[(ledger, last + 1)]),
            (Cumulative, &ids[..2]),
        ] {
            assert_eq!(
                client.try_ack(2, kind, named),
                Some(NotAllowed),
                "{named:?}"
            );
        }
        assert_eq!(server.stat("msgBacklog"), backlog);
        assert_eq!(client.try_ack(2, Individual, &ids), None);
    }
}

#[test]
fn acks_after_a_close_apply_even_if_the_topic_has_moved() {
    for durability in ["memory", "synced"] {
        let server = Server::start(&["--shards=2", "--balance=false", "--durability", durability]);
        let (mut client, ids) = with_unacked(&server, SubType::Exclusive);
        client.close_consumer(2);
        server.update("PUT", &format!("{TOPIC}/unload"), "");
        client.send(Ack {
            consumer_id: 2,
            message_id: Values::new(&[MessageId::new(ids[3].0, ids[3].1)]),
            ..Ack::default()
        });
        assert_eq!(client.try_ack(2, Cumulative, &ids[1..2]), None);
        assert_eq!(server.stat("msgBacklog"), 1);
        server.update("PUT", &format!("{TOPIC}/unload"), "");
        client.ack(2, ids[2]);
        assert_eq!(server.stat("msgBacklog"), 0);
    }
}

#[test]
fn acks_from_before_a_seek_or_unsubscribe_are_dropped() {
    let server = Server::start(&[]);
    let (mut client, ids) = with_unacked(&server, SubType::Shared);
    let path = format!("{TOPIC}/subscription/s");
    let earliest = r#""earliest""#;
    server.update("PUT", &format!("{TOPIC}/subscription/keeps"), earliest);
    let is_dropped = |client: &mut Client, id| {
        assert_eq!(client.try_ack(id, Individual, &ids), Some(ConsumerNotFound));
        assert_eq!(server.stat("msgBacklog"), 4);
    };
    // Consumer 3 closes before the seek, and the seek closes consumer 2.
    assert_eq!(client.subscribe("t", "s", SubType::Shared, 3), Ok(()));
    client.close_consumer(3);
    server.post(&format!("{path}/resetcursor"), earliest);
    is_dropped(&mut client, 3);
    is_dropped(&mut client, 2);
    client.close_consumer(2);
    is_dropped(&mut client, 2);
    // Likewise for consumers 4 and 5, with a subscription that is recreated.
    for id in [4, 5] {
        assert_eq!(client.subscribe("t", "s", SubType::Shared, id), Ok(()));
    }
    client.close_consumer(4);
    client.send(Unsubscribe {
        consumer_id: 5,
        request_id: 6,
        force: None,
    });
    assert_eq!(client.response(6), Ok(()));
    server.update("PUT", &path, earliest);
    is_dropped(&mut client, 4);
    is_dropped(&mut client, 5);
}

#[test]
fn a_large_ack_gets_one_response() {
    let server = Server::start(&[]);
    let (mut client, ids) = with_unacked(&server, SubType::Shared);
    client.close_consumer(2);
    let named = [&[(ids[0].0 + 9, 0)][..], &[ids[0]; 2_500], &[ids[1]]].concat();
    assert_eq!(client.try_ack(2, Individual, &named), Some(NotAllowed));
    assert_eq!(server.stat("msgBacklog"), 2);
    assert_eq!(client.try_ack(2, Individual, &named[1..]), None);
}

#[test]
fn the_limit_on_messages_applies_only_to_frames_with_a_payload() {
    let server = Server::start(&["--max-message-bytes", "10240"]);
    let (mut client, ids) = with_unacked(&server, SubType::Shared);
    // The second frame is so large that it needs memory from the budget.
    for (id, count) in [(ids[0], 5_000), (ids[1], 20_000)] {
        assert_eq!(client.try_ack(2, Individual, &vec![id; count]), None);
    }
    assert_eq!(server.stat("msgBacklog"), 2);
    // Its first bytes are enough for the refusal.
    client.write(&send_frame(1, 4, &[0; 25_000])[..8]);
    client.wait_closed();
    server.expect_log(&["frame too large", "the limit is 20480"]);
}
