//! Delays a node's writes while a backup runs or JetStream is full.
//!
//! Notices are broadcast without JetStream, and can be lost. That can fail a backup, but not damage it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{self, Instant};

/// How often a backup repeats its notice.
pub(crate) const NOTICE_INTERVAL: Duration = Duration::from_millis(250);

/// A kind of write that can be delayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Hold {
    Appends,
    Trims,
    /// Of a logical shard's objects.
    Deletes,
}

impl Hold {
    /// Returns how long it outlasts a backup that has died.
    fn lifetime(self) -> Duration {
        Duration::from_secs(if self == Hold::Appends { 1 } else { 30 })
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Notice {
    /// JetStream has refused a write for lack of space.
    Full,
    /// Replaces the holds of one backup.
    Backup { id: String, holds: Vec<Hold> },
}

/// Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Holds(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    is_full: bool,
    /// The number of [`Notice::Full`].
    refusals: u64,
    /// When each hold of each backup ends.
    ends: BTreeMap<(String, Hold), Instant>,
}

impl Holds {
    /// Holds deletes until the notice of a backup that is already running must have arrived.
    pub(crate) fn on_subscribed(&self) {
        let end = Instant::now() + 8 * NOTICE_INTERVAL;
        let hold = ((String::new(), Hold::Deletes), end);
        self.0.send_modify(|it| it.ends.extend([hold]));
    }

    pub(crate) fn apply(&self, notice: Notice) {
        self.0.send_modify(|state| match notice {
            Notice::Full => (state.is_full, state.refusals) = (true, state.refusals + 1),
            Notice::Backup { id, holds } => {
                let now = Instant::now();
                state.ends.retain(|(it, _), end| *it != id && *end > now);
                let end = |hold: Hold| ((id.clone(), hold), now + hold.lifetime());
                state.ends.extend(holds.into_iter().map(end));
            }
        });
    }

    /// Waits until writes of this kind may proceed.
    pub(crate) async fn wait(&self, hold: Hold) {
        let mut changes = self.0.subscribe();
        loop {
            let (is_full, end) = {
                let state = changes.borrow_and_update();
                let ends = state.ends.iter().filter(|((_, it), _)| *it == hold);
                (state.is_full, ends.map(|(_, end)| *end).max())
            };
            match end.filter(|end| *end > Instant::now()) {
                Some(end) => drop(time::timeout_at(end, changes.changed()).await),
                None if is_full && hold == Hold::Appends => drop(changes.changed().await),
                None => return,
            }
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.0.borrow().is_full
    }

    /// Returns the number of writes of all nodes that JetStream has refused for lack of space.
    pub(crate) fn refusals(&self) -> u64 {
        self.0.borrow().refusals
    }

    pub(crate) async fn wait_until_full(&self) {
        let _ = self.0.subscribe().wait_for(|it| it.is_full).await;
    }

    /// Lets appends proceed, unless there have been more than `refusals`.
    pub(crate) fn on_space_freed(&self, refusals: u64) {
        self.0.send_modify(|it| it.is_full = it.refusals > refusals);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn holds_end_with_their_own_backup_or_by_themselves() {
        let (all, began) = (Holds::default(), Instant::now());
        let both = || vec![Hold::Appends, Hold::Deletes];
        for (id, holds) in [("a", both()), ("b", vec![Hold::Trims]), ("b", vec![])] {
            all.apply(Notice::Backup {
                id: id.into(),
                holds,
            });
        }
        for (hold, seconds) in [(Hold::Trims, 0), (Hold::Appends, 1), (Hold::Deletes, 30)] {
            all.wait(hold).await;
            assert_eq!(began.elapsed().as_secs(), seconds);
        }
    }

    #[test]
    fn appends_wait_until_space_was_freed_after_the_last_refusal() {
        let holds = Holds::default();
        let passes = |hold| holds.wait(hold).now_or_never().is_some();
        holds.apply(Notice::Full);
        holds.apply(Notice::Full);
        holds.on_space_freed(1);
        assert!(!passes(Hold::Appends) && passes(Hold::Trims));
        holds.on_space_freed(2);
        assert!(passes(Hold::Appends));
    }
}
