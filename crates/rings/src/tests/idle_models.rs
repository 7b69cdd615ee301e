//! Loom models of the idle set, with two workers and the writer of their offers.
//!
//! A worker is a task, which is polled again only if it is woken. Each of the set's three rules has a
//! variant that breaks it, which loom must reject.

use std::sync::Arc as StdArc;

use loom::thread;

use super::loom_mutants::check_each;
use super::models::check;
use super::offer_models::{First, publish, take};
use crate::sync::{AtomicBool, Ordering};
use crate::{IdleSet, OfferReader, Seat, offers};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// Rule 1: a worker looks at the queue only before it begins its wait.
    NoSecondLook,
    /// Rule 2.
    OneWakeForAllItems,
    /// Rule 2.
    WakeBeforePublish,
    /// Rule 3.
    WakeNotPassedOn,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scenario {
    /// Both workers begin to wait while two items arrive. The first is not polled again.
    FirstStalls,
    /// One item arrives while the first worker gives up, as a future does when it is dropped.
    FirstLeaves,
    /// Both workers begin to wait while their items are withdrawn and published again.
    Republished,
}

const SLEEPS: &str = "a worker sleeps beside an item";

const CASES: [(Scenario, Option<Fault>); 7] = [
    (Scenario::FirstStalls, None),
    (Scenario::FirstLeaves, None),
    (Scenario::Republished, None),
    (Scenario::FirstStalls, Some(Fault::NoSecondLook)),
    (Scenario::FirstStalls, Some(Fault::OneWakeForAllItems)),
    (Scenario::FirstStalls, Some(Fault::WakeBeforePublish)),
    (Scenario::FirstLeaves, Some(Fault::WakeNotPassedOn)),
];

struct Pool {
    /// Whether each worker has been woken.
    idle: IdleSet<AtomicBool>,
    reader: OfferReader<First>,
    fault: Option<Fault>,
}

pub(super) fn wake(is_woken: &AtomicBool) {
    is_woken.store(true, Ordering::Relaxed);
}

impl Pool {
    /// Returns whether the worker is left waiting.
    fn poll(&self, seat: &Seat<AtomicBool>) -> bool {
        let early = (self.fault == Some(Fault::NoSecondLook)).then(|| take(&self.reader));
        seat.begin_wait();
        let item = early.unwrap_or_else(|| take(&self.reader));
        item.inspect(|_| self.leave(seat)).is_none()
    }

    fn leave(&self, seat: &Seat<AtomicBool>) {
        let has_items = || self.fault != Some(Fault::WakeNotPassedOn) && !self.reader.is_empty();
        seat.end_wait(&self.idle, has_items, wake);
    }
}

fn run(scenario: Scenario, fault: Option<Fault>) {
    let (mut writer, reader) = offers(2);
    let pool = StdArc::new(Pool {
        idle: IdleSet::default(),
        reader,
        fault,
    });
    // The two workers are in different groups.
    let [first, _, _, second] = [(); 4].map(|()| pool.idle.join());
    let leaves = scenario == Scenario::FirstLeaves;
    match scenario {
        Scenario::FirstStalls => {}
        Scenario::FirstLeaves => first.begin_wait(),
        Scenario::Republished => _ = publish(&mut writer, 0..2),
    }
    let workers = [(first, leaves), (second, false)].map(|(seat, leaves)| {
        let pool = pool.clone();
        thread::spawn(move || {
            if leaves {
                pool.leave(&seat);
            }
            (!leaves && pool.poll(&seat), seat)
        })
    });

    if scenario == Scenario::Republished {
        writer.withdraw();
    }
    let items = if leaves { 1 } else { 2 };
    if fault == Some(Fault::WakeBeforePublish) {
        pool.idle.wake(items, wake);
    }
    publish(&mut writer, 0..items).unwrap();
    match fault {
        Some(Fault::WakeBeforePublish) => {}
        Some(Fault::OneWakeForAllItems) => pool.idle.wake(1, wake),
        _ => pool.idle.wake(items, wake),
    }

    // There is an item for each worker that has stayed.
    for (is_waiting, is_woken) in workers.map(|it| it.join().unwrap()) {
        assert!(!is_waiting || is_woken.load(Ordering::Relaxed), "{SLEEPS}");
    }
}

#[test]
fn a_worker_sleeps_beside_an_item_only_if_a_rule_is_broken() {
    check_each(
        "tests::idle_models::a_worker_sleeps_beside_an_item_only_if_a_rule_is_broken",
        &CASES,
        |(_, fault)| fault.map(|_| SLEEPS),
        |(scenario, fault)| check(2, move || run(scenario, fault)),
    );
}
