//! What operators have set for namespaces and topics, and how topics come to go by it.
//!
//! Each part of a topic's policy is as it was set for the topic, else for the topic whose partition it is,
//! else for its namespace. A change is stored here first and given to the topics then, and once more at
//! each start: a crash between the two changes nothing. One thread does all of it, that of `records.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use pelton_shard::broker::{Policy, Reply, Request, RequestError};
use pelton_shard::{Answer, Clock, Kv, KvWrite, Ports, ReplyFrom, Router, Runtime, ShardHandle};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::records::not_kept;
use super::refusal::Refusal;
use super::topic::Named;
use super::waiting::send;

/// Of keys in the server's store; behind it the scope.
const KEY_PREFIX: &str = "policies/";

/// How long a list of topics waits for those between two shards: clients that open wait behind it.
const STILL_NS: u64 = 5_000_000_000;

/// One part: how it is read and set.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) name: &'static str,
    pub(crate) get: fn(&Policy) -> Value,
    set: fn(&mut Policy, Value) -> Result<(), serde_json::Error>,
}

const PARTS: [Part; 9] = [
    Part {
        name: "retention",
        get: |policy| json!(policy.retention),
        set: |policy, value| put(&mut policy.retention, value),
    },
    Part {
        name: "messageTTL",
        get: |policy| json!(policy.message_ttl_seconds),
        set: |policy, value| put(&mut policy.message_ttl_seconds, value),
    },
    Part {
        name: "backlogQuota",
        get: |policy| json!(policy.backlog_quota),
        set: |policy, value| put(&mut policy.backlog_quota, value),
    },
    Part {
        name: "maxUnackedMessagesOnConsumer",
        get: |policy| json!(policy.max_unacked_messages_per_consumer),
        set: |policy, value| put(&mut policy.max_unacked_messages_per_consumer, value),
    },
    Part {
        name: "maxUnackedMessagesOnSubscription",
        get: |policy| json!(policy.max_unacked_messages_per_subscription),
        set: |policy, value| put(&mut policy.max_unacked_messages_per_subscription, value),
    },
    Part {
        name: "deduplicationEnabled",
        get: |policy| json!(policy.deduplication_enabled),
        set: |policy, value| put(&mut policy.deduplication_enabled, value),
    },
    Part {
        name: "dispatchRate",
        get: |policy| json!(policy.dispatch_rate),
        set: |policy, value| put(&mut policy.dispatch_rate, value),
    },
    Part {
        name: "subscriptionDispatchRate",
        get: |policy| json!(policy.subscription_dispatch_rate),
        set: |policy, value| put(&mut policy.subscription_dispatch_rate, value),
    },
    Part {
        name: "delayedDelivery",
        get: |policy| {
            json!({
                "active": policy.delayed_delivery_enabled,
                "maxDeliveryDelayInMillis": policy.delayed_delivery_max_delay_in_millis,
            })
        },
        set: |policy, value| {
            let of = |key: &str| value.get(key).cloned();
            if let Some(active) = of("active") {
                put(&mut policy.delayed_delivery_enabled, active)?;
            }
            let most_ms = of("maxDeliveryDelayInMillis").unwrap_or(json!(0));
            put(&mut policy.delayed_delivery_max_delay_in_millis, most_ms)
        },
    },
];

fn put<T: DeserializeOwned>(place: &mut T, value: Value) -> Result<(), serde_json::Error> {
    *place = serde_json::from_value(value)?;
    Ok(())
}

impl Part {
    pub(crate) fn named(name: &str) -> Option<&'static Part> {
        PARTS.iter().find(|part| part.name == name)
    }

    fn put(&self, policy: &mut Policy, value: Value) -> Result<(), Refusal> {
        let set = (self.set)(policy, value).map_err(|error| error.to_string());
        let checked = set.and_then(|()| Ok(policy.check()?));
        checked.map_err(|why| {
            Refusal::not_allowed(format!("the value of {} is not valid: {why}", self.name))
        })
    }
}

/// Values by the name of their part. `None` was set once: topics may still have it.
type Values = BTreeMap<String, Option<Value>>;

