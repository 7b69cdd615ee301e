//! Lists the topics of all shards.

use pelton_ordered::OrderedMap;
use pelton_shard::Retry;

use super::Engine;
use super::stats::{ask_shards, join_all};
use crate::TopicSummary;
use crate::error::{Action, Error};
use crate::pending::Pending;
use crate::port::ShardHandle;

impl Engine {
    /// Lists the topics by name. Each partition is a topic. Blocks until every shard has replied.
    ///
    /// # Errors
    /// Fails if the engine is closed or this thread runs a shard.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # engine.topic("orders").open()?;
    /// for listed in engine.topics()? {
    ///     let topic = engine.topic(listed.name).durability(listed.durability).open()?;
    ///     for subscription in topic.subscriptions()? {
    ///         println!("{}: {}", subscription.name, subscription.backlog_messages);
    ///     }
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn topics(&self) -> Result<Vec<TopicSummary>, Error> {
        self.wait_policy()
            .call(Action::ReadStats, || self.begin_topics())
    }

    /// The non-blocking form of [`Engine::topics`].
    pub fn begin_topics(&self) -> Pending<Result<Vec<TopicSummary>, Error>> {
        let (handles, router) = (self.runtime.handles().to_vec(), self.runtime.router());
        ask_shards(self.wait_policy(), async move {
            // A walk can miss a topic that moves, so the results of several are combined.
            let walk = router.walk(Retry::Briefly, |earlier: Option<OrderedMap<_, _>>| {
                let shards = join_all(handles.iter().map(ShardHandle::topics).collect());
                async move {
                    let mut all = earlier.unwrap_or_default();
                    let topics = shards.await?.into_iter().flatten();
                    all.extend(topics.map(|it| (it.name.clone(), it)));
                    Ok::<_, Error>(all)
                }
            });
            let all = walk.await?.result;
            Ok(all.into_values().collect())
        })
    }
}
