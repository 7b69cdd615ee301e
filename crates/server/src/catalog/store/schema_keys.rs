//! The keys of the schema versions in the store.

pub(in crate::catalog) const TABLE: &str = "schema";

/// Keys sort by topic, then by version.
pub(in crate::catalog) fn key(topic: &str, version: usize) -> String {
    format!("{topic}\n{version:08}")
}

pub(in crate::catalog) fn topic_of_key(key: &str) -> Option<&str> {
    key.rsplit_once('\n').map(|(topic, _version)| topic)
}
