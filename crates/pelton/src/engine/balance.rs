//! Load balancing between shards.

use pelton_shard::balance::Policy;
use pelton_shard::{Balancer, Outlook, Rounds, TopicMoved};

use super::Engine;
use crate::error::{Action, Error, ErrorKind, Failure};
use crate::pending::{Pending, poll_reply};
use crate::port::ReplyFrom;

/// A handle to the load balancer, returned by [`Engine::balance`].
///
/// The balancer plans migrations from the load of each shard and topic in the last second. It moves
/// nothing until [`act`](Balance::act) is called. The default [`Policy`] uses the `pair-fill`
/// strategy.
///
/// # Examples
/// ```
/// let engine = pelton::Engine::in_memory().shards(2).open()?;
/// engine.balance().pin("orders")?;
/// let outlook = engine.balance().plan()?;
/// for planned in &outlook.moves {
///     println!("{} to shard {}: {}", planned.topic, planned.to, planned.reason);
/// }
/// assert_eq!(outlook.moves, [], "an idle engine needs no migrations");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Balance<'e> {
    engine: &'e Engine,
}

impl<'e> Balance<'e> {
    pub(super) fn new(engine: &'e Engine) -> Balance<'e> {
        Balance { engine }
    }

    /// Returns the migrations that the current load calls for, without performing them.
    ///
    /// The result also lists topics too hot for a migration to help. Blocks for a second to sample
    /// the load, unless sampling is already running.
    ///
    /// # Errors
    /// Fails if the balancer is unavailable or this thread runs a shard.
    pub fn plan(&self) -> Result<Outlook, Error> {
        self.engine
            .wait_policy()
            .call(Action::Balance, || self.begin_plan())
    }

    /// The non-blocking form of [`Balance::plan`].
    pub fn begin_plan(&self) -> Pending<Result<Outlook, Error>> {
        self.request(Balancer::preview)
    }

    /// Starts automatic balancing: samples the load every second, and migrates topics one at a
    /// time.
    ///
    /// A topic too hot for a migration to help is reported by [`Engine::explain`] and counted in
    /// its shard's metrics.
    ///
    /// If no move can relieve the busiest shard, the default strategy balances the others without
    /// it. A durable topic stays in place if copying its entries would cost more than ten seconds
    /// of its work.
    ///
    /// # Errors
    /// Fails if the balancer's thread cannot be started.
    pub fn act(&self) -> Result<(), Error> {
        self.balancer()?.run(Rounds::Act);
        Ok(())
    }

    /// Like [`Balance::act`], but only samples the load.
    ///
    /// # Errors
    /// Fails if the balancer's thread cannot be started.
    pub fn watch(&self) -> Result<(), Error> {
        self.balancer()?.run(Rounds::Watch);
        Ok(())
    }

    /// Stops sampling and balancing. A plan in progress is completed.
    ///
    /// # Errors
    /// Fails if the balancer's thread cannot be started.
    pub fn pause(&self) -> Result<(), Error> {
        self.balancer()?.run(Rounds::Off);
        Ok(())
    }

    /// Returns the balancer's last 1,000 migrations and their outcomes, oldest first.
    ///
    /// # Errors
    /// Fails if the balancer is unavailable or this thread runs a shard.
    pub fn history(&self) -> Result<Vec<TopicMoved>, Error> {
        self.engine
            .wait_policy()
            .call(Action::Balance, || self.begin_history())
    }

    /// The non-blocking form of [`Balance::history`].
    pub fn begin_history(&self) -> Pending<Result<Vec<TopicMoved>, Error>> {
        self.request(Balancer::history)
    }

    /// Replaces the strategy and its parameters from the next round on, discarding earlier samples.
    ///
    /// # Errors
    /// Fails if the balancer's thread cannot be started.
    pub fn set_policy(&self, policy: Policy) -> Result<(), Error> {
        self.balancer()?.set_policy(policy);
        Ok(())
    }

    /// Prevents the balancer from moving a topic. Its load still counts towards its shard.
    ///
    /// # Errors
    /// Fails if the balancer's thread cannot be started.
    pub fn pin(&self, topic: &str) -> Result<(), Error> {
        self.balancer()?.pin(topic, true);
        Ok(())
    }

    /// Pins a topic and migrates it to `shard` if necessary. Blocks until it is there.
    ///
    /// # Errors
    /// Fails like [`Engine::move_topic`]. The topic is then pinned to its current shard.
    pub fn pin_to(&self, topic: &str, shard: u32) -> Result<(), Error> {
        if !self.engine.wait_policy().may_block() {
            return Err(Action::Balance.would_block());
        }
        self.pin(topic)?;
        // A round trip ensures that the pin is applied and any earlier plan has finished.
        self.history()?;
        self.engine.move_topic(topic, shard, "pinned").map(drop)
    }

    /// Allows the balancer to move a pinned topic again.
    ///
    /// # Errors
    /// Fails if the balancer's thread cannot be started.
    pub fn unpin(&self, topic: &str) -> Result<(), Error> {
        self.balancer()?.pin(topic, false);
        Ok(())
    }

    fn request<A: Send + 'static>(
        &self,
        send: impl FnOnce(&Balancer) -> ReplyFrom<A>,
    ) -> Pending<Result<A, Error>> {
        let receiver = match self.balancer() {
            Ok(balancer) => send(&balancer),
            Err(error) => return Pending::ready(Err(error)),
        };
        let wait = self.engine.wait_policy();
        Pending::new(wait, move |waker| {
            let found = poll_reply(&receiver, waker)?;
            Some(found.map_err(|_| {
                Action::Balance.failed(wait.forked_or(Failure::Forked, Failure::EngineClosed))
            }))
        })
    }

    fn balancer(&self) -> Result<Balancer, Error> {
        if self.engine.wait_policy().is_forked() {
            return Err(Action::Balance.failed(Failure::Forked));
        }
        let started = self.engine.runtime.balancer();
        started.map_err(|error| {
            let text = format!(
                "starting the balancer failed: {error}; raise the limit on threads, and try again"
            );
            Error::new(ErrorKind::Io, text)
        })
    }
}
