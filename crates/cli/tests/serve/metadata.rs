//! Partition counts and schema versions over the Pulsar protocol.

use pelton_testkit::{Client, Server};
use pelton_wire::commands::{Command, GetOrCreateSchema, PartitionedMetadata};
use pelton_wire::{Schema, SchemaType, ServerError};

use crate::embedded::TOPICS;

pub(crate) fn partitions(
    client: &mut Client,
    topic: &str,
    may_create: bool,
) -> Result<u32, ServerError> {
    client.send(PartitionedMetadata {
        topic,
        request_id: 1,
        metadata_auto_creation_enabled: Some(may_create),
    });
    client.expect("a partition count", |command| match command {
        Command::PartitionedMetadataResponse(it) => {
            Some(it.partitions.ok_or_else(|| it.error.unwrap()))
        }
        _ => None,
    })
}

#[test]
fn without_auto_creation_a_missing_topic_is_not_found() {
    let server = Server::start(&["--shards=2", "--default-partitions=3"]);
    server.update("PUT", &format!("{TOPICS}/plain"), "");
    server.update("PUT", &format!("{TOPICS}/p/partitions"), "2");
    let mut client = Client::connected(&server);
    let missing = Err(ServerError::TopicNotFound);
    for (topic, expected) in [
        ("plain", Ok(0)),
        ("p", Ok(2)),
        ("p-partition-1", Ok(0)),
        ("p-partition-2", missing),
        ("non-persistent://public/default/plain", missing),
        ("new", missing),
        ("new", missing),
    ] {
        assert_eq!(partitions(&mut client, topic, false), expected, "{topic}");
    }
    assert_eq!(partitions(&mut client, "new", true), Ok(3));
}

#[test]
fn the_schema_type_none_is_not_registered() {
    let server = Server::start(&[]);
    let mut client = Client::connected(&server);
    let mut register = |schema_type| {
        let schema = Schema {
            schema_type,
            ..Schema::default()
        };
        client.send(GetOrCreateSchema {
            topic: "t",
            schema,
            ..GetOrCreateSchema::default()
        });
        client.expect("a version", |command| match command {
            Command::GetOrCreateSchemaResponse(it) => Some(it.schema_version.map(<[u8]>::to_vec)),
            _ => None,
        })
    };
    assert_eq!(register(SchemaType::None), Some(vec![]));
    assert_eq!(register(SchemaType::String), Some(vec![0; 8]));
    assert_eq!(register(SchemaType::None), Some(vec![]));
}
