//! Kills a synced workload at random points. Receipted messages must survive, acked ones must not
//! return, and only published ones may be delivered.
//!
//! The test runs itself as a child, which prints `r N` when message N is receipted and `a N` when
//! its ack is durable. The parent kills it and checks the directory. Runs share the directory, so
//! recovery also sees the results of earlier recoveries.
//!
//! Environment variables:
//!
//! - `CRASH_RUNS`: number of kills (default 10; use 200 for a long run).
//! - `POWER_CUTS`: number of power cuts, which need root (default 2; use 20 for a long run).
//! - `CRASH_SEED`: random seed.
//! - `PELTON_DISK`: disk driver.
#![forbid(unsafe_code)]

mod child;
#[cfg(test)]
mod faults;
mod lives;
mod power;
#[path = "../skip.rs"]
mod skip;

#[cfg(test)]
mod tests {
    use crate::lives::{CrashLoop, Storage};
    use crate::power::LoopDisk;

    fn number(name: &str, default: u64) -> u64 {
        std::env::var(name)
            .ok()
            .and_then(|text| text.parse().ok())
            .unwrap_or(default)
    }

    fn lives(home: Storage, runs: u64) {
        end(CrashLoop::new(home, number("CRASH_SEED", 1)), runs);
    }

    fn end(mut lives: CrashLoop, runs: u64) {
        for _ in 0..runs {
            lives.end_one_and_check();
        }
        lives.report();
    }

    #[test]
    fn nothing_promised_is_lost_when_the_process_is_killed() {
        if crate::child::run_if_child() {
            return;
        }
        // The system's temporary directory may be a tmpfs.
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        lives(Storage::Directory(dir), number("CRASH_RUNS", 10));
    }

    #[test]
    fn nothing_promised_is_lost_when_the_process_is_killed_while_its_topic_moves() {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let lives = CrashLoop::moving(Storage::Directory(dir), number("CRASH_SEED", 1));
        end(lives, number("CRASH_RUNS", 10));
    }

    #[test]
    fn nothing_promised_is_lost_when_the_power_is_cut() {
        if let Some(why) = LoopDisk::missing() {
            crate::skip::skip("loop devices", why);
            return;
        }
        let disk = LoopDisk::new().expect("a loop file can be mounted");
        lives(Storage::Disk(disk), number("POWER_CUTS", 2));
        let disk = LoopDisk::new().expect("a loop file can be mounted");
        let lives = CrashLoop::moving(Storage::Disk(disk), number("CRASH_SEED", 1));
        end(lives, number("POWER_CUTS", 2));
    }
}
