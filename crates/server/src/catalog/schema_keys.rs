//! The keys of the schema versions in the store.

pub(super) const TABLE: &str = "schema";

/// Keys sort by topic, then by version.
pub(super) fn key(topic: &str, version: usize) -> String {
    format!("{topic}\n{version:08}")
}

pub(super) fn topic_of_key(key: &str) -> Option<&str> {
    key.rsplit_once('\n').map(|(topic, _version)| topic)
}
