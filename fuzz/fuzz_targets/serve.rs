//! Fuzzes one server connection while a second one checks that the server stays responsive.
//!
//! Each step of an input sends a valid command with small ids that often collide, a mutated
//! recorded frame, or raw bytes. The first byte decides whether CONNECT is sent first. The client
//! then stops writing and reads until EOF.
//!
//! The server must not panic, must close the connection, and must reply only with valid server
//! frames. Topics accumulate, so it is restarted periodically to stay within libFuzzer's memory
//! limit.
#![cfg_attr(fuzzing, no_main)]
#![expect(
    clippy::disallowed_types,
    reason = "the fuzzer is a blocking TCP client"
)]

mod entry;
#[cfg(all(test, not(fuzzing)))]
#[expect(dead_code, reason = "this target has no regression inputs")]
mod inputs;

use std::cell::RefCell;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::LazyLock;
use std::time::Duration;

use pelton_server::{Limits, SecurityOptions, Server, ServerOptions};
use pelton_shard::broker::storage::Durability;
use pelton_shard::{EngineOptions, Runtime};
use pelton_wire::commands::{
    Ack, AckType, CloseConsumer, CloseProducer, Command, Connect, ConsumerStats, Flow,
    GetLastMessageId, Lookup, PartitionedMetadata, Ping, Producer, RedeliverUnacknowledgedMessages,
    Seek, Send, Sender, SubType, Subscribe, Unsubscribe,
};
use pelton_wire::{
    MessageId, MessageMetadata, Split, Values, encode, encode_before, encode_entry_before, split,
};

/// Number of inputs between server restarts.
const INPUTS_PER_SERVER: u32 = 2_000;

/// A connection still open after this long is considered hung.
const TIMEOUT: Duration = Duration::from_secs(15);

/// One recorded frame per command, as a basis for mutation.
static RECORDED: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let lines = include_str!("every_field.tsv").lines();
    lines
        .filter(|line| !line.starts_with('#'))
        .map(recorded)
        .collect()
});

fn recorded(line: &str) -> Vec<u8> {
    let text = line.rsplit('\t').next().unwrap_or_default();
    let byte = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).expect("hexadecimal");
    (0..text.len()).step_by(2).map(byte).collect()
}

thread_local! {
    static SERVED: RefCell<Option<Fixture>> = const { RefCell::new(None) };
}

/// A server and a well-behaved connection to it.
struct Fixture {
    runtime: Runtime,
    server: Server,
    address: String,
    witness: TcpStream,
    inputs_left: u32,
}

impl Fixture {
    fn start() -> Fixture {
        let runtime = pelton_shard::open(EngineOptions::default()).expect("an engine in memory");
        let serving = ServerOptions {
            addresses: vec!["127.0.0.1:0".parse().expect("an address")],
            tls_addresses: Vec::new(),
            security: SecurityOptions::default(),
            advertised_host: None,
            advertised: Default::default(),
            durability: Durability::Memory,
            limits: Limits::default(),
            default_partitions: 0,
            cluster_name: pelton_server::ClusterName::default(),
            require_namespaces: false,
        };
        let server = Server::start(&runtime, &serving).expect("a port");
        let url = server.urls()[0].as_str();
        let address = url.strip_prefix("pulsar://").unwrap_or(url).to_owned();
        let mut witness = connect(&address);
        let mut hello = Vec::new();
        encode(connect_command(), &mut hello);
        witness.write_all(&hello).expect("it listens");
        Fixture {
            runtime,
            server,
            address,
            witness,
            inputs_left: INPUTS_PER_SERVER,
        }
    }

    fn check(&mut self, script: &[u8]) {
        let mut stream = connect(&self.address);
        // The server may close the connection before reading everything.
        let _ = stream.write_all(script);
        let _ = stream.shutdown(Shutdown::Write);
        let mut answers = Vec::new();
        if let Err(error) = stream.read_to_end(&mut answers) {
            let reset = error.kind() == std::io::ErrorKind::ConnectionReset;
            assert!(reset, "the connection was not closed: {error}");
        }
        of_a_server(&answers);
        self.witness_is_served();
    }

    fn witness_is_served(&mut self) {
        let mut ping = Vec::new();
        encode(Ping {}, &mut ping);
        self.witness
            .write_all(&ping)
            .expect("the witness is connected");
        let (pong, mut received) = (pong(), Vec::new());
        // The first PONG is preceded by CONNECTED. libFuzzer looks for hangs with a periodic signal,
        // and `read_exact` repeats a read that it interrupts.
        while !received.ends_with(&pong) {
            let mut byte = [0];
            (self.witness.read_exact(&mut byte)).expect("the server replies to the witness");
            received.extend(byte);
        }
    }
}

fn pong() -> Vec<u8> {
    let mut pong = Vec::new();
    encode(pelton_wire::commands::Pong {}, &mut pong);
    pong
}

fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).expect("it listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    stream.set_write_timeout(Some(TIMEOUT)).expect("a socket");
    stream
}

fn of_a_server(mut answers: &[u8]) {
    // Closing the connection may truncate the last frame.
    while let Split::Complete { frame, bytes } = split(answers, u32::MAX).expect("frames") {
        let sender = frame.command.sender();
        assert_ne!(sender, Sender::Client, "{:?}", frame.command);
        answers = &answers[bytes..];
    }
}

fn connect_command() -> Connect<'static> {
    Connect {
        client_version: "fuzz",
        protocol_version: Some(20),
        ..Connect::default()
    }
}

