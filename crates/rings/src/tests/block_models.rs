//! Loom models of a block's cells and of the revocable cursor, and their faulty variants.
//!
//! Each model runs on the real type, and on a minimal copy with one selectable fault, which loom must
//! reject.

use loom::thread::{self, Thread};

use super::loom_mutants::check_each;
use super::models::check;
use crate::RevocableCursor;
use crate::cell::{Cell, RECORD, SEAL};
use crate::sync::{Arc, AtomicU64, Ordering, UnsafeCell};

const SLEEPER: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    FilledRelaxed,
    LoadedRelaxed,
    FilledByStore,
    FilledOverSeal,
    SleepersDropped,
    SleepsOnFilledCell,
    PassedOverFilledCell,
    AdvancedByStore,
    AdvancedRelaxed,
    RevokedByStore,
}

const DEADLOCK: &str = "deadlock";
const RACE: &str = "Causality violation";
const LOST: &str = "a record is lost";
const TWICE: &str = "taken and dispatched";

/// Each case with its model and expected error, or `None` if it must pass.
const CASES: [(Fault, fn(Fault), Option<&str>); 13] = [
    (Fault::None, faulty_cells, None),
    (Fault::FilledRelaxed, faulty_cells, Some(RACE)),
    (Fault::LoadedRelaxed, faulty_cells, Some(RACE)),
    (Fault::FilledByStore, faulty_cells, Some("")),
    (Fault::FilledOverSeal, faulty_cells, Some(LOST)),
    (Fault::SleepersDropped, faulty_cells, Some(DEADLOCK)),
    (Fault::SleepsOnFilledCell, faulty_cells, Some(DEADLOCK)),
    (Fault::None, faulty_filters, None),
    (Fault::PassedOverFilledCell, faulty_filters, Some(DEADLOCK)),
    (Fault::None, faulty_cursor, None),
    (Fault::AdvancedByStore, faulty_cursor, Some(TWICE)),
    (Fault::AdvancedRelaxed, faulty_cursor, Some(RACE)),
    (Fault::RevokedByStore, faulty_cursor, Some(TWICE)),
];

#[test]
fn cells_order_two_writers_and_a_seal_and_wake_a_sleeper() {
    check(2, || cells(Cell::default));
}

#[test]
fn a_sleeper_is_woken_for_every_record_that_it_would_not_skip() {
    check(2, || filters(Cell::default, Fault::None));
}

#[test]
fn a_revoked_cursor_says_exactly_what_was_taken() {
    check(3, || cursor(RevocableCursor::new(0)));
}

#[test]
fn every_mutant_fails_and_the_copy_without_fault_passes() {
    check_each(
        "tests::block_models::every_mutant_fails_and_the_copy_without_fault_passes",
        &CASES,
        |(_, _, error)| error,
        |(fault, model, _)| check(2, move || model(fault)),
    );
}

fn faulty_cells(fault: Fault) {
    cells(|| Faulty(AtomicU64::new(0), fault));
}

fn faulty_filters(fault: Fault) {
    filters(|| Faulty(AtomicU64::new(0), fault), fault);
}

fn faulty_cursor(fault: Fault) {
    cursor(Faulty(AtomicU64::new(0), fault));
}

/// The bytes of a record.
struct Bytes(UnsafeCell<bool>);

// SAFETY: written before and read after a cell publishes them; that this holds is what the models
// check.
unsafe impl Sync for Bytes {}

impl Bytes {
    fn new() -> Bytes {
        Bytes(UnsafeCell::new(false))
    }

    fn write(&self) {
        // SAFETY: only one thread writes.
        self.0.with_mut(|place| unsafe { place.write(true) });
    }

    fn read(&self) {
        // SAFETY: published, and not written again.
        assert!(self.0.with(|place| unsafe { place.read() }));
    }
}

trait AnyCell: Send + Sync + 'static {
    fn load(&self) -> u64;
    fn fill(&self, word: u64) -> Result<u64, u64>;
    fn sleep(&self, sleeper: u64) -> bool;
}

