//! An entry as an HTTP response: its uncompressed payload, with its metadata in `X-Pulsar-` headers.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{HeaderValue, X_CONTENT_TYPE_OPTIONS};
use jiff::Timestamp;
use pelton_codec::{Content, Decoder, Stored, to_pulsar, without_placeholders};
use pelton_wire::{Entry, MessageMetadata, push_single};
use serde_json::{Map, Value};

use crate::admin::path::Dialect;
use crate::admin::response::{self, HttpError, Result};

pub(in crate::admin::handlers) fn respond(stored: Stored<'_>, dialect: Dialect) -> Result {
    // The response has no ack set, so a client would show the placeholders of a compacted batch as empty
    // messages.
    let kept = without_placeholders(stored);
    let stored = kept.as_ref().map_or(stored, |(meta, body)| Stored {
        meta: *meta,
        body,
        ..stored
    });
    let (mut buffer, mut plain_buffer) = (Vec::new(), Vec::new());
    let entry = as_pulsar(stored, &mut buffer)?;
    let metadata = &entry.metadata;
    if metadata.encryption_keys.into_iter().next().is_some() {
        return Err(unreadable("it is encrypted"));
    }
    // Only the library's decoder decompresses, so such an entry goes through the library's format.
    let decoded;
    let plain = match metadata.compression() {
        0 => entry,
        _ => {
            let mut decoder = Decoder::default();
            decoded = decoder
                .decode(stored, 0)
                .ok_or_else(|| match decoder.next_failure() {
                    Some((_, error)) if metadata.chunk().is_none() => unreadable(error),
                    _ => unreadable("it is a chunk of a compressed message"),
                })?;
            let stored = Stored {
                meta: decoded.meta,
                annotations: &decoded.annotations,
                body: &decoded.body,
            };
            as_pulsar(stored, &mut plain_buffer)?
        }
    };
    let (at, content) = (stored.meta.position, &plain.metadata);
    let (mut body, mut batch_size) = (Vec::new(), content.num_messages_in_batch);
    let properties = properties(content);
    // Java's client ignores the header with the properties, because hyper writes its name in lower
    // case. It does read those inside a batch.
    if dialect == Dialect::Java && properties.is_some() && batch_size.is_none() {
        push_single(&content.as_single(), plain.payload, &mut body);
        batch_size = Some(1);
    } else {
        body.extend_from_slice(plain.payload);
    }
    let key = content.partition_key.map(String::from_utf8_lossy);
    let headers = [
        ("x-pulsar-message-id", Some(at.to_string())),
        ("x-pulsar-publish-time", time(metadata.publish_time)),
        ("x-pulsar-event-time", content.event_time.and_then(time)),
        (
            "x-pulsar-producer-name",
            Some(metadata.producer_name.to_owned()),
        ),
        (
            "x-pulsar-sequence-id",
            Some(metadata.sequence_id.to_string()),
        ),
        ("x-pulsar-partition-key", key.map(String::from)),
        (
            "x-pulsar-partition-key-b64-encoded",
            content.partition_key_b64_encoded.map(|it| it.to_string()),
        ),
        (
            "x-pulsar-base64-schema-version-b64encoded",
            metadata.schema_version.map(|it| STANDARD.encode(it)),
        ),
        (
            "x-pulsar-num-batch-message",
            batch_size.map(|it| it.to_string()),
        ),
        ("x-pulsar-property", properties),
    ];
    let mut response = response::text("application/octet-stream", body);
    let all = response.headers_mut();
    all.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    for (name, value) in headers {
        // A key or name with a control character cannot be a header, and is left out.
        if let Some(Ok(value)) = value.map(HeaderValue::try_from) {
            all.insert(name, value);
        }
    }
    Ok(response)
}

fn as_pulsar<'a>(stored: Stored<'a>, buffer: &'a mut Vec<u8>) -> Result<Entry<'a>> {
    let bytes = match to_pulsar(stored, buffer).map_err(unreadable)? {
        Content::Stored => stored.body,
        Content::Converted => buffer,
    };
    Entry::decode_trusted(bytes).map_err(unreadable)
}

fn time(unix_ms: u64) -> Option<String> {
    let time = Timestamp::from_millisecond(unix_ms.try_into().ok()?).ok()?;
    Some(format!("{time:.3}"))
}

/// A JSON object in ASCII, because clients disagree on the encoding of headers.
fn properties(metadata: &MessageMetadata<'_>) -> Option<String> {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let pairs = metadata.properties.into_iter();
    let map = Map::from_iter(pairs.map(|it| (text(it.key), text(it.value).into())));
    let json = (!map.is_empty()).then(|| Value::Object(map).to_string())?;
    let escape = |unit: u16| match u8::try_from(unit) {
        Ok(byte @ ..0x7f) => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    Some(json.encode_utf16().map(escape).collect())
}

fn unreadable(cause: impl std::fmt::Display) -> HttpError {
    HttpError::invalid(format!("the message cannot be shown: {cause}"))
}
