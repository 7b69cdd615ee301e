//! Pauses, the limits of single keys, and retries on demand.

use pelton_control::retry::retry_now;
use pelton_shard::broker::KeyChange;

use super::{Topic, describe};
use crate::error::{Action, Error};
use crate::pending::Pending;
use crate::port::SubscriptionOp;
use crate::{DispatchRate, Jobs, Pause};

impl Topic {
    /// Pauses or resumes dispatch for a subscription. Blocks until the change is durable.
    ///
    /// `pause` is `true`, `false`, the [`Duration`](std::time::Duration) after which it resumes by itself, or another
    /// [`Pause`]. It replaces any earlier one.
    ///
    /// Consumers stay attached, keep their permits, and can receive and acknowledge entries that
    /// were already dispatched, which is up to a [window](crate::SubscribeBuilder::window) each. To
    /// withhold those too, use a [stop](crate::SubscribeBuilder::stop_on). A pool starts no further
    /// message. A paused subscription of a non-persistent topic drops new entries.
    ///
    /// # Errors
    /// Fails if the subscription does not exist or the change cannot be stored.
    pub fn set_paused(&self, subscription: &str, pause: impl Into<Pause>) -> Result<(), Error> {
        let begin = || self.begin_set_paused(subscription, pause);
        self.call(|topic| Action::Pause(describe(&topic, subscription)), begin)
    }

    /// The non-blocking form of [`Topic::set_paused`].
    pub fn begin_set_paused(
        &self,
        subscription: &str,
        pause: impl Into<Pause>,
    ) -> Pending<Result<(), Error>> {
        let action = |topic: &str, name: &str| Action::Pause(describe(topic, name));
        let pause = self.starting_now(pause.into());
        self.begin_subscription_op(subscription, action, move || {
            SubscriptionOp::SetPaused(pause)
        })
    }

