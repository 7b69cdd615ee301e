//! The state machine of the search for an entry that crashes the process.
//!
//! It is told what has happened to entries, and answers what may be delivered and what has to be stored
//! first. It knows neither the log nor the consumers.
//!
//! The search continues after a clean shutdown, a seek or a move. It pauses while the subscription's
//! consumers are of the kind whose nack rewinds it.

use pelton_storage::{Attempts, Running};

use crate::api::Limits;
use crate::dead_letter::DeadReason;
use crate::isolation::{Isolated, Isolation};

/// The most entries that are delivered in groups. The cause of a crash follows only entries that were
/// prefetched or whose acks were lost, so a long backlog need not be slow to its end.
const GROUPED_MAX: u64 = 100_000;

/// A group has one entry for each consumer at first. That share doubles while the consumers get through
/// theirs within `QUICK_SHARE_NS`, and halves otherwise. So quick jobs share a commit, and the entries
/// that another crash makes suspects take little time to run one by one.
const SHARE_MAX: u64 = 256;
const GROUP_ENTRIES_MAX: u64 = 4_096;
const QUICK_SHARE_NS: u64 = 25_000_000;

/// How long a suspect runs alone, after one, two, three and more crashes.
const ALONE_SECONDS: [u64; 4] = [1, 15, 240, 3_600];

/// After this many suspects have outlasted that time, the others are delivered in groups.
const OVERRUNS_MAX: u8 = 3;

/// A single crash never makes a dead letter, since the process may have been killed from outside.
const LONE_CRASHES_MIN: u16 = 2;

/// How often a subscription checks whether the suspect of another has finished.
const RETRY_NS: u64 = 5_000_000;

#[derive(Debug)]
pub(super) struct Search {
    /// The end of the topic at the restart. No later entry has caused a crash.
    end: u64,
    /// How many more entries are delivered in groups.
    grouped_left: u64,
    /// The ordinal after the last suspect.
    suspects_end: u64,
    /// The entries of a group for each consumer, or 0 before the first group.
    share: u64,
    overruns: u8,
    state: State,
}

#[derive(Debug, Default)]
enum State {
    /// No suspect is being tried.
    #[default]
    Idle,
    /// Another subscription is trying a suspect. That may be on another shard, and nothing signals its
    /// end, so this one looks again at the given time.
    Excluded(u64),
    /// The log is storing that the suspect runs alone.
    Recording(Trial),
    Running(Trial),
    /// The log is storing the end of the trial. Until then it still says that the suspect runs alone, and
    /// a crash that another entry causes would count against it. So the isolation is kept.
    Clearing(Trial),
}

/// The attempt of one suspect.
#[derive(Debug)]
struct Trial {
    ordinal: u64,
    until_ns: u64,
    _isolated: Isolated,
}

/// Where the suspect of the current trial is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Suspect {
    /// It waits for its delivery, and the subscription has a consumer.
    Deliverable,
    Held,
    /// It was acked, returned or removed, or there is nobody to deliver it to.
    Gone,
}

/// The state of an entry that the log must store before the next delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) ordinal: u64,
    pub(super) running: Running,
}

/// The next step towards delivering an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The search does not concern it.
    Free,
    /// Deliver a run of up to this many entries that are recorded as running.
    Deliver(u64),
    Wait,
    /// It has crashed the process too often.
    Dead(DeadReason),
    /// Store this, and ask again once that is done.
    Store(Record),
    /// Store a [new group](Search::next_group) that starts with the entry, and ask again.
    StoreGroup,
}

impl Search {
    /// Starts a search among the entries before `end`.
    pub(super) fn after_crash(end: u64, suspects_end: u64) -> Search {
        Search {
            end,
            grouped_left: GROUPED_MAX,
            suspects_end,
            ..Search::without_crash()
        }
    }

    /// Returns a search that concerns no entry.
    pub(super) fn without_crash() -> Search {
        Search {
            end: 0,
            grouped_left: 0,
            suspects_end: 0,
            share: 0,
            overruns: 0,
            state: State::Idle,
        }
    }

