//! The namespaces that exist even without topics.

use std::collections::BTreeSet;

use pelton_wire::{Namespace, ServerError};

use super::policies::Policies;
use super::rights::Rights;
use crate::error::Refusal;

/// Decides whether clients may use a namespace.
///
/// By default they may use any. A server can instead require that namespaces are created first, which
/// stores a record of policies. It then *adopts* those that are in use without such a record.
#[derive(Debug, Default)]
pub(super) struct Namespaces {
    /// The namespaces that existed at startup or that the library has used since. `None` unless
    /// namespaces must be created.
    adopted: Option<BTreeSet<String>>,
}

impl Namespaces {
    /// Makes [`Self::check`] refuse every namespace that is not one of `existing` and is not created later.
    pub(super) fn require_creation(&mut self, existing: BTreeSet<String>) {
        self.adopted = Some(existing);
    }

    pub(super) fn must_be_created(&self) -> bool {
        self.adopted.is_some()
    }

    /// Lets clients use a namespace in which the library has opened a topic.
    pub(super) fn adopt(&mut self, name: &str) {
        if let Some(adopted) = &mut self.adopted {
            adopted.insert(name.to_owned());
        }
    }

    pub(super) fn is_adopted(&self, name: &str) -> bool {
        self.adopted.as_ref().is_some_and(|it| it.contains(name))
    }

    /// Forgets a deleted namespace.
    pub(super) fn remove(&mut self, name: &str) {
        if let Some(adopted) = &mut self.adopted {
            adopted.remove(name);
        }
    }

    /// Fails if namespaces must be created, and this one has not been.
    pub(super) fn check(&self, policies: &Policies, name: &str) -> Result<(), Refusal> {
        if self.must_be_created() && !self.is_adopted(name) && !policies.has(name) {
            let text = format!("no namespace {name:?}; this server requires creating it first");
            return Err(Refusal::new(ServerError::TopicNotFound, text));
        }
        Ok(())
    }

    /// Returns the namespaces that exist even without topics: the default one, the adopted ones, and
    /// those with policies or permissions.
    pub(super) fn stored(&self, policies: &Policies, rights: &Rights) -> BTreeSet<String> {
        let scopes = policies.scopes().chain(rights.scopes());
        let scopes = scopes.chain(self.adopted.iter().flatten());
        let namespaces = scopes.filter(|scope| !scope.contains("://")).cloned();
        namespaces.chain([Namespace::DEFAULT.to_string()]).collect()
    }
}
