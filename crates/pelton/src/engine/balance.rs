//! Balancing: which topics should live on another shard, and why; and having them live there.

use pelton_shard::balance::Policy;
use pelton_shard::{Balancer, Outlook, Rounds, TopicMoved};

use super::Engine;
use crate::MoveError;
use crate::error::BalanceError;
use crate::pending::{Pending, poll_reply};
use crate::port::ReplyFrom;

/// The balancer of an engine: [`Engine::balance`].
///
/// It judges by what each shard and topic did in the last second. Strategy and parameters are a
/// [`Policy`] that can change at any time; the default is `pair-fill`.
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let engine = pelton::Engine::in_memory().shards(2).open()?;
/// engine.balance().pin("orders")?;
/// let outlook = engine.balance().plan()?;
/// for planned in &outlook.moves {
///     println!("{} to shard {}: {}", planned.topic, planned.to, planned.reason);
/// }
/// assert_eq!(outlook.moves, [], "nothing is published here");
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Balance<'e> {
    engine: &'e Engine,
}

impl<'e> Balance<'e> {
    pub(super) fn new(engine: &'e Engine) -> Balance<'e> {
        Balance { engine }
    }

    /// What would move if loads stay as they are, in which order and why, and which topic is too hot for
    /// that to help. Nothing moves. Blocks for a second, in which it looks at the shards, or not at all
    /// if they are watched already.
    ///
    /// # Errors
    /// [`BalanceError`].
    pub fn plan(&self) -> Result<Outlook, BalanceError> {
        let pending = self.begin_plan();
        pending.wait_or(BalanceError::WouldBlock)
    }

    /// As [`Balance::plan`], to be waited for, awaited or driven.
    pub fn begin_plan(&self) -> Pending<Result<Outlook, BalanceError>> {
        self.request(Balancer::look)
    }

    /// Looks at the load of every shard once a second from now on, and moves topics that should live
    /// elsewhere: as [`Engine::move_topic`] does, one after the other. A topic too hot for any move to
    /// help is named by [`Engine::explain`] and counted in the metrics of its shard.
    ///
    /// # Errors
    /// [`BalanceError`].
    pub fn act(&self) -> Result<(), BalanceError> {
        self.balancer()?.run(Rounds::Act);
        Ok(())
    }

    /// As [`Balance::act`], but nothing moves.
    ///
    /// # Errors
    /// [`BalanceError`].
    pub fn watch(&self) -> Result<(), BalanceError> {
        self.balancer()?.run(Rounds::Watch);
        Ok(())
    }

    /// Neither looks nor moves any more, until somebody asks for it. A plan that is being carried out is
    /// finished.
    ///
    /// # Errors
    /// [`BalanceError`].
    pub fn pause(&self) -> Result<(), BalanceError> {
        self.balancer()?.run(Rounds::Off);
        Ok(())
    }

    /// The last 1,000 moves that the balancer asked for, and what became of each, oldest first.
    ///
    /// # Errors
    /// [`BalanceError`].
    pub fn history(&self) -> Result<Vec<TopicMoved>, BalanceError> {
        let pending = self.begin_history();
        pending.wait_or(BalanceError::WouldBlock)
    }

    /// As [`Balance::history`], to be waited for, awaited or driven.
    pub fn begin_history(&self) -> Pending<Result<Vec<TopicMoved>, BalanceError>> {
        self.request(Balancer::history)
    }

    /// Changes strategy and parameters from the next second on. What was counted until then is forgotten.
    ///
    /// # Errors
    /// [`BalanceError`].
    pub fn set_policy(&self, policy: Policy) -> Result<(), BalanceError> {
        self.balancer()?.set_policy(policy);
        Ok(())
    }

    /// Keeps a topic where it is; its load counts, and is never planned to move.
    ///
    /// # Errors
    /// [`BalanceError`].
    pub fn pin(&self, topic: &str) -> Result<(), BalanceError> {
        self.balancer()?.pin(topic, true);
        Ok(())
    }

    /// Takes a topic to a shard, unless it lives there, and keeps it there. Blocks until it has arrived.
    ///
    /// # Errors
    /// [`BalanceError`]; after [`BalanceError::NotMoved`] the topic is pinned where it is.
    pub fn pin_to(&self, topic: &str, shard: u32) -> Result<(), BalanceError> {
        self.pin(topic)?;
        // Any answer comes behind the pin, and behind a plan that was made without it.
        self.history()?;
        match self.engine.move_topic(topic, shard, "pinned") {
            Ok(_) | Err(MoveError::AlreadyThere { .. }) => Ok(()),
            Err(error) => Err(BalanceError::NotMoved(error)),
        }
    }

    /// Lets a topic go again.
    ///
    /// # Errors
    /// [`BalanceError`].
    pub fn unpin(&self, topic: &str) -> Result<(), BalanceError> {
        self.balancer()?.pin(topic, false);
        Ok(())
    }

    fn request<A: Send + 'static>(
        &self,
        send: impl FnOnce(&Balancer) -> ReplyFrom<A>,
    ) -> Pending<Result<A, BalanceError>> {
        let answer = match self.balancer() {
            Ok(balancer) => send(&balancer),
            Err(error) => return Pending::ready(Err(error)),
        };
        Pending::new(self.engine.wait_policy(), move |waker| {
            let found = poll_reply(&answer, waker)?;
            Some(found.map_err(|_| BalanceError::EngineClosed))
        })
    }

    fn balancer(&self) -> Result<Balancer, BalanceError> {
        let started = self.engine.runtime.balancer();
        started.map_err(|error| BalanceError::NotStarted {
            error: error.to_string(),
        })
    }
}
