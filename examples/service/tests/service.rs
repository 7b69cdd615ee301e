//! Runs the service. `tests/clients/service.sh` does so with the Python client.
#![expect(clippy::disallowed_types, reason = "the test is a blocking client")]

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const ORDERS: usize = 50;

/// Kills the service if the test fails.
struct Service(Child);

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn request(address: &str, line: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(60)))
        .unwrap();
    let length = body.len();
    write!(
        stream,
        "{line} HTTP/1.0\r\ncontent-length: {length}\r\n\r\n{body}"
    )
    .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn every_accepted_order_is_billed_once_or_still_queued_after_a_clean_stop() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_order-service"));
    command.arg(dir.path()).args(["127.0.0.1:0"; 2]);
    let mut service = Service(command.stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(service.0.stdout.take().unwrap()).lines();
    let ready = lines.next().unwrap().unwrap();
    let (pulsar, http) = ready.split_once(" http://").unwrap();
    TcpStream::connect(pulsar.strip_prefix("ready: pulsar://").unwrap()).unwrap();

    for number in 0..ORDERS {
        let response = request(http, "POST /orders", &format!("order {number}"));
        assert!(response.starts_with("HTTP/1.0 202"), "{response}");
    }
    let metrics = request(http, "GET /metrics", "");
    assert!(metrics.contains(r#"subscription="billing""#), "{metrics}");
    kill(Pid::from_raw(service.0.id().cast_signed()), Signal::SIGTERM).unwrap();
    let report = lines.next().unwrap().unwrap();
    assert!(report.starts_with("clean shutdown"), "{report}");
    assert!(service.0.wait().unwrap().success());

    let engine = pelton::Engine::builder(dir.path()).open().unwrap();
    let stats = engine.metrics().unwrap();
    let backlog = |topic, subscription| {
        let count = stats
            .subscription(topic, subscription)
            .unwrap()
            .backlog_messages;
        let topic = engine.topic(topic).open().unwrap();
        let mut consumer = topic.subscribe(subscription).open().unwrap();
        Vec::from_iter((0..count).map(|_| {
            let message = consumer.recv_message().unwrap();
            let text = String::from_utf8(message.payload().to_vec()).unwrap();
            message.ack();
            text.replace("invoice for ", "")
        }))
    };
    let (billed, queued) = (backlog("invoices", "mailer"), backlog("orders", "billing"));
    assert!(!billed.is_empty() && billed.len() + queued.len() == ORDERS);
    let expected = BTreeSet::from_iter((0..ORDERS).map(|number| format!("order {number}")));
    assert_eq!(BTreeSet::from_iter([billed, queued].concat()), expected);
}
