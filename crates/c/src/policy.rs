//! A topic's policy, as JSON.

use std::time::Duration;

use pelton::Policy;
use serde_json::{Map, Value, json};

use crate::arguments::{Text, required};
use crate::error::{ErrorOut, Failure, Outcome, call};
use crate::status::pelton_status;
use crate::strings::{StringOut, give};
use crate::topic::pelton_topic;

/// Returns the topic's policy as a JSON object.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_topic_policy(
    topic: Option<&pelton_topic>,
    json: StringOut,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let policy = required(topic, "topic")?.0.policy()?;
        give(json, "json", json!(policy))
    })
}

/// Changes the fields that the object `json` has, atomically, and keeps the others. Nested objects are
/// merged too, and `null` restores a default.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_topic_update_policy(
    topic: Option<&pelton_topic>,
    json: Text,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let topic = &required(topic, "topic")?.0;
        let invalid = |why| Failure::invalid(format_args!("`json` is not a JSON object: {why}"));
        let changes = serde_json::from_str(json.utf8("json")?).map_err(invalid)?;
        let mut outcome = Ok(());
        topic.update_policy(|policy| outcome = changed(policy, &changes).map(|it| *policy = it))?;
        outcome
    })
}

/// Makes the topic remember each message id for the whole `time_ns`. The default is 10 minutes while
/// the shard has room for the ids, and at least 2.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_topic_set_id_time(
    topic: Option<&pelton_topic>,
    time_ns: u64,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let topic = &required(topic, "topic")?.0;
        Ok(topic.set_id_time(Duration::from_nanos(time_ns))?)
    })
}

/// Like `pelton_topic_set_id_time`, but the topic remembers only its newest `ids`.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_topic_set_id_window(
    topic: Option<&pelton_topic>,
    time_ns: u64,
    ids: u32,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let topic = &required(topic, "topic")?.0;
        Ok(topic.set_id_window(Duration::from_nanos(time_ns), ids)?)
    })
}

/// Serde does not name the field of a bad value, so they are changed one at a time.
fn changed(policy: &Policy, changes: &Map<String, Value>) -> Outcome<Policy> {
    changes
        .iter()
        .try_fold(policy.clone(), |policy, (name, value)| {
            let mut fields = json!(policy);
            merge(&mut fields, &json!({name: value}));
            let invalid = |why| Failure::invalid(format_args!("policy field {name:?}: {why}"));
            serde_json::from_value(fields).map_err(invalid)
        })
}

fn merge(target: &mut Value, change: &Value) {
    let (Some(fields), Some(changes)) = (target.as_object_mut(), change.as_object()) else {
        return target.clone_from(change);
    };
    for (name, value) in changes {
        // A null for a field that is absent is inserted, so that serde refuses a misspelled name.
        if !value.is_null() || fields.remove(name).is_none() {
            merge(fields.entry(name).or_insert(Value::Null), value);
        }
    }
}
