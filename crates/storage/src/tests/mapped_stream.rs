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
            ..small()
        });
        world.log.map_tails(|words| Box::new(vec![0; words]));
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
fn each_large_block_notifies_the_shard_and_a_turn_writes_what_it_has_copied() {
    let mut stream = Stream::grown();
    for _ in 0..3 {
        let (entries, notices) = stream.fill();
        assert!(entries > 4_000 && notices == 16, "{notices} in {entries}");
        stream.turn();
        let log = &stream.world.log;
        let unwritten_bytes = 256 * (log.end(SLOT) - log.written_end(SLOT));
        assert!(unwritten_bytes <= 320 << 10, "{unwritten_bytes}");
    }
}

#[test]
fn a_tail_that_has_run_out_offers_little_until_its_lessee_is_back_or_a_second_has_passed() {
    let ends: [fn(&mut World); 2] = [
        |world| world.log.keep_blocks_from(SLOT, world.log.end(SLOT)),
        |world| world.now_ns += 1_000_000_000,
    ];
    for end in ends {
        let mut stream = Stream::grown();
        let log = &mut stream.world.log;
        log.keep_blocks_from(SLOT, log.end(SLOT));
        log.close_tail(SLOT);
        log.keep_blocks_from(SLOT, u64::MAX);
        assert!(stream.open());
        for _ in 0..8 {
            assert!(stream.fill().0 < 600);
            stream.turn();
        }
        end(&mut stream.world);
        stream.turn();
        assert!(stream.fill().0 > 4_000);
    }
}
