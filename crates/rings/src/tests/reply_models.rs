//! Loom models of a reply slot, and faulty variants that loom must reject.
//!
//! The faults are in how the requester uses [`ReplyState`], so every case runs the real state machine.

use loom::thread::{self, JoinHandle};

use super::loom_mutants::check_each;
use super::models::check;
use crate::sync::{Arc, UnsafeCell};
use crate::{Replied, ReplyState};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// The requester looks for the reply and closes the slot in two steps.
    WithdrawnAfterCheck,
    /// It frees the slot before it has read the buffer.
    ReleasedBeforeRead,
    /// It sleeps without looking for a reply that came before its waker.
    NoRecheckBeforeSleep,
}

#[derive(Clone, Copy, Debug)]
enum Scenario {
    Timeout,
    Reuse,
    Sleep,
}

const DISAGREEMENT: &str = "the responders and the requester disagree";

/// Each case with its expected error, or `None` if it must pass.
const CASES: [(Fault, Scenario, Option<&str>); 6] = [
    (Fault::None, Scenario::Timeout, None),
    (Fault::None, Scenario::Reuse, None),
    (Fault::None, Scenario::Sleep, None),
    (
        Fault::WithdrawnAfterCheck,
        Scenario::Timeout,
        Some(DISAGREEMENT),
    ),
    (
        Fault::ReleasedBeforeRead,
        Scenario::Reuse,
        Some("Causality violation"),
    ),
    (
        Fault::NoRecheckBeforeSleep,
        Scenario::Sleep,
        Some("deadlock"),
    ),
];

#[test]
fn a_reply_slot_passes_and_each_of_its_mutants_fails() {
    check_each(
        "tests::reply_models::a_reply_slot_passes_and_each_of_its_mutants_fails",
        &CASES,
        |(_, _, error)| error,
        |(fault, scenario, _)| {
            check(3, move || match scenario {
                Scenario::Timeout => two_replies_race_with_a_timeout(fault),
                Scenario::Reuse => a_slot_is_reused_beside_a_late_reply(fault),
                Scenario::Sleep => a_reply_wakes_the_requester(fault),
            });
        },
    );
}

struct Slot {
    state: ReplyState,
    buffer: UnsafeCell<u32>,
}

impl Slot {
    /// Returns a slot with an open request, and that request's serial number.
    fn open() -> (Arc<Slot>, u64) {
        let (state, buffer) = (ReplyState::default(), UnsafeCell::new(0));
        let serial = state.open().unwrap();
        (Arc::new(Slot { state, buffer }), serial)
    }

    fn reply(&self, serial: u64, value: u32) -> Replied {
        // SAFETY: the state admits one thread to the buffer, which loom checks.
        let write = || self.buffer.with_mut(|it| unsafe { *it = value });
        self.state.reply(serial, write)
    }

    /// Ends the request as a timeout does. Returns the reply if that came first.
    fn finish(&self, fault: Fault) -> Option<u32> {
        if fault == Fault::WithdrawnAfterCheck && !self.state.has_reply() {
            self.state.release();
            return None;
        }
        if self.state.withdraw() {
            return None;
        }
        // SAFETY: as in `reply`.
        let read = || self.buffer.with(|it| unsafe { *it });
        if fault == Fault::ReleasedBeforeRead {
            self.state.release();
            return Some(read());
        }
        let value = read();
        self.state.release();
        Some(value)
    }
}

/// Replies on another thread, which returns `value` if the reply was accepted.
fn respond(slot: &Arc<Slot>, serial: u64, value: u32) -> JoinHandle<Option<u32>> {
    let slot = Arc::clone(slot);
    thread::spawn(move || (slot.reply(serial, value) != Replied::Discarded).then_some(value))
}

/// A reply is accepted exactly if the requester gets it.
fn two_replies_race_with_a_timeout(fault: Fault) {
    let (slot, serial) = Slot::open();
    let responders = [1, 2].map(|value| respond(&slot, serial, value));
    let received = Vec::from_iter(slot.finish(fault));
    let accepted = Vec::from_iter(responders.into_iter().filter_map(|it| it.join().unwrap()));
    assert_eq!(accepted, received, "{DISAGREEMENT}");
    assert!(slot.state.open().is_some());
}

/// The first request ends on another thread than the one that opens the second.
fn a_slot_is_reused_beside_a_late_reply(fault: Fault) {
    let (slot, first) = Slot::open();
    let responder = respond(&slot, first, 1);
    let theirs = Arc::clone(&slot);
    let requester = thread::spawn(move || theirs.finish(fault));
    if let Some(second) = slot.state.open() {
        assert!(!slot.state.awaits(first));
        assert_eq!(slot.reply(second, 2), Replied::Accepted);
        assert_eq!(slot.finish(Fault::None), Some(2));
    }
    let (accepted, received) = (responder.join().unwrap(), requester.join().unwrap());
    assert_eq!(accepted, received, "{DISAGREEMENT}");
}

/// A lost wake-up is a deadlock, which loom reports.
fn a_reply_wakes_the_requester(fault: Fault) {
    let (slot, serial) = Slot::open();
    let (theirs, requester) = (Arc::clone(&slot), thread::current());
    let responder = thread::spawn(move || {
        if theirs.reply(serial, 1) == Replied::AcceptedAsleep {
            requester.unpark();
        }
    });
    if !slot.state.has_reply() {
        slot.state.request_wake();
        if fault == Fault::NoRecheckBeforeSleep || !slot.state.has_reply() {
            thread::park();
        }
    }
    assert_eq!(slot.finish(fault), Some(1));
    // Loom cannot unpark a thread that waits in a join.
    drop(responder);
}
