//! All settings of a topic.

use std::ops::{Deref, DerefMut};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::overrides::fields;
use super::{BacklogQuota, Policy};

/// A topic's [`Policy`], and the settings that came after it.
///
/// `Policy` is public and exhaustive, so a new field there would break programs. A new setting is a
/// field here. Unless it is `skip`ped, the topic's record stores it while it differs from its default.
/// `Settings` dereferences to its policy, so that code reads both kinds of field alike.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Settings {
    /// The part that the library can change. The record has a key of its own for it.
    #[serde(skip)]
    pub policy: Policy,
    /// Replaces the policy's age limit by one whose action differs from that of the size limit. It
    /// applies while the policy has a backlog quota. The server sets it again at startup.
    #[serde(skip)]
    pub age_quota: Option<BacklogQuota>,
}

/// The stored fields of [`Settings`] that differ from their defaults, by their JSON names.
pub type StoredSettings = Map<String, Value>;

impl Settings {
    /// Validates the settings.
    ///
    /// # Errors
    /// Names the invalid setting and its valid range.
    pub fn check(&self) -> Result<(), &'static str> {
        self.policy.check()
    }

    pub(crate) fn stored(&self) -> StoredSettings {
        let defaults = fields(&Settings::default());
        let mut stored = fields(self);
        stored.retain(|name, value| defaults.get(name) != Some(value));
        stored
    }

    /// Reads what [`Settings::stored`] returned. The policy is the default one.
    pub(crate) fn from_stored(stored: &StoredSettings) -> serde_json::Result<Settings> {
        Settings::deserialize(stored)
    }
}

impl Deref for Settings {
    type Target = Policy;

    #[inline(always)]
    fn deref(&self) -> &Policy {
        &self.policy
    }
}

impl DerefMut for Settings {
    fn deref_mut(&mut self) -> &mut Policy {
        &mut self.policy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_policy_and_the_age_quota_are_not_among_the_stored_fields() {
        let mut settings = Settings {
            age_quota: Some(BacklogQuota::default()),
            ..Settings::default()
        };
        settings.message_ttl_seconds = 5;
        let stored = settings.stored();
        assert_eq!(stored, StoredSettings::new());
        assert_eq!(Settings::from_stored(&stored).unwrap(), Settings::default());
    }
}
