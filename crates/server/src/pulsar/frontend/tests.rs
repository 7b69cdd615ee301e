#![expect(clippy::disallowed_types, reason = "the test is a blocking client")]

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pelton_shard::EngineOptions;
use pelton_shard::broker::storage::Durability;
use pelton_wire::commands::{Command, Connect, Ping, Producer, Success};
use pelton_wire::{Split, encode, split};

use crate::server::{Server, ServerOptions};
use crate::state::Limits;

/// Returns the response frame, or `None` if the server closed the connection.
fn call<'a>(mut stream: &TcpStream, command: impl Into<Command<'a>>) -> Option<Vec<u8>> {
    let mut frame = Vec::new();
    encode(command, &mut frame);
    stream.write_all(&frame).unwrap();
    frame.resize(4_096, 0);
    let read = stream.read(&mut frame).unwrap();
    (read > 0).then_some(frame)
}

#[test]
fn a_panic_closes_only_its_connection() {
    let runtime = pelton_shard::open(EngineOptions::default()).unwrap();
    let serving = ServerOptions {
        addresses: vec!["127.0.0.1:0".parse().unwrap()],
        tls_addresses: Vec::new(),
        security: crate::auth::SecurityOptions::default(),
        advertised_host: None,
        advertised: Default::default(),
        durability: Durability::Memory,
        limits: Limits::default(),
        default_partitions: 0,
        cluster_name: crate::ClusterName::default(),
        require_namespaces: false,
    };
    let server = Server::start(&runtime, &serving).unwrap();
    let connect = || {
        let stream = TcpStream::connect(&server.urls()[0]["pulsar://".len()..]).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(60)))
            .unwrap();
        call(&stream, Connect::default()).unwrap();
        stream
    };
    let witness = connect();
    for panics in 1..=2 {
        // The second round needs the listener, and the producer name that the first one held.
        let victim = connect();
        let producer = Producer {
            topic: "t",
            producer_name: Some("p"),
            ..Producer::default()
        };
        let response = call(&victim, producer).unwrap();
        let Ok(Split::Complete { frame, .. }) = split(&response, u32::MAX) else {
            panic!("not a frame")
        };
        assert!(matches!(frame.command, Command::ProducerSuccess(_)));
        assert_eq!(call(&victim, Success::default()), None);
        assert!(call(&witness, Ping {}).is_some());
        assert_eq!(
            server.shared().counters.panics.load(Ordering::Relaxed),
            panics
        );
        assert_eq!(server.open_connections(), 1);
    }
}
