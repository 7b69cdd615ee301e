//! Visits all shards, and starts again if a topic moved meanwhile.
//!
//! Shards are asked at different times, so a topic that moves during a pass may be missed or seen
//! twice.

use pelton_broker::{Explanation, Reason, Why};
use pelton_ordered::OrderedSet;
use pelton_sys::Clock;

use super::routes::Router;

/// The passes of [`Retry::Briefly`].
const PASSES_MAX: u32 = 9;

/// How long a walk repeats a pass during which a topic moved.
#[derive(Debug)]
pub enum Retry {
    /// The first pass is the only one.
    Never,
    /// For a few passes.
    Briefly,
    /// Until this time on the clock, in nanoseconds.
    Until(Clock, u64),
}

/// The result of a walk.
#[derive(Debug)]
pub struct Walked<T> {
    /// What the last pass returned.
    pub result: T,
    /// Whether that pass saw each topic exactly once.
    pub is_complete: bool,
}

impl Router {
    /// Runs `pass`, which asks every shard, until it is complete or `retry` ends. A pass receives the
    /// result of the one before it, to extend or to drop.
    ///
    /// # Errors
    /// Fails if a pass fails.
    pub async fn walk<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        retry: Retry,
        pass: impl FnMut(Option<T>) -> F,
    ) -> Result<Walked<T>, E> {
        self.repeat(retry, pass, |_| 0).await
    }

    /// Like [`Router::walk`], for explanations, which also cover a topic between two shards while its
    /// new owner is stored. It retries only briefly, because such a topic is never listed if it has no
    /// subscription.
    ///
    /// # Errors
    /// Fails if a pass fails.
    pub async fn walk_explanations<E, F: Future<Output = Result<Vec<Explanation>, E>>>(
        &self,
        mut pass: impl FnMut() -> F,
    ) -> Result<Vec<Explanation>, E> {
        let walk = self.repeat(Retry::Briefly, |_| pass(), |all| count_storing(all));
        Ok(walk.await?.result)
    }

    /// `in_transit` counts the topics between two shards that a result covers.
    async fn repeat<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        retry: Retry,
        mut pass: impl FnMut(Option<T>) -> F,
        in_transit: fn(&T) -> u64,
    ) -> Result<Walked<T>, E> {
        let mut previous = None;
        let mut passes = 0;
        loop {
            let moves = self.moves();
            let result = pass(previous).await?;
            passes += 1;
            let is_complete = self.is_stable_since(moves, in_transit(&result));
            let is_last = match &retry {
                Retry::Never => true,
                Retry::Briefly => passes == PASSES_MAX,
                Retry::Until(clock, deadline_ns) => clock.now_ns() > *deadline_ns,
            };
            if is_complete || is_last {
                return Ok(Walked {
                    result,
                    is_complete,
                });
            }
            previous = Some(result);
        }
    }
}

fn count_storing(all: &[Explanation]) -> u64 {
    let is_storing = |it: &Reason| {
        matches!(
            it.why,
            Why::Moving {
                phase: "storing",
                ..
            }
        )
    };
    let storing = all.iter().filter(|one| one.reasons.iter().any(is_storing));
    OrderedSet::from_iter(storing.map(|one| &one.topic)).len() as u64
}
