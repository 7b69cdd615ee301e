//! Port slots. A slot belongs to one shard of the engine at a time, so a port keeps its own when its
//! topic moves, and whoever knows a producer or consumer by it need not hear of that.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::port::PORTS_MAX;

/// Slots that a shard takes in one go: a word of ready bits.
const WORD: u32 = 64;

/// Where the shards of an engine take fresh slots from.
#[derive(Clone, Debug, Default)]
pub(crate) struct PortSlots {
    pub(crate) producers: Arc<AtomicU32>,
    pub(crate) consumers: Arc<AtomicU32>,
}

/// The slots of one shard that no port has.
#[derive(Debug)]
pub(crate) struct FreeSlots {
    fresh: Arc<AtomicU32>,
    free: Vec<u32>,
}

impl FreeSlots {
    pub(crate) fn new(fresh: Arc<AtomicU32>) -> FreeSlots {
        let free = Vec::new();
        FreeSlots { fresh, free }
    }

    /// `None` if the engine has no more than [`PORTS_MAX`].
    pub(crate) fn take(&mut self) -> Option<u32> {
        if self.free.is_empty() {
            let next = |first: u32| (first < PORTS_MAX as u32).then_some(first + WORD);
            let order = Ordering::Relaxed;
            let first = self.fresh.fetch_update(order, order, next).ok()?;
            self.free.extend((first..first + WORD).rev());
        }
        self.free.pop()
    }

    /// Whichever shard gave it to a port first: it is this one's now.
    pub(crate) fn put(&mut self, slot: u32) {
        self.free.push(slot);
    }
}

/// Puts a port into its slot.
pub(crate) fn place<T>(ports: &mut Vec<Option<T>>, slot: u32, port: T) {
    let at = slot as usize;
    if ports.len() <= at {
        ports.resize_with(at + 1, || None);
    }
    ports[at] = Some(port);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_shards_have_a_slot_and_there_is_an_end() {
        let all = PortSlots::default();
        let mut shards = [(); 3].map(|()| FreeSlots::new(Arc::clone(&all.producers)));
        assert_eq!((shards[0].take(), shards[1].take()), (Some(0), Some(64)));
        let mut taken = vec![0, 64];
        while let Some(slot) = shards[taken.len() % 3].take() {
            taken.push(slot);
        }
        taken.sort_unstable();
        assert!(taken.windows(2).all(|pair| pair[0] < pair[1]));
        assert!(taken.len() > PORTS_MAX - 3 * WORD as usize && taken.len() <= PORTS_MAX);
        shards[2].put(5);
        assert_eq!(shards[2].take(), Some(5));
    }
}