    /// Returns whether there is a trial, or an entry from the ordinal `first` on may be the cause.
    pub(super) fn continues_from(&self, first: u64) -> bool {
        self.suspect().is_some() || first < self.suspects_end || self.groups_from(first)
    }

    fn groups_from(&self, first: u64) -> bool {
        self.grouped_left > 0 && first < self.end
    }

    /// Returns the entry that is being tried.
    pub(super) fn suspect(&self) -> Option<u64> {
        match &self.state {
            State::Idle | State::Excluded(_) => None,
            State::Recording(it) | State::Running(it) | State::Clearing(it) => Some(it.ordinal),
        }
    }

    /// Returns when [`Search::update`] has to be called, even if nothing happens.
    pub(super) fn next_deadline_ns(&self) -> Option<u64> {
        match &self.state {
            State::Idle | State::Clearing(_) => None,
            State::Excluded(retry_ns) => Some(*retry_ns),
            State::Recording(it) | State::Running(it) => Some(it.until_ns),
        }
    }

    /// Returns how many entries a consumer gets before it has to ask for more.
    pub(super) fn share(&self) -> u64 {
        self.share.max(1)
    }

    pub(super) fn is_suspect(&self, attempts: Attempts) -> bool {
        attempts.crashes > 0 && attempts.running != Running::InGroup && self.overruns < OVERRUNS_MAX
    }

    /// Ends the trial if its suspect no longer runs alone, and returns what has to be stored for that.
    pub(super) fn update(&mut self, suspect: Suspect, now_ns: u64) -> Option<Record> {
        match (&self.state, suspect) {
            (State::Idle | State::Clearing(_), _) => None,
            (State::Excluded(_), _) => {
                self.state = State::Idle;
                None
            }
            (State::Recording(it), Suspect::Deliverable) | (State::Running(it), Suspect::Held)
                if now_ns < it.until_ns =>
            {
                None
            }
            // The suspect hangs, or the program wants more entries before it acks. The others go on, so
            // from now on it is only one of several entries that may be running.
            (State::Running(_), Suspect::Held) => {
                self.overruns += 1;
                self.end_trial(Running::InGroup)
            }
            _ => self.end_trial(Running::Unrecorded),
        }
    }

    fn end_trial(&mut self, running: Running) -> Option<Record> {
        let ordinal = self.suspect()?;
        if let State::Recording(it) | State::Running(it) | State::Clearing(it) =
            std::mem::take(&mut self.state)
        {
            self.state = State::Clearing(it);
        }
        Some(Record { ordinal, running })
    }

    /// Must be called once every record so far is stored.
    pub(super) fn on_stored(&mut self) {
        if let State::Clearing(_) = self.state {
            self.state = State::Idle;
        }
    }

    /// Ends a trial without a record, because a seek has erased all of them.
    pub(super) fn on_seek(&mut self) {
        self.state = State::Idle;
    }

