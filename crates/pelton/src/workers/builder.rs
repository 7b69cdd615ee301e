//! Configuring and opening workers.

use std::sync::Arc;
use std::time::Duration;

use pelton_shard::log;

use super::Workers;
use super::options::Options;
use crate::error::{Failure, SubscribeError, WorkersError};
use crate::pending::Pending;
use crate::port::{Author, COMPACTION_SUBSCRIPTION, JobRules};
use crate::{PartitionedTopic, Policy, Topic};

impl Topic {
    /// Returns a builder for [workers](crate::workers) that run the messages of `subscription` as jobs.
    /// A new subscription starts at the earliest message that the topic still has.
    pub fn workers(&self, subscription: impl Into<String>) -> WorkersBuilder {
        WorkersBuilder {
            topic: self.clone(),
            partitioned: None,
            subscription: subscription.into(),
            options: Options::DEFAULT,
        }
    }
}

impl PartitionedTopic {
    /// Like [`Topic::workers`]. Every worker takes jobs from all partitions.
    pub fn workers(&self, subscription: impl Into<String>) -> WorkersBuilder {
        WorkersBuilder {
            partitioned: Some(self.clone()),
            ..self.partitions()[0].workers(subscription)
        }
    }
}

/// Configures and opens [`Workers`]. Created by [`Topic::workers`] or [`PartitionedTopic::workers`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until it is opened"]
pub struct WorkersBuilder {
    /// The topic, or its first partition.
    topic: Topic,
    partitioned: Option<PartitionedTopic>,
    subscription: String,
    options: Options,
}

impl WorkersBuilder {
    /// Sets the number of workers, from 1 to 10,000. Each runs one job at a time. The default is 1.
    pub fn concurrency(mut self, workers: usize) -> WorkersBuilder {
        self.options.concurrency = workers;
        self
    }

    /// Lets [`Workers::run`] start up to this many further threads, in place of those whose jobs have
    /// [timed out](WorkersBuilder::timeout). The default is 0, and the maximum 10,000. It needs a timeout.
    ///
    /// A thread that was replaced ends if its job returns, which frees its spare. A stop does not wait for
    /// it. The thread of a cancelled job is replaced a whole timeout after the cancellation.
    ///
    /// Each attempt at a job that hangs for good uses up a spare, so allow `attempts` of them for each
    /// such job. Async workers need none, because they drop a job at its timeout.
    pub fn spare_threads(mut self, threads: usize) -> WorkersBuilder {
        self.options.spare_threads = threads;
        self
    }

    /// Sets how often a job runs before it becomes a [dead letter](crate::policy#dead-letters). It must
    /// not be zero. By default the topic keeps its limit, or gets one of 10 if it has none.
    ///
    /// These workers keep their limit until the program or an operator changes the limits of the topic's
    /// [`Policy::dead_letter`]. Opening also writes it to that policy, so it applies to the topic's other
    /// consumers that name no limit. If there are other subscriptions, that logs `attempts_shared`.
    pub fn attempts(mut self, attempts: u32) -> WorkersBuilder {
        self.options.attempts = Some(attempts);
        self
    }

    /// Sets the delay before a retry. It starts at `initial`, and doubles with each failure up to `max`.
    /// The defaults are 1 second and 10 minutes. If either is zero, there is no delay.
    ///
    /// After an error or a panic, the delay is shortened by a random part of up to a half, so that
    /// jobs that fail together do not return together.
    #[doc(alias = "redelivery_backoff")]
    pub fn backoff(mut self, initial: Duration, max: Duration) -> WorkersBuilder {
        (self.options.first_delay, self.options.max_delay) = (initial, max);
        self
    }

    /// Makes an attempt fail if it takes longer than `timeout`, which must not be zero. By default there
    /// is no limit. A job can ask for [more time](crate::ReceivedMessage::extend_ack_timeout).
    ///
    /// An async job is then dropped. A thread cannot be stopped, so it may overlap the next attempt,
    /// and its worker is lost until it returns, unless there are [spares](WorkersBuilder::spare_threads).
    /// It can check [`Job::has_timed_out`](super::Job::has_timed_out).
    pub fn timeout(mut self, timeout: Duration) -> WorkersBuilder {
        self.options.timeout = Some(timeout);
        self
    }

    /// Sets how long running jobs may take after [the stop](Workers#stopping). The default is 10 seconds.
    pub fn grace_period(mut self, time: Duration) -> WorkersBuilder {
        self.options.grace_period = time;
        self
    }

    /// Runs the jobs of each [key](crate::Message::key) one at a time and in order, also across retries.
    ///
    /// A batch counts under the key of its first message. If one of its jobs has to be retried, the
    /// later ones wait for it, and become a dead letter together with it.
    pub fn by_key(mut self) -> WorkersBuilder {
        self.options.is_keyed = true;
        self
    }

    /// Opens the workers. Blocks until the subscription and the limit of attempts are durable.
    ///
    /// # Errors
    /// Fails if the options are invalid, or conflict with the subscription's other consumers. It also
    /// fails if the limit cannot be stored, in which case a new subscription remains.
    pub fn open(self) -> Result<Workers, WorkersError> {
        let (topic, name) = (self.topic.name().to_owned(), self.subscription.clone());
        let would_block = SubscribeError::new(topic, name, Failure::WouldBlock);
        let wait = self.topic.context().wait_policy();
        wait.call(would_block.into(), || self.begin())
    }

    /// The non-blocking form of [`WorkersBuilder::open`].
    pub fn begin(self) -> Pending<Result<Workers, WorkersError>> {
        Pending::of_future(self.topic.context().wait_policy(), self.open_async())
    }

    async fn open_async(self) -> Result<Workers, WorkersError> {
        let (options, name) = (self.options, &self.subscription);
        options
            .check()
            .map_err(|why| SubscribeError::InvalidOption {
                topic: self.topic.name().to_owned(),
                subscription: name.clone(),
                why,
            })?;
        // Subscribing comes first, so that workers that are refused leave the policy as it is.
        let rules = Arc::new(JobRules::new(options.attempts));
        let configure = |builder| options.configure(builder, &rules);
        let opening = match &self.partitioned {
            Some(all) => all.begin_subscribe_shared(name, configure),
            None => configure(self.topic.subscribe(name)).begin_shared(),
        };
        let pool = opening.await?;

        let mut limit = None;
        let update = |policy: &mut Policy| limit = options.limit_attempts(policy);
        match &self.partitioned {
            Some(all) => all.update_policy_as(Author::Workers, update).await?,
            None => drop(self.topic.update_policy_as(Author::Workers, update).await?),
        }
        if let Some(attempts) = limit {
            self.warn_if_shared(attempts).await;
        }
        Ok(Workers {
            pool,
            topic: Arc::clone(self.topic.context()),
            options,
        })
    }

    async fn warn_if_shared(&self, attempts: u32) {
        // This fails only if the topic or the engine is gone, which running the workers reports.
        let all = self.topic.begin_subscriptions().await.unwrap_or_default();
        let names = all.iter().filter(|it| it.durable).map(|it| &*it.name);
        let is_other = |name: &&str| ![&*self.subscription, COMPACTION_SUBSCRIPTION].contains(name);
        let others = Vec::from_iter(names.filter(is_other));
        if !others.is_empty() {
            log!(
                WARN,
                "attempts_shared",
                "the workers {:?} have limited {:?} to {attempts} attempts, which also applies to its \
                 subscriptions {others:?} unless their workers name a limit of their own",
                self.subscription,
                self.topic.name()
            );
        }
    }
}
