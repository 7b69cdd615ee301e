//! Gets the senders of an engine with one shard to write to spools. Test binaries include this file with `#[path]`.
#![allow(dead_code, reason = "each binary uses a part")]

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use pelton::stats::Counter;
use pelton::threading::Clock;
use pelton::{Durability, Engine, Verdict};

use crate::snapshot::Stats;

/// How often [`only_in_spools`] stores a message while the shard is held.
pub(crate) const HELD_STORES: usize = 3;

/// Returns the number of entries that senders have written.
pub(crate) fn spooled(engine: &Engine) -> u64 {
    let stats = engine.stats().expect("the engine is open");
    stats.merged().counters.get(Counter::EntriesSpooled)
}

/// Repeats `store` until its thread has written an entry.
pub(crate) fn until_spooled(engine: &Engine, mut store: impl FnMut()) {
    let (clock, before) = (Clock::new(), spooled(engine));
    let end_ns = clock.now_ns() + 120_000_000_000;
    while spooled(engine) == before {
        assert!(clock.now_ns() < end_ns, "no sender writes to a spool");
        store();
    }
}

/// Returns the spools of the first shard of a data directory.
pub(crate) fn spool_files(data: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(data.join("shard-0")).expect("a folder");
    let spools =
        (files.flatten()).filter(|it| it.file_name().to_string_lossy().starts_with("spool-"));
    spools.map(|it| it.path()).collect()
}

/// Keeps the shard in a handler until it is dropped.
pub(crate) struct HeldShard {
    _release: mpsc::Sender<()>,
    _handler: Box<dyn Send>,
}

/// Repeats `store` until the entries of its last [`HELD_STORES`] calls have their receipts, and the shard has not
/// seen them.
pub(crate) fn only_in_spools(engine: &Engine, mut store: impl FnMut() + Send) -> HeldShard {
    static TOPICS: AtomicU64 = AtomicU64::new(0);
    for _ in 0..10 {
        let name = format!("held-{}", TOPICS.fetch_add(1, Ordering::Relaxed));
        let topic = engine.topic(name).durability(Durability::Memory).open();
        let topic = topic.expect("the topic opens");
        let ((enter, entered), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
        let handler = topic.subscribe("s").handler(move |_| {
            enter.send(()).expect("the test waits");
            let _ = released.recv();
            Verdict::Ack
        });
        let held = HeldShard {
            _release: release,
            _handler: Box::new(handler.expect("it attaches")),
        };
        let sender = topic.sender().open().expect("it attaches");
        let store = &mut store;
        let held = std::thread::scope(|scope| {
            let (done, is_done) = mpsc::channel();
            let (warm, is_warm) = mpsc::channel();
            // A thread's first send needs the shard, so the same one warms up.
            scope.spawn(move || {
                until_spooled(engine, &mut *store);
                sender.send("hold").expect("a send");
                entered.recv().expect("the handler runs");
                warm.send(()).expect("the test waits");
                (0..HELD_STORES).for_each(|_| store());
                let _ = done.send(());
            });
            is_warm.recv().expect("the thread has not failed");
            // On a busy host the tail may have closed first. The stores then need the shard, which this releases.
            is_done
                .recv_timeout(Duration::from_secs(10))
                .ok()
                .map(|()| held)
        });
        if let Some(held) = held {
            return held;
        }
    }
    panic!("the stores need the shard");
}
