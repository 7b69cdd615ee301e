//! No job waits beside a free worker of its pool, unless `explain` gives a cause that is true.

use pelton::{MemoryPart, Why};

use super::Checker;
use crate::rig::event::Moment;
use crate::rig::history::History;
use crate::rig::process::Process;

pub(super) struct FreeWorkers;

fn is_cause(why: &Why, history: &History<'_>) -> bool {
    match why {
        // A suspect of a crash runs alone.
        Why::CrashRecovery { suspect, .. } => suspect.is_some() || !history.plan.is_exact,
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
        if let Moment::Rested { .. } | Moment::Paused { .. } = moment {
            for explanation in process.explain() {
                for reason in &explanation.reasons {
                    // Subscriptions wait only while half of that part is in use.
                    if let Why::MemoryFull {
                        part: MemoryPart::Tracking,
                        used_bytes,
                        limit,
                        ..
                    } = reason.why
                    {
                        assert!(
                            2 * used_bytes >= limit,
                            "jobs wait for memory that is free: {explanation:?}"
                        );
                    }
                }
            }
        }
    }
}
