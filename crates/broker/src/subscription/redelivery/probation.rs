//! Finds the entry that crashes the process, so that it can become a dead letter.
//!
//! An embedded consumer crashes together with its engine. Ordinary deliveries are not recorded, so the
//! log cannot tell which entry was running. A subscription with dead-letter limits therefore starts on
//! *probation* after a crash, and narrows the cause down in two steps:
//!
//! 1. The backlog is delivered in small groups, only to consumers that are waiting. Each group is
//!    recorded as running first. After another crash, the unacked entries of those groups are *suspects*.
//! 2. A suspect is recorded and delivered alone. Only a crash during that counts as a failed attempt.
//!
//! A suspect may also hang, or the program may want more entries before it acks. So the others wait only
//! for a limited time, which grows with each crash until it covers a slow job.

use pelton_storage::{Attempts, Running, Ticket};

use crate::api::{DeadLetter, Reason, Why};
use crate::context::Ctx;
use crate::dead_letter::DeadReason;
use crate::isolation::Isolated;
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;

/// The most entries that are delivered in groups. The cause of a crash follows only entries that were
/// prefetched or whose acks were lost, so a long backlog need not be slow to its end.
const GROUPED_MAX: u64 = 100_000;

/// A group has one entry for each consumer. That doubles, up to this many entries, while groups are
/// consumed within `QUICK_GROUP_NS`. So quick jobs share a commit, and few slow ones become suspects.
const GROUP_ENTRIES_MAX: u64 = 64;
const QUICK_GROUP_NS: u64 = 2_000_000;

/// How long a suspect runs alone, after one, two, three and more crashes.
const ALONE_SECONDS: [u64; 4] = [1, 15, 240, 3_600];

/// After this many suspects have outlasted that time, the others are delivered in groups.
const OVERRUNS_MAX: u8 = 3;

/// A single crash never makes a dead letter, since the process may have been killed from outside.
const LONE_CRASHES_MIN: u16 = 2;

/// How often a subscription checks whether the suspect of another has finished.
const RETRY_NS: u64 = 5_000_000;

#[derive(Debug)]
pub(crate) struct Probation {
    since_ns: u64,
    /// The end of the topic at the restart. No later entry has caused a crash.
    end: u64,
    /// How many more entries are delivered in groups. It is 0 after a clean shutdown.
    grouped_left: u64,
    /// The entries of a group for each consumer, and when the last group was stored.
    share: u64,
    stored_ns: Option<u64>,
    /// The suspects that may not have been tried yet.
    suspects: Vec<u64>,
    trial: Option<Trial>,
    overruns: u8,
    /// The commit that the next delivery waits for. `None` until this run has written something.
    ticket: Option<Ticket>,
    retry_ns: Option<u64>,
}

/// The attempt of one suspect.
#[derive(Debug)]
struct Trial {
    ordinal: u64,
    step: TrialStep,
    until_ns: u64,
    _isolated: Isolated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TrialStep {
    Recording,
    Running,
    /// Its end is being stored. A crash before that would still count against it.
    Clearing,
}

/// The answer to a pass that wants to deliver an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clearance {
    /// Probation does not concern the entry.
    Free,
    /// A run of up to this many entries is recorded. Its consumer must then ask for more.
    Recorded(u32),
    /// A commit, an ack or a timer schedules the next pass.
    Wait,
    /// The entry has crashed the process too often.
    Dead(DeadReason),
}

impl Probation {
    pub(crate) fn next_deadline_ns(&self) -> Option<u64> {
        match &self.trial {
            Some(trial) => (trial.step != TrialStep::Clearing).then_some(trial.until_ns),
            None => self.retry_ns,
        }
    }

    /// Returns whether there has been a crash. Otherwise it only makes sure that one would be noticed.
    pub(crate) fn follows_crash(&self) -> bool {
        self.grouped_left > 0 || !self.suspects.is_empty() || self.trial.is_some()
    }

    /// Forgets the ticket of another shard's log. The move has stored everything.
    pub(crate) fn on_moved(&mut self) {
        self.ticket = Some(Ticket(0));
    }

    fn is_suspect(&self, attempts: Attempts) -> bool {
        attempts.crashes > 0 && attempts.running != Running::InGroup && self.overruns < OVERRUNS_MAX
    }
}

/// Returns the limit that an entry has reached by crashing the process.
fn exceeded_limit(attempts: Attempts, policy: &DeadLetter) -> Option<DeadReason> {
    if attempts.lone_crashes < LONE_CRASHES_MIN {
        None
    } else if (1..=attempts.deliveries).contains(&policy.max_deliveries) {
        Some(DeadReason::MaxDeliveries)
    } else {
        (1..attempts.nacks)
            .contains(&policy.max_redeliver_count)
            .then_some(DeadReason::MaxRedeliveries)
    }
}

