//! Converts stored entries to what a Pulsar client receives.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pelton_broker::{Properties, REAL_TOPIC_PROPERTY};
use pelton_wire::{
    Entry, KeyValue, MessageMetadata, SingleMessageMetadata, TopicName, Values, encode_entry,
    push_single,
};

use crate::native::{Frame, count_frames};
use crate::stored::REASON_PROPERTY;
use crate::{DecodeError, Stored};

/// The producer name of the library's entries. The log keeps only a hash of the real one.
const PRODUCER_NAME: &str = "pelton";

/// The most by which a batch may grow when each of its messages gets the annotations.
const REPEATED_BYTES_MAX: usize = 1 << 20;

/// Where the content of a MESSAGE is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// It is the stored body.
    Stored,
    /// It has replaced the contents of the buffer.
    Converted,
}

/// Prepares an entry for a Pulsar client. The annotations of a dead letter become properties.
///
/// # Errors
/// If the body is not the number of frames that its metadata gives.
#[inline(always)]
pub fn to_pulsar(stored: Stored<'_>, out: &mut Vec<u8>) -> Result<Content, DecodeError> {
    to_pulsar_within(stored, usize::MAX, out, |_| {})
}

/// Like [`to_pulsar`], but omits annotations that would take the content beyond `bytes_max`, since
/// a client could then not read the entry at all. In that case it calls `on_omitted`.
///
/// # Errors
/// See [`to_pulsar`].
#[inline(always)]
pub fn to_pulsar_within(
    stored: Stored<'_>,
    bytes_max: usize,
    out: &mut Vec<u8>,
    on_omitted: fn(Stored<'_>),
) -> Result<Content, DecodeError> {
    if !stored.annotations.is_empty() {
        annotated(stored, bytes_max, out, on_omitted)
    } else if stored.is_native() {
        from_native(stored, &[], 0, out).map(|()| Content::Converted)
    } else {
        Ok(Content::Stored)
    }
}

#[cold]
fn annotated(
    stored: Stored<'_>,
    bytes_max: usize,
    out: &mut Vec<u8>,
    on_omitted: fn(Stored<'_>),
) -> Result<Content, DecodeError> {
    let annotations = dead_letter_annotations(stored.annotations);
    // An entry of the library can exceed the limit by itself, and some clients accept it.
    let bytes_max = Some(bytes_max).filter(|&it| stored.body.len() <= it || !stored.is_native());
    let attempts = [
        (&annotations[..], REPEATED_BYTES_MAX),
        (&annotations[..], 0),
        (&[], 0),
    ];
    for (added, repeated_bytes_max) in attempts {
        if added.len() < annotations.len() {
            on_omitted(stored);
        }
        if stored.is_native() {
            from_native(stored, added, repeated_bytes_max, out)?;
        } else if annotations.is_empty() || annotate(stored, added, out).is_none() {
            return Ok(Content::Stored);
        }
        if bytes_max.is_none_or(|max| out.len() <= max) {
            break;
        }
    }
    Ok(Content::Converted)
}

#[inline(never)]
fn from_native(
    stored: Stored<'_>,
    annotations: &[(&str, Cow<'_, str>)],
    repeated_bytes_max: usize,
    out: &mut Vec<u8>,
) -> Result<(), DecodeError> {
    let meta = stored.meta;
    let (first, _) = Frame::split(stored.body)
        .filter(|_| count_frames(stored.body) == Some(meta.messages as usize))
        .ok_or_else(|| DecodeError::corrupt("its messages do not match their count"))?;
    let (key, mut properties) = (first.key.map(TextKey::new), Vec::new());
    // As in a batch from a client, the key of the entry is that of its first message.
    let metadata = MessageMetadata {
        producer_name: PRODUCER_NAME,
        sequence_id: meta.sequence,
        publish_time: meta.publish_ms,
        partition_key: key.as_ref().map(TextKey::bytes),
        partition_key_b64_encoded: key.as_ref().and_then(TextKey::flag),
        deliver_at_time: nonzero(meta.deliver_at_ms).map(|ms| ms.try_into().unwrap_or(i64::MAX)),
        ..MessageMetadata::default()
    };
    out.clear();
    if meta.messages == 1 {
        merge(own_properties(&first), annotations, &mut properties);
        let metadata = MessageMetadata {
            properties: Values::new(&properties),
            event_time: nonzero(first.event_time_ms),
            ..metadata
        };
        encode_entry(&metadata, out, |out| out.extend_from_slice(first.payload));
        return Ok(());
    }
    // Clients read properties from each message. That takes too much space in a large batch, which
    // has the annotations only once.
    let repeated_bytes = stored.annotations.len() * meta.messages as usize;
    let (of_each, of_batch) = match repeated_bytes <= repeated_bytes_max {
        true => (annotations, Vec::new()),
        false => (
            &[][..],
            annotations
                .iter()
                .map(|(name, value)| key_value((name, value)))
                .collect(),
        ),
    };
    let metadata = MessageMetadata {
        properties: Values::new(&of_batch),
        num_messages_in_batch: Some(meta.messages.cast_signed()),
        ..metadata
    };
    encode_entry(&metadata, out, |out| {
        let mut rest = stored.body;
        while let Some((frame, after)) = Frame::split(rest) {
            rest = after;
            let key = frame.key.map(TextKey::new);
            merge(own_properties(&frame), of_each, &mut properties);
            let single = SingleMessageMetadata {
                properties: Values::new(&properties),
                partition_key: key.as_ref().map(TextKey::bytes),
                partition_key_b64_encoded: key.as_ref().and_then(TextKey::flag),
                event_time: nonzero(frame.event_time_ms),
                ..SingleMessageMetadata::default()
            };
            push_single(&single, frame.payload, out);
        }
    });
    Ok(())
}

/// Re-encodes a Pulsar dead letter. Returns `None` if it is malformed.
fn annotate(
    stored: Stored<'_>,
    annotations: &[(&str, Cow<'_, str>)],
    out: &mut Vec<u8>,
) -> Option<()> {
    let entry = Entry::decode_trusted(stored.body).ok()?;
    let (own, mut properties) = (entry.metadata.properties.into_iter(), Vec::new());
    merge(own, annotations, &mut properties);
    let metadata = MessageMetadata {
        properties: Values::new(&properties),
        uuid: stored.copy_uuid().or(entry.metadata.uuid),
        ..entry.metadata
    };
    out.clear();
    encode_entry(&metadata, out, |out| out.extend_from_slice(entry.payload));
    Some(())
}

/// Returns the annotations if they are those of a dead letter, with its origin named as clients do.
fn dead_letter_annotations(annotations: &[u8]) -> Vec<(&str, Cow<'_, str>)> {
    let annotations = Properties::of(annotations);
    if annotations.get(REASON_PROPERTY).is_none() {
        return Vec::new();
    }
    let with_full_name =
        |(name, value)| match (name == REAL_TOPIC_PROPERTY).then(|| TopicName::parse(value)) {
            Some(Ok(topic)) => (name, topic.to_string().into()),
            _ => (name, value.into()),
        };
    annotations.map(with_full_name).collect()
}

/// Sets `all` to a message's own properties and the annotations, which replace any of the same name.
fn merge<'a>(
    own: impl Iterator<Item = KeyValue<'a>>,
    annotations: &'a [(&str, Cow<'_, str>)],
    all: &mut Vec<KeyValue<'a>>,
) {
    all.clear();
    all.extend(own);
    for (name, value) in annotations {
        all.retain(|earlier| earlier.key != name.as_bytes());
        all.push(key_value((name, value)));
    }
}

fn own_properties<'a>(frame: &Frame<'a>) -> impl Iterator<Item = KeyValue<'a>> + use<'a> {
    frame.properties.iter().map(key_value)
}

fn key_value<'a>((name, value): (&'a str, &'a str)) -> KeyValue<'a> {
    let (key, value) = (name.as_bytes(), value.as_bytes());
    KeyValue { key, value }
}

fn nonzero(ms: u64) -> Option<u64> {
    (ms != 0).then_some(ms)
}

/// A key as text, which Pulsar's protocol requires.
enum TextKey<'a> {
    Utf8(&'a [u8]),
    Base64(String),
}

impl<'a> TextKey<'a> {
    fn new(key: &'a [u8]) -> TextKey<'a> {
        match str::from_utf8(key) {
            Ok(_) => TextKey::Utf8(key),
            Err(_) => TextKey::Base64(STANDARD.encode(key)),
        }
    }

    fn bytes(&self) -> &[u8] {
        match self {
            TextKey::Utf8(key) => key,
            TextKey::Base64(text) => text.as_bytes(),
        }
    }

    /// Returns the value of `partition_key_b64_encoded`.
    fn flag(&self) -> Option<bool> {
        matches!(self, TextKey::Base64(_)).then_some(true)
    }
}
