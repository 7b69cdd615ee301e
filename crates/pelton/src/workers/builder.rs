//! Configuring and opening workers.

use std::sync::Arc;
use std::time::Duration;

use super::Workers;
use super::options::Options;
use super::topics::conflict;
use crate::error::{Action, Error, ErrorKind, WorkersError};
use crate::pending::Pending;
use crate::{SharedConsumer, Topic};

impl Topic {
    /// Returns a builder for [workers](crate::workers) that run the messages of `subscription` as jobs.
    /// Every worker takes jobs from all partitions.
    pub fn workers(&self, subscription: impl Into<String>) -> WorkersBuilder {
        WorkersBuilder::new(self.clone(), subscription.into())
    }
}

/// Configures and opens [`Workers`]. Created by [`Topic::workers`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until it is opened"]
pub struct WorkersBuilder {
    /// In order of precedence. Never empty.
    topics: Vec<Topic>,
    subscription: String,
    options: Options,
}

impl WorkersBuilder {
    fn new(topic: Topic, subscription: String) -> WorkersBuilder {
        WorkersBuilder {
            topics: vec![topic],
            subscription,
            options: Options::DEFAULT,
        }
    }

    /// Adds a topic of lower priority. A free worker takes a job from it only if no earlier topic has
    /// one ready, so it can starve. A job or a batch that has started is not interrupted.
    ///
    /// The topics share the [workers](WorkersBuilder::concurrency). Each gets a subscription of the same
    /// name, and keeps its own keys, rate limit and dead letters. They must differ, and belong to one
    /// engine. [`Job::topic`](super::Job::topic) tells their jobs apart.
    ///
    /// One [`Report`](super::Report) covers all topics. If a receive from one fails, the workers
    /// stop for all of them.
    ///
    /// A job is not ready while it is delayed, in backoff, paused, over a rate limit or behind an
    /// unacked one of its key. One that waits only for a read from disk, or for the shard to see an
    /// ack, is ready, and workers wait for it.
    ///
    /// A dispatch rate that two topics share, such as the engine's, ignores these priorities: the
    /// less urgent topic gets its part of that rate even while the other has a backlog. Limit the
    /// workers instead.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// let urgent = engine.topic("urgent").open()?;
    /// let bulk = engine.topic("bulk").open_partitioned(4)?;
    /// let workers = urgent.workers("mail").then(&bulk).concurrency(8).open()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "priority")]
    pub fn then(mut self, topic: &Topic) -> WorkersBuilder {
        self.topics.push(topic.clone());
        self
    }

    /// Sets the number of workers, from 1 to 10,000. The default is 1. Each runs one job at a time,
    /// and serves all topics and partitions.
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
    /// not be zero. By default the limits of the topic's [`Policy::dead_letter`](crate::Policy::dead_letter)
    /// apply, or 10 attempts if it has none.
    ///
    /// The limit is not stored, and does not affect other subscriptions.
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
    ///
    /// With a [`key_concurrency`](WorkersBuilder::key_concurrency) above 1, such a job runs again only
    /// while fewer than half of its key's places hang. Otherwise each further `timeout` uses an
    /// attempt although the job does not run, so one that is very slow can become a dead letter.
    pub fn timeout(mut self, timeout: Duration) -> WorkersBuilder {
        self.options.timeout = Some(timeout);
        self
    }

    /// Gives a [`JobSlow`](crate::Warning::JobSlow) warning for each attempt that runs longer than `time`,
    /// which must not be zero. It names the job's topic, position and attempt. By default there is none.
    ///
    /// The job goes on. It is reported once: when it ends, or within about a second if it still runs.
    /// Every such attempt is counted, but a flood of log lines is thinned out.
    /// This option costs each job two reads of the clock.
    pub fn warn_after(mut self, time: Duration) -> WorkersBuilder {
        self.options.warn_after = Some(time);
        self
    }

    /// Sets how long running jobs may take after [the stop](Workers#stopping). The default is 10 seconds.
    pub fn grace_period(mut self, time: Duration) -> WorkersBuilder {
        self.options.grace_period = time;
        self
    }

    /// Runs the jobs of each [key](crate::Message::key) one at a time and in order, also across retries.
    /// It is the same as a [`key_concurrency`](WorkersBuilder::key_concurrency) of 1, and the later
    /// of the two calls applies. The jobs without a key share one, on each partition.
    ///
    /// A batch counts under the key of its first message. If one of its jobs has to be retried, the
    /// later ones wait for it, and become a dead letter together with it.
    ///
    /// A job's ack [waits for its sends](super::Workers#sends-of-jobs), so those keep the key's order too.
    ///
    /// An attempt that has timed out does not count against its key, so one key whose jobs hang can
    /// use up all threads. It can also still forward its message later. An id prevents a repeat,
    /// but if the job is a dead letter by then, its message can follow those of later jobs.
    pub fn by_key(self) -> WorkersBuilder {
        self.key_concurrency(1)
    }

