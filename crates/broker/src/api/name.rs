//! Validates and hashes names.

use super::{RequestError, Resource};

/// Names are limited because they are used as metadata keys and metric labels.
pub(crate) const NAME_BYTES_MAX: usize = 512;

/// Checks a topic or subscription name: 1 to 512 bytes, without control characters or surrounding
/// whitespace.
///
/// # Errors
/// [`RequestError::InvalidName`].
pub fn check_name(what: Resource, name: &str) -> Result<(), RequestError> {
    let why = if name.is_empty() {
        "is empty: use 1 to 512 bytes"
    } else if name.len() > NAME_BYTES_MAX {
        "is too long: use 1 to 512 bytes"
    } else if name.chars().any(char::is_control) {
        "contains a control character: use printable characters"
    } else if name.trim() != name {
        "starts or ends with whitespace: remove it"
    } else {
        return Ok(());
    };
    Err(RequestError::InvalidName {
        what,
        name: name.chars().take(64).collect(),
        why,
    })
}

/// Returns whether two names differ at most by the prefixes that a Pulsar name may omit.
#[must_use]
pub fn may_be_same_topic(a: &str, b: &str) -> bool {
    without_defaults(a) == without_defaults(b)
}

/// Removes the prefixes that a Pulsar name may omit.
pub(super) fn without_defaults(topic: &str) -> &str {
    let path = topic.strip_prefix("persistent://").unwrap_or(topic);
    path.strip_prefix("public/default/").unwrap_or(path)
}

/// Returns the number that identifies a producer in the log: the 64-bit FNV-1a hash of its name.
#[must_use]
pub fn producer_number(name: &str) -> u64 {
    fnv1a(name.as_bytes())
}

pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::{Resource, check_name};

    #[test]
    fn accepts_pulsar_names_and_rejects_invalid_ones() {
        for good in [
            "a",
            "persistent://public/default/orders",
            "Bestellungen für Köln",
        ] {
            assert_eq!(check_name(Resource::Topic, good), Ok(()));
        }
        for bad in ["", " a", "a\n", "a\u{0}b", &"x".repeat(513)] {
            assert!(check_name(Resource::Topic, bad).is_err(), "{bad:?} passed");
        }
    }
}
