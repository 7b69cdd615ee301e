//! A message, and its JSON form.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

/// The fields of a message that its producer sets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) key: Option<Vec<u8>>,
    pub(super) payload: Vec<u8>,
    pub(super) properties: BTreeMap<String, String>,
    pub(super) event_time_ms: Option<u64>,
}

/// The fields that `consume` adds, and `produce` ignores.
const ASSIGNED: [&str; 4] = ["topic", "id", "publish_time_ms", "redeliveries"];

impl Record {
    /// Bytes that are not UTF-8 go to `key_base64` or `payload_base64`.
    pub(super) fn to_json(&self) -> Value {
        let mut object = json!({ "properties": self.properties });
        for (name, bytes) in [("key", self.key.as_ref()), ("payload", Some(&self.payload))] {
            match bytes.map(|bytes| (bytes, str::from_utf8(bytes))) {
                Some((_, Ok(text))) => object[name] = text.into(),
                Some((bytes, Err(_))) => {
                    object[format!("{name}_base64")] = STANDARD.encode(bytes).into()
                }
                None => {}
            }
        }
        if let Some(ms) = self.event_time_ms {
            object["event_time_ms"] = ms.into();
        }
        object
    }

    /// Parses an object. What it lacks is taken from `defaults`.
    pub(super) fn from_json(line: &[u8], defaults: &Record) -> Result<Record, String> {
        let object: Map<String, Value> =
            serde_json::from_slice(line).map_err(|_| "it is not a JSON object")?;
        if !object.contains_key("payload") && !object.contains_key("payload_base64") {
            return Err("it has no field \"payload\"".into());
        }
        let mut record = defaults.clone();
        for (name, value) in &object {
            // Any other value would have to be encoded again, which can change its numbers.
            let text = |value: &Value| {
                value
                    .as_str()
                    .map(str::to_owned)
                    .ok_or_else(|| format!("its {name} must be text"))
            };
            let decode = || {
                STANDARD
                    .decode(text(value)?)
                    .map_err(|_| format!("its {name} is not base64"))
            };
            match (&**name, value) {
                ("payload", _) => record.payload = text(value)?.into(),
                ("payload_base64", _) => record.payload = decode()?,
                (_, Value::Null) => {}
                ("key", _) => record.key = Some(text(value)?.into()),
                ("key_base64", _) => record.key = Some(decode()?),
                ("properties", Value::Object(all)) => {
                    for (property, value) in all {
                        record.properties.insert(property.clone(), text(value)?);
                    }
                }
                ("event_time_ms", _) if value.is_u64() => record.event_time_ms = value.as_u64(),
                (name, _) if ASSIGNED.contains(&name) => {}
                _ => {
                    return Err(format!(
                        "its field {name:?} is unknown or has the wrong type"
                    ));
                }
            }
        }
        Ok(record)
    }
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
        assert_eq!(parse(&record.to_json().to_string()), Ok(record));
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
}
