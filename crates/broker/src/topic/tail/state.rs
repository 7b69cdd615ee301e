//! The states of a [shared tail](super::shared_tail), and when it changes between them.
//!
//! ```text
//!               enough plain publishes             a sweep finds it idle
//!    +--------+ ---------------------> +---------+ --------------------> +---------+
//!    | closed |                        |  awake  |                       | dormant |
//!    +--------+ <--------------------- +---------+ <-------------------- +---------+
//!         ^             close                           new entries           |
//!         +-------------------------------------------------------------------+
//!                                         close
//! ```
//!
//! - **Closed.** Entries come through the producers' rings. The tail counts the consecutive publishes
//!   that it could have taken, and is due to open after `backoff` of them. It then still needs credit
//!   and memory, and a mapped tail waits until those entries are written. A tail does not wait for
//!   publishes if it has closed with its last producer, or has a reserve and was closed by a request.
//! - **Awake.** A *sweep* reconciles the tail every 100 ms, so the lessees' acks need not notify the
//!   shard, and appends only if a pass may have to deliver them. The tail stays awake as long as it
//!   needs refills of blocks that have grown, or a lessee has entries waiting.
//! - **Dormant.** The sweeps have stopped, so an idle topic costs no CPU time. Instead, the next append
//!   or ack notifies the shard. If the blocks have grown, a timer brings the tail back for one sweep
//!   after a second without a refill, which reopens it with the smallest blocks.
//!
//! Opening and closing cost more than a few appends save. So `backoff` doubles after each short-lived
//! opening, up to 256, and returns to 1 after one that was worthwhile.

use pelton_storage::{Log, Reconciled, TopicSlot};

use crate::api::SendFallback;
use crate::ids::SubId;
use crate::scheduler::{BACKOFF_MAX, next_backoff};

#[derive(Debug)]
pub(in crate::topic) struct TailState {
    phase: Phase,
    /// The number of plain publishes that opens the tail.
    backoff: u16,
}

#[derive(Debug)]
enum Phase {
    Closed(Closed),
    Awake(Opened),
    Dormant(Opened),
}

#[derive(Debug)]
struct Closed {
    /// The consecutive publishes that the tail could have taken, and what they would have needed.
    plain: u16,
    needs: Needs,
    /// Why it is closed, unless the topic's present state has a reason.
    cause: SendFallback,
    /// Whether it has closed only because its last producer did, and so opens with the next.
    is_vacated: bool,
}

/// What the entries of an opening are expected to need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::topic) struct Needs {
    /// The size of the largest body.
    pub(in crate::topic) body_bytes: usize,
    pub(super) has_deadlines: bool,
}

impl Needs {
    /// Returns the needs with which a topic's open tail would start again.
    pub(super) fn least(slot: TopicSlot, log: &Log) -> Needs {
        Needs {
            body_bytes: 0,
            has_deadlines: (log.tail_view(slot)).is_some_and(|it| it.credit.takes_deadlines),
        }
    }
}

/// What lasts for one opening.
#[derive(Debug, Default)]
pub(in crate::topic) struct Opened {
    /// Its time and its first ordinal. They tell at its close whether it has paid off.
    opened_ns: u64,
    first: u64,
    /// The subscriptions whose consumers have read leases.
    pub(super) leased: Vec<SubId>,
    /// Unreconciled entries from producer rings, which the metrics already include.
    pub(in crate::topic) own: Reconciled,
    /// Why the last entry had to come through the shard: to have its id or its sequence ids compared.
    pub(super) detour: Option<SendFallback>,
    /// With a watermark: whether the last reconciliation found only entries from producer rings.
    pub(super) is_in_row: bool,
    /// With a watermark: the time of its opening, or of the last reconciliation that found entries.
    pub(super) appended_ns: u64,
    /// Whether the next periodic fold reconciles the tail.
    pub(super) expects_fold: bool,
}

