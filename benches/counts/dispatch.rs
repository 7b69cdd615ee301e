//! In-memory dispatch of single 64-byte messages to one consumer.

use gungraun::prelude::*;
use pelton_broker::flow::DispatchRate;

use crate::{baseline::limit, world::World};

fn published() -> World {
    let mut world = World::warm(1);
    world.publish(100);
    world
}

/// Publishes under limits that are never reached: one message limit, or message and byte limits at
/// all three scopes.
fn limited(all_scopes: bool) -> World {
    let (off, messages) = (DispatchRate::default(), 1 << 40);
    let one = DispatchRate { messages, ..off };
    let both = DispatchRate {
        bytes: 1 << 50,
        ..one
    };
    let mut world = World::limited(
        1,
        if all_scopes {
            [both; 3]
        } else {
            [off, one, off]
        },
    );
    world.publish(100);
    world
}

fn delivered() -> World {
    let mut world = published();
    assert_eq!(world.tick(), 100);
    assert!(world.holds_all_from(world.published() - 100));
    world
}

#[library_benchmark(config = limit("publish_100"))]
#[bench::run(World::warm(1))]
fn publish_100(mut world: World) -> World {
    world.publish(100);
    world
}

// One entry per turn, so that no cost is amortized.
#[library_benchmark(config = limit("publish_dispatch_ack_1_x100"))]
#[bench::run(World::warm(1))]
fn publish_dispatch_ack_1_x100(mut world: World) -> World {
    for _ in 0..100 {
        world.publish(1);
        assert_eq!(world.tick(), 1);
        world.ack_all();
    }
    world
}

#[library_benchmark(config = limit("dispatch_100"))]
#[bench::run(published())]
fn dispatch_100(mut world: World) -> World {
    assert_eq!(world.tick(), 100);
    world
}

#[library_benchmark(config = limit("dispatch_1_scope_100"))]
#[bench::run(limited(false))]
fn dispatch_1_scope_100(mut world: World) -> World {
    assert_eq!(world.tick(), 100);
    world
}

#[library_benchmark(config = limit("dispatch_3_scopes_100"))]
#[bench::run(limited(true))]
fn dispatch_3_scopes_100(mut world: World) -> World {
    assert_eq!(world.tick(), 100);
    world
}

// Includes the turn that trims the acked entries.
#[library_benchmark(config = limit("ack_100"))]
#[bench::run(delivered())]
fn ack_100(mut world: World) -> World {
    world.ack_all();
    assert_eq!(world.tick(), 0);
    world
}

library_benchmark_group!(
    name = dispatch_group,
    benchmarks = [
        publish_100,
        publish_dispatch_ack_1_x100,
        dispatch_100,
        dispatch_1_scope_100,
        dispatch_3_scopes_100,
        ack_100
    ]
);
