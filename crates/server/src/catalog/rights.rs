//! Access rights of roles, by namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::store::{Snapshot, Store};
use crate::auth::Right;
use crate::error::Refusal;

const TABLE: &str = "permissions";

/// Rights by role.
pub(crate) type Grants = BTreeMap<String, BTreeSet<Right>>;

/// Grants by namespace (`tenant/name`).
#[derive(Clone, Debug, Default)]
pub(crate) struct Rights(BTreeMap<String, Grants>);

impl Rights {
    pub(super) fn load(snapshot: &Snapshot) -> io::Result<Rights> {
        snapshot.table(TABLE).map(Rights)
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
    pub(super) fn grant(
        &mut self,
        store: &Store,
        namespace: &str,
        role: String,
        rights: BTreeSet<Right>,
    ) -> Result<(), Refusal> {
        let mut granted = self.grants(namespace);
        match rights.is_empty() {
            true => granted.remove(&role),
            false => granted.insert(role, rights),
        };
        match granted.is_empty() {
            true => store.remove(TABLE, [namespace])?,
            false => store.put(TABLE, namespace, &granted)?,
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
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(Some(dir.path())).unwrap();
        let mut rights = Rights::default();
        let mut grant = |role: &str, given: &[Right]| {
            let given = given.iter().copied().collect();
            rights
                .grant(&store, "a/b", role.into(), given)
                .expect("store the grant");
        };
        grant("writer", &[Right::Produce, Right::Consume]);
        grant("writer", &[Right::Produce]);
        grant("reader", &[Right::Consume]);
        let stored = Rights::load(&store.snapshot().unwrap()).unwrap();
        assert!(stored.has("writer", &[Right::Consume, Right::Produce], "a/b"));
        assert!(!stored.has("writer", &[Right::Consume, Right::Admin], "a/b"));
        assert!(!stored.has("writer", Right::ANY, "a/c"));
        assert!(!stored.has("nobody", Right::ANY, "a/b"));
        grant("writer", &[]);
        grant("reader", &[]);
        assert!(!rights.has("reader", Right::ANY, "a/b"));
        assert!(store.snapshot().unwrap().is_empty());
    }
}
