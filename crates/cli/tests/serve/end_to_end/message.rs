//! Test messages. A payload is derived from the message's id, so that a consumer can verify it.

use pelton_wire::commands::Send;
use pelton_wire::{
    MessageMetadata, SchemaType, SingleMessageMetadata, encode_before, encode_entry_before,
    push_single,
};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Layout {
    Single,
    Batch(i32),
    Chunks(i32),
}

/// An Avro record with one optional field, so that all schemas are compatible.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schema {
    /// Names the field.
    pub(super) number: u64,
    /// On the topic to which it was uploaded.
    pub(super) version: u64,
}

impl Schema {
    pub(super) fn definition(number: u64) -> String {
        let field = format!(r#"{{"name":"f{number}","type":"int","default":0}}"#);
        format!(r#"{{"type":"record","name":"R","fields":[{field}]}}"#)
    }

    /// Calls `send` with what a client declares.
    pub(super) fn declare(
        schema: Option<Schema>,
        send: impl FnOnce(Option<pelton_wire::Schema<'_>>),
    ) {
        let definition = schema.map(|it| Schema::definition(it.number));
        send(definition.as_ref().map(|it| pelton_wire::Schema {
            schema_data: it.as_bytes(),
            schema_type: SchemaType::Avro,
            ..pelton_wire::Schema::default()
        }));
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Message {
    /// Unique in a run, and increasing in send order. It travels as the event time.
    pub(super) id: u64,
    pub(super) layout: Layout,
    /// Approximate size of each chunk or batched message.
    pub(super) bytes: usize,
    pub(super) schema: Option<Schema>,
}

impl Message {
    /// How many sequence ids it takes.
    pub(super) fn sequences(&self) -> u64 {
        match self.layout {
            Layout::Batch(count) => count as u64,
            _ => 1,
        }
    }

    /// The payload of each of its entries.
    pub(super) fn payloads(&self) -> Vec<Vec<u8>> {
        let part = |index: i32| {
            format!("{:06}.{index}", self.id)
                .repeat(self.bytes / 8 + 1)
                .into_bytes()
        };
        match self.layout {
            Layout::Single => vec![part(0)],
            Layout::Chunks(count) => (0..count).map(part).collect(),
            Layout::Batch(count) => {
                let mut batch = Vec::new();
                for index in 0..count {
                    push_single(&SingleMessageMetadata::default(), &part(index), &mut batch);
                }
                vec![batch]
            }
        }
    }

    /// Its SEND frames.
    pub(super) fn frames(&self, producer_name: &str, sequence_id: u64) -> Vec<Vec<u8>> {
        let uuid = format!("{producer_name}-{sequence_id}");
        let version = self.schema.map(|it| it.version.to_be_bytes());
        let frame = |(index, payload): (i32, Vec<u8>)| {
            let mut metadata = MessageMetadata {
                producer_name,
                sequence_id,
                publish_time: 4_000_000_000_000 + self.id,
                event_time: Some(self.id),
                schema_version: version.as_ref().map(|it| &it[..]),
                ..MessageMetadata::default()
            };
            match self.layout {
                Layout::Single => {}
                Layout::Batch(count) => {
                    metadata.num_messages_in_batch = Some(count);
                    metadata.highest_sequence_id = Some(sequence_id + self.sequences() - 1);
                }
                Layout::Chunks(count) => {
                    metadata.uuid = Some(&uuid);
                    metadata.chunk_id = Some(index);
                    metadata.num_chunks_from_msg = Some(count);
                    metadata.total_chunk_msg_size = Some(count * payload.len() as i32);
                }
            }
            let send = Send {
                sequence_id,
                num_messages: metadata.num_messages_in_batch,
                highest_sequence_id: metadata.highest_sequence_id,
                is_chunk: Some(metadata.uuid.is_some()),
                ..Send::default()
            };
            let mut command = Vec::new();
            let mut header = Vec::new();
            encode_entry_before(&metadata, &payload, &mut header);
            encode_before(send, header.len() + payload.len(), &mut command);
            [command, header, payload].concat()
        };
        (0..).zip(self.payloads()).map(frame).collect()
    }
}
