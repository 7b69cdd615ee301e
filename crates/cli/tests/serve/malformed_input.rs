//! Malformed input closes its connection with a logged reason, and affects no other client.

use pelton_testkit::{Client, Server, raw_send_frame, send_frame};
use pelton_wire::commands::{Command, Ping, Seek, SendError, SubType, Success};
use pelton_wire::{MessageId, MessageMetadata, ServerError, encode, encode_entry_before};

const TOPIC: &str = "hostile";

/// An input, and the close reason that it must log.
struct Case {
    name: &'static str,
    is_connected: bool,
    bytes: Vec<u8>,
    reason: &'static str,
}

fn case(name: &'static str, is_connected: bool, bytes: Vec<u8>, reason: &'static str) -> Case {
    Case {
        name,
        is_connected,
        bytes,
        reason,
    }
}

/// Wraps an encoded command in a frame.
fn framed(envelope: &[u8]) -> Vec<u8> {
    let bytes = envelope.len() as u32;
    let lengths = [(bytes + 4).to_be_bytes(), bytes.to_be_bytes()];
    [lengths.as_flattened(), envelope].concat()
}

fn frame_of<'a>(command: impl Into<Command<'a>>) -> Vec<u8> {
    let mut frame = Vec::new();
    encode(command, &mut frame);
    frame
}

/// Returns a SEEK whose message id is nested `levels` deep.
fn nested(levels: usize) -> Vec<u8> {
    let mut id: Vec<u8> = vec![0x08, 1, 0x10, 1];
    for _ in 0..levels {
        let length = id.len() as u8;
        id = [&[0x08, 1, 0x10, 1, 0x3a, length][..], &id].concat();
    }
    let body = [&[0x08, 1, 0x10, 1, 0x1a, id.len() as u8][..], &id].concat();
    // Field 1: the number of the command. Field 28: its body.
    framed(&[&[0x08, 28, 0xe2, 0x01, body.len() as u8][..], &body].concat())
}

/// Returns a SEND that declares this many messages.
fn batch_of(messages: i32) -> Vec<u8> {
    let metadata = MessageMetadata {
        producer_name: "raw",
        num_messages_in_batch: Some(messages),
        ..MessageMetadata::default()
    };
    let mut content = Vec::new();
    encode_entry_before(&metadata, b"x", &mut content);
    content.push(b'x');
    raw_send_frame(1, 1, &content)
}

fn cases() -> Vec<Case> {
    let length = |bytes: u32| bytes.to_be_bytes().to_vec();
    let ping = frame_of(Ping {});
    let success = Success {
        request_id: 1,
        schema: None,
    };
    vec![
        case("huge", false, length(u32::MAX), "4294967295 bytes"),
        case("over 64 KiB", false, length(65_537), "limit is 65536"),
        case("zero", false, length(0), "the minimum is 4"),
        case("three", false, length(3), "the minimum is 4"),
        case(
            "HTTP",
            false,
            b"GET / HTTP/1.1\r\n\r\n".to_vec(),
            "the limit is",
        ),
        case(
            "TLS",
            false,
            vec![0x16, 3, 1, 2, 0, 1, 0, 1],
            "the limit is",
        ),
        case(
            "SEND first",
            false,
            send_frame(1, 1, b"x"),
            "before CONNECT",
        ),
        case(
            "a command longer than its frame",
            false,
            [&ping[..], &[0, 0, 0, 8, 0, 0, 0, 5]].concat(),
            "the command declares 5 bytes, but only 4 remain",
        ),
        case("over 5 MiB", true, length(5_253_121), "limit is 5253120"),
        case("huge later", true, length(0x7fff_ffff), "the limit is"),
        case("three later", true, length(3), "the minimum is 4"),
        case(
            "false length",
            true,
            vec![0, 0, 0, 8, 255, 255, 255, 255],
            "the command declares",
        ),
        case(
            "a varint of 11 bytes",
            true,
            framed(&[&[0x08][..], &[0x80; 10], &[1]].concat()),
            "varint exceeds 10 bytes",
        ),
        case(
            "a varint cut off",
            true,
            framed(&[0x08, 0x80]),
            "truncated varint",
        ),
        case(
            "a field cut off",
            true,
            framed(&[0x08, 18, 0x92, 0x01, 9]),
            "truncated field",
        ),
        case("a group", true, framed(&[0x0b]), "unsupported wire type"),
        case(
            "field 0",
            true,
            framed(&[0x00, 1]),
            "field number out of range",
        ),
        case("nested", true, nested(9), "nested too deep"),
        case("no envelope", true, framed(&[]), "missing"),
        case("no body", true, framed(&[0x08, 5]), "missing"),
        case(
            "unknown",
            true,
            framed(&[0x08, 99, 0x9a, 0x06, 0]),
            "unknown command 99",
        ),
        case(
            "server command",
            true,
            frame_of(success),
            "only servers send",
        ),
        case(
            "CONNECT twice",
            true,
            frame_of(pelton_wire::commands::Connect {
                client_version: "raw",
                ..pelton_wire::commands::Connect::default()
            }),
            "a second CONNECT",
        ),
        case(
            "unknown producer",
            true,
            send_frame(77, 1, b"x"),
            "a producer that is not open",
        ),
        case(
            "no metadata",
            true,
            raw_send_frame(1, 1, &[]),
            "is truncated",
        ),
        case(
            "metadata beyond the frame",
            true,
            raw_send_frame(1, 1, &[0, 0, 0, 9, 1]),
            "metadata declares",
        ),
        case(
            "another magic",
            true,
            raw_send_frame(1, 1, &[0x0e, 0x07, 0, 0, 0, 0]),
            "unknown magic",
        ),
        case(
            "a checksum cut off",
            true,
            raw_send_frame(1, 1, &[0x0e, 0x01, 0]),
            "is truncated",
        ),
    ]
}

