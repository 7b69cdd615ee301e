//! The tail file of a simulated shard.
//!
//! The blocks of a mapped tail own their memory, and handles can keep them after the engine has
//! gone. So each block hands its words back when it is dropped, and the next open puts the file
//! together.

use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};

use super::file::SECTOR;
use super::rng::Rng;
use crate::format::tail::TailFile;
use crate::log::stored_tails::StoredTails;

/// Some words of the file, with their offset in bytes.
type Words = (usize, Vec<u64>);

struct Part(Words, Sender<Words>);

impl AsMut<[u64]> for Part {
    fn as_mut(&mut self) -> &mut [u64] {
        &mut self.0.1
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        // This fails only if the simulation has gone.
        let _ = self.1.send(std::mem::take(&mut self.0));
    }
}

/// The file in which a log keeps its mapped tails.
#[derive(Debug)]
pub struct SimulatedTail {
    parts: Receiver<Words>,
    has_lost_power: bool,
}

impl SimulatedTail {
    /// Creates an empty file, and gives its blocks to a log's `tails`.
    pub fn map(mut tails: StoredTails<'_>) -> SimulatedTail {
        let ((sender, parts), mut end) = (channel(), 0);
        tails.map_tails(|count| {
            end += count * 8;
            Box::new(Part((end - count * 8, vec![0; count]), sender.clone()))
        });
        SimulatedTail {
            parts,
            has_lost_power: false,
        }
    }

    /// Makes [`SimulatedTail::read`] lose some sectors.
    pub fn cut_power(&mut self) {
        self.has_lost_power = true;
    }

    /// Returns what the last engine has left. After a power cut, some sectors were never written
    /// back. Returns `None` if a handle or a delivery still has one of its blocks.
    pub fn read(self, rng: &mut Rng) -> Option<TailFile> {
        let (mut file, misses) = (TailFile::empty().as_bytes().to_vec(), 1 << rng.below(5));
        // The second word of a block names its topic, once it has been used.
        for (offset, words) in self.parts.try_iter().filter(|it| it.1[1] != 0) {
            let block = &mut file[offset..][..words.len() * 8];
            for (bytes, word) in block.as_chunks_mut().0.iter_mut().zip(words) {
                *bytes = word.to_le_bytes();
            }
            if self.has_lost_power {
                let lost = block.chunks_mut(SECTOR).filter(|_| rng.one_in(misses));
                lost.for_each(|sector| sector.fill(0));
            }
        }
        let is_unmapped = self.parts.try_recv() == Err(TryRecvError::Disconnected);
        TailFile::parse(file).filter(|_| is_unmapped)
    }
}
