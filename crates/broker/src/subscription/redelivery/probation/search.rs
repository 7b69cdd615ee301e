//! The state machine of the search for an entry that crashes the process.
//!
//! It is told what has happened to entries, and answers what may be delivered and what has to be stored
//! first. It knows neither the log nor the consumers.
//!
//! The search continues after a clean shutdown, a seek or a move. It pauses while the subscription's
//! consumers are of the kind whose nack rewinds it.

use pelton_storage::{Attempts, Running};

use crate::api::{Limits, SuspectJob};
use crate::dead_letter::DeadReason;
use crate::isolation::{Isolated, Isolation};
use crate::subscription::redelivery::history::is_suspect;

/// The most entries that are delivered in groups. The cause of a crash follows only entries that were
/// prefetched or whose acks were lost, so a long backlog need not be slow to its end.
const GROUPED_MAX: u64 = 100_000;

/// A group has one entry for each consumer at first. That share doubles while the consumers get through
/// theirs within `QUICK_SHARE_NS`, and halves otherwise. So quick jobs share a commit, and the entries
/// that another crash makes suspects take little time to run one by one.
pub(super) const SHARE_MAX: u64 = 256;
const GROUP_ENTRIES_MAX: u64 = 4_096;
const QUICK_SHARE_NS: u64 = 25_000_000;

/// How long a suspect runs alone, after one, two, three and more crashes of any suspect. If its own crashes
/// counted, slow jobs that are new suspects after each crash could end every search early.
const ALONE_SECONDS: [u64; 4] = [1, 15, 240, 3_600];

/// A single crash never makes a dead letter, since the process may have been killed from outside.
const LONE_CRASHES_MIN: u16 = 2;

/// How often a subscription whose suspects wait checks whether the one that runs has finished. That may be on
/// another shard, and nothing signals its end.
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
    /// Present while suspects wait for their turn.
    retry_ns: Option<u64>,
    state: State,
}