impl Subscription {
    pub(super) fn begin_probation(&mut self, suspects: Vec<u64>, cx: &Ctx) {
        let end = cx.log.end(self.slot());
        let has_limits = |it: &DeadLetter| it.max_deliveries > 0 || it.max_redeliver_count > 0;
        if self.policy.dead_letter.as_ref().is_some_and(has_limits) && self.floor() < end {
            self.probation = Some(Box::new(Probation {
                since_ns: cx.now.mono_ns,
                end,
                grouped_left: if cx.log.has_crashed() { GROUPED_MAX } else { 0 },
                share: 1,
                stored_ns: None,
                suspects,
                trial: None,
                overruns: 0,
                ticket: None,
                retry_ns: None,
            }));
        }
    }

    /// Ends a trial that is over, and the probation if no entry needs it any more. It precedes a pass.
    #[cold]
    pub(in crate::subscription) fn update_probation(&mut self, cx: &mut Ctx) {
        let Some(mut probation) = self.probation.take() else {
            return;
        };
        probation.retry_ns = None;
        self.update_trial(&mut probation, cx);
        while let Some(&last) = probation.suspects.last()
            && self.redeliveries.attempts(last).crashes == 0
        {
            probation.suspects.pop();
        }
        if self.first_waiting() >= probation.end {
            probation.grouped_left = 0;
            probation.suspects.clear();
        }
        if probation.follows_crash()
            || probation.ticket.is_none()
            || !self.is_recorded(&probation, cx)
        {
            self.probation = Some(probation);
        }
        self.arm_timer(cx);
    }

    /// Ends the trial if its suspect no longer runs alone, and forgets it once that is stored.
    ///
    /// The trial holds the engine's isolation, which keeps other subscriptions on probation
    /// waiting. It is released only after the commit: until then the log still says that the
    /// suspect runs alone, and a crash that another entry causes would count against it.
    fn update_trial(&mut self, probation: &mut Probation, cx: &mut Ctx) {
        let Some(trial) = &probation.trial else {
            return;
        };
        let (state, is_late) = (
            self.cursor.state(trial.ordinal),
            trial.until_ns <= cx.now.mono_ns,
        );
        match (trial.step, state) {
            // It has already ended, and only waits for the commit.
            (TrialStep::Clearing, _) => {}
            // The suspect hangs, or the program wants more entries before it acks. The others go
            // on, so from now on it is only one of several entries that may be running.
            (TrialStep::Running, State::Held(_)) if is_late => {
                probation.overruns += 1;
                self.end_trial(probation, Running::InGroup, cx);
            }
            // The consumer is still working on it.
            (TrialStep::Running, State::Held(_)) => return,
            // It has yet to be delivered, and there is a consumer and time left for that.
            (TrialStep::Recording, State::Unread | State::Replay)
                if !is_late && !self.ports().is_empty() =>
            {
                return;
            }
            // It was acked, returned or removed without a crash, or could not be delivered.
            _ => self.end_trial(probation, Running::Unrecorded, cx),
        }
        if self.is_recorded(probation, cx) {
            probation.trial = None;
        }
    }

    /// Stores that the suspect no longer runs alone: either its ack, or that it is now `running` so.
    fn end_trial(&mut self, probation: &mut Probation, running: Running, cx: &mut Ctx) {
        let Some(trial) = &mut probation.trial else {
            return;
        };
        trial.step = TrialStep::Clearing;
        let unacked = Some(trial.ordinal).filter(|&it| self.cursor.state(it) != State::Acked);
        self.record_running(probation, unacked.as_slice(), running, cx);
    }

