//! The state that all clones of a pool share.

use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Wake, Waker};

use crate::SubscriptionKind;
use crate::consumer::deliveries::acks::AckOptions;
use crate::context::TopicContext;
use crate::error::{Error, ErrorKind, RecvError};
use crate::partitions::Partitions;
use crate::port::{
    ConsumerId, ConsumerOp, ConsumerSignal, PoolPort, Request, ShardHandle, TakeOutcome, WorkerSet,
};
use crate::stop::{Link, Stoppable};

/// The pool's consumer on one topic or partition.
#[derive(Debug)]
pub(crate) struct Part {
    pub(in crate::consumer) port: Arc<PoolPort>,
    pub(in crate::consumer) signal: Arc<ConsumerSignal>,
    pub(in crate::consumer) topic: Arc<TopicContext>,
    pub(in crate::consumer) options: AckOptions,
    /// Whether it belongs to [`Workers`](crate::workers::Workers).
    pub(in crate::consumer) runs_jobs: bool,
    /// The next partition. The list only grows, so workers read it without a lock.
    pub(in crate::consumer) next: OnceLock<Arc<Part>>,
    pub(in crate::consumer) _links: Box<[Arc<Link>]>,
}

impl Part {
    /// Notifies the shard of a take that it watches. Returns whether the take was won.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn report(&self, outcome: TakeOutcome, id: ConsumerId) -> bool {
        if outcome == TakeOutcome::Watched {
            self.shard().granted(id.slot);
        }
        outcome != TakeOutcome::Lost
    }

    pub(super) fn shard(&self) -> &ShardHandle {
        self.topic.shards().at(self.signal.home())
    }

    /// Returns the error of the gap that the pool has reached, unless another clone was first. Dispatch then
    /// goes on, except for workers, which have to stop before that.
    #[cold]
    pub(super) fn report_gap(&self, subscription: &str) -> Option<RecvError> {
        let is_first = self.signal.take_gap();
        let error =
            is_first.then(|| RecvError::gap(&self.topic.name, subscription, &self.signal))?;
        if !self.runs_jobs {
            self.topic.shards().pass_gap(&self.signal);
        }
        Some(error)
    }

    /// Makes the shard look at the pool.
    fn notify_shard(&self) {
        if let Some(attachment) = self.port.attachment() {
            self.shard().granted(attachment.id.slot);
        }
    }

    /// Returns a waker that calls [`Part::notify_shard`]. The shard owns it, so it must not keep the part
    /// and its engine alive.
    pub(in crate::consumer) fn shard_waker(part: &Weak<Part>) -> Waker {
        struct Notify(Weak<Part>);

        impl Wake for Notify {
            fn wake(self: Arc<Self>) {
                self.0.upgrade().inspect(|it| it.notify_shard());
            }
        }

        Arc::new(Notify(Weak::clone(part))).into()
    }
}

/// Detaches the consumer of a [`Part`] when it is dropped.
#[derive(Debug)]
pub(crate) struct Attached(
    pub(in crate::consumer) Arc<Part>,
    pub(in crate::consumer) ConsumerId,
);

impl Drop for Attached {
    fn drop(&mut self) {
        let Attached(part, id) = &*self;
        let request = || Request::Consumer(*id, ConsumerOp::Close);
        part.topic
            .shards()
            .detach(part.topic.id, || part.shard(), request);
    }
}

/// Keeps the parts of a pool attached until its last clone is dropped.
pub(crate) type Owner = Arc<dyn Any + Send + Sync>;

/// The names, the workers and the partitions of a pool.
#[derive(Debug)]
pub(crate) struct Parts {
    pub(super) whole: Partitions,
    pub(super) topic: String,
    pub(super) subscription: String,
    pub(super) name: String,
    pub(super) kind: SubscriptionKind,
    pub(in crate::consumer) workers: Arc<WorkerSet>,
    first: OnceLock<Arc<Part>>,
    count: AtomicUsize,
    /// Why a partition that was added could not be attached.
    failure: OnceLock<Error>,
    /// Whether it has stopped for a `Stop`, which has an error of its own.
    is_signalled: AtomicBool,
}

impl Parts {
    pub(in crate::consumer) fn new(
        whole: &Partitions,
        [subscription, name]: [&str; 2],
        kind: SubscriptionKind,
    ) -> Arc<Parts> {
        Arc::new(Parts {
            whole: whole.clone(),
            topic: whole.name().to_owned(),
            subscription: subscription.to_owned(),
            name: name.to_owned(),
            kind,
            workers: Arc::default(),
            first: OnceLock::new(),
            count: AtomicUsize::new(0),
            failure: OnceLock::new(),
            is_signalled: AtomicBool::new(false),
        })
    }

    #[inline]
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Acquire)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Part>> {
        std::iter::successors(self.first.get(), |it| it.next.get())
    }

    pub(super) fn first(&self) -> &Part {
        self.first.get().expect("an open pool has a partition")
    }

    /// Adds the next partition, before its shard is asked to attach it. Calls must not overlap.
    pub(in crate::consumer) fn push(&self, part: Arc<Part>) {
        let end = self.iter().last().map_or(&self.first, |it| &it.next);
        end.set(part).expect("partitions are added one at a time");
        self.count.fetch_add(1, Ordering::Release);
    }

    /// Ends all receives, and has the shards take their offers back.
    pub(super) fn stop(&self) {
        self.workers.stop();
        self.iter().for_each(|it| it.notify_shard());
    }

    /// Stops the pool because a new partition has refused it.
    pub(crate) fn fail(&self, error: Error) {
        if error.kind() != ErrorKind::Closed {
            self.failure.get_or_init(|| error);
        }
        self.stop();
    }

    /// Returns the error of a pool that has stopped or whose engine has.
    #[cold]
    pub(super) fn closed(&self) -> RecvError {
        let (topic, subscription) = self.names();
        match self.failure.get().cloned() {
            _ if self.first().topic.wait_policy().is_forked() => RecvError::Forked {
                topic,
                subscription,
            },
            Some(cause) => RecvError::NewPartition { cause },
            None if self.is_signalled.load(Ordering::Acquire) => RecvError::Stopped {
                topic,
                subscription,
            },
            None => RecvError::Closed {
                topic,
                subscription,
            },
        }
    }

    pub(super) fn names(&self) -> (String, String) {
        (self.topic.clone(), self.subscription.clone())
    }
}

impl Stoppable for Parts {
    fn on_stop(&self) {
        if !self.first().topic.wait_policy().is_forked() {
            self.is_signalled.store(true, Ordering::Release);
            self.stop();
        }
    }
}