fn check(data: &[u8]) {
    let script = script(data);
    SERVED.with_borrow_mut(|served| {
        let alive = served.get_or_insert_with(Fixture::start);
        alive.check(&script);
        alive.inputs_left -= 1;
        if alive.inputs_left == 0
            && let Some(Fixture {
                runtime, server, ..
            }) = served.take()
        {
            server.drain();
            let report = runtime.shutdown(TIMEOUT, false);
            assert!(report.stored, "{report}");
        }
    });
}

/// Decodes an input into the bytes that the client sends.
fn script(data: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let Some((&first, mut rest)) = data.split_first() else {
        return out;
    };
    if first % 8 != 0 {
        encode(connect_command(), &mut out);
    }
    while let [kind, a, b, tail @ ..] = rest {
        rest = tail;
        match kind % 24 {
            22 => {
                let taken = rest.len().min(usize::from(*a) % 32);
                out.extend_from_slice(&rest[..taken]);
                rest = &rest[taken..];
            }
            23 => {
                let taken = rest.len().min(2 * (usize::from(*b) % 8));
                mutated(*a, &rest[..taken], &mut out);
                rest = &rest[taken..];
            }
            kind => valid(kind, *a, *b, &mut out),
        }
    }
    out
}

/// Applies (offset, value) pairs to a recorded frame, preserving its length fields.
fn mutated(which: u8, changes: &[u8], out: &mut Vec<u8>) {
    let mut frame = RECORDED[usize::from(which) % RECORDED.len()].clone();
    for [place, value] in changes.as_chunks().0 {
        let places = frame.len() - 8;
        frame[8 + usize::from(*place) % places] = *value;
    }
    out.extend_from_slice(&frame);
}

fn valid(kind: u8, a: u8, b: u8, out: &mut Vec<u8>) {
    const TOPICS: [&str; 4] = [
        "a",
        "non-persistent://public/default/b",
        "c-partition-1",
        "d",
    ];
    const SUBSCRIPTIONS: [&str; 2] = ["s", "t"];
    let id = u64::from(a % 4);
    let request_id = u64::from(b);
    let topic = TOPICS[usize::from(b) % TOPICS.len()];
    let subscription = SUBSCRIPTIONS[usize::from(b / 4) % 2];
    let message_id = match b % 4 {
        0 => MessageId::EARLIEST,
        1 => MessageId::LATEST,
        _ => MessageId::new(u64::from(b / 64), u64::from(a / 4)),
    };
    let command: Command<'_> = match kind {
        0..=2 => Producer {
            topic,
            producer_id: id,
            request_id,
            producer_name: (a / 4).is_multiple_of(2).then_some("p"),
            ..Producer::default()
        }
        .into(),
        3..=5 => Subscribe {
            topic,
            subscription,
            sub_type: [
                SubType::Exclusive,
                SubType::Shared,
                SubType::Failover,
                SubType::KeyShared,
            ][usize::from(a / 4 % 4)],
            consumer_id: id,
            request_id,
            durable: Some((a / 16).is_multiple_of(2)),
            ..Subscribe::default()
        }
        .into(),
        6..=9 => return publish(id, b, out),
        10 | 11 => Flow {
            consumer_id: id,
            message_permits: u32::from(b) * 10,
        }
        .into(),
        12 => {
            return encode(
                Ack {
                    consumer_id: id,
                    ack_type: [AckType::Individual, AckType::Cumulative][usize::from(a / 4 % 2)],
                    message_id: Values::new(std::slice::from_ref(&message_id)),
                    request_id: (a / 8).is_multiple_of(2).then_some(request_id),
                    ..Ack::default()
                },
                out,
            );
        }
        13 => {
            return encode(
                RedeliverUnacknowledgedMessages {
                    consumer_id: id,
                    message_ids: Values::new(std::slice::from_ref(&message_id)),
                    consumer_epoch: None,
                },
                out,
            );
        }
        14 => Seek {
            consumer_id: id,
            request_id,
            message_id: (a / 4).is_multiple_of(2).then_some(message_id),
            message_publish_time: Some(u64::from(b)),
        }
        .into(),
        15 => Unsubscribe {
            consumer_id: id,
            request_id,
            force: Some((a / 4).is_multiple_of(2)),
        }
        .into(),
        16 => CloseConsumer {
            consumer_id: id,
            request_id,
            ..CloseConsumer::default()
        }
        .into(),
        17 => CloseProducer {
            producer_id: id,
            request_id,
            ..CloseProducer::default()
        }
        .into(),
        18 => GetLastMessageId {
            consumer_id: id,
            request_id,
        }
        .into(),
        19 => ConsumerStats {
            consumer_id: id,
            request_id,
        }
        .into(),
        20 => Lookup {
            topic,
            request_id,
            ..Lookup::default()
        }
        .into(),
        _ => PartitionedMetadata {
            topic,
            request_id,
            ..PartitionedMetadata::default()
        }
        .into(),
    };
    encode(command, out);
}

fn publish(producer_id: u64, payload: u8, out: &mut Vec<u8>) {
    let metadata = MessageMetadata {
        producer_name: "p",
        sequence_id: u64::from(payload),
        publish_time: 1,
        deliver_at_time: payload.is_multiple_of(16).then_some(i64::MAX / 2),
        ..MessageMetadata::default()
    };
    let mut content = Vec::new();
    encode_entry_before(&metadata, &[payload], &mut content);
    content.push(payload);
    let send = Send {
        producer_id,
        sequence_id: u64::from(payload),
        ..Send::default()
    };
    encode_before(send, content.len(), out);
    out.extend_from_slice(&content);
}

#[cfg(not(any(fuzzing, test)))]
use entry::main;

#[cfg(all(test, not(fuzzing)))]
mod tests {
    #[test]
    fn generated_scripts_terminate_and_do_not_affect_other_connections() {
        crate::inputs::each(3_000, 120, super::check);
    }
}
