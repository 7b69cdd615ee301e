//! Clients of a topic that is on another shard, or moves to one.

use std::time::Instant;

use pelton_testkit::{Client, Server, TIMEOUT, send_frame};
use pelton_wire::NO_ID;
use pelton_wire::commands::{
    Command, GetTopicsOfNamespace, Pong, Seek, SubType, Subscribe, Unsubscribe,
};

const TOPIC: &str = "/admin/v2/persistent/public/default/t";

/// Starts two shards. Also returns the addresses of the owner of `t` and of the other shard.
fn two_shards(durability: &str) -> (Server, String, String) {
    two_shards_with(&["--durability", durability])
}

fn two_shards_with(flags: &[&str]) -> (Server, String, String) {
    let server = Server::start(&[&["--shards", "2", "--balance=false"], flags].concat());
    let owner = server.owner_of("t");
    let mut others = (0..).map(|id| server.owner_of(&format!("t{id}")));
    let other = others
        .find(|other| *other != owner)
        .expect("a second shard");
    (server, owner, other)
}

fn unload(server: &Server) {
    let is_done = |_| {
        let asked = Instant::now();
        let (status, why) = server.http("PUT", &format!("{TOPIC}/unload"), "");
        // A move is aborted if the disk stalls for two seconds.
        assert!(
            status == 204 || (status == 412 && asked.elapsed().as_secs() >= 2),
            "{status}: {why}"
        );
        status == 204
    };
    assert!((0..10).any(is_done), "every move timed out");
}

fn at(address: &str) -> Client {
    let mut client = Client::at(address, None);
    client.connect();
    client
}

fn producer(address: &str) -> Client {
    let mut client = at(address);
    assert_eq!(client.produce("t", 1, "p"), Ok(()));
    client
}

fn consumer(address: &str) -> Client {
    let mut client = at(address);
    assert_eq!(client.subscribe("t", "s", SubType::Exclusive, 2), Ok(()));
    client.flow(2, 1_000_000);
    client
}

/// Returns the redirect address of a close command; empty if it has none.
fn redirect_of(command: Command<'_>) -> Option<String> {
    let (request_id, url) = match command {
        Command::CloseProducer(close) => (close.request_id, close.assigned_broker_service_url),
        Command::CloseConsumer(close) => (close.request_id, close.assigned_broker_service_url),
        _ => return None,
    };
    assert_eq!(request_id, NO_ID);
    Some(url.unwrap_or_default().replace("pulsar://", ""))
}

#[test]
fn a_producer_is_redirected_and_its_unreceipted_messages_are_not_stored() {
    let (server, owner, _) = two_shards("synced");
    let mut client = producer(&owner);
    let mut next = 0_u64;
    server.update("PUT", &format!("{TOPIC}/subscription/s"), "");
    for _ in 0..6 {
        let mut sent = next;
        let to = std::thread::scope(|scope| {
            scope.spawn(|| unload(&server));
            loop {
                while sent < next + 50 {
                    client.publish(1, sent, &sent.to_le_bytes());
                    sent += 1;
                }
                let heard = client.expect("a receipt or the close", |command| match command {
                    Command::SendReceipt(receipt) => Some(Ok(receipt.sequence_id)),
                    other => redirect_of(other).map(Err),
                });
                match heard {
                    Ok(sequence) => assert_eq!(sequence, next),
                    Err(to) => break to,
                }
                next += 1;
            }
        });
        assert_eq!(to, server.owner_of("t"));
        client.publish(1, sent, b"late");
        client.ping();
        client = producer(&to);
    }
    client.publish(1, next, &next.to_le_bytes());
    let mut reader = consumer(&server.owner_of("t"));
    for number in 0..=next {
        assert_eq!(reader.receive(), number.to_le_bytes());
    }
}

#[test]
fn a_consumer_is_redirected_only_after_it_has_acked() {
    let (server, owner, other) = two_shards("memory");
    let mut client = consumer(&owner);
    let mut sender = producer(&other);
    sender.publish(1, 0, b"before");
    let first = client.receive_id();
    unload(&server);
    sender.publish(1, 1, b"through the mesh");
    let second = client.receive_id();
    client.ack(2, first);
    client.ack(2, second);
    assert_eq!(client.expect("the close", redirect_of), other);
    sender.publish(1, 2, b"after");
    assert_eq!(consumer(&other).receive(), b"after");
}

