//! Compares [`KeyQueues`] with a list of jobs that is searched at every step.

use std::collections::{BTreeMap, BTreeSet};

use pelton_flow::DispatchRate;
use proptest::prelude::*;

use super::*;
use crate::keys::Split;

const RING: Line = Line::Ring(0);
const OFFERED: Offered = Offered {
    port: 0,
    messages: 1,
    bytes: 10,
    is_part: false,
};
const SECOND_NS: u64 = 1_000_000_000;

fn open(concurrency: u32, rate: Option<DispatchRate>) -> KeyQueues {
    let limits = rate.map(|it| it.limits((0, 0)));
    let mut queues = KeyQueues::new(Owners::Split(Split::default()), concurrency, limits);
    queues.join(0, "pool").unwrap();
    queues
}

fn start_all(queues: &mut KeyQueues) -> Vec<u64> {
    let mut started = Vec::new();
    while let Some(turn) = queues.turn(RING, 0) {
        if queues.admit(turn.key) {
            queues.start(turn, OFFERED);
            started.push(turn.ordinal);
        }
    }
    started
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Queued,
    Running,
    BackingOff,
    Ready,
    Gone,
}

/// The key, the stored hash and the state of each job, by ordinal. Key 0 stands for no key.
/// The second field has the jobs that overrun.
struct Model(Vec<(u32, u32, State)>, Vec<u64>);

impl Model {
    fn jobs(&self, key: u32, state: State) -> impl Iterator<Item = usize> {
        (0..self.0.len()).filter(move |&it| (self.0[it].0, self.0[it].2) == (key, state))
    }

    fn next_of(&self, key: u32, limit: usize) -> Option<usize> {
        let backing_off = self.jobs(key, State::BackingOff).count();
        let overruns = self
            .1
            .iter()
            .filter(|&&it| self.0[it as usize].0 == key)
            .count();
        let places = self.jobs(key, State::Running).count()
            + if limit == 1 { backing_off } else { overruns };
        let mut waiting = self
            .jobs(key, State::Ready)
            .chain(self.jobs(key, State::Queued));
        waiting
            .next()
            .filter(|_| (key == 0 && limit > 1) || places < limit)
    }
}

proptest! {
    #[test]
    fn turns_follow_the_rules(
        limit in 1..4_usize,
        has_narrow_hashes: bool,
        steps in prop::collection::vec((0..11, 0..1_000_usize), 0..300),
    ) {
        let has_narrow_hashes = has_narrow_hashes && limit == 1;
        let (mut queues, mut model) = (open(limit as u32, None), Model(Vec::new(), Vec::new()));
        // The keys that have had a turn since each key could have had one.
        let mut ahead: BTreeMap<u32, BTreeSet<u32>> = BTreeMap::new();
        for (step, random) in steps {
            let live = Vec::from_iter((0..model.0.len()).filter(|&it| model.0[it].2 != State::Gone));
            if step < 3 || live.is_empty() {
                let key = random as u32 % 5;
                let hash = if has_narrow_hashes && random % 3 == 0 { key } else { key * 0x1_0001 };
                queues.push(model.0.len() as u64, hash);
                model.0.push((key, hash, State::Queued));
            } else if step == 10 {
                model.1.retain(|&it| (it as usize + random).is_multiple_of(2));
                queues.set_overruns(model.1.clone(), None, 0);
            } else if step < 6 {
                while let Some(turn) = queues.turn(RING, 0)
                    && model.0[turn.ordinal as usize].2 == State::Gone
                {
                    queues.drop_first(turn.key);
                }
                let mut free = (0..5).filter(|&it| model.next_of(it, limit).is_some());
                let Some(turn) = queues.turn(RING, 0) else {
                    prop_assert_eq!(free.next(), None);
                    continue;
                };
                let key = model.0[turn.ordinal as usize].0;
                prop_assert_eq!(model.next_of(key, limit), Some(turn.ordinal as usize));
                for other in free {
                    // A key loses its place when it changes from wide hashes to narrow ones.
                    prop_assert!(ahead.entry(other).or_default().insert(key) || has_narrow_hashes);
                }
                ahead.remove(&key);
                queues.start(turn, OFFERED);
                model.0[turn.ordinal as usize].2 = State::Running;
            } else {
                let job = live[random % live.len()];
                let (ordinal, (key, hash, before)) = (job as u64, model.0[job]);
                let (after, wait) = match (before, step) {
                    (State::Running, 6) => (State::BackingOff, Some(JobWait::Delay)),
                    (State::Running | State::BackingOff, 6 | 7) => (State::Ready, Some(JobWait::Turn)),
                    _ => (State::Gone, None),
                };
                if before == State::Running && random % 3 == 0 {
                    model.1.push(ordinal);
                    queues.set_overruns(model.1.clone(), None, 0);
                    // For a moment the job counts twice, which can cost its key its place.
                    ahead.remove(&key);
                }
                let waits = |it: u64| model.0[it as usize].2 == State::Queued;
                match before {
                    State::Queued => queues.on_removed(ordinal, hash, waits),
                    State::Running => queues.release(ordinal, 1),
                    _ => {}
                }
                queues.set_wait(ordinal, hash, wait);
                model.0[job].2 = after;
                if model.next_of(key, limit).is_none() {
                    ahead.remove(&key);
                }
            }
            let queued = model.0.iter().filter(|it| it.2 == State::Queued).count();
            prop_assert!(has_narrow_hashes || queues.queued() == queued as u64);
        }
        (0..model.0.len()).for_each(|it| queues.set_wait(it as u64, model.0[it].1, None));
        queues.set_overruns(Vec::new(), None, 0);
        queues.clear();
        prop_assert_eq!((queues.keys.len(), queues.bytes() + queues.delayed_bytes(), queues.has_turns()), (0, 0, false));
    }
}