    /// Commits the state of these entries together with all acks so far.
    fn record_running(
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
            self.redeliveries.set_running(ordinal, running);
            self.store_attempts(ordinal, cx);
        }
        probation.ticket = Some(self.cursor.ticket().unwrap_or_default());
        cx.log.commit_soon();
    }

    /// Returns whether the last record would survive a crash. If not, its commit schedules a pass.
    ///
    /// Nothing waits for a log that cannot take records: on a full disk, deliveries are what frees it.
    fn is_recorded(&self, probation: &Probation, cx: &mut Ctx) -> bool {
        let is_done = probation.ticket <= Some(cx.log.done_through(self.info.topic.durability))
            || !cx.log.can_record_attempts();
        if !is_done {
            cx.scheduler.awaiting_commit.insert(self.info.id);
        }
        is_done
    }

    /// Decides whether the entry that a pass has chosen can be delivered now.
    #[cold]
    pub(in crate::subscription) fn clear_for_delivery(
        &mut self,
        ordinal: u64,
        cx: &mut Ctx,
    ) -> Clearance {
        let Some(mut probation) = self.probation.take() else {
            return Clearance::Free;
        };
        let clearance = loop {
            if !self.is_recorded(&probation, cx) {
                break Clearance::Wait;
            }
            if let Some(clearance) = self.try_clear(&mut probation, ordinal, cx) {
                break clearance;
            }
        };
        self.probation = Some(probation);
        self.arm_timer(cx);
        clearance
    }

    /// Takes one step towards delivering the entry `ordinal`. All earlier records must be stored.
    ///
    /// A crash can be blamed on an entry only if the log said beforehand that it was running. So an
    /// entry usually comes here twice. The first call writes that record and returns `None`, and
    /// the caller waits for the commit. The second finds the record and lets the entry go. `None`
    /// always means that the state has changed and the caller should ask again.
    fn try_clear(
        &mut self,
        probation: &mut Probation,
        ordinal: u64,
        cx: &mut Ctx,
    ) -> Option<Clearance> {
        let (attempts, now_ns) = (self.redeliveries.attempts(ordinal), cx.now.mono_ns);
        let level = usize::from(attempts.crashes).clamp(1, ALONE_SECONDS.len());
        let until_ns = now_ns + ALONE_SECONDS[level - 1] * 1_000_000_000;
        if let Some(trial) = &mut probation.trial {
            match trial.step {
                // A suspect is running, and must be the only entry that does.
                TrialStep::Running => return Some(Clearance::Wait),
                // The suspect's record is stored. Its time alone starts now.
                TrialStep::Recording if trial.ordinal == ordinal => {
                    (trial.step, trial.until_ns) = (TrialStep::Running, until_ns);
                    return Some(Clearance::Recorded(1));
                }
                // The pass has chosen another entry, such as a redelivery that became due during
                // the commit. If that had to wait, every pass would stop at it and never reach the
                // suspect. So the trial is called off, and starts again when the suspect is next.
                TrialStep::Recording => self.end_trial(probation, Running::Unrecorded, cx),
                // The end of the trial is stored, so the isolation can be released.
                TrialStep::Clearing => probation.trial = None,
            }
            return None;
        }
        let policy = self.policy.dead_letter.as_ref();
        if let Some(reason) = policy.and_then(|it| exceeded_limit(attempts, it)) {
            return Some(Clearance::Dead(reason));
        }
        // Another subscription is trying a suspect, which would be blamed if this entry crashed the
        // process. That may be on another shard, and nothing signals its end, so poll.
        if cx.isolation.is_taken() {
            probation.retry_ns = Some(now_ns + RETRY_NS);
            return Some(Clearance::Wait);
        }
        // The entry's group is stored. A consumer gets up to its share of that group as one run.
        if attempts.running == Running::InGroup {
            probation.stored_ns.get_or_insert(now_ns);
            let is_recorded =
                |&at: &u64| self.redeliveries.attempts(at).running == Running::InGroup;
            let run = (ordinal..ordinal + probation.share).take_while(is_recorded);
            return Some(Clearance::Recorded(run.count() as u32));
        }
        if probation.is_suspect(attempts) {
            // It may have been running at an earlier crash, so it runs alone. If another shard has
            // taken the isolation since the check above, the next call waits for it.
            probation.trial = Some(Trial {
                ordinal,
                step: TrialStep::Recording,
                until_ns,
                _isolated: cx.isolation.try_take()?,
            });
            self.record_running(probation, &[ordinal], Running::Alone, cx);
        } else if probation.follows_crash() && ordinal < probation.end {
            // It existed at the crash and could be the cause, but nothing points to it yet.
            self.record_group(probation, ordinal, cx);
        } else if probation.ticket.is_none() && cx.log.can_record_attempts() {
            // The entry needs no record, but this run has not written anything yet. If the entry
            // crashed the process, the log would still end with the previous clean shutdown, and
            // the next run would not know of the crash.
            probation.ticket = Some(cx.log.mark_in_use(self.slot()));
            cx.log.commit_soon();
        } else {
            probation.ticket.get_or_insert_default();
            return Some(Clearance::Free);
        }
        None
    }

    /// Records the entry `first` as running, with those that are likely to be delivered next.
    fn record_group(&mut self, probation: &mut Probation, first: u64, cx: &mut Ctx) {
        let consumers = self.ports().len().max(1) as u64;
        let was_quick = probation
            .stored_ns
            .take()
            .is_some_and(|it| cx.now.mono_ns < it + QUICK_GROUP_NS);
        let share = if was_quick {
            probation.share * 2
        } else {
            probation.share / 2
        };
        probation.share = share.min(GROUP_ENTRIES_MAX / consumers).max(1);
        let is_next = |&at: &u64| {
            let attempts = self.redeliveries.attempts(at);
            matches!(self.cursor.state(at), State::Unread | State::Replay)
                && attempts.running == Running::Unrecorded
                && !probation.is_suspect(attempts)
                && !self.redeliveries.is_withheld(at)
                && !self.is_early(at, cx)
        };
        let end = (first + probation.share * consumers).min(probation.end);
        let group = Vec::from_iter(std::iter::once(first).chain((first + 1..end).filter(is_next)));
        probation.grouped_left = probation.grouped_left.saturating_sub(group.len() as u64);
        self.record_running(probation, &group, Running::InGroup, cx);
    }

    pub(in crate::subscription) fn probation_reason(&self, cx: &Ctx) -> Option<Reason> {
        let probation = self
            .probation
            .as_ref()
            .filter(|_| !self.ports().is_empty())?;
        let suspect = probation
            .trial
            .as_ref()
            .and_then(|it| cx.log.position(self.slot(), it.ordinal));
        let waits = probation.follows_crash()
            || probation.retry_ns.is_some()
            || cx.scheduler.awaiting_commit.contains(&self.info.id);
        waits.then(|| {
            cx.now
                .reason(probation.since_ns, Why::CrashRecovery { suspect })
        })
    }
}
