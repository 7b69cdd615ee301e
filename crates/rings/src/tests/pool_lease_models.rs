//! Loom models of a pool's read lease, with two workers and a thread that is the producer and then the shard.
//!
//! The cells, the cursor, the offers and the idle set are the real types. The steps that combine them are
//! those of `PoolLease` in `pelton-storage` and of `OnAppend` in `pelton-shard`, within one block.

use std::sync::Arc as StdArc;

use loom::thread;

use super::idle_models::wake;
use super::loom_mutants::check_each;
use super::models::check;
use super::offer_models::{First, publish, take};
use crate::cell::{Cell, RECORD};
use crate::sync::{AtomicBool, AtomicU64, Ordering};
use crate::{IdleSet, OfferReader, RevocableCursor, Seat, offers};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The producer wakes a worker, and leaves it to that one to set the bit in the next cell.
    WakerDoesNotArm,
    /// A worker sets the lease's bit before it counts as waiting.
    ArmedBeforeWait,
    /// A worker keeps an entry although its claim has failed.
    LostClaimKept,
    /// The shard reads the cursor before it revokes the lease.
    ReadBeforeRevocation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scenario {
    /// Both entries are appended under the lease.
    Leased,
    /// The lease is revoked after the first entry, and a pass offers the untaken ones.
    Revoked,
}

/// One for each worker.
const ENTRIES: u32 = 2;
const LEASE_BIT: u64 = 2;

const SLEEPS: &str = "a worker sleeps beside an entry";
const NOT_ONCE: &str = "an entry is lost or claimed twice";

const CASES: [(Scenario, Option<(Fault, &str)>); 6] = [
    (Scenario::Leased, None),
    (Scenario::Revoked, None),
    (Scenario::Leased, Some((Fault::WakerDoesNotArm, SLEEPS))),
    (Scenario::Leased, Some((Fault::ArmedBeforeWait, SLEEPS))),
    (Scenario::Leased, Some((Fault::LostClaimKept, NOT_ONCE))),
    (
        Scenario::Revoked,
        Some((Fault::ReadBeforeRevocation, NOT_ONCE)),
    ),
];

struct Pool {
    cells: [Cell; ENTRIES as usize + 1],
    cursor: RevocableCursor,
    counted: AtomicU64,
    offers: OfferReader<First>,
    /// Whether each worker has been woken.
    idle: IdleSet<AtomicBool>,
    fault: Option<Fault>,
}

impl Pool {
    fn has_record(&self, ordinal: u64) -> bool {
        self.cells[ordinal as usize].load() == RECORD
    }

    /// `PoolLease::arm`, and the wake-ups that it asks for.
    fn arm(&self) {
        let mut end = self.cursor.position();
        let from = end.max(self.counted.load(Ordering::Acquire));
        while !self.cursor.is_revoked() && !self.cells[end as usize].sleep(LEASE_BIT) {
            end += 1;
        }
        let counted = from.max(self.counted.fetch_max(end, Ordering::AcqRel));
        if end > counted {
            self.idle.wake((end - counted) as u32, wake);
        }
    }

    /// An append, and `OnAppend`.
    fn append(&self, ordinal: usize) {
        if self.cells[ordinal].fill(RECORD) == Ok(LEASE_BIT) && self.idle.waiting() > 0 {
            match self.fault {
                Some(Fault::WakerDoesNotArm) => self.idle.wake(1, wake),
                _ => self.arm(),
            }
        }
    }

    /// `PoolReader::look` and `PoolLease::claim`, or else an offer.
    fn claim(&self) -> Option<u32> {
        loop {
            let ordinal = self.cursor.position();
            let has_record = self.has_record(ordinal);
            if self.cursor.is_revoked() {
                return take(&self.offers).map(|(entry, _)| entry);
            }
            if !has_record {
                return None;
            }
            if self.cursor.advance(ordinal, ordinal + 1) || self.fault == Some(Fault::LostClaimKept)
            {
                return Some(ordinal as u32);
            }
        }
    }

    fn has_entry(&self) -> bool {
        !self.offers.is_empty() || {
            let ordinal = self.cursor.position();
            !self.cursor.is_revoked() && self.has_record(ordinal)
        }
    }

    /// One poll of a worker, which is left waiting if it finds no entry.
    fn poll(&self, seat: &Seat<AtomicBool>) -> Option<u32> {
        if self.fault == Some(Fault::ArmedBeforeWait) {
            self.arm();
            seat.begin_wait();
        } else {
            seat.begin_wait();
            self.arm();
        }
        self.claim()
            .inspect(|_| seat.end_wait(&self.idle, || self.has_entry(), wake))
    }
}

fn run(scenario: Scenario, fault: Option<Fault>) {
    let (mut writer, offers) = offers(2);
    let pool = StdArc::new(Pool {
        cells: Default::default(),
        cursor: RevocableCursor::new(0),
        counted: AtomicU64::new(0),
        offers,
        idle: IdleSet::default(),
        fault,
    });
    let workers = [pool.idle.join(), pool.idle.join()].map(|seat| {
        let pool = pool.clone();
        thread::spawn(move || (pool.poll(&seat), seat))
    });

    pool.append(0);
    if scenario == Scenario::Leased {
        pool.append(1);
    } else {
        let early = (fault == Some(Fault::ReadBeforeRevocation)).then(|| pool.cursor.position());
        pool.cursor.revoke();
        let taken = early.unwrap_or_else(|| pool.cursor.position()) as u32;
        publish(&mut writer, taken..ENTRIES).unwrap();
        pool.idle.wake(ENTRIES - taken, wake);
    }

    let mut claimed = Vec::new();
    for (entry, is_woken) in workers.map(|it| it.join().unwrap()) {
        assert!(
            entry.is_some() || is_woken.load(Ordering::Relaxed),
            "{SLEEPS}"
        );
        claimed.extend(entry);
    }
    claimed.extend(std::iter::from_fn(|| pool.claim()));
    claimed.sort_unstable();
    assert_eq!(claimed, [0, 1], "{NOT_ONCE}");
}

#[test]
fn each_entry_is_claimed_once_and_no_worker_sleeps_beside_one() {
    check_each(
        "tests::pool_lease_models::each_entry_is_claimed_once_and_no_worker_sleeps_beside_one",
        &CASES,
        |(_, fault)| fault.map(|it| it.1),
        |(scenario, fault)| check(2, move || run(scenario, fault.map(|it| it.0))),
    );
}
