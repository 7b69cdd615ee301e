//! Combines the statistics of partitions, which may come from other nodes and so are JSON.

use pelton_ordered::{CompactSort, OrderedMap, OrderedSet};
use serde_json::{Map, Value, json};

use super::stats::as_i32;

/// Fields that describe one log, and have no total.
const OMITTED: [&str; 5] = [
    "latencies",
    "markDeletePosition",
    "ownerBroker",
    "shard",
    "topicEpoch",
];

/// Returns the statistics of a topic with `count` partitions, given those of each by name.
#[must_use]
pub fn of(count: u32, partitions: Map<String, Value>) -> Value {
    let mut sorted = Vec::from_iter(&partitions);
    // The names differ only in their numbers, so this is numeric order.
    sorted.compact_sort_by_key(|&(name, _)| (name.len(), name));
    let empty = json!({ "publishers": [], "subscriptions": {} });
    let parts = sorted.into_iter().map(|(_, part)| part).chain([&empty]);
    let mut total = combine("", Vec::from_iter(parts));
    total["metadata"] = json!({ "partitions": count });
    total["partitions"] = partitions.into();
    total
}

/// Combines the values that the partitions have for the field `name`.
fn combine(name: &str, mut parts: Vec<&Value>) -> Value {
    parts.retain(|it| !it.is_null());
    let items = || parts.iter().filter_map(|it| it.as_array()).flatten();
    match (parts.first().copied(), name) {
        (Some(Value::Object(_)), _) => fields(name, &parts),
        (Some(Value::Array(_)), "publishers" | "consumers") => clients(&parts),
        (Some(Value::Array(_)), "keyHashRangeArrays") => {
            let ranges = items().map(|it| [it[0].as_u64(), it[1].as_u64()]);
            json!(Vec::from_iter(OrderedSet::from_iter(ranges)))
        }
        (Some(Value::Array(_)), _) => items().cloned().collect(),
        (Some(Value::Bool(_)), "writable") => (!parts.contains(&&Value::Bool(false))).into(),
        (Some(Value::Bool(_)), _) => parts.contains(&&Value::Bool(true)).into(),
        (Some(Value::Number(_)), _) => numbers(name, &parts),
        (first, _) => first.cloned().unwrap_or_default(),
    }
}

fn fields(name: &str, parts: &[&Value]) -> Value {
    let mut all = OrderedMap::<&str, Vec<&Value>>::new();
    for (key, field) in parts.iter().filter_map(|it| it.as_object()).flatten() {
        all.entry(key).or_default().push(field);
    }
    // Names that users have chosen mean nothing here.
    let is_users = ["metadata", "subscriptionProperties", "subscriptions"].contains(&name);
    all.retain(|key, _| is_users || !OMITTED.contains(key));
    let combined = all.into_iter().map(|(key, values)| {
        let name = if is_users { "" } else { key };
        (key.to_owned(), combine(name, values))
    });
    Value::Object(combined.collect())
}

fn numbers(name: &str, parts: &[&Value]) -> Value {
    if !parts.iter().all(|it| it.is_i64()) {
        return json!(parts.iter().filter_map(|it| it.as_f64()).sum::<f64>());
    }
    let all = || parts.iter().filter_map(|it| it.as_i64());
    let sum = all().fold(0, i64::saturating_add);
    let starts = |prefixes: &[&str]| prefixes.iter().any(|&it| name.starts_with(it));
    match name {
        "availablePermits" | "unackedMessages" => as_i32(sum).into(),
        // 0 and -1 stand for no time.
        _ if starts(&["first", "earliest", "topicCreation"]) => {
            json!(all().filter(|&ms| ms > 0).min().unwrap_or(0))
        }
        // A producer of a partitioned topic is attached to every partition.
        "producers" => json!(all().max()),
        _ if starts(&["last", "avg"]) => json!(all().max()),
        _ => sum.into(),
    }
}

/// Lists a client of several partitions once. It may have a connection for each, so it is known only
/// by what it says of itself. Clients that say the same are matched in their order.
fn clients(parts: &[&Value]) -> Value {
    let mut places = OrderedMap::<(String, usize), usize>::new();
    let mut all = Vec::<Vec<&Value>>::new();
    for clients in parts.iter().filter_map(|it| it.as_array()) {
        let mut seen = OrderedMap::<String, usize>::new();
        for client in clients {
            let identity = identity(client);
            let nth = seen.entry(identity.clone()).or_default();
            *nth += 1;
            let place = *places.entry((identity, *nth)).or_insert(all.len());
            match all.get_mut(place) {
                Some(same) => same.push(client),
                None => all.push(vec![client]),
            }
        }
    }
    all.into_iter().map(|same| combine("", same)).collect()
}

fn identity(client: &Value) -> String {
    let producer = client["producerName"].as_str();
    let rest = ["consumerName", "clientVersion", "metadata"].map(|key| &client[key]);
    json!([producer.filter(|name| !is_generated(name)), rest]).to_string()
}

/// An unnamed producer gets a different name from each partition.
fn is_generated(name: &str) -> bool {
    let is_number = |text: &str| u64::from_str_radix(text, 16).is_ok();
    let numbers = name.strip_prefix("pelton-");
    numbers.is_some_and(|it| it.split('-').map(is_number).eq([true; 3]))
}
