//! Creates and deletes tenants and namespaces.
//!
//! By default, clients may use any name without creating it. So a namespace exists if it has a topic, a
//! permission or a record of policies, which creation stores. A tenant exists if it has a record or a
//! namespace.

use std::collections::BTreeSet;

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
    /// Returns the namespaces that exist even without topics.
    pub(in crate::catalog) fn stored_namespaces(&self) -> BTreeSet<String> {
        let rights = self.published.rights.load();
        let scopes = self.policies.scopes().chain(rights.scopes());
        let scopes = scopes.chain(self.adopted_namespaces.iter().flatten());
        let namespaces = scopes.filter(|scope| !scope.contains("://")).cloned();
        namespaces.chain([Namespace::DEFAULT.to_string()]).collect()
    }

    /// Returns whether `name` is one of [`Self::stored_namespaces`].
    fn is_stored(&self, name: &str) -> bool {
        self.has_scope(name)
            || self.adopted_namespaces.iter().any(|it| it.contains(name))
            || name == Namespace::DEFAULT.to_string()
    }

    /// Makes [`Self::check_namespace`] refuse every namespace that does not exist now and is not
    /// created later.
    pub(in crate::catalog) fn adopt_namespaces(&mut self, topics: &[TopicPath]) {
        let mut names = self.stored_namespaces();
        names.extend(topics.iter().map(|it| it.namespace().to_owned()));
        let partitioned = self.partitions.topics();
        names.extend(partitioned.map(|it| namespace_of(it).to_owned()));
        self.adopted_namespaces = Some(names);
    }

    /// Fails if namespaces must be created, and this one has not been.
    pub(in crate::catalog) fn check_namespace(&self, name: &str) -> Result<(), Refusal> {
        match &self.adopted_namespaces {
            Some(adopted) if !adopted.contains(name) && !self.policies.has(name) => {
                let text = format!("no namespace {name:?}; this server requires creating it first");
                Err(Refusal::new(ServerError::TopicNotFound, text))
            }
            _ => Ok(()),
        }
    }

    pub(in crate::catalog) fn change_tenant(
        &mut self,
        name: &str,
        change: TenantChange,
        elsewhere: Vec<String>,
    ) -> Result<Outcome, Refusal> {
        let namespaces =
            match !matches!(change, TenantChange::Delete) && self.has_tenant_record(name) {
                true => BTreeSet::new(),
                false => self.namespaces_of(name, &elsewhere)?,
            };
        let exists = self.has_tenant_record(name) || !namespaces.is_empty();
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
        self.change_rights(|rights, store| rights.set_tenant(store, name, tenant))?;
        Ok(Outcome::Done)
    }

    pub(in crate::catalog) fn create_namespace(
        &mut self,
        name: &str,
        settings: InitialPolicies,
        elsewhere: Vec<String>,
    ) -> Result<Outcome, Refusal> {
        let tenant = tenant_of(name);
        // First, because it can pause, and another server of a cluster could create the namespace.
        let has_tenant =
            self.has_tenant_record(tenant) || !self.namespaces_of(tenant, &elsewhere)?.is_empty();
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
            self.announce_policies();
        }
        self.policies.create(&self.store, name, settings)?;
        self.producers.apply_rates(&self.policies, name);
        self.update_admission();
        self.spread_policies(name).map(|()| Outcome::Done)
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
        if let Some(adopted) = &mut self.adopted_namespaces {
            adopted.remove(name);
        }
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

    /// In a cluster only one server removes the permissions, since all share them.
    pub(in crate::catalog) fn purge_topic_records(
        &mut self,
        namespace: &str,
        with_rights: bool,
    ) -> Result<(), Refusal> {
        let rights = self.published.rights.load_full();
        let records = self
            .policies
            .scopes()
            .chain(rights.scopes().filter(|_| with_rights));
        let records = records
            .chain(self.schemas.topics())
            .chain(self.declared.topics());
        let topics =
            BTreeSet::from_iter(records.filter(|it| namespace_of(it) == namespace).cloned());
        // No pause: the caller has found the namespace empty, and the library could add a topic.
        let topics = Vec::from_iter(topics.iter().map(String::as_str));
        self.schemas.purge_all(&self.store, &topics)?;
        self.remove_scopes(&topics)
    }

    fn has_tenant_record(&self, name: &str) -> bool {
        self.published.rights.load().tenant(name).is_some()
    }

    fn namespaces_of(
        &mut self,
        tenant: &str,
        elsewhere: &[String],
    ) -> Result<BTreeSet<String>, Refusal> {
        let topics = self.topics_in(tenant)?;
        let mut names = self.stored_namespaces();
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
