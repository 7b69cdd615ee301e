//! Loom models of two senders and a shard that have the same id to append.
//!
//! A sender that cannot mark the id, or finds the tail closed, passes its entry to the shard. Whatever the order,
//! the id must be stored exactly once.

use loom::thread;

use super::loom_mutants::check_each;
use super::models::check;
use crate::IdMarks;
use crate::cell::{Cell, RECORD, SEAL};
use crate::sync::Arc;

const ID: [u64; 2] = [7, 0];
const TWICE: &str = "the id is stored twice";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// A sender looks for the id before it occupies a slot, instead of afterwards.
    LooksFirst,
    /// The shard finds a mark without an entry, and appends without closing the tail.
    TailStaysOpen,
    /// The shard closes the tail, and does not look for the original again.
    NoSecondLook,
    /// A sender releases its mark although its append has succeeded.
    ReleasedEarly,
}

struct Tail {
    marks: IdMarks,
    cells: [Cell; 4],
}

impl Tail {
    /// Fills the first empty cell. Returns `false` if the tail is closed.
    fn fill(&self, word: u64) -> bool {
        let mut results = self.cells.iter().map(|it| it.fill(word));
        results.find(|it| *it != Err(RECORD)).unwrap().is_ok()
    }

    fn records(&self) -> usize {
        (self.cells.iter())
            .take_while(|it| it.load() == RECORD)
            .count()
    }

    /// Returns whether it has appended the entry.
    fn append(&self, fault: Fault) -> bool {
        let mark = match fault {
            Fault::LooksFirst if self.marks.may_contain(ID) => None,
            Fault::LooksFirst => self.marks.add(ID),
            _ => self.marks.try_mark(ID),
        };
        let is_appended = mark.is_some() && self.fill(RECORD);
        if let Some(mark) = mark.filter(|_| !is_appended || fault == Fault::ReleasedEarly) {
            self.marks.release(ID, mark);
        }
        is_appended
    }

    /// The shard's handling of an entry from a ring. Returns whether it has stored that outside the tail.
    fn publish(&self, fault: Fault) -> bool {
        if self.records() > 0 || self.append(Fault::None) {
            return false;
        }
        if fault == Fault::TailStaysOpen {
            return !self.fill(RECORD);
        }
        self.fill(SEAL);
        fault == Fault::NoSecondLook || self.records() == 0
    }
}

fn run(fault: Fault) {
    // A bucket has one slot here, so the second mark passes the first.
    let mut marks = IdMarks::allocate(30, [1, 1]);
    marks.clear(usize::MAX);
    let tail = Arc::new(Tail {
        marks,
        cells: Default::default(),
    });
    let senders = [(); 2].map(|()| {
        let tail = Arc::clone(&tail);
        thread::spawn(move || tail.append(fault))
    });
    let is_in_log = tail.publish(fault);
    senders.into_iter().for_each(|it| _ = it.join().unwrap());
    let stored = tail.records() + usize::from(is_in_log);
    assert!(stored > 0, "the id is lost");
    assert!(stored == 1, "{TWICE}");
}

#[test]
fn racing_duplicates_are_stored_once() {
    use Fault::{LooksFirst, NoSecondLook, ReleasedEarly, TailStaysOpen};
    check_each(
        "tests::id_mark_models::racing_duplicates_are_stored_once",
        &[
            Fault::None,
            LooksFirst,
            TailStaysOpen,
            NoSecondLook,
            ReleasedEarly,
        ],
        |fault| (fault != Fault::None).then_some(TWICE),
        |fault| check(2, move || run(fault)),
    );
}
