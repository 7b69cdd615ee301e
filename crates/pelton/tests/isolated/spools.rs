//! Threads that write to spools: what they allocate, what they leave running, and what a forked child does.

use std::fs;
use std::time::Duration;

use pelton::{Consumer, Durability, Engine, Sender};
use pelton_sys::fork::run_in_child;
use tempfile::TempDir;

use crate::spooling::{only_in_spools, spool_files, spooled, until_spooled};
use crate::{ALLOCATOR, in_own_process};

fn open(durability: Durability) -> (TempDir, Engine, Sender, Consumer) {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::builder(dir.path()).open().unwrap();
    let topic = engine.topic("t").durability(durability).open().unwrap();
    let consumer = topic.subscribe("s").open().unwrap();
    (dir, engine, topic.sender().open().unwrap(), consumer)
}

#[test]
fn a_forked_child_never_writes() {
    in_own_process(|| {
        for durability in [Durability::Written, Durability::Synced] {
            let (dir, engine, sender, _consumer) = open(durability);
            let topic = engine.topic("t").open().unwrap();
            let mut producer = topic.producer().open().unwrap();
            until_spooled(&engine, || _ = sender.store("warm").unwrap());
            let held = only_in_spools(&engine, || {
                _ = producer.send("warm").unwrap().wait().unwrap()
            });
            let receipts = [producer.send("a").unwrap(), sender.send("b").unwrap()];
            let read = || Vec::from_iter(spool_files(dir.path()).iter().flat_map(fs::read));
            let before = read();
            let wait = run_in_child(|| {
                assert!(receipts.iter().all(|it| it.wait().is_err()));
                assert!(producer.flush().is_err() && sender.flush().is_err());
                assert!(sender.store("child").is_err());
            });
            assert!(wait(), "the child failed; run with --nocapture to see why");
            assert!(read() == before);
            // The same call does write in the parent.
            receipts[0].wait().unwrap();
            assert!(read() != before);
            drop(held);
        }
    });
}

#[test]
fn a_steady_store_allocates_nothing() {
    const STORES: u64 = 100;
    in_own_process(|| {
        for durability in [Durability::Written, Durability::Synced] {
            let (_dir, engine, sender, mut consumer) = open(durability);
            let mut pass = || {
                sender.store([7; 128]).unwrap();
                consumer.recv().unwrap().ack();
            };
            until_spooled(&engine, &mut pass);
            // The counts include the engine's threads, which allocate for a request, a check of the files or a new
            // segment. So only some of them are zero.
            let has_none = (0..30).any(|_| {
                let before = spooled(&engine);
                let counts = [(); 10].map(|()| {
                    ALLOCATOR.arm();
                    (0..STORES).for_each(|_| pass());
                    ALLOCATOR.disarm().allocations
                });
                let written = spooled(&engine) - before;
                println!("{durability:?}: {written} were spooled, with allocations {counts:?}");
                // The others, which the shard has written, are too few to fill one of the runs.
                written > 9 * STORES && counts.contains(&0)
            });
            assert!(has_none);
        }
    });
}

/// Returns the name of each thread of the engine, and how often it has gone to sleep.
fn sleeps() -> Vec<String> {
    let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
    let states = threads.flat_map(|it| fs::read_to_string(it.path().join("status")));
    let summary = |state: String| {
        let is_wanted = |line: &&str| line.starts_with("Name:") || line.starts_with("voluntary_");
        String::from_iter(state.lines().filter(is_wanted))
    };
    (states.map(summary).filter(|it| it.contains("pelton-"))).collect()
}

#[test]
fn an_engine_that_falls_idle_closes_its_tails_and_stops_waking() {
    in_own_process(|| {
        let mut all = [Durability::Written, Durability::Synced].map(open);
        for (_, engine, sender, consumer) in &mut all {
            until_spooled(engine, || {
                sender.store("m").unwrap();
                consumer.recv().unwrap().ack();
            });
        }
        assert!((0..10).any(|_| {
            let before = sleeps();
            // This is longer than the pause that closes a tail, and than the periods of folds and sweeps.
            std::thread::park_timeout(Duration::from_millis(1_500));
            println!("{before:?}");
            !before.is_empty() && sleeps() == before
        }));
        for (_, engine, ..) in &all {
            assert!(
                engine.explain_fast_path().unwrap()[0]
                    .send_fallback
                    .is_some()
            );
        }
    });
}
