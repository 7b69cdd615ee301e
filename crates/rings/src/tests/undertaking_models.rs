//! Loom models of the threads that store their own entries, and of the owner that has to store the others.
//!
//! The types are the real ones. A fault is in the order in which a model calls them.

use std::sync::Arc as StdArc;
use std::task::{Wake, Waker};

use loom::thread;

use super::loom_mutants::check_each;
use super::models::check;
use crate::cell::{Cell, RECORD};
use crate::sync::{AtomicBool, AtomicU64, Ordering};
use crate::{Passage, Rounds, Undertakings, Watermark};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    WaitsForLaterEntry,
    AdvancesWithoutWaking,
    ReadsBeforeClosing,
    ReadsBeforeAsking,
    RequestsBeforeWriting,
    BeginsAfterReading,
    KeepsBit,
    IgnoresFilledCell,
    UndertakesEarlierEntries,
    WatchesWithoutUndertakings,
}

const SLEEPS: &str = "a waiter sleeps although its entry is passed";
const UNSEEN: &str = "the owner never learns of an advance";
const UNFOLDED: &str = "a round has missed what preceded its request";
const UNWRITTEN: &str = "an entry is left to nobody";

/// Each case with its model and expected error, or `None` if it must pass.
const CASES: [(Fault, fn(Fault), Option<&str>); 16] = [
    (Fault::None, advances, None),
    (Fault::WaitsForLaterEntry, advances, Some(SLEEPS)),
    (Fault::AdvancesWithoutWaking, advances, Some(SLEEPS)),
    (Fault::None, closing, None),
    (Fault::ReadsBeforeClosing, closing, Some(UNSEEN)),
    (Fault::None, notices, None),
    (Fault::ReadsBeforeAsking, notices, Some(UNSEEN)),
    (Fault::None, rounds, None),
    (Fault::RequestsBeforeWriting, rounds, Some(UNFOLDED)),
    (Fault::BeginsAfterReading, rounds, Some(UNFOLDED)),
    (Fault::None, passing, None),
    (Fault::KeepsBit, passing, Some(UNWRITTEN)),
    (Fault::IgnoresFilledCell, passing, Some(UNWRITTEN)),
    (Fault::UndertakesEarlierEntries, passing, Some(UNWRITTEN)),
    (Fault::None, watching, None),
    (Fault::WatchesWithoutUndertakings, watching, Some(UNWRITTEN)),
];

#[test]
fn every_mutant_fails_and_the_protocols_without_fault_pass() {
    check_each(
        "tests::undertaking_models::every_mutant_fails_and_the_protocols_without_fault_pass",
        &CASES,
        |(_, _, error)| error,
        |(fault, model, _)| check(2, move || model(fault)),
    );
}

/// The owner's bit in a cell.
const OWNER: u64 = 2;

struct Tail {
    watermark: Watermark,
    undertakings: Undertakings,
    cells: [Cell; 3],
}

impl Tail {
    fn open() -> StdArc<Tail> {
        let watermark = Watermark::new(1, 0);
        watermark.set_open(true);
        StdArc::new(Tail {
            watermark,
            undertakings: Undertakings::default(),
            cells: Default::default(),
        })
    }

    /// Appends an entry, and returns its number and whether its cell had the owner's bit.
    fn append(&self) -> (u64, bool) {
        let fill = |(entry, cell): (u64, &Cell)| Some((entry, cell.fill(RECORD).ok()? == OWNER));
        (0..).zip(&self.cells).find_map(fill).unwrap()
    }

    /// Appends and undertakes an entry, as a sender that then gets stuck in its write. Returns whether it notifies
    /// the owner.
    fn append_and_undertake(&self, fault: Fault) -> bool {
        let (entry, has_duty) = self.append();
        let first = if fault == Fault::UndertakesEarlierEntries {
            0
        } else {
            entry
        };
        let is_undertaken = self
            .undertakings
            .try_undertake(&self.watermark, first..entry + 1);
        let pass_on = || {
            fault == Fault::KeepsBit
                || self.cells[entry as usize + 1].sleep(OWNER)
                || fault == Fault::IgnoresFilledCell
        };
        has_duty && !(is_undertaken && pass_on())
    }
}

fn spawn<S: 'static, T: 'static>(
    shared: &StdArc<S>,
    run: impl FnOnce(&S) -> T + 'static,
) -> thread::JoinHandle<T> {
    let shared = StdArc::clone(shared);
    thread::spawn(move || run(&shared))
}

struct Task(AtomicBool);

