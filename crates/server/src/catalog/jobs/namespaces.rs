//! Creates and deletes tenants and namespaces.
//!
//! By default, clients may use any name without creating it. So a namespace exists if it has a topic, a
//! permission or a record of policies, which creation stores. A tenant exists if it has a record or a
//! namespace.

use std::collections::BTreeSet;
use std::sync::Arc;

use pelton_wire::{Namespace, ServerError};

use super::lifecycle::Outcome;
use crate::catalog::Worker;
use crate::catalog::policies::InitialPolicies;
use crate::catalog::rights::Tenant;
use crate::error::Refusal;
use crate::topic::{TopicPath, namespace_of, tenant_of};

/// A change to a tenant.
#[derive(Debug)]
pub(crate) enum TenantChange {
    Create(Tenant),
    Update(Tenant),
    Delete,
}

impl Worker {
    /// Makes clients use only the namespaces that exist now, or are created later. `topics` are all
    /// topics of this server.
    pub(in crate::catalog) fn require_namespaces(&mut self, topics: &[TopicPath]) {
        let mut names = self
            .namespaces
            .stored(&self.policies, &self.published.rights());
        names.extend(topics.iter().map(|it| it.namespace().to_owned()));
        let partitioned = self.partitions.topics();
        names.extend(partitioned.map(|it| namespace_of(it).to_owned()));
        self.namespaces.require_creation(names);
    }

    /// Returns whether `name` is a namespace that exists even without topics.
    fn is_stored(&self, name: &str) -> bool {
        self.has_scope(name)
            || self.namespaces.is_adopted(name)
            || name == Namespace::DEFAULT.to_string()
    }

    pub(in crate::catalog) fn change_tenant(
        &mut self,
        name: &str,
        change: TenantChange,
        elsewhere: Vec<String>,
    ) -> Result<Outcome, Refusal> {
        let namespaces = match !matches!(change, TenantChange::Delete)
            && self.published.rights().has_tenant(name)
        {
            true => BTreeSet::new(),
            false => self.namespaces_of(name, &elsewhere)?,
        };
        let exists = self.published.rights().has_tenant(name) || !namespaces.is_empty();
        let tenant = match (change, namespaces.first()) {
            (TenantChange::Create(_), _) if exists => return Ok(Outcome::Exists),
            (TenantChange::Update(_) | TenantChange::Delete, _) if !exists => {
                return Err(not_found("tenant", name));
            }
            (TenantChange::Delete, Some(namespace)) => {
                return Ok(Outcome::InUse(namespace.clone()));
            }
            (TenantChange::Delete, None) => None,
            (TenantChange::Create(tenant) | TenantChange::Update(tenant), _) => Some(tenant),
        };
        self.published.change_rights(&self.store, |rights, store| {
            rights.set_tenant(store, name, tenant)
        })?;
        Ok(Outcome::Done)
    }

    pub(in crate::catalog) fn create_namespace(
        &mut self,
        name: &str,
        settings: InitialPolicies,
        elsewhere: Vec<String>,
    ) -> Result<Outcome, Refusal> {
        let tenant = tenant_of(name);
        // Listing the tenant's topics can pause this job, and another server of a cluster could create
        // the namespace meanwhile. So the check that it does not exist comes afterwards.
        let has_tenant = self.published.rights().has_tenant(tenant)
            || !self.namespaces_of(tenant, &elsewhere)?.is_empty();
        if self.is_stored(name)
            || elsewhere.iter().any(|it| namespace_of(it) == name)
            || !self.topics_in(name)?.is_empty()
        {
            return Ok(Outcome::Exists);
        }
        if !has_tenant {
            return Err(not_found("tenant", tenant));
        }
        if !settings.is_empty() {
            self.published.announce_policies();
        }
        self.policies.create(&self.store, name, settings)?;
        self.producers.apply_rates(&self.policies, name);
        self.update_admission();
        self.propagate_policies(name).map(|()| Outcome::Done)
    }

    /// Deletes a namespace without topics. Its own record goes last, so that a deletion that a crash
    /// has interrupted can be repeated.
    pub(in crate::catalog) fn delete_namespace(
        &mut self,
        name: &str,
        elsewhere: Vec<String>,
    ) -> Result<Outcome, Refusal> {
        check_deletable(name)?;
        if let Some(topic) = self.topic_in(name, elsewhere)? {
            return Ok(Outcome::InUse(topic));
        }
        if !self.is_stored(name) {
            return Err(not_found("namespace", name));
        }
        self.purge_topic_records(name, true)?;
        self.remove_scope(name)?;
        self.namespaces.remove(name);
        Ok(Outcome::Done)
    }

    pub(in crate::catalog) fn topic_in(
        &mut self,
        namespace: &str,
        elsewhere: Vec<String>,
    ) -> Result<Option<String>, Refusal> {
        let topics = self.topics_in(namespace)?.into_iter().map(|it| it.name);
        let names = self
            .partitions
            .topics()
            .cloned()
            .chain(self.intents.topics());
        Ok(names
            .chain(topics)
            .chain(elsewhere)
            .find(|it| namespace_of(it) == namespace))
    }

    /// Removes the records that remain of the topics of an empty namespace.
    ///
    /// All servers of a cluster share the permissions, so only one of them passes `with_rights`.
    pub(in crate::catalog) fn purge_topic_records(
        &mut self,
        namespace: &str,
        with_rights: bool,
    ) -> Result<(), Refusal> {
        let rights = Arc::clone(&self.published.rights());
        let records = self
            .policies
            .scopes()
            .chain(rights.scopes().filter(|_| with_rights));
        let records = records
            .chain(self.schemas.topics())
            .chain(self.declared.topics());
        let topics =
            BTreeSet::from_iter(records.filter(|it| namespace_of(it) == namespace).cloned());
        // This must not pause. The caller has found the namespace empty, and the library could create
        // a topic during a pause, whose records would then be removed.
        let topics = Vec::from_iter(topics.iter().map(String::as_str));
        self.schemas.purge_all(&self.store, &topics)?;
        self.remove_scopes(&topics)
    }

    fn namespaces_of(
        &mut self,
        tenant: &str,
        elsewhere: &[String],
    ) -> Result<BTreeSet<String>, Refusal> {
        let topics = self.topics_in(tenant)?;
        let mut names = self
            .namespaces
            .stored(&self.policies, &self.published.rights());
        let topics = topics.iter().map(|it| &it.name).chain(elsewhere);
        names.extend(topics.map(|it| namespace_of(it).to_owned()));
        names.retain(|name| tenant_of(name) == tenant);
        Ok(names)
    }
}

/// Refuses the one namespace that always exists.
pub(crate) fn check_deletable(namespace: &str) -> Result<(), Refusal> {
    match namespace == Namespace::DEFAULT.to_string() {
        true => Err(Refusal::not_allowed(format!(
            "namespace {namespace:?} holds the topics with short names and cannot be deleted"
        ))),
        false => Ok(()),
    }
}

fn not_found(kind: &str, name: &str) -> Refusal {
    Refusal::new(ServerError::TopicNotFound, format!("no {kind} {name:?}"))
}
