//! Lists, returns and discards the dead letters of a subscription, for the library and the server.
//!
//! Letters are the backlog of a subscription on another topic, which is their *store*. A program names the
//! subscription that gave them up. [`stores`] finds the stores under its default names and in its present policy,
//! and the operations pass over the letters of other sources there.

mod settle;

use pelton_shard::broker::{
    FoundTopic, LetterSource, Request, SubscriptionOp, TopicOp, is_named_for_letters,
    may_be_same_topic,
};
use pelton_shard::{Caller, ShardCall, partition};
use serde::{Deserialize, Serialize};

pub use self::settle::{Fate, Letters, Settlement};
use crate::backlog::{Jobs, PageReader, PageStart};

/// A subscription whose backlog may have dead letters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Store {
    /// The topic, which need not exist.
    pub topic: String,
    pub(crate) subscription: String,
    /// The source whose letters are meant. It is absent if the program has named the store itself.
    pub(crate) source: Option<LetterSource>,
}

/// Returns the stores of a subscription, once the entries that it has given up so far have arrived there.
/// `members` are the partitions of its topic, or else that topic. A subscription of a dead-letter topic is its
/// own store, on each of them.
///
/// # Errors
/// Fails if the topic or the subscription does not exist.
pub async fn stores<C: Caller>(
    caller: &C,
    members: &[String],
    subscription: &str,
) -> Result<Vec<Store>, C::Error> {
    let store = |topic: String, subscription: &str, source: Option<&LetterSource>| Store {
        topic,
        subscription: subscription.to_owned(),
        source: source.cloned(),
    };
    let first = find(caller, &members[0]).await?;
    let oldest = ShardCall::read_backlog(first.id, subscription, None, 1, None);
    let oldest = caller.call(&first.name, oldest).await?.runs;
    let has_letter = (oldest.first())
        .is_some_and(|it| LetterSource::of_letter(it.block.properties(it.first_slot)).is_some());
    if has_letter || is_named_for_letters(&first.name, subscription) {
        let own = members
            .iter()
            .map(|it| store(it.clone(), subscription, None));
        return Ok(own.collect());
    }
    for member in members {
        let wait = async {
            let (id, op) = (find(caller, member).await?.id, SubscriptionOp::AwaitLetters);
            let wait = Request::Subscription(id, subscription.into(), op);
            caller.call(member, ShardCall::from(wait)).await
        };
        match wait.await {
            // A server creates a partition only when a client uses it.
            Err(error) if !C::is_not_found(&error) => return Err(error),
            _ => {}
        }
    }
    let source = LetterSource::new(&first.name, subscription);
    let policy = first.policy.dead_letter.unwrap_or_default();
    // Letters from before the policy named a topic are still under the other two names.
    let mut names = vec![source.default_name(), source.second_name()];
    let is_other = |named: &String| !names.iter().any(|it| may_be_same_topic(it, named));
    names.extend(policy.topic.filter(is_other));
    let store = |name| store(name, &policy.initial_subscription, Some(&source));
    Ok(names.into_iter().map(store).collect())
}

async fn find<C: Caller>(caller: &C, topic: &str) -> Result<Box<FoundTopic>, C::Error> {
    let find = ShardCall::find_topic(topic.to_owned());
    caller.call(topic, find).await
}

impl Store {
    /// Returns whether the program has named it, and not a source.
    #[must_use]
    pub fn is_named(&self) -> bool {
        self.source.is_none()
    }

    /// Adds its letters to a page.
    ///
    /// # Errors
    /// Fails if a read fails.
    pub async fn peek<C: Caller>(
        &self,
        caller: &C,
        reader: &mut PageReader,
        jobs: Jobs<'_>,
        start: PageStart,
    ) -> Result<(), C::Error> {
        let Some(found) = self.open(caller).await? else {
            return Ok(());
        };
        reader.source.clone_from(&self.source);
        let topic = (found.name.as_str(), found.id);
        (reader.fill(caller, topic, &self.subscription, jobs, start)).await
    }

    /// Returns the topic that has the letters, once all of them can be read. It may never have got any.
    pub(crate) async fn open<C: Caller>(
        &self,
        caller: &C,
    ) -> Result<Option<Box<FoundTopic>>, C::Error> {
        // All letters to a partitioned topic go to its first partition.
        let first = (!self.is_named()).then(|| partition::name(&self.topic, 0));
        for name in first.iter().chain([&self.topic]) {
            let found = match find(caller, name).await {
                Err(error) if C::is_not_found(&error) => continue,
                found => found?,
            };
            if !found.subscriptions.contains(&self.subscription) {
                break;
            }
            // A letter counts in the backlog from its append, but reads stop at the last durable entry.
            if found.last != found.last_durable {
                let sync = Request::Topic(found.id, TopicOp::Sync);
                caller.call(name, ShardCall::from(sync)).await?;
            }
            return Ok(Some(found));
        }
        Ok(None)
    }
}