/// What is set, by scope: a namespace, `tenant/name`, or a topic in full.
pub(crate) struct Policies {
    scopes: BTreeMap<String, Values>,
    shards: Vec<ShardHandle>,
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
        Ok(Policies {
            scopes,
            shards: runtime.handles().to_vec(),
            router: runtime.router(),
            clock: runtime.clock(),
        })
    }

    pub(crate) fn any(&self) -> bool {
        !self.scopes.is_empty()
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
        let mut tried = Policy::default();
        let whole = value.map(|value| part.put(&mut tried, value).map(|()| (part.get)(&tried)));
        let mut values = self.scopes.get(scope).cloned().unwrap_or_default();
        values.insert(part.name.to_owned(), whole.transpose()?);
        keep(store, scope, Some(&values))?;
        self.scopes.insert(scope.to_owned(), values);
        let mut topics = self.topics()?;
        topics.retain(|named| scopes_of(named).contains(&scope));
        self.govern(&topics)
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
    pub(crate) fn govern(&self, topics: &[Named]) -> Result<(), Refusal> {
        let find = |named: &Named| {
            let name = named.name.clone();
            self.ask(named, Request::FindTopic { name })
        };
        let asked: Vec<_> = topics.iter().map(find).collect();
        let mut changes = Vec::new();
        for (named, from) in topics.iter().zip(asked) {
            let Some(Reply::Found(found)) = answer(from)? else {
                continue;
            };
            let policy = Box::new(self.policy_of(named, found.policy.clone())?);
            if *policy != found.policy {
                let topic = found.id;
                changes.push(self.ask(named, Request::SetPolicy { topic, policy }));
            }
        }
        changes
            .into_iter()
            .try_for_each(|from| answer(from).map(drop))
    }

    /// Parts that nobody has ever set here stay as they are.
    fn policy_of(&self, named: &Named, mut policy: Policy) -> Result<Policy, Refusal> {
        for part in &PARTS {
            let said = scopes_of(named).map(|scope| self.scopes.get(scope)?.get(part.name));
            if said.iter().any(Option::is_some) {
                let nearest = said.into_iter().flatten().find_map(Clone::clone);
                let value = nearest.unwrap_or_else(|| (part.get)(&Policy::default()));
                part.put(&mut policy, value)?;
            }
        }
        Ok(policy)
    }

    /// All that clients can reach.
    pub(crate) fn topics(&self) -> Result<Vec<Named>, Refusal> {
        let mut names = BTreeSet::new();
        let until_ns = self.clock.now_ns() + STILL_NS;
        while self.clock.now_ns() < until_ns {
            let moves = self.router.moves();
            for shard in &self.shards {
                if let Some(Reply::Stats(stats)) = answer(send(shard, Request::Stats, Ports::None))?
                {
                    names.extend(stats.topics.into_iter().map(|topic| topic.name));
                }
            }
            if self.router.is_still_since(moves) {
                return Ok(names.iter().flat_map(|name| Named::parse(name)).collect());
            }
        }
        Err(Refusal::not_ready(
            "topics are moving, and do not go by the policy yet; set it again",
        ))
    }

    fn ask(&self, named: &Named, request: Request) -> ReplyFrom<Answer> {
        let owner = &self.shards[self.router.shard_of(&named.name) as usize];
        send(owner, request, Ports::None)
    }
}

/// The nearest first.
fn scopes_of(named: &Named) -> [&str; 3] {
    [&named.name, &named.parent, named.namespace()]
}

/// Waits for it; none if its topic was deleted meanwhile.
fn answer(from: ReplyFrom<Answer>) -> Result<Option<Reply>, Refusal> {
    match from.wait() {
        Ok(Err(RequestError::NotFound { .. })) => Ok(None),
        Ok(answer) => Ok(Some(answer?)),
        Err(_) => Err(Refusal::not_ready("the server is stopping")),
    }
}

fn keep(store: Option<&Kv>, scope: &str, values: Option<&Values>) -> Result<(), Refusal> {
    let key = format!("{KEY_PREFIX}{scope}");
    let value = values.map(|values| json!(values).to_string().into_bytes());
    let kept = store.map_or(Ok(()), |store| store.apply(&[KvWrite { key, value }]));
    kept.map_err(|error| not_kept("policy", &error))
}