#[test]
fn readers_and_clients_without_redirects_stay_and_get_each_message_once() {
    let (server, owner, _) = two_shards("memory");
    let mut client = Client::at(&owner, None);
    client.connect_as("magnetar/1.7.4");
    assert_eq!(client.produce("t", 1, "p"), Ok(()));
    assert_eq!(client.subscribe("t", "s", SubType::Exclusive, 2), Ok(()));
    client.flow(2, 1_000);
    let mut reader = reader(&owner);
    unload(&server);
    for lap in 0..20 {
        let numbers = lap * 10..lap * 10 + 10;
        for number in numbers.clone() {
            client.publish(1, number, &number.to_le_bytes());
            if number % 7 == 0 {
                unload(&server);
            }
        }
        for number in numbers {
            assert_eq!(client.receive(), number.to_le_bytes(), "lap {lap}");
            assert_eq!(reader.receive(), number.to_le_bytes(), "lap {lap}");
        }
    }
}

#[test]
fn a_move_does_not_cause_a_failover() {
    let (server, owner, other) = two_shards("memory");
    let mut client = producer(&owner);
    for id in [2, 3] {
        assert_eq!(client.subscribe("t", "s", SubType::Failover, id), Ok(()));
        client.flow(id, 10);
    }
    unload(&server);
    assert_eq!(client.expect("the close", redirect_of), other);
    producer(&other).publish(1, 0, b"through the mesh");
    assert_eq!(client.receive(), b"through the mesh");
}

#[test]
fn a_late_client_is_redirected_once_and_served_if_it_returns() {
    let (server, owner, other) = two_shards("memory");
    let mut client = producer(&owner);
    unload(&server);
    assert_eq!(client.expect("the close", redirect_of), other);
    assert_eq!(client.produce("t", 1, "p"), Ok(()));
    assert_eq!(client.subscribe("t", "s", SubType::Exclusive, 2), Ok(()));
    assert_eq!(client.expect("the close", redirect_of), other);
    client.publish(1, 0, b"through the mesh");
    client.receipt(0);
}

fn reader(address: &str) -> Client {
    let mut client = at(address);
    client.send(Subscribe {
        topic: "t",
        subscription: "reader",
        durable: Some(false),
        ..Subscribe::default()
    });
    assert_eq!(client.response(0), Ok(()));
    client.flow(0, 1_000);
    client
}

#[test]
fn a_seek_after_a_move_keeps_the_reader_position_at_the_new_owner() {
    let (server, owner, other) = two_shards("memory");
    let mut client = reader(&owner);
    let mut sender = producer(&other);
    sender.publish(1, 0, b"first");
    assert_eq!(client.receive(), b"first");
    unload(&server);
    client.send(Seek {
        request_id: 7,
        message_publish_time: Some(0),
        ..Seek::default()
    });
    assert_eq!(client.response(7), Ok(()));
    assert_eq!(reader(&other).receive(), b"first");
    client.ping();
}

#[test]
fn any_port_serves_a_topic_and_names_are_held_across_ports() {
    let (server, owner, other) = two_shards("synced");
    let mut client = consumer(&other);
    let mut sender = producer(&other);
    sender.publish(1, 0, b"through the mesh");
    sender.receipt(0);
    let id = client.receive_id();
    client.ack(2, id);
    let stats = server.get(&format!("{TOPIC}/stats"));
    assert_eq!(stats["subscriptions"]["s"]["msgBacklog"], 0);
    assert_eq!(stats["pelton"]["clientsThroughMesh"], 2);
    std::thread::scope(|scope| {
        let second = scope.spawn(|| at(&owner).produce("t", 1, "p"));
        sender.expect("PING", |it| matches!(it, Command::Ping(_)).then_some(()));
        sender.send(Pong {});
        let busy = second
            .join()
            .expect("an answer")
            .expect_err("the name is taken");
        assert!(busy.contains("ProducerBusy"), "{busy}");
    });
    // This owner does not answer the ping.
    let _newcomer = consumer(&owner);
    client.wait_closed();
}