/// Puts `word` in the first empty cell, and returns its index unless the seal came first.
fn append(cells: &[impl AnyCell], word: u64, reader: &Thread) -> Option<usize> {
    for (index, cell) in cells.iter().enumerate() {
        match cell.fill(word) {
            Ok(sleepers) => {
                if sleepers == SLEEPER {
                    reader.unpark();
                }
                return Some(index);
            }
            Err(SEAL) => break,
            Err(_) => {}
        }
    }
    None
}

/// Two writers and a seal race for the cells. The reader must see exactly the records that got one.
fn cells<C: AnyCell>(new: impl Fn() -> C) {
    let block = Arc::new(([new(), new(), new()], [Bytes::new(), Bytes::new()]));
    let shared = Arc::clone(&block);
    // The reader joins nobody: loom takes a late `unpark` for the end of whatever it waits for.
    let reader = thread::spawn(move || {
        let ((cells, bytes), mut found) = (&*shared, [None; 2]);
        for (index, cell) in cells.iter().enumerate() {
            let word = loop {
                match cell.load() {
                    word @ SEAL.. => break word,
                    _ if cell.sleep(SLEEPER) => thread::park(),
                    _ => {}
                }
            };
            if word < RECORD {
                break;
            }
            bytes[word as usize & 1].read();
            found[word as usize & 1] = Some(index);
        }
        found
    });
    let writers = [0, 1].map(|writer: usize| {
        let (block, reader) = (Arc::clone(&block), reader.thread().clone());
        thread::spawn(move || {
            block.1[writer].write();
            append(&block.0, RECORD | writer as u64, &reader)
        })
    });
    let end = append(&block.0, SEAL, reader.thread());
    let appended = writers.map(|it| it.join().unwrap());
    assert_eq!(end, Some(appended.iter().flatten().count()), "{LOST}");
    assert_eq!(reader.join().unwrap(), appended, "{LOST}");
}

/// Two readers each want the record of one writer. A writer wakes its own reader, and moves the
/// other's bit to the next cell. The second writer then seals the block, which wakes everyone.
fn filters<C: AnyCell>(new: impl Fn() -> C, fault: Fault) {
    let cells = Arc::new([new(), new(), new()]);
    let readers = [0, 1].map(|reader: u64| {
        let cells = Arc::clone(&cells);
        thread::spawn(move || {
            let wait = |cell: &C| loop {
                match cell.load() {
                    word @ SEAL.. => break word,
                    _ if cell.sleep(1 << reader) => thread::park(),
                    _ => {}
                }
            };
            let mut records = cells.iter().map(wait).take_while(|&word| word >= RECORD);
            records.any(|word| word == RECORD | reader)
        })
    });
    let threads = readers.each_ref().map(|it| it.thread().clone());
    let write = move |word: u64| {
        let fill = |(index, cell): (usize, &C)| match cell.fill(word) {
            Ok(sleepers) => Some(Some((index, sleepers))),
            Err(SEAL) => Some(None),
            Err(_) => None,
        };
        let Some((index, mut sleepers)) = cells.iter().enumerate().find_map(fill).flatten() else {
            return false;
        };
        let skipping = sleepers & !(1 << (word & 1));
        if word >= RECORD
            && skipping != 0
            && (cells[index + 1].sleep(skipping) || fault == Fault::PassedOverFilledCell)
        {
            sleepers &= !skipping;
        }
        let woken = (threads.iter().zip([1, 2])).filter(|(_, bit)| sleepers & bit != 0);
        woken.for_each(|(thread, _)| thread.unpark());
        true
    };
    let first = thread::spawn({
        let write = write.clone();
        move || write(RECORD)
    });
    let second = write(RECORD | 1);
    write(SEAL);
    let written = [first.join().unwrap(), second];
    assert_eq!(readers.map(|it| it.join().unwrap()), written, "{LOST}");
}

trait AnyCursor: Send + Sync + 'static {
    fn advance(&self, from: u64, to: u64) -> bool;
    fn position(&self) -> u64;
    fn revoke(&self);
}