#[test]
fn malformed_input_closes_only_its_connection_and_logs_the_reason() {
    let server = Server::start(&[]);
    let mut witness = Client::connected(&server);
    assert_eq!(witness.subscribe(TOPIC, "s", SubType::Exclusive, 1), Ok(()));
    witness.flow(1, 10_000);
    assert_eq!(witness.produce(TOPIC, 2, "witness"), Ok(()));
    let before_kib = server.memory_kib();
    for (number, case) in (0..).zip(cases()) {
        let Case {
            name,
            is_connected,
            bytes,
            reason,
        } = case;
        let mut client = Client::raw(&server);
        if is_connected {
            client.connect();
            let own = format!("of-{number}");
            assert_eq!(client.produce("other", 1, &own), Ok(()), "{name}");
        }
        let peer = client.peer();
        client.write(&bytes);
        client.wait_closed();
        let line = server.expect_log(&[&format!("connection of {peer} closed:")]);
        assert!(line.contains(reason), "{name}: {line}");
        witness.publish(2, number, name.as_bytes());
        witness.receipt(number);
        assert_eq!(witness.receive(), name.as_bytes());
    }
    let grown_kib = server.memory_kib().saturating_sub(before_kib);
    println!("{} malformed frames: {grown_kib} KiB more", cases().len());
    assert!(grown_kib < 16 << 10, "{grown_kib} KiB");
}

#[test]
fn a_wrong_checksum_fails_only_its_message() {
    let server = Server::start(&[]);
    let mut client = Client::connected(&server);
    assert_eq!(client.produce(TOPIC, 1, "p"), Ok(()));
    let mut frame = send_frame(1, 7, b"payload");
    *frame.last_mut().expect("it has bytes") ^= 1;
    client.write(&frame);
    let (code, sequence) = client.expect("SEND_ERROR", |command| match command {
        Command::SendError(SendError {
            error, sequence_id, ..
        }) => Some((error, sequence_id)),
        _ => None,
    });
    assert_eq!((code, sequence), (ServerError::Checksum, 7));
    client.publish(1, 8, b"payload");
    client.receipt(8);
}

#[test]
fn a_send_with_bad_metadata_or_a_bad_count_is_refused_and_not_stored() {
    let server = Server::start(&[]);
    let mut client = server.backlog(SubType::Shared, 0);
    let unreadable = [
        raw_send_frame(1, 1, &[0, 0, 0, 1, 0x0b]),
        raw_send_frame(1, 1, &[0; 4]),
    ];
    for frame in unreadable.into_iter().chain([0, -5, 100_001].map(batch_of)) {
        client.write(&frame);
        let code = client.expect("SEND_ERROR", |command| match command {
            Command::SendError(it) => Some(it.error),
            _ => None,
        });
        assert_eq!(code, ServerError::NotAllowed);
    }
    client.write(&batch_of(100_000));
    client.receipt(1);
    assert_eq!(server.stat("msgBacklog"), 100_000);
}

#[test]
fn frames_may_be_split_at_any_byte() {
    let server = Server::start(&[]);
    let mut client = Client::connected(&server);
    assert_eq!(client.produce(TOPIC, 1, "p"), Ok(()));
    let frames = [send_frame(1, 1, b"first"), send_frame(1, 2, b"second")].concat();
    for byte in &frames {
        client.write(std::slice::from_ref(byte));
    }
    client.receipt(1);
    client.receipt(2);
    // Neither the maximum nesting depth nor an unknown consumer closes the connection.
    client.write(&nested(5));
    client.send(Seek {
        consumer_id: 9,
        request_id: 3,
        message_id: Some(MessageId::EARLIEST),
        message_publish_time: None,
    });
    assert!(
        client
            .response(3)
            .is_err_and(|text| text.contains("ConsumerNotFound"))
    );
    client.ping();
}
