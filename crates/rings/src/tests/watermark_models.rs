//! Loom models of a watermark and one task that waits for it.

use std::sync::Arc as StdArc;
use std::task::{Wake, Waker};

use loom::thread;

use super::loom_mutants::check_each;
use super::models::check;
use crate::sync::{AtomicBool, Ordering};
use crate::{Passage, Watermark};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    Advances,
    Freezes,
    /// A fault: the owner wakes before it advances.
    WakesEarly,
    /// A fault: the task checks only before it registers.
    NoSecondLook,
}

const SLEEPS: &str = "the task sleeps although its outcome is known";

struct Task(AtomicBool);

impl Wake for Task {
    fn wake(self: StdArc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn run(case: Case) {
    let watermark = StdArc::new(Watermark::new(1, 0));
    let owner = thread::spawn({
        let watermark = StdArc::clone(&watermark);
        move || match case {
            Case::Freezes => watermark.freeze("failed"),
            Case::WakesEarly => {
                watermark.wake();
                watermark.advance(1);
            }
            Case::Advances | Case::NoSecondLook => {
                watermark.advance(1);
                watermark.wake();
            }
        }
    });
    let task = StdArc::new(Task(AtomicBool::new(false)));
    let early = (case == Case::NoSecondLook).then(|| watermark.passage(0));
    let seat = watermark.join();
    seat.register(&Waker::from(StdArc::clone(&task)));
    let passage = early.unwrap_or_else(|| watermark.passage(0));
    owner.join().unwrap();
    assert!(
        passage != Passage::Pending || task.0.load(Ordering::Relaxed),
        "{SLEEPS}"
    );
}

#[test]
fn a_waiter_is_woken_when_the_watermark_passes_it_or_freezes() {
    use Case::{Advances, Freezes, NoSecondLook, WakesEarly};
    check_each(
        "tests::watermark_models::a_waiter_is_woken_when_the_watermark_passes_it_or_freezes",
        &[Advances, Freezes, WakesEarly, NoSecondLook],
        |case| matches!(case, WakesEarly | NoSecondLook).then_some(SLEEPS),
        |case| check(3, move || run(case)),
    );
}
