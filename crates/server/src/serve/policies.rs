//! What operators have set for namespaces and topics, and how topics come to go by it.
//!
//! Each part of a topic's policy is as it was set for the topic, else for the topic whose partition it is,
//! else for its namespace. A change is stored here first and given to the topics then, and once more at
//! each start: a crash between the two changes nothing. One thread does all of it, that of `records.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use pelton_shard::broker::{DeadLetter, Policy, Reply, Request, RequestError};
use pelton_shard::{Answer, Clock, Kv, KvWrite, Ports, ReplyFrom, Router, Runtime, ShardHandle};
use serde_json::{Value, json};

use super::lookup::STILL_NS;
use super::parts::{PARTS, Part};
use super::records::not_kept;
use super::refusal::Refusal;
use super::topic::Named;
use super::waiting::send;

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
        let limit = kept.iter().find(|(key, _)| key == UNACKED_KEY);
        Ok(Policies {
            scopes,
            unacked_limit: limit
                .map(|(_, value)| serde_json::from_slice(value))
                .transpose()?,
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
        let topic = scope
            .contains("://")
            .then(|| Named::parse(scope))
            .transpose()?;
        let namespace = topic.as_ref().map_or(scope, Named::namespace);
        let whole = value.map(|value| part.whole(value, namespace));
        let mut values = self.scopes.get(scope).cloned().unwrap_or_default();
        values.insert(part.name.to_owned(), whole.transpose()?);
        keep(store, scope, Some(&values))?;
        self.scopes.insert(scope.to_owned(), values);
        let mut topics = self.topics()?;
        topics.retain(|named| scopes_of(named).contains(&scope));
        self.govern(&topics)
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
        for shard in &self.shards {
            answer(send(
                shard,
                Request::SetUnackedLimit { messages },
                Ports::None,
            ))?;
        }
        Ok(())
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
        for part in PARTS {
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
    keep_at(store, key, values.map(|values| json!(values)))
}

fn keep_at(store: Option<&Kv>, key: String, value: Option<Value>) -> Result<(), Refusal> {
    let value = value.map(|value| value.to_string().into_bytes());
    let kept = store.map_or(Ok(()), |store| store.apply(&[KvWrite { key, value }]));
    kept.map_err(|error| not_kept("policy", &error))
}