#[derive(Debug, Default)]
enum State {
    /// No suspect is being tried.
    #[default]
    Idle,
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
    /// Whether it has the longest time.
    is_final: bool,
    isolated: Isolated,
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
    /// It is a suspect, and another one is running.
    Excluded,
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
            retry_ns: None,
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
            State::Idle => None,
            State::Recording(it) | State::Running(it) | State::Clearing(it) => Some(it.ordinal),
        }
    }

    /// Returns when [`Search::update`] has to be called, even if nothing happens.
    pub(super) fn next_deadline_ns(&self) -> Option<u64> {
        match &self.state {
            State::Idle => self.retry_ns,
            // The end of its own trial causes a pass.
            State::Clearing(_) => None,
            State::Recording(it) | State::Running(it) => Some(it.until_ns),
        }
    }

    pub(super) fn has_waiting_suspects(&self) -> bool {
        self.retry_ns.is_some()
    }

    /// Returns how many of the suspects that wait may ask for their turn again.
    pub(super) fn suspects_to_release(&self, isolation: &Isolation) -> usize {
        match self.retry_ns {
            None => 0,
            Some(_) if isolation.is_given_up() => usize::MAX,
            Some(_) => usize::from(!isolation.is_taken()),
        }
    }

    pub(super) fn set_suspects_waiting(&mut self, has_any: bool, now_ns: u64) {
        let planned = self.retry_ns.filter(|&it| it > now_ns);
        self.retry_ns = has_any.then(|| planned.unwrap_or(now_ns + RETRY_NS));
    }

    /// Returns how many entries a consumer gets before it has to ask for more.
    pub(super) fn share(&self) -> u64 {
        self.share.max(1)
    }

    /// Ends the trial if its suspect no longer runs alone, and returns what has to be stored for that.
    pub(super) fn update(&mut self, suspect: Suspect, now_ns: u64) -> Option<Record> {
        match (&mut self.state, suspect) {
            (State::Idle | State::Clearing(_), _) => None,
            (State::Recording(it), Suspect::Deliverable) | (State::Running(it), Suspect::Held)
                if now_ns < it.until_ns =>
            {
                None
            }
            // The suspect hangs, or the program wants more entries before it acks. The other suspects go on,
            // but none could run alone beside it. Only after the longest time is it taken to be sound.
            (State::Running(trial), Suspect::Held) => {
                if !trial.is_final {
                    trial.isolated.give_up();
                }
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
        (isolation, job): (&Isolation, impl FnOnce() -> SuspectJob),
        now_ns: u64,
    ) -> Step {
        let level = usize::from(isolation.crashes_max()).clamp(1, ALONE_SECONDS.len());
        let until_ns = now_ns + ALONE_SECONDS[level - 1] * 1_000_000_000;
        match std::mem::take(&mut self.state) {
            State::Idle | State::Clearing(_) => {}
            running @ State::Running(_) => self.state = running,
            // The suspect's record is stored. Its time alone starts now.
            State::Recording(trial) if trial.ordinal == ordinal => {
                self.state = State::Running(Trial { until_ns, ..trial });
                return Step::Deliver(1);
            }
            // Dispatch has chosen another entry, such as a redelivery that became due during the commit.
            // The log must not say that the suspect runs while it waits behind that. So the trial is called
            // off, and starts again when the suspect is next.
            State::Recording(trial) => {
                let (ordinal, running) = (trial.ordinal, Running::Unrecorded);
                self.state = State::Clearing(trial);
                return Step::Store(Record { ordinal, running });
            }
        }
        if let Some(reason) = limits.and_then(|it| exceeded_limit(attempts, it)) {
            return Step::Dead(reason);
        }
        if is_suspect(attempts)
            && let Some(isolated) = isolation.try_take(job)
        {
            self.state = State::Recording(Trial {
                ordinal,
                until_ns,
                is_final: level == ALONE_SECONDS.len(),
                isolated,
            });
            let running = Running::Alone;
            Step::Store(Record { ordinal, running })
        } else if is_suspect(attempts) && !isolation.is_given_up() {
            self.set_suspects_waiting(true, now_ns);
            Step::Excluded
        } else if attempts.running == Running::InGroup {
            Step::Deliver(self.share())
        } else if is_suspect(attempts) || self.groups_from(ordinal) {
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
        may_join: impl Fn(u64) -> bool,
    ) -> Vec<u64> {
        let share = match busy_ns < QUICK_SHARE_NS {
            true => self.share * 2,
            false => self.share / 2,
        };
        let consumers = consumers.max(1);
        self.share = (share.min(GROUP_ENTRIES_MAX / consumers)).clamp(1, SHARE_MAX);
        let later = followers(self.share * consumers - 1).into_iter();
        let later = later.filter(|&it| it < self.end && may_join(it));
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

    fn ask(search: &mut Search, (ordinal, crashes): (u64, u16), isolation: &Isolation) -> Step {
        search.step(
            (ordinal, crashed(crashes)),
            None,
            (isolation, SuspectJob::default),
            0,
        )
    }

    /// Starts the trial of a suspect at time 0.
    fn try_suspect(search: &mut Search, ordinal: u64, isolation: &Isolation) {
        let mut step = || ask(search, (ordinal, 1), isolation);
        assert_eq!(
            [step(), step()],
            [store(ordinal, Running::Alone), Step::Deliver(1)]
        );
    }

    #[test]
    fn only_entries_from_before_the_crash_are_recorded() {
        let step = |search: &mut Search, ordinal| ask(search, (ordinal, 0), &Isolation::default());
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
                .next_group(0, (2, busy_ns), |n| Vec::from_iter(1..=n), |_| true)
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
        while ask(&mut search, (first, 0), &isolation) == Step::StoreGroup {
            let followers = |n| Vec::from_iter(first + 1..=first + n);
            first += search.next_group(first, (1, 0), followers, |_| true).len() as u64;
        }
        assert!((GROUPED_MAX..GROUPED_MAX + SHARE_MAX).contains(&first));
        assert!(search.continues_from(first) && !search.continues_from(1 << 20));
        try_suspect(&mut search, (1 << 20) - 1, &isolation);
    }

    #[test]
    fn a_suspect_excludes_only_other_suspects_until_its_end_is_stored() {
        let isolation = Isolation::default();
        let (mut search, mut other) = (Search::after_crash(9, 5), Search::after_crash(9, 5));
        try_suspect(&mut search, 3, &isolation);
        assert_eq!(search.update(Suspect::Held, SECOND - 1), None);
        for it in [&mut search, &mut other] {
            let steps = [(4, 1), (5, 0), (9, 0)].map(|entry| ask(it, entry, &isolation));
            assert_eq!(steps, [Step::Excluded, Step::StoreGroup, Step::Free]);
        }
        let ended = search.update(Suspect::Gone, 1).map(Step::Store);
        assert_eq!(ended, Some(store(3, Running::Unrecorded)));
        assert_eq!(other.suspects_to_release(&isolation), 0);
        search.on_stored();
        assert_eq!(other.suspects_to_release(&isolation), 1);
        try_suspect(&mut other, 4, &isolation);
    }

    #[test]
    fn a_trial_is_called_off_if_another_entry_is_chosen() {
        let (mut search, isolation) = (Search::after_crash(9, 4), Isolation::default());
        let mut step = |ordinal, crashes| ask(&mut search, (ordinal, crashes), &isolation);
        assert_eq!(step(3, 1), store(3, Running::Alone));
        assert_eq!(step(2, 0), store(3, Running::Unrecorded));
        assert_eq!(step(2, 0), Step::StoreGroup);
    }

    #[test]
    fn no_suspect_is_alone_beside_a_slow_one_unless_that_has_had_the_longest_time() {
        for (crashes, next) in [(3, Step::StoreGroup), (4, store(1, Running::Alone))] {
            let (mut search, isolation) = (Search::after_crash(9, 9), Isolation::default());
            isolation.add_suspect(crashes);
            try_suspect(&mut search, 0, &isolation);
            let until_ns = ALONE_SECONDS[usize::from(crashes) - 1] * SECOND;
            assert_eq!(search.update(Suspect::Held, until_ns - 1), None);
            let ended = search.update(Suspect::Held, until_ns).map(Step::Store);
            assert_eq!(ended, Some(store(0, Running::InGroup)));
            search.on_stored();
            assert_eq!(ask(&mut search, (1, 1), &isolation), next);
        }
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
            Search::after_crash(1, 1).step(
                (0, attempts),
                Some(limits),
                (&Isolation::default(), SuspectJob::default),
                0,
            )
        };
        assert_eq!(step(1), store(0, Running::Alone));
        assert_eq!(step(2), Step::Dead(DeadReason::MaxDeliveries));
    }
}
