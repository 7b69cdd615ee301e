//! Replies overtake the messages that wait for a slow consumer.

use pelton_testkit::{Client, Server, send_frame};
use pelton_wire::commands::{
    CloseConsumer, Command, GetLastMessageId, Ping, Seek, SubType, Unsubscribe,
};
use pelton_wire::{MessageId, encode};

const BACKLOG_BYTES: usize = 8 << 20;

/// Returns once consumer 2 of `client` has more messages of `bytes` than its connection can hold.
fn congest(server: &Server, client: &mut Client, bytes: usize) {
    // A fixed buffer, which otherwise grows to hold the whole backlog.
    let socket = socket2::SockRef::from(&client.stream);
    socket.set_recv_buffer_size(64 << 10).unwrap();
    assert_eq!(client.subscribe("t", "s", SubType::Exclusive, 2), Ok(()));
    client.flow(2, 1_000_000);
    publish(server, "p", bytes);
}

fn publish(server: &Server, name: &str, bytes: usize) {
    let mut producer = Client::connected(server);
    assert_eq!(producer.produce("t", 1, name), Ok(()));
    let messages = (BACKLOG_BYTES / bytes) as u64;
    for sequence in 0..messages {
        producer.publish(1, sequence, &vec![0; bytes]);
        if sequence % 500 == 0 || sequence == messages - 1 {
            producer.receipt(sequence);
        }
    }
}

/// Sends `request`, and returns how many bytes of messages the server sends between reading it and
/// the reply. What has reached the client's own buffer by then does not count.
fn bytes_ahead(
    server: &Server,
    client: &mut Client,
    request: &[u8],
    is_reply: impl Fn(&Command<'_>) -> bool,
) -> usize {
    client.write(request);
    // Each round trip takes the shard a turn, and no reply needs as many.
    let mut other = Client::connected(server);
    (0..10).for_each(|_| other.ping());
    let arrived = client.unread_bytes();
    let mut ahead = 0;
    client.expect_entry("the reply", |command, content| {
        if let Command::Message(_) = command {
            ahead += content.len();
        }
        is_reply(&command).then_some(())
    });
    ahead.saturating_sub(arrived)
}

fn frame<'a>(command: impl Into<Command<'a>>) -> Vec<u8> {
    let mut frame = Vec::new();
    encode(command, &mut frame);
    frame
}

fn is_success(command: &Command<'_>) -> bool {
    matches!(command, Command::Success(it) if it.request_id == 9)
}

/// Checks the reply to `request` behind entries of `bytes`, on a connection that has sent CONNECT.
fn check_overtakes(server: &Server, client: &mut Client, bytes: usize, request: &[u8]) {
    assert_eq!(client.produce("other", 1, "q"), Ok(()));
    congest(server, client, bytes);
    let is_reply = |command: &Command<'_>| !matches!(command, Command::Message(_));
    let ahead = bytes_ahead(server, client, request, is_reply);
    let entry = bytes + 64;
    assert!(ahead <= entry.max(64 << 10), "{ahead} behind {bytes}");
    assert_eq!(client.receive().len(), bytes);
}

pub(crate) fn check_pong_overtakes(server: &Server, mut client: Client, bytes: usize) {
    check_overtakes(server, &mut client, bytes, &frame(Ping {}));
}

#[test]
fn a_reply_is_behind_at_most_one_entry_or_64_kib() {
    let last_id = GetLastMessageId {
        consumer_id: 2,
        request_id: 9,
    };
    for (bytes, request) in [
        (1_000, frame(Ping {})),
        (10_000, send_frame(1, 0, b"body")),
        (40_000, frame(last_id)),
        (500_000, frame(Ping {})),
    ] {
        let server = Server::start(&[]);
        check_overtakes(&server, &mut Client::connected(&server), bytes, &request);
    }
}

/// A burst into an open window raises the limit on unsent data, which must not outlast the window.
#[test]
fn the_bound_holds_when_a_fast_consumer_stops_reading() {
    let server = Server::start(&[]);
    let mut client = Client::connected(&server);
    let socket = socket2::SockRef::from(&client.stream);
    socket.set_recv_buffer_size(512 << 10).unwrap();
    assert_eq!(client.subscribe("t", "s", SubType::Exclusive, 2), Ok(()));
    publish(&server, "first", 10_000);
    client.flow(2, 1_000_000);
    (0..400).for_each(|_| _ = client.receive());
    publish(&server, "second", 10_000);
    let is_pong = |command: &Command<'_>| matches!(command, Command::Pong(_));
    let ahead = bytes_ahead(&server, &mut client, &frame(Ping {}), is_pong);
    assert!(ahead <= 64 << 10, "{ahead}");
}

#[test]
fn no_message_follows_a_close_an_unsubscribe_or_a_seek() {
    let consumer_id = 2;
    let request_id = 9;
    for request in [
        frame(CloseConsumer {
            consumer_id,
            request_id,
            ..CloseConsumer::default()
        }),
        frame(Unsubscribe {
            consumer_id,
            request_id,
            ..Unsubscribe::default()
        }),
        frame(Seek {
            consumer_id,
            request_id,
            message_id: Some(MessageId::EARLIEST),
            message_publish_time: None,
        }),
    ] {
        let server = Server::start(&[]);
        let mut client = Client::connected(&server);
        congest(&server, &mut client, 10_000);
        let ahead = bytes_ahead(&server, &mut client, &request, is_success);
        assert!(ahead <= 64 << 10, "{ahead}");
        // A message of another consumer, which would be behind any that were left.
        assert_eq!(client.subscribe("u", "s", SubType::Exclusive, 3), Ok(()));
        assert_eq!(client.produce("u", 1, "q"), Ok(()));
        client.flow(3, 1);
        client.publish(1, 0, b"last");
        assert_eq!(client.receive(), b"last");
    }
}

#[test]
fn closing_a_consumer_keeps_the_waiting_messages_of_another() {
    let server = Server::start(&[]);
    let mut client = Client::connected(&server);
    assert_eq!(client.subscribe("t", "kept", SubType::Exclusive, 3), Ok(()));
    client.flow(3, 1_000_000);
    congest(&server, &mut client, 10_000);
    client.send(CloseConsumer {
        consumer_id: 2,
        request_id: 9,
        ..CloseConsumer::default()
    });
    let mut next = 0;
    let mut is_closed = false;
    while next < (BACKLOG_BYTES / 10_000) as u64 || !is_closed {
        client.expect_entry("a frame", |command, content| {
            is_closed |= is_success(&command);
            if let Command::Message(message) = command {
                pelton_wire::Entry::decode(content).expect("an intact entry");
                match message.consumer_id {
                    3 => {
                        assert_eq!(message.message_id.entry_id, next);
                        next += 1;
                    }
                    _ => assert!(!is_closed, "a message after the close"),
                }
            }
            Some(())
        });
    }
}
