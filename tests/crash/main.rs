//! Kills a durable workload at random points. Receipted messages must survive, acked ones must not
//! return, and only published ones may be delivered.
//!
//! The test runs itself as a child, which prints `r N` when message N is receipted and `a N` when
//! its ack is durable. The parent kills it and checks the directory. Runs share the directory, so
//! recovery also sees the results of earlier recoveries.
//!
//! Environment variables:
//!
//! - `CRASH_RUNS`: number of kills (default 5, or 10 at the full volume; use 200 for a long run).
//! - `POWER_CUTS`: number of power cuts, which need root (default 2; use 20 for a long run).
//! - `CRASH_SEED`: random seed.
//! - `PELTON_DISK`: disk driver.
#![forbid(unsafe_code)]

mod child;
mod collecting;
#[path = "../failed.rs"]
mod failed;
#[cfg(test)]
mod failed_writes;
#[cfg(test)]
mod faults;
#[path = "../first_message.rs"]
mod first_message;
#[cfg(test)]
mod full;
#[cfg(test)]
mod full_tail;
mod lives;
#[path = "../mappable.rs"]
mod mappable;
mod power;
#[path = "../ptrace.rs"]
mod ptrace;
#[path = "../skip.rs"]
mod skip;
#[path = "../snapshot.rs"]
mod snapshot;
#[path = "../spooling.rs"]
mod spooling;
#[cfg(test)]
mod spools;
#[cfg(test)]
mod steps;
mod storing;
mod upgrade;
#[path = "../volume.rs"]
mod volume;

#[cfg(test)]
mod tests {
    use crate::child::Workload;
    use crate::lives::{CrashLoop, Storage};
    use crate::power::LoopDisk;

    fn number(name: &str, default: u64) -> u64 {
        std::env::var(name)
            .ok()
            .and_then(|text| text.parse().ok())
            .unwrap_or(default)
    }

    fn kills() -> u64 {
        number("CRASH_RUNS", crate::volume::volume(5, 10))
    }

    pub(crate) fn lives(home: Storage, workload: Workload, runs: u64) {
        // The first two runs only fill the directory and time the open.
        let runs = match workload {
            Workload::Shrinking | Workload::Repairing => 3 + runs / 4,
            Workload::Upgrading => 2 + runs,
            _ => runs,
        };
        let mut lives = CrashLoop::new(home, workload, number("CRASH_SEED", 1));
        for _ in 0..runs {
            lives.end_one_and_check();
        }
        lives.report();
    }

    fn kill(workload: Workload) {
        // The system's temporary directory may be a tmpfs.
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        lives(Storage::Directory(dir), workload, kills());
    }

    fn cut_power(workloads: &[Workload]) {
        for &workload in workloads {
            let disk = match LoopDisk::new() {
                Ok(disk) => disk,
                Err(why) => return crate::skip::skip("mount", why),
            };
            lives(Storage::Disk(disk), workload, number("POWER_CUTS", 2));
        }
    }

    #[test]
    fn nothing_promised_is_lost_when_the_process_is_killed() {
        if !crate::child::run_if_child() {
            kill(Workload::Plain);
        }
    }

    #[test]
    fn nothing_promised_is_lost_when_the_process_is_killed_while_its_topic_moves() {
        kill(Workload::Moving);
    }

    #[test]
    fn nothing_promised_is_lost_when_the_process_is_killed_during_collection() {
        kill(Workload::Collecting);
    }

    #[test]
    fn nothing_promised_is_lost_when_the_process_is_killed_while_packs_move() {
        kill(Workload::MovingPacks);
    }

    #[test]
    fn nothing_promised_is_lost_when_the_process_is_killed_during_an_upgrade() {
        kill(Workload::Upgrading);
    }

    #[test]
    fn nothing_promised_is_lost_when_the_process_is_killed_while_shrinking_or_repairing() {
        kill(Workload::Shrinking);
        kill(Workload::Repairing);
    }

    #[test]
    fn nothing_promised_is_lost_when_the_process_is_killed_with_a_mapped_tail() {
        for workload in [Workload::Mapped, Workload::MappedMoving] {
            if let Some(dir) = crate::mappable::mappable_dir() {
                lives(Storage::Directory(dir), workload, kills());
            }
        }
    }

    #[test]
    fn nothing_promised_is_lost_when_the_process_is_killed_while_threads_store() {
        Workload::STORING.into_iter().for_each(kill);
    }

    #[test]
    fn nothing_promised_is_lost_when_the_power_is_cut_while_threads_store() {
        cut_power(&Workload::STORING);
    }

    #[test]
    fn nothing_promised_is_lost_when_the_power_is_cut_with_a_mapped_tail() {
        cut_power(&[Workload::Mapped]);
    }

    #[test]
    fn nothing_promised_is_lost_when_the_power_is_cut_while_shrinking_or_repairing() {
        cut_power(&[Workload::Shrinking, Workload::Repairing]);
    }

    #[test]
    fn nothing_promised_is_lost_when_the_power_is_cut() {
        cut_power(&[Workload::Plain, Workload::Moving]);
    }

    #[test]
    fn nothing_promised_is_lost_when_the_power_is_cut_during_collection() {
        cut_power(&[
            Workload::Collecting,
            Workload::MovingPacks,
            Workload::Upgrading,
        ]);
    }
}
