//! Entry points that run a scenario and report or shrink its failure.

use std::cell::Cell;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

use crate::check::Violation;
use crate::scenario::general::World;
use crate::scenario::tails::Store;
use crate::scenario::{Totals, migration, packs, tails, timing};
use crate::shrink;
use crate::steps::{Step, from_bytes, from_seed, run_steps};

/// The scenario that interprets the steps.
#[derive(Clone, Copy, Debug)]
enum Kind {
    All,
    Times,
    Moves,
    Packs,
    Tails,
    StoredTails,
}

/// A run that violated an invariant.
#[derive(Clone, Debug)]
pub struct Failure {
    kind: Kind,
    /// Seed of the scenario's configuration.
    pub seed: u64,
    /// Length of the original run.
    pub steps: usize,
    /// The first violation.
    pub violation: Violation,
    /// The steps up to the violation, minimized by [`Failure::shrink`].
    trace: Vec<Step>,
}

/// Runs `steps` seeded steps of the general scenario, then drains all topics.
///
/// # Errors
/// Returns the first violated invariant.
pub fn run_seed(seed: u64, steps: usize) -> Result<Totals, Box<Failure>> {
    run(Kind::All, seed, steps, from_seed(seed, steps))
}

/// Like [`run_seed`], for delayed delivery, expiry and dead letters.
///
/// # Errors
/// Returns the first violated invariant.
pub fn run_times(seed: u64, steps: usize) -> Result<Totals, Box<Failure>> {
    run(Kind::Times, seed, steps, from_seed(seed, steps))
}

/// Like [`run_seed`], for topic migration.
///
/// # Errors
/// Returns the first violated invariant.
pub fn run_moves(seed: u64, steps: usize) -> Result<Totals, Box<Failure>> {
    run(Kind::Moves, seed, steps, from_seed(seed, steps))
}

/// Like [`run_seed`], for packs and the paged index.
///
/// # Errors
/// Returns the first violated invariant.
pub fn run_packs(seed: u64, steps: usize) -> Result<Totals, Box<Failure>> {
    run(Kind::Packs, seed, steps, from_seed(seed, steps))
}

/// Like [`run_seed`], for the shared tail of a memory topic and its read leases.
///
/// # Errors
/// Returns the first violated invariant.
pub fn run_tails(seed: u64, steps: usize) -> Result<Totals, Box<Failure>> {
    run(Kind::Tails, seed, steps, from_seed(seed, steps))
}

/// Like [`run_tails`], for a durable topic whose tail has a watermark or is mapped, through crashes.
///
/// # Errors
/// Returns the first violated invariant.
pub fn run_stored_tails(seed: u64, steps: usize) -> Result<Totals, Box<Failure>> {
    run(Kind::StoredTails, seed, steps, from_seed(seed, steps))
}

/// Decodes fuzzer input into steps and runs them. The first two bytes are the seed.
///
/// # Errors
/// Returns the first violated invariant.
pub fn run_bytes(bytes: &[u8]) -> Result<Totals, Box<Failure>> {
    let Some((seed, rest)) = bytes.split_first_chunk() else {
        return Ok(Totals::default());
    };
    let steps = from_bytes(rest);
    let seed = u64::from(u16::from_le_bytes(*seed));
    run(Kind::All, seed, steps.len(), steps)
}

fn run(kind: Kind, seed: u64, count: usize, mut steps: Vec<Step>) -> Result<Totals, Box<Failure>> {
    try_steps(kind, seed, &steps).map_err(|(at, violation)| {
        steps.truncate(at + 1);
        Box::new(Failure {
            kind,
            seed,
            steps: count,
            violation,
            trace: steps,
        })
    })
}

impl Failure {
    /// Removes steps until no single one can be dropped without losing the failure.
    #[must_use]
    pub fn shrink(mut self) -> Failure {
        let rule = self.violation.rule;
        let mut violation = self.violation.clone();
        self.trace = shrink::shortest(self.trace, |steps| {
            match try_steps(self.kind, self.seed, steps) {
                Err((_, found)) if found.rule == rule => {
                    violation = found;
                    true
                }
                _ => false,
            }
        });
        self.violation = violation;
        self
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Violation { rule, what } = &self.violation;
        writeln!(f, "seed {}: {rule}: {what}", self.seed)?;
        let test = match self.kind {
            Kind::All => "replay",
            Kind::Times => "replay_times",
            Kind::Moves => "replay_moves",
            Kind::Packs => "replay_packs",
            Kind::Tails => "replay_tails",
            Kind::StoredTails => "replay_stored_tails",
        };
        writeln!(
            f,
            "PELTON_SIM_SEED={} PELTON_SIM_STEPS={} cargo test --workspace --test sim -- --exact tests::{test} --nocapture",
            self.seed, self.steps
        )?;
        writeln!(f, "reproduced in {} steps:", self.trace.len())?;
        self.trace
            .iter()
            .try_for_each(|step| writeln!(f, "  {step:?}"))
    }
}

/// Runs the steps and the final checks, reporting a panic as a violation.
fn try_steps(kind: Kind, seed: u64, steps: &[Step]) -> Result<Totals, (usize, Violation)> {
    silence_panics();
    let at = Cell::new(0);
    let caught = catch_unwind(AssertUnwindSafe(|| {
        match kind {
            Kind::All => {}
            Kind::Times => return timing::run(seed, steps, &at),
            Kind::Moves => return migration::run(seed, steps, &at),
            Kind::Packs => return packs::run(seed, steps, &at),
            Kind::Tails => return tails::run(seed, Store::Memory, steps, &at),
            Kind::StoredTails => return tails::run(seed, Store::durable(seed), steps, &at),
        }
        let mut world = World::new(seed)?;
        run_steps(steps, &at, |step| world.step(step))?;
        world.finish()?;
        Ok(world.totals)
    }));
    let result = caught.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
        let rule = "no panic";
        let place = PLACE.take();
        let what = format!("{} {place}", text.unwrap_or_default());
        Err(Violation { rule, what })
    });
    QUIET.set(false);
    result.map_err(|violation| (at.get(), violation))
}

thread_local! {
    static QUIET: Cell<bool> = const { Cell::new(false) };
    static PLACE: Cell<String> = const { Cell::new(String::new()) };
}

/// Silences the panic hook during runs, since shrinking would print the panic on every attempt.
fn silence_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if QUIET.get() {
                PLACE.set(
                    info.location()
                        .map(|at| format!("at {at}"))
                        .unwrap_or_default(),
                );
            } else {
                usual(info);
            }
        }));
    });
    QUIET.set(true);
}