/// How soon to try again after a tail could not open.
#[derive(Clone, Copy, Debug)]
pub(in crate::topic) enum Retry {
    AfterNextPublish,
    AfterLongestBackoff,
}

impl Closed {
    fn because(cause: SendFallback) -> Phase {
        Phase::Closed(Closed {
            plain: 0,
            needs: Needs::default(),
            cause,
            is_vacated: false,
        })
    }
}

impl TailState {
    pub(in crate::topic) fn new() -> TailState {
        TailState {
            phase: Closed::because(SendFallback::Pending),
            backoff: 1,
        }
    }

    #[inline(always)]
    pub(in crate::topic) fn opened(&self) -> Option<&Opened> {
        match &self.phase {
            Phase::Closed(_) => None,
            Phase::Awake(opened) | Phase::Dormant(opened) => Some(opened),
        }
    }

    #[inline(always)]
    pub(super) fn opened_mut(&mut self) -> Option<&mut Opened> {
        match &mut self.phase {
            Phase::Closed(_) => None,
            Phase::Awake(opened) | Phase::Dormant(opened) => Some(opened),
        }
    }

    pub(super) fn is_dormant(&self) -> bool {
        matches!(self.phase, Phase::Dormant(_))
    }

    /// Returns why sends go through the shard, as far as the tail knows.
    pub(super) fn fallback(&self) -> Option<SendFallback> {
        match &self.phase {
            Phase::Closed(closed) => Some(closed.cause),
            Phase::Awake(it) | Phase::Dormant(it) => it.detour,
        }
    }

    /// Counts a publish that a closed tail could have taken.
    pub(super) fn on_plain(&mut self, needs: Needs) {
        if let Phase::Closed(closed) = &mut self.phase {
            closed.plain = closed.plain.saturating_add(1);
            closed.needs.body_bytes = closed.needs.body_bytes.max(needs.body_bytes);
            closed.needs.has_deadlines |= needs.has_deadlines;
        }
    }

    /// Starts the count of a closed tail again, after an entry that it could not have taken.
    pub(super) fn on_other_entry(&mut self) {
        if let Phase::Closed(_) = self.phase {
            self.phase = Closed::because(SendFallback::Entry);
        }
    }

    /// Returns what to open the tail for, if it is due. The count then starts again.
    pub(super) fn take_due(&mut self) -> Option<Needs> {
        match &mut self.phase {
            Phase::Closed(closed) if closed.plain >= self.backoff => {
                closed.plain = 0;
                Some(std::mem::take(&mut closed.needs))
            }
            _ => None,
        }
    }

    /// Records that the tail, which was open for these `needs`, has closed with its last producer.
    pub(super) fn set_vacated(&mut self, needs: Needs) {
        if let Phase::Closed(closed) = &mut self.phase {
            (closed.is_vacated, closed.needs) = (true, needs);
        }
    }

    /// Returns what to open the tail for, if it should open without waiting for a publish.
    pub(super) fn take_resumable(&mut self, has_reserve: bool) -> Option<Needs> {
        let Phase::Closed(closed) = &mut self.phase else {
            return None;
        };
        let is_due = std::mem::take(&mut closed.is_vacated) || has_reserve;
        (is_due && closed.cause == SendFallback::Pending).then_some(closed.needs)
    }

    /// Records that there were no blocks for an opening. A `cause` replaces the earlier one.
    pub(super) fn on_not_opened(
        &mut self,
        needs: Needs,
        retry: Retry,
        cause: Option<SendFallback>,
    ) {
        if let Phase::Closed(closed) = &mut self.phase {
            match retry {
                Retry::AfterNextPublish => closed.plain = self.backoff - 1,
                Retry::AfterLongestBackoff => self.backoff = BACKOFF_MAX,
            }
            (closed.needs, closed.cause) = (needs, cause.unwrap_or(closed.cause));
        }
    }