/// A reader takes two records while the owner revokes the cursor.
fn cursor(cursor: impl AnyCursor) {
    let shared = Arc::new((cursor, [Bytes::new(), Bytes::new()]));
    let reader = {
        let shared = Arc::clone(&shared);
        thread::spawn(move || {
            let take = |&at: &u64| {
                // Stands for a record that the reader has acquired and the owner has not.
                shared.1[at as usize].write();
                shared.0.advance(at, at + 1)
            };
            (0..2).take_while(take).count() as u64
        })
    };
    let (cursor, bytes) = &*shared;
    cursor.revoke();
    let dispatched_from = cursor.position();
    (bytes[..dispatched_from as usize].iter()).for_each(Bytes::read);
    assert_eq!(reader.join().unwrap(), dispatched_from, "{TWICE}");
}

impl AnyCell for Cell {
    fn load(&self) -> u64 {
        Cell::load(self)
    }

    fn fill(&self, word: u64) -> Result<u64, u64> {
        Cell::fill(self, word)
    }

    fn sleep(&self, sleeper: u64) -> bool {
        Cell::sleep(self, sleeper)
    }
}

impl AnyCursor for RevocableCursor {
    fn advance(&self, from: u64, to: u64) -> bool {
        RevocableCursor::advance(self, from, to)
    }

    fn position(&self) -> u64 {
        RevocableCursor::position(self)
    }

    fn revoke(&self) {
        RevocableCursor::revoke(self);
    }
}

/// The copy of a cell or a cursor.
struct Faulty(AtomicU64, Fault);

impl Faulty {
    fn order(&self, usual: Ordering, relaxed_by: Fault) -> Ordering {
        match self.1 == relaxed_by {
            true => Ordering::Relaxed,
            false => usual,
        }
    }

    /// Replaces the word if `update` accepts it. With the fault `split_by`, that takes two steps.
    fn update(
        &self,
        order: Ordering,
        split_by: Fault,
        update: impl Fn(u64) -> Option<u64>,
    ) -> Result<u64, u64> {
        if self.1 != split_by {
            return self.0.try_update(order, Ordering::Relaxed, update);
        }
        let old = self.0.load(Ordering::Acquire);
        // Loom does not order a plain store after the other threads' changes, as a processor does.
        self.0.swap(update(old).ok_or(old)?, order);
        Ok(old)
    }
}

impl AnyCell for Faulty {
    fn load(&self) -> u64 {
        (self.0).load(self.order(Ordering::Acquire, Fault::LoadedRelaxed))
    }

    fn fill(&self, word: u64) -> Result<u64, u64> {
        let end = match self.1 {
            Fault::FilledOverSeal => RECORD,
            _ => SEAL,
        };
        let order = self.order(Ordering::AcqRel, Fault::FilledRelaxed);
        let old = self.update(order, Fault::FilledByStore, |it| (it < end).then_some(word))?;
        Ok(match self.1 {
            Fault::SleepersDropped => 0,
            _ => old,
        })
    }

    fn sleep(&self, sleeper: u64) -> bool {
        let mark = |word| (word < SEAL).then_some(word | sleeper);
        let marked = (self.0).try_update(Ordering::AcqRel, Ordering::Relaxed, mark);
        marked.is_ok() || self.1 == Fault::SleepsOnFilledCell
    }
}

const REVOKED: u64 = 1 << 63;

impl AnyCursor for Faulty {
    fn advance(&self, from: u64, to: u64) -> bool {
        let order = self.order(Ordering::AcqRel, Fault::AdvancedRelaxed);
        let advance = |it| (it == from).then_some(to);
        self.update(order, Fault::AdvancedByStore, advance).is_ok()
    }

    fn position(&self) -> u64 {
        self.0.load(Ordering::Acquire) & !REVOKED
    }

    fn revoke(&self) {
        let revoke = |it| Some(it | REVOKED);
        let _ = self.update(Ordering::AcqRel, Fault::RevokedByStore, revoke);
    }
}
