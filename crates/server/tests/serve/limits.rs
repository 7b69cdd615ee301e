//! What clients may take (wire spec 9): connections, time, memory.

use std::io::{ErrorKind, Write as _};
use std::time::{Duration, Instant};

use pelton_wire::commands::{
    Ack, Command, Lookup, LookupResponse, PartitionedMetadata, Ping, Pong, SubType,
};
use pelton_wire::{MessageId, Values, encode};

use crate::client::Client;
use crate::server::Server;

#[test]
fn whoever_does_not_connect_in_time_is_closed_and_pings_buy_no_time() {
    let server = Server::start(&["--handshake-timeout-s", "1"]);
    let mut silent = Client::stranger(&server);
    let mut pinging = Client::stranger(&server);
    let mut half = Client::stranger(&server);
    pinging.ping();
    half.write(&[0, 0, 0]);
    let mut known = Client::connected(&server);
    for client in [&mut silent, &mut half] {
        client.is_closed();
    }
    server.says_of_each(vec![silent.peer(), half.peer()], "did not connect in time");
    // Its pings were answered until it was closed.
    while pinging.is_answered() {}
    known.ping();
}

#[test]
fn one_connection_too_many_is_closed_at_once_and_its_place_is_free_again_later() {
    let server = Server::start(&["--max-connections", "3"]);
    let mut clients: Vec<Client> = (0..3).map(|_| Client::connected(&server)).collect();
    for _ in 0..20 {
        Client::stranger(&server).is_closed();
    }
    clients.iter_mut().for_each(Client::ping);
    let peer = clients.remove(0).peer();
    // The server sees its end before the next one, or closes that one too: then it is asked again.
    let mut tries = 0;
    while !Client::stranger(&server).is_answered() {
        tries += 1;
        assert!(tries < 1_000, "the place of {peer} is never free");
    }
    clients.iter_mut().for_each(Client::ping);
}

#[test]
fn a_flood_of_strangers_closes_the_oldest_of_them_and_nobody_else() {
    pelton_shard::raise_open_files();
    let server = Server::start(&["--max-connections", "3000"]);
    let mut witness = Client::connected(&server);
    let mut flood: Vec<Client> = (0..1_500).map(|_| Client::stranger(&server)).collect();
    // Behind 500 that are more than may be strangers, the first one is gone, and the last is not.
    flood[0].is_closed();
    server.says(&[&flood[0].peer(), "too many others"]);
    flood[499].is_closed();
    flood[1_499].ping();
    witness.ping();
    let mut late = Client::connected(&server);
    late.ping();
}

#[test]
fn silence_is_asked_about_and_then_ended() {
    let server = Server::start(&["--keep-alive-s", "1"]);
    let mut silent = Client::connected(&server);
    let mut polite = Client::connected(&server);
    let is_ping = |command: Command<'_>| matches!(command, Command::Ping(_)).then_some(());
    silent.expect("PING", is_ping);
    for _ in 0..3 {
        polite.expect("PING", is_ping);
        polite.send(Pong {});
    }
    silent.is_closed();
    server.says(&[&silent.peer(), "silent"]);
    polite.ping();
}

/// Writes what the socket takes without waiting for long; how many bytes.
fn stuff(client: &mut Client, bytes: &[u8]) -> usize {
    let stream = &mut client.stream;
    stream
        .set_write_timeout(Some(Duration::from_millis(500)))
        .expect("a socket");
    let mut written = 0;
    while written < bytes.len() {
        match stream.write(&bytes[written..]) {
            Ok(count) => written += count,
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(error) => panic!("writing: {error}"),
        }
    }
    written
}

#[test]
fn whoever_takes_no_answers_is_not_read_and_gets_all_of_them_when_he_does() {
    let server = Server::start(&[]);
    let mut witness = Client::connected(&server);
    let mut client = Client::connected(&server);
    let topic = "t".repeat(900);
    let mut frame = Vec::new();
    let lookup = Lookup {
        topic: &topic,
        request_id: 1,
        ..Lookup::default()
    };
    encode(lookup, &mut frame);
    let mut pinged = Vec::new();
    encode(Ping {}, &mut pinged);
    let requests = pinged.repeat(4_000_000);
    let before_kib = server.memory_kib();
    let written = stuff(&mut client, &requests);
    assert!(written < requests.len(), "it never stopped reading");
    let grown_kib = server.memory_kib().saturating_sub(before_kib);
    println!("unread answers: {written} bytes of requests were taken, {grown_kib} KiB more");
    assert!(grown_kib < 16 << 10, "{grown_kib} KiB"); // of the 50 MB that are there to be sent
    witness.ping();
    // What was written is answered, as soon as answers are taken.
    let pings = written / pinged.len();
    let mut pongs = 0;
    client.expect("all PONGs", |command| {
        pongs += usize::from(matches!(command, Command::Pong(_)));
        (pongs == pings).then_some(())
    });
    let cut = written % pinged.len();
    client.write(&pinged[cut..]); // the rest of one, or one more
    client.send(lookup);
    client.expect("a lookup", |command| match command {
        Command::LookupResponse(LookupResponse { request_id, .. }) => {
            (request_id == 1).then_some(())
        }
        _ => None,
    });
}

