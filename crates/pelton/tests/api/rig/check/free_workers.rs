//! No job waits beside a free worker of its pool, unless `explain` gives a cause that is true. The search after a
//! crash is one only for suspects.

use std::time::Duration;

use pelton::diagnostics::{Explanation, MemoryPart, Why};

use super::Checker;
use crate::rig::event::Moment;
use crate::rig::history::History;
use crate::rig::process::Process;

/// A subscription that waits for memory has a pass within this time after some is freed.
const MEMORY_RETRY: Duration = Duration::from_millis(5);

pub(super) struct FreeWorkers;

/// Returns whether a job was sent after the last crash, and need not follow one that was sent before.
fn is_above_suspicion(sub: usize, entry: usize, history: &History<'_>) -> bool {
    let plan = &history.plan.subs[sub];
    let key_of = |it: usize| plan.limited_key(history.entries[it].key);
    let is_old = |it: usize| history.entries[it].run < history.restarts;
    let mut unfinished = (history.subs[sub].jobs.iter()).filter(|it| !it.1.is_finished());
    let may_follow = plan.is_keyed_pool()
        && unfinished.any(|(&it, _)| is_old(it) && key_of(it) == key_of(entry));
    !is_old(entry) && !may_follow && history.entries[entry].original.is_none()
}

fn is_cause(why: &Why, may_be_suspect: bool, history: &History<'_>) -> bool {
    match why {
        // A suspect of a crash waits while another runs.
        Why::CrashRecovery {
            waits_for: Some(_), ..
        } => may_be_suspect,
        _ if history.plan.is_exact => false,
        // The search waits for its records.
        Why::CrashRecovery { .. } => true,
        // `Rates` checks this one.
        Why::RateLimited { .. } => true,
        // The history does not know every job of a key.
        Why::KeyBusy { .. } | Why::KeyRateLimited { .. } | Why::KeyLookAheadFull { .. } => true,
        Why::MemoryFull { .. } | Why::DeadLetterBlocked { .. } | Why::Moving { .. } => true,
        _ => false,
    }
}

impl Checker for FreeWorkers {
    fn probe(&mut self, moment: &Moment, history: &History<'_>, process: &mut Process<'_>) {
        if let Moment::Rested {
            since,
            free,
            sleepers,
        } = moment
        {
            for &sub in free {
                let sound = (history.all_ready(sub, *since))
                    .find(|&it| is_above_suspicion(sub, it, history));
                if let Some(entry) = sound.or_else(|| history.ready(sub, *since)) {
                    let whys = process.whys(sub);
                    // Asking takes simulated time, in which a token can arrive. The job is then on
                    // offer, and a worker must have been woken for it.
                    let has_new_token = history.subs[sub].rate.is_some()
                        && !history.plan.is_exact
                        && whys.iter().any(|it| matches!(it, Why::WorkersBusy { .. }))
                        && sleepers.iter().any(|it| it.0 == sub && it.1.has_any());
                    assert!(
                        has_new_token
                            || whys.iter().any(|it| is_cause(it, sound.is_none(), history)),
                        "a worker of s{sub} sleeps beside entry {entry}: {whys:?}"
                    );
                }
            }
        }
        if let Moment::Rested { .. } | Moment::Paused { .. } = moment
            && process.explain().iter().any(waits_for_free_memory)
        {
            // The memory may have been freed just now.
            process.run_for(MEMORY_RETRY);
            let waiting = process.explain().into_iter().find(waits_for_free_memory);
            assert!(
                waiting.is_none(),
                "jobs wait for memory that is free: {waiting:?}"
            );
        }
    }
}

/// Subscriptions wait for the memory of tracking only while half of it is in use.
fn waits_for_free_memory(explanation: &Explanation) -> bool {
    explanation.reasons.iter().any(|it| match it.why {
        Why::MemoryFull {
            part: MemoryPart::Tracking,
            used_bytes,
            limit,
            ..
        } => 2 * used_bytes < limit,
        _ => false,
    })
}