    /// Makes the [keys](crate::Message::key) take turns, and runs at most `jobs` jobs of each at once.
    /// It must not be zero. Only with 1 do a key's jobs [keep their order](crate::SharedConsumer#keyed-pools).
    ///
    /// Keep it below [`concurrency`](WorkersBuilder::concurrency), so that one key's slow jobs cannot
    /// take every worker. Each topic and partition has its own turns and limits.
    pub fn key_concurrency(mut self, jobs: usize) -> WorkersBuilder {
        (self.options.is_keyed, self.options.key_concurrency) = (true, jobs);
        self
    }

    /// Limits the rate at which the jobs of each key start, including retries. It needs
    /// [`key_concurrency`](WorkersBuilder::key_concurrency) or [`by_key`](WorkersBuilder::by_key).
    /// [`SubscribeBuilder::key_rate`](crate::SubscribeBuilder::key_rate) has the details.
    pub fn key_rate(mut self, rate: crate::DispatchRate) -> WorkersBuilder {
        self.options.key_rate = Some(rate);
        self
    }

    /// Gives the subscription of each topic latency histograms of its own.
    /// [`SubscribeBuilder::latency_histograms`](crate::SubscribeBuilder::latency_histograms) has
    /// the details.
    pub fn latency_histograms(mut self) -> WorkersBuilder {
        self.options.has_histograms = true;
        self
    }

    /// Opens the workers. Blocks until the subscription is durable.
    ///
    /// # Errors
    /// Fails if the options are invalid, or conflict with the other consumers of a subscription. No topic
    /// is changed then.
    pub fn open(self) -> Result<Workers, WorkersError> {
        let (topic, name) = (self.first().name().to_owned(), self.subscription.clone());
        let would_block = || Action::Subscribe(topic, name).would_block();
        let wait = self.first().context().wait_policy();
        (wait.try_call(|| self.begin()))
            .unwrap_or_else(|| Err(WorkersError::Subscribe(would_block())))
    }

    /// The non-blocking form of [`WorkersBuilder::open`].
    pub fn begin(self) -> Pending<Result<Workers, WorkersError>> {
        Pending::of_future(self.first().context().wait_policy(), self.open_async())
    }

    fn first(&self) -> &Topic {
        &self.topics[0]
    }

    async fn open_async(self) -> Result<Workers, WorkersError> {
        self.check().map_err(WorkersError::Subscribe)?;
        let pools = self.open_pools().await.map_err(WorkersError::Subscribe)?;
        SharedConsumer::link(&pools);
        Ok(Workers {
            pools,
            topic: Arc::clone(self.first().context()),
            options: self.options,
        })
    }

    fn check(&self) -> Result<(), Error> {
        let invalid = |topic: &Topic, why: &str| {
            Action::Subscribe(topic.name().to_owned(), self.subscription.clone())
                .error(ErrorKind::Invalid, why)
        };
        for (rank, topic) in self.topics.iter().enumerate() {
            let mut earlier = self.topics[..rank].iter();
            if let Some(why) = earlier.find_map(|it| conflict(topic, it)) {
                return Err(invalid(topic, why));
            }
        }
        (self.options.check()).map_err(|why| invalid(&self.topics[0], why))
    }

    /// Opens a pool on each topic. If one refuses, deletes the subscriptions that this has created,
    /// because they would collect a backlog that nobody works off.
    async fn open_pools(&self) -> Result<Vec<SharedConsumer>, Error> {
        let (name, mut pools, mut created) = (&self.subscription, Vec::new(), Vec::new());
        for topic in &self.topics {
            if self.topics.len() > 1
                && let Ok(all) = topic.begin_subscriptions().await
                && all.iter().all(|it| it.name != *name)
            {
                created.push(topic);
            }
            let pool = self.options.configure(topic.subscribe(name)).name(name);
            match pool.begin_shared().await {
                Ok(pool) => pools.push(pool),
                Err(error) => {
                    drop(pools);
                    for topic in created {
                        // This fails if it does not exist, or another consumer has attached to it.
                        let _ = topic.begin_unsubscribe(name).await;
                    }
                    return Err(error);
                }
            }
        }
        Ok(pools)
    }
}
