//! Limits on connections, time and memory.

use std::io::{ErrorKind, Write as _};
use std::time::{Duration, Instant};

use pelton_testkit::{Client, Server};
use pelton_wire::commands::{
    Ack, Command, Lookup, LookupResponse, PartitionedMetadata, Ping, Pong, SubType,
};
use pelton_wire::{MessageId, Values, encode};

#[test]
fn the_handshake_times_out_despite_pings() {
    let server = Server::start(&["--handshake-timeout-s", "1"]);
    let mut silent = Client::raw(&server);
    let mut pinging = Client::raw(&server);
    let mut half = Client::raw(&server);
    pinging.ping();
    half.write(&[0, 0, 0]);
    let mut known = Client::connected(&server);
    for client in [&mut silent, &mut half] {
        client.wait_closed();
    }
    server.expect_log_for_each(vec![silent.peer(), half.peer()], "handshake timed out");
    // Its pings were answered until it was closed.
    while pinging.try_ping() {}
    known.ping();
}

#[test]
fn connections_over_the_limit_are_refused_until_a_slot_is_free() {
    let server = Server::start(&["--max-connections", "3"]);
    let mut clients: Vec<Client> = (0..3).map(|_| Client::connected(&server)).collect();
    for _ in 0..20 {
        Client::raw(&server).wait_closed();
    }
    clients.iter_mut().for_each(Client::ping);
    let peer = clients.remove(0).peer();
    // The server may see the next connection before the disconnect, so retry.
    let mut tries = 0;
    while !Client::raw(&server).try_ping() {
        tries += 1;
        assert!(tries < 1_000, "the slot of {peer} leaked");
    }
    clients.iter_mut().for_each(Client::ping);
}

#[test]
fn a_handshake_flood_closes_only_the_oldest_handshakes() {
    pelton_shard::raise_open_files();
    let server = Server::start(&["--max-connections", "3000"]);
    let mut witness = Client::connected(&server);
    let mut flood: Vec<Client> = (0..1_500).map(|_| Client::raw(&server)).collect();
    // The flood exceeds the limit by 500, so the oldest 500 are closed.
    flood[0].wait_closed();
    server.expect_log(&[&flood[0].peer(), "too many pending handshakes"]);
    flood[499].wait_closed();
    flood[1_499].ping();
    witness.ping();
    let mut late = Client::connected(&server);
    late.ping();
}

#[test]
fn a_silent_client_is_pinged_and_then_closed() {
    let server = Server::start(&["--keep-alive-s", "1"]);
    let mut silent = Client::connected(&server);
    let mut polite = Client::connected(&server);
    let is_ping = |command: Command<'_>| matches!(command, Command::Ping(_)).then_some(());
    silent.expect("PING", is_ping);
    for _ in 0..3 {
        polite.expect("PING", is_ping);
        polite.send(Pong {});
    }
    silent.wait_closed();
    server.expect_log(&[&silent.peer(), "keep-alive timed out"]);
    polite.ping();
}

/// Writes until the socket blocks, and returns the number of bytes written.
fn fill_socket(client: &mut Client, bytes: &[u8]) -> usize {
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
fn reading_pauses_until_the_client_reads_its_responses() {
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
    let written = fill_socket(&mut client, &requests);
    assert!(written < requests.len(), "it never stopped reading");
    let grown_kib = server.memory_kib().saturating_sub(before_kib);
    println!("unread answers: {written} bytes of requests were taken, {grown_kib} KiB more");
    assert!(grown_kib < 16 << 10, "{grown_kib} KiB"); // The requests total 50 MB.
    witness.ping();
    // Every request is answered once the client reads.
    let pings = written / pinged.len();
    let mut pongs = 0;
    client.expect("all PONGs", |command| {
        pongs += usize::from(matches!(command, Command::Pong(_)));
        (pongs == pings).then_some(())
    });
    let cut = written % pinged.len();
    client.write(&pinged[cut..]); // Completes the last PING, or adds one.
    client.send(lookup);
    client.expect("a lookup", |command| match command {
        Command::LookupResponse(LookupResponse { request_id, .. }) => {
            (request_id == 1).then_some(())
        }
        _ => None,
    });
}

#[test]
fn acks_are_read_while_earlier_sends_are_blocked() {
    const MESSAGES: u64 = 1_000; // The clients' default for pending messages.
    let server = Server::start(&["--memory-backlog-bytes", "1000000"]);
    let mut client = Client::connected(&server);
    assert_eq!(client.subscribe("t", "s", SubType::Shared, 1), Ok(()));
    assert_eq!(client.produce("t", 1, "p"), Ok(()));
    for sequence in 0..MESSAGES {
        let payload = vec![sequence as u8; 3_000];
        client.publish(1, sequence, &payload);
    }
    client.flow(1, MESSAGES as u32);
    let mut messages = 0;
    let mut receipts = 0;
    while messages < MESSAGES || receipts < MESSAGES {
        let received = client.expect("a message or a receipt", |command| match command {
            Command::Message(it) => Some(Some((it.message_id.ledger_id, it.message_id.entry_id))),
            Command::SendReceipt(receipt) => {
                assert_eq!(receipt.sequence_id, receipts);
                Some(None)
            }
            _ => None,
        });
        let Some((ledger_id, entry_id)) = received else {
            receipts += 1;
            continue;
        };
        assert_eq!(entry_id, messages);
        messages += 1;
        client.send(Ack {
            consumer_id: 1,
            message_id: Values::new(&[MessageId::new(ledger_id, entry_id)]),
            ..Ack::default()
        });
    }
}

#[test]
fn a_stalled_consumer_has_a_bounded_queue_and_blocks_no_other() {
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
    // The slow consumer gets only what its buffers hold. The fast one reads concurrently, to avoid the
    // write timeout.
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
    // Its unacked messages are redelivered after it disconnects.
    drop(slow);
    while got < MESSAGES {
        fast.receive();
        got += 1;
    }
}

#[test]
fn a_declared_frame_length_allocates_no_memory() {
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
fn requests_over_the_quota_are_delayed_and_all_answered() {
    const REQUESTS: u64 = 800;
    /// The quota's burst. Later requests are admitted at 1,000 per second.
    const BURST: u64 = 257;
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
    let at_least = Duration::from_millis(REQUESTS - BURST);
    assert!(started.elapsed() >= at_least, "{:?}", started.elapsed());
}
