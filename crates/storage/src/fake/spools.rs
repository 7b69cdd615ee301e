//! The spools of a simulated shard.
//!
//! A spool belongs to whichever thread writes to it, and that can outlive the engine. So it sends its writes to the
//! simulation, which has the files.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

use super::file::{File, SECTOR};
use super::rng::Rng;
use crate::entry::Durability;
use crate::format::spool::{SPOOL_BYTES, SpoolContents};
use crate::log::spools::Spooling;
use crate::page::PAGE_BYTES;
use crate::shared_tail::spool::{SpoolFile, SpoolOrder, SpoolSource};

/// The duration that each write reports.
const WRITE_NS: u64 = 1_000;

#[derive(Debug)]
struct Source(Sender<SpoolOrder>);

impl SpoolSource for Source {
    fn create(&mut self, order: SpoolOrder) {
        // This fails only if the simulation has gone.
        let _ = self.0.send(order);
    }
}

#[derive(Debug)]
struct Write {
    file: usize,
    offset: usize,
    bytes: Vec<u8>,
    is_synced: bool,
    has_failed: bool,
}

#[derive(Debug)]
struct Handle {
    file: usize,
    is_synced: bool,
    writes: Sender<Write>,
    fails: Arc<AtomicBool>,
}

impl SpoolFile for Handle {
    fn write(&mut self, offset: u64, frame: &[u8]) -> Option<u64> {
        let offset = offset as usize;
        assert!(offset + frame.len() <= SPOOL_BYTES, "a spool never grows");
        assert!(
            !self.is_synced || (offset | frame.len()).is_multiple_of(PAGE_BYTES),
            "a synced frame shares a page"
        );
        let has_failed = self.fails.swap(false, Ordering::Relaxed);
        let _ = self.writes.send(Write {
            file: self.file,
            offset,
            bytes: frame.to_vec(),
            is_synced: self.is_synced,
            has_failed,
        });
        (!has_failed).then_some(WRITE_NS)
    }
}

/// The files to which the senders of one log write their entries.
#[derive(Debug)]
pub struct SimulatedSpools {
    orders: Receiver<SpoolOrder>,
    writes: (Sender<Write>, Receiver<Write>),
    fails: Arc<AtomicBool>,
    /// They end after their last written byte, so that a replay has less to search.
    files: Vec<File>,
    laps: u64,
}

impl SimulatedSpools {
    /// Lets the senders of a log order spools.
    pub fn enable(mut spooling: Spooling<'_>) -> SimulatedSpools {
        let (sender, orders) = channel();
        spooling.enable(Box::new(Source(sender)));
        SimulatedSpools {
            orders,
            writes: channel(),
            fails: Arc::default(),
            files: Vec::new(),
            laps: 0,
        }
    }

    /// Takes in the writes so far. If a spool is ordered, it creates that, or fails to, or leaves it for a later call.
    pub fn run(&mut self, rng: &mut Rng) {
        self.apply_writes(rng);
        match rng.below(16) {
            0 => drop(self.orders.try_recv()),
            1..8 => {}
            _ => self.create_ordered(),
        }
    }

    /// Creates the spools that are ordered.
    pub fn create_ordered(&mut self) {
        for order in self.orders.try_iter() {
            let handle = Handle {
                file: self.files.len(),
                is_synced: order.durability() == Durability::Synced,
                writes: self.writes.0.clone(),
                fails: Arc::clone(&self.fails),
            };
            self.files.push(File::default());
            order.fulfil(Box::new(handle));
        }
    }

    /// Makes the next write fail after it has changed any of its sectors, without syncing them. A crash in the middle
    /// of a write leaves the same.
    pub fn fail_next_write(&mut self) {
        self.fails.store(true, Ordering::Relaxed);
    }

    /// Returns how many of the writes that it has taken in were to the start of a spool that had frames.
    #[must_use]
    pub fn laps(&self) -> u64 {
        self.laps
    }

    /// Loses any of the sectors that are not synced.
    pub fn cut_power(&mut self, rng: &mut Rng) {
        self.apply_writes(rng);
        for file in &mut self.files {
            file.cut(rng.below(4), rng);
        }
    }

    /// Returns what the last engine has left.
    pub fn read(mut self, rng: &mut Rng) -> Vec<SpoolContents> {
        self.apply_writes(rng);
        let contents = |it: File| SpoolContents::new(it.cached);
        self.files.into_iter().map(contents).collect()
    }

    fn apply_writes(&mut self, rng: &mut Rng) {
        for write in self.writes.1.try_iter() {
            let file = &mut self.files[write.file];
            self.laps += u64::from(write.offset == 0 && !file.cached.is_empty());
            if write.has_failed {
                let misses = 1 << rng.below(5);
                let sectors = (write.offset..)
                    .step_by(SECTOR)
                    .zip(write.bytes.chunks(SECTOR));
                (sectors.filter(|_| !rng.one_in(misses))).for_each(|it| file.write(it.0, it.1));
                continue;
            }
            file.write(write.offset, &write.bytes);
            // The kernel writes pages back at any time.
            if write.is_synced || rng.one_in(32) {
                file.sync_all();
            }
        }
    }
}
