//! What operators have set for namespaces and topics, and how topics come to go by it.
//!
//! Each part of a topic's policy is as it was set for the topic, else for the topic whose partition it is,
//! else for its namespace. A change is stored here first and given to the topics then, and once more at
//! each start: a crash between the two changes nothing. One thread does all of it, that of `records.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use pelton_shard::broker::{DeadLetter, Policy, Reply, Request};
use pelton_shard::{Clock, Kv, KvWrite, Router, Runtime};
use serde_json::{Value, json};

use crate::catalog::policy_fields::{PARTS, Part};
use crate::catalog::quotas::{QUOTA_POLICY, QuotaType, Quotas};
use crate::catalog::{Shards, not_kept, unfinished};
use crate::error::Refusal;
use crate::topic::LISTING_TIMEOUT_NS;
use crate::topic::TopicPath;

/// Of keys in the server's store; behind it the scope.
const KEY_PREFIX: &str = "policies/";

/// Of `maxUnackedMessagesPerBroker`.
const UNACKED_KEY: &str = "configuration/maxUnackedMessagesPerBroker";

/// Values by the name of their part. `None` was set once: topics may still have it.
type Values = BTreeMap<String, Option<Value>>;

/// What is set, by scope: a namespace, `tenant/name`, or a topic in full.
pub(crate) struct Policies {
    scopes: BTreeMap<String, Values>,
    /// Of the server as a whole, in messages (rule D106).
    pub(crate) unacked_limit: Option<u64>,
    /// Scopes with a stored change that has not reached all of their topics.
    pending: BTreeSet<String>,
    shards: Shards,
    router: Router,
    clock: Clock,
}

impl Policies {
    pub(crate) fn load(kept: &[(String, Vec<u8>)], runtime: &Runtime) -> io::Result<Policies> {
        let mut scopes = BTreeMap::new();
        for (key, value) in kept {
            if let Some(scope) = key.strip_prefix(KEY_PREFIX) {
                scopes.insert(scope.to_owned(), serde_json::from_slice(value)?);
            }
        }
        let limit = kept.iter().find(|(key, _)| key == UNACKED_KEY);
        Ok(Policies {
            scopes,
            unacked_limit: limit
                .map(|(_, value)| serde_json::from_slice(value))
                .transpose()?,
            pending: BTreeSet::new(),
            shards: Shards::new(runtime),
            router: runtime.router(),
            clock: runtime.clock(),
        })
    }

    pub(crate) fn any(&self) -> bool {
        !self.scopes.is_empty()
    }

    pub(crate) fn has(&self, scope: &str) -> bool {
        self.scopes.contains_key(scope)
    }

    pub(crate) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(crate) fn sends_dead_letters_to(&self, topic: &TopicPath) -> bool {
        self.scopes.iter().any(|(scope, values)| {
            matches!(values.get("deadLetter"), Some(Some(policy)) if is_dead_letter_target(scope, policy, topic))
        })
    }

    pub(crate) fn get(&self, scope: &str, part: &Part) -> Option<Value> {
        self.scopes.get(scope)?.get(part.name)?.clone()
    }

    /// Sets a part, or unsets it; the topics of the scope go by that when this returns.
    pub(crate) fn set(
        &mut self,
        store: Option<&Kv>,
        scope: &str,
        part: &Part,
        value: Option<Value>,
    ) -> Result<(), Refusal> {
        let topic = scope
            .contains("://")
            .then(|| TopicPath::parse(scope))
            .transpose()?;
        let namespace = topic.as_ref().map_or(scope, TopicPath::namespace);
        let whole = value.map(|value| part.whole(value, namespace));
        self.put(store, scope, part.name, whole.transpose()?)
    }

    /// Replaces one type of backlog quota, or both.
    pub(crate) fn set_quotas(
        &mut self,
        store: Option<&Kv>,
        scope: &str,
        only: Option<QuotaType>,
        new: Quotas,
    ) -> Result<(), Refusal> {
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
        store: Option<&Kv>,
        scope: &str,
        name: &str,
        value: Option<Value>,
    ) -> Result<(), Refusal> {
        let mut values = self.scopes.get(scope).cloned().unwrap_or_default();
        values.insert(name.to_owned(), value);
        keep(store, scope, Some(&values))?;
        self.scopes.insert(scope.to_owned(), values);
        self.pending.insert(scope.to_owned());
        self.apply_pending().map_err(|refusal| unfinished(&refusal))
    }

    /// Applies stored changes to the topics of their scopes.
    pub(crate) fn apply_pending(&mut self) -> Result<(), Refusal> {
        if self.has_pending() {
            let mut topics = self.topics()?;
            topics.retain(|named| scopes_of(named).iter().any(|&it| self.pending.contains(it)));
            self.govern(&topics)?;
            self.pending.clear();
        }
        Ok(())
    }

