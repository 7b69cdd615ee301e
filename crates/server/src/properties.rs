//! The text that users attach to subscriptions, consumers and producers.

use std::collections::BTreeMap;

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

/// Like [`collect`], from a command. Bytes that are not UTF-8 are replaced.
pub(crate) fn decode<'a>(
    owner: &str,
    pairs: impl IntoIterator<Item = KeyValue<'a>>,
) -> Result<Properties, Refusal> {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    collect(
        owner,
        pairs.into_iter().map(|it| (text(it.key), text(it.value))),
    )
}
