//! A message, and its JSON form.
//!
//! `consume --json` prints `payload`, `key`, `properties` and `event_time_ms`, and also `topic`,
//! `id`, `publish_time_ms` and `redeliveries`, which `produce --from-json` ignores. In its input,
//! the payload, the key and the properties must be strings. `produce --json` prints the `index`,
//! `topic` and `id` of each stored message.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pelton_codec::native::Frame;
use pelton_load::syntax::{json_object, json_type};
use serde::Serialize;
use serde_json::Value;

/// The fields of a message that its producer sets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) key: Option<Vec<u8>>,
    pub(super) payload: Vec<u8>,
    pub(super) properties: BTreeMap<String, String>,
    pub(super) event_time_ms: Option<u64>,
}

const FIELDS: [&str; 6] = [
    "payload",
    "payload_base64",
    "key",
    "key_base64",
    "properties",
    "event_time_ms",
];

/// The fields that `consume` adds, and `produce` ignores.
const ASSIGNED: [&str; 4] = ["topic", "id", "publish_time_ms", "redeliveries"];

/// A message as `consume` prints it. The fields are in alphabetical order.
#[derive(Debug, Default, Serialize)]
pub(super) struct Printed<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    event_time_ms: Option<u64>,
    pub(super) id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
    properties: BTreeMap<&'a str, &'a str>,
    pub(super) publish_time_ms: u64,
    pub(super) redeliveries: u32,
    pub(super) topic: &'a str,
}

impl<'a> Printed<'a> {
    /// Bytes that are not UTF-8 go to `key_base64` or `payload_base64`.
    pub(super) fn of(frame: &Frame<'a>) -> Printed<'a> {
        let text_or_base64 = |bytes: &'a [u8]| match str::from_utf8(bytes) {
            Ok(text) => (Some(text), None),
            Err(_) => (None, Some(STANDARD.encode(bytes))),
        };
        let (key, key_base64) = frame.key.map(text_or_base64).unwrap_or_default();
        let (payload, payload_base64) = text_or_base64(frame.payload);
        Printed {
            event_time_ms: Some(frame.event_time_ms).filter(|&ms| ms > 0),
            key,
            key_base64,
            payload,
            payload_base64,
            properties: frame.properties.iter().collect(),
            ..Printed::default()
        }
    }

    pub(super) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("strings and numbers serialize to JSON")
    }
}

impl Record {
    /// Parses an object. What it lacks is taken from `defaults`.
    pub(super) fn from_json(line: &[u8], defaults: &Record) -> Result<Record, String> {
        let line = str::from_utf8(line).map_err(|error| {
            format!(
                "it is not UTF-8 text, from byte {}",
                error.valid_up_to() + 1
            )
        })?;
        let object =
            json_object(line).map_err(|cause| format!("it is not a JSON object: {cause}"))?;
        let mut record = defaults.clone();
        for (name, value) in &object {
            record.set(name, value)?;
        }

        for name in ["payload", "key"] {
            let has = |name: &str| object.get(name).is_some_and(|it| !it.is_null());
            if has(name) && has(&format!("{name}_base64")) {
                static WARNED: std::sync::Once = std::sync::Once::new();
                let text =
                    format!("a line has both {name} and {name}_base64, of which only one is sent");
                WARNED.call_once(|| crate::outcome::warn(&text));
            }
        }
        if !object.contains_key("payload") && !object.contains_key("payload_base64") {
            return Err("it has no field \"payload\"".into());
        }
        Ok(record)
    }

    fn set(&mut self, name: &str, value: &Value) -> Result<(), String> {
        let decode = || {
            STANDARD
                .decode(text(name, value)?)
                .map_err(|error| format!("its {name} is not base64: {error}"))
        };
        match (name, value) {
            ("payload", _) => self.payload = text(name, value)?.into(),
            ("payload_base64", _) => self.payload = decode()?,
            (_, Value::Null) => {}
            ("key", _) => self.key = Some(text(name, value)?.into()),
            ("key_base64", _) => self.key = Some(decode()?),
            ("properties", Value::Object(all)) => {
                for (property, value) in all {
                    let value = text(&format!("property {property:?}"), value)?;
                    self.properties.insert(property.clone(), value.into());
                }
            }
            ("properties", _) => return Err(wrong_type(name, "an object", value)),
            ("event_time_ms", Value::Number(number)) => {
                let invalid = || format!("its {name} must be an integer from 0, not {number}");
                self.event_time_ms = Some(number.as_u64().ok_or_else(invalid)?);
            }
            ("event_time_ms", _) => return Err(wrong_type(name, "a number", value)),
            _ if ASSIGNED.contains(&name) => {}
            _ => {
                return Err(format!(
                    "its field {name:?} is unknown; use one of {FIELDS:?}"
                ));
            }
        }
        Ok(())
    }
}

/// Refuses any other type. It would have to be encoded again, which can change its numbers.
fn text<'a>(name: &str, value: &'a Value) -> Result<&'a str, String> {
    value
        .as_str()
        .ok_or_else(|| wrong_type(name, "text", value))
}

fn wrong_type(name: &str, expected: &str, value: &Value) -> String {
    format!("its {name} must be {expected}, not {}", json_type(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_content_survives_json_and_nothing_is_dropped_silently() {
        let record = Record {
            key: Some(vec![0xff]),
            payload: vec![0xfe, b'\n'],
            properties: [("a".into(), "b".into())].into(),
            event_time_ms: Some(5),
        };
        let parse = |line: &str| Record::from_json(line.as_bytes(), &Record::default());
        let mut printed = Printed::of(&Frame {
            key: record.key.as_deref(),
            payload: &record.payload,
            event_time_ms: 5,
            ..Frame::default()
        });
        printed.properties.insert("a", "b");
        assert_eq!(parse(&printed.to_json()), Ok(record));
        assert!(
            parse(r#"{"payload":1.10}"#)
                .unwrap_err()
                .contains("must be text")
        );
        assert!(
            parse(r#"{"payload":"","kye":"k"}"#)
                .unwrap_err()
                .contains("kye")
        );
        assert!(parse(r#"{"key":"k"}"#).unwrap_err().contains("payload"));
    }

    #[test]
    fn a_refusal_names_its_cause() {
        let error = |line: &[u8]| Record::from_json(line, &Record::default()).unwrap_err();
        for (line, cause) in [
            (r#"{"payload":"é",}"#, "trailing comma at column 16"),
            ("{\"payload\":\u{a0}\"\"}", "no-break space"),
            ("{", "EOF while parsing an object"),
            ("[1]", "it is an array"),
            ("[", "it starts an array"),
            ("// orders", "JSON has no comments"),
            ("```json", "Markdown fence"),
            (r#"{"Payload":""}"#, "\"Payload\" is unknown; use one of"),
            (r#"{"properties":[]}"#, "must be an object, not an array"),
            (
                r#"{"properties":{"a":1}}"#,
                "\"a\" must be text, not a number",
            ),
            (r#"{"event_time_ms":"5"}"#, "must be a number, not text"),
            (r#"{"event_time_ms":-5}"#, "integer from 0, not -5"),
        ] {
            let error = error(line.as_bytes());
            assert!(error.contains(cause), "{line}: {error}");
        }
        assert!(error(b"{\"\xe9").ends_with("not UTF-8 text, from byte 3"));
    }
}
