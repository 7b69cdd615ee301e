//! The text that users attach to topics, subscriptions, consumers and producers.

use std::collections::BTreeMap;

use pelton_shard::log;
use pelton_wire::KeyValue;

use crate::error::Refusal;

/// Properties stay in memory, and those of a subscription are rewritten with every checkpoint.
const COUNT_MAX: usize = 128;
const BYTES_MAX: usize = 16 << 10;

pub(crate) type Properties = BTreeMap<String, String>;

/// Collects the properties of an `owner`, such as "consumer", unless they exceed a limit.
pub(crate) fn collect(
    owner: &str,
    pairs: impl IntoIterator<Item = (String, String)>,
) -> Result<Properties, Refusal> {
    let (mut all, mut bytes) = (Properties::new(), 0);
    for (key, value) in pairs {
        bytes += key.len() + value.len();
        all.insert(key, value);
        if all.len() > COUNT_MAX || bytes > BYTES_MAX {
            return Err(Refusal::not_allowed(format!(
                "a {owner} can have at most {COUNT_MAX} properties, of {BYTES_MAX} bytes in all"
            )));
        }
    }
    Ok(all)
}

/// Like [`collect`], from a command. Bytes that are not UTF-8 are replaced. Properties that exceed a limit
/// are ignored, so that the client is served as it is by releases without properties.
pub(crate) fn decode<'a>(owner: &str, pairs: impl IntoIterator<Item = KeyValue<'a>>) -> Properties {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let pairs = pairs.into_iter().map(|it| (text(it.key), text(it.value)));
    collect(owner, pairs).unwrap_or_else(|Refusal { text, .. }| {
        log!(WARN, "properties_ignored", "{text}; this one's are ignored");
        Properties::new()
    })
}
