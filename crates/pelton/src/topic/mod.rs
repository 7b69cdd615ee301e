//! Topics and subscriptions: where producers and consumers come from.

mod builder;
mod partitioned;

use std::sync::Arc;

use crate::consumer::position::{Cursor, End};
use crate::consumer::{LastPosition, ReaderBuilder, SubscribeBuilder};
use crate::context::TopicContext;
use crate::error::{
    DeleteError, PauseError, PolicyError, PositionError, ProducerError, RateError, TerminateError,
};
use crate::pending::Pending;
use crate::port::Request;
use crate::producer::{Forwarder, ProducerBuilder};
use crate::{DispatchRate, Durability, InitialPosition, Policy, SeekTo};

pub use builder::TopicBuilder;
pub use partitioned::{PartitionedConsumer, PartitionedProducer, PartitionedTopic};

/// A topic of this engine: a list of entries, and the subscriptions that go through it. Cheap to
/// clone, usable from any thread; it does not keep the engine open.
///
/// A topic without subscriptions keeps nothing: subscribe before publishing.
#[derive(Clone, Debug)]
pub struct Topic {
    inner: Arc<TopicContext>,
}

impl Topic {
    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.inner.name
    }

    /// When its receipts are given.
    #[must_use]
    pub fn durability(&self) -> Durability {
        self.inner.durability
    }

    /// Index of the shard that owns it; another one once it has moved ([`crate::Engine::move_topic`]).
    #[must_use]
    pub fn shard(&self) -> usize {
        self.inner.shard().index() as usize
    }

    /// A producer of this topic.
    pub fn producer(&self) -> ProducerBuilder {
        ProducerBuilder::new(Arc::clone(&self.inner))
    }

    /// A consumer of a subscription of this topic, made if it does not exist.
    pub fn subscribe(&self, subscription: impl Into<String>) -> SubscribeBuilder {
        SubscribeBuilder::new(Arc::clone(&self.inner), subscription.into())
    }

    /// A reader that starts there: an Exclusive consumer of a subscription of its own that is not kept
    /// ([`SubscribeBuilder::non_durable`]).
    pub fn reader(&self, start: InitialPosition) -> ReaderBuilder {
        ReaderBuilder::new(Arc::clone(&self.inner), start)
    }

    /// A way for handlers to send to this topic. Blocks until the shard has answered: open it before
    /// the handler, not inside.
    ///
    /// # Errors
    /// [`ProducerError`]; nothing was changed.
    pub fn forwarder(&self) -> Result<Forwarder, ProducerError> {
        let topic = self.inner.name.clone();
        self.begin_forwarder()
            .wait_or(ProducerError::WouldBlock { topic })
    }

    /// As [`Topic::forwarder`], to be waited for, awaited or driven.
    pub fn begin_forwarder(&self) -> Pending<Result<Forwarder, ProducerError>> {
        Forwarder::begin(Arc::clone(&self.inner))
    }

    /// Moves a subscription, back or forth, and blocks until that is as durable as the topic:
    ///
    /// - to where a new one would start ([`crate::InitialPosition`]): `Earliest`, `Latest`, `At` an
    ///   entry, or `Since` a publish time, which finds the first entry in the order of positions;
    /// - to a message of a batch ([`SeekTo::Message`]), or to some of its messages ([`SeekTo::Part`]).
    ///
    /// Its consumers and handlers stay. What they held, acked or not, is dropped; permits start again
    /// (a consumer with manual permits grants anew), redelivery counts too, and acks given before
    /// change nothing. Seeks are carried out one after the other.
    ///
    /// # Errors
    /// [`PositionError`]; the subscription is where it was.
    pub fn seek(&self, subscription: &str, to: impl Into<SeekTo>) -> Result<(), PositionError> {
        let cursor = Cursor::new(&self.inner, subscription);
        cursor.wait(cursor.seek(to.into()))
    }

    /// As [`Topic::seek`], to be waited for, awaited or driven.
    pub fn begin_seek(
        &self,
        subscription: &str,
        to: impl Into<SeekTo>,
    ) -> Pending<Result<(), PositionError>> {
        Cursor::new(&self.inner, subscription).seek(to.into())
    }

    /// Where the topic ends, and how far a subscription is. Blocks until the shard has answered.
    ///
    /// # Errors
    /// [`PositionError`].
    pub fn last_position(&self, subscription: &str) -> Result<LastPosition, PositionError> {
        let cursor = Cursor::new(&self.inner, subscription);
        cursor.wait(cursor.last_position(End::Stored))
    }

    /// As [`Topic::last_position`], to be waited for, awaited or driven.
    pub fn begin_last_position(
        &self,
        subscription: &str,
    ) -> Pending<Result<LastPosition, PositionError>> {
        Cursor::new(&self.inner, subscription).last_position(End::Stored)
    }

    /// Ends the topic for good: it takes no entry any more and serves what it has. Blocks until that is
    /// as durable as the topic. Consumers are told when they have acked all of it
    /// ([`crate::Consumer::reached_end`]). Again, it changes nothing.
    ///
    /// # Errors
    /// [`TerminateError`]; nothing was changed.
    pub fn terminate(&self) -> Result<(), TerminateError> {
        let topic = self.inner.name.clone();
        self.begin_terminate()
            .wait_or(TerminateError::WouldBlock { topic })
    }

    /// As [`Topic::terminate`], to be waited for, awaited or driven.
    pub fn begin_terminate(&self) -> Pending<Result<(), TerminateError>> {
        let topic = self.inner.name.clone();
        let request = Request::Terminate {
            topic: self.inner.id,
        };
        self.inner
            .command(request, |failure| TerminateError::new(topic, failure))
    }

    /// Changes what the topic's subscriptions go by, from now on, and blocks until that is durable.
    ///
    /// # Errors
    /// [`PolicyError`]; nothing was changed.
    pub fn set_policy(&self, policy: &Policy) -> Result<(), PolicyError> {
        let topic = self.inner.name.clone();
        let pending = self.begin_set_policy(policy);
        pending.wait_or(PolicyError::WouldBlock { topic })
    }

    /// As [`Topic::set_policy`], to be waited for, awaited or driven.
    pub fn begin_set_policy(&self, policy: &Policy) -> Pending<Result<(), PolicyError>> {
        let topic = self.inner.name.clone();
        let request = Request::SetPolicy {
            topic: self.inner.id,
            policy: Box::new(policy.clone()),
        };
        self.inner
            .command(request, |failure| PolicyError::new(topic, failure))
    }

    /// Gives one subscription a rate limit of its own from now on, instead of that of the topic's
    /// policy ([`Policy::subscription_dispatch_rate`]), or with `None` that one again. Blocks until
    /// it is durable. Debt stays, and a higher rate brings no burst.
    ///
    /// # Errors
    /// [`RateError`]; nothing was changed.
    pub fn set_subscription_dispatch_rate(
        &self,
        subscription: &str,
        rate: Option<DispatchRate>,
    ) -> Result<(), RateError> {
        let of = self.describe(subscription);
        let pending = self.begin_set_subscription_dispatch_rate(subscription, rate);
        pending.wait_or(RateError::WouldBlock { of })
    }

    /// As [`Topic::set_subscription_dispatch_rate`], to be waited for, awaited or driven.
    pub fn begin_set_subscription_dispatch_rate(
        &self,
        subscription: &str,
        rate: Option<DispatchRate>,
    ) -> Pending<Result<(), RateError>> {
        let of = self.describe(subscription);
        let request = Request::SetSubscriptionRate {
            topic: self.inner.id,
            subscription: subscription.to_owned(),
            rate,
        };
        self.inner
            .command(request, |failure| RateError::new(of, failure))
    }

    /// Pauses a subscription, or with `false` resumes it, and blocks until that is as durable as the
    /// subscription. While it is paused nothing is handed over; its consumers stay, keep their permits,
    /// and may receive and ack what they were given before. A non-persistent topic drops what comes.
    ///
    /// # Errors
    /// [`PauseError`]; nothing was changed.
    pub fn set_paused(&self, subscription: &str, paused: bool) -> Result<(), PauseError> {
        let of = self.describe(subscription);
        let pending = self.begin_set_paused(subscription, paused);
        pending.wait_or(PauseError::WouldBlock { of })
    }

    /// As [`Topic::set_paused`], to be waited for, awaited or driven.
    pub fn begin_set_paused(
        &self,
        subscription: &str,
        paused: bool,
    ) -> Pending<Result<(), PauseError>> {
        let of = self.describe(subscription);
        let request = Request::SetPaused {
            topic: self.inner.id,
            subscription: subscription.to_owned(),
            paused,
        };
        self.inner
            .command(request, |failure| PauseError::new(of, failure))
    }

    fn describe(&self, subscription: &str) -> String {
        format!("subscription {subscription:?} of topic {:?}", self.name())
    }

    /// Deletes a subscription and what it has not acked, and blocks until that is durable. It must
    /// have no consumers.
    ///
    /// # Errors
    /// [`DeleteError`]; nothing was changed.
    pub fn unsubscribe(&self, subscription: &str) -> Result<(), DeleteError> {
        let (what, name) = ("subscription", subscription.to_owned());
        let pending = self.begin_unsubscribe(subscription);
        pending.wait_or(DeleteError::WouldBlock { what, name })
    }

    /// As [`Topic::unsubscribe`], to be waited for, awaited or driven.
    pub fn begin_unsubscribe(&self, subscription: &str) -> Pending<Result<(), DeleteError>> {
        let name = subscription.to_owned();
        let request = Request::Unsubscribe {
            topic: self.inner.id,
            subscription: name.clone(),
        };
        self.inner.command(request, |failure| {
            DeleteError::new("subscription", name, failure)
        })
    }
}
