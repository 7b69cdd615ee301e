//! Blocks and their writers.

use std::sync::{Arc, Barrier};
use std::thread;

use crate::{BLOCK_BYTES_MAX, Block, BlockWriter, Filled, Found, OVERDUE, RevocableCursor, Shape};

fn writers<const N: usize>(bytes: usize) -> (Arc<Block<u8>>, [BlockWriter<u8>; N]) {
    let block = Arc::new(Block::new(bytes, 0));
    let writers = [(); N].map(|()| BlockWriter::new(Arc::clone(&block)));
    (block, writers)
}

fn shape(head: u8, body: u16, tag: u32) -> Shape {
    Shape { head, body, tag }
}

/// Appends a record whose bytes are all the low byte of its tag.
fn append(writer: &mut BlockWriter<u8>, body: u16, tag: u32) -> Result<Filled, Filled> {
    writer.append(shape(3, body, tag), |head, body| {
        head.fill(tag as u8);
        body.fill(tag as u8);
    })
}

/// Returns the tag of a record from [`append`], which must be intact.
fn tag_at(block: &Block<u8>, index: u32) -> u32 {
    let (head, body, tag) = block.record(index);
    assert!(head.iter().chain(body).all(|&it| it == tag as u8));
    tag
}

fn filled(index: u32, sleepers: u64) -> Filled {
    Filled { index, sleepers }
}

#[test]
fn any_number_of_writers_fill_most_of_a_block() {
    fn records<const N: usize>() -> usize {
        let (_, mut writers) = writers::<N>(BLOCK_BYTES_MAX);
        let appends = (0..).map(|turn| append(&mut writers[turn % N], 157, 0));
        appends.take_while(Result::is_ok).count()
    }
    let most = BLOCK_BYTES_MAX / 160;
    assert_eq!(records::<1>(), most);
    for count in [
        records::<16>(),
        records::<17>(),
        records::<64>(),
        records::<256>(),
    ] {
        assert!(count > most * 2 / 3, "{count} of {most}");
    }
}

#[test]
fn writers_see_no_bytes_of_an_earlier_allocation() {
    // The allocator is likely to return this memory again.
    drop(std::hint::black_box(vec![u64::MAX; 1 << 10]));
    let mut block = Arc::new(Block::new(8 << 10, 0));
    for records in [1, 9, 3, 100] {
        let mut writers = [(); 2].map(|()| BlockWriter::new(Arc::clone(&block)));
        for index in 0..records {
            let _ = writers[index % 2].append(shape(0, 200, 0), |_, body| {
                assert!(body.iter().all(|&it| it <= 1));
                body.fill(1);
            });
        }
        drop(writers);
        Arc::get_mut(&mut block).unwrap().reset(0);
    }
}

#[test]
fn records_keep_their_shapes_and_start_aligned() {
    let (block, [mut writer]) = writers(BLOCK_BYTES_MAX);
    let shapes = [
        shape(0, 0, 0),
        shape(255, 1, (1 << 23) - 1),
        shape(1, 60_000, 7),
        shape(5, 0, 1),
    ];
    for (index, shape) in (0..).zip(shapes) {
        assert_eq!(block.find(index), Found::Empty);
        let appended = writer.append(shape, |head, body| {
            head.fill(1);
            body.fill(2);
        });
        assert_eq!(appended, Ok(filled(index, 0)));
    }
    for (index, shape) in (0..).zip(shapes) {
        let (head, body, tag) = block.record(index);
        assert_eq!((block.find(index), tag), (Found::Record(shape), shape.tag));
        assert!(head == vec![1; shape.head.into()] && body == vec![2; shape.body.into()]);
        assert_eq!(head.as_ptr().addr() % 8, 0);
    }
    assert!(block.shapes_from(0).eq(shapes));
    assert!(block.shapes(1..3).eq(shapes[1..3].iter().copied()));
}

#[test]
fn a_block_ends_when_its_cells_or_its_bytes_run_out() {
    // The last of 16 cells is for the seal, and four records of 256 bytes fit exactly.
    for (body, records) in [(0, 15), (253, 4), (254, 3), (1_021, 1), (1_022, 0)] {
        let (block, [mut writer, mut other]) = writers(1_024);
        for index in 0..records {
            assert_eq!(append(&mut writer, body, index), Ok(filled(index, 0)));
        }
        assert!(!block.is_sealed());
        assert_eq!(append(&mut writer, body, 99), Err(filled(records, 0)));
        assert_eq!(append(&mut writer, 0, 99), Err(filled(records, 0)));
        assert_eq!(append(&mut other, 0, 99), Err(filled(records, 0)));
        assert!(block.is_sealed() && block.find(records) == Found::Seal);
        assert!((0..records).all(|index| tag_at(&block, index) == index));
    }
}

#[test]
fn a_writer_that_is_overtaken_takes_the_next_cell_or_finds_the_seal() {
    let (block, [mut slow, mut fast]) = writers(1_024);
    let overtaken = slow.append(shape(0, 8, 1), |_, body| {
        body.fill(1);
        assert_eq!(append(&mut fast, 8, 2), Ok(filled(0, 0)));
    });
    assert_eq!(overtaken, Ok(filled(1, 0)));
    let sealed = slow.append(shape(0, 8, 3), |_, _| assert_eq!(block.seal(0).index, 2));
    assert_eq!(sealed, Err(filled(2, 0)));
    assert_eq!([0, 1].map(|index| tag_at(&block, index)), [2, 1]);
}

