//! Peak resident memory of one durable shard with the default limit.
//!
//! A target is named `SIDE_SCENE_CLIENTS_mib`, and each client has a topic of its own:
//!
//! | scene | clients |
//! |---|---|
//! | `idle` | producers that have each sent 256 messages of 60 kB |
//! | `stalled` | consumers that read nothing, with two messages of 5 MiB each |
//! | `sending` | producers that each send two messages of 5 MiB, all at once |

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command as Process;
use std::thread;
use std::time::Duration;

use pelton::Engine;
use pelton_wire::commands::{Command, Connect, Flow, Producer, Send, SubType, Subscribe};
use pelton_wire::{MessageMetadata, Split, encode, encode_before, encode_entry_before, split};

use crate::binary::{Server, pelton};

/// Set in the child process that runs the library.
const CHILD: &str = "PELTON_TARGETS_MEMORY_CHILD";

/// The time that dispatch has to fill what stalled consumers can hold.
const SETTLE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
struct Scene {
    clients: usize,
    messages: u64,
    bytes: usize,
    has_consumers: bool,
    is_concurrent: bool,
}

impl Scene {
    fn named(name: &str, clients: usize) -> Scene {
        let (messages, bytes) = match name {
            "idle" => (256, 60_000),
            _ => (2, 5 << 20),
        };
        Scene {
            clients,
            messages,
            bytes,
            has_consumers: name == "stalled",
            is_concurrent: name == "sending",
        }
    }

    /// Runs the scene, and returns `measure` while all clients are still open.
    fn run<C, P: std::marker::Send>(
        self,
        subscribe: impl Fn(&str) -> C,
        produce: impl Fn(&str) -> P,
        send_all: impl Fn(&mut P) + Sync,
        measure: impl Fn() -> f64,
    ) -> f64 {
        let topics = Vec::from_iter((0..self.clients).map(|i| format!("t{i}")));
        let subscribed = topics.iter().filter(|_| self.has_consumers);
        let _consumers = Vec::from_iter(subscribed.map(|topic| subscribe(topic)));
        let mut producers = Vec::from_iter(topics.iter().map(|topic| produce(topic)));
        thread::scope(|scope| {
            for producer in &mut producers {
                match self.is_concurrent {
                    true => drop(scope.spawn(|| send_all(producer))),
                    false => send_all(producer),
                }
            }
        });
        if self.has_consumers {
            thread::sleep(SETTLE);
        }
        measure()
    }
}

pub(crate) fn peak(name: &str) -> Option<f64> {
    let parts = Vec::from_iter(name.split('_'));
    let scene = Scene::named(parts[1], parts[2].parse().expect("a number of clients"));
    if parts[0] == "server" {
        return Some(server(scene));
    }
    if std::env::var_os(CHILD).is_some() {
        println!("{}", library(scene));
        return None;
    }
    let mut child = Process::new(std::env::current_exe().unwrap());
    let output = child.arg(name).env(CHILD, "1").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    Some(
        String::from_utf8(output.stdout)
            .unwrap()
            .trim()
            .parse()
            .unwrap(),
    )
}

fn peak_mib(pid: u32) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let mut words = status.split_whitespace().skip_while(|it| *it != "VmHWM:");
    words.nth(1).unwrap().parse::<f64>().unwrap() / 1_024.0
}

fn library(scene: Scene) -> f64 {
    let dir = crate::data_dir();
    let engine = Engine::builder(dir.path()).open().unwrap();
    let (payload, topic) = (vec![7; scene.bytes], |name: &str| {
        engine.topic(name).open().unwrap()
    });
    scene.run(
        |name| topic(name).subscribe("s").open().unwrap(),
        |name| topic(name).producer().open().unwrap(),
        |producer| {
            for _ in 0..scene.messages {
                producer.send(&payload).unwrap();
            }
            producer.flush().unwrap();
        },
        || peak_mib(std::process::id()),
    )
}

fn server(scene: Scene) -> f64 {
    let dir = crate::data_dir();
    let mut command = pelton("serve --listen 127.0.0.1:0 --admin 127.0.0.1:0 --shard-port-base 0");
    // These clients do not answer PING.
    command.args(["--keep-alive-s", "3600", "--log-level", "error", "--data"]);
    let mut server = Server(command.arg(dir.path()).spawn().unwrap());
    let mut lines = BufReader::new(server.0.stdout.take().unwrap()).lines();
    let ready = lines.next().expect("the server starts").unwrap();
    let address = ready.split(' ').find_map(|it| it.strip_prefix("pulsar://"));
    let connect = || Client::connect(address.expect("a service URL"));
    let (payload, mut content) = (vec![7; scene.bytes], Vec::new());
    let metadata = MessageMetadata {
        producer_name: "targets",
        publish_time: 1,
        ..MessageMetadata::default()
    };
    encode_entry_before(&metadata, &payload, &mut content);
    content.extend_from_slice(&payload);
    scene.run(
        |topic| connect().subscribe(topic),
        |topic| connect().produce(topic),
        |client| client.send_all(scene.messages, &content),
        || peak_mib(server.0.id()),
    )
}

/// A connection with at most one producer or consumer, whose id is 0.
struct Client {
    stream: TcpStream,
    received: Vec<u8>,
}

impl Client {
    fn connect(address: &str) -> Client {
        let mut client = Client {
            stream: TcpStream::connect(address).unwrap(),
            received: Vec::new(),
        };
        client.write(Connect {
            client_version: "targets",
            protocol_version: Some(20),
            ..Connect::default()
        });
        client.expect(|it| matches!(it, Command::Connected(_)));
        client
    }

    fn subscribe(mut self, topic: &str) -> Client {
        self.write(Subscribe {
            topic,
            subscription: "s",
            sub_type: SubType::Shared,
            ..Subscribe::default()
        });
        self.expect(|it| matches!(it, Command::Success(_)));
        self.write(Flow {
            consumer_id: 0,
            message_permits: 1_000,
        });
        self
    }

    fn produce(mut self, topic: &str) -> Client {
        self.write(Producer {
            topic,
            ..Producer::default()
        });
        self.expect(|it| matches!(it, Command::ProducerSuccess(_)));
        self
    }

    fn send_all(&mut self, messages: u64, content: &[u8]) {
        for sequence_id in 0..messages {
            let (mut head, mut send) = (Vec::new(), Send::default());
            send.sequence_id = sequence_id;
            encode_before(send, content.len(), &mut head);
            self.stream.write_all(&head).unwrap();
            self.stream.write_all(content).unwrap();
        }
        for _ in 0..messages {
            self.expect(|it| matches!(it, Command::SendReceipt(_)));
        }
    }

    fn write<'a>(&mut self, command: impl Into<Command<'a>>) {
        let mut frame = Vec::new();
        encode(command, &mut frame);
        self.stream.write_all(&frame).unwrap();
    }

    /// Reads the next command, which must satisfy `is_expected`.
    fn expect(&mut self, is_expected: impl Fn(&Command<'_>) -> bool) {
        loop {
            if let Split::Complete { frame, bytes } = split(&self.received, u32::MAX).unwrap() {
                assert!(is_expected(&frame.command), "{:?}", frame.command);
                self.received.drain(..bytes);
                return;
            }
            let mut piece = [0; 4_096];
            let read = self.stream.read(&mut piece).unwrap();
            assert!(read > 0, "the server closed the connection");
            self.received.extend_from_slice(&piece[..read]);
        }
    }
}
