//! However a shard is run, it gets past a slot of a lane that a preempted sender has claimed.

use std::time::Duration;

use pelton_broker::{Request, ShardOp};
use pelton_sys::Clock;

use super::control::ack;
use super::harness::{TIMEOUT, call, options, stats};
use crate::port::{Ports, ShardHandle};
use crate::{EngineOptions, Idle, World, open, open_driven, open_simulated};

#[test]
fn an_unfinished_push_holds_up_neither_lane() {
    for idle in [Idle::Park, Idle::Busy] {
        let runtime = open(EngineOptions { idle, ..options() }).unwrap();
        let (handle, mut claims) = (runtime.handle(0), 0);
        let pushed = handle.shared.inbox.push_data_pausing(ack(0), || {
            claims += 1;
            if claims > 1 {
                return;
            }
            // These go round the lane several times. Nothing but their own pushes wakes the shard.
            for entry in 1..3 * handle.shared.inbox.capacity().1 as u64 {
                wait_until(|| handle.data(ack(entry)).is_ok());
            }
            wait_until(|| handle.shared.inbox.data_len() == 0);
            assert_eq!(stats(handle).lanes.data, 0);
        });
        handle.shared.wake(pushed.unwrap());
        assert!(claims > 1, "the sender pushes again");
        wait_until(|| stats(handle).lanes.data == 0);
    }
}

fn wait_until(mut is_done: impl FnMut() -> bool) {
    let clock = Clock::new();
    let end_ns = clock.now_ns() + pelton_sys::nanos(TIMEOUT);
    while !is_done() {
        assert!(clock.now_ns() < end_ns, "the lane is blocked");
        std::thread::yield_now();
    }
}

/// Runs `test` with an ack in the data lane that is hidden behind an unfinished push.
fn with_hidden_ack(handle: &ShardHandle, test: impl FnOnce()) {
    let mut test = Some(test);
    let _ = handle.shared.inbox.push_data_pausing(ack(0), || {
        if let Some(test) = test.take() {
            handle.data(ack(1)).unwrap();
            test();
        }
    });
    assert!(test.is_none());
}

/// The shard never sleeps, and it neither works nor spins for a millisecond at a time.
#[test]
fn steady_traffic_does_not_keep_a_lane_blocked() {
    let traffic: [fn(&ShardHandle); 2] = [
        |handle| drop(call(handle, Request::Shard(ShardOp::Stats), Ports::None)),
        |handle| drop(stats(handle)),
    ];
    for send in traffic {
        let ((clock, hands), idle) = (Clock::manual(), Idle::Busy);
        let start_ns = clock.now_ns();
        let runtime = open(EngineOptions {
            clock,
            idle,
            ..options()
        })
        .unwrap();
        let handle = runtime.handle(0);
        with_hidden_ack(handle, || {
            for step in 0..50 {
                hands.set_ns(start_ns + step * 100_000);
                send(handle);
            }
            wait_until(|| handle.shared.inbox.data_len() == 0);
        });
    }
}

#[test]
fn a_driver_reports_a_deadline_while_a_lane_is_blocked() {
    let (clock, hands) = Clock::manual();
    let end_ns = clock.now_ns() + 2_000_000;
    let (runtime, mut driver) = open_driven(EngineOptions { clock, ..options() }).unwrap();
    let handle = runtime.handle(0);
    with_hidden_ack(handle, || {
        while handle.shared.inbox.data_len() > 0 {
            let work = driver.run_once();
            if work.items == 0 && !work.more {
                let deadline_ns = work.next_deadline_ns.filter(|&ns| ns <= end_ns);
                hands.set_ns(deadline_ns.expect("a turn is due within 2 ms"));
            }
        }
    });
}

#[test]
fn a_simulated_shard_does_not_sleep_on_a_blocked_lane() {
    for shards in [1, 2] {
        let world = World::new(1);
        let (runtime, mut driver) = open_simulated(
            EngineOptions {
                shards,
                clock: world.clock(),
                ..options()
            },
            &world,
        )
        .unwrap();
        let mut run_for_10_ms = || {
            let end_ns = world.now_ns() + 10_000_000;
            while world.now_ns() < end_ns {
                let work = driver.step();
                if work.items == 0 && !work.more {
                    driver.park(Duration::from_millis(10));
                }
            }
        };
        run_for_10_ms();
        let handle = runtime.handle(0);
        with_hidden_ack(handle, || {
            run_for_10_ms();
            assert_eq!(handle.shared.inbox.data_len(), 0, "{shards} shards");
        });
    }
}

#[test]
fn a_shutdown_drains_a_blocked_lane() {
    let (clock, _hands) = Clock::manual();
    let (runtime, mut driver) = open_driven(EngineOptions { clock, ..options() }).unwrap();
    let handle = runtime.handle(0);
    with_hidden_ack(handle, || {
        handle.shared.stop(u64::MAX, false);
        wait_until(|| {
            let _ = driver.run_once();
            driver.is_done()
        });
        assert_eq!(driver.report().unwrap().returned_data, 0);
    });
}
