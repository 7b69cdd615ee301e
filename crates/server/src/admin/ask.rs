//! Questions to shards, awaited.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use pelton_metrics::ShardMetrics;
use pelton_shard::broker::{Explanation, FoundTopic, Reply, Request, TopicId};
use pelton_shard::{
    Control, MoveError, MoveRecord, MoveTopic, Ports, PushError, ReplyFrom, ShardHandle,
    ShardStats, reply,
};
use tokio::time;

use super::State;
use super::answer::Failure;
use crate::registry::{OwnerRequest, Registration};

/// Until a control lane that was full is tried again.
const PUSH_AGAIN: Duration = Duration::from_millis(1);

/// How long statistics wait for a topic that is between two shards.
const LISTING_TIMEOUT_NS: u64 = 5_000_000_000;

/// A topic that exists, and whom to ask about it.
#[derive(Debug)]
pub(super) struct Topic<'a> {
    pub(super) found: FoundTopic,
    pub(super) shard: &'a ShardHandle,
}

impl Topic<'_> {
    pub(super) fn id(&self) -> TopicId {
        self.found.id
    }

    pub(super) async fn ask(&self, request: Request) -> Result<Reply, Failure> {
        ask(self.shard, request, Ports::None).await
    }
}

impl State {
    /// The shard that owns a topic, or would.
    pub(super) fn owner(&self, topic: &str) -> &ShardHandle {
        let shard = self.shared.router.shard_of(topic);
        &self.shared.handles[shard as usize]
    }

    /// A topic that exists; none is made.
    pub(super) async fn topic(&self, name: &str) -> Result<Topic<'_>, Failure> {
        let shard = self.owner(name);
        let name = name.to_owned();
        match ask(shard, Request::FindTopic { name }, Ports::None).await? {
            Reply::Found(found) => Ok(Topic {
                found: *found,
                shard,
            }),
            other => Err(unexpected(&other)),
        }
    }

    /// What every shard counts; what it measured since the last time goes to the collector.
    pub(super) async fn stats(&self) -> Result<Vec<ShardStats>, Failure> {
        let until_ns = self.clock.now_ns() + LISTING_TIMEOUT_NS;
        loop {
            let moves = self.shared.router.moves();
            let all = self.stats_of_each().await?;
            if self.shared.router.is_still_since(moves) || self.clock.now_ns() > until_ns {
                return Ok(all);
            }
            time::sleep(PUSH_AGAIN).await;
        }
    }

    /// The same, with rates of lately: if nobody has asked for long, they are measured now.
    pub(super) async fn stats_with_rates(&self) -> Result<Vec<ShardStats>, Failure> {
        self.collector.borrow_mut().forget_old(self.clock.now_ns());
        loop {
            let all = self.stats().await?;
            let wait_ns = self.collector.borrow().wait_ns();
            if wait_ns == 0 {
                return Ok(all);
            }
            time::sleep(Duration::from_nanos(wait_ns)).await;
        }
    }

    /// A topic that moves meanwhile is in them twice, or not at all.
    async fn stats_of_each(&self) -> Result<Vec<ShardStats>, Failure> {
        let mut all = Vec::with_capacity(self.shared.handles.len());
        for shard in &self.shared.handles {
            let (to, from) = reply();
            let spare = Box::new(ShardMetrics::new());
            push(shard, Control::Stats { spare, reply: to }).await?;
            all.push(awaited(from).await?);
        }
        let now_ns = self.clock.now_ns();
        self.collector.borrow_mut().take(now_ns, &all);
        self.retain_visible(&mut all);
        Ok(all)
    }

    /// Demands it of all of them, and waits until each has gone or has had its time.
    pub(super) async fn demand(
        &self,
        of: Vec<Arc<Registration>>,
        what: OwnerRequest,
    ) -> Result<(), Failure> {
        let asked = of
            .into_iter()
            .map(|held| self.shared.registry.request(held, what));
        for from in asked.collect::<Vec<_>>() {
            awaited(from).await?;
        }
        Ok(())
    }

    /// Why subscriptions and consumers get nothing, those of all shards.
    pub(super) async fn explanations(&self) -> Result<Vec<Explanation>, Failure> {
        let mut all = Vec::new();
        for _ in 0..=pelton_shard::Router::EXPLAIN_RETRIES {
            let moves = self.shared.router.moves();
            all.clear();
            for shard in &self.shared.handles {
                all.extend(explain(shard, None).await?);
            }
            if self.shared.router.explains_all(moves, &all) {
                break;
            }
        }
        all.retain(|one: &Explanation| self.is_visible(&one.topic));
        Ok(all)
    }
}

/// The same of one topic, or of one shard.
pub(super) async fn explain(
    shard: &ShardHandle,
    topic: Option<TopicId>,
) -> Result<Vec<Explanation>, Failure> {
    match ask(shard, Request::Explain { topic }, Ports::None).await? {
        Reply::Explain(all) => Ok(all),
        other => Err(unexpected(&other)),
    }
}

pub(super) async fn ask(
    shard: &ShardHandle,
    request: Request,
    ports: Ports,
) -> Result<Reply, Failure> {
    let (to, from) = reply();
    let control = Control::Request {
        request,
        ports,
        reply: to,
    };
    push(shard, control).await?;
    Ok(awaited(from).await??)
}

/// Takes a topic to another shard, with all that is attached to it.
pub(super) async fn move_topic(
    shard: &ShardHandle,
    topic: String,
    to: u32,
) -> Result<MoveRecord, Failure> {
    let (reply_to, from) = reply();
    let asked = MoveTopic {
        topic,
        to,
        reason: "operator".to_owned(),
        reply: reply_to,
    };
    push(shard, Control::Move(asked)).await?;
    awaited(from).await?.map_err(|error| match error {
        MoveError::NotFound { .. } => Failure::not_found(error.to_string()),
        _ => Failure::bad(error.to_string()),
    })
}

/// An answer of another kind than the question's: a fault of the engine.
pub(super) fn unexpected(reply: &Reply) -> Failure {
    Failure::broken(format!("an answer that fits no question: {reply:?}"))
}

/// Asks for what is kept beside the data.
pub(super) async fn record<T>(
    from: ReplyFrom<Result<T, crate::error::Refusal>>,
) -> Result<T, Failure> {
    Ok(awaited(from).await??)
}

async fn push(shard: &ShardHandle, mut control: Control) -> Result<(), Failure> {
    loop {
        match shard.control(control) {
            Ok(()) => return Ok(()),
            Err(PushError::Full(back)) => control = back,
            Err(PushError::Closed(_)) => return Err(Failure::broken("the server stops")),
        }
        time::sleep(PUSH_AGAIN).await;
    }
}

pub(super) async fn awaited<T>(from: ReplyFrom<T>) -> Result<T, Failure> {
    Ok(poll_fn(|context| from.poll(context.waker())).await?)
}
