//! Reads, uploads and deletes the schema of a topic.

use std::collections::BTreeMap;

use pelton_wire::SchemaType;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::State;
use super::answer::{Answer, Answered, Failure};
use super::ask::record;
use super::route::Asked;
use super::topics::number;
use crate::catalog::StoredSchema;
use crate::topic::TopicPath;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Upload {
    r#type: String,
    schema: Option<String>,
    properties: Option<BTreeMap<String, String>>,
    name: Option<String>,
}

pub(super) async fn answer(
    state: &State,
    named: TopicPath,
    version: &[&str],
    asked: &Asked<'_>,
) -> Answered {
    let catalog = &state.shared.catalog;
    let body = match asked.method.as_str() {
        "POST" => {
            let schema = parse(asked.body, &named)?;
            let version = record(catalog.register_schema(named, schema)).await?;
            Some(json!({ "version": { "version": version } }))
        }
        "DELETE" => record(catalog.delete_schema(named, asked.flag("force", false)?))
            .await?
            .map(|version| json!({ "version": version })),
        _ => record(catalog.schema(named, version.first().copied().map(number).transpose()?))
            .await?
            .map(|it| describe(it.version, &it.schema)),
    };
    Ok(Answer::json(&body.ok_or_else(|| {
        Failure::not_found("the topic has no such schema")
    })?))
}

fn describe(version: u64, schema: &StoredSchema) -> Value {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let properties: Map<_, _> = schema
        .properties
        .iter()
        .map(|(key, value)| (text(key), text(value).into()))
        .collect();
    let pair =
        (schema.schema_type() == SchemaType::KeyValue).then(|| decode_key_value(&schema.data));
    json!({
        "version": version,
        "type": type_name(schema.schema_type()),
        "timestamp": 0,
        "data": pair.flatten().unwrap_or_else(|| text(&schema.data)),
        "properties": properties,
    })
}

fn parse(body: &[u8], topic: &TopicPath) -> Result<StoredSchema, Failure> {
    let upload: Upload = serde_json::from_slice(body)
        .map_err(|error| Failure::bad(format!("invalid schema upload: {error}")))?;
    let wanted = upload
        .r#type
        .to_ascii_uppercase()
        .replace("BOOLEAN", "BOOL");
    let schema_type = (1..)
        .map_while(SchemaType::from_number)
        .find(|&it| it != SchemaType::AutoConsume && type_name(it) == wanted)
        .ok_or_else(|| {
            Failure::bad(format!(
                "schema type {:?} cannot be registered; use one such as STRING, JSON or AVRO",
                upload.r#type
            ))
        })?;
    let definition = upload.schema.unwrap_or_default();
    let as_json = || {
        serde_json::from_str::<Value>(&definition)
            .map_err(|error| Failure::bad(format!("the schema definition is not JSON: {error}")))
    };
    let data = match schema_type {
        SchemaType::KeyValue => encode_key_value(&as_json()?)?,
        SchemaType::Avro | SchemaType::Json | SchemaType::Protobuf | SchemaType::ProtobufNative => {
            as_json()?;
            definition.into_bytes()
        }
        _ => definition.into_bytes(),
    };
    let local = topic.parent.rsplit('/').next().unwrap_or_default();
    let properties = upload.properties.into_iter().flatten();
    Ok(StoredSchema {
        name: upload.name.unwrap_or_else(|| local.to_owned()),
        type_number: schema_type as i32,
        data,
        properties: properties
            .map(|(key, value)| (key.into(), value.into()))
            .collect(),
    })
}

/// Over HTTP a key/value schema is a JSON object. On the wire it is two length-prefixed definitions.
fn encode_key_value(pair: &Value) -> Result<Vec<u8>, Failure> {
    let mut data = Vec::new();
    for side in ["key", "value"] {
        let definition = match pair.get(side) {
            Some(Value::String(text)) => text.clone(),
            Some(other) => other.to_string(),
            None => return Err(Failure::bad(format!("the KEY_VALUE schema lacks {side:?}"))),
        };
        data.extend((definition.len() as u32).to_be_bytes());
        data.extend(definition.bytes());
    }
    Ok(data)
}

fn decode_key_value(mut data: &[u8]) -> Option<String> {
    let mut next = || {
        let (length, rest) = data.split_first_chunk()?;
        // Clients write -1 for an empty definition.
        let length = usize::try_from(i32::from_be_bytes(*length)).unwrap_or(0);
        let (definition, rest) = rest.split_at_checked(length)?;
        data = rest;
        Some(
            serde_json::from_slice::<Value>(definition)
                .unwrap_or_else(|_| String::from_utf8_lossy(definition).into()),
        )
    };
    Some(json!({ "key": next()?, "value": next()? }).to_string())
}

/// `ProtobufNative` as `PROTOBUF_NATIVE`.
fn type_name(schema_type: SchemaType) -> String {
    let mut name = String::new();
    for letter in format!("{schema_type:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}
