//! Chunked messages.

mod integrity;

use pelton_testkit::{Client, Server, send_frame_with};
use pelton_wire::MessageMetadata;
use pelton_wire::commands::SubType;

const TOPIC: &str = "persistent://public/default/large";

fn publish_chunk(producer: &mut Client, id: i32) {
    let metadata = MessageMetadata {
        sequence_id: 7,
        uuid: Some("raw-7"),
        chunk_id: Some(id),
        num_chunks_from_msg: Some(3),
        total_chunk_msg_size: Some(3),
        ..MessageMetadata::default()
    };
    producer.write(&send_frame_with(1, metadata, &[id.to_le_bytes()[0]]));
}

#[test]
fn chunks_go_to_the_consumer_of_the_first_one_and_other_messages_pass() {
    let server = Server::start(&[]);
    let mut producer = Client::connected(&server);
    producer.produce(TOPIC, 1, "raw").expect("a producer");
    let mut consumers = [1, 2].map(|id| {
        let mut consumer = Client::connected(&server);
        let subscribed = consumer.subscribe(TOPIC, "s", SubType::Shared, id);
        subscribed.expect("a consumer");
        consumer
    });
    consumers[0].flow(1, 1);
    publish_chunk(&mut producer, 0);
    assert_eq!(consumers[0].receive(), [0]);
    consumers[1].flow(2, 100);
    publish_chunk(&mut producer, 1);
    publish_chunk(&mut producer, 2);
    producer.publish(1, 8, b"another");
    assert_eq!(consumers[1].receive(), b"another");
    consumers[0].flow(1, 100);
    assert_eq!([consumers[0].receive(), consumers[0].receive()], [[1], [2]]);
}

#[test]
fn resent_chunks_are_deduplicated_by_sequence_and_chunk_id() {
    let server = Server::start(&[]);
    server.post("/admin/v2/namespaces/public/default/deduplication", "true");
    let mut client = server.backlog(SubType::Exclusive, 0);
    for id in [0, 1, 1, 0, 1, 2, 0, 1, 2] {
        publish_chunk(&mut client, id);
    }
    client.publish(1, 8, &[9]);
    client.flow(2, 100);
    assert_eq!([(); 4].map(|()| client.receive()[0]), [0, 1, 2, 9]);
}

#[test]
fn resent_chunks_are_stored_once_across_moves_and_kills() {
    for deduplication in ["true", "false"] {
        let data = tempfile::tempdir().expect("a directory");
        let data = data.path().to_str().expect("UTF-8");
        let start = || Server::start(&["--shards", "2", "--durability", "synced", "--data", data]);
        for (life, ids) in [&[0][..], &[0, 1], &[1, 2], &[2]].into_iter().enumerate() {
            let server = start();
            server.post(
                "/admin/v2/namespaces/public/default/deduplication",
                deduplication,
            );
            let mut client = server.backlog(SubType::Exclusive, 0);
            for &id in ids {
                publish_chunk(&mut client, id);
                client.receipt(7);
            }
            if life == 1 {
                server.update("PUT", "/admin/v2/persistent/public/default/t/unload", "");
            }
        }
        let server = start();
        let mut client = server.backlog(SubType::Exclusive, 0);
        client.publish(1, 8, &[9]);
        client.flow(2, 100);
        assert_eq!([(); 4].map(|()| client.receive()[0]), [0, 1, 2, 9]);
    }
}
