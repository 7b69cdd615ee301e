//! Compaction beside an embedded server.

use pelton::server::Server;
use pelton::{Engine, Message};
use pelton_testkit::{TIMEOUT, wait_until};

use crate::embedded::{Ports, TOPICS, both_ports};
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;

#[test]
fn a_job_of_the_server_leaves_continuous_compaction_on() {
    let engine = Engine::in_memory().open().unwrap();
    let topic = engine.topic("prices").open().unwrap();
    topic.set_compaction(true).unwrap();
    let server = both_ports().start(&engine).unwrap();
    let (ports, path) = (Ports::of(&server), format!("{TOPICS}/prices/compaction"));
    let mut producer = topic.producer().open().unwrap();
    let mut send = |value: &str| {
        producer
            .send_message(Message::from(value).key(b"a"))
            .unwrap()
            .wait()
            .unwrap();
    };
    send("1");
    ports.update("PUT", &path, "");
    wait_until(|| ports.get(&path)["status"] == "SUCCESS");
    let properties = ports.get(&format!(
        "{TOPICS}/prices/subscription/__compaction/properties"
    ));
    assert_eq!(properties["compactsContinuously"], "true");
    send("2");
    let mut late = topic.subscribe("s").read_compacted().open().unwrap();
    assert_eq!(late.recv_timeout(TIMEOUT).unwrap().unwrap().payload(), b"2");
}

#[test]
fn a_threshold_is_enforced_without_the_admin_api() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::builder(dir.path()).open().unwrap();
    let topic = engine.topic("prices").open().unwrap();
    let server = both_ports().start(&engine).unwrap();
    let policy = format!("{TOPICS}/prices/compactionThreshold");
    Ports::of(&server).update("POST", &policy, "1");
    server.shutdown(TIMEOUT);
    let _server = Server::builder()
        .pulsar("127.0.0.1:0")
        .start(&engine)
        .unwrap();
    let sender = topic.sender().open().unwrap();
    for value in ["1", "2", "3"] {
        sender
            .send(Message::from(value).key(b"a"))
            .unwrap()
            .wait()
            .unwrap();
    }
    wait_until(|| {
        let stats = engine.stats().unwrap();
        let view = stats.subscription("prices", "__compaction").unwrap();
        view.backlog_messages == 1
    });
}
