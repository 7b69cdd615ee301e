//! Finds the entry that crashes the process, so that it can become a dead letter.
//!
//! An embedded consumer crashes together with its engine. Ordinary deliveries are not recorded, so the
//! log cannot tell which entry was running. A subscription with a limit on attempts therefore starts on
//! *probation* after a crash, and narrows the cause down in two steps:
//!
//! 1. The backlog is delivered in small groups, only to consumers that are waiting. Each group is
//!    recorded as running first. After another crash, the unacked entries of those groups are *suspects*.
//! 2. A suspect is recorded and delivered *alone*, which means that no other suspect of the engine runs. Only
//!    a crash during that counts as a failed attempt.
//!
//! The other suspects wait like retries in backoff, so they hold up only the entries that must follow them.
//! A suspect may also hang, or the program may want more entries before it acks. So they wait only for a
//! limited time, which grows with each crash until it covers a slow job.
//!
//! [`Search`] makes the decisions. This module gives it the facts, and stores its records.

mod search;

use pelton_storage::{Running, Ticket};

use self::search::{SHARE_MAX, Search, Step, Suspect};
use super::replay::Replay;
use crate::api::{Reason, SubscriptionKind, SuspectJob, Why};
use crate::consumer::Consumer;
use crate::context::Ctx;
use crate::dead_letter::DeadReason;
use crate::keys::narrow_hash;
use crate::selector::Selector;
use crate::subscription::cursor::Cursor;
use crate::subscription::cursor::window::State;
use crate::subscription::{SubInfo, Subscription};

#[derive(Debug)]
pub(crate) struct Probation {
    search: Search,
    since_ns: u64,
    written: Written,
    /// Whether the consumers are remote or have no limit on attempts. The search then waits for others.
    is_suspended: bool,
    /// See [`Selector::first_unblocked`], as it was when the last consumer closed.
    first_at_close: u64,
}

/// The status of the subscription's log writes since the engine started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Written {
    /// If an entry crashed the process now, the log could still end with the previous clean shutdown,
    /// and the next run would not know of the crash.
    Nothing,
    /// The next delivery waits for this commit.
    Pending(Ticket),
    Stored,
}

/// The answer to a pass that wants to deliver an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clearance {
    /// Probation does not concern the entry.
    Free,
    /// A run of up to this many entries may go, after which its consumer has to ask for more.
    Recorded(u32),
    /// A commit, an ack or a timer schedules the next pass.
    Wait,
    /// The entry is a suspect, and has to wait for another one.
    Excluded,
    /// The entry has crashed the process too often.
    Dead(DeadReason),
}

impl Probation {
    /// Starts the probation after a restart, for the entries before `end`. With `suspects_end`, an
    /// earlier crash is still unexplained.
    pub(super) fn new(end: u64, suspects_end: Option<u64>, now_ns: u64) -> Probation {
        Probation {
            search: suspects_end
                .map_or_else(Search::without_crash, |it| Search::after_crash(end, it)),
            since_ns: now_ns,
            written: Written::Nothing,
            is_suspended: false,
            first_at_close: 0,
        }
    }

    pub(crate) fn next_deadline_ns(&self) -> Option<u64> {
        self.search.next_deadline_ns()
    }

    pub(crate) fn has_trial(&self) -> bool {
        self.search.suspect().is_some()
    }

    pub(crate) fn set_suspended(&mut self, is_suspended: bool) {
        self.is_suspended = is_suspended;
    }

    /// Forgets the ticket of another shard's log. The move has stored everything.
    pub(crate) fn on_moved(&mut self) {
        self.on_stored();
    }

    /// A trial that has ended keeps all other suspects waiting until its last record is stored.
    fn on_stored(&mut self) {
        self.written = Written::Stored;
        self.search.on_stored();
    }

    pub(crate) fn on_seek(&mut self) {
        self.search.on_seek();
        self.first_at_close = 0;
    }

    pub(crate) fn on_closed(&mut self, first_unblocked: u64) {
        self.first_at_close = first_unblocked;
    }

