//! Health of a shard that is blocked, has lost its listener, or has died.

use pelton_broker::Now;
use pelton_sys::Ready;

use super::harness::{TIMEOUT, TestProducer, memory_topic, open_stalled_handler, options};
use crate::{
    Clock, Control, EngineOptions, FailureKind, Frontend, FrontendFactory, Idle, ShardHandle,
    Unhealthy, nanos, open, reply,
};

#[track_caller]
fn wait_for(handle: &ShardHandle, problem: Option<Unhealthy>) {
    let clock = Clock::new();
    let until_ns = clock.now_ns() + nanos(TIMEOUT);
    while handle.health().problem() != problem {
        assert!(clock.now_ns() < until_ns, "{:?}", handle.health());
        std::thread::yield_now();
    }
}

#[test]
fn a_blocked_shard_is_unhealthy_until_it_runs_again() {
    let (clock, hands) = Clock::manual();
    let idle = Idle::Park;
    let runtime = open(EngineOptions {
        clock,
        idle,
        ..options()
    })
    .unwrap();
    let (handle, topic) = memory_topic(&runtime, "t");
    let (go, is_in) = open_stalled_handler(handle, topic, 10);
    let mut producer = TestProducer::open(handle, topic, 16);
    let _receipt = producer.send(b"x").unwrap();
    is_in.recv_timeout(TIMEOUT).unwrap();
    assert_eq!(handle.health().problem(), None);
    hands.set_ns(2_000_000_000);
    assert_eq!(handle.health().problem(), Some(Unhealthy::Unresponsive));
    drop(go);
    wait_for(handle, None);
    assert_eq!(handle.health().failures(FailureKind::Stalled), 1);
}

#[derive(Debug, PartialEq)]
enum Panics {
    Never,
    /// In a call whose panics the shard catches.
    InTurn,
    /// In a call whose panics kill the shard.
    InDeadline,
}

impl Frontend for Panics {
    fn poll(&mut self, _: &mut Vec<Ready>, _: Now) -> u32 {
        0
    }
    fn flush(&mut self, _: Now) -> u32 {
        assert_ne!(*self, Panics::InTurn, "this panic is part of the test");
        0
    }
    fn has_work(&self) -> bool {
        false
    }
    fn next_deadline_ns(&self) -> Option<u64> {
        assert_ne!(*self, Panics::InDeadline, "this panic is part of the test");
        None
    }
    fn import_schema(&mut self, _: u64, _: &str, _: u64, _: &str) {}
    fn next_imported(&mut self) -> Option<(u64, Result<Option<u64>, String>)> {
        None
    }
}

#[test]
fn a_lost_listener_and_a_dead_shard_are_unhealthy_and_counted() {
    let runtime = open(options()).unwrap();
    let handle = runtime.handle(0);
    for (frontend, problem) in [
        (Panics::InTurn, Some(Unhealthy::ListenerLost)),
        (Panics::Never, None),
        (Panics::InDeadline, Some(Unhealthy::Stopped)),
    ] {
        let factory = FrontendFactory::new(move |_| Ok(Box::new(frontend)));
        let (reply, _made) = reply();
        handle
            .control(Control::InstallFrontend { factory, reply })
            .unwrap();
        wait_for(handle, problem);
    }
    assert_eq!(handle.health().failures(FailureKind::ListenerLost), 1);
    assert_eq!(handle.health().failures(FailureKind::ShardDied), 1);
}
