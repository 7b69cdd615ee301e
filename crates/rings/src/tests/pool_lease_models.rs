//! Loom models of a pool's read lease, with two workers and a thread that is the producer and then the shard.
//!
//! They run the [`SharedCursor`] of the engine on real blocks. Only the order in which a worker, a producer
//! and the shard call it is written here, and each fault is a change of that order.
//!
//! In the second model, the chain has a watermark.

use std::sync::Arc as StdArc;

use loom::thread;

use super::idle_models::wake;
use super::loom_mutants::check_each;
use super::models::check;
use super::offer_models::{First, publish, take};
use crate::sync::{Arc, AtomicBool, AtomicU64, Ordering, fence};
use crate::{
    AtomicArc, Block, BlockWriter, Found, IdleSet, Linked, OfferReader, RevocableCursor, Seat,
    Shape, SharedCursor, Watermark, offers,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The producer wakes a worker, and leaves it to that one to set the bit in the next cell.
    WakerDoesNotArm,
    /// A worker sets the lease's bit before it counts as waiting.
    ArmedBeforeWait,
    /// A worker keeps an entry although its take has failed.
    LostTakeKept,
    /// The shard reads the cursor before it revokes the lease.
    ReadBeforeRevocation,
    /// The cursor does not know the watermark.
    WatermarkIgnored,
    /// Workers are woken before the watermark rises.
    WokenBeforeRise,
    /// No fence follows the rise.
    RiseWithoutFence,
    /// A rise wakes one worker, however many entries it has passed.
    OneWokenForAll,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scenario {
    /// Both entries are appended under the lease, and one worker is asleep already.
    Leased,
    /// The same, but that worker never waits, and makes one take between the appends.
    Busy,
    /// The second entry is in another block, and the shard cuts the link once the cursor has left the first.
    NextBlock,
    /// The lease is revoked after the first entry, and a pass offers the untaken ones.
    Revoked,
}

/// One for each worker.
const ENTRIES: u32 = 2;
const LEASE_BIT: u64 = 2;

const SLEEPS: &str = "a worker sleeps beside an entry";
const NOT_ONCE: &str = "an entry is lost or taken twice";

const CASES: [(Scenario, Option<(Fault, &str)>); 8] = [
    (Scenario::Leased, None),
    (Scenario::Busy, None),
    (Scenario::NextBlock, None),
    (Scenario::Revoked, None),
    (Scenario::Leased, Some((Fault::WakerDoesNotArm, SLEEPS))),
    (Scenario::Busy, Some((Fault::ArmedBeforeWait, SLEEPS))),
    (Scenario::Revoked, Some((Fault::LostTakeKept, NOT_ONCE))),
    (
        Scenario::Revoked,
        Some((Fault::ReadBeforeRevocation, NOT_ONCE)),
    ),
];

struct Link {
    block: StdArc<Block<()>>,
    first: AtomicU64,
    next: AtomicArc<Link>,
}

impl Link {
    fn new(next: Option<Arc<Link>>) -> Arc<Link> {
        Arc::new(Link {
            block: StdArc::new(Block::new(256, ())),
            first: AtomicU64::new(0),
            next: AtomicArc::new(next),
        })
    }
}

impl Linked for Link {
    fn block(&self) -> &Block<impl Sized> {
        &*self.block
    }

    fn first(&self) -> u64 {
        self.first.load(Ordering::Relaxed)
    }

    fn set_first(&self, ordinal: u64) {
        self.first.store(ordinal, Ordering::Relaxed);
    }

    fn successor(&self) -> Option<Arc<Link>> {
        self.next.load()
    }
}

struct Pool {
    taken: RevocableCursor,
    cursor: SharedCursor<Link>,
    offers: OfferReader<First>,
    /// Whether each worker has been woken.
    idle: IdleSet<AtomicBool>,
    fault: Option<Fault>,
}

impl Pool {
    /// Appends an entry. `sleepers` are those of the seal before it.
    fn append(&self, writer: &mut BlockWriter<()>, sleepers: u64) {
        let (head, body, tag) = (0, 8, 1);
        let filled = writer.append(Shape { head, body, tag }, |_, _| {}).unwrap();
        match self.fault {
            _ if (sleepers | filled.sleepers) & LEASE_BIT == 0 => {}
            Some(Fault::WakerDoesNotArm) => self.idle.wake(1, wake),
            _ => _ = self.cursor.on_ready(&self.taken, &self.idle, wake),
        }
    }

    /// Takes an entry under the lease, or else an offer.
    fn take(&self, block: &mut Arc<Link>) -> Option<u32> {
        loop {
            let Some((ordinal, _, found)) = self.cursor.look(&self.taken, block) else {
                continue;
            };
            if self.taken.is_revoked() {
                return take(&self.offers).map(|(entry, _)| entry);
            }
            let Found::Record(_) = found else { return None };
            if self.taken.advance(ordinal, ordinal + 1) || self.fault == Some(Fault::LostTakeKept) {
                return Some(ordinal as u32);
            }
        }
    }

    /// One poll of a worker, which is left waiting if it finds no entry.
    fn poll(&self, seat: &Seat<AtomicBool>, block: &mut Arc<Link>) -> Option<u32> {
        let arm = || self.cursor.arm(&self.taken, &self.idle, wake);
        if self.fault == Some(Fault::ArmedBeforeWait) {
            arm();
            seat.begin_wait();
        } else {
            seat.begin_wait();
            arm();
        }
        let has_entry = || !self.offers.is_empty() || self.cursor.has_record(&self.taken);
        (self.take(block)).inspect(|_| seat.end_wait(&self.idle, has_entry, wake))
    }
}

fn run(scenario: Scenario, fault: Option<Fault>) {
    let (mut offer_writer, offers) = offers(2);
    let second = Link::new(None);
    let first = Link::new(Some(Arc::clone(&second)));
    let pool = StdArc::new(Pool {
        taken: RevocableCursor::new(0),
        cursor: SharedCursor::new(Arc::clone(&first), LEASE_BIT, None),
        offers,
        idle: IdleSet::default(),
        fault,
    });
    let [one, other] = [(); 2].map(|()| {
        let (pool, seat, mut block) = (pool.clone(), pool.idle.join(), Arc::clone(&first));
        move || (pool.poll(&seat, &mut block), seat, block)
    });
    // With two appends, two racing workers have more interleavings than loom can try in the time of a test.
    let (mut polled, mut racing) = (Vec::new(), Vec::new());
    match scenario {
        Scenario::Leased | Scenario::NextBlock => polled.push(other()),
        Scenario::Busy => drop(other),
        Scenario::Revoked => racing.push(thread::spawn(other)),
    }
    racing.push(thread::spawn(one));

    let (mut entries, mut block) = (Vec::new(), Arc::clone(&first));
    let mut writer = BlockWriter::new(StdArc::clone(&first.block));
    pool.append(&mut writer, 0);
    match scenario {
        Scenario::Leased => pool.append(&mut writer, 0),
        Scenario::Busy => {
            entries.extend(pool.take(&mut block));
            pool.append(&mut writer, 0);
        }
        Scenario::NextBlock => {
            let seal = first.block.seal(1);
            second.set_first(1);
            pool.append(
                &mut BlockWriter::new(StdArc::clone(&second.block)),
                seal.sleepers,
            );
            if pool.taken.position() > 1 {
                first.next.store(None);
            }
        }
        Scenario::Revoked => {
            let early = (fault == Some(Fault::ReadBeforeRevocation)).then(|| pool.taken.position());
            pool.taken.revoke();
            let taken = early.unwrap_or_else(|| pool.taken.position()) as u32;
            publish(&mut offer_writer, taken..ENTRIES).unwrap();
            pool.idle.wake(ENTRIES - taken, wake);
        }
    }

    polled.extend(racing.into_iter().map(|it| it.join().unwrap()));
    for (entry, is_woken, _) in polled {
        assert!(
            entry.is_some() || is_woken.load(Ordering::Relaxed),
            "{SLEEPS}"
        );
        entries.extend(entry);
    }
    entries.extend(std::iter::from_fn(|| pool.take(&mut block)));
    entries.sort_unstable();
    assert_eq!(entries, [0, 1], "{NOT_ONCE}");
}

#[test]
fn each_entry_is_taken_once_and_no_worker_sleeps_beside_one() {
    check_each(
        "tests::pool_lease_models::each_entry_is_taken_once_and_no_worker_sleeps_beside_one",
        &CASES,
        |(_, fault)| fault.map(|it| it.1),
        |(scenario, fault)| {
            let preemptions = match scenario {
                Scenario::Leased | Scenario::Busy => 2,
                // These have a second block or a third thread, so another preemption takes minutes.
                Scenario::NextBlock | Scenario::Revoked => 1,
            };
            check(preemptions, move || run(scenario, fault.map(|it| it.0)));
        },
    );
}

/// How a watermark passes the two entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rise {
    /// At once, while one worker is asleep already.
    Together,
    /// One by one, and two threads wake the workers at the same time.
    Overlapping,
    /// One by one, and the second entry is in another block.
    NextBlock,
    /// It freezes after the first, and the only worker races with it.
    Frozen,
}

