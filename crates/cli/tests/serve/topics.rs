//! Automatic creation of topics and partitions.

use pelton_testkit::{Client, Server};
use pelton_wire::commands::{
    Command, GetTopicsOfNamespace, MetadataOutcome, PartitionedMetadata, SubType, Subscribe,
};

/// Requests a topic's partition count.
fn partitions(client: &mut Client, topic: &str, may_create: bool) -> u32 {
    client.send(PartitionedMetadata {
        topic,
        request_id: 1,
        metadata_auto_creation_enabled: Some(may_create),
    });
    client.expect("partitions", |command| match command {
        Command::PartitionedMetadataResponse(answer) => {
            assert_eq!(answer.response, Some(MetadataOutcome::Success));
            answer.partitions
        }
        _ => None,
    })
}

fn topics(client: &mut Client) -> Vec<String> {
    client.send(GetTopicsOfNamespace {
        request_id: 2,
        namespace: "public/default",
        ..GetTopicsOfNamespace::default()
    });
    client.expect("topics", |command| match command {
        Command::GetTopicsOfNamespaceResponse(answer) => {
            Some(answer.topics.into_iter().map(str::to_owned).collect())
        }
        _ => None,
    })
}

/// Subscribes without creating the topic. Returns the error code if refused.
fn subscribe_existing(client: &mut Client, topic: &str, id: u64) -> Result<(), String> {
    client.send(Subscribe {
        topic,
        subscription: "s",
        sub_type: SubType::Shared,
        consumer_id: id,
        request_id: id,
        force_topic_creation: Some(false),
        ..Subscribe::default()
    });
    let answer = client.response(id);
    answer.map_err(|text| text.split(':').next().unwrap_or_default().to_owned())
}

#[test]
fn a_metadata_request_creates_a_topic_with_usable_partitions() {
    let server = Server::start(&["--default-partitions", "3"]);
    let mut client = Client::connected(&server);
    assert_eq!(client.produce("plain", 1, "p"), Ok(()));
    assert_eq!(partitions(&mut client, "plain", true), 0);
    let missing = crate::metadata::partitions(&mut client, "parted", false);
    assert_eq!(missing, Err(pelton_wire::ServerError::TopicNotFound));
    assert_eq!(topics(&mut client), ["persistent://public/default/plain"]);
    assert_eq!(partitions(&mut client, "parted", true), 3);
    assert_eq!(partitions(&mut client, "public/default/parted", false), 3);
    assert_eq!(partitions(&mut client, "parted-partition-1", true), 0);
    let named = |number| format!("persistent://public/default/parted-partition-{number}");
    let mut all: Vec<String> = (0..3).map(named).collect();
    all.push("persistent://public/default/plain".into());
    assert_eq!(topics(&mut client), all);

    let refused = client
        .produce("parted", 2, "p")
        .expect_err("the parent of partitions is not a topic");
    assert!(refused.contains("NotAllowed"), "{refused}");
    let refused = client.subscribe("parted", "s", SubType::Shared, 3);
    assert!(refused.is_err_and(|text| text.contains("NotAllowed")));
    let refused = client.produce("parted-partition-3", 4, "p");
    assert!(refused.is_err_and(|text| text.contains("TopicNotFound")));
    // A partition exists before its first use.
    assert_eq!(
        subscribe_existing(&mut client, "parted-partition-2", 5),
        Ok(())
    );
    assert_eq!(client.produce("parted-partition-2", 6, "p"), Ok(()));
    client.flow(5, 10);
    client.publish(6, 1, b"to the third");
    let partition = client.expect("a message", |command| match command {
        Command::Message(message) => Some(message.message_id.partition),
        _ => None,
    });
    assert_eq!(partition, Some(2));
}

#[test]
fn without_auto_creation_a_missing_topic_is_refused() {
    let server = Server::start(&[]);
    let mut client = Client::connected(&server);
    let missing = Err("TopicNotFound".to_owned());
    assert_eq!(subscribe_existing(&mut client, "found", 1), missing);
    assert_eq!(
        subscribe_existing(&mut client, "found-partition-0", 2),
        missing
    );
    assert!(topics(&mut client).is_empty(), "nothing was created");
    assert_eq!(client.produce("found", 3, "p"), Ok(()));
    assert_eq!(subscribe_existing(&mut client, "found", 1), Ok(()));
    client.flow(1, 1);
    client.publish(3, 1, b"there");
    assert_eq!(client.receive(), b"there");
}
