//! Threads that write their own messages to the spools of a busy durable topic.
//!
//! Some tests hold the shard in a handler. A receipt then shows that the sender has written its message, and a copy of
//! the directory is what `kill -9` would leave with that message only in a spool.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use pelton::stats::Counter;
use pelton::{
    Consumer, Durability, Engine, InitialPosition, Message, Position, Sender, Topic, Verdict,
};
use pelton_sys::HeldSyncs;
use tempfile::TempDir;

use crate::common::{LONG, copy_open_dir, receive, until};
use crate::snapshot::Stats;

pub(crate) const DURABLE: [Durability; 2] = [Durability::Written, Durability::Synced];

/// An engine with the topic `t`, whose subscription `s` has every message.
pub(crate) struct Spooled {
    pub(crate) sender: Sender,
    pub(crate) topic: Topic,
    pub(crate) engine: Engine,
    pub(crate) root: TempDir,
    /// The position of each message. Its payload and its id are its index here.
    pub(crate) sent: Vec<Position>,
}

pub(crate) fn payload(number: usize) -> Vec<u8> {
    format!("message {number}").into_bytes()
}

impl Spooled {
    /// Opens it, and stores messages until the sender writes them itself.
    pub(crate) fn open(durability: Durability) -> Spooled {
        let root = tempfile::tempdir().unwrap();
        let engine = Engine::builder(root.path().join("data")).open().unwrap();
        let topic = engine.topic("t").durability(durability).open().unwrap();
        (topic.create_subscription("s", InitialPosition::Earliest)).unwrap();
        let mut this = Spooled {
            sender: topic.sender().open().unwrap(),
            topic,
            engine,
            root,
            sent: Vec::new(),
        };
        this.store_until_spooled();
        this
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.root.path().join("data")
    }

    pub(crate) fn spooled(&self) -> u64 {
        let stats = self.engine.stats().unwrap();
        stats.merged().counters.get(Counter::EntriesSpooled)
    }

    pub(crate) fn store(&mut self, count: usize) {
        for _ in 0..count {
            let payload = payload(self.sent.len());
            let stored = self.sender.store(Message::new(&payload).id(&payload));
            self.sent.push(stored.unwrap());
        }
    }

    pub(crate) fn store_until_spooled(&mut self) {
        let before = self.spooled();
        until("a write of the sender", || {
            self.store(1);
            self.spooled() > before
        });
    }

