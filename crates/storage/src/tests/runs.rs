//! Entries that share a header: their size on disk, the format gate, and damage.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use super::dump::places;
use super::{World, small};
use crate::{Encoding, FormatGate, NewEntry, Options, TopicSlot};

/// A message of 128 B in the library's format.
fn body(number: u64) -> Vec<u8> {
    let mut body = vec![128, 0, 0, 0, 0xff, 0xff];
    body.extend(format!("{number:0128}").bytes());
    body
}

/// Commits `count` more entries together.
fn commit(world: &mut World, slot: TopicSlot, count: u64) {
    for _ in 0..count {
        let sequence = world.log.end(slot);
        let entry = NewEntry {
            body: &body(sequence),
            encoding: Encoding::Native,
            messages: 1,
            producer: 5,
            sequence,
            publish_ms: 1_800_000_000_000 + sequence / 1_000,
            ..NewEntry::default()
        };
        let _ = world.log.append(slot, &entry, world.now_ns).unwrap();
    }
    world.run_until_idle();
}

fn reopen(world: World) -> (World, TopicSlot) {
    let options = world.options.clone();
    let mut world = World::open(world.kill(), options).unwrap().0;
    let slot = world.topic(1);
    (world, slot)
}

#[test]
fn a_message_of_128_bytes_takes_at_most_145_with_its_index() {
    let mut world = World::new(Options {
        segment_bytes: 8 << 20,
        first_segment_bytes: 8 << 20,
        ..Options::default()
    });
    let slot = world.topic(1);
    while world.log.stats().segments_sealed == 0 {
        commit(&mut world, slot, 10_000);
    }
    let (entries, bytes) = (world.log.end(slot), world.log.stats().bytes_written);
    assert!(bytes <= 145 * entries, "{bytes} bytes for {entries}");
    let (mut world, slot) = reopen(world);
    assert!(world.bodies(slot, 0).into_iter().eq((0..entries).map(body)));
}

#[test]
fn runs_wait_for_the_gate_and_share_a_segment_with_earlier_entries() {
    let format = Arc::new(AtomicU32::new(5));
    let newest = Arc::clone(&format);
    let mut world = World::new(Options {
        format_gate: FormatGate::new(move || newest.load(Ordering::Relaxed)),
        ..small()
    });
    let slot = world.topic(1);
    for (newest, followers) in [(5, 0), (6, 9)] {
        format.store(newest, Ordering::Relaxed);
        commit(&mut world, slot, 10);
        let all = places(&world.disk.files[&world.active_segment()].cached);
        assert_eq!(
            all.iter().filter(|it| it.0.start != it.1).count(),
            followers
        );
    }
    while world.log.stats().segments_sealed < 3 {
        commit(&mut world, slot, 100);
    }
    let entries = world.log.end(slot);
    let (mut world, slot) = reopen(world);
    assert!(world.bodies(slot, 0).into_iter().eq((0..entries).map(body)));
}

#[test]
fn damage_costs_one_entry_unless_it_is_in_a_shared_header_also_after_a_copy() {
    // The entry, the byte in it, and the entries that fail.
    let cases = [(0, 100, 0..1), (0, 40, 0..20), (7, 5, 7..8), (7, 100, 7..8)];
    for ((entry, at, failed), is_copied) in cases.iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut world = World::new(Options {
            log_bytes: if is_copied { 256 << 10 } else { u64::MAX },
            ..small()
        });
        let (slot, other) = (world.topic(1), world.topic(2));
        commit(&mut world, slot, 20);
        let first = world.active_segment();
        while world.log.stats().segments_sealed < 2 {
            world.publish(other, b"filler");
        }
        let file = &mut world.disk.files.get_mut(&first).unwrap().cached;
        let at = places(file)[*entry].0.start + at;
        file[at] ^= 1;
        let (mut world, slot) = reopen(world);
        let other = world.topic(2);
        while is_copied && world.disk.files.contains_key(&first) {
            world.now_ns += 1_000_000_000;
            world.publish(other, b"filler");
        }
        let expected = (0..20).map(|it| match failed.contains(&it) {
            true => b"FAILED".to_vec(),
            false => body(it),
        });
        assert!(
            world.bodies(slot, 0).into_iter().eq(expected),
            "{entry} {at}"
        );
    }
}