    /// Returns whether an entry that waits for its delivery may be the cause of a crash, given the
    /// `first` of those. An entry that is held or delayed keeps the probation, but holds up no other.
    pub(crate) fn is_searching(&self, first: u64) -> bool {
        !self.is_suspended
            && (self.search.continues_from(first) || self.search.has_waiting_suspects())
    }

    /// Returns whether a consumer has to ask for more after a run of `entries`, because it has got its
    /// share or all of the `recorded` ones. Other limits can split a share into several runs.
    pub(crate) fn count_share(&self, consumer: &mut Consumer, entries: u32, recorded: u32) -> bool {
        let given = consumer.count_recorded(entries);
        entries == recorded || self.search.share() <= u64::from(given)
    }

    /// `first` is as for [`Probation::is_searching`].
    pub(crate) fn reason(&self, first: u64, info: &SubInfo, cx: &Ctx) -> Option<Reason> {
        let suspect = (self.search.suspect()).and_then(|it| cx.log.position(info.topic.slot, it));
        let waits = self.is_searching(first)
            || self.next_deadline_ns().is_some()
            || cx.scheduler.awaiting_commit.contains(&info.id);
        let holder = (cx.isolation.holder()).filter(|_| self.search.has_waiting_suspects());
        let waits_for = holder.map(|it| Box::new(SuspectJob::clone(&it)));
        waits.then(|| (cx.now).reason(self.since_ns, Why::CrashRecovery { suspect, waits_for }))
    }

    /// Returns whether the last record would survive a crash. If not, its commit schedules a pass.
    ///
    /// Nothing waits for a log that cannot take records: on a full disk, deliveries are what frees it.
    fn poll_commit(&mut self, sub: &SubInfo, cx: &mut Ctx) -> bool {
        let Written::Pending(ticket) = self.written else {
            return true;
        };
        if ticket > cx.log.done_through(sub.topic.durability) && cx.log.can_record_attempts() {
            cx.scheduler.awaiting_commit.insert(sub.id);
            return false;
        }
        self.on_stored();
        true
    }
}

impl Selector {
    /// Like [`Replay::first_waiting`], without the jobs of a keyed pool whose key waits for a retry or
    /// for its rate. It takes time for each key.
    pub(in crate::subscription) fn first_unblocked(&self, replay: &Replay, cursor: &Cursor) -> u64 {
        let Some(pool) = self.keyed_pool() else {
            return replay.first_waiting(cursor.first_unread());
        };
        let unscanned = cursor.first_unread_from(pool.scan.next);
        pool.queues
            .first_unblocked()
            .map_or(unscanned, |it| it.min(unscanned))
    }
}

impl Subscription {
    /// Returns whether deliveries need a [`Clearance`].
    pub(in crate::subscription) fn is_on_probation(&self) -> bool {
        self.probation.as_ref().is_some_and(|it| {
            (!it.is_suspended && it.written != Written::Stored)
                || it.is_searching(self.replay.first_waiting(self.cursor.first_unread()))
        })
    }

    /// Makes the search go on after a clean shutdown, which would otherwise hide the crash before it.
    ///
    /// The mark is a record that an entry is running, which no clean shutdown leaves otherwise. An entry
    /// that waits for its delivery time, a retry or its key is no reason for one: it could keep the search
    /// alive, with a new end after each restart, for months.
    pub(in crate::subscription) fn store_search(&mut self, cx: &mut Ctx) {
        let first = self.replay.first_waiting(self.cursor.first_unread());
        let goes_on = |it: &Probation| {
            it.search.continues_from(
                match self.ports().is_empty() && self.selector.keyed_pool().is_some() {
                    true => it.first_at_close.max(first),
                    false => self.selector.first_unblocked(&self.replay, &self.cursor),
                },
            )
        };
        if self.members.counts_attempts(&self.policy)
            && self.probation.as_deref().is_some_and(goes_on)
            && self.per_entry.history.attempts(first).running == Running::Unrecorded
        {
            self.per_entry.history.set_running(first, Running::InGroup);
            self.store_attempts(first, cx);
        }
    }