impl Wake for Task {
    fn wake(self: StdArc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The owner passes one entry and a sender two, while a task waits for the second.
fn advances(fault: Fault) {
    let (tail, task) = (Tail::open(), StdArc::new(Task(AtomicBool::new(false))));
    let seat = tail.watermark.join();
    let owner = spawn(&tail, |it| {
        it.watermark.advance(1);
        it.watermark.wake();
    });
    let sender = spawn(&tail, move |it| match fault {
        Fault::AdvancesWithoutWaking => it.watermark.advance_if_open(2),
        _ => _ = it.undertakings.complete(&it.watermark, 2),
    });
    let end = 2 + u64::from(fault == Fault::WaitsForLaterEntry);
    seat.register_for(&Waker::from(StdArc::clone(&task)), end);
    let passage = tail.watermark.passage(1);
    owner.join().unwrap();
    sender.join().unwrap();
    assert_eq!(tail.watermark.end(), 2, "the watermark has fallen");
    let is_woken = task.0.load(Ordering::Relaxed);
    assert!(passage == Passage::Passed || is_woken, "{SLEEPS}");
}

/// The owner closes the watermark and advances it, while a sender completes a write.
fn closing(fault: Fault) {
    let tail = Tail::open();
    let sender = spawn(&tail, |it| {
        let _ = it.undertakings.complete(&it.watermark, 2);
        it.watermark.passage(1)
    });
    let early = (fault == Fault::ReadsBeforeClosing).then(|| tail.watermark.end());
    tail.watermark.set_open(false);
    let end = early.unwrap_or_else(|| tail.watermark.end());
    tail.watermark.advance(1);
    let has_receipt = sender.join().unwrap() == Passage::Passed;
    assert_eq!(has_receipt, end == 2, "{UNSEEN}");
}

/// The owner asks for a notice before it sleeps, while a sender completes a write.
fn notices(fault: Fault) {
    let tail = Tail::open();
    let sender = spawn(&tail, |it| it.undertakings.complete(&it.watermark, 1));
    let early = (fault == Fault::ReadsBeforeAsking).then(|| tail.watermark.end());
    tail.undertakings.set_needs_notice(true);
    let end = early.unwrap_or_else(|| tail.watermark.end());
    let is_notified = sender.join().unwrap();
    assert!(is_notified || end == 1, "{UNSEEN}");
}

/// A sender writes and requests a round, while the owner serves an earlier request and perhaps this one.
fn rounds(fault: Fault) {
    let shared = StdArc::new((Rounds::default(), AtomicU64::new(0), AtomicU64::new(0)));
    shared.0.request();
    let owner = spawn(&shared, move |(rounds, written, folded)| {
        for _ in 0..2 {
            let early =
                (fault == Fault::BeginsAfterReading).then(|| written.load(Ordering::Relaxed));
            if let Some(round) = rounds.begin() {
                let seen = early.unwrap_or_else(|| written.load(Ordering::Relaxed));
                folded.store(seen, Ordering::Relaxed);
                rounds.finish(round);
            }
        }
    });
    let (rounds, written, folded) = &*shared;
    let early = (fault == Fault::RequestsBeforeWriting).then(|| rounds.request());
    written.store(1, Ordering::Relaxed);
    let round = early.unwrap_or_else(|| rounds.request());
    let is_safe = || !rounds.is_done(round) || folded.load(Ordering::Relaxed) == 1;
    assert!(is_safe(), "{UNFOLDED}");
    owner.join().unwrap();
    assert!(is_safe(), "{UNFOLDED}");
    assert!(rounds.is_done(round) || rounds.begin() == Some(round));
}

/// The owner sleeps with its bit in the first cell. One sender undertakes its entry, and another leaves its own to
/// the owner.
fn passing(fault: Fault) {
    let tail = Tail::open();
    assert!(tail.cells[0].sleep(OWNER));
    let spooling = spawn(&tail, move |it| it.append_and_undertake(fault));
    let (_, has_notified) = tail.append();
    let is_notified = spooling.join().unwrap() || has_notified;
    let is_left = tail.undertakings.leave_to_owner(&tail.watermark, 2);
    assert!(is_notified && is_left, "{UNWRITTEN}");
}

/// Like [`passing`], while the owner only begins to watch for the entries that are not undertaken.
fn watching(fault: Fault) {
    let tail = Tail::open();
    let spooling = spawn(&tail, |it| it.append_and_undertake(Fault::None));
    let other = spawn(&tail, |it| it.append().1);
    let end = tail
        .cells
        .iter()
        .take_while(|it| it.load() >= RECORD)
        .count();
    let sleeps = tail.cells[end].sleep(OWNER)
        && (fault == Fault::WatchesWithoutUndertakings
            || tail.undertakings.cover(&tail.watermark, end as u64));
    let is_notified = spooling.join().unwrap() | other.join().unwrap();
    assert!(is_notified || !sleeps, "{UNWRITTEN}");
}
