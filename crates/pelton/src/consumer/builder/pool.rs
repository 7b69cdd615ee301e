//! Opens a pool.

use std::sync::{Arc, OnceLock};

use super::SubscribeBuilder;
use crate::SubscriptionKind;
use crate::consumer::shared::SharedConsumer;
use crate::consumer::shared::parts::{Attached, Part, Parts};
use crate::error::{Failure, SubscribeError};
use crate::pending::Pending;
use crate::port::{Granter, JobRules, NewPool, PoolPort, Ports};

impl SubscribeBuilder {
    /// Opens a [pool](SharedConsumer): one consumer that any number of workers clone. Blocks until it is
    /// attached and a new subscription is durable.
    ///
    /// The [kind](SubscribeBuilder::kind) defaults to Shared, and KeyShared makes a
    /// [keyed pool](SharedConsumer#keyed-pools). The [window](SubscribeBuilder::window) is that of the whole
    /// pool, and rarely needs a change.
    ///
    /// # Errors
    /// Same as [`SubscribeBuilder::open`]. Also fails for other kinds, on a non-persistent topic, and with
    /// manual permits, key ranges or out-of-order keys.
    pub fn open_shared(self) -> Result<SharedConsumer, SubscribeError> {
        let would_block = self.error(Failure::WouldBlock);
        self.topic
            .wait_policy()
            .call(would_block, || self.begin_shared())
    }

    /// The non-blocking form of [`SubscribeBuilder::open_shared`].
    pub fn begin_shared(self) -> Pending<Result<SharedConsumer, SubscribeError>> {
        let parts = self.new_pool(&self.topic.name);
        self.begin_part(&Arc::clone(&parts), |it| {
            SharedConsumer::new(parts, Arc::new(it))
        })
    }

    pub(crate) fn job_rules(mut self, rules: Arc<JobRules>) -> SubscribeBuilder {
        self.job_rules = Some(rules);
        self
    }

    /// Returns a pool without partitions for the topic of this name.
    pub(crate) fn new_pool(&self, topic: &str) -> Arc<Parts> {
        Parts::new([topic, &self.subscription, &self.name], self.kind)
    }

    /// Attaches a pool to this builder's topic, as its next partition.
    pub(crate) fn begin_part<T: 'static>(
        mut self,
        parts: &Parts,
        convert: impl FnOnce(Attached) -> T + Send + 'static,
    ) -> Pending<Result<T, SubscribeError>> {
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
            let (new, port) = NewPool::new(self.window, granter, self.job_rules.clone(), new_port);
            pool = Some(new);
            Part {
                port,
                signal: Arc::default(),
                topic: Arc::clone(&self.topic),
                options: self.ack_options(),
                next: OnceLock::new(),
            }
        });
        parts.push(Arc::clone(&part));
        let ports = Ports::Pool {
            port: Arc::clone(&part.port),
            signal: Arc::clone(&part.signal),
        };
        self.subscribe(account, ports, pool, |_, id| convert(Attached(part, id)))
    }
}
