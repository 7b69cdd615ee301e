//! Requests to the shards of the engine that a socket serves. Topics are reported by their full names, as
//! in the admin API.

use std::fmt;
use std::path::PathBuf;

use pelton_ordered::OrderedSet;
use pelton_shard::Caller;
use pelton_shard::broker::{
    Explanation, FoundTopic, InitialPosition, Request, RequestError, SeekKind, SubscriptionOp,
};
use pelton_shard::{
    BackupReport, Backups, CallError, Clock, Kv, Owners, Retry, Router, Runtime, ShardCall,
    ShardHandle, TopicReport, partition,
};
use pelton_wire::{Namespace, TopicName};

use crate::protocol::check_one_partition;

/// This many topics are asked about at once. The thread then wakes less often, and a turn stays short.
const BATCH_TOPICS: usize = 16;

/// An engine as its control socket sees it. It does not keep the engine running.
pub struct Target {
    shards: Vec<ShardHandle>,
    owners: Owners,
    router: Router,
    clock: Clock,
    backups: Backups,
    server_store: Box<dyn Fn() -> Option<Kv> + Send>,
}

/// Describes a request that got no reply.
pub(crate) fn stopped<E>(_: E) -> String {
    "the engine has stopped".to_owned()
}

impl Target {
    /// `server_store` returns the open store of an embedded server, which a backup includes.
    pub fn new(
        runtime: &Runtime,
        server_store: impl Fn() -> Option<Kv> + Send + 'static,
    ) -> Target {
        Target {
            shards: runtime.handles().to_vec(),
            owners: runtime.owners(),
            router: runtime.router(),
            clock: runtime.clock(),
            backups: runtime.backups().clone(),
            server_store: Box::new(server_store),
        }
    }

    /// Returns the shards, by index.
    #[must_use]
    pub fn shards(&self) -> &[ShardHandle] {
        &self.shards
    }

    pub(crate) fn now_unix_ms(&self) -> u64 {
        self.clock.wall_ms()
    }

    pub(crate) fn full_name(&self, topic: &str) -> String {
        self.router
            .full_name(topic)
            .unwrap_or_else(|| topic.to_owned())
    }

    /// Returns the names of a topic's partitions, if it has any.
    pub(crate) fn partitions(&self, topic: &str) -> Option<Vec<String>> {
        let indices = Some(self.router.partitions_of(topic)).filter(|it| !it.is_empty())?;
        let names = indices.into_iter().map(|it| partition::name(topic, it));
        Some(names.map(|it| self.full_name(&it)).collect())
    }

    /// Returns the names of a topic's partitions, or else its own.
    pub(crate) fn members(&self, topic: &str) -> Vec<String> {
        self.partitions(topic)
            .unwrap_or_else(|| vec![self.full_name(topic)])
    }

    /// Applies an operation to a subscription on each partition. As in the library, it looks for a partition only
    /// after it has changed the previous ones, so one that is added meanwhile is found or inherits the change.
    pub(crate) async fn change(
        &self,
        topic: &str,
        subscription: &str,
        op: SubscriptionOp,
    ) -> Result<(), String> {
        let mut changed = 0;
        while let rest @ [_, ..] = self.members(topic).get(changed..).unwrap_or_default() {
            for member in rest {
                let found = self
                    .call(member, ShardCall::find_topic(member.clone()))
                    .await?;
                let request = Request::Subscription(found.id, subscription.to_owned(), op.clone());
                self.call(member, ShardCall::from(request)).await?;
            }
            changed += rest.len();
        }
        Ok(())
    }

    /// Lists a namespace's topics, with a partitioned one in place of its partitions.
    pub(crate) async fn topics(&self, namespace: &str) -> Result<OrderedSet<String>, String> {
        let walk = self.router.walk(
            Retry::Briefly,
            |earlier: Option<OrderedSet<String>>| async move {
                let mut names = earlier.unwrap_or_default();
                for shard in &self.shards {
                    let add =
                        |page: Vec<String>| names.extend(page.iter().map(|it| self.full_name(it)));
                    shard.topic_names(add).await.map_err(stopped)?;
                }
                Ok::<_, String>(names)
            },
        );
        let mut names = walk.await?.result;
        // A name that is invalid in Pulsar has no namespace, and is listed in the default one.
        names.retain(|name| {
            let own = TopicName::parse(name).map_or(Namespace::DEFAULT, |it| it.namespace);
            own.to_string() == namespace
        });
        let parents = names
            .iter()
            .filter_map(|it| Some(partition::parse(it)?.0.to_owned()));
        for parent in OrderedSet::from_iter(parents) {
            if let Some(partitions) = self.partitions(&parent) {
                partitions.iter().for_each(|it| _ = names.remove(it));
                names.insert(parent);
            }
        }
        Ok(names)
    }