    /// Decides on the entry that is to be delivered next. Every record so far must be stored.
    ///
    /// A crash can be blamed on an entry only if the log said beforehand that it was running. So an entry
    /// usually comes here twice: once for that record, and once to be delivered.
    pub(super) fn step(
        &mut self,
        (ordinal, attempts): (u64, Attempts),
        limits: Option<Limits>,
        isolation: &Isolation,
        now_ns: u64,
    ) -> Step {
        let level = usize::from(attempts.crashes).clamp(1, ALONE_SECONDS.len());
        let until_ns = now_ns + ALONE_SECONDS[level - 1] * 1_000_000_000;
        match std::mem::take(&mut self.state) {
            State::Idle | State::Excluded(_) | State::Clearing(_) => {}
            // A suspect is running, and must be the only entry that does.
            running @ State::Running(_) => {
                self.state = running;
                return Step::Wait;
            }
            // The suspect's record is stored. Its time alone starts now.
            State::Recording(trial) if trial.ordinal == ordinal => {
                self.state = State::Running(Trial { until_ns, ..trial });
                return Step::Deliver(1);
            }
            // Dispatch has chosen another entry, such as a redelivery that became due during the commit.
            // If that had to wait, every pass would stop at it and never reach the suspect. So the trial is
            // called off, and starts again when the suspect is next.
            State::Recording(trial) => {
                let (ordinal, running) = (trial.ordinal, Running::Unrecorded);
                self.state = State::Clearing(trial);
                return Step::Store(Record { ordinal, running });
            }
        }
        if let Some(reason) = limits.and_then(|it| exceeded_limit(attempts, it)) {
            return Step::Dead(reason);
        }
        if self.is_suspect(attempts)
            && let Some(_isolated) = isolation.try_take()
        {
            self.state = State::Recording(Trial {
                ordinal,
                until_ns,
                _isolated,
            });
            let running = Running::Alone;
            Step::Store(Record { ordinal, running })
        } else if self.is_suspect(attempts) || isolation.is_taken() {
            // The other subscription's suspect would be blamed if this entry crashed the process.
            self.state = State::Excluded(now_ns + RETRY_NS);
            Step::Wait
        } else if attempts.running == Running::InGroup {
            Step::Deliver(self.share())
        } else if self.groups_from(ordinal) {
            Step::StoreGroup
        } else {
            Step::Free
        }
    }

    /// Returns the entries of a group that starts at `first`. `busy_ns` is the longest time that one of
    /// the `consumers` has recently taken for its share. `followers` returns a number of entries that
    /// are likely to be next, and `may_join` tells which of them wait for a delivery.
    pub(super) fn next_group(
        &mut self,
        first: u64,
        (consumers, busy_ns): (u64, u64),
        followers: impl FnOnce(u64) -> Vec<u64>,
        may_join: impl Fn(&Search, u64) -> bool,
    ) -> Vec<u64> {
        let share = match busy_ns < QUICK_SHARE_NS {
            true => self.share * 2,
            false => self.share / 2,
        };
        let consumers = consumers.max(1);
        self.share = (share.min(GROUP_ENTRIES_MAX / consumers)).clamp(1, SHARE_MAX);
        let later = followers(self.share * consumers - 1).into_iter();
        let later = later.filter(|&it| it < self.end && may_join(self, it));
        let group = Vec::from_iter(std::iter::once(first).chain(later));
        self.grouped_left = self.grouped_left.saturating_sub(group.len() as u64);
        group
    }
}

