//! Reads, tests, uploads and deletes the schemas of a topic.
//!
//! A persistent and a non-persistent topic of the same name share these routes. They address the
//! non-persistent topic only if it is the only one that exists or has a schema, so it must be
//! created before its schema is uploaded.

use std::collections::BTreeMap;

use pelton_wire::{SchemaType, ServerError};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::admin::request::number;
use crate::admin::response::{self, HttpError, Result};
use crate::admin::target::Topic;
use crate::catalog::{Origin, StoredSchema, split_key_value};
use crate::pulsar::count_partitions;
use crate::state::Shared;
use crate::topic::TopicPath;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Upload {
    r#type: String,
    schema: Option<String>,
    properties: Option<BTreeMap<String, String>>,
    name: Option<String>,
}

/// Returns the topic that a schema route means, given the persistent one. The routes have no domain,
/// so that is the non-persistent topic of the name if only it exists or has a schema.
pub(in crate::admin) async fn subject(shared: &Shared, persistent: TopicPath) -> Result<TopicPath> {
    if let Ok(other) = TopicPath::parse(&format!("non-{}", persistent.name))
        && !is_known(shared, &persistent).await?
        && is_known(shared, &other).await?
    {
        return Ok(other);
    }
    Ok(persistent)
}

/// Resolves the [`subject`] of a request. While the logical shard of the non-persistent topic is down,
/// that is the persistent topic, which must not depend on another shard. The node has already waited for
/// a takeover when it routed the request.
pub(in crate::admin) async fn resolve(topic: Topic<'_>) -> Result<Topic<'_>> {
    let (shared, other) = (topic.cx.shared(), format!("non-{}", topic.path.name));
    if let Some(member) = shared.remote(&other)
        && member.is_home(&topic.path.name)
        && member.locate(member.home_of(&other), &other).is_err()
    {
        return Ok(topic);
    }
    resolve_exactly(topic).await
}

/// Like [`resolve`], but fails if the subject depends on a logical shard that is down. A deletion must
/// not report that there is no schema while the non-persistent topic may have one.
pub(in crate::admin) async fn resolve_exactly(Topic { cx, path }: Topic<'_>) -> Result<Topic<'_>> {
    let path = subject(cx.shared(), path).await?;
    match cx.shared().remote(&path.name) {
        Some(_) => Err(HttpError::unavailable(
            "the topic was created or deleted during the request; try again",
        )),
        None => Ok(Topic { cx, path }),
    }
}

async fn is_known(shared: &Shared, path: &TopicPath) -> Result<bool> {
    if shared.schema(path.clone(), Some(0)).await?.is_some() {
        return Ok(true);
    }
    match count_partitions(shared, path.clone(), false).await {
        Ok(_) => Ok(true),
        Err(refusal) if refusal.code == ServerError::TopicNotFound => Ok(false),
        Err(refusal) => Err(refusal.into()),
    }
}

pub(in crate::admin) async fn get(Topic { cx, path }: Topic<'_>, version: Option<&str>) -> Result {
    let version = version.map(number).transpose()?;
    let found = cx.catalog().schema(path, version).await??;
    let found = found.ok_or_else(|| HttpError::not_found("the topic has no such schema"))?;
    Ok(response::json(describe(found.version, &found.schema)))
}

pub(in crate::admin) async fn list(Topic { cx, path }: Topic<'_>) -> Result {
    let versions = cx.catalog().schemas(path).await??;
    let all = Vec::from_iter(versions.iter().rev().map(|(n, it)| describe(*n, it)));
    Ok(response::json(json!({ "getSchemaResponses": all })))
}

/// Responds with the version of the schema in the body. As in Pulsar, that is -1 if it has none.
pub(in crate::admin) async fn version(Topic { cx, path }: Topic<'_>) -> Result {
    let schema = parse(cx.request().body(), &path)?;
    let (_, result) = cx.catalog().try_schema(path, schema).await??;
    let version = result.ok().flatten().map_or(-1, u64::cast_signed);
    Ok(response::json(json!({ "version": version })))
}

/// Tells whether the schema in the body would be accepted.
pub(in crate::admin) async fn compatibility(Topic { cx, path }: Topic<'_>) -> Result {
    let schema = parse(cx.request().body(), &path)?;
    let (strategy, result) = cx.catalog().try_schema(path, schema).await??;
    Ok(response::json(json!({
        "compatibility": result.is_ok(),
        "schemaCompatibilityStrategy": strategy,
    })))
}

pub(in crate::admin) async fn upload(Topic { cx, path }: Topic<'_>) -> Result {
    let schema = parse(cx.request().body(), &path)?;
    let version = cx
        .catalog()
        .register_schema(path, schema, Origin::Upload)
        .await?;
    // Pulsar nests the version in this response only.
    Ok(response::json(json!({ "version": { "version": version } })))
}

/// Responds with version -1 if there is no schema, as after the deletion of its topic.
/// `force` erases the versions of a non-persistent topic only once that topic is gone.
pub(in crate::admin) async fn delete(topic: Topic<'_>) -> Result {
    // The caller may mean a deleted persistent topic, and the clients of this one need its versions.
    let keeps_versions = !topic.path.persistent && topic.exists().await?;
    let Topic { cx, path } = topic;
    let purge = cx.request().flag("force", false)? && !keeps_versions;
    let version = cx.catalog().delete_schema(path, purge).await??;
    let version = version.map_or(-1, u64::cast_signed);
    Ok(response::json(json!({ "version": version })))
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
        "timestamp": schema.registered_unix_ms,
        "data": pair.flatten().unwrap_or_else(|| text(&schema.data)),
        "properties": properties,
    })
}

