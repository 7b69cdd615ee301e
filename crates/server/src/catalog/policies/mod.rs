//! Policies of namespaces and topics.
//!
//! A topic takes each field from the nearest scope that sets it: itself, its partitioned parent, then
//! its namespace. A change is stored first and then applied to the topics. Everything is applied
//! again at startup, so a crash between the two steps loses nothing.
//!
//! A field that the program has set through the library is listed in the topic's own record, and
//! overrides all scopes. Setting or unsetting it on the topic or its parent ends that.

pub(super) mod auto_creation;
mod compaction;
pub(super) mod fields;
mod ignored;
pub(super) mod inactivity;
mod limits;
pub(super) mod persistence;
pub(super) mod quotas;
pub(super) mod schemas;
pub(super) mod subscribe_rate;
pub(super) mod throttle;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use pelton_shard::block_on;
use pelton_shard::broker::{
    DeadLetter, DeadlineAction, FoundTopic, Policy, Request, ShardOp, TopicOp,
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::compatibility::{STRATEGY_POLICY, Strategy};
use super::placement::Placement;
use super::shards::Shards;
use super::store::{Snapshot, Store};
use crate::error::Refusal;
use crate::topic::TopicPath;
use auto_creation::{AUTO_CREATION_POLICY, AutoCreation};
use compaction::{THRESHOLD_POLICY, ViewChanges};
use fields::{DEAD_LETTER_POLICY, MAX_TOPICS_POLICY, POLICY_FIELDS, PolicyField};
use inactivity::{
    INACTIVE_TOPIC_POLICY, InactiveTopicPolicy, SUBSCRIPTION_EXPIRY_POLICY, SubscriptionExpiry,
};
use quotas::{QUOTA_POLICY, QuotaType, Quotas};
use schemas::{OLD_STRATEGY_POLICY, old_strategy};

const TABLE: &str = "policies";
const CONFIG_TABLE: &str = "configuration";
const UNACKED_KEY: &str = "maxUnackedMessagesPerBroker";

/// Marks a namespace whose document has set only the deprecated schema strategy. Programs read and
/// delete that value at the route of the current strategy, so both routes address it until either is
/// changed. The mark has no part in deciding which strategy applies.
const STRATEGY_ALIAS: &str = "schemaStrategyFromDocument";

/// Values by field name. `None` marks a field that was unset, whose old value topics may still have.
pub(super) type Values = BTreeMap<String, Option<Value>>;

/// The policies of a new namespace.
#[derive(Debug, Default)]
pub(crate) struct InitialPolicies(Values);

impl InitialPolicies {
    /// Validates and adds a value. That of a backlog quota is a map by type.
    pub(crate) fn set(
        &mut self,
        namespace: &str,
        field: &PolicyField,
        value: Value,
    ) -> Result<(), Refusal> {
        let value = match field.name() {
            QUOTA_POLICY => json!(Quotas::parse_map(value)?),
            _ => field.normalize(value, namespace)?,
        };
        if !value.is_null() {
            ignored::warn_of(namespace, field.name(), &value);
            self.0.insert(field.name().to_owned(), Some(value));
        }
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Policies by scope, which is a namespace (`tenant/name`) or a full topic name.
pub(super) struct Policies {
    scopes: BTreeMap<String, Values>,
    /// Whether any namespace has ever set how, or how many, topics are created.
    any_creation_policy: bool,
    /// The scopes that set a policy on deleting unused topics or subscriptions.
    expiring: BTreeSet<String>,
    /// The server-wide limit, in messages.
    unacked_limit: Option<u64>,
    /// Scopes with a stored change that has not reached all of their topics, and the changed fields.
    pending: BTreeMap<String, BTreeSet<&'static str>>,
    shards: Shards,
    placement: Arc<Placement>,
}

impl Policies {
    pub(super) fn load(
        snapshot: &Snapshot,
        shards: Shards,
        placement: Arc<Placement>,
    ) -> io::Result<Policies> {
        let scopes: BTreeMap<String, Values> = snapshot.table(TABLE)?;
        let expiring = scopes.iter().filter(|(_, values)| sets_expiry(values));
        Ok(Policies {
            expiring: expiring.map(|(scope, _)| scope.clone()).collect(),
            any_creation_policy: scopes.values().any(sets_creation),
            scopes,
            unacked_limit: snapshot.table(CONFIG_TABLE)?.remove(UNACKED_KEY),
            pending: BTreeMap::new(),
            shards,
            placement,
        })
    }

    /// Replaces all policies, and leaves the changed scopes pending. Returns those, and those that are gone.
    pub(super) fn reload(&mut self, snapshot: &Snapshot) -> io::Result<(Vec<String>, Vec<String>)> {
        let new = Policies::load(snapshot, self.shards.clone(), Arc::clone(&self.placement))?;
        let mut old = std::mem::replace(self, new);
        self.pending = old.pending;
        let mut changed = Vec::new();
        for (scope, values) in &self.scopes {
            if old.scopes.remove(scope).as_ref() != Some(values) {
                self.pending.entry(scope.clone()).or_default();
                changed.push(scope.clone());
            }
        }
        if self.unacked_limit != old.unacked_limit {
            let limited = self.limit_shards(self.unacked_limit.unwrap_or(0));
            limited.map_err(|it| io::Error::other(it.text))?;
        }
        Ok((changed, old.scopes.into_keys().collect()))
    }

    pub(super) fn any(&self) -> bool {
        self.scopes.values().any(|values| !values.is_empty())
    }

    pub(super) fn any_creation_policy(&self) -> bool {
        self.any_creation_policy
    }

    pub(super) fn scopes(&self) -> impl Iterator<Item = &String> {
        self.scopes.keys()
    }

    pub(super) fn auto_creation(&self, topic: &TopicPath) -> Option<AutoCreation> {
        self.nearest(&[topic.namespace()], AUTO_CREATION_POLICY)
    }

    /// Partitions share their schemas, and so their strategy.
    pub(super) fn schema_strategy(&self, topic: &TopicPath) -> Strategy {
        let strategy = self.nearest(&[&topic.parent, topic.namespace()], STRATEGY_POLICY);
        let old = || old_strategy(&self.of_topic::<Value>(topic, OLD_STRATEGY_POLICY)?);
        strategy.or_else(old).unwrap_or_default()
    }

    pub(super) fn any_expiry(&self) -> bool {
        !self.expiring.is_empty()
    }

    pub(super) fn expiry(&self, topic: &TopicPath) -> (InactiveTopicPolicy, SubscriptionExpiry) {
        let inactive = self.of_topic(topic, INACTIVE_TOPIC_POLICY);
        let expiry = self.of_topic(topic, SUBSCRIPTION_EXPIRY_POLICY);
        (inactive.unwrap_or_default(), expiry.unwrap_or_default())
    }

    /// Returns whether the topic or its subscriptions are deleted when they are unused.
    pub(super) fn expires(&self, topic: &TopicPath) -> bool {
        let (inactive, expiry) = self.expiry(topic);
        inactive.is_enabled() || expiry.is_enabled()
    }

    /// Returns the effective value of a policy that the catalog enforces.
    pub(super) fn of_topic<T: DeserializeOwned>(&self, topic: &TopicPath, name: &str) -> Option<T> {
        self.nearest(&scopes_of(topic), name)
    }

    pub(super) fn any_compaction_threshold(&self) -> bool {
        let is_set = |values: &Values| matches!(values.get(THRESHOLD_POLICY), Some(Some(bytes)) if *bytes != 0);
        self.scopes.values().any(is_set)
    }

    pub(super) fn compaction_threshold(&self, topic: &TopicPath) -> Option<u64> {
        let bytes = self.of_topic(topic, THRESHOLD_POLICY);
        bytes.filter(|&bytes| bytes > 0 && topic.persistent)
    }

    fn nearest<T: DeserializeOwned>(&self, scopes: &[&str], name: &str) -> Option<T> {
        let value = |scope: &&str| self.scopes.get(*scope)?.get(name)?.as_ref();
        T::deserialize(scopes.iter().find_map(value)?).ok()
    }

    /// Stores the record of a new namespace.
    pub(super) fn create(
        &mut self,
        store: &Store,
        namespace: &str,
        InitialPolicies(mut values): InitialPolicies,
    ) -> Result<(), Refusal> {
        if values.contains_key(OLD_STRATEGY_POLICY) && !values.contains_key(STRATEGY_POLICY) {
            values.insert(STRATEGY_ALIAS.to_owned(), Some(json!(true)));
        }
        self.store_scope(store, namespace, values)?;
        // A client may have created a topic in it meanwhile.
        self.mark_pending(namespace);
        Ok(())
    }

    pub(super) fn values(&self, scope: &str) -> Values {
        self.scopes.get(scope).cloned().unwrap_or_default()
    }

    /// Stores the values that the home of a spread topic has.
    pub(super) fn copy(
        &mut self,
        store: &Store,
        topic: &str,
        values: Values,
    ) -> Result<(), Refusal> {
        match values == self.values(topic) {
            true => Ok(()),
            false => self.store_scope(store, topic, values),
        }
    }

    pub(super) fn has(&self, scope: &str) -> bool {
        self.scopes.contains_key(scope)
    }

    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(super) fn sends_dead_letters_to(&self, topic: &TopicPath) -> bool {
        self.scopes.iter().any(|(scope, values)| {
            matches!(values.get(DEAD_LETTER_POLICY), Some(Some(policy)) if is_dead_letter_target(scope, policy, topic))
        })
    }

    pub(super) fn get(&self, scope: &str, field: &PolicyField) -> Option<Value> {
        let values = self.scopes.get(scope)?;
        let value = values.get(field.name()).cloned().flatten();
        if value.is_none() && field.name() == STRATEGY_POLICY && values.contains_key(STRATEGY_ALIAS)
        {
            let old = values.get(OLD_STRATEGY_POLICY)?.as_ref()?;
            return old_strategy(old).map(|it| json!(it));
        }
        value
    }

    /// Sets or unsets a field, and leaves the scope pending.
    pub(super) fn set(
        &mut self,
        store: &Store,
        scope: &str,
        field: &PolicyField,
        value: Option<Value>,
    ) -> Result<(), Refusal> {
        let topic = scope
            .contains("://")
            .then(|| TopicPath::parse(scope))
            .transpose()?;
        if let (Some(topic), Some(_)) = (&topic, &value) {
            field.check_level(topic)?;
        }
        let namespace = topic.as_ref().map_or(scope, TopicPath::namespace);
        let value = value.map(|value| field.normalize(value, namespace));
        let value = value.transpose()?.filter(|value| !value.is_null());
        if let Some(value) = &value {
            ignored::warn_of(scope, field.name(), value);
        }
        self.put(store, scope, field.name(), value)
    }

    /// Replaces one type of backlog quota, or both.
    pub(super) fn set_quotas(
        &mut self,
        store: &Store,
        scope: &str,
        only: Option<QuotaType>,
        new: Quotas,
    ) -> Result<(), Refusal> {
        ignored::warn_of(scope, QUOTA_POLICY, &json!(new));
        let quotas = self
            .quotas(&[scope])?
            .unwrap_or_default()
            .replace(only, new);
        self.put(
            store,
            scope,
            QUOTA_POLICY,
            (!quotas.is_empty()).then(|| json!(quotas)),
        )
    }

    /// Each type from the first scope that sets it; `None` if no scope ever had a quota.
    fn quotas(&self, scopes: &[&str]) -> Result<Option<Quotas>, Refusal> {
        let mut quotas: Option<Quotas> = None;
        for value in scopes
            .iter()
            .filter_map(|&scope| self.scopes.get(scope)?.get(QUOTA_POLICY))
        {
            quotas = Some(
                quotas
                    .unwrap_or_default()
                    .or(Quotas::stored(value.clone())?),
            );
        }
        Ok(quotas)
    }

    fn put(
        &mut self,
        store: &Store,
        scope: &str,
        name: &'static str,
        value: Option<Value>,
    ) -> Result<(), Refusal> {
        let mut values = self.values(scope);
        if [STRATEGY_POLICY, OLD_STRATEGY_POLICY].contains(&name)
            && values.remove(STRATEGY_ALIAS).is_some()
        {
            values.remove(OLD_STRATEGY_POLICY);
        }
        values.insert(name.to_owned(), value);
        self.store_scope(store, scope, values)?;
        self.pending
            .entry(scope.to_owned())
            .or_default()
            .insert(name);
        Ok(())
    }

    fn store_scope(&mut self, store: &Store, scope: &str, values: Values) -> Result<(), Refusal> {
        store.put(TABLE, scope, &values)?;
        self.any_creation_policy |= sets_creation(&values);
        match sets_expiry(&values) {
            true => self.expiring.insert(scope.to_owned()),
            false => self.expiring.remove(scope),
        };
        self.scopes.insert(scope.to_owned(), values);
        Ok(())
    }

    pub(super) fn pending(&self) -> Vec<String> {
        self.pending.keys().cloned().collect()
    }

    pub(super) fn mark_pending(&mut self, scope: &str) {
        self.pending.entry(scope.to_owned()).or_default();
    }

    pub(super) fn on_applied(&mut self, scope: &str) {
        self.pending.remove(scope);
    }

    pub(super) fn unacked_limit(&self) -> Option<u64> {
        self.unacked_limit
    }

    pub(super) fn set_unacked_limit(
        &mut self,
        store: &Store,
        limit: Option<u64>,
    ) -> Result<(), Refusal> {
        match limit {
            Some(limit) => store.put(CONFIG_TABLE, UNACKED_KEY, &limit)?,
            None => store.remove(CONFIG_TABLE, [UNACKED_KEY])?,
        }
        self.unacked_limit = limit;
        self.limit_shards(limit.unwrap_or(0))
    }

    /// Applies the stored limit on unacked messages.
    pub(super) fn restore_limit(&self) -> Result<(), Refusal> {
        self.unacked_limit
            .map_or(Ok(()), |messages| self.limit_shards(messages))
    }

    fn limit_shards(&self, messages: u64) -> Result<(), Refusal> {
        self.shards
            .broadcast(|| Request::Shard(ShardOp::SetUnackedLimit { messages }))
            .map(drop)
    }

    /// Removes the records of deleted topics or namespaces.
    pub(super) fn remove(&mut self, store: &Store, scopes: &[&str]) -> Result<(), Refusal> {
        store.remove(TABLE, scopes.iter().filter(|it| self.has(it)))?;
        for &scope in scopes {
            self.scopes.remove(scope);
            self.expiring.remove(scope);
        }
        Ok(())
    }

    /// Applies the stored policies to those of `topics` that exist.
    pub(super) fn apply(&self, topics: &[TopicPath]) -> Result<(), Refusal> {
        block_on(self.begin_apply(topics)?)
    }

    /// Like [`Self::apply`], but the caller waits for the new settings to be stored.
    pub(super) fn begin_apply<'a>(
        &self,
        topics: &'a [TopicPath],
    ) -> Result<impl Future<Output = Result<(), Refusal>> + use<'a>, Refusal> {
        let (mut changes, mut views) = (Vec::new(), ViewChanges::default());
        for (path, mut found) in self.shards.find(topics)? {
            let topic = found.id;
            views.plan(path, &found, self.compaction_threshold(path).is_some());
            let revert = BTreeSet::from_iter(
                found
                    .overridden
                    .extract_if(.., |key| self.reverts(path, key)),
            );
            let (mut policy, mut age_quota) =
                (Box::new(self.effective_policy(path, &found)?), None);
            if !found.overridden.contains(QUOTA_POLICY)
                && let Some(quotas) = self.quotas(&scopes_of(path))?
            {
                (policy.backlog_quota, age_quota) = quotas.for_engine();
            }
            if *policy != found.policy || age_quota != found.age_quota || !revert.is_empty() {
                let apply = TopicOp::ApplyPolicy {
                    policy,
                    age_quota,
                    revert,
                };
                changes.push((path, Request::Topic(topic, apply)));
            }
        }
        let result = views.apply(&self.shards);
        let replies = self.shards.send(changes);
        Ok(async move { replies.await.and(result) })
    }

    /// Returns whether a pending change to the topic or its parent replaces the overridden field `key`.
    fn reverts(&self, path: &TopicPath, key: &str) -> bool {
        let scopes = [&path.name, &path.parent].into_iter();
        let mut changed = scopes.filter_map(|scope| self.pending.get(scope)).flatten();
        changed.any(|name| PolicyField::find(name).is_some_and(|field| field.sets(key)))
    }

    /// Sets the fields that any of the topic's scopes has ever set, unless they are overridden.
    fn effective_policy(&self, path: &TopicPath, found: &FoundTopic) -> Result<Policy, Refusal> {
        let mut policy = found.policy.clone();
        for field in POLICY_FIELDS
            .iter()
            .filter(|field| field.name() != QUOTA_POLICY && !field.is_overridden(found))
        {
            let values = scopes_of(path).map(|scope| self.scopes.get(scope)?.get(field.name()));
            if values.iter().any(Option::is_some) {
                let nearest = values.into_iter().flatten().find_map(Clone::clone);
                let value = nearest.unwrap_or_else(|| field.get(&Policy::default()));
                field.put(&mut policy, value)?;
            }
        }
        self.placement.divide(path, &mut policy.dispatch_rate);
        self.placement
            .divide(path, &mut policy.subscription_dispatch_rate);
        // A dead-letter topic that inherits this policy must not dead-letter into itself.
        let is_own = |dead_letter: &mut DeadLetter| dead_letter.topic.as_ref() == Some(&path.name);
        if !found.overridden.contains(DEAD_LETTER_POLICY)
            && policy.dead_letter.take_if(is_own).is_some()
        {
            policy.max_delivery_lag_millis = 0;
        }
        // Nor must its late letters go to a further topic, which would inherit the same limit.
        if path.has_dead_letter_suffix()
            && policy.deadline_action == DeadlineAction::DeadLetter
            && policy.dead_letter.is_none()
        {
            policy.max_delivery_lag_millis = 0;
        }
        Ok(policy)
    }
}

fn sets_creation(values: &Values) -> bool {
    values.contains_key(AUTO_CREATION_POLICY) || values.contains_key(MAX_TOPICS_POLICY)
}

fn sets_expiry(values: &Values) -> bool {
    let names = [INACTIVE_TOPIC_POLICY, SUBSCRIPTION_EXPIRY_POLICY];
    (names.into_iter()).any(|name| matches!(values.get(name), Some(Some(_))))
}

/// Returns a topic's scopes, nearest first.
fn scopes_of(path: &TopicPath) -> [&str; 3] {
    [&path.name, &path.parent, path.namespace()]
}

/// Whether a `deadLetter` policy of `scope` can write to `topic`, by name or by default.
pub(super) fn is_dead_letter_target(scope: &str, policy: &Value, topic: &TopicPath) -> bool {
    if let Some(name) = policy["topic"].as_str() {
        return TopicPath::parse(name).is_ok_and(|it| it == *topic);
    }
    let is_source = |source: TopicPath| topic.name.starts_with(&format!("{}-", source.parent));
    topic.has_dead_letter_suffix()
        && (scope == topic.namespace() || TopicPath::parse(scope).is_ok_and(is_source))
}