#[test]
fn a_forced_delete_closes_clients_on_all_ports_including_blocked_producers() {
    let (server, owner, other) = two_shards_with(&["--memory-backlog-bytes=1000000"]);
    let [mut near, mut far] = [&owner, &other].map(|address| at(address));
    for client in [&mut near, &mut far] {
        assert_eq!(client.subscribe("t", "s", SubType::Shared, 2), Ok(()));
    }
    near.send(Unsubscribe {
        consumer_id: 2,
        request_id: 3,
        force: Some(true),
    });
    assert_eq!(near.response(3), Ok(()));
    assert_eq!(far.expect("the close", redirect_of), "");

    let mut client = consumer(&other);
    server.update("DELETE", &format!("{TOPIC}/subscription/s?force=true"), "");
    assert_eq!(client.expect("the close", redirect_of), "");

    let mut client = consumer(&owner);
    let mut sender = producer(&other);
    (0..20).for_each(|number| sender.publish(1, number, &[0; 100_000]));
    sender.ping();
    assert_eq!(server.http("DELETE", TOPIC, "").0, 412);
    server.update("DELETE", &format!("{TOPIC}?force=true"), "");
    assert_eq!(client.expect("the close", redirect_of), "");
    assert_eq!(sender.expect("the close", redirect_of), "");
    assert_eq!(server.http("GET", &format!("{TOPIC}/stats"), "").0, 404);
}

#[test]
fn an_unload_with_one_shard_reconnects_clients_in_place() {
    let server = Server::start(&[]);
    let mut client = consumer(&server.address);
    let mut sender = producer(&server.address);
    sender.publish(1, 0, b"not acked");
    client.receive();
    unload(&server);
    assert_eq!(client.expect("the close", redirect_of), "");
    assert_eq!(sender.expect("the close", redirect_of), "");
    assert_eq!(sender.produce("t", 1, "p"), Ok(()));
    assert_eq!(consumer(&server.address).receive(), b"not acked");
}

#[test]
fn a_topic_is_listed_and_counted_while_it_is_between_two_shards() {
    let (server, owner, _) = two_shards("synced");
    server.update("PUT", TOPIC, "");
    let mut client = at(&owner);
    // The first overview measures for half a second, in which the moves would end.
    server.get("/pelton/overview");
    std::thread::scope(|scope| {
        let mover = scope.spawn(|| (0..30).for_each(|_| unload(&server)));
        while !mover.is_finished() {
            client.send(GetTopicsOfNamespace {
                namespace: "public/default",
                ..GetTopicsOfNamespace::default()
            });
            let listed = client.expect("topics", |command| match command {
                Command::GetTopicsOfNamespaceResponse(all) => Some(all.topics.into_iter().count()),
                _ => None,
            });
            assert_eq!(listed, 1);
            assert_eq!(server.get("/pelton/overview")["topicsTotal"], 1);
        }
    });
}

#[test]
fn the_balancer_moves_a_topic_off_a_busy_shard_and_redirects_its_producer() {
    let server = Server::start(&["--shards", "2"]);
    // Nobody reads the flood, so a fast host would fill the topics before the balancer acts.
    let retention = r#"{"retentionTimeInMinutes":-1,"retentionSizeInMB":1}"#;
    server.update(
        "POST",
        "/admin/v2/namespaces/public/default/retention",
        retention,
    );
    let mut client = Client::connected(&server);
    let names = (0..).map(|id| format!("t{id}"));
    let here = names.filter(|name| server.owner_of(name) == server.address);
    for (id, name) in (0..4).zip(here) {
        assert_eq!(client.produce(&name, id, "p"), Ok(()));
    }
    let flood: Vec<u8> = (0..1_000)
        .flat_map(|id| send_frame(id % 4, id, b"load"))
        .collect();
    let mut socket = client.stream.try_clone().expect("a socket");
    // The thread exits when the server does.
    std::thread::spawn(move || while std::io::Write::write_all(&mut socket, &flood).is_ok() {});
    let began = Instant::now();
    let to = client.expect("the close", |command| {
        assert!(began.elapsed() < 2 * TIMEOUT, "nothing moves");
        assert!(!matches!(command, Command::SendError(_)), "{command:?}");
        redirect_of(command)
    });
    assert!(!to.is_empty() && to != server.address, "{to}");
}
