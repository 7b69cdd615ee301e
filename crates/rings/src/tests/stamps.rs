//! Blocks in lent memory, and what a copy of that memory yields.

use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Barrier};
use std::thread;

use crate::{Block, BlockWriter, Shape, Stamper, StoredBlock, StoredRecord, lent_words};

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
fn fill(writers: u32, seed: u32) -> (Vec<u8>, Vec<(u64, u32)>) {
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
    let tags = (0..).zip(block.shapes_from(0).map(|it| it.tag)).collect();
    drop(block);
    (returned.recv().unwrap(), tags)
}

/// Returns the cell and the tag of each intact record.
fn stored_tags(memory: &[u8], seed: u32) -> Vec<(u64, u32)> {
    let records = StoredBlock::new(memory, BYTES)
        .unwrap()
        .records(stamper(seed));
    let check = |StoredRecord {
                     index,
                     head,
                     body,
                     tag,
                 }| {
        assert_eq!(
            (head, body.len()),
            (&[tag as u8; 3][..], tag as usize * 29 % 120)
        );
        assert!(body.iter().all(|&it| it == seed as u8));
        (index, tag)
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
fn damage_leaves_only_intact_records_in_their_cells() {
    let ((memory, tags), (earlier, _)) = (fill(1, 1), fill(2, 2));
    let mut shortest = [tags.len(); 2];
    for at in 0..memory.len() {
        let (mut flipped, mut mixed) = (memory.clone(), memory.clone());
        flipped[at] ^= 1 << (at % 8);
        let end = memory.len().min(at + 512);
        mixed[at..end].copy_from_slice(&earlier[at..end]);
        let [flipped, mixed] = [flipped, mixed].map(|it| stored_tags(&it, 1));
        assert!(flipped.iter().chain(&mixed).all(|it| tags.contains(it)));
        shortest = [shortest[0].min(flipped.len()), shortest[1].min(mixed.len())];
    }
    // A flipped bit costs one record, and a sector of cells nearly all of them.
    assert!(shortest[0] == tags.len() - 1 && shortest[1] < tags.len() / 2);
}

#[test]
fn a_record_counts_only_in_its_own_cell() {
    let (mut memory, tags) = fill(1, 1);
    let second_cell = (crate::LABEL_WORDS + 1) * 8;
    memory[second_cell..second_cell + 16].rotate_left(8);
    assert_eq!(stored_tags(&memory, 1), [&tags[..1], &tags[3..]].concat());
}
