//! Where the topic keeps its entries, and the files that outlive a process.

use pelton_broker::fake::{Disk, Meta, Rng, SimulatedSpools, SimulatedTail};
use pelton_broker::storage::{Durability, Frame, Log, Options as LogOptions, Replayed};
use pelton_broker::{Now, Options};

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

    /// Returns the time within which an ack is stored.
    pub(super) fn acks_stored_ns(self) -> Option<u64> {
        match self {
            Store::Memory => None,
            // The ack delay, and the time for the write.
            Store::Written | Store::Synced => Some(105_000_000),
            // A sweep finds it within another 100 ms.
            Store::Mapped => Some(210_000_000),
        }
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
    spools: Option<SimulatedSpools>,
    store: Store,
    options: LogOptions,
    tail_entries: Option<u8>,
    /// Whether the last process has ended with a power cut.
    has_lost_power: bool,
    /// Whether writes have the timing of a shard's own thread.
    lingers: bool,
}

impl Machine {
    pub(super) fn new(seed: u64, store: Store, mut options: LogOptions) -> Machine {
        let rng = &mut Rng(seed ^ 0xD15C_D15C);
        let tail_entries = store.is_durable().then(|| [1, 1, 2, 8][rng.index(4)]);
        if store.is_durable() {
            options.tail_bytes = [256 << 10, options.tail_bytes][rng.below(2) as usize];
        }
        Machine {
            disk: Disk::default(),
            meta: Meta::new(1),
            tail_file: None,
            spools: None,
            tail_entries,
            has_lost_power: false,
            store,
            options,
            lingers: rng.below(3) > 0,
        }
    }

    /// Starts a process, in the order of the engine: it replays the tail file or the spools, recovers again, and gets new ones.
    /// Also returns the number of entries that it has replayed.
    pub(super) fn open(&mut self, now: Now, rng: &mut Rng) -> Result<(Opened, u64), Violation> {
        let failed = |what| violation("recovery", what);
        // A power cut can leave no trace of a ledger, whose id must not be used again.
        self.options.opened_us = self.store.is_durable().then_some(now.wall_ms * 1_000);
        let replayed = self.replay(rng).map_err(failed)?;
        let map = |log: &mut Log, options: &mut Options| {
            options.tail_entries = self.tail_entries;
            self.spools =
                (self.store.has_watermark()).then(|| SimulatedSpools::enable(log.spooling()));
            self.tail_file =
                (self.store == Store::Mapped).then(|| SimulatedTail::map(log.stored_tails()));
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
        if let Some(file) = self.tail_file.take() {
            let file = file.read(rng).ok_or("a block outlives its process")?;
            return Ok(self
                .replay_with(|log| log.stored_tails().load_tail(&file))?
                .entries);
        }
        let Some(spools) = self.spools.take().map(|it| it.read(rng)) else {
            return Ok(0);
        };
        let loaded = self.replay_with(|log| log.stored_tails().load_spools(&spools))?;
        let may_have_gap = self.has_lost_power && self.store == Store::Written;
        if loaded.damaged > 0 || loaded.discarded > 0 && !may_have_gap {
            return Err(format!("the spools have a gap: {loaded:?}"));
        }
        // The power fails before the spools are removed.
        if rng.one_in(4) {
            self.disk.crash(true, rng);
            let again = self.replay_with(|log| log.stored_tails().load_spools(&spools))?;
            if again.entries > 0 || again.damaged > 0 {
                return Err(format!("{loaded:?} is followed by {again:?}"));
            }
        }
        Ok(loaded.entries)
    }

    fn replay_with(&mut self, load: impl FnOnce(&mut Log) -> Replayed) -> Result<Replayed, String> {
        let mut recovered = (self.disk.recover(&self.options)).map_err(|it| it.to_string())?;
        recovered.repairs.iter().for_each(|it| self.disk.repair(it));
        let loaded = load(&mut recovered.log);
        match recovered.log.replay_tail(&mut |op| self.disk.execute(op)) {
            Ok(true) => Ok(loaded),
            other => Err(format!("the replay has ended with {other:?}")),
        }
    }

    /// Creates a spool that the log has ordered, or fails to, or takes longer.
    pub(super) fn serve_order(&mut self, rng: &mut Rng) {
        self.spools.iter_mut().for_each(|it| it.run(rng));
    }

    /// Writes a frame. Returns how many halves of spools that has begun to overwrite.
    pub(super) fn write(&mut self, frame: &mut Frame, fails: bool, rng: &mut Rng) -> u64 {
        let spools = self.spools.as_mut().expect("it has a frame");
        let before = spools.laps();
        if fails {
            spools.fail_next_write();
        }
        frame.write();
        spools.run(rng);
        spools.laps() - before
    }

    /// Ends the operations in flight, and with `is_power_cut` loses any part of what is not synced.
    pub(super) fn crash(&mut self, is_power_cut: bool, rng: &mut Rng) {
        self.disk.crash(is_power_cut, rng);
        self.meta.crash(rng);
        if let Some(file) = self.tail_file.as_mut().filter(|_| is_power_cut) {
            file.cut_power();
        }
        if let Some(spools) = self.spools.as_mut().filter(|_| is_power_cut) {
            spools.cut_power(rng);
        }
        self.has_lost_power = is_power_cut;
    }

    /// Removes the tail file and the spools, as a clean shutdown does.
    pub(super) fn remove_leftovers(&mut self) {
        (self.tail_file, self.spools) = (None, None);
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