    /// Ends a trial that is over, and the probation if no entry needs it any more. It precedes a pass.
    #[cold]
    pub(in crate::subscription) fn update_probation(&mut self, cx: &mut Ctx) {
        let Some(mut probation) = self.probation.take() else {
            return;
        };
        let suspect = match probation.search.suspect().map(|it| self.cursor.state(it)) {
            Some(State::Held(_)) => Suspect::Held,
            Some(State::Unread | State::Replay) if !self.ports().is_empty() => Suspect::Deliverable,
            _ => Suspect::Gone,
        };
        if let Some(record) = probation.search.update(suspect, cx.now.mono_ns) {
            self.store_running(&mut probation, &[record.ordinal], record.running, cx);
        }
        probation.poll_commit(&self.info, cx);
        let count = match probation.is_suspended {
            true if probation.search.has_waiting_suspects() => usize::MAX,
            _ => probation.search.suspects_to_release(&cx.isolation),
        };
        for suspect in Vec::from_iter(self.per_entry.history.waiting_suspects().take(count)) {
            let chunks = self.per_entry.chunks.entries_with(suspect);
            for &ordinal in chunks.as_deref().unwrap_or(&[suspect]) {
                if self.cursor.state(ordinal) == State::RedeliveryDelay {
                    self.per_entry.history.disarm(ordinal);
                    self.queue_replay(&cx.log, ordinal);
                }
            }
        }
        if probation.search.has_waiting_suspects() {
            let has_any = self.per_entry.history.waiting_suspects().next().is_some();
            (probation.search).set_suspects_waiting(has_any, cx.now.mono_ns);
        }
        // Consumers that need no clearance have nothing written for them, but their acks do as well.
        let done = cx.log.done_through(self.info.topic.durability);
        if probation.written == Written::Nothing
            && self.cursor.ticket().is_some_and(|it| it <= done)
        {
            probation.written = Written::Stored;
        }
        if probation.written != Written::Stored || probation.search.continues_from(self.floor()) {
            self.probation = Some(probation);
        }
        self.arm_timer(cx);
    }

    /// Commits the state of these entries together with all acks so far. For an entry that has been
    /// acked, that ack takes the place of the record.
    fn store_running(
        &mut self,
        probation: &mut Probation,
        ordinals: &[u64],
        running: Running,
        cx: &mut Ctx,
    ) {
        self.cursor
            .write_journal(self.info.topic.slot, self.info.key, &mut cx.log);
        self.cursor.clear_journal();
        for &ordinal in ordinals {
            if self.cursor.state(ordinal) != State::Acked {
                self.per_entry.history.set_running(ordinal, running);
                self.store_attempts(ordinal, cx);
            }
        }
        probation.written = Written::Pending(self.cursor.ticket().unwrap_or_default());
        cx.log.commit_soon();
    }

