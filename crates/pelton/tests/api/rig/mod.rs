//! The rig of the seeded tests: a random program on a simulated engine, and a checker for each
//! promise.
//!
//! A *preset* draws a [`Plan`] for each seed. A [`Run`] takes the plan's steps on one [`process`],
//! until that ends and the next starts on the same disks. What the program does and sees becomes an
//! [`event`]. The [`check`]ers compare it with the [`history`], and question the engine between
//! steps. A campaign with at least the first ten seeds, as with `PELTON_FULL_LOADS=1`, also fails
//! if it has not reached its [`marks`].
//!
//! | To add | Change |
//! |---|---|
//! | An option | A field in `plan.rs`, its draw in `all_random.rs`, and a row in `marks.rs` |
//! | An action | A `Step`, and its arm in `steps/mod.rs` |
//! | An outcome of a job | A `Fate`, also in `label.rs`, and its arm in `callback::job` |
//! | A promise | A file in `check/` |
//! | A seed that has failed | The call of [`regressions`] beside its preset |
//!
//! `PELTON_SIM_SEEDS=N` runs N seeds, or a few times as many for a preset that is quick.
//! `PELTON_SIM_FIRST=N` chooses other seeds.
//! `PELTON_SIM_SEED=N` replays one, and prints its steps and events.

mod callback;
mod check;
mod dice;
mod event;
mod history;
mod judge;
mod label;
mod marks;
mod member;
mod plan;
mod presets;
mod process;
mod run;
mod step;
mod steps;
mod task;

use std::sync::mpsc;
use std::thread::available_parallelism;

use pelton::Engine;
use pelton::simulation::Simulation;

use self::check::{Checker, Weighed};
use self::event::Moment;
use self::judge::Judge;
use self::marks::Marks;
use self::plan::Plan;
use self::run::Run;
use self::step::{Ending, Step};
use crate::common::{SEEDS_FULL, check_seeds_on, seeds};

/// The threads of one campaign. Several campaigns run at a time, and each run has its disks in memory.
const THREADS_MAX: usize = 4;

/// Draws a plan, and may add checkers to the general ones.
type Preset = fn(&Simulation, &mut Vec<Box<dyn Checker>>) -> Plan;

/// Runs a preset for `factor` times the usual seeds. Together they must reach the marks `required`.
fn campaign(preset: Preset, factor: u64, required: &[&str]) {
    // On one thread, the longest campaign would go on alone long after all other tests.
    let threads = available_parallelism().map_or(1, |it| it.get().min(THREADS_MAX));
    let (report, reports) = mpsc::channel();
    check_seeds_on(threads, seeds(factor), |seed| {
        let mut marks = Marks::default();
        run(seed, preset, &mut marks);
        report.send(marks).unwrap();
    });
    let marks = reports.try_iter().fold(Marks::default(), Marks::merge);
    println!("{marks:?}");
    // The seeds of the full volume are known to reach every mark. Others can miss a rare one.
    if seeds(1).start == 0 && seeds(1).end >= SEEDS_FULL {
        marks.check(required);
    }
}

/// Runs the seeds with which a preset has found a fault of the engine.
fn regressions(preset: Preset, seeds: &[u64]) {
    for &seed in seeds {
        println!("PELTON_SIM_SEED={seed}");
        run(seed, preset, &mut Marks::default());
    }
}

fn run(seed: u64, preset: Preset, marks: &mut Marks) {
    let (world, mut checkers) = (Engine::simulated(seed), check::general());
    let plan = preset(&world, &mut checkers);
    let mut world = world
        .memory_backlog_bytes(plan.memory_bytes as u64)
        .tracking_bytes(plan.tracking_bytes as u64)
        .id_bytes(plan.id_bytes as u64)
        .segment_bytes(plan.segment_bytes as u64)
        .prepare(plan.is_prepared)
        .mapped_tail(plan.is_mapped)
        // An engine with threads lingers, and a driven one does not.
        .lingering(!seed.is_multiple_of(3));
    // Few plans send a real stream. With these seeds, every write of a durable topic opens its tail.
    if seed % 2 == 1 {
        world = world.tail_entries(1);
    }
    let mut judge = Judge::new(&plan, checkers);
    if judge.is_verbose {
        println!("{plan:?}");
    }
    marks.on_plan(&plan);
    let mut endings = plan.endings.iter();
    for round in 0.. {
        let mut run = Run::start(&world, &mut judge, marks, round == 0);
        run.take_random_steps();
        if let Some(&ending) = endings.next() {
            // The report takes a few turns, so most kills come without one.
            let is_weighed =
                ending == Ending::Kill && !run.is_killed && (seed / 2 + round).is_multiple_of(2);
            let mut weighed = is_weighed.then(|| Weighed::new(&mut run.process));
            // These leave work in flight for the kill, so the report comes before them if it can.
            run.take_last_steps();
            if let Some(weighed) = weighed.as_mut().filter(|_| !run.is_killed) {
                weighed.renew(&mut run.process);
            }
            run.end(ending);
            weighed.into_iter().for_each(|it| it.check(&plan));
            continue;
        }
        if !plan.reads_backlogs {
            run.step(Step::Drain);
        }
        if !run.is_killed && (!run.is_broken() || plan.reads_backlogs) {
            return run.probe(Moment::Finished);
        }
        run.take_last_steps();
        run.end(Ending::PowerCut);
    }
}
