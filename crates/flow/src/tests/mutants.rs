//! Faulty variants of the parking protocol, each of which loom must reject.
//!
//! This is a minimal copy of the protocol in `permits.rs` with one selectable fault.

use loom::sync::Arc;
use loom::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};

use super::loom_mutants::check_each;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    NoFenceInGrant,
    NoFenceInPark,
    NoRecheck,
    FlagAfterRecheck,
    RungOnlyIfNothingWasGrantedBefore,
}

use Fault::*;

const CASES: [(Fault, bool); 6] = [
    (None, true),
    (NoFenceInGrant, false),
    (NoFenceInPark, false),
    (NoRecheck, false),
    (FlagAfterRecheck, false),
    (RungOnlyIfNothingWasGrantedBefore, false),
];

#[test]
fn every_mutant_of_parking_fails() {
    check_each(
        "tests::mutants::every_mutant_of_parking_fails",
        &CASES,
        |(_, passes)| (!passes).then_some("a grant was missed"),
        |(fault, _)| loom::model(move || park_beside_two_grants(fault)),
    );
}

#[derive(Default)]
struct Pair {
    granted: AtomicU64,
    parked: AtomicBool,
    rung: AtomicUsize,
}

/// The dispatcher has used the first permit and parks while the second is granted.
fn park_beside_two_grants(fault: Fault) {
    let pair = Arc::new(Pair::default());
    pair.granted.store(1, Ordering::Release);
    let ours = Arc::clone(&pair);
    let granter = loom::thread::spawn(move || {
        ours.granted.store(2, Ordering::Release);
        if fault != NoFenceInGrant {
            fence(Ordering::SeqCst);
        }
        let look = fault != RungOnlyIfNothingWasGrantedBefore;
        if look && ours.parked.load(Ordering::Relaxed) && ours.parked.swap(false, Ordering::AcqRel)
        {
            ours.rung.fetch_add(1, Ordering::AcqRel);
        }
    });
    let asleep = park(&pair, fault);
    granter.join().unwrap();
    let woken = pair.rung.load(Ordering::Acquire) > 0;
    assert!(!asleep || woken, "a grant was missed");
}

fn park(pair: &Pair, fault: Fault) -> bool {
    if fault == FlagAfterRecheck {
        if pair.granted.load(Ordering::Acquire) > 1 {
            return false;
        }
        pair.parked.swap(true, Ordering::AcqRel);
        return true;
    }
    pair.parked.swap(true, Ordering::AcqRel);
    if fault != NoFenceInPark {
        fence(Ordering::SeqCst);
    }
    fault == NoRecheck || pair.granted.load(Ordering::Acquire) <= 1
}