#[test]
fn the_order_of_the_log_counts_while_a_key_waits_for_the_disk() {
    let mut queues = open(1, None);
    queues.push(0, 7);
    let (bytes, turn) = (queues.bytes(), queues.turn(RING, 0).unwrap());
    queues.await_disk(turn, 0);
    assert_eq!(queues.bytes(), bytes + 16);
    queues.start(turn, OFFERED);
    queues.release(0, 1);
    assert_eq!(queues.bytes(), 0);
}

#[test]
fn a_key_is_kept_until_its_bucket_is_full() {
    let mut queues = open(5, Some(DispatchRate::messages_per_second(2)));
    for ordinal in 0..2 {
        queues.push(ordinal, 7);
        assert_eq!(start_all(&mut queues), [ordinal]);
        queues.release(ordinal, 1);
    }
    queues.push(2, 7);
    assert!(start_all(&mut queues).is_empty());
    assert_eq!(queues.next_due_ns(), Some(SECOND_NS / 2));
    queues.advance(SECOND_NS / 2);
    assert_eq!(start_all(&mut queues), [2]);
    queues.release(2, 1);
    queues.advance(SECOND_NS * 3 / 2);
    assert_eq!((queues.bytes(), queues.next_due_ns()), (0, None));
    assert_eq!(queues.throttled(2 * SECOND_NS), [(1, 500_000), (0, 0)]);
}

#[test]
fn the_queue_of_a_stuck_key_is_trimmed_in_steps() {
    let mut queues = open(1, None);
    (0..10_000).for_each(|it| _ = queues.push(it, 7));
    assert_eq!(start_all(&mut queues), [0]);
    queues.begin_trim();
    assert!(queues.trim(9_000));
    while queues.trim(9_000) {}
    assert_eq!(queues.queued(), 1_000);
}

const KEY: u32 = 0x7_0007;

/// Starts the next job, and has it return at once.
fn run_and_return(queues: &mut KeyQueues, wait: Option<JobWait>) -> Option<u64> {
    let turn = queues.turn(RING, 0)?;
    queues.start(turn, OFFERED);
    queues.release(turn.ordinal, 1);
    queues.set_wait(turn.ordinal, KEY, wait);
    Some(turn.ordinal)
}

#[test]
fn retries_take_turns_with_queued_jobs_and_with_each_other_unless_the_key_keeps_its_order() {
    for (limit, expected) in [(4, [0, 0, 1, 0, 2, 1, 0, 2]), (1, [0; 8])] {
        let mut queues = open(limit, None);
        (0..3).for_each(|it| _ = queues.push(it, KEY));
        let order =
            [(); 8].map(|()| run_and_return(&mut queues, Some(JobWait::TurnOfRetry)).unwrap());
        assert_eq!(order, expected);
    }
}

#[test]
fn a_key_with_too_many_retries_starts_no_other_job_and_so_do_jobs_without_a_key() {
    for (hash, most) in [(KEY, BACKING_OFF_MAX), (0, 300)] {
        let mut queues = open(4, None);
        queues.set_keyless_waiting_max(300);
        (0..1_000).for_each(|it| _ = queues.push(it, hash));
        while let Some(turn) = queues.turn(RING, 0) {
            queues.start(turn, OFFERED);
            queues.release(turn.ordinal, 1);
            queues.set_wait(turn.ordinal, hash, Some(JobWait::Delay));
        }
        assert_eq!(queues.queued(), u64::from(1_000 - most));
        queues.set_wait(5, hash, None);
        assert_eq!(start_all(&mut queues)[0], u64::from(most));
    }
}

#[test]
fn a_key_with_only_a_delayed_job_leaves_the_table_and_keeps_its_order_in_the_next_pool() {
    let (mut closed, mut queues) = (open(1, None), open(1, None));
    closed.push(0, KEY);
    run_and_return(&mut closed, Some(JobWait::Delay));
    assert_eq!((closed.keys.len(), closed.bytes()), (0, 0));
    assert!(queues.inherit(&mut closed));
    queues.push(1, KEY);
    assert!(start_all(&mut queues).is_empty());
    assert_eq!(queues.first_unblocked(), None);
    queues.set_wait(0, KEY, Some(JobWait::TurnOfRetry));
    assert_eq!(start_all(&mut queues), [0]);
}

#[test]
fn a_retry_is_held_while_its_own_thread_and_half_of_the_places_hang() {
    let (mut queues, timeout_ns) = (open(4, None), Some(SECOND_NS));
    queues.push(0, KEY);
    for threads in 1..=2 {
        assert_eq!(start_all(&mut queues), [0]);
        queues.set_overruns(vec![0; threads], timeout_ns, 0);
        queues.release(0, 1);
        queues.set_wait(0, KEY, Some(JobWait::TurnOfRetry));
    }
    queues.push(1, KEY);
    assert_eq!(start_all(&mut queues), [1]);
    queues.set_overruns([0, 0], timeout_ns, 1);
    assert!(queues.overdue_retries(SECOND_NS).is_empty() && !queues.poll_hung_key(SECOND_NS));
    assert_eq!(queues.overdue_retries(SECOND_NS + 1), [0]);
    queues.set_overruns([0], timeout_ns, 2);
    assert_eq!(start_all(&mut queues), [0]);
    assert!(queues.overdue_retries(u64::MAX).is_empty());
}
