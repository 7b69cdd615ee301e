//! The queries and the operations on subscriptions of a [`Topic`], for all partitions.

use super::{PartitionedTopic, Topic};
use crate::consumer::position::Cursor;
use crate::error::{Action, Error};
use crate::pending::Pending;
use crate::{Cancellation, Policy, Position, SeekTo, SubscriptionStats};

impl PartitionedTopic {
    /// Returns the policy of the first partition. The others have the same, unless one was changed alone.
    ///
    /// # Errors
    /// Same as [`Topic::policy`].
    pub fn policy(&self) -> Result<Policy, Error> {
        self.partitions[0].policy()
    }

    /// The non-blocking form of [`PartitionedTopic::policy`].
    pub fn begin_policy(&self) -> Pending<Result<Policy, Error>> {
        self.partitions[0].begin_policy()
    }

    /// Returns the [subscriptions](Topic::subscriptions) of each partition, by its index.
    ///
    /// # Errors
    /// Same as [`Topic::subscriptions`].
    pub fn subscriptions(&self) -> Result<Vec<Vec<SubscriptionStats>>, Error> {
        let topic = self.name().to_owned();
        self.wait_policy()
            .call(Action::LookUp(topic), || self.begin_subscriptions())
    }

    /// The non-blocking form of [`PartitionedTopic::subscriptions`].
    pub fn begin_subscriptions(&self) -> Pending<Result<Vec<Vec<SubscriptionStats>>, Error>> {
        let (all, mut lists) = (self.clone(), Vec::new());
        Pending::of_future(self.wait_policy(), async move {
            while let Some(topic) = all.partition(lists.len() as u32).await {
                lists.push(topic.begin_subscriptions().await?);
            }
            Ok(lists)
        })
    }

    /// Calls [`Topic::set_paused`] on every partition.
    ///
    /// # Errors
    /// Returns the first error. Other partitions may have changed, and the call can be repeated.
    pub fn set_paused(&self, subscription: &str, paused: bool) -> Result<(), Error> {
        let of = self.partitions[0].describe(subscription);
        self.wait_policy().call(Action::Pause(of), || {
            self.begin_set_paused(subscription, paused)
        })
    }

    /// The non-blocking form of [`PartitionedTopic::set_paused`].
    pub fn begin_set_paused(&self, subscription: &str, paused: bool) -> Pending<Result<(), Error>> {
        let name = subscription.to_owned();
        self.begin_each(move |topic| topic.begin_set_paused(&name, paused))
    }

    /// Calls [`Topic::seek`] on every partition, with the start, the end or a time as the target.
    ///
    /// # Errors
    /// Refuses a position, which belongs to one of the [partitions](PartitionedTopic::partitions). Otherwise
    /// returns the first error. Other partitions may have moved, and the call can be repeated.
    pub fn seek(&self, subscription: &str, to: impl Into<SeekTo>) -> Result<(), Error> {
        Cursor::new(self.first(), subscription).wait(|_| self.begin_seek(subscription, to))
    }

    /// The non-blocking form of [`PartitionedTopic::seek`].
    pub fn begin_seek(
        &self,
        subscription: &str,
        to: impl Into<SeekTo>,
    ) -> Pending<Result<(), Error>> {
        let (name, to) = (subscription.to_owned(), to.into());
        match Cursor::new(self.first(), subscription).check_for_partitions(&to) {
            Ok(()) => self.begin_each(move |topic| topic.begin_seek(&name, to.clone())),
            Err(error) => Pending::ready(Err(error)),
        }
    }

    /// Calls [`Topic::cancel`] on one partition, since several can have the same position. For a message with
    /// a key or an id, [`PartitionedTopic::partition_of`] returns the partition.
    ///
    /// # Errors
    /// Fails like [`Topic::cancel`], and if there is no such partition.
    pub fn cancel(
        &self,
        subscription: &str,
        partition: usize,
        position: Position,
    ) -> Result<Cancellation, Error> {
        Cursor::new(self.first(), subscription)
            .wait(|_| self.begin_cancel(subscription, partition, position))
    }

    /// The non-blocking form of [`PartitionedTopic::cancel`].
    pub fn begin_cancel(
        &self,
        subscription: &str,
        partition: usize,
        position: Position,
    ) -> Pending<Result<Cancellation, Error>> {
        let (all, name) = (self.clone(), subscription.to_owned());
        Pending::of_future(self.wait_policy(), async move {
            let Some(topic) = all
                .partition(partition.try_into().unwrap_or(u32::MAX))
                .await
            else {
                let why =
                    "has no partition of that index; pass the one that the message was sent to";
                return Err(Cursor::new(all.first(), &name).not_possible(why));
            };
            topic.begin_cancel(&name, position).await
        })
        .complete_on_drop()
    }

    /// Calls [`Topic::terminate`] on every partition that exists now.
    ///
    /// # Errors
    /// Returns the first error. Other partitions may be terminated, and the call can be repeated.
    pub fn terminate(&self) -> Result<(), Error> {
        let topic = self.name().to_owned();
        self.wait_policy()
            .call(Action::Terminate(topic), || self.begin_terminate())
    }

    /// The non-blocking form of [`PartitionedTopic::terminate`].
    pub fn begin_terminate(&self) -> Pending<Result<(), Error>> {
        self.begin_each(Topic::begin_terminate)
    }

    /// Calls [`Topic::unsubscribe`] on every partition that has the subscription.
    ///
    /// # Errors
    /// Fails, deleting nothing, if no partition has it or it has a consumer on any. After another error, or if
    /// a consumer attaches during the call, some partitions may have lost it, and the call can be repeated.
    pub fn unsubscribe(&self, subscription: &str) -> Result<(), Error> {
        let (what, name) = ("subscription", subscription.to_owned());
        self.wait_policy().call(Action::Delete(what, name), || {
            self.begin_unsubscribe(subscription)
        })
    }

    /// The non-blocking form of [`PartitionedTopic::unsubscribe`]. It takes several steps, so await it before
    /// you send or subscribe again.
    pub fn begin_unsubscribe(&self, subscription: &str) -> Pending<Result<(), Error>> {
        let (all, name) = (self.clone(), subscription.to_owned());
        Pending::of_future(self.wait_policy(), async move {
            // The partitions that are expected to refuse go first.
            let (mut refusing, mut idle, mut index) = (Vec::new(), Vec::new(), 0);
            while let Some(topic) = all.partition(index).await {
                let list = topic.begin_subscriptions().await;
                match list.map(|list| list.into_iter().find(|it| it.name == name)) {
                    Ok(None) => {}
                    Ok(Some(found)) if found.consumers.is_empty() => idle.push(topic),
                    Ok(Some(_)) | Err(_) => refusing.push(topic),
                }
                index += 1;
            }
            if refusing.is_empty() && idle.is_empty() {
                refusing.push(all.partitions[0].clone());
            }
            for topic in refusing.iter().chain(&idle) {
                topic.begin_unsubscribe(&name).await?;
            }
            Ok(())
        })
        .complete_on_drop()
    }
}
