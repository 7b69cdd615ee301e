//! Opens exactly-once stages.

use crate::Verdict;
use crate::consumer::{HandlerDelivery, HandlerGuard, Stage, SubscribeBuilder};
use crate::error::Error;
use crate::pending::Pending;

impl SubscribeBuilder {
    /// Makes the subscription an exactly-once stage: what is forwarded for an entry is stored once,
    /// even if the entry is redelivered after a crash. Set the other options first.
    ///
    /// A destination recognizes an output by the source topic, the subscription's name and the entry's
    /// position, so it needs no policy. The guarantee has these conditions:
    ///
    /// - Entries arrive in order: the subscription is Exclusive or Failover, and opening fails
    ///   otherwise. So the stage waits for a retry, and for a delayed entry.
    /// - The topic has [one partition](crate::Topic#partitions). If it has several, open a stage on each.
    /// - An entry that is handled again has the same number of outputs for each topic.
    /// - The destination survives the crash: a memory topic forgets what it has stored.
    /// - Other effects of your code can repeat.
    ///
    /// A destination drops the outputs of every entry up to the last one that it has outputs of. So a
    /// seek back repeats no output, and adds none for entries that an earlier seek has skipped. To
    /// process entries again, use a new subscription name.
    ///
    /// [`Entry::sequence`](crate::Entry::sequence) of an output is the number by which its
    /// destination recognizes it.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let orders = engine.topic("orders").open()?;
    /// # let checked = engine.topic("checked").open()?;
    /// # let mut consumer = checked.subscribe("billing").open()?;
    /// use pelton::Verdict;
    ///
    /// let mut to = checked.forwarder()?;
    /// let _guard = orders.subscribe("risk").exactly_once().handler(move |entry| {
    ///     entry.forward_entry(&mut to).map_or(Verdict::Reject, |()| Verdict::Ack)
    /// })?;
    /// # orders.producer().open()?.send("order 1")?;
    /// # assert_eq!(consumer.recv_message()?.payload(), b"order 1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn exactly_once(self) -> StageBuilder {
        StageBuilder(self.for_stage())
    }
}

/// Opens an exactly-once stage, as a handler or as a [`Stage`]. Created by
/// [`SubscribeBuilder::exactly_once`].
#[derive(Debug)]
#[must_use = "a builder does nothing until it is opened"]
pub struct StageBuilder(SubscribeBuilder);

impl StageBuilder {
    /// Opens a stage for a thread or task of your own. Blocks until it is attached.
    ///
    /// # Errors
    /// Fails like [`SubscribeBuilder::open`], and if an option could deliver entries out of order.
    pub fn open(self) -> Result<Stage, Error> {
        let wait = self.0.whole().wait_policy();
        wait.call(self.0.action(), || self.begin())
    }

    /// The non-blocking form of [`StageBuilder::open`].
    pub fn begin(self) -> Pending<Result<Stage, Error>> {
        self.0.begin_as("a stage", Stage::new)
    }

    /// Like [`SubscribeBuilder::handler`].
    ///
    /// # Errors
    /// Same as [`StageBuilder::open`].
    pub fn handler(
        self,
        handler: impl FnMut(&HandlerDelivery<'_>) -> Verdict + Send + 'static,
    ) -> Result<HandlerGuard, Error> {
        self.0.handler(handler)
    }

    /// The non-blocking form of [`StageBuilder::handler`].
    pub fn begin_handler(
        self,
        handler: impl FnMut(&HandlerDelivery<'_>) -> Verdict + Send + 'static,
    ) -> Pending<Result<HandlerGuard, Error>> {
        self.0.begin_handler(handler)
    }
}
