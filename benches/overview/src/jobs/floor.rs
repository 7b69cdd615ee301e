//! The least code that gives each durability. It has no acks, checksums or recovery.

use pelton::Durability;

use super::{BYTES, TRANSACTION_JOBS, Trial};
use crate::peers::{self, Like, Wait};
use crate::{Measure, Result, Round};

/// Receives from a channel, which a durable queue's sender fills after it has written.
pub fn run(trial: &Trial<'_>) -> Result<Round> {
    let (load, durability) = (trial.load, trial.durability);
    let is_paced = matches!(load.measure, Measure::Paced { .. });
    let waits_for_syncs = load.stores && durability == Durability::Synced;
    // A brief spin saves wake-ups in a stream. Between jobs or during a sync, it only costs CPU time.
    let like = Like::topic(match load.measure {
        _ if is_paced || waits_for_syncs => Wait::Recv,
        Measure::Stream(_) => Wait::Pausing,
        _ => Wait::Briefly,
    });
    if durability == Durability::Memory {
        return trial.run_on(peers::channel::<BYTES>(like, 1, 1));
    }
    let dir = trial.setup.dir()?;
    // A commit thread pays off only if senders can prepare the next commit during a sync.
    if load.threads > 1 {
        trial.run_on(peers::storing::<BYTES>(like, dir, load.threads, 1)?)
    } else if durability == Durability::Synced && !is_paced && !load.stores {
        trial.run_on(peers::synced::<BYTES>(like, dir, 1)?)
    } else {
        let jobs_max = trial.jobs_per_commit(TRANSACTION_JOBS);
        trial.run_on(peers::committing::<BYTES>(like, dir, durability, jobs_max)?)
    }
}