    /// Pauses or resumes one key of a [keyed pool](crate::SubscribeBuilder::key_concurrency), with a `pause` as in
    /// [`Topic::set_paused`]. Blocks until the change is durable.
    ///
    /// The key's running jobs go on. Its other jobs wait and use no attempt. They hold up no other key until they fill
    /// the memory for the keys' queues, as a flood would: by default at 1.6 million jobs, and at 200,000 while the
    /// shard is short of memory. A job may pause its own key.
    ///
    /// # Overrides
    /// A pause, a [rate](Topic::set_key_rate) and a [concurrency](Topic::set_key_concurrency) for one key are
    /// *overrides*. They are stored with the subscription, so they can be set while it has no consumer, and they
    /// apply on each partition. Only keyed pools obey them. Two keys with the same 32-bit hash share their
    /// override, as they share a queue.
    ///
    /// # Errors
    /// Fails if the subscription does not exist or the change cannot be stored. Setting an override also fails with
    /// [`Unsupported`](crate::error::ErrorKind::Unsupported) if the consumers are not keyed pools,
    /// [`Conflict`](crate::error::ErrorKind::Conflict) if another key with the same hash has one, and
    /// [`Full`](crate::error::ErrorKind::Full) once overrides have filled their memory. By default that holds about
    /// 150,000 on a shard, and fewer while the shard is short of memory. Each partition counts. If a later
    /// partition refuses the override, the earlier ones keep it.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let hooks = engine.topic("hooks").open()?;
    /// let workers = hooks.workers("deliver").key_concurrency(4).open()?;
    /// hooks.set_key_paused("deliver", "acme", std::time::Duration::from_secs(3_600))?;
    /// hooks.set_key_paused("deliver", "acme", false)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn set_key_paused(
        &self,
        subscription: &str,
        key: impl AsRef<[u8]>,
        pause: impl Into<Pause>,
    ) -> Result<(), Error> {
        self.change_key(subscription, || {
            self.begin_set_key_paused(subscription, key, pause)
        })
    }

    /// The non-blocking form of [`Topic::set_key_paused`].
    pub fn begin_set_key_paused(
        &self,
        subscription: &str,
        key: impl AsRef<[u8]>,
        pause: impl Into<Pause>,
    ) -> Pending<Result<(), Error>> {
        let change = KeyChange::Pause(self.starting_now(pause.into()));
        self.begin_change_key(subscription, key.as_ref(), change)
    }

    /// [Overrides](Topic::set_key_paused) the pool's [`key_rate`](crate::SubscribeBuilder::key_rate) for
    /// one key, even if the pool has none; `None` removes the override. Blocks until the change is durable.
    ///
    /// The key keeps its tokens or its debt, so raising the rate of a busy key causes no burst.
    ///
    /// # Errors
    /// As for [`Topic::set_key_paused`], and if `key_rate` would refuse the rate.
    pub fn set_key_rate(
        &self,
        subscription: &str,
        key: impl AsRef<[u8]>,
        rate: Option<DispatchRate>,
    ) -> Result<(), Error> {
        self.change_key(subscription, || {
            self.begin_set_key_rate(subscription, key, rate)
        })
    }

    /// The non-blocking form of [`Topic::set_key_rate`].
    pub fn begin_set_key_rate(
        &self,
        subscription: &str,
        key: impl AsRef<[u8]>,
        rate: Option<DispatchRate>,
    ) -> Pending<Result<(), Error>> {
        self.begin_change_key(subscription, key.as_ref(), KeyChange::Rate(rate))
    }

    /// [Overrides](Topic::set_key_paused) the pool's
    /// [`key_concurrency`](crate::SubscribeBuilder::key_concurrency) for one key; `None` removes the override.
    /// Blocks until the change is durable.
    ///
    /// Running jobs go on, even beyond a lower limit. A key's jobs run in order only while its limit is 1, so a
    /// higher one gives up that key's order, also with `by_key`.
    ///
    /// # Errors
    /// As for [`Topic::set_key_paused`], and if `jobs` is 0.
    pub fn set_key_concurrency(
        &self,
        subscription: &str,
        key: impl AsRef<[u8]>,
        jobs: Option<usize>,
    ) -> Result<(), Error> {
        self.change_key(subscription, || {
            self.begin_set_key_concurrency(subscription, key, jobs)
        })
    }

    /// The non-blocking form of [`Topic::set_key_concurrency`].
    pub fn begin_set_key_concurrency(
        &self,
        subscription: &str,
        key: impl AsRef<[u8]>,
        jobs: Option<usize>,
    ) -> Pending<Result<(), Error>> {
        let jobs = jobs.map(|it| u32::try_from(it).unwrap_or(u32::MAX));
        self.begin_change_key(subscription, key.as_ref(), KeyChange::Concurrency(jobs))
    }

    /// Makes those of the `jobs` due that are in backoff or postponed, and returns their number, in which a batch
    /// counts once. Blocks until that is as durable as the topic.
    ///
    /// They keep their attempts and their order, and still obey pauses and limits. A job that waits for its
    /// [delivery time](crate::Message::deliver_after) is left as it is. [`Jobs::Key`] also covers any other key
    /// with the same 32-bit hash.
    ///
    /// # Errors
    /// Fails if the subscription does not exist or the log has failed. [`Jobs::At`] needs
    /// [one partition](Topic#partitions).
    pub fn retry_now(&self, subscription: &str, jobs: Jobs<'_>) -> Result<u64, Error> {
        let begin = || self.begin_retry_now(subscription, jobs);
        self.call(|topic| Action::Retry(describe(&topic, subscription)), begin)
    }

    /// The non-blocking form of [`Topic::retry_now`]. It advances while it is polled, and completes by itself if
    /// it is dropped.
    pub fn begin_retry_now(
        &self,
        subscription: &str,
        jobs: Jobs<'_>,
    ) -> Pending<Result<u64, Error>> {
        let (all, name, jobs) = (self.all.clone(), subscription.to_owned(), self.own(jobs));
        let work = async move {
            let (jobs, mut total, mut index) = (jobs?, 0, 0);
            while let Some(it) = all.get(index).await {
                let count = retry_now(it.shards(), (&it.name, it.id), &name, jobs.get()).await;
                total +=
                    count.map_err(|why| Action::Retry(describe(&it.name, &name)).failed(why))?;
                index += 1;
            }
            Ok(total)
        };
        Pending::of_future(self.all.wait_policy(), work).complete_on_drop()
    }

    fn starting_now(&self, pause: Pause) -> Pause {
        pause.starting_at(self.context().engine.clock.wall_ms())
    }

    fn change_key(
        &self,
        subscription: &str,
        begin: impl FnOnce() -> Pending<Result<(), Error>>,
    ) -> Result<(), Error> {
        self.call(
            |topic| Action::SetKey(describe(&topic, subscription)),
            begin,
        )
    }

    fn begin_change_key(
        &self,
        subscription: &str,
        key: &[u8],
        change: KeyChange,
    ) -> Pending<Result<(), Error>> {
        let action = |topic: &str, name: &str| Action::SetKey(describe(topic, name));
        let key = Box::<[u8]>::from(key);
        self.begin_subscription_op(subscription, action, move || {
            SubscriptionOp::SetKey(key.clone(), change)
        })
    }
}
