//! No job waits beside a free worker of its pool, unless `explain` gives a cause that is true.

use std::time::Duration;

use pelton::diagnostics::{Explanation, MemoryPart, Why};

use super::Checker;
use crate::rig::event::Moment;
use crate::rig::history::History;
use crate::rig::process::Process;

/// A subscription that waits for memory has a pass within this time after some is freed.
const MEMORY_RETRY: Duration = Duration::from_millis(5);

pub(super) struct FreeWorkers;

fn is_cause(why: &Why, history: &History<'_>) -> bool {
    match why {
        // A suspect of a crash waits while another runs.
        Why::CrashRecovery { waits_for, .. } => waits_for.is_some() || !history.plan.is_exact,
        _ if history.plan.is_exact => false,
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
                if let Some(entry) = history.ready(sub, *since) {
                    let whys = process.whys(sub);
                    // Asking takes simulated time, in which a token can arrive. The job is then on
                    // offer, and a worker must have been woken for it.
                    let has_new_token = history.subs[sub].has_rate
                        && !history.plan.is_exact
                        && whys.iter().any(|it| matches!(it, Why::WorkersBusy { .. }))
                        && sleepers.iter().any(|it| it.0 == sub && it.1.has_any());
                    assert!(
                        has_new_token || whys.iter().any(|it| is_cause(it, history)),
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