fn parse(body: &[u8], topic: &TopicPath) -> Result<StoredSchema> {
    let upload: Upload = serde_json::from_slice(body)
        .map_err(|error| HttpError::invalid(format!("invalid schema upload: {error}")))?;
    let wanted = upload.r#type.to_ascii_uppercase();
    let wanted = match wanted.as_str() {
        "BOOL" => "BOOLEAN",
        // The protocol has no number for it.
        "BYTES" => "NONE",
        name => name,
    };
    let schema_type = (0..)
        .map_while(SchemaType::from_number)
        .find(|&it| it != SchemaType::AutoConsume && type_name(it) == wanted)
        .ok_or_else(|| {
            HttpError::invalid(format!(
                "schema type {:?} cannot be registered; use one such as STRING, JSON or AVRO",
                upload.r#type
            ))
        })?;
    let definition = upload.schema.unwrap_or_default();
    let as_json = || {
        serde_json::from_str::<Value>(&definition).map_err(|error| {
            HttpError::invalid(format!("the schema definition is not JSON: {error}"))
        })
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
        registered_unix_ms: 0,
    })
}

/// Over HTTP a key/value schema is a JSON object. On the wire it is two length-prefixed definitions.
fn encode_key_value(pair: &Value) -> Result<Vec<u8>> {
    let mut data = Vec::new();
    for side in ["key", "value"] {
        let definition = match pair.get(side) {
            Some(Value::String(text)) => text.clone(),
            Some(other) => other.to_string(),
            None => {
                return Err(HttpError::invalid(format!(
                    "the KEY_VALUE schema lacks {side:?}"
                )));
            }
        };
        data.extend((definition.len() as u32).to_be_bytes());
        data.extend(definition.bytes());
    }
    Ok(data)
}

fn decode_key_value(data: &[u8]) -> Option<String> {
    let [key, value] = split_key_value(data)?.map(|definition| {
        serde_json::from_slice::<Value>(definition)
            .unwrap_or_else(|_| String::from_utf8_lossy(definition).into())
    });
    Some(json!({ "key": key, "value": value }).to_string())
}

/// `ProtobufNative` as `PROTOBUF_NATIVE`.
fn type_name(schema_type: SchemaType) -> String {
    if schema_type == SchemaType::Bool {
        return "BOOLEAN".to_owned();
    }
    let mut name = String::new();
    for letter in format!("{schema_type:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}
