//! Requests, limits and faults that meet entries which are only in spools.

use std::time::Duration;

use pelton::diagnostics::{FailureKind, Unhealthy};
use pelton::policy::BacklogPolicy;
use pelton::stats::Counter;
use pelton::{Durability, Engine, InitialPosition, Message, Sender, repair};
use pelton_sys::HeldSyncs;

use crate::common::{LONG, block_on, copy_dir, copy_open_dir, stats_of, try_finish, until};
use crate::snapshot::Stats;
use crate::spooling::{only_in_spools, spool_files};
use crate::spools::{DURABLE, Spooled, spools_in};
use crate::spools_offline::damage_harmlessly;

/// Like [`Spooled::open`], with its topics on the second of two shards.
pub(crate) fn on_second_shard(durability: Durability) -> Spooled {
    let root = tempfile::tempdir().unwrap();
    let engine = Engine::builder(root.path().join("data")).shards(2).open();
    let engine = engine.unwrap();
    let [topic, _] = [("t", durability), ("held", Durability::Memory)].map(|(name, durability)| {
        let topic = engine.topic(name).durability(durability).open().unwrap();
        if topic.shard() != 1 {
            engine.move_topic(name, 1, "test").unwrap();
        }
        topic
    });
    (topic.create_subscription("s", InitialPosition::Earliest)).unwrap();
    Spooled {
        sender: topic.sender().open().unwrap(),
        topic,
        engine,
        root,
        sent: Vec::new(),
    }
}

/// Checks that a directory has each message once.
fn assert_has_all(f: &Spooled, dir: &std::path::Path) {
    let engine = Engine::builder(dir).open().unwrap();
    let backlog = stats_of(&engine, "t", "s").backlog_entries;
    assert_eq!(backlog, f.sent.len() as u64);
    let topic = engine.topic("t").open().unwrap();
    f.assert_received(&mut topic.subscribe("s").open().unwrap(), 0);
    assert_eq!(engine.health()[0].failures(FailureKind::DataLost), 0);
}

fn open_tails(engine: &Engine) -> Vec<String> {
    let paths = engine.explain_fast_path().unwrap().into_iter();
    let open = paths.filter(|it| it.send_fallback.is_none());
    open.map(|it| it.topic).collect()
}

#[test]
fn a_backup_has_them_and_no_spool() {
    for durability in DURABLE {
        let mut f = Spooled::open(durability);
        let to = f.root.path().join("backup");
        let backup = f.without_shard(|f| {
            f.store(5);
            f.engine.begin_backup(&to)
        });
        block_on(backup).unwrap();
        assert_eq!(spools_in(&to), 0);
        assert_has_all(&f, &to);
        f.store_until_spooled();
    }
}

#[test]
fn a_move_takes_them_along_and_their_old_frames_are_never_replayed() {
    for (durability, moves) in DURABLE.into_iter().flat_map(|it| [(it, 1), (it, 2)]) {
        let mut f = on_second_shard(durability);
        let moved = f.without_shard(|f| {
            f.store(5);
            f.engine.begin_move_topic("t", 0, "test")
        });
        block_on(moved).unwrap();
        f.store_until_spooled();
        if moves == 2 {
            f.engine.move_topic("t", 1, "test").unwrap();
            f.store_until_spooled();
        }
        f.engine.abort();
        assert_has_all(&f, &f.data());
    }
}

#[test]
fn a_backlog_quota_counts_them() {
    const LIMIT: u64 = 600_000;
    for durability in DURABLE {
        let f = Spooled::open(durability);
        let updated = f.topic.update_policy(|it| {
            it.backlog_quota.limit_size = LIMIT as i64;
            it.backlog_quota.policy = BacklogPolicy::ProducerException;
        });
        updated.unwrap();
        let bytes = || stats_of(&f.engine, "t", "s").backlog_bytes;
        let (spooled, before) = (f.spooled(), bytes());
        f.sender.store([7; 1_000]).unwrap();
        let (start, entry_bytes) = (bytes(), bytes() - before);
        let stored = (0..1_000).take_while(|_| f.sender.store([7; 1_000]).is_ok());
        // An entry is accepted while the backlog is below the limit.
        assert_eq!(stored.count() as u64, (LIMIT - start).div_ceil(entry_bytes));
        assert!(f.spooled() > spooled);
    }
}

