//! A field that changes the meaning of a command is honoured, or the command is refused.

use pelton_shard::broker::keys::key_hash;
use pelton_testkit::{Client, Server, send_frame_with};
use pelton_wire::commands::{
    Ack, Command, Connect, GetLastMessageId, IntRange, KeySharedMeta, KeySharedMode, Seek, Send,
    SubType, Subscribe, ValidationError,
};
use pelton_wire::{
    MessageId, MessageMetadata, NO_ID, Secret, ServerError, Values, encode_before, encode_entry,
};

const HALVES: [[IntRange; 1]; 2] = [
    [IntRange {
        start: 0,
        end: 32_767,
    }],
    [IntRange {
        start: 32_768,
        end: 65_535,
    }],
];

/// Returns the command that the Java client sends for a reader with `keyHashRange`.
fn reader<'a>(topic: &'a str, name: &'a str, ranges: &'a [IntRange]) -> Subscribe<'a> {
    Subscribe {
        topic,
        subscription: name,
        durable: Some(false),
        start_message_id: Some(MessageId::EARLIEST),
        key_shared_meta: Some(KeySharedMeta {
            key_shared_mode: KeySharedMode::Sticky,
            hash_ranges: Values::new(ranges),
            ..KeySharedMeta::default()
        }),
        ..Subscribe::default()
    }
}

fn open(server: &Server, command: Subscribe<'_>) -> Result<Client, String> {
    let mut client = Client::connected(server);
    client.send(command);
    client.response(0)?;
    client.flow(0, 100);
    client.ping();
    Ok(client)
}

/// Publishes a message for each character, which is its key and its payload.
fn publish(producer: &mut Client, keys: &str) {
    for key in keys.as_bytes().chunks(1) {
        let metadata = MessageMetadata {
            partition_key: Some(key),
            ..MessageMetadata::default()
        };
        producer.write(&send_frame_with(1, metadata, key));
        producer.receipt(0);
    }
}

fn read(client: &mut Client, count: usize) -> String {
    String::from_utf8((0..count).flat_map(|_| client.receive()).collect()).unwrap()
}

fn keys_of([range]: [IntRange; 1]) -> String {
    let hash = |key: &char| i32::from(key_hash(key.to_string().as_bytes()));
    ('0'..='9')
        .filter(|key| (range.start..=range.end).contains(&hash(key)))
        .collect()
}

#[test]
fn readers_with_key_ranges_get_only_their_keys() {
    let server = Server::start(&["--durability", "synced"]);
    let keys = HALVES.map(keys_of);
    assert_eq!([keys[0].len(), keys[1].len()], [3, 7]);
    for topic in ["t", "non-persistent://public/default/t"] {
        let mut readers = [("low", &HALVES[0]), ("high", &HALVES[1])]
            .map(|(name, half)| open(&server, reader(topic, name, half)).unwrap());
        let mut producer = Client::connected(&server);
        producer.produce(topic, 1, "p").unwrap();
        // The second round shows that nothing else follows the first.
        publish(&mut producer, "01234567890123456789");
        for (reader, keys) in readers.iter_mut().zip(&keys) {
            assert_eq!(read(reader, 2 * keys.len()), keys.repeat(2), "{topic}");
        }
    }
}

#[test]
fn key_ranges_apply_to_a_backlog_to_the_last_id_and_after_a_seek() {
    let server = Server::start(&["--durability", "synced"]);
    let mut producer = server.backlog(SubType::Shared, 0);
    publish(&mut producer, "0123456789");
    for (name, half) in [("low", HALVES[0]), ("high", HALVES[1])] {
        let keys = keys_of(half);
        let command = reader("t", name, &half);
        let mut client = Client::connected(&server);
        for _before_and_after_the_seek in 0..2 {
            client.send(command);
            client.response(0).unwrap();
            // One permit at a time, because a skipped message must take none.
            for key in keys.chars() {
                client.flow(0, 1);
                assert_eq!(read(&mut client, 1), key.to_string());
            }
            client.send(GetLastMessageId::default());
            let last = client.expect("the last id", |command| match command {
                Command::GetLastMessageIdResponse(it) => Some(it.last_message_id.entry_id),
                _ => None,
            });
            assert!(keys.ends_with(&last.to_string()), "{last} for {keys}");
            client.send(Seek {
                message_id: Some(MessageId::EARLIEST),
                ..Seek::default()
            });
            client.response(0).unwrap();
        }
    }
    assert_eq!(server.stat("msgBacklog"), 10);
}

#[test]
fn a_subscribe_that_cannot_be_honoured_is_refused() {
    let server = Server::start(&[]);
    let refusal = |command| open(&server, command).expect_err("a refusal");
    let ranged = reader("t", "s", &HALVES[0]);
    let automatic = ranged.key_shared_meta.map(|meta| KeySharedMeta {
        key_shared_mode: KeySharedMode::AutoSplit,
        ..meta
    });
    for command in [
        Subscribe {
            durable: None,
            ..ranged
        },
        Subscribe {
            sub_type: SubType::Shared,
            ..ranged
        },
        Subscribe {
            sub_type: SubType::Failover,
            ..ranged
        },
        Subscribe {
            sub_type: SubType::KeyShared,
            key_shared_meta: automatic,
            ..ranged
        },
    ] {
        assert!(refusal(command).starts_with("NotAllowed: key hash ranges"));
    }
    let too_wide = [IntRange {
        start: 0,
        end: 65_536,
    }];
    assert!(refusal(reader("t", "s", &too_wide)).starts_with("ConsumerAssign"));
    let replicated = Subscribe {
        replicate_subscription_state: Some(true),
        key_shared_meta: None,
        ..ranged
    };
    assert!(refusal(replicated).starts_with("NotAllowed: replicate_subscription_state"));
    assert_eq!(
        server.get("/admin/v2/persistent/public/default"),
        serde_json::json!([])
    );
}

