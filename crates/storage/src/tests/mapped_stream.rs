//! How the log keeps up with a fast producer on a mapped tail.

use super::{World, small};
use crate::{Appender, Credit, Durability, Opening, Options, PlainEntry, TopicKey, TopicSlot};

const SLOT: TopicSlot = TopicSlot(0);

struct Stream {
    world: World,
    appender: Appender,
}

impl Stream {
    /// Returns a tail whose spares have grown to a megabyte.
    fn grown() -> Stream {
        let mut world = World::new(Options {
            segment_bytes: 8 << 20,
            first_segment_bytes: 8 << 20,
            tail_bytes: 32 << 20,
            ..small()
        });
        world
            .log
            .stored_tails()
            .map_tails(|words| Box::new(vec![0; words]));
        world.log.open_topic(TopicKey(1), Durability::Written);
        world.append(SLOT, b"first").unwrap();
        world.log.prepare_mapped_tail(SLOT);
        world.run_until_idle();
        let mut stream = Stream {
            world,
            appender: Appender::new(Default::default()),
        };
        assert!(stream.open());
        for _ in 0..5 {
            stream.fill();
            stream.turn();
        }
        stream
    }

    fn open(&mut self) -> bool {
        let credit = Credit {
            until_ms: u64::MAX,
            ..Credit::default()
        };
        let opening = Opening {
            body_bytes: 0,
            room_bytes: u64::MAX,
            credit,
        };
        self.world
            .log
            .open_tail(SLOT, self.appender.tail(), opening, self.world.now_ns)
    }

    /// Refills the spares and uses them up. Returns the entries, and how many of them notified the shard.
    fn fill(&mut self) -> (u64, u64) {
        assert!(
            self.world
                .log
                .refill_tail(SLOT, u64::MAX, self.world.now_ns)
        );
        let entry = PlainEntry {
            bytes: 192,
            messages: 1,
            ..PlainEntry::default()
        };
        let (mut entries, mut notices) = (0, 0);
        while self.appender.append(&entry, |to| to.fill(7)).is_some() {
            entries += 1;
            notices += u64::from(self.appender.wake());
        }
        self.world.log.reconcile_tail(SLOT);
        (entries, notices)
    }

    fn write_all(&mut self) {
        for _ in 0..8 {
            self.world.now_ns += 1_000;
            self.turn();
        }
    }

    /// Unlike [`World::turn`], this allows any number of writes.
    fn turn(&mut self) {
        let World {
            log, disk, now_ns, ..
        } = &mut self.world;
        log.flush_turn(*now_ns);
        while let Some(op) = log.poll_op() {
            log.on_done(disk.execute(op));
        }
    }
}

#[test]
fn each_large_block_notifies_the_shard_and_a_turn_writes_what_it_has_found() {
    let mut stream = Stream::grown();
    for _ in 0..3 {
        let (entries, notices) = stream.fill();
        assert!(entries > 4_000 && notices == 16, "{notices} in {entries}");
        stream.turn();
        let log = &stream.world.log;
        let unwritten_bytes = 256 * (log.end(SLOT) - log.written_end(SLOT));
        // One closed block and the open one may wait for the next turn.
        assert!(unwritten_bytes <= 512 << 10, "{unwritten_bytes}");
    }
}

#[test]
fn skipped_entries_are_not_written_and_their_blocks_notify_the_shard_rarely() {
    let mut stream = Stream::grown();
    stream.write_all();
    let written = stream.world.log.stats().bytes_written;
    for round in 0..40 {
        let (entries, notices) = stream.fill();
        assert!(
            entries > 4_000 && (round == 0 || notices <= 3),
            "{notices} in {entries}"
        );
        let log = &mut stream.world.log;
        let end = log.end(SLOT) - 1;
        log.stored_tails().skip(SLOT, end);
        assert_eq!(log.first(SLOT), end);
        stream.write_all();
    }
    let written = stream.world.log.stats().bytes_written - written;
    assert!(written < 1 << 20, "{written} bytes of 40 MB");
}

#[test]
fn a_block_is_copied_only_for_a_subscription_that_lags() {
    for (unacked_from, is_copied) in [(0, true), (u64::MAX, false)] {
        let mut stream = Stream::grown();
        let first = stream.world.log.end(SLOT);
        // The file does not hold this much, so its blocks have to be used again.
        for _ in 0..14 {
            let log = &mut stream.world.log;
            log.stored_tails().keep_blocks(SLOT, u64::MAX, unacked_from);
            stream.write_all();
            assert!(stream.fill().0 > 4_000);
        }
        let log = &mut stream.world.log;
        let copy = log.run(SLOT, first + 30_000, 1);
        assert_eq!(copy.is_some(), is_copied);
        assert!(copy.is_none_or(|(buf, at, _)| !buf.is_empty() && buf.body(at) == [7; 192]));
    }
}

#[test]
fn a_lessee_that_lags_has_to_give_way_before_the_blocks_run_out() {
    let mut stream = Stream::grown();
    let first = stream.world.log.end(SLOT);
    while !stream.world.log.watermarks().has_lagging_lessee(SLOT) {
        (stream.world.log.stored_tails()).keep_blocks(SLOT, first, first);
        assert!(stream.fill().0 > 4_000);
        stream.write_all();
    }
    assert!(stream.world.log.end(SLOT) - first > 25_000);
}