    /// Opens it, awake, for the entries from the ordinal `first` on.
    pub(in crate::topic) fn open(&mut self, first: u64, now_ns: u64) {
        self.phase = Phase::Awake(Opened {
            opened_ns: now_ns,
            appended_ns: now_ns,
            first,
            ..Opened::default()
        });
    }

    /// Makes an open tail dormant or awake.
    #[inline]
    pub(super) fn set_dormant(&mut self, is_dormant: bool) {
        match (&mut self.phase, is_dormant) {
            (Phase::Awake(it), true) => self.phase = Phase::Dormant(std::mem::take(it)),
            (Phase::Dormant(it), false) => self.phase = Phase::Awake(std::mem::take(it)),
            _ => {}
        }
    }

    /// Closes an open tail whose topic now ends at `end`.
    pub(in crate::topic) fn close(&mut self, end: u64, now_ns: u64, cause: SendFallback) {
        if let Some(opened) = self.opened() {
            let lasted_ns = now_ns.saturating_sub(opened.opened_ns);
            self.backoff = next_backoff(self.backoff, end - opened.first, lasted_ns);
            self.phase = Closed::because(cause);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of plain publishes after which the tail is due.
    fn publishes_until_due(tail: &mut TailState) -> usize {
        let is_due = |_: &usize| {
            tail.on_plain(Needs::default());
            tail.take_due().is_some()
        };
        (1..1_000).find(is_due).unwrap()
    }

    #[test]
    fn the_backoff_doubles_until_an_opening_is_worthwhile() {
        let mut tail = TailState::new();
        for expected in [1, 2, 4, 8, 16, 32, 64, 128, 256, 256] {
            assert_eq!(publishes_until_due(&mut tail), expected);
            tail.open(10, 0);
            tail.close(20, 1_000, SendFallback::Pending);
        }
        tail.open(20, 0);
        tail.close(1_000, 1_000, SendFallback::Pending);
        assert_eq!(publishes_until_due(&mut tail), 1);
    }

    #[test]
    fn an_opening_allows_for_the_publishes_since_the_last_other_entry() {
        let needs = |body_bytes, has_deadlines| Needs {
            body_bytes,
            has_deadlines,
        };
        let mut tail = TailState::new();
        tail.on_plain(needs(900, false));
        tail.on_other_entry();
        assert_eq!(tail.take_due(), None);
        assert_eq!(tail.fallback(), Some(SendFallback::Entry));
        tail.on_plain(needs(70, false));
        tail.on_plain(needs(30, true));
        assert_eq!(tail.take_due(), Some(needs(70, true)));
    }

    #[test]
    fn an_opening_without_blocks_is_tried_again() {
        let mut tail = TailState::new();
        for (retry, expected) in [
            (Retry::AfterLongestBackoff, 256),
            (Retry::AfterNextPublish, 1),
        ] {
            tail.on_not_opened(Needs::default(), retry, Some(SendFallback::Memory));
            assert_eq!(tail.fallback(), Some(SendFallback::Memory));
            assert_eq!(publishes_until_due(&mut tail), expected);
        }
    }

    #[test]
    fn only_an_open_tail_is_dormant_and_it_keeps_its_opening() {
        let mut tail = TailState::new();
        tail.set_dormant(true);
        assert!(!tail.is_dormant() && tail.opened().is_none());
        tail.open(0, 0);
        assert_eq!((tail.is_dormant(), tail.fallback()), (false, None));
        tail.opened_mut().unwrap().detour = Some(SendFallback::Sequence);
        tail.set_dormant(true);
        assert!(tail.is_dormant() && tail.take_due().is_none());
        assert_eq!(tail.fallback(), Some(SendFallback::Sequence));
        tail.close(0, 0, SendFallback::Limit);
        assert_eq!(
            (tail.is_dormant(), tail.fallback()),
            (false, Some(SendFallback::Limit))
        );
    }
}
