//! Reads a topic without changing it, through a non-durable subscription that lasts for one request.

use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{
    ADMIN_READER_PREFIX, DeadlineAction, InitialPosition, Run, Subscribe, SubscriptionKind,
};
use pelton_shard::{ConsumerHandle, Popped, ShardCall, UnattachedConsumer};
use tokio::time;

use super::call::call;
use super::response::{HttpError, Result};
use super::target::{Subscription, Topic};

/// How long a read waits for its entry, which a dispatch rate can hold back.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Numbers the subscriptions, so that concurrent requests do not share one.
static READERS: AtomicU64 = AtomicU64::new(0);

/// The only consumer of its subscription, which ends when this is dropped.
pub(super) struct Reader<'a> {
    subscription: Subscription<'a>,
    handle: ConsumerHandle,
}

impl<'a> Reader<'a> {
    pub(super) async fn open(topic: &Topic<'a>, initial: InitialPosition) -> Result<Reader<'a>> {
        let (cx, path) = (topic.cx, topic.path.clone());
        let (shard, found) = topic.find().await?;
        let policy = &found.policy;
        if initial != InitialPosition::Latest
            && policy.deadline_action == DeadlineAction::DeadLetter
            && policy.dead_letter.is_some()
        {
            return Err(HttpError::invalid(
                "messages cannot be read while deadlineAction is deadLetter: reading a late one would dead-letter it",
            ));
        }
        let name = format!(
            "{ADMIN_READER_PREFIX}{}",
            READERS.fetch_add(1, Ordering::Relaxed)
        );
        let (unattached, account, ports) = UnattachedConsumer::new(2, 0);
        let request = Subscribe {
            kind: SubscriptionKind::Exclusive,
            durable: false,
            initial,
            ..Subscribe::shared(found.id, &name, account)
        };
        let id = call(shard, ShardCall::subscribe(request, ports)).await?;
        Ok(Reader {
            // The topic may have moved meanwhile.
            handle: unattached.attach(id, cx.owner(&path.name).clone()),
            subscription: Subscription {
                topic: Topic { cx, path },
                name,
            },
        })
    }

    pub(super) fn subscription(&self) -> &Subscription<'a> {
        &self.subscription
    }

    /// Returns the topic's last entry and its number of messages, even if it has been trimmed.
    pub(super) async fn last(&self) -> Result<Option<(Position, u32)>> {
        let (shard, found) = self.subscription.topic.find().await?;
        let name = self.subscription.name.clone();
        let end = call(shard, ShardCall::last_position(found.id, name)).await?;
        Ok(end.last.map(|at| (at, end.last_messages.unwrap_or(1))))
    }

    /// Returns the first entries that are delivered.
    pub(super) async fn read(&mut self) -> Result<Run> {
        let handle = &mut self.handle;
        handle.grant(1);
        handle.ask();
        let delivery = poll_fn(|task| {
            handle.signal().wait_for_delivery(task.waker());
            match handle.pop() {
                Some(Popped::Run(run)) => Poll::Ready(Some(run)),
                None if !handle.is_closed() => Poll::Pending,
                _ => Poll::Ready(None),
            }
        });
        let run = time::timeout(READ_TIMEOUT, delivery).await;
        run.ok().flatten().ok_or_else(|| {
            HttpError::unavailable(
                "the message was not delivered: it is past its deadline, damaged or held back by a dispatch rate, or the topic is moving",
            )
        })
    }
}

impl Drop for Reader<'_> {
    fn drop(&mut self) {
        let request = self.handle.close_request();
        drop(self.handle.shard().call(request));
    }
}