    /// The same of the server's limit.
    pub(crate) fn set_unacked_limit(
        &mut self,
        store: Option<&Kv>,
        limit: Option<u64>,
    ) -> Result<(), Refusal> {
        keep_at(store, UNACKED_KEY.to_owned(), limit.map(Value::from))?;
        self.unacked_limit = limit;
        self.limit_shards(limit.unwrap_or(0))
    }

    /// Has shards and topics go by what an earlier run has set.
    pub(crate) fn restore(&self) -> Result<(), Refusal> {
        if self.any() {
            self.govern(&self.topics()?)?;
        }
        self.unacked_limit
            .map_or(Ok(()), |messages| self.limit_shards(messages))
    }

    fn limit_shards(&self, messages: u64) -> Result<(), Refusal> {
        self.shards
            .broadcast(|| Request::SetUnackedLimit { messages })
            .map(drop)
    }

    /// A topic was deleted: the next one of its name has nothing of it.
    pub(crate) fn forget(&mut self, store: Option<&Kv>, topic: &str) -> Result<(), Refusal> {
        if self.scopes.contains_key(topic) {
            keep(store, topic, None)?;
            self.scopes.remove(topic);
        }
        Ok(())
    }

    /// Has those of the topics that exist go by what is set. Shards are asked about all at once.
    pub(crate) fn govern(&self, topics: &[TopicPath]) -> Result<(), Refusal> {
        let mut changes = Vec::new();
        for (named, found) in self.shards.find(topics)? {
            let topic = found.id;
            let mut policy = Box::new(self.policy_of(named, found.policy.clone())?);
            let mut quota = None;
            if let Some(quotas) = self.quotas(&scopes_of(named))? {
                (policy.backlog_quota, quota) = quotas.for_engine();
            }
            if *policy != found.policy {
                changes.push((named, Request::SetPolicy { topic, policy }));
            }
            if quota != found.age_quota {
                changes.push((named, Request::SetAgeQuota { topic, quota }));
            }
        }
        self.shards.run(changes).map(drop)
    }

    /// Parts that nobody has ever set here stay as they are.
    fn policy_of(&self, named: &TopicPath, mut policy: Policy) -> Result<Policy, Refusal> {
        for part in PARTS.iter().filter(|part| part.name != QUOTA_POLICY) {
            let said = scopes_of(named).map(|scope| self.scopes.get(scope)?.get(part.name));
            if said.iter().any(Option::is_some) {
                let nearest = said.into_iter().flatten().find_map(Clone::clone);
                let value = nearest.unwrap_or_else(|| (part.get)(&Policy::default()));
                part.put(&mut policy, value)?;
            }
        }
        // A dead-letter topic that inherits its own name: what is there has died already.
        let is_own = |letters: &mut DeadLetter| letters.topic.as_ref() == Some(&named.name);
        if policy.dead_letter.take_if(is_own).is_some() {
            policy.max_delivery_lag_millis = 0;
        }
        Ok(policy)
    }

    /// All that clients can reach.
    pub(crate) fn topics(&self) -> Result<Vec<TopicPath>, Refusal> {
        let mut names = BTreeSet::new();
        let until_ns = self.clock.now_ns() + LISTING_TIMEOUT_NS;
        while self.clock.now_ns() < until_ns {
            let moves = self.router.moves();
            for reply in self.shards.broadcast(|| Request::Stats)? {
                if let Reply::Stats(stats) = reply {
                    names.extend(stats.topics.into_iter().map(|topic| topic.name));
                }
            }
            if self.router.is_still_since(moves) {
                return Ok(names
                    .iter()
                    .flat_map(|name| TopicPath::parse(name))
                    .collect());
            }
        }
        Err(Refusal::not_ready(
            "topics cannot be listed while they are moving",
        ))
    }
}

/// The nearest first.
fn scopes_of(named: &TopicPath) -> [&str; 3] {
    [&named.name, &named.parent, named.namespace()]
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

fn keep(store: Option<&Kv>, scope: &str, values: Option<&Values>) -> Result<(), Refusal> {
    let key = format!("{KEY_PREFIX}{scope}");
    keep_at(store, key, values.map(|values| json!(values)))
}

fn keep_at(store: Option<&Kv>, key: String, value: Option<Value>) -> Result<(), Refusal> {
    let value = value.map(|value| value.to_string().into_bytes());
    let kept = store.map_or(Ok(()), |store| store.apply(&[KvWrite { key, value }]));
    kept.map_err(|error| not_kept("policy", &error))
}
