//! The log's side of the spools: has them created, and tells their writers what its commits have made safe.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use pelton_rings::Watermark;

use super::{SpoolOrder, SpoolSource, Spooler, Spools};
use crate::entry::{Durability, Ticket, TopicKey};
use crate::format::spool::{FrameSource, mark_of};

/// The pause after a spool could not be created.
const RETRY_NS: u64 = 1_000_000_000;

#[derive(Debug)]
pub(crate) struct Folds {
    source: Box<dyn SpoolSource>,
    mark: u64,
    written: OfDurability,
    synced: OfDurability,
    /// The commit of the last `Synced` entry that a tail has left to the log, until that is synced.
    awaited: Option<Ticket>,
    /// The spoolers that may write once a ticket is synced.
    unallowed: VecDeque<(Ticket, Arc<Spooler>)>,
}

#[derive(Debug)]
struct OfDurability {
    spools: Arc<Spools>,
    /// The commit of the last reconciled entry that may be in one of the spools.
    last: Ticket,
    /// The round that has begun, until the tails are reconciled for it.
    begun: Option<u64>,
    /// The rounds that end with a commit, oldest first.
    rounds: VecDeque<(Ticket, u64)>,
    /// The index of the last spool that was ordered, and when it may be ordered again.
    ordered: Option<(usize, u64)>,
}

impl OfDurability {
    fn new(durability: Durability) -> OfDurability {
        OfDurability {
            spools: Arc::new(Spools::new(durability)),
            last: Ticket(0),
            begun: None,
            rounds: VecDeque::new(),
            ordered: None,
        }
    }

    /// Returns an order for a spool, if a thread has missed one and there can be another.
    fn next_order(&mut self, now_ns: u64) -> Option<SpoolOrder> {
        let spools = &self.spools;
        if !spools.is_short.load(Ordering::Relaxed) || spools.is_ordered.load(Ordering::Acquire) {
            return None;
        }
        let index = spools.made.load(Ordering::Relaxed);
        let is_paused = (self.ordered).is_some_and(|it| it.0 == index && now_ns < it.1);
        (index < spools.shelves.len() && !is_paused).then(|| {
            self.ordered = Some((index, now_ns.saturating_add(RETRY_NS)));
            spools.is_ordered.store(true, Ordering::Relaxed);
            SpoolOrder(Arc::clone(spools))
        })
    }
}

impl Drop for OfDurability {
    fn drop(&mut self) {
        self.spools.close();
    }
}

impl Folds {
    pub(crate) fn new(source: Box<dyn SpoolSource>, log_id: u128) -> Folds {
        Folds {
            source,
            mark: mark_of(log_id),
            written: OfDurability::new(Durability::Written),
            synced: OfDurability::new(Durability::Synced),
            awaited: None,
            unallowed: VecDeque::new(),
        }
    }

    fn of(&mut self, durability: Durability) -> &mut OfDurability {
        match durability {
            Durability::Synced => &mut self.synced,
            _ => &mut self.written,
        }
    }

    /// Returns a spooler for a topic, which may not write yet.
    pub(crate) fn spooler(
        &mut self,
        (topic, durability): (TopicKey, Durability),
        watermark: &Arc<Watermark>,
    ) -> Arc<Spooler> {
        let source = FrameSource {
            mark: self.mark,
            topic,
            is_synced: durability == Durability::Synced,
        };
        let spools = Arc::clone(&self.of(durability).spools);
        Arc::new(Spooler::new(Arc::clone(watermark), spools, source))
    }

    /// Lets a spooler write once `ticket` is synced.
    pub(crate) fn allow_after(&mut self, ticket: Ticket, spooler: &Arc<Spooler>) {
        let spools = &self.of(spooler.durability()).spools;
        if spools.made.load(Ordering::Relaxed) == 0 {
            spools.is_short.store(true, Ordering::Relaxed);
        }
        self.unallowed.push_back((ticket, Arc::clone(spooler)));
    }

    /// Notes that the entries of a topic whose senders may write are in the commits up to `ticket`, and orders a
    /// spool if those have missed one.
    pub(crate) fn on_reconciled(&mut self, durability: Durability, ticket: Ticket, now_ns: u64) {
        let of = self.of(durability);
        of.last = of.last.max(ticket);
        if let Some(order) = of.next_order(now_ns) {
            self.source.create(order);
        }
    }

    /// Notes that senders wait for the sync of `ticket`.
    pub(crate) fn on_awaited(&mut self, ticket: Ticket) {
        if self.awaited.is_none() {
            (self.synced.spools.is_log_syncing).store(true, Ordering::Relaxed);
        }
        self.awaited = self.awaited.max(Some(ticket));
    }

    /// Begins the rounds that are requested, and returns whether there are any. All tails with a watermark have to be
    /// reconciled before [`Folds::end_rounds`].
    pub(crate) fn begin_rounds(&mut self) -> bool {
        let begin = |it: &mut OfDurability| {
            it.begun = it.spools.folds.begin();
            it.begun.is_some()
        };
        begin(&mut self.written) | begin(&mut self.synced)
    }

    /// Makes the rounds that have begun wait for the commits of all reconciled entries.
    pub(crate) fn end_rounds(&mut self) {
        for of in [&mut self.written, &mut self.synced] {
            (of.rounds).extend(of.begun.take().map(|round| (of.last, round)));
        }
    }

    /// Ends what has waited for a commit. `done_through` returns the last ticket that has reached a durability.
    pub(crate) fn settle(&mut self, done_through: impl Fn(Durability) -> Ticket) {
        for of in [&mut self.written, &mut self.synced] {
            let done = done_through(of.spools.durability);
            while let Some((_, round)) = of.rounds.pop_front_if(|it| it.0 <= done) {
                of.spools.folds.finish(round);
            }
        }
        let synced = done_through(Durability::Synced);
        while let Some((_, spooler)) = self.unallowed.pop_front_if(|it| it.0 <= synced) {
            spooler.allow();
        }
        if self.awaited.take_if(|it| *it <= synced).is_some() {
            (self.synced.spools.is_log_syncing).store(false, Ordering::Relaxed);
        }
    }
}
