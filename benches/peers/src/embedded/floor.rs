//! The least code that gives each durability. It has no acks, checksums or recovery.

use pelton::Durability;
use pelton_load::channel::peers::{self, Like, Wait};
use pelton_load::channel::{Measure, Result, Round};

use super::{BYTES, Trial};

pub fn run(trial: &Trial<'_>) -> Result<Round> {
    let (load, setup) = (trial.load, trial.setup);
    // A brief spin saves wake-ups in a stream. Between jobs or during a sync, it only costs CPU time.
    let like = Like::topic(match load.measure {
        Measure::Stream(_) => Wait::Briefly,
        _ => Wait::Recv,
    });
    match trial.durability {
        Durability::Synced if load.stores => trial.run_on(peers::storing::<BYTES>(
            like,
            setup.dir()?,
            load.threads,
            1,
        )?),
        Durability::Synced => trial.run_on(peers::synced::<BYTES>(like, setup.dir()?, 1)?),
        Durability::Written => trial.run_on(peers::written::<BYTES>(like, setup.dir()?)?),
        _ => trial.run_on(peers::channel::<BYTES>(like, 1, 1)),
    }
}
