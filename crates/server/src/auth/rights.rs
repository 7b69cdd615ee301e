//! Access rights of roles, by namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use pelton_shard::{Kv, KvWrite};
use serde::{Deserialize, Serialize};

/// Keys in the server's store are this prefix followed by the namespace.
const KEY_PREFIX: &str = "permissions/";

/// An access right that applies to every topic in a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Right {
    Produce,
    Consume,
    /// Create, configure and delete topics, and grant rights.
    Admin,
}

impl Right {
    /// Any right is enough to list and look up topics.
    pub(crate) const ANY: &[Right] = &[Right::Produce, Right::Consume, Right::Admin];
}

/// Rights by role.
pub(crate) type Grants = BTreeMap<String, BTreeSet<Right>>;

/// Grants by namespace (`tenant/name`).
#[derive(Clone, Debug, Default)]
pub(crate) struct Rights(BTreeMap<String, Grants>);

impl Rights {
    pub(crate) fn load(stored: &[(String, Vec<u8>)]) -> io::Result<Rights> {
        let mut namespaces = BTreeMap::new();
        for (key, value) in stored {
            if let Some(namespace) = key.strip_prefix(KEY_PREFIX) {
                namespaces.insert(namespace.to_owned(), serde_json::from_slice(value)?);
            }
        }
        Ok(Rights(namespaces))
    }

    /// Whether a role has at least one of the rights.
    pub(crate) fn has(&self, role: &str, any_of: &[Right], namespace: &str) -> bool {
        let granted = self.0.get(namespace).and_then(|roles| roles.get(role));
        granted.is_some_and(|rights| any_of.iter().any(|right| rights.contains(right)))
    }

    pub(crate) fn grants(&self, namespace: &str) -> Grants {
        self.0.get(namespace).cloned().unwrap_or_default()
    }

    /// Replaces a role's rights in a namespace. An empty set revokes them all.
    pub(crate) fn grant(
        &mut self,
        store: Option<&Kv>,
        namespace: &str,
        role: String,
        rights: BTreeSet<Right>,
    ) -> io::Result<()> {
        let mut granted = self.grants(namespace);
        match rights.is_empty() {
            true => granted.remove(&role),
            false => granted.insert(role, rights),
        };
        let value = (!granted.is_empty())
            .then(|| serde_json::to_vec(&granted))
            .transpose()?;
        if let Some(store) = store {
            let key = format!("{KEY_PREFIX}{namespace}");
            store.apply(&[KvWrite { key, value }])?;
        }
        self.0.insert(namespace.to_owned(), granted);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rights_are_per_role_and_namespace_and_persist() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Kv::open(&dir.path().join("server.redb")).expect("a store");
        let mut rights = Rights::default();
        let mut grant = |role: &str, given: &[Right]| {
            let given = given.iter().copied().collect();
            rights
                .grant(Some(&store), "a/b", role.into(), given)
                .expect("store the grant");
        };
        grant("writer", &[Right::Produce, Right::Consume]);
        grant("writer", &[Right::Produce]);
        grant("reader", &[Right::Consume]);
        let stored = Rights::load(&store.load().expect("readable")).expect("readable");
        assert!(stored.has("writer", &[Right::Consume, Right::Produce], "a/b"));
        assert!(!stored.has("writer", &[Right::Consume, Right::Admin], "a/b"));
        assert!(!stored.has("writer", Right::ANY, "a/c"));
        assert!(!stored.has("nobody", Right::ANY, "a/b"));
        grant("writer", &[]);
        grant("reader", &[]);
        assert!(!rights.has("reader", Right::ANY, "a/b"));
        assert_eq!(store.load().expect("readable"), []);
    }
}