/// Returns the limit that an entry has reached by crashing the process.
fn exceeded_limit(attempts: Attempts, limits: Limits) -> Option<DeadReason> {
    if attempts.lone_crashes < LONE_CRASHES_MIN {
        None
    } else if (1..=attempts.deliveries).contains(&limits.max_deliveries) {
        Some(DeadReason::MaxDeliveries)
    } else {
        (1..attempts.nacks)
            .contains(&limits.max_redeliver_count)
            .then_some(DeadReason::MaxRedeliveries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn crashed(crashes: u16) -> Attempts {
        Attempts {
            crashes,
            ..Attempts::default()
        }
    }

    fn store(ordinal: u64, running: Running) -> Step {
        Step::Store(Record { ordinal, running })
    }

    /// Starts the trial of a suspect at time 0.
    fn try_suspect(search: &mut Search, ordinal: u64, isolation: &Isolation) {
        let mut step = || search.step((ordinal, crashed(1)), None, isolation, 0);
        assert_eq!(
            [step(), step()],
            [store(ordinal, Running::Alone), Step::Deliver(1)]
        );
    }

    #[test]
    fn only_entries_from_before_the_crash_are_recorded() {
        let step = |search: &mut Search, ordinal| {
            search.step((ordinal, crashed(0)), None, &Isolation::default(), 0)
        };
        let mut search = Search::after_crash(10, 0);
        assert_eq!(step(&mut search, 9), Step::StoreGroup);
        assert_eq!(step(&mut search, 10), Step::Free);
        assert!(search.continues_from(9) && !search.continues_from(10));
        assert_eq!(step(&mut Search::without_crash(), 0), Step::Free);
    }

    #[test]
    fn a_share_follows_the_time_that_consumers_take() {
        let mut search = Search::after_crash(u64::MAX, 0);
        let mut size = |busy_ns| {
            search
                .next_group(0, (2, busy_ns), |n| Vec::from_iter(1..=n), |_, _| true)
                .len()
        };
        let quick = Vec::from_iter((0..10).map(|_| size(0)));
        assert_eq!(quick, [2, 4, 8, 16, 32, 64, 128, 256, 512, 512]);
        assert_eq!([size(SECOND), size(SECOND), size(0)], [256, 128, 256]);
    }

    #[test]
    fn groups_end_after_their_limit_and_suspects_are_still_tried() {
        let (mut search, isolation) = (Search::after_crash(1 << 30, 1 << 20), Isolation::default());
        let mut first = 0;
        while search.step((first, crashed(0)), None, &isolation, 0) == Step::StoreGroup {
            let followers = |n| Vec::from_iter(first + 1..=first + n);
            first += search
                .next_group(first, (1, 0), followers, |_, _| true)
                .len() as u64;
        }
        assert!((GROUPED_MAX..GROUPED_MAX + SHARE_MAX).contains(&first));
        assert!(search.continues_from(first) && !search.continues_from(1 << 20));
        try_suspect(&mut search, (1 << 20) - 1, &isolation);
    }

    #[test]
    fn a_suspect_excludes_all_others_until_its_end_is_stored() {
        let isolation = Isolation::default();
        let (mut search, mut other) = (Search::after_crash(9, 4), Search::after_crash(9, 0));
        let mut other_step = || other.step((0, crashed(0)), None, &isolation, 0);
        try_suspect(&mut search, 3, &isolation);
        assert_eq!(search.update(Suspect::Held, SECOND - 1), None);
        assert_eq!(
            search.step((4, crashed(0)), None, &isolation, 0),
            Step::Wait
        );
        let ended = search.update(Suspect::Gone, 1).map(Step::Store);
        assert_eq!(ended, Some(store(3, Running::Unrecorded)));
        assert_eq!(other_step(), Step::Wait);
        search.on_stored();
        assert_eq!(other_step(), Step::StoreGroup);
    }

    #[test]
    fn a_trial_is_called_off_if_another_entry_is_chosen() {
        let (mut search, isolation) = (Search::after_crash(9, 4), Isolation::default());
        let mut step =
            |ordinal, crashes| search.step((ordinal, crashed(crashes)), None, &isolation, 0);
        assert_eq!(step(3, 1), store(3, Running::Alone));
        assert_eq!(step(2, 0), store(3, Running::Unrecorded));
        assert_eq!(step(2, 0), Step::StoreGroup);
    }

    #[test]
    fn after_three_slow_suspects_the_others_run_in_groups() {
        let (mut search, isolation) = (Search::after_crash(9, 9), Isolation::default());
        for ordinal in 0..3 {
            try_suspect(&mut search, ordinal, &isolation);
            let ended = search.update(Suspect::Held, SECOND).map(Step::Store);
            assert_eq!(ended, Some(store(ordinal, Running::InGroup)));
        }
        let step = search.step((3, crashed(1)), None, &isolation, 0);
        assert_eq!(step, Step::StoreGroup);
    }

    #[test]
    fn one_crash_never_makes_a_dead_letter() {
        let limits = Limits::deliveries(1);
        let step = |lone_crashes: u16| {
            let attempts = Attempts {
                lone_crashes,
                deliveries: lone_crashes.into(),
                ..crashed(lone_crashes + 1)
            };
            Search::after_crash(1, 1).step((0, attempts), Some(limits), &Isolation::default(), 0)
        };
        assert_eq!(step(1), store(0, Running::Alone));
        assert_eq!(step(2), Step::Dead(DeadReason::MaxDeliveries));
    }
}
