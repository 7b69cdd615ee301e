//! Peak resident memory of one durable shard with the default limit.
//!
//! A target is named `SIDE_SCENE_CLIENTS_mib`, and each client has a topic of its own:
//!
//! | scene | clients |
//! |---|---|
//! | `idle` | producers that have each sent 256 messages of 60 kB |
//! | `stalled` | consumers that read nothing, with two messages of 5 MiB each |
//! | `sending` | producers that each send two messages of 5 MiB, all at once |

use std::process::Command;
use std::thread;
use std::time::Duration;

use pelton::Engine;
use pelton_testkit::{Client, Server, status_kib};
use pelton_wire::commands::{Send, SubType};
use pelton_wire::{MessageMetadata, encode_before, encode_entry_before};

/// Set in the child process that runs the library.
const CHILD: &str = "PELTON_TARGETS_MEMORY_CHILD";

/// The time that dispatch has to fill what stalled consumers can hold.
const FILL_TIME: Duration = Duration::from_secs(2);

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
            thread::sleep(FILL_TIME);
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
    let mut child = Command::new(std::env::current_exe().unwrap());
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
    status_kib(pid, "VmHWM") as f64 / 1_024.0
}

fn library(scene: Scene) -> f64 {
    let dir = crate::data_dir();
    let engine = Engine::builder(dir.path()).open().unwrap();
    let payload = vec![7; scene.bytes];
    let topic = |name: &str| engine.topic(name).open().unwrap();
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
    let server = Server::start_in(crate::data_dir(), &["--log-level=error"]);
    let payload = vec![7; scene.bytes];
    let mut content = Vec::new();
    let metadata = MessageMetadata {
        producer_name: "targets",
        publish_time: 1,
        ..MessageMetadata::default()
    };
    encode_entry_before(&metadata, &payload, &mut content);
    content.extend_from_slice(&payload);
    scene.run(
        |topic| {
            let mut client = Client::connected(&server);
            client.subscribe(topic, "s", SubType::Shared, 0).unwrap();
            client.flow(0, 1_000);
            client
        },
        |topic| {
            let mut client = Client::connected(&server);
            client.produce(topic, 0, "targets").unwrap();
            client
        },
        |client| send_all(client, scene.messages, &content),
        || peak_mib(server.child.id()),
    )
}

/// Sends `content` repeatedly from producer 0. It is not copied, because hundreds send at once.
fn send_all(client: &mut Client, messages: u64, content: &[u8]) {
    for sequence_id in 0..messages {
        let send = Send {
            sequence_id,
            ..Send::default()
        };
        let mut head = Vec::new();
        encode_before(send, content.len(), &mut head);
        client.write(&head);
        client.write(content);
    }
    (0..messages).for_each(|sequence_id| client.receipt(sequence_id));
}
