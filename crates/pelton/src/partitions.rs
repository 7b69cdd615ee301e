//! The partitions of a topic. A plain topic is its own only partition.

use std::sync::Arc;

use crate::Durability;
use crate::context::TopicContext;
use crate::error::{Error, ErrorKind};
use crate::pending::Pending;
use crate::port::{ShardCall, TopicId, partition};
use crate::wait::WaitPolicy;

/// The partitions that a topic had when it was opened, and the way to those that were added since.
#[derive(Clone, Debug)]
pub(crate) enum Partitions {
    Plain(Arc<TopicContext>),
    /// In index order. Never empty.
    Numbered(Arc<[Arc<TopicContext>]>),
}

impl Partitions {
    /// Returns the partitions that the topic had when it was opened.
    pub(crate) fn known(&self) -> &[Arc<TopicContext>] {
        match self {
            Partitions::Plain(only) => std::slice::from_ref(only),
            Partitions::Numbered(all) => all,
        }
    }

    pub(crate) fn first(&self) -> &Arc<TopicContext> {
        &self.known()[0]
    }

    pub(crate) fn can_grow(&self) -> bool {
        matches!(self, Partitions::Numbered(_))
    }

    /// Returns the name of the whole topic.
    pub(crate) fn name(&self) -> &str {
        match self {
            Partitions::Plain(only) => &only.name,
            Partitions::Numbered(all) => parent_of(&all[0].name),
        }
    }

    pub(crate) fn wait_policy(&self) -> WaitPolicy {
        self.first().wait_policy()
    }

    /// Returns the partition for a `call` that needs one, or fails if the topic has several by now.
    pub(crate) fn only(&self, call: &str) -> Result<&Arc<TopicContext>, Error> {
        match self.known() {
            [only] if !self.has_grown() => Ok(only),
            _ => Err(needs_one_partition(self.name(), call)),
        }
    }

    /// Calls `begin` for the [only](Partitions::only) partition.
    pub(crate) fn begin_on_only<T>(
        &self,
        call: &str,
        begin: impl FnOnce(&Arc<TopicContext>) -> Pending<Result<T, Error>>,
    ) -> Pending<Result<T, Error>> {
        self.only(call)
            .map_or_else(|error| Pending::ready(Err(error)), begin)
    }

    /// Returns whether partitions have been added since the topic was opened.
    pub(crate) fn has_grown(&self) -> bool {
        // Looking for partitions takes a lock, which a shard may have held during a fork.
        let may_look = self.can_grow() && !self.wait_policy().is_forked();
        let last = || self.first().engine.router.partitions_of(self.name()).pop();
        may_look && last().is_some_and(|it| it as usize >= self.known().len())
    }

    /// Returns a partition, also one that was added after the topic was opened.
    ///
    /// A change to all partitions looks for each only after it has changed the previous ones, and
    /// the call that adds one reads the others afterwards. So at least one sees the other's change.
    pub(crate) async fn get(&self, index: usize) -> Option<Arc<TopicContext>> {
        let known = self.known().get(index);
        if known.is_some() || !self.can_grow() {
            return known.cloned();
        }
        let (shards, index) = (self.first().shards(), index as u32);
        let name = partition::name(self.name(), index);
        let shard = shards.owner_of(&name);
        let found = shards.request(shard, ShardCall::find_topic(name), Result::ok);
        let found = found.await?;
        Some(self.context_of(index, found.id, found.durability))
    }

    pub(crate) fn context_of(
        &self,
        index: u32,
        id: TopicId,
        durability: Durability,
    ) -> Arc<TopicContext> {
        let name = partition::name(self.name(), index);
        TopicContext::new(name, id, durability, self.first().engine.clone())
    }

    /// Sends a request to every partition, even if the result is dropped. The known ones get theirs
    /// before this returns, so that those precede later sends.
    pub(crate) fn begin_each(
        &self,
        begin: impl Fn(&Arc<TopicContext>) -> Pending<Result<(), Error>> + Send + 'static,
    ) -> Pending<Result<(), Error>> {
        self.begin_each_boxed(Box::new(begin))
    }

    /// The closure is a trait object, so that this is compiled once.
    fn begin_each_boxed(&self, begin: Begin) -> Pending<Result<(), Error>> {
        let all = match self {
            Partitions::Plain(only) => return begin(only),
            Partitions::Numbered(_) => self.clone(),
        };
        let begun = self.known().iter().map(&begin).collect();
        let begun = Pending::all(self.wait_policy(), begun);
        Pending::of_future(self.wait_policy(), async move {
            begun.await?;
            let mut index = all.known().len();
            while let Some(added) = all.get(index).await {
                begin(&added).await?;
                index += 1;
            }
            Ok(())
        })
        .complete_on_drop()
    }

    /// Tells `follower` of each partition that is opened from now on, until it is dropped.
    pub(crate) fn follow<F: partition::Follower + 'static>(&self, follower: &Arc<F>) {
        let router = &self.first().engine.router;
        router.follow(self.name(), Arc::<F>::downgrade(follower));
    }

    /// Tells `follower` of the partitions from `next` on, now and whenever one is added.
    pub(crate) async fn announce_from<F: partition::Follower + 'static>(
        &self,
        mut next: usize,
        follower: &Arc<F>,
    ) {
        self.follow(follower);
        // The router announces partitions from now on. Look for any that were added before the
        // registration. `follow` ignores one that it gets both ways.
        while let Some(added) = self.get(next).await {
            follower.follow(next as u32, added.id, added.durability);
            next += 1;
        }
    }
}

type Begin = Box<dyn Fn(&Arc<TopicContext>) -> Pending<Result<(), Error>> + Send>;

/// Returns the name of the topic to which a partition belongs.
pub(crate) fn parent_of(partition: &str) -> &str {
    partition::parse(partition).map_or(partition, |it| it.0)
}

pub(crate) fn needs_one_partition(topic: &str, call: &str) -> Error {
    let text = format!(
        "{call} needs one partition, but topic {topic:?} has several; use one of its partitions()"
    );
    Error::new(ErrorKind::Partitioned, text)
}
