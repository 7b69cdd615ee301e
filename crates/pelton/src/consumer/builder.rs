//! How a subscription gets a consumer, or a handler.

use std::sync::Arc;

use super::Consumer;
use super::acks::{Acker, OnDrop};
use super::handler::{HandlerDelivery, HandlerGuard, wrap};
use super::window::Window;
use crate::context::TopicContext;
use crate::error::{Failure, SubscribeError};
use crate::pending::Pending;
use crate::port::{
    Account, ConsumerId, ConsumerSignal, Granter, KeyShared, Ports, Reply, Request, Subscribe,
    UnattachedConsumer,
};
use crate::wait::Waiter;
use crate::{InitialPosition, KeyRange, SubscriptionKind, Verdict};

/// Largest window of a consumer, in messages.
pub const WINDOW_MESSAGES_MAX: u32 = 1 << 20;

/// Messages a consumer asks for ahead of receiving them, by default.
const WINDOW_MESSAGES: u32 = 1_000;

/// Attaches a consumer, or a handler, to a subscription: [`crate::Topic::subscribe`].
#[derive(Debug)]
#[must_use = "a builder does nothing until it is opened"]
pub struct SubscribeBuilder {
    topic: Arc<TopicContext>,
    subscription: String,
    kind: SubscriptionKind,
    initial: InitialPosition,
    durable: bool,
    name: String,
    window: u32,
    auto: bool,
    on_drop: OnDrop,
    priority_level: i32,
    key_shared: KeyShared,
}

impl SubscribeBuilder {
    pub(crate) fn new(topic: Arc<TopicContext>, subscription: String) -> SubscribeBuilder {
        SubscribeBuilder {
            topic,
            subscription,
            kind: SubscriptionKind::Exclusive,
            initial: InitialPosition::Latest,
            durable: true,
            name: String::new(),
            window: WINDOW_MESSAGES,
            auto: true,
            on_drop: OnDrop::default(),
            priority_level: 0,
            key_shared: KeyShared::default(),
        }
    }

    /// How the subscription's consumers share its entries: [`SubscriptionKind::Exclusive`] is the
    /// default.
    pub fn kind(mut self, kind: SubscriptionKind) -> SubscribeBuilder {
        self.kind = kind;
        self
    }

    /// Where a new subscription starts: [`InitialPosition::Latest`] (the default); `Earliest`, the first
    /// entry that another subscription still keeps; `At` an entry, or `Since` a publish time. An
    /// existing one goes on where it was: [`crate::Topic::seek`] moves it.
    pub fn initial(mut self, initial: InitialPosition) -> SubscribeBuilder {
        self.initial = initial;
        self
    }

    /// A new subscription is a cursor in memory: it ends with its last consumer and holds nothing back,
    /// so entries that no other subscription keeps may be gone before it has read them.
    /// [`crate::Topic::reader`] is made of this.
    pub fn non_durable(mut self) -> SubscribeBuilder {
        self.durable = false;
        self
    }

    /// The consumer's name, shown in statistics. Empty by default.
    pub fn name(mut self, name: impl Into<String>) -> SubscribeBuilder {
        self.name = name.into();
        self
    }

    /// Most messages that may be granted and not yet received, 1 to [`WINDOW_MESSAGES_MAX`]; 1,000 by
    /// default. The consumer's ring has a slot for each (32 bytes).
    pub fn window(mut self, messages: u32) -> SubscribeBuilder {
        self.window = messages;
        self
    }

    /// Grants nothing by itself: permits come from [`Consumer::grant`] alone, within the window.
    pub fn manual_permits(mut self) -> SubscribeBuilder {
        self.auto = false;
        self
    }

    /// What becomes of a delivery that is dropped without ack or nack.
    pub fn on_drop(mut self, on_drop: OnDrop) -> SubscribeBuilder {
        self.on_drop = on_drop;
        self
    }

    /// Lower numbers go first, 0 by default: a Shared subscription serves others only while no
    /// consumer of a lower number can take an entry, Failover elects among the lowest.
    pub fn priority_level(mut self, level: i32) -> SubscribeBuilder {
        self.priority_level = level;
        self
    }

    /// KeyShared: the key hashes this consumer wants ([`crate::key_hash`]), instead of a share of
    /// all. No two consumers of a subscription may want the same; all or none of them name ranges.
    pub fn key_ranges(mut self, ranges: impl IntoIterator<Item = KeyRange>) -> SubscribeBuilder {
        self.key_shared.ranges = ranges.into_iter().collect();
        self
    }

    /// KeyShared: entries of a key go to the same consumer, but may overtake each other; so nobody
    /// waits when keys change hands.
    pub fn allow_out_of_order_delivery(mut self) -> SubscribeBuilder {
        self.key_shared.allow_out_of_order_delivery = true;
        self
    }

