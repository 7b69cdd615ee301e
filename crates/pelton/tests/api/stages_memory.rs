//! Pipelines whose first topic fills the memory limit.

use pelton::{Builder, Engine, Topic, Verdict};

use crate::common::LONG;
use crate::first_message::FirstMessage;

const MIB: usize = 1 << 20;

#[derive(Clone, Copy)]
enum Kind {
    Handler,
    ExactlyOnceHandler,
    Stage,
}

/// Sends entries of these sizes through `stages` stages, and checks that all arrive in order.
fn assert_passes(builder: Builder, kind: Kind, stages: usize, sizes: &[usize]) {
    let engine = builder.shards(1).open().unwrap();
    let open = |index| engine.topic(format!("t{index}")).open().unwrap();
    let topics: Vec<Topic> = (0..=stages).map(open).collect();
    let mut consumer = topics[stages].subscribe("s").open().unwrap();
    let mut guards = Vec::new();
    for [from, to] in topics.array_windows() {
        let (subscribe, mut to) = (from.subscribe("s"), to.forwarder().unwrap());
        if let Kind::Stage = kind {
            let (mut stage, count) = (subscribe.exactly_once().open().unwrap(), sizes.len());
            // The threads are not joined, so that a deadlock fails the test instead of hanging it.
            std::thread::spawn(move || {
                for _ in 0..count {
                    let entry = stage.recv().unwrap();
                    entry.forward_entry(&mut to).unwrap();
                    entry.ack();
                }
                // The test may be over before the last receipt is seen.
                let _ = stage.flush();
            });
            continue;
        }
        let forward = move |entry: &pelton::HandlerDelivery<'_>| {
            entry.forward_entry(&mut to).unwrap();
            Verdict::Ack
        };
        guards.push(match kind {
            Kind::Handler => subscribe.handler(forward).unwrap(),
            _ => subscribe.exactly_once().handler(forward).unwrap(),
        });
    }
    let (mut producer, sent) = (topics[0].producer().open().unwrap(), sizes.to_vec());
    std::thread::spawn(move || {
        for (index, bytes) in sent.into_iter().enumerate() {
            producer.send(vec![index as u8; bytes]).unwrap();
        }
    });
    for (index, &bytes) in sizes.iter().enumerate() {
        let Some(delivery) = consumer.recv_timeout(LONG).unwrap() else {
            panic!("stopped at entry {index}: {:#?}", engine.explain());
        };
        assert!(delivery.payload() == vec![index as u8; bytes], "{index}");
        delivery.ack();
    }
}

fn backlog(bytes: usize) -> Builder {
    Engine::in_memory().memory_backlog_bytes(bytes as u64)
}

#[test]
fn entries_of_mixed_sizes_pass_a_stage_whose_source_fills_the_backlog() {
    for (limit, largest, count) in [(MIB, 130_000, 1_000), (8 * MIB, 1_000_000, 150)] {
        let sizes = Vec::from_iter((0..count).map(|it| it * it * 7_919 % largest));
        assert_passes(backlog(limit), Kind::ExactlyOnceHandler, 1, &sizes);
    }
}

#[test]
fn the_largest_entry_passes_any_number_of_stages() {
    let sizes = [500_000, 500_000, 10, 500_000, 70_000].repeat(8);
    for kind in [Kind::Handler, Kind::ExactlyOnceHandler, Kind::Stage] {
        assert_passes(backlog(MIB), kind, 6, &sizes);
    }
}

#[test]
fn stages_proceed_while_sends_to_their_source_fill_the_queues() {
    for kind in [Kind::Handler, Kind::Stage] {
        let builder = Engine::in_memory().memory_limit(62 << 20);
        assert_passes(builder, kind, 4, &[5 * MIB; 16]);
    }
}
