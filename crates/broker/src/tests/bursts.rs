//! Appends to a `Written` topic whose producer ends each burst with a flush.

use pelton_storage::{Appender, Durability, PlainEntry};

use super::disk::FakeDisk;
use super::world::World;
use crate::{Effect, Event};

/// A producer that shares its CPU with the shard, which therefore runs after each notification.
struct Sender {
    world: World,
    appender: Appender,
    end: u64,
}

impl Sender {
    fn new() -> Sender {
        let mut disk = FakeDisk::default();
        disk.tail_entries = Some(4);
        let mut world = World::reopen(disk, Durability::Written);
        world.broker.enable_lingering();
        assert!(world.broker.share_tail(world.topic).is_none());
        world.attach(0);
        for _ in 0..3 {
            world.publish(4, 1);
            world.pass_ns(1_000);
        }
        let Some(Effect::Tail { tail, .. }) = world.lent.pop() else {
            panic!("no tail");
        };
        let appender = Appender::new(tail);
        Sender {
            world,
            appender,
            end: 12,
        }
    }

    fn notify(&mut self) {
        let slot = self.world.producer.slot;
        self.world.send(Event::Appended { slot });
        self.world.run_until_idle();
    }

    /// Appends entries that are `gap_ns` apart. Returns how many were written before the next.
    fn send(&mut self, entries: u64, gap_ns: u64) -> usize {
        let entry = PlainEntry {
            bytes: 8,
            messages: 1,
            ..PlainEntry::default()
        };
        let send = |_: &u64| {
            self.end = self.appender.append(&entry, |it| it.fill(0)).unwrap().entry + 1;
            if self.appender.wake() {
                self.notify();
            }
            let is_written = self.unwritten() == 0;
            self.world.pass_ns(gap_ns);
            is_written
        };
        (0..entries).filter(send).count()
    }

    fn unwritten(&self) -> u64 {
        self.end - self.appender.tail().watermark().unwrap().end()
    }

    fn flush(&mut self) {
        self.appender.tail().note_wait(self.end);
        self.notify();
        assert_eq!(self.unwritten(), 0);
    }

    fn round(&mut self, entries: u64, gap_ns: u64) -> usize {
        let written_at_once = self.send(entries, gap_ns);
        self.flush();
        written_at_once
    }
}

#[test]
fn a_burst_after_a_flush_takes_two_writes_and_its_first_entry_does_not_wait() {
    let mut sender = Sender::new();
    assert_eq!([5; 4].map(|it| sender.round(it, 100)), [5, 1, 1, 1]);
    // A flush of a few entries is no sign of a burst.
    assert_eq!([3; 2].map(|it| sender.round(it, 100)), [1, 3]);
}

#[test]
fn a_timer_writes_a_burst_that_gets_no_flush() {
    let mut sender = Sender::new();
    sender.round(5, 100);
    assert_eq!((sender.send(5, 100), sender.unwritten()), (1, 4));
    sender.world.pass_ns(100_000);
    assert_eq!((sender.unwritten(), sender.send(5, 100)), (0, 5));
}

#[test]
fn a_paced_stream_with_flushes_is_taken_for_a_burst_ever_more_rarely() {
    let mut sender = Sender::new();
    let rounds = [(); 8].map(|()| sender.round(4, 60_000));
    assert_eq!(rounds, [4, 3, 4, 3, 4, 4, 3, 4]);
}
