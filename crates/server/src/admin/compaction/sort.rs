//! An external merge sort of records.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::io;
use std::sync::Arc;

use super::record::Record;
use super::scratch::{BLOCK_RECORDS, Block, Scratch};

type Rank = (u128, u64);

/// Sorts any number of records. It needs no file for up to `capacity` of them.
pub(super) struct Sorter {
    rank: fn(&Record) -> Rank,
    capacity: usize,
    scratch: Arc<Scratch>,
    buffer: Vec<Record>,
    runs: Vec<VecDeque<Block>>,
}

impl Sorter {
    pub(super) fn new(
        rank: fn(&Record) -> Rank,
        capacity: usize,
        scratch: &Arc<Scratch>,
    ) -> Sorter {
        Sorter {
            rank,
            capacity,
            scratch: Arc::clone(scratch),
            buffer: Vec::new(),
            runs: Vec::new(),
        }
    }

    pub(super) fn room(&self) -> usize {
        self.capacity.saturating_sub(self.buffer.len())
    }

    pub(super) fn push(&mut self, record: Record) -> io::Result<()> {
        if self.room() == 0 {
            self.spill()?;
        }
        self.buffer.push(record);
        Ok(())
    }

    /// Adds records even without room, so that [`Sorter::make_room`] sees all of them or none.
    pub(super) fn push_all(&mut self, records: impl Iterator<Item = Record>) {
        self.buffer.extend(records);
    }

    /// Takes out those of the records in memory that `selects`, which sees them in order. At least half
    /// of the capacity is free afterwards.
    pub(super) fn make_room(
        &mut self,
        mut selects: impl FnMut(&Record) -> bool,
    ) -> io::Result<Vec<Record>> {
        self.buffer.sort_unstable_by_key(self.rank);
        let taken = self.buffer.extract_if(.., |it| selects(it)).collect();
        if self.room() < self.capacity / 2 {
            self.spill()?;
        }
        Ok(taken)
    }

    fn spill(&mut self) -> io::Result<()> {
        self.buffer.sort_unstable_by_key(self.rank);
        let blocks = self
            .buffer
            .chunks(BLOCK_RECORDS)
            .map(|it| self.scratch.write(it));
        self.runs.push(blocks.collect::<io::Result<_>>()?);
        self.buffer.clear();
        Ok(())
    }

    pub(super) fn finish(self) -> io::Result<Sorted> {
        let mut sorted = Sorted::new(self.rank, self.buffer);
        for blocks in self.runs {
            sorted.runs.push((VecDeque::new(), blocks));
            sorted.load(sorted.runs.len() - 1)?;
        }
        Ok(sorted)
    }
}

/// Yields records in order, with one block of each run in memory.
pub(super) struct Sorted {
    rank: fn(&Record) -> Rank,
    runs: Vec<(VecDeque<Record>, VecDeque<Block>)>,
    /// The first record of each run that has one.
    heads: BinaryHeap<Reverse<(Rank, usize)>>,
}

impl Sorted {
    pub(super) fn new(rank: fn(&Record) -> Rank, mut records: Vec<Record>) -> Sorted {
        records.sort_unstable_by_key(rank);
        Sorted {
            rank,
            heads: BinaryHeap::from_iter(records.first().map(|it| Reverse((rank(it), 0)))),
            runs: vec![(records.into(), VecDeque::new())],
        }
    }

    pub(super) fn peek(&self) -> Option<&Record> {
        let &Reverse((_, run)) = self.heads.peek()?;
        self.runs[run].0.front()
    }

    pub(super) fn next_if(
        &mut self,
        accepts: impl FnOnce(&Record) -> bool,
    ) -> io::Result<Option<Record>> {
        if self.peek().is_some_and(accepts)
            && let Some(Reverse((_, run))) = self.heads.pop()
        {
            let record = self.runs[run].0.pop_front();
            self.load(run)?;
            return Ok(record);
        }
        Ok(None)
    }

    /// Returns up to `count` records, and the remaining chunks of the last one's message.
    pub(super) fn next_messages(&mut self, count: usize) -> io::Result<Vec<Record>> {
        let mut records = Vec::<Record>::new();
        while let Some(next) =
            self.next_if(|it| records.len() < count || it.serial == records[count - 1].serial)?
        {
            records.push(next);
        }
        Ok(records)
    }

    fn load(&mut self, run: usize) -> io::Result<()> {
        let (records, blocks) = &mut self.runs[run];
        if records.is_empty()
            && let Some(block) = blocks.pop_front()
        {
            *records = block.into_records()?.into();
        }
        if let Some(first) = records.front() {
            self.heads.push(Reverse(((self.rank)(first), run)));
        }
        Ok(())
    }
}
