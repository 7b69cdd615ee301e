//! Access rights of roles, by tenant, namespace and topic.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use super::store::{Snapshot, Store};
use crate::auth::Right;
use crate::error::Refusal;
use crate::topic::{TopicPath, tenant_of};

const TABLE: &str = "permissions";
const TENANT_TABLE: &str = "tenant";

/// The roles with a grant on one scope. They share a record, which each change rewrites.
const ROLES_MAX: usize = 10_000;

/// Rights by role.
pub(crate) type Grants = BTreeMap<String, BTreeSet<Right>>;

/// The record of a tenant, in Pulsar's JSON form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Tenant {
    /// These roles have every right in the tenant's namespaces.
    pub(crate) admin_roles: BTreeSet<String>,
    pub(crate) allowed_clusters: BTreeSet<String>,
}

/// Everything that gives a role a right. A scope is a namespace (`tenant/name`) or a full topic name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rights {
    // Persistent maps, because each change publishes a copy.
    scopes: RedBlackTreeMapSync<String, Grants>,
    tenants: RedBlackTreeMapSync<String, Tenant>,
    /// The number of changes that may have taken a right from a role.
    revocations: u64,
}

impl Rights {
    pub(super) fn load(snapshot: &Snapshot) -> io::Result<Rights> {
        Ok(Rights {
            scopes: snapshot.table(TABLE)?.into_iter().collect(),
            tenants: snapshot.table(TENANT_TABLE)?.into_iter().collect(),
            revocations: 0,
        })
    }

    /// Replaces all rights by those in `snapshot`.
    pub(super) fn reload(&mut self, snapshot: &Snapshot) -> io::Result<()> {
        let Rights {
            scopes, tenants, ..
        } = Rights::load(snapshot)?;
        self.revocations += u64::from(scopes != self.scopes || tenants != self.tenants);
        (self.scopes, self.tenants) = (scopes, tenants);
        Ok(())
    }

    pub(super) fn revocations(&self) -> u64 {
        self.revocations
    }

    /// Whether a role has at least one of the rights in a scope or in one that encloses it.
    pub(crate) fn has(&self, role: &str, any_of: &[Right], scope: &str) -> bool {
        let is_granted = |scope: &str| {
            let granted = self.scopes.get(scope).and_then(|roles| roles.get(role));
            granted.is_some_and(|rights| any_of.iter().any(|right| rights.contains(right)))
        };
        if scope.contains("://") {
            return TopicPath::parse(scope).is_ok_and(|it| {
                self.has(role, any_of, it.namespace())
                    || is_granted(scope)
                    || is_granted(&it.parent)
            });
        }
        let tenant = self.tenant(tenant_of(scope));
        is_granted(scope) || tenant.is_some_and(|it| it.admin_roles.contains(role))
    }

    /// Returns the grants of the scope itself.
    pub(crate) fn grants(&self, scope: &str) -> Grants {
        self.scopes.get(scope).cloned().unwrap_or_default()
    }

    pub(super) fn has_grants(&self, scope: &str) -> bool {
        self.scopes.contains_key(scope)
    }

    /// Returns the scopes that have grants.
    pub(crate) fn scopes(&self) -> impl Iterator<Item = &String> {
        self.scopes.keys()
    }

    pub(crate) fn tenant(&self, name: &str) -> Option<&Tenant> {
        self.tenants.get(name)
    }

    pub(super) fn has_tenant(&self, name: &str) -> bool {
        self.tenants.contains_key(name)
    }

    /// Returns the tenants that have a record.
    pub(crate) fn tenants(&self) -> impl Iterator<Item = &String> {
        self.tenants.keys()
    }

    /// Replaces or removes a tenant's record.
    pub(super) fn set_tenant(
        &mut self,
        store: &Store,
        name: &str,
        tenant: Option<Tenant>,
    ) -> Result<(), Refusal> {
        self.revocations += u64::from(self.has_tenant(name));
        if let Some(tenant) = tenant {
            store.put(TENANT_TABLE, name, &tenant)?;
            self.tenants.insert_mut(name.to_owned(), tenant);
        } else {
            store.remove(TENANT_TABLE, [name])?;
            self.tenants.remove_mut(name);
        }
        Ok(())
    }

    /// Replaces a role's rights in a scope. An empty set revokes them all.
    pub(super) fn grant(
        &mut self,
        store: &Store,
        scope: &str,
        role: String,
        rights: BTreeSet<Right>,
    ) -> Result<(), Refusal> {
        let is_full = |it: &Grants| it.len() >= ROLES_MAX && !it.contains_key(&role);
        if !rights.is_empty() && self.scopes.get(scope).is_some_and(is_full) {
            return Err(Refusal::not_allowed(format!(
                "{scope:?} has reached the limit of {ROLES_MAX} roles with permissions; revoke one first"
            )));
        }
        let mut grants = self.grants(scope);
        let replaced = match rights.is_empty() {
            true => grants.remove(&role),
            false => grants.insert(role, rights),
        };
        self.revocations += u64::from(replaced.is_some());
        if grants.is_empty() {
            return self.remove(store, &[scope]);
        }
        store.put(TABLE, scope, &grants)?;
        self.scopes.insert_mut(scope.to_owned(), grants);
        Ok(())
    }

    /// Removes all grants of the scopes.
    pub(super) fn remove(&mut self, store: &Store, scopes: &[&str]) -> Result<(), Refusal> {
        store.remove(TABLE, scopes.iter().filter(|it| self.has_grants(it)))?;
        for &scope in scopes {
            self.revocations += u64::from(self.scopes.remove_mut(scope));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scope_past_the_limit_refuses_only_new_roles() {
        let mut rights = Rights::default();
        let stored = (0..=ROLES_MAX).map(|it| (it.to_string(), [Right::Produce].into()));
        rights.scopes.insert_mut("a/b".into(), stored.collect());
        for (role, right, is_accepted) in [
            ("0", Some(Right::Consume), true),
            ("0", None, true),
            ("new", Some(Right::Consume), false),
            ("1", None, true),
            ("new", Some(Right::Consume), true),
        ] {
            let result = rights.grant(
                &Store::Memory,
                "a/b",
                role.into(),
                right.into_iter().collect(),
            );
            assert_eq!(result.is_ok(), is_accepted, "{role} {right:?}");
        }
    }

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