#[test]
fn the_id_of_a_chunked_message_starts_a_reader_at_its_first_chunk() {
    let server = Server::start(&[]);
    let mut producer = server.backlog(SubType::Shared, 3);
    producer.flow(2, 3);
    let ids = [(); 3]
        .map(|()| producer.receive_id())
        .map(|id| MessageId::new(id.0, id.1));
    let start = MessageId {
        first_chunk_message_id: Values::new(&ids[1..2]),
        ..ids[2]
    };
    let mut client = Client::connected(&server);
    client.send(Subscribe {
        start_message_id: Some(start),
        ..reader("t", "r", &[])
    });
    client.response(0).unwrap();
    client.flow(0, 1);
    assert_eq!(client.receive(), [1]);
}

#[test]
fn sends_of_transactions_and_replicators_are_refused() {
    let server = Server::start(&[]);
    let mut client = server.backlog(SubType::Shared, 0);
    let send = Send {
        producer_id: 1,
        ..Send::default()
    };
    let plain = MessageMetadata::default();
    for (send, metadata, cause) in [
        (
            Send {
                txnid_least_bits: Some(7),
                ..send
            },
            plain,
            "Transactions",
        ),
        (
            send,
            MessageMetadata {
                txnid_least_bits: Some(7),
                ..plain
            },
            "Transactions",
        ),
        (
            Send {
                marker: Some(true),
                ..send
            },
            plain,
            "geo-replication",
        ),
        (
            send,
            MessageMetadata {
                marker_type: Some(10),
                ..plain
            },
            "geo-replication",
        ),
        (
            Send {
                message_id: Some(MessageId::new(5, 5)),
                ..send
            },
            plain,
            "geo-replication",
        ),
    ] {
        let mut content = Vec::new();
        let mut frame = Vec::new();
        encode_entry(&metadata, &mut content, |payload| payload.push(0));
        encode_before(send, content.len(), &mut frame);
        client.write(&[frame, content].concat());
        let text = client.expect("a response", |command| match command {
            Command::SendError(it) => Some(format!("{:?}: {}", it.error, it.message)),
            Command::SendReceipt(_) => Some("stored".to_owned()),
            _ => None,
        });
        assert!(
            text.starts_with("NotAllowed") && text.contains(cause),
            "{text}"
        );
    }
    assert_eq!(server.stat("msgBacklog"), 0);
}

#[test]
fn acks_of_transactions_and_of_unreadable_messages_are_logged() {
    let server = Server::start(&[]);
    let mut client = server.backlog(SubType::Shared, 1);
    client.flow(2, 1);
    let (ledger, entry) = client.receive_id();
    let ids = [MessageId::new(ledger, entry)];
    let ack = Ack {
        consumer_id: 2,
        message_id: Values::new(&ids),
        ..Ack::default()
    };
    client.send(Ack {
        txnid_least_bits: Some(7),
        ..ack
    });
    client.ping();
    assert_eq!(server.stat("msgBacklog"), 1);
    server.expect_log(&[&client.peer(), "Transactions"]);
    client.send(Ack {
        validation_error: Some(ValidationError::DecryptionError),
        ..ack
    });
    server.expect_log(&[&format!("entry {ledger}:{entry}"), "DecryptionError"]);
}

#[test]
fn the_client_of_a_proxy_does_not_get_its_rights() {
    let users = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(
        &users,
        format!("proxy:{}\n", bcrypt::hash("secret", 4).unwrap()),
    )
    .unwrap();
    let path = users.path().to_str().unwrap();
    let server = Server::start(&["--password-file", path, "--superuser-roles=proxy"]);
    let own = Connect {
        protocol_version: Some(20),
        auth_method_name: Some("basic"),
        auth_data: Some(Secret(b"proxy:secret")),
        ..Connect::default()
    };
    let refused = Some((NO_ID, ServerError::Authentication, true));
    for (connect, expected) in [
        (
            Connect {
                original_principal: Some(""),
                ..own
            },
            None,
        ),
        (
            Connect {
                original_principal: Some("guest"),
                ..own
            },
            refused,
        ),
        (
            Connect {
                original_auth_data: Some(Secret(b"guest:x")),
                ..own
            },
            refused,
        ),
    ] {
        let mut client = Client::raw(&server);
        client.send(connect);
        let error = client.expect("a response", |command| match command {
            Command::Error(it) => Some(Some((
                it.request_id,
                it.error,
                it.message.contains("proxy roles"),
            ))),
            _ => Some(None),
        });
        assert_eq!(error, expected);
    }
}
