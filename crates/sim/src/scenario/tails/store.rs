//! Where the topic keeps its entries, and the files that outlive a process.

use pelton_broker::Now;
use pelton_broker::fake::{Disk, Meta, Rng, SimulatedTail};
use pelton_broker::storage::{Durability, Log, Options as LogOptions};

use crate::check::{Violation, violation};
use crate::driver::{Driver, Opened};

/// The durability of a run's topic, and the kind of its tail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Store {
    Memory,
    /// These two have a watermark.
    Written,
    Synced,
    /// `Written`, with its tail in a file.
    Mapped,
}

impl Store {
    /// Chooses a durable one, independently of the habits that follow the seed's remainders.
    pub(crate) fn durable(seed: u64) -> Store {
        [Store::Written, Store::Synced, Store::Mapped][Rng(seed ^ 0x5704_ED00).below(3) as usize]
    }

    pub(super) fn durability(self) -> Durability {
        match self {
            Store::Memory => Durability::Memory,
            Store::Written | Store::Mapped => Durability::Written,
            Store::Synced => Durability::Synced,
        }
    }

    pub(super) fn is_durable(self) -> bool {
        self != Store::Memory
    }

    pub(super) fn has_watermark(self) -> bool {
        matches!(self, Store::Written | Store::Synced)
    }
}

/// The files of the shard, and the settings with which each process opens them.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) disk: Disk,
    pub(super) meta: Meta,
    tail_file: Option<SimulatedTail>,
    store: Store,
    options: LogOptions,
    /// Whether writes have the timing of a shard's own thread.
    lingers: bool,
}

impl Machine {
    pub(super) fn new(seed: u64, store: Store, mut options: LogOptions) -> Machine {
        let rng = &mut Rng(seed ^ 0xD15C_D15C);
        if store.is_durable() {
            options.stream_entries = [1, 1, 2, 8][rng.below(4) as usize];
            options.tail_bytes = [256 << 10, options.tail_bytes][rng.below(2) as usize];
        }
        Machine {
            disk: Disk::default(),
            meta: Meta::new(1),
            tail_file: None,
            store,
            options,
            lingers: rng.below(3) > 0,
        }
    }

    /// Starts a process, in the order of the engine: it replays the tail file, recovers again, and maps a new one.
    /// Also returns the number of entries that it has replayed.
    pub(super) fn open(&mut self, now: Now, rng: &mut Rng) -> Result<(Opened, u64), Violation> {
        let failed = |what| violation("recovery", what);
        // A power cut can leave no trace of a ledger, whose id must not be used again.
        self.options.opened_us = Some(now.wall_ms * 1_000).filter(|_| self.store.is_durable());
        let replayed = self.replay(rng).map_err(failed)?;
        let map = |log: &mut Log| {
            self.tail_file = (self.store == Store::Mapped).then(|| SimulatedTail::map(log));
        };
        let records = self.meta.records();
        let opened = Driver::open_with(0, &self.options, &mut self.disk, &records, now, map);
        let mut opened = opened.map_err(failed)?;
        if self.lingers {
            opened.core.broker().enable_lingering();
        }
        Ok((opened, replayed))
    }

    fn replay(&mut self, rng: &mut Rng) -> Result<u64, String> {
        let Some(file) = self.tail_file.take() else {
            return Ok(0);
        };
        let file = file.read(rng).ok_or("a block outlives its process")?;
        let mut recovered = (self.disk.recover(&self.options)).map_err(|it| it.to_string())?;
        recovered.repairs.iter().for_each(|it| self.disk.repair(it));
        let entries = recovered.log.load_tail(&file).entries;
        match recovered.log.replay_tail(&mut |op| self.disk.execute(op)) {
            Ok(true) => Ok(entries),
            other => Err(format!("the replay has ended with {other:?}")),
        }
    }

    /// Ends the operations in flight, and with `is_power_cut` loses any part of what is not synced.
    pub(super) fn crash(&mut self, is_power_cut: bool, rng: &mut Rng) {
        self.disk.crash(is_power_cut, rng);
        self.meta.crash(rng);
        if let Some(file) = self.tail_file.as_mut().filter(|_| is_power_cut) {
            file.cut_power();
        }
    }

    /// Removes the tail file, as a clean shutdown does.
    pub(super) fn remove_tail_file(&mut self) {
        self.tail_file = None;
    }

    /// Returns the number of disk and metadata operations in flight.
    pub(super) fn in_flight(&self) -> usize {
        self.disk.in_flight() + usize::from(self.meta.in_flight(0))
    }

    /// Completes one of the operations in flight, if there is any.
    pub(super) fn complete(&mut self, pick: usize, core: &mut Driver, now: Now) {
        match pick.checked_rem(self.in_flight()) {
            Some(index) if index < self.disk.in_flight() => {
                core.disk_done(self.disk.complete(index), now);
            }
            _ => (self.meta.complete(0).into_iter()).for_each(|it| core.meta_done(it, now)),
        }
    }
}
