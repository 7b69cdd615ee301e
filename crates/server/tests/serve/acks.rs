//! Which acks count, and what they are answered (rules D97 to D100).

use pelton_wire::ServerError::{ConsumerNotFound, NotAllowed};
use pelton_wire::commands::AckType::{Cumulative, Individual};
use pelton_wire::commands::{Ack, SubType, Unsubscribe};
use pelton_wire::{MessageId, Values};

use crate::client::Client;
use crate::server::Server;

const TOPIC: &str = "/admin/v2/persistent/public/default/t";

/// A client that holds four messages, and their ids.
fn holding(server: &Server, kind: SubType) -> (Client, [(u64, u64); 4]) {
    let mut client = server.backlog(kind, 4);
    client.flow(2, 4);
    let ids = [(); 4].map(|()| client.receive_id());
    (client, ids)
}

#[test]
fn d97_a_cumulative_ack_on_shared_is_receipted_and_changes_nothing() {
    let server = Server::start(&[]);
    let (mut client, ids) = holding(&server, SubType::Shared);
    assert_eq!(client.try_ack(2, Cumulative, &ids[3..]), None);
    assert_eq!(server.stat("msgBacklog"), 4);
}

#[test]
fn d98_an_ack_of_what_never_was_is_refused_and_one_of_what_is_gone_is_not() {
    let server = Server::start(&[]);
    let (mut client, ids) = holding(&server, SubType::Exclusive);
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
fn d99_acks_behind_a_close_count_wherever_the_topic_is_by_then() {
    for durability in ["memory", "synced"] {
        let server = Server::start(&["--shards=2", "--balance=false", "--durability", durability]);
        let (mut client, ids) = holding(&server, SubType::Exclusive);
        client.close_consumer(2);
        server.ask("PUT", &format!("{TOPIC}/unload"), "");
        client.send(Ack {
            consumer_id: 2,
            message_id: Values::new(&[MessageId::new(ids[3].0, ids[3].1)]),
            ..Ack::default()
        });
        assert_eq!(client.try_ack(2, Cumulative, &ids[1..2]), None);
        assert_eq!(server.stat("msgBacklog"), 1);
        server.ask("PUT", &format!("{TOPIC}/unload"), "");
        client.ack(2, ids[2]);
        assert_eq!(server.stat("msgBacklog"), 0);
    }
}

#[test]
fn d99_acks_of_before_a_seek_or_an_unsubscribe_are_dropped() {
    let server = Server::start(&[]);
    let (mut client, ids) = holding(&server, SubType::Shared);
    let (path, earliest) = (format!("{TOPIC}/subscription/s"), r#""earliest""#);
    server.ask("PUT", &format!("{TOPIC}/subscription/keeps"), earliest);
    let is_dropped = |client: &mut Client, id| {
        assert_eq!(client.try_ack(id, Individual, &ids), Some(ConsumerNotFound));
        assert_eq!(server.stat("msgBacklog"), 4);
    };
    // Consumer 3 ends before the seek, 2 by it.
    assert_eq!(client.subscribe("t", "s", SubType::Shared, 3), Ok(()));
    client.close_consumer(3);
    server.post(&format!("{path}/resetcursor"), earliest);
    is_dropped(&mut client, 3);
    is_dropped(&mut client, 2);
    client.close_consumer(2);
    is_dropped(&mut client, 2);
    // The same of 4 and 5 with a subscription that is made anew.
    for id in [4, 5] {
        assert_eq!(client.subscribe("t", "s", SubType::Shared, id), Ok(()));
    }
    client.close_consumer(4);
    client.send(Unsubscribe {
        consumer_id: 5,
        request_id: 6,
        force: None,
    });
    assert_eq!(client.answer(6), Ok(()));
    server.ask("PUT", &path, earliest);
    is_dropped(&mut client, 4);
    is_dropped(&mut client, 5);
}

#[test]
fn a_long_ack_has_one_answer_for_all_its_ids() {
    let server = Server::start(&[]);
    let (mut client, ids) = holding(&server, SubType::Shared);
    client.close_consumer(2);
    let named = [&[(ids[0].0 + 9, 0)][..], &[ids[0]; 2_500], &[ids[1]]].concat();
    assert_eq!(client.try_ack(2, Individual, &named), Some(NotAllowed));
    assert_eq!(server.stat("msgBacklog"), 2);
    assert_eq!(client.try_ack(2, Individual, &named[1..]), None);
}
