//! The settings of single subscriptions.

use std::collections::{BTreeMap, BTreeSet};

use pelton_flow::DispatchRate;
use serde::{Deserialize, Serialize};

use super::{KeyOverrides, Pause, SubscriptionOp, SubscriptionProperties};

/// The settings of a topic's subscriptions, by subscription name. Defaults are left out.
///
/// Cluster nodes of different releases exchange this as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionSettings {
    /// The rates that override the policy's per-subscription rate.
    pub rates: BTreeMap<String, DispatchRate>,
    /// The users' properties.
    pub properties: BTreeMap<String, SubscriptionProperties>,
    /// The subscriptions that an operator has paused.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub paused: BTreeSet<String>,
    /// The ends of those pauses that have one, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub paused_until_ms: BTreeMap<String, u64>,
    /// The overrides of single keys.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub key_overrides: BTreeMap<String, KeyOverrides>,
    /// The limits of lossy subscriptions.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub keep_newest: BTreeMap<String, KeepNewest>,
}

/// The limits of a lossy subscription, which drops the entries before the topic's newest ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeepNewest {
    /// The messages to keep, rounded up to whole entries.
    pub messages: u64,
    /// The payload bytes to keep, rounded up to whole entries.
    pub bytes: u64,
}

impl KeepNewest {
    /// The limits of a subscription that is not lossy.
    pub const ALL: KeepNewest = KeepNewest {
        messages: u64::MAX,
        bytes: u64::MAX,
    };

    pub(crate) fn if_lossy(self) -> Option<KeepNewest> {
        (self != Self::ALL).then_some(self)
    }
}

impl SubscriptionSettings {
    /// Returns whether every subscription has the defaults.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rates.is_empty()
            && self.properties.is_empty()
            && self.paused.is_empty()
            && self.key_overrides.is_empty()
            && self.keep_newest.is_empty()
    }

    /// Removes the settings that `other` lacks or has with another value.
    pub fn keep_shared_with(&mut self, other: &SubscriptionSettings) {
        self.rates
            .retain(|name, it| other.rates.get(name) == Some(&*it));
        self.properties
            .retain(|name, it| other.properties.get(name) == Some(&*it));
        self.keep_newest
            .retain(|name, it| other.keep_newest.get(name) == Some(&*it));
        let until_ms = |of: &BTreeMap<String, u64>, name: &String| of.get(name).copied();
        self.paused.retain(|name| {
            other.paused.contains(name)
                && until_ms(&self.paused_until_ms, name) == until_ms(&other.paused_until_ms, name)
        });
        (self.paused_until_ms).retain(|name, _| self.paused.contains(name));
        self.key_overrides.retain(|name, own| {
            own.keep_shared_with(&other.keys_of(name));
            !own.is_empty()
        });
    }

    pub(crate) fn pause_of(&self, name: &str) -> Pause {
        Pause::of_fields(
            self.paused.contains(name),
            self.paused_until_ms.get(name).copied(),
        )
    }

    pub(crate) fn keys_of(&self, name: &str) -> KeyOverrides {
        self.key_overrides.get(name).cloned().unwrap_or_default()
    }

    /// Returns the operations that give the subscription `name` these settings, on a topic that has
    /// `current`.
    pub fn missing_from(
        &self,
        current: &SubscriptionSettings,
        name: &str,
    ) -> impl Iterator<Item = SubscriptionOp> + use<> {
        let rate = (self.rates.get(name))
            .filter(|&it| current.rates.get(name) != Some(it))
            .map(|&it| SubscriptionOp::SetRate(Some(it)));
        let properties = (self.properties.get(name))
            .filter(|&it| current.properties.get(name) != Some(it))
            .map(|it| SubscriptionOp::SetProperties(it.clone()));
        let pause = Some(self.pause_of(name))
            .filter(|&it| it != Pause::Off && it != current.pause_of(name))
            .map(SubscriptionOp::SetPaused);
        let keys = self.keys_of(name).changes_from(&current.keys_of(name));
        let keys = (keys.into_iter()).map(|(key, change)| SubscriptionOp::SetKey(key, change));
        [rate, properties, pause].into_iter().flatten().chain(keys)
    }
}
