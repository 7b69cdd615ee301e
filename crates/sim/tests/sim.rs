//! Runs the simulator over many seeds.
//!
//! Environment variables:
//!
//! - `PELTON_SIM_SEEDS`: number of seeds (default 20).
//! - `PELTON_SIM_FIRST`: first seed.
//! - `PELTON_SIM_STEPS`: steps per seed.
//! - `PELTON_SIM_SEED`: the seed for the `replay` tests.
#![forbid(unsafe_code)]

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

    use pelton_sim::{
        Failure, Totals, run_moves, run_packs, run_seed, run_stored_tails, run_tails, run_times,
    };

    const SEEDS: u64 = 20;
    const STEPS: u64 = 400;

    /// A scenario, called with a seed and a step count.
    type Run = fn(u64, usize) -> Result<Totals, Box<Failure>>;

    fn number(name: &str) -> Option<u64> {
        std::env::var(name).ok().and_then(|text| text.parse().ok())
    }

    fn steps() -> usize {
        number("PELTON_SIM_STEPS").unwrap_or(STEPS) as usize
    }

    /// Shrinking takes much longer than the search, so the seed is printed first. `tests/mutants.sh`
    /// stops at that line.
    fn fail(failure: Failure) -> ! {
        eprintln!("\nseed {}: {}", failure.seed, failure.violation.rule);
        panic!("{}", failure.shrink())
    }

    /// Runs the seeds in parallel and stops at the first failure.
    fn run_seeds(run: Run, first: u64, count: u64) -> Result<Totals, Box<Failure>> {
        let (next, failed) = (AtomicU64::new(0), AtomicBool::new(false));
        let some = || -> Result<Totals, Box<Failure>> {
            let mut sum = Totals::default();
            loop {
                let at = next.fetch_add(1, Ordering::Relaxed);
                if at >= count || failed.load(Ordering::Relaxed) {
                    return Ok(sum);
                }
                let totals = run(first + at, steps());
                let totals = totals.inspect_err(|_| failed.store(true, Ordering::Relaxed))?;
                sum += totals;
            }
        };
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        std::thread::scope(|scope| {
            let all: Vec<_> = (0..threads).map(|_| scope.spawn(some)).collect();
            let mut sum = Totals::default();
            for one in all {
                let totals = one.join().expect("a run catches its panics")?;
                sum += totals;
            }
            Ok(sum)
        })
    }

    /// Runs one in `share` of the seeds.
    fn run_all(run: Run, share: u64) -> Totals {
        run_count(
            run,
            number("PELTON_SIM_SEEDS").unwrap_or(SEEDS).div_ceil(share),
        )
    }

    fn run_count(run: Run, count: u64) -> Totals {
        match run_seeds(run, number("PELTON_SIM_FIRST").unwrap_or(0), count) {
            Ok(totals) => {
                println!("{count} seeds: {totals:?}");
                totals
            }
            Err(failure) => fail(*failure),
        }
    }

    fn run_again(run: Run) {
        let Some(seed) = number("PELTON_SIM_SEED") else {
            return;
        };
        if let Err(failure) = run(seed, steps()) {
            fail(*failure);
        }
    }

    #[test]
    fn every_rule_holds_in_every_world() {
        let totals = run_all(run_seed, 1);
        assert!(totals.rewinds > 0 && totals.stale_nacks > 0);
    }

    #[test]
    fn every_rule_of_times_and_dead_letters_holds() {
        run_all(run_times, 1);
    }

    #[test]
    fn migration_keeps_confirmed_data_across_crashes() {
        run_all(run_moves, 1);
    }

    #[test]
    fn collection_keeps_confirmed_data_across_crashes() {
        // Each seed writes several times as much as in the other scenarios.
        let totals = run_all(run_packs, 4);
        assert!((1..totals.packs).contains(&totals.packs_in_place));
        assert!(totals.pages > 0 && totals.moves > 0);
    }

    #[test]
    fn shared_tails_behave_like_rings() {
        let totals = run_all(run_tails, 1);
        assert!(totals.appended > totals.entries / 4 && totals.leased > totals.delivered / 16);
        assert!(totals.switches > 0 && totals.revocations > 0 && totals.moves > 0);
        assert!(totals.taken_by_turn > 0 && totals.taken_by_key > 0);
        assert!(totals.rated > 0 && totals.timed > 0 && totals.expired > 0 && totals.freed > 0);
        assert!(totals.numbered > 0 && totals.duplicates > 0 && totals.under_quota > 0);
        assert!(totals.marked > 0);
    }

    #[test]
    #[ignore = "needs many seeds to reach its cases; the campaign `sim` runs it"]
    fn stored_tails_keep_confirmed_data_across_crashes() {
        // Only about one seed in fifteen tears a frame.
        let count = number("PELTON_SIM_SEEDS").unwrap_or(4 * SEEDS);
        let totals = run_count(run_stored_tails, count);
        assert!(totals.passed > totals.entries / 16 && totals.mapped > totals.entries / 32);
        assert!(totals.leased > 0 && totals.revocations > 0 && totals.duplicates > 0);
        assert!(totals.unknown > 0 && totals.replayed > 0 && totals.recovered > 0);
        assert!(totals.spooled > 0 && totals.replayed_frames > 0 && totals.left_to_paused > 0);
        assert!(totals.late_frames > 0 && totals.spool_faults > 0 && totals.torn_frames > 0);
    }

    #[test]
    fn regression_seeds_pass() {
        let general = [
            3_415,
            3_568,
            3_903,
            4_966,
            4_991,
            19_726,
            47_321,
            702_411,
            109_987_342_036,
            571_660_693_399,
        ]
        .map(|seed| (run_seed as Run, seed));
        let others: [(Run, u64); _] = [
            (run_packs, 97),
            (run_packs, 76),
            (run_times, 7_756),
            (run_times, 534_975_391_397),
            (run_moves, 3_601),
            (run_packs, 623),
            (run_packs, 718),
            (run_stored_tails, 109_987_329_943),
            (run_tails, 8_224),
            (run_tails, 2_680),
            (run_tails, 7_929),
            (run_tails, 1_746),
            (run_tails, 8_704),
            (run_tails, 109_987_330_382),
            (run_tails, 109_987_336_341),
        ];
        for (run, seed) in general.into_iter().chain(others) {
            if let Err(failure) = run(seed, STEPS as usize) {
                fail(*failure);
            }
        }
    }

    #[test]
    fn replay_moves() {
        run_again(run_moves);
    }

    #[test]
    fn replay_packs() {
        run_again(run_packs);
    }

    #[test]
    fn replay_tails() {
        run_again(run_tails);
    }

    #[test]
    fn replay_stored_tails() {
        run_again(run_stored_tails);
    }

    #[test]
    fn replay() {
        run_again(run_seed);
    }

    #[test]
    fn replay_times() {
        run_again(run_times);
    }
}