#[test]
fn their_sequences_survive_a_kill_and_a_repair() {
    for durability in DURABLE {
        let root = tempfile::tempdir().unwrap();
        let [data, killed, repaired] =
            ["data", "killed", "repaired"].map(|it| root.path().join(it));
        let engine = Engine::builder(&data).open().unwrap();
        let topic = engine.topic("t").durability(durability).open().unwrap();
        (topic.create_subscription("s", InitialPosition::Earliest)).unwrap();
        (topic.update_policy(|it| it.deduplication_enabled = true)).unwrap();
        let is_duplicate = |producer: &mut pelton::Producer, sequence| {
            let receipt = producer.send_message(Message::from("m").sequence(sequence));
            let receipt = receipt.unwrap();
            receipt.wait().unwrap();
            receipt.is_duplicate()
        };
        let (mut producer, mut last) = (topic.producer().name("p").open().unwrap(), 0);
        let held = only_in_spools(&engine, || {
            last += 1;
            assert!(!is_duplicate(&mut producer, last));
        });
        copy_open_dir(&data, &killed);
        drop(held);
        assert!(is_duplicate(&mut producer, last));
        copy_dir(&killed, &repaired);
        damage_harmlessly(&repaired);
        repair::repair(&repaired).unwrap();
        for dir in [killed, repaired] {
            let engine = Engine::builder(dir).open().unwrap();
            let topic = engine.topic("t").open().unwrap();
            let mut producer = topic.producer().name("p").open().unwrap();
            assert!(is_duplicate(&mut producer, last) && !is_duplicate(&mut producer, last + 1));
            assert_eq!(stats_of(&engine, "t", "s").backlog_entries, last + 1);
        }
    }
}

#[test]
fn a_deleted_topic_does_not_return_with_them() {
    for (durability, is_repaired) in DURABLE.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut f = Spooled::open(durability);
        let other = f.engine.topic("other").open().unwrap().sender().open();
        let other = other.unwrap();
        let (deleted, spool) = f.without_shard(|f| {
            f.store(5);
            drop(std::mem::replace(&mut f.sender, other));
            let spool = spool_files(&f.data()).remove(0);
            let bytes = std::fs::read(&spool).unwrap();
            (f.engine.begin_delete_topic("t"), (spool, bytes))
        });
        // The request can overtake the close of the sender.
        if block_on(deleted).is_err() {
            until("the delete", || f.engine.delete_topic("t").is_ok());
        }
        assert!(f.engine.shutdown(LONG).stored);
        // A kill can keep the shutdown from removing it.
        std::fs::write(spool.0, spool.1).unwrap();
        if is_repaired {
            damage_harmlessly(&f.data());
            assert_eq!(repair::repair(&f.data()).unwrap().placeholders, [""; 0]);
        }
        let engine = Engine::builder(f.data()).open().unwrap();
        assert!(engine.stats().unwrap().topic("t").is_none());
        let topic = engine.topic("t").open().unwrap();
        (topic.create_subscription("s", InitialPosition::Earliest)).unwrap();
        assert_eq!(stats_of(&engine, "t", "s").backlog_entries, 0);
        assert_eq!(engine.health()[0].failures(FailureKind::DataLost), 0);
    }
}

#[test]
fn a_terminated_topic_ends_after_them() {
    for durability in DURABLE {
        let mut f = Spooled::open(durability);
        let terminated = f.without_shard(|f| {
            f.store(5);
            f.topic.begin_terminate()
        });
        block_on(terminated).unwrap();
        let error = f.sender.store("late").unwrap_err().to_string();
        assert!(error.contains("terminated"), "{error}");
        f.engine.abort();
        assert_has_all(&f, &f.data());
    }
}