    /// Looks a topic up without creating it, and returns it with its statistics.
    pub(crate) async fn report(
        &self,
        topic: &str,
    ) -> Result<(Box<FoundTopic>, TopicReport), String> {
        let found = self
            .call(topic, ShardCall::find_topic(topic.to_owned()))
            .await?;
        let mut report = self.call(topic, ShardCall::topic_stats(found.id)).await?;
        report.stats.name = self.full_name(&found.name);
        Ok((found, report))
    }

    pub(crate) async fn explain_all(&self) -> Result<Vec<Explanation>, String> {
        let walk = self.router.walk_explanations(|| async {
            let mut all = Vec::new();
            for shard in &self.shards {
                all.extend(shard.explain_all().await.map_err(stopped)?);
            }
            Ok::<_, String>(all)
        });
        Ok(self.with_full_names(walk.await?))
    }

    /// Explains those of `topics` that still exist.
    pub(crate) async fn explain(&self, topics: &[String]) -> Vec<Explanation> {
        let mut all = Vec::new();
        for batch in topics.chunks(BATCH_TOPICS) {
            let finds = batch
                .iter()
                .map(|it| self.call(it, ShardCall::find_topic(it.clone())));
            let mut replies = Vec::new();
            for (topic, find) in batch.iter().zip(Vec::from_iter(finds)) {
                replies.extend(
                    find.await
                        .map(|it| self.call(topic, ShardCall::explain(it.id))),
                );
            }
            for reply in replies {
                all.extend(reply.await.unwrap_or_default());
            }
        }
        self.with_full_names(all)
    }

    fn with_full_names(&self, mut all: Vec<Explanation>) -> Vec<Explanation> {
        all.iter_mut()
            .for_each(|it| it.topic = self.full_name(&it.topic));
        all
    }

    pub(crate) async fn rewind(
        &self,
        topic: &str,
        subscription: &str,
        to: InitialPosition,
    ) -> Result<(), String> {
        if let InitialPosition::At(_) = to {
            check_one_partition(topic, &self.members(topic), "an id")?;
        }
        let rewind = SubscriptionOp::Seek(to.into(), SeekKind::Rewind);
        self.change(topic, subscription, rewind).await
    }

    pub(crate) async fn backup(&self, to: PathBuf) -> Result<BackupReport, String> {
        // A client does not know the program's working directory.
        if !to.is_absolute() {
            return Err(format!("{to:?} is not an absolute path"));
        }
        let result = self.backups.start(to, (self.server_store)()).await;
        result.map_err(stopped)?.map_err(|error| error.to_string())
    }
}

/// The failure of a request to a shard, which becomes the text of a response.
#[derive(Debug)]
pub struct Failure(CallError);

impl From<Failure> for String {
    fn from(Failure(error): Failure) -> String {
        match error {
            CallError::Refused(error) => error.to_string(),
            CallError::NoReply => stopped(error),
            CallError::Unexpected(reply) => format!("unexpected reply {reply:?}"),
        }
    }
}

impl Caller for Target {
    type Error = Failure;

    fn call<T: Send + 'static>(
        &self,
        topic: &str,
        call: ShardCall<T>,
    ) -> impl Future<Output = Result<T, Failure>> {
        let reply = self.owners.of(topic).call::<T>(call);
        async move { reply.await.map_err(Failure) }
    }

    fn describe(error: Failure) -> String {
        error.into()
    }

    fn is_not_found(error: &Failure) -> bool {
        matches!(error.0, CallError::Refused(RequestError::NotFound { .. }))
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Target").finish_non_exhaustive()
    }
}
