//! Chooses the places so that a repeated call is paused once at each of its instructions.
#![expect(
    clippy::disallowed_types,
    reason = "a signal handler needs maps whose room can be reserved"
)]

use std::collections::HashMap;
use std::fmt;
use std::num::NonZeroU64;

use super::breakpoint::Breakpoint;

/// The most instructions of a call. The signal handler must not allocate, so their room is reserved.
const STEPS_MAX: usize = 200_000;

/// The path of a call varies, so a tour ends only after this many in a row without anything new.
const QUIET_CALLS: u32 = 3;

/// One execution of an instruction within a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Visit {
    address: i64,
    /// How often the call has run it before.
    earlier: u32,
}

/// The instructions that a repeated call has run, and those at which it has been paused.
///
/// A single step takes microseconds, so stepping to every place would take quadratic time. Instead,
/// one stepped call lists the places, and each of the next calls runs to a breakpoint at one of them.
/// Such a call may take another path and miss its place. So further stepped calls pause at any place
/// that is left over, and list new ones. Without breakpoints, they do all the work.
#[derive(Debug, Default)]
pub struct Tour {
    /// The tour takes one place in this many, or all of them.
    stride: Option<NonZeroU64>,
    seed: u64,
    /// Whether each known place has had its pause.
    places: HashMap<Visit, bool>,
    /// The places that have yet to get a breakpoint.
    planned: Vec<Visit>,
    /// The place of the current call's breakpoint, and the hits that are left before it.
    target: Option<(Visit, u32)>,
    /// How often the current stepped call has run each instruction.
    runs: HashMap<i64, u32>,
    steps: usize,
    stepped_calls: u32,
    quiet_calls: u32,
}

impl Tour {
    /// Returns a tour of one place in `stride`. Any `stride` consecutive seeds together have all places.
    #[must_use]
    pub fn sample(stride: NonZeroU64, seed: u64) -> Tour {
        Tour {
            stride: Some(stride),
            seed,
            ..Tour::default()
        }
    }

    fn includes(&self, visit: Visit) -> bool {
        // Only the offset within a page is the same in every process.
        let number = visit.address.cast_unsigned() % 4_096 + u64::from(visit.earlier);
        self.stride.is_none_or(|it| number % it == self.seed % it)
    }

    /// Returns whether the last calls have run only instructions that have had their pause.
    ///
    /// # Panics
    /// If the last call was too long to be followed to its end.
    #[must_use]
    pub fn is_over(&self) -> bool {
        assert!(self.steps <= STEPS_MAX, "a call takes {} steps", self.steps);
        self.quiet_calls >= QUIET_CALLS
    }

    /// Returns the breakpoint for the next call, or `None` if that has to be stepped.
    pub(super) fn begin_call(&mut self) -> Option<Breakpoint> {
        if let Some(visit) = self.planned.pop()
            && let Some(breakpoint) = Breakpoint::at(visit.address)
        {
            self.target = Some((visit, visit.earlier));
            return Some(breakpoint);
        }
        (self.target, self.steps) = (None, 0);
        self.stepped_calls += 1;
        self.quiet_calls += 1;
        self.runs.clear();
        self.runs.reserve(STEPS_MAX);
        self.places.reserve(STEPS_MAX);
        self.planned.reserve(STEPS_MAX);
        None
    }

    /// Returns whether the call is to pause before the instruction at `address`.
    pub(super) fn pauses_at(&mut self, address: i64) -> bool {
        let visit = match &mut self.target {
            Some((visit, 0)) => *visit,
            Some((_, left)) => {
                *left -= 1;
                return false;
            }
            None => {
                self.steps += 1;
                if self.steps > STEPS_MAX {
                    return false;
                }
                let runs = self.runs.entry(address).or_default();
                let earlier = std::mem::replace(runs, *runs + 1);
                Visit { address, earlier }
            }
        };
        if !self.includes(visit) {
            return false;
        }
        match self.places.get_mut(&visit) {
            Some(true) => false,
            Some(has_paused) => {
                (*has_paused, self.quiet_calls) = (true, 0);
                true
            }
            None => {
                self.places.insert(visit, false);
                self.planned.push(visit);
                self.quiet_calls = 0;
                false
            }
        }
    }
}

impl fmt::Display for Tour {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pauses = self.places.values().filter(|&&it| it).count();
        let (left, stepped) = (self.places.len() - pauses, self.stepped_calls);
        write!(
            f,
            "{pauses} pauses, {stepped} stepped calls, {left} places on paths that did not recur"
        )
    }
}