#[test]
fn a_deleted_spool_ends_the_receipts() {
    for durability in DURABLE {
        let f = Spooled::open(durability);
        let spool = spool_files(&f.data()).remove(0);
        std::fs::remove_file(&spool).unwrap();
        let mut error = None;
        until("a failure", || {
            error = f.sender.store("m").err();
            error.is_some()
        });
        let error = error.unwrap().to_string();
        assert!(
            error.contains("spool-") && error.contains("deleted"),
            "{error}"
        );
        until("the report", || {
            f.engine.health()[0].failures(FailureKind::FilesLost) == 1
        });
        assert_eq!(f.engine.health()[0].problem(), Some(Unhealthy::FilesLost));
        assert!(f.sender.store("m").is_err());
        assert!(!f.engine.shutdown(LONG).stored);
    }
}

#[test]
fn calls_that_may_not_block_never_write_to_a_spool() {
    const MOMENT: Duration = Duration::from_millis(1);
    for durability in DURABLE {
        let mut f = Spooled::open(durability);
        let mut producer = f.topic.producer().open().unwrap();
        let (held, receipts, spooled) = f.without_shard(|f| {
            // From here on, neither the shard nor the disk completes anything.
            let held = HeldSyncs::new(&spool_files(&f.data())[0]);
            held.hold_writes();
            let mut receipts = vec![
                f.sender.try_send("a").unwrap(),
                f.sender.send_timeout("b", LONG).unwrap(),
                block_on(f.sender.send_async("c")).unwrap(),
                f.sender.send("d").unwrap(),
                producer.try_send("e").unwrap(),
            ];
            assert!(try_finish(&mut Box::pin(f.sender.store_async("f"))).is_none());
            assert!(try_finish(&mut Box::pin(f.sender.flush_async())).is_none());
            assert!(try_finish(&mut Box::pin(producer.flush_async())).is_none());
            assert_eq!(f.sender.flush_timeout(MOMENT), Ok(false));
            assert_eq!(producer.flush_timeout(MOMENT), Ok(false));
            for receipt in &mut receipts {
                assert_eq!(receipt.wait_timeout(MOMENT), Ok(None));
                assert!(try_finish(receipt).is_none());
            }
            (held, receipts, f.engine.begin_stats())
        });
        let spooled = block_on(spooled).unwrap().merged();
        // The shard stores them, also for a timeout that never ends.
        for receipt in receipts {
            assert!(receipt.wait_timeout(LONG).unwrap().is_some());
            let receipt = f.sender.send("g").unwrap();
            assert!(receipt.wait_timeout(Duration::MAX).unwrap().is_some());
            f.sender.send("h").unwrap();
            assert_eq!(f.sender.flush_timeout(Duration::MAX), Ok(true));
            block_on(f.sender.store_async("i")).unwrap();
        }
        assert_eq!(f.spooled(), spooled.counters.get(Counter::EntriesSpooled));
        drop(held);
    }
}

#[test]
fn a_thousand_busy_topics_have_few_tails_and_a_stream_still_gets_one() {
    const SLOW_TAILS_MAX: usize = 64;
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::builder(dir.path()).open().unwrap();
    let begin = |number: usize| {
        let topic = engine.topic(number.to_string());
        topic.durability(Durability::Written).begin()
    };
    let topics = Vec::from_iter((0..=1_000).map(begin)).into_iter();
    let senders = topics.map(|it| block_on(it).unwrap().sender().open().unwrap());
    let senders: Vec<Sender> = senders.collect();
    let (stream, senders) = senders.split_last().unwrap();
    let mut most = 0;
    for group in senders.chunks(100) {
        for sender in group {
            (0..36).for_each(|_| _ = sender.store("m").unwrap());
        }
        most = most.max(open_tails(&engine).len());
    }
    // These stay busy together, so that they take all the tails that they can get.
    let keep_busy = || (senders[..100].iter()).for_each(|it| _ = it.store("m").unwrap());
    for _ in 0..40 {
        keep_busy();
        most = most.max(open_tails(&engine).len());
    }
    assert!((1..=SLOW_TAILS_MAX).contains(&most), "{most}");
    until("the stream has its tail", || {
        keep_busy();
        for _ in 0..3 {
            (0..200).for_each(|_| _ = stream.send("m").unwrap());
            stream.flush().unwrap();
        }
        open_tails(&engine).contains(&"1000".to_owned())
    });
}