    /// Runs `work` while the shard is held in a handler. The sender can write the first few messages itself.
    pub(crate) fn without_shard<T>(&mut self, work: impl FnOnce(&mut Spooled) -> T) -> T {
        let held = self.engine.topic("held").durability(Durability::Memory);
        let ((enter, entered), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
        let held = held.open().unwrap();
        let handler = held.subscribe("s").handler(move |_| {
            enter.send(()).unwrap();
            let _ = released.recv();
            Verdict::Ack
        });
        let (handler, to_handler) = (handler.unwrap(), held.sender().open().unwrap());
        // The tail closes after a pause, so this comes last.
        self.store_until_spooled();
        to_handler.send("hold").unwrap();
        entered.recv_timeout(LONG).unwrap();
        let result = work(self);
        drop((release, handler));
        result
    }

    /// Returns a directory like the one that a kill would leave now.
    pub(crate) fn copy(&self) -> PathBuf {
        let copy = self.root.path().join(format!("copy-{}", self.sent.len()));
        copy_open_dir(&self.data(), &copy);
        copy
    }

    /// Checks that a consumer gets the messages from the number `first` on.
    pub(crate) fn assert_received(&self, consumer: &mut Consumer, first: usize) {
        let expected = Vec::from_iter((first..self.sent.len()).map(payload));
        assert!(receive(consumer, expected.len()) == expected);
    }
}

pub(crate) fn spools_in(data: &Path) -> usize {
    let names = data.join("shard-0").read_dir().unwrap();
    let names = names.map(|it| it.unwrap().file_name().into_string().unwrap());
    names.filter(|it| it.starts_with("spool-")).count()
}

#[test]
fn a_store_needs_no_shard_and_survives_a_kill_with_its_position_and_its_id() {
    for durability in DURABLE {
        let mut f = Spooled::open(durability);
        let copy = f.without_shard(|f| {
            f.store(5);
            f.copy()
        });
        assert_eq!(spools_in(&copy), 1);
        let engine = Engine::builder(&copy).open().unwrap();
        assert_eq!(spools_in(&copy), 0);
        let topic = engine.topic("t").open().unwrap();
        f.assert_received(&mut topic.subscribe("s").open().unwrap(), 0);
        let (last, sender) = (payload(f.sent.len() - 1), topic.sender().open().unwrap());
        let resent = sender.send(Message::new(&last).id(&last)).unwrap();
        assert_eq!(resent.wait().ok().as_ref(), f.sent.last());
        assert!(resent.is_duplicate());
    }
}

#[test]
fn a_wait_and_a_flush_write_the_sends_of_their_thread() {
    for durability in DURABLE {
        let mut f = Spooled::open(durability);
        f.without_shard(|f| {
            let receipts = [f.sender.send("a").unwrap(), f.sender.send("b").unwrap()];
            assert_eq!(receipts[0].wait_timeout(Duration::from_millis(1)), Ok(None));
            assert_eq!(f.sender.flush_timeout(Duration::from_millis(1)), Ok(false));
            receipts[0].wait().unwrap();
            assert!(receipts[1].try_get().is_some());
            let receipt = f.sender.send("c").unwrap();
            f.sender.flush().unwrap();
            assert!(receipt.try_get().is_some());
        });
    }
}

#[test]
fn a_request_after_a_store_sees_its_message() {
    for durability in DURABLE {
        let mut f = Spooled::open(durability);
        for _ in 0..50 {
            f.store(1);
            let backlog = f.topic.subscriptions().unwrap()[0].backlog_messages;
            assert_eq!(backlog, f.sent.len() as u64);
        }
        f.assert_received(&mut f.topic.subscribe("s").open().unwrap(), 0);
    }
}

#[test]
fn a_clean_shutdown_folds_the_spools_and_removes_them() {
    for durability in DURABLE {
        let mut f = Spooled::open(durability);
        f.store(5);
        assert!(f.engine.clone().shutdown(LONG).stored);
        assert_eq!(spools_in(&f.data()), 0);
        let engine = Engine::builder(f.data()).open().unwrap();
        let topic = engine.topic("t").open().unwrap();
        f.assert_received(&mut topic.subscribe("s").open().unwrap(), 0);
    }
}

#[test]
fn spools_are_reused_while_a_consumer_keeps_up_and_a_kill_repeats_little() {
    for durability in DURABLE {
        let f = Spooled::open(durability);
        let mut consumer = f.topic.subscribe("s").open().unwrap();
        f.assert_received(&mut consumer, 0);
        // That is three times the size of a spool.
        let (before, count) = (f.spooled(), 1_600);
        for number in 0..count {
            let payload = [number as u8; 3_900];
            f.sender.store(payload).unwrap();
            assert!(receive(&mut consumer, 1) == [payload]);
        }
        assert!(f.spooled() - before > count / 2);
        consumer.flush_acks().unwrap();
        f.sender.store("last").unwrap();
        let engine = Engine::builder(f.copy()).open().unwrap();
        let topic = engine.topic("t").open().unwrap();
        assert_eq!(topic.subscriptions().unwrap()[0].backlog_messages, 1);
    }
}

#[test]
fn a_thread_that_is_stuck_in_its_write_delays_no_other() {
    let mut f = Spooled::open(Durability::Synced);
    let mut consumer = f.topic.subscribe("s").open().unwrap();
    f.store_until_spooled();
    f.assert_received(&mut consumer, 0);
    // It holds the syncs of a spool, but not the commits of a log without `Written` topics.
    let held = HeldSyncs::new(&f.data().join("shard-0/spool-synced-0"));
    let begun = AtomicUsize::new(0);
    thread::scope(|scope| {
        // The first stores of a thread can go through the shard.
        let stuck = scope.spawn(|| {
            loop {
                begun.fetch_add(1, Ordering::SeqCst);
                let position = f.sender.store("stuck").unwrap();
                if begun.load(Ordering::SeqCst) == 0 {
                    break position;
                }
            }
        });
        until("its write", || held.has_waiter());
        let mut expected = vec![&b"stuck"[..]; begun.swap(0, Ordering::SeqCst)];
        let stored = f.sender.store("stored").unwrap();
        f.sender.send("sent").unwrap();
        expected.extend([&b"stored"[..], b"sent"]);
        assert!(receive(&mut consumer, expected.len()) == expected);
        drop(held);
        assert!(stuck.join().unwrap() < stored);
    });
}

#[test]
fn threads_that_store_and_send_together_keep_their_order() {
    for durability in DURABLE {
        let f = Spooled::open(durability);
        let mut consumer = f.topic.subscribe("s").open().unwrap();
        f.assert_received(&mut consumer, 0);
        thread::scope(|scope| {
            for thread in 0..4 {
                let sender = &f.sender;
                scope.spawn(move || {
                    for number in 0..=255 {
                        match (thread + number / 16) % 4 {
                            0 => drop(sender.send([thread, number]).unwrap()),
                            1 => _ = sender.send([thread, number]).unwrap().wait().unwrap(),
                            _ => _ = sender.store([thread, number]).unwrap(),
                        }
                    }
                });
            }
            let received = receive(&mut consumer, 4 * 256);
            for thread in 0..4 {
                let of_thread = received.iter().filter(|it| it[0] == thread);
                assert!(of_thread.map(|it| it[1]).eq(0..=255));
            }
        });
    }
}

#[test]
fn folds_do_not_shorten_a_long_ack_delay() {
    let root = tempfile::tempdir().unwrap();
    let builder = Engine::builder(root.path()).ack_flush_max_delay(Duration::from_secs(3_600));
    let engine = builder.open().unwrap();
    let topic = engine.topic("t").durability(Durability::Written);
    let topic = topic.open().unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let sender = topic.sender().open().unwrap();
    let count = |counter| engine.stats().unwrap().merged().counters.get(counter);
    let mut pass_until = |counter, more| {
        let least = count(counter) + more;
        until("the counter", || {
            sender.store("m").unwrap();
            consumer.recv_message().unwrap().ack();
            count(counter) >= least
        });
    };
    pass_until(Counter::EntriesSpooled, 1);
    let (syncs, start) = (count(Counter::DiskSyncs), std::time::Instant::now());
    // That is the time of ten folds.
    while start.elapsed() < Duration::from_secs(1) {
        pass_until(Counter::EntriesSpooled, 1);
        thread::sleep(Duration::from_millis(20));
    }
    // Preparing segments can take a few.
    assert!(count(Counter::DiskSyncs) < syncs + 5);
}