/// The watermark's count at ordinal 0.
const ZERO: u64 = 7;

const UNSTORED: &str = "an entry is taken before it is stored";
const NEEDLESS: &str = "a worker is woken without an entry";

const RISES: [(Rise, Option<(Fault, &str)>); 8] = [
    (Rise::Together, None),
    (Rise::Overlapping, None),
    (Rise::NextBlock, None),
    (Rise::Frozen, None),
    (Rise::Frozen, Some((Fault::WatermarkIgnored, UNSTORED))),
    (Rise::Frozen, Some((Fault::WokenBeforeRise, SLEEPS))),
    (Rise::Frozen, Some((Fault::RiseWithoutFence, SLEEPS))),
    (Rise::Together, Some((Fault::OneWokenForAll, SLEEPS))),
];

impl Pool {
    /// What follows a rise of the watermark.
    fn announce(&self) {
        if self.fault != Some(Fault::RiseWithoutFence) {
            fence(Ordering::SeqCst);
        }
        match self.fault {
            Some(Fault::OneWokenForAll) if self.cursor.has_record(&self.taken) => {
                self.idle.wake(1, wake)
            }
            _ => _ = self.cursor.on_ready(&self.taken, &self.idle, wake),
        }
    }
}

fn run_with_watermark(rise: Rise, fault: Option<Fault>) {
    let watermark = StdArc::new(Watermark::new(1, ZERO));
    let known = (fault != Some(Fault::WatermarkIgnored)).then(|| (watermark.clone(), ZERO));
    let second = Link::new(None);
    let first = Link::new(Some(Arc::clone(&second)));
    let pool = StdArc::new(Pool {
        taken: RevocableCursor::new(0),
        cursor: SharedCursor::new(Arc::clone(&first), LEASE_BIT, known),
        offers: offers(2).1,
        idle: IdleSet::default(),
        fault,
    });
    let [one, other] = [(); 2].map(|()| {
        let (pool, seat, mut block) = (pool.clone(), pool.idle.join(), Arc::clone(&first));
        let watermark = watermark.clone();
        move || {
            let entry = pool.poll(&seat, &mut block);
            let is_stored = entry.is_none_or(|it| ZERO + u64::from(it) < watermark.end());
            assert!(is_stored, "{UNSTORED}");
            (entry, seat)
        }
    });
    let mut polled = Vec::from_iter((rise != Rise::Frozen).then(other));
    let mut writer = BlockWriter::new(StdArc::clone(&first.block));
    pool.append(&mut writer, 0);
    if rise == Rise::NextBlock {
        let _no_sleepers = first.block.seal(1);
        writer = BlockWriter::new(StdArc::clone(&second.block));
    }
    pool.append(&mut writer, 0);
    // The waker of a lease is also called when nothing has been stored.
    pool.announce();
    let is_quiet = polled.iter().all(|it| !it.1.load(Ordering::Relaxed));
    assert!(is_quiet, "{NEEDLESS}");

    let racing = thread::spawn(one);
    let raise = |entries| {
        if fault == Some(Fault::WokenBeforeRise) {
            pool.announce();
            watermark.advance(ZERO + entries);
        } else {
            watermark.advance(ZERO + entries);
            pool.announce();
        }
    };
    match rise {
        Rise::Together => raise(2),
        Rise::Overlapping => {
            watermark.advance(ZERO + 1);
            let pool = pool.clone();
            let earlier = thread::spawn(move || pool.announce());
            raise(2);
            earlier.join().unwrap();
        }
        Rise::NextBlock => (1..=2).for_each(raise),
        Rise::Frozen => {
            raise(1);
            watermark.freeze("failed");
            watermark.advance(ZERO + 2);
        }
    }

    polled.push(racing.join().unwrap());
    let (mut entries, mut block) = (Vec::new(), first);
    for (entry, is_woken) in polled {
        assert!(
            entry.is_some() || is_woken.load(Ordering::Relaxed),
            "{SLEEPS}"
        );
        entries.extend(entry);
    }
    entries.extend(std::iter::from_fn(|| pool.take(&mut block)));
    entries.sort_unstable();
    let stored = (watermark.end() - ZERO) as u32;
    assert!(entries.iter().all(|&it| it < stored), "{UNSTORED}");
    assert_eq!(entries, Vec::from_iter(0..stored), "{NOT_ONCE}");
    assert!(!pool.cursor.has_record(&pool.taken), "{NEEDLESS}");
}

#[test]
fn workers_take_only_stored_entries_and_are_woken_for_each() {
    check_each(
        "tests::pool_lease_models::workers_take_only_stored_entries_and_are_woken_for_each",
        &RISES,
        |(_, fault)| fault.map(|it| it.1),
        |(rise, fault)| {
            let preemptions = if rise == Rise::Overlapping { 2 } else { 3 };
            check(preemptions, move || {
                run_with_watermark(rise, fault.map(|it| it.0))
            });
        },
    );
}