    /// Decides whether the entry that a pass has chosen can be delivered now.
    #[cold]
    pub(in crate::subscription) fn clear_for_delivery(
        &mut self,
        ordinal: u64,
        cx: &mut Ctx,
    ) -> Clearance {
        let is_needed = self.is_on_probation();
        let Some(mut probation) = self.probation.take_if(|_| is_needed) else {
            return Clearance::Free;
        };
        let clearance = loop {
            if !probation.poll_commit(&self.info, cx) {
                break Clearance::Wait;
            }
            let entry = (ordinal, self.per_entry.history.attempts(ordinal));
            let consumers = self.members.attached(cx);
            let limits = consumers.filter_map(|it| it.attempt_limits(&self.policy));
            let limits = limits.max_by_key(|it| it.max_deliveries);
            let job = || SuspectJob {
                topic: self.info.topic.name.to_string(),
                subscription: self.info.name.to_string(),
                position: cx.log.position(self.slot(), ordinal),
            };
            match (probation.search).step(entry, limits, (&cx.isolation, job), cx.now.mono_ns) {
                Step::Free if probation.written == Written::Nothing => {
                    // A run that writes nothing leaves the end of the previous run in place, so its
                    // crash would pass for a clean shutdown.
                    let can_record = cx.log.can_record_attempts();
                    let ticket = can_record.then(|| cx.log.sync_soon(self.slot()));
                    probation.written = Written::Pending(ticket.unwrap_or_default());
                    cx.log.commit_soon();
                }
                // A suspect must start when it is delivered, and so must not follow prefetched entries.
                Step::Free if probation.has_trial() || probation.search.has_waiting_suspects() => {
                    break Clearance::Recorded(SHARE_MAX as u32);
                }
                Step::Free => break Clearance::Free,
                Step::Deliver(most) => {
                    let is_in_group =
                        |&at: &u64| self.per_entry.history.attempts(at).running == Running::InGroup;
                    let later = self.selector.followers(ordinal, most - 1);
                    let later = later.into_iter().take_while(is_in_group);
                    break Clearance::Recorded(1 + later.count() as u32);
                }
                Step::Excluded => {
                    // If the other chunks of the suspect on trial must follow this entry, each would wait for the
                    // other. That suspect has not started, so its trial is called off.
                    let hash = |it| cx.log.key_hash(self.slot(), it).map(narrow_hash);
                    let is_held_up = |&suspect: &u64| {
                        self.per_entry.chunks.is_incomplete(suspect)
                            && match self.members.kind() {
                                SubscriptionKind::Shared => false,
                                SubscriptionKind::KeyShared => hash(suspect) == hash(ordinal),
                                _ => true,
                            }
                    };
                    let held_up = probation.search.suspect().filter(is_held_up);
                    match held_up.and_then(|_| probation.search.update(Suspect::Gone, 0)) {
                        Some(it) => {
                            self.store_running(&mut probation, &[it.ordinal], it.running, cx)
                        }
                        None => break Clearance::Excluded,
                    }
                }
                Step::Dead(reason) => break Clearance::Dead(reason),
                Step::Store(record) => {
                    self.store_running(&mut probation, &[record.ordinal], record.running, cx)
                }
                Step::StoreGroup => self.store_group(&mut probation, ordinal, cx),
            }
        };
        self.probation = Some(probation);
        self.arm_timer(cx);
        clearance
    }

    /// Records the entry `first` as running, with those that are likely to be delivered next.
    fn store_group(&mut self, probation: &mut Probation, first: u64, cx: &mut Ctx) {
        let consumers = self.members.attached(cx);
        let busy_ns = consumers.map(|it| it.account().notices().take_busy_ns());
        let workers = self.ports().len() as u64 + self.pools.extra_waiters();
        let pace = (workers, busy_ns.max().unwrap_or(0));
        let followers = |count| self.selector.followers(first, count);
        let group = probation.search.next_group(first, pace, followers, |at| {
            let attempts = self.per_entry.history.attempts(at);
            matches!(self.cursor.state(at), State::Unread | State::Replay)
                && attempts.running == Running::Unrecorded
                && !self.per_entry.history.is_withheld(at)
                && !self.timings().is_early(at, cx)
        });
        self.store_running(probation, &group, Running::InGroup, cx);
    }
}

#[cfg(test)]
mod tests {
    use pelton_storage::Attempts;

    use super::*;
    use crate::isolation::Isolation;

    #[test]
    fn a_move_releases_the_other_subscriptions_from_a_trial_that_has_ended() {
        let (mut search, isolation) = (Search::after_crash(9, 4), Isolation::default());
        let suspect = Attempts {
            crashes: 1,
            ..Attempts::default()
        };
        for _ in 0..2 {
            search.step((3, suspect), None, (&isolation, SuspectJob::default), 0);
        }
        assert!(search.update(Suspect::Gone, 1).is_some() && isolation.is_taken());
        let mut probation = Probation {
            search,
            since_ns: 0,
            written: Written::Pending(Ticket::default()),
            is_suspended: false,
            first_at_close: 0,
        };
        probation.on_moved();
        assert!(!isolation.is_taken() && !probation.has_trial());
    }
}