    /// Attaches the consumer, and blocks until the shard has answered; a new subscription of a durable
    /// topic is on disk then.
    ///
    /// # Errors
    /// [`SubscribeError`]; nothing was changed.
    pub fn open(self) -> Result<Consumer, SubscribeError> {
        let would_block = self.error(Failure::WouldBlock);
        self.begin().wait_or(would_block)
    }

    /// As [`SubscribeBuilder::open`], to be waited for, awaited or driven.
    pub fn begin(self) -> Pending<Result<Consumer, SubscribeError>> {
        self.begin_as(|consumer| consumer)
    }

    /// The same, for what is made of a consumer.
    pub(super) fn begin_as<T: 'static>(
        self,
        convert: fn(Consumer) -> T,
    ) -> Pending<Result<T, SubscribeError>> {
        if let Err(error) = self.check() {
            return Pending::ready(Err(error));
        }
        // Each entry holds a message or more and is handed over only against a permit, so a ring of
        // the window's size is never full (runtime 5.10).
        let runs = self.window as usize;
        let window = Window::new(self.window, self.auto);
        let (unattached, account, ports) = UnattachedConsumer::new(runs, window.initial_permits(0));
        self.subscribe(account, ports, move |builder, id| {
            let shards = builder.topic.shards();
            let handle = unattached.attach(id, shards.clone());
            convert(Consumer {
                acker: Acker::new(&handle, shards, builder.on_drop),
                handle,
                window,
                current: None,
                interrupted: None,
                waiter: Waiter::new(shards.wait_policy()),
                topic: builder.topic,
                subscription: builder.subscription,
                kind: builder.kind,
                name: builder.name,
            })
        })
    }

    /// Attaches a handler instead of a consumer: it is called for each entry on the shard's own
    /// thread, with no ring, wake-up or thread in between, and what it was given is granted again.
    ///
    /// It must not block: everything else of its shard waits meanwhile, and a blocking call of this
    /// crate gives `WouldBlock` inside it. A handler that panics is detached, and what it held is
    /// delivered again. Blocks until the shard has answered.
    ///
    /// # Errors
    /// [`SubscribeError`]; nothing was changed.
    pub fn handler(
        self,
        handler: impl FnMut(&HandlerDelivery<'_>) -> Verdict + Send + 'static,
    ) -> Result<HandlerGuard, SubscribeError> {
        let would_block = self.error(Failure::WouldBlock);
        self.begin_handler(handler).wait_or(would_block)
    }

    /// As [`SubscribeBuilder::handler`], to be waited for, awaited or driven.
    pub fn begin_handler(
        self,
        handler: impl FnMut(&HandlerDelivery<'_>) -> Verdict + Send + 'static,
    ) -> Pending<Result<HandlerGuard, SubscribeError>> {
        if let Err(error) = self.check() {
            return Pending::ready(Err(error));
        }
        let signal = Arc::new(ConsumerSignal::that_follows());
        let (mut granter, account) = Granter::pair();
        let _no_shard_to_notify = granter.grant(self.window);
        let ports = Ports::Handler {
            handler: wrap(handler),
            granter,
            signal: Arc::clone(&signal),
        };
        self.subscribe(account, ports, |builder, id| {
            HandlerGuard::new(builder.topic, builder.subscription, id, signal)
        })
    }

    fn check(&self) -> Result<(), SubscribeError> {
        if (1..=WINDOW_MESSAGES_MAX).contains(&self.window) {
            return Ok(());
        }
        Err(SubscribeError::InvalidWindow {
            topic: self.topic.name.clone(),
            subscription: self.subscription.clone(),
            window: self.window,
            max: WINDOW_MESSAGES_MAX,
        })
    }

    fn subscribe<T: 'static>(
        self,
        account: Account,
        ports: Ports,
        attach: impl FnOnce(SubscribeBuilder, ConsumerId) -> T + Send + 'static,
    ) -> Pending<Result<T, SubscribeError>> {
        let request = Request::Subscribe(Box::new(Subscribe {
            topic: self.topic.id,
            subscription: self.subscription.clone(),
            kind: self.kind,
            initial: self.initial,
            durable: self.durable,
            consumer: self.name.clone(),
            account,
            slot: 0,
            priority_level: self.priority_level,
            key_shared: self.key_shared.clone(),
        }));
        Arc::clone(&self.topic).request(request, ports, |result| match result {
            Ok(Reply::Consumer(id)) => Ok(attach(self, id)),
            other => Err(self.error(Failure::from_result(other))),
        })
    }

    fn error(&self, failure: Failure) -> SubscribeError {
        SubscribeError::new(self.topic.name.clone(), self.subscription.clone(), failure)
    }
}
