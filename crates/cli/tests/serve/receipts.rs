//! Every stored message gets a receipt, however its producer or connection closes.

use std::net::Shutdown;

use pelton_testkit::{Client, Server, send_frame, send_frame_with};
use pelton_wire::commands::{AccessMode, AuthResponse, CloseProducer, Command, Producer, SubType};
use pelton_wire::{MessageMetadata, encode};

const TOPIC: &str = "/admin/v2/persistent/public/default/t";
const SENT: u64 = 600;

/// Pipelines messages followed by `tail`, runs `end`, and returns how many were stored and receipted.
fn receipted(tail: &[u8], end: impl FnOnce(&Server, &Client)) -> u64 {
    let data = tempfile::tempdir().expect("a directory");
    let data = data.path().to_str().expect("UTF-8");
    let start = || Server::start(&["--shards", "2", "--durability", "synced", "--data", data]);
    let server = start();
    let mut client = server.backlog(SubType::Exclusive, 0);
    let mut frames: Vec<_> = (0..SENT).flat_map(|it| send_frame(1, it, b"m")).collect();
    frames.extend_from_slice(tail);
    client.write(&frames);
    end(&server, &client);
    let mut receipts = 0;
    client.find(|command, _| match command {
        Command::SendReceipt(receipt) => {
            assert_eq!(receipt.sequence_id, receipts);
            receipts += 1;
            (receipts == SENT).then_some(())
        }
        Command::SendError(_) | Command::CloseProducer(_) | Command::Success(_) => Some(()),
        _ => None,
    });
    drop(server);
    assert_eq!(start().stat("msgBacklog"), receipts);
    receipts
}

fn frame<'a>(command: impl Into<Command<'a>>) -> Vec<u8> {
    let mut frame = Vec::new();
    encode(command, &mut frame);
    frame
}

#[test]
fn after_a_half_close() {
    let close = |_: &Server, client: &Client| {
        client.stream.shutdown(Shutdown::Write).expect("a socket");
    };
    assert_eq!(receipted(&[], close), SENT);
}

#[test]
fn before_a_protocol_error() {
    for tail in [
        vec![0xff; 1 << 20],
        send_frame(99, 0, b"no such producer"),
        frame(AuthResponse::default()),
    ] {
        assert_eq!(receipted(&tail, |_, _| {}), SENT);
    }
}

#[test]
fn before_a_producer_is_closed_or_fenced() {
    let close = CloseProducer {
        producer_id: 1,
        ..CloseProducer::default()
    };
    assert_eq!(receipted(&frame(close), |_, _| {}), SENT);
    let fencing = Producer {
        topic: "t",
        producer_id: 3,
        producer_access_mode: Some(AccessMode::ExclusiveWithFencing),
        ..Producer::default()
    };
    receipted(&frame(fencing), |_, _| {});
}

#[test]
fn before_a_termination_an_unload_or_a_shutdown() {
    receipted(&[], |server, _| {
        server.expect(200, "POST", &format!("{TOPIC}/terminate"), "");
    });
    receipted(&[], |server, _| {
        server.update("PUT", &format!("{TOPIC}/unload"), "")
    });
    receipted(&[], |server, _| server.terminate());
}

#[test]
fn a_send_fails_if_the_ttl_would_end_before_its_delay() {
    let server = Server::start(&[]);
    let mut client = server.backlog(SubType::Shared, 0);
    server.post("/admin/v2/persistent/public/default/t/messageTTL", "3600");
    for (sequence_id, minutes) in [(0, 90), (1, 30)] {
        let metadata = MessageMetadata {
            sequence_id,
            deliver_at_time: Some(
                pelton::threading::Clock::new().wall_ms().cast_signed() + minutes * 60_000,
            ),
            ..MessageMetadata::default()
        };
        client.write(&send_frame_with(1, metadata, b"x"));
    }
    let (sequence_id, text) = client.expect("an error", |command| match command {
        Command::SendError(it) => Some((it.sequence_id, it.message.to_owned())),
        Command::SendReceipt(_) => panic!("the message would never be delivered"),
        _ => None,
    });
    assert!(sequence_id == 0 && text.contains("messageTTL"), "{text}");
    client.receipt(1);
    assert_eq!(server.stat("msgBacklog"), 1);
}
