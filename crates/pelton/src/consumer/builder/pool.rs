//! Opens a pool.

use std::sync::{Arc, OnceLock, PoisonError};

use super::SubscribeBuilder;
use crate::consumer::shared::SharedConsumer;
use crate::consumer::shared::parts::{Attached, Part, Parts};
use crate::error::Error;
use crate::pending::{Pending, with_blocking_call};
use crate::port::{AttemptLimit, Granter, KeyLimits, NewPool, PoolPort, Ports, TopicId, partition};
use crate::{DispatchRate, Durability, SubscriptionKind};

impl SubscribeBuilder {
    /// Makes a pool [keyed](SharedConsumer#keyed-pools), and lets at most `jobs` messages of one key
    /// run at once. Only with 1, the default of a keyed pool, do they keep their order.
    ///
    /// Keep it below the number of workers, so that one key's slow jobs cannot take them all. Opening
    /// fails if it is zero, if the consumer is not a pool, or if another
    /// [kind](SubscribeBuilder::kind) than KeyShared is set.
    pub fn key_concurrency(mut self, jobs: usize) -> SubscribeBuilder {
        self.key_concurrency = Some(u32::try_from(jobs).unwrap_or(u32::MAX));
        if !self.has_kind {
            self = self.kind(SubscriptionKind::KeyShared);
        }
        self
    }

    /// Limits the rate at which the messages of each key of a
    /// [keyed pool](SharedConsumer#keyed-pools) start, including retries.
    ///
    /// A key starts with its full burst, and can exceed that by
    /// [`key_concurrency`](SubscribeBuilder::key_concurrency) entries. Opening fails if the pool is
    /// not keyed, or if the rate is zero, relative to the publish rate or for the whole topic.
    ///
    /// A pool that is opened again starts with full bursts.
    ///
    /// A key without a job is remembered until its burst is full again, because no rate may be
    /// exceeded.
    pub fn key_rate(mut self, rate: DispatchRate) -> SubscribeBuilder {
        self.key_rate = Some(rate);
        self
    }

    fn key_limits(&self) -> KeyLimits {
        KeyLimits {
            concurrency: self.key_concurrency.unwrap_or(1),
            rate: self.key_rate,
        }
    }

    pub(super) fn invalid_key_limit(&self) -> Option<&'static str> {
        let is_keyed = self.kind == SubscriptionKind::KeyShared;
        match (self.key_concurrency, self.key_rate) {
            (None, None) => None,
            _ if !self.is_pool => Some("key_concurrency and key_rate apply only to a pool"),
            (Some(_), _) if !is_keyed => Some("key_concurrency needs the kind KeyShared"),
            _ if !is_keyed => {
                Some("key_rate needs a keyed pool; set key_concurrency, or by_key for workers")
            }
            _ => self.key_limits().fault(),
        }
    }

    /// Opens a [pool](SharedConsumer): one consumer that any number of workers clone. Blocks until it is
    /// attached and a new subscription is durable.
    ///
    /// The [kind](SubscribeBuilder::kind) defaults to Shared, and KeyShared makes a
    /// [keyed pool](SharedConsumer#keyed-pools). The [window](SubscribeBuilder::window) is that of the whole
    /// pool on each partition, and rarely needs a change.
    ///
    /// # Errors
    /// Same as [`SubscribeBuilder::open`]. Also fails for other kinds, on a non-persistent topic, and with
    /// manual permits, key ranges or out-of-order keys.
    pub fn open_shared(self) -> Result<SharedConsumer, Error> {
        let action = self.action();
        self.topic
            .wait_policy()
            .call(action, || self.begin_shared())
    }

    /// The non-blocking form of [`SubscribeBuilder::open_shared`].
    pub fn begin_shared(self) -> Pending<Result<SharedConsumer, Error>> {
        let parts = Parts::new(&self.whole, [&self.subscription, &self.name], self.kind);
        let pool = Arc::clone(&parts);
        if !self.whole.can_grow() {
            return self.begin_part(&pool, |it| SharedConsumer::new(parts, Arc::new(it)));
        }
        let attaching = self.begin_on_all(move |it| it.begin_part(&pool, |it| it));
        Pending::of_future(self.whole.wait_policy(), async move {
            let attached = attaching.await?.into_iter().map(Some).map(Pending::ready);
            let follower = Arc::new(PoolFollower {
                options: self,
                parts: Arc::clone(&parts),
                attached: Vec::from_iter(attached).into(),
            });
            (follower.options.whole)
                .announce_from(parts.count(), &follower)
                .await;
            Ok(SharedConsumer::new(parts, follower))
        })
    }

    /// Makes it the pool of [`Workers`](crate::workers::Workers).
    pub(crate) fn for_jobs(mut self, attempts: AttemptLimit) -> SubscribeBuilder {
        (self.runs_jobs, self.attempts) = (true, attempts);
        self
    }

    /// Attaches a pool to this builder's topic, as its next partition.
    fn begin_part<T: 'static>(
        mut self,
        parts: &Arc<Parts>,
        convert: impl FnOnce(Attached) -> T + Send + 'static,
    ) -> Pending<Result<T, Error>> {
        self.is_pool = true;
        if !self.has_kind {
            self.kind = SubscriptionKind::Shared;
        }
        if let Err(error) = self.check() {
            return Pending::ready(Err(error));
        }
        let (granter, account) = Granter::pair();
        let mut pool = None;
        let part = Arc::new_cyclic(|part| {
            let (partition, workers) = (parts.count() as u32, Arc::clone(&parts.workers));
            let new_port =
                |offers| PoolPort::new(offers, partition, workers, Part::shard_waker(part));
            let (mut new, port) = NewPool::new(self.window, granter, new_port);
            (new.key_limits, new.runs_jobs) = (self.key_limits(), self.runs_jobs);
            pool = Some(new);
            Part {
                port,
                signal: Arc::default(),
                topic: Arc::clone(&self.topic),
                options: self.ack_options(),
                runs_jobs: self.runs_jobs,
                next: OnceLock::new(),
                _links: self.stops.iter().map(|it| it.link(&self.topic)).collect(),
            }
        });
        parts.push(Arc::clone(&part));
        self.stops.iter().for_each(|it| it.attach(parts));
        let ports = Ports::Pool {
            port: Arc::clone(&part.port),
            signal: Arc::clone(&part.signal),
        };
        self.subscribe(account, ports, pool, |_, id| convert(Attached(part, id)))
    }
}

/// Attaches a pool to the partitions that are added, and detaches it from all when it is dropped.
#[derive(Debug)]
struct PoolFollower {
    options: SubscribeBuilder,
    parts: Arc<Parts>,
    #[expect(
        clippy::disallowed_types,
        reason = "locked only while a partition is added"
    )]
    attached: std::sync::Mutex<Vec<Pending<Option<Attached>>>>,
}

impl partition::Follower for PoolFollower {
    fn follow(&self, index: u32, id: TopicId, durability: Durability) {
        let mut attached = self.attached.lock().unwrap_or_else(PoisonError::into_inner);
        if index as usize != attached.len() {
            return;
        }
        let builder = self.options.for_added(index, id, durability);
        // The call that adds the partition does not wait for this request, so later sends have to.
        let opening = with_blocking_call(false, || builder.begin_part(&self.parts, |it| it));
        let parts = Arc::clone(&self.parts);
        let opened = async move { opening.await.map_err(|error| parts.fail(error)).ok() };
        attached.push(Pending::eager(self.options.whole.wait_policy(), opened));
    }
}