#[test]
fn who_sends_more_than_there_is_room_for_is_heard_when_he_acks_behind_it() {
    const MESSAGES: u64 = 1_000; // what clients send without a receipt
    let server = Server::start(&["--memory-backlog-bytes", "1000000"]);
    let mut client = Client::connected(&server);
    assert_eq!(client.subscribe("t", "s", SubType::Shared, 1), Ok(()));
    assert_eq!(client.produce("t", 1, "p"), Ok(()));
    for sequence in 0..MESSAGES {
        let payload = vec![sequence as u8; 3_000];
        client.publish(1, sequence, &payload);
    }
    client.flow(1, MESSAGES as u32);
    let (mut messages, mut receipts) = (0, 0);
    while messages < MESSAGES || receipts < MESSAGES {
        let received = client.expect("a message or a receipt", |command| match command {
            Command::Message(message) => Some(Some(message.message_id.entry_id)),
            Command::SendReceipt(receipt) => {
                assert_eq!(receipt.sequence_id, receipts);
                Some(None)
            }
            _ => None,
        });
        let Some(entry_id) = received else {
            receipts += 1;
            continue;
        };
        assert_eq!(entry_id, messages);
        messages += 1;
        client.send(Ack {
            consumer_id: 1,
            message_id: Values::new(&[MessageId::new(1, entry_id)]),
            ..Ack::default()
        });
    }
}

#[test]
fn a_consumer_that_reads_nothing_holds_up_nobody_and_costs_no_more_than_its_bound() {
    const MESSAGES: u64 = 1_500;
    let server = Server::start(&["--durability", "written"]);
    let mut slow = Client::connected(&server);
    let mut fast = Client::connected(&server);
    assert_eq!(slow.subscribe("slow", "s", SubType::Shared, 1), Ok(()));
    assert_eq!(fast.subscribe("slow", "s", SubType::Shared, 1), Ok(()));
    slow.flow(1, 1_000_000);
    fast.flow(1, 1_000_000);
    let mut producer = Client::connected(&server);
    assert_eq!(producer.produce("slow", 1, "p"), Ok(()));
    let payload = vec![7; 64 << 10];
    // The slow one's share is what sockets and its bound hold; the fast one gets all others. It reads
    // meanwhile: who takes nothing for a minute is closed.
    let mut got = 0;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            (0..MESSAGES).for_each(|sequence| producer.publish(1, sequence, &payload));
            (0..MESSAGES).for_each(|sequence| producer.receipt(sequence));
        });
        while got < MESSAGES * 2 / 3 {
            assert_eq!(fast.receive().len(), payload.len());
            got += 1;
        }
    });
    // Gone without an ack, it has had nothing.
    drop(slow);
    while got < MESSAGES {
        fast.receive();
        got += 1;
    }
}

#[test]
fn claims_are_not_believed_before_their_bytes_have_come() {
    pelton_shard::raise_open_files();
    let server = Server::start(&[]);
    let before_kib = server.memory_kib();
    let mut clients: Vec<Client> = (0..300).map(|_| Client::connected(&server)).collect();
    for client in &mut clients {
        client.write(&5_000_000_u32.to_be_bytes());
        client.write(&[0, 0, 0, 100, 1, 2, 3]);
    }
    let mut last = Client::connected(&server);
    last.ping();
    let grown_kib = server.memory_kib().saturating_sub(before_kib);
    println!("300 claims of 5 MB each: {grown_kib} KiB more");
    assert!(grown_kib < 16 << 10, "{grown_kib} KiB");
}

#[test]
fn thousands_of_idle_connections_stay_usable() {
    const CONNECTIONS: u64 = 5_000;
    pelton_shard::raise_open_files();
    let server = Server::start(&[]);
    let mut witness = Client::connected(&server);
    let mut idle: Vec<Client> = (0..CONNECTIONS)
        .map(|_| Client::connected(&server))
        .collect();
    witness.ping();
    idle[0].ping();
    idle[4_999].ping();
}

#[test]
fn a6_who_asks_too_much_is_read_more_slowly_and_gets_every_answer() {
    const REQUESTS: u64 = 800;
    /// At once, by the quota; the others come at 1,000 a second.
    const AT_ONCE: u64 = 257;
    let server = Server::start(&[]);
    let mut witness = Client::connected(&server);
    let mut client = Client::connected(&server);
    let started = Instant::now();
    for request_id in 1..=REQUESTS {
        client.send(PartitionedMetadata {
            topic: "asked",
            request_id,
            ..PartitionedMetadata::default()
        });
    }
    witness.ping();
    assert_eq!(witness.produce("other", 1, "p"), Ok(()));
    let mut answered = 0;
    client.expect("all answers", |command| match command {
        Command::PartitionedMetadataResponse(answer) => {
            assert_eq!(answer.error, None, "{answer:?}");
            answered += 1;
            (answered == REQUESTS).then_some(())
        }
        _ => None,
    });
    let at_least = Duration::from_millis(REQUESTS - AT_ONCE);
    assert!(started.elapsed() >= at_least, "{:?}", started.elapsed());
}
