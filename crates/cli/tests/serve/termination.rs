//! Terminating a topic.

use pelton_testkit::Server;
use pelton_wire::commands::{Command, SubType};
use serde_json::{Value, json};

use crate::embedded::TOPICS;

fn terminate(server: &Server, topic: &str) -> Value {
    let path = format!("{TOPICS}/{topic}/terminate");
    server.expect(200, "POST", &path, "")
}

#[test]
fn producers_are_closed_and_the_last_id_is_returned() {
    let server = Server::start(&["--shards=2", "--durability=synced"]);
    let mut client = server.backlog(SubType::Shared, 2);
    client.flow(2, 2);
    let ids = [(); 2].map(|()| client.receive_id());
    ids.into_iter().for_each(|id| client.ack(2, id));
    let last =
        json!({"ledgerId": ids[1].0, "entryId": ids[1].1, "partitionIndex": -1, "batchIndex": -1});
    assert_eq!(terminate(&server, "t"), last);
    client.expect("CLOSE_PRODUCER", |command| {
        matches!(command, Command::CloseProducer(_)).then_some(())
    });
    let refusal = client.produce("t", 1, "p").unwrap_err();
    assert!(refusal.starts_with("TopicTerminated"), "{refusal}");
    assert_eq!(terminate(&server, "t"), last);
}

#[test]
fn an_empty_partition_has_no_last_entry() {
    let server = Server::start(&[]);
    server.update("PUT", &format!("{TOPICS}/p/partitions"), "2");
    let none = json!({"ledgerId": -1, "entryId": -1, "partitionIndex": 1, "batchIndex": -1});
    assert_eq!(terminate(&server, "p-partition-1"), none);
}
