//! Blocks in lent memory, and what a copy of that memory yields.

use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Barrier};
use std::thread;

use crate::{Block, BlockWriter, Shape, Stamper, StoredBlock, lent_words};

const BYTES: usize = 4 << 10;

/// Memory that sends its bytes when the block returns it.
struct Lent(Vec<u64>, Sender<Vec<u8>>);

impl AsMut<[u64]> for Lent {
    fn as_mut(&mut self) -> &mut [u64] {
        &mut self.0
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        let _ = (self.1).send(self.0.iter().flat_map(|it| it.to_le_bytes()).collect());
    }
}

fn stamper(seed: u32) -> Stamper {
    let fnv = |bytes: &[u8]| {
        (bytes.iter()).fold(1, |sum: u32, &it| {
            (sum ^ u32::from(it)).wrapping_mul(16_777_619)
        })
    };
    Stamper {
        checksum: fnv,
        seed,
    }
}

/// Fills a block from `writers` threads. Returns its memory, and the tags in the order of its cells.
fn fill(writers: u32, seed: u32) -> (Vec<u8>, Vec<u32>) {
    let (sender, returned) = channel();
    let memory = Box::new(Lent(vec![0; lent_words(BYTES)], sender));
    let (block, start) = (
        Arc::new(Block::within(BYTES, memory, ())),
        Barrier::new(writers as usize),
    );
    let write = |first: u32| {
        let mut writer = BlockWriter::stamping(Arc::clone(&block), stamper(seed));
        start.wait();
        for tag in (first..).step_by(writers as usize) {
            let shape = Shape {
                head: 3,
                body: (tag * 29 % 120) as u16,
                tag,
            };
            let write = |head: &mut [u8], body: &mut [u8]| {
                head.fill(tag as u8);
                body.fill(seed as u8);
            };
            if writer.append(shape, write).is_err() {
                return;
            }
        }
    };
    thread::scope(|threads| (0..writers).for_each(|it| drop(threads.spawn(move || write(it)))));
    let tags = block.shapes_from(0).map(|it| it.tag).collect();
    drop(block);
    (returned.recv().unwrap(), tags)
}

fn stored_tags(memory: &[u8], seed: u32) -> Vec<u32> {
    let records = StoredBlock::new(memory, BYTES)
        .unwrap()
        .records(stamper(seed));
    let check = |(head, body, tag): (&[u8], &[u8], u32)| {
        assert_eq!(
            (head, body.len()),
            (&[tag as u8; 3][..], tag as usize * 29 % 120)
        );
        assert!(body.iter().all(|&it| it == seed as u8));
        tag
    };
    records.map(check).collect()
}

#[test]
fn a_copy_has_the_records_of_all_writers_in_order() {
    for writers in [1, 2, 3, 3, 3] {
        let (memory, tags) = fill(writers, 1);
        assert!(tags.len() > 20);
        assert_eq!(stored_tags(&memory, 1), tags);
        assert_eq!(stored_tags(&memory, 2), []);
        assert!(StoredBlock::new(&memory[1..], BYTES).is_none());
    }
}

#[test]
fn any_damage_leaves_a_prefix() {
    let ((memory, tags), (earlier, _)) = (fill(1, 1), fill(2, 2));
    let mut shortest = tags.len();
    for at in 0..memory.len() {
        let (mut flipped, mut mixed) = (memory.clone(), memory.clone());
        flipped[at] ^= 1 << (at % 8);
        let end = memory.len().min(at + 512);
        mixed[at..end].copy_from_slice(&earlier[at..end]);
        for found in [stored_tags(&flipped, 1), stored_tags(&mixed, 1)] {
            assert!(tags.starts_with(&found));
            shortest = shortest.min(found.len());
        }
    }
    assert_eq!(shortest, 0);
}

#[test]
fn a_record_counts_only_in_its_own_cell() {
    let (mut memory, tags) = fill(1, 1);
    let second_cell = (crate::LABEL_WORDS + 1) * 8;
    memory[second_cell..second_cell + 16].rotate_left(8);
    assert_eq!(stored_tags(&memory, 1), tags[..1]);
}