#[test]
fn sleepers_are_reported_once_to_whoever_fills_their_cell() {
    let (block, [mut writer]) = writers(1_024);
    assert!(block.sleep(0, 1) && block.sleep(0, 128) && block.sleep(0, 1));
    assert_eq!(block.find(0), Found::Empty);
    assert_eq!(append(&mut writer, 0, 5), Ok(filled(0, 129)));
    assert!(!block.sleep(0, 2) && block.sleep(1, 4));
    assert_eq!([block.seal(0), block.seal(1)], [filled(1, 4), filled(1, 0)]);
    assert!(!block.sleep(1, 4));
    assert_eq!((tag_at(&block, 0), block.find(1)), (5, Found::Seal));
}

#[test]
fn a_reset_block_is_empty_and_has_all_its_room() {
    let (mut block, [mut writer]) = writers(256);
    while append(&mut writer, 253, 1).is_ok() {}
    drop(writer);
    Arc::get_mut(&mut block).unwrap().reset(9);
    assert_eq!((*block.header(), block.find(0)), (9, Found::Empty));
    let mut writer = BlockWriter::new(block);
    assert_eq!(append(&mut writer, 253, 2), Ok(filled(0, 0)));
}

#[test]
#[should_panic(expected = "the cell holds no record")]
fn the_bytes_of_an_empty_cell_cannot_be_read() {
    let _ = Block::new(256, ()).record(0);
}

#[test]
fn a_revoked_cursor_keeps_its_position() {
    let cursor = RevocableCursor::new(5);
    assert!(!cursor.advance(4, 9) && cursor.advance(5, 8) && !cursor.is_revoked());
    cursor.revoke();
    assert!(cursor.is_revoked() && !cursor.advance(8, 9));
    assert_eq!(cursor.position(), 8);
}

#[test]
fn threads_agree_on_the_order_and_the_end_of_a_block() {
    for round in 0..100 {
        let (block, writers) = writers::<3>(BLOCK_BYTES_MAX);
        let (start, reader) = (Barrier::new(4), thread::current());
        let write = |mut writer: BlockWriter<u8>, first: u32| {
            start.wait();
            let mut appended = Vec::new();
            loop {
                let tag = first + appended.len() as u32;
                let result = append(&mut writer, (tag * round % 150) as u16, tag);
                if result.unwrap_or_else(|seal| seal).sleepers != 0 {
                    reader.unpark();
                }
                match result {
                    Ok(filled) => appended.push((filled.index, tag)),
                    Err(seal) => return (appended, seal.index),
                }
            }
        };
        thread::scope(|scope| {
            let spawn = |(writer, n): (_, u32)| scope.spawn(move || write(writer, n * 10_085));
            let threads: Vec<_> = writers.into_iter().zip(0..).map(spawn).collect();
            start.wait();
            let mut read = Vec::new();
            loop {
                let index = read.len() as u32;
                if index == round * 20 {
                    assert!(block.seal(index).index >= index);
                }
                match block.find(index) {
                    Found::Record(_) => read.push((index, tag_at(&block, index))),
                    Found::Empty if block.sleep(index, 1) => thread::park(),
                    Found::Empty => {}
                    Found::Seal => break,
                }
            }
            let mut all = Vec::new();
            for (appended, end) in threads.into_iter().map(|it| it.join().unwrap()) {
                assert!(appended.is_sorted() && end as usize == read.len());
                all.extend(appended);
            }
            all.sort_unstable();
            assert_eq!(all, read);
        });
    }
}

#[test]
fn records_are_counted_and_summed_across_cache_lines_and_after_a_reset() {
    let mut block = Arc::new(Block::new(4_096, ()));
    for records in [41, 8, 0, 63] {
        let mut writer = BlockWriter::new(Arc::clone(&block));
        let shape = |n: u32| Shape {
            head: 7,
            body: n as u16 % 50,
            tag: (1 << 23) - 1 - n,
        };
        for n in 0..records {
            assert_eq!(writer.append(shape(n), |_, _| ()).unwrap().sleepers, 0);
        }
        for from in 0..=records {
            assert_eq!(block.count_records(from), records - from);
            let tags = (from..records).map(|n| u64::from(shape(n).tag));
            let bodies = (from..records).map(|n| u64::from(shape(n).body));
            assert_eq!(block.totals(from..records), (tags.sum(), bodies.sum()));
        }
        assert!(block.sleep(records, 1));
        drop(writer);
        Arc::get_mut(&mut block).unwrap().reset(());
    }
}

#[test]
fn the_next_writer_gets_the_sleepers_that_a_preempted_one_has_taken() {
    const SLEEPER: u64 = 4;
    for first_body in [8, 2_000] {
        let (block, [mut preempted, mut next]) = writers(1_024);
        assert!(block.sleep(0, SLEEPER));
        let (Ok(filled) | Err(filled)) = append(&mut preempted, first_body, 1);
        assert_eq!(filled.sleepers, SLEEPER);
        let (Ok(filled) | Err(filled)) = append(&mut next, 8, 2);
        assert_eq!(
            (filled.sleepers, block.take_overdue(OVERDUE)),
            (OVERDUE, SLEEPER)
        );
        assert_eq!(block.take_overdue(0), 0);
    }
}

#[test]
fn a_reader_that_sleeps_on_the_next_cell_is_not_overdue() {
    let (block, mut writers) = writers::<2>(1_024);
    for index in 0..4 {
        assert!(block.sleep(index, 4));
        let filled = append(&mut writers[index as usize % 2], 8, 1);
        assert_eq!(filled, Ok(Filled { index, sleepers: 4 }));
    }
}
