//! Runs a broker's disk and metadata operations on the fakes, and delays or fails them on request.

use std::collections::VecDeque;

use pelton_storage::{DiskDone, DiskError, DiskOp, DiskOpKind, Options as LogOptions, Recovered};

use crate::fake::{Disk, Meta};
use crate::{Effect, Event, MetaOp};

#[derive(Debug, Default)]
pub(super) struct FakeDisk {
    disk: Disk,
    meta: Meta,
    /// Syncs and commits stay in flight.
    pub(super) holds_syncs: bool,
    /// Reads stay in flight.
    pub(super) holds_reads: bool,
    /// Number of segments that fills the disk.
    pub(super) files_max: Option<usize>,
    pub(super) fails_reads: bool,
    /// Reads that cover these bytes fail.
    pub(super) bad_bytes: Option<[u8; 8]>,
    /// Read buffer count for the next log opened on this disk.
    pub(super) read_buffers: Option<u32>,
    /// The next log opened on this disk packs early and keeps no page that is not in use. A body of
    /// eight bytes is its producer's publish time.
    pub(super) packs_early: bool,
    /// The limit on tracking for the next log opened on this disk.
    pub(super) tracking_bytes: Option<u64>,
    /// Likewise for ids.
    pub(super) id_bytes: Option<u64>,
    /// [`Options::tail_entries`](crate::Options::tail_entries) of the next broker opened on this disk.
    pub(super) tail_entries: Option<u8>,
    /// The next log opened on this disk finds that its last blocks are lost, and accepts that.
    pub(super) is_cut: bool,
    /// The next metadata operation fails and changes nothing.
    pub(super) fails_meta: bool,
    /// Metadata operations stay in flight.
    pub(super) holds_meta: bool,
    held_meta: VecDeque<MetaOp>,
    held: Vec<DiskDone>,
    done: VecDeque<Event<'static>>,
}

impl FakeDisk {
    /// Returns the disk as it is after a process crash.
    pub(super) fn reopened(self) -> FakeDisk {
        FakeDisk {
            disk: self.disk,
            meta: self.meta,
            read_buffers: self.read_buffers,
            tracking_bytes: self.tracking_bytes,
            id_bytes: self.id_bytes,
            packs_early: self.packs_early,
            tail_entries: self.tail_entries,
            is_cut: self.is_cut,
            ..FakeDisk::default()
        }
    }

    pub(super) fn recover(&mut self) -> Recovered {
        let mut options = LogOptions {
            segment_bytes: 256 << 10,
            overcommits: true,
            spares_min: 2,
            log_id: 7,
            read_buffers: self
                .read_buffers
                .unwrap_or(LogOptions::default().read_buffers),
            ..LogOptions::default()
        };
        options.tracking_bytes = self.tracking_bytes.unwrap_or(options.tracking_bytes);
        options.id_bytes = self.id_bytes.unwrap_or(options.id_bytes);
        if std::mem::take(&mut self.is_cut) {
            (options.reached, options.accept_loss) = (u64::MAX, true);
        }
        if self.packs_early {
            (options.log_bytes, options.index_bytes) = (0, 0);
            options.publish_time = Some(|body| body.try_into().ok().map(u64::from_le_bytes));
        }
        let recovered = self.disk.recover(&options).expect("nothing was damaged");
        for repair in &recovered.repairs {
            self.disk.repair(repair);
        }
        recovered
    }

    /// Corrupts every occurrence of `bytes`.
    pub(super) fn spoil(&mut self, bytes: &[u8]) {
        for file in self.disk.files.values_mut().map(|it| &mut it.cached) {
            let places = 0..=file.len() - bytes.len();
            let found: Vec<_> = places.filter(|&at| file[at..].starts_with(bytes)).collect();
            found.into_iter().for_each(|at| file[at] ^= 0xFF);
        }
    }

    pub(super) fn records(&self) -> Vec<(String, Vec<u8>)> {
        self.meta.records()
    }

    pub(super) fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Disk(op) => self.execute(op),
            Effect::Meta(op) if self.holds_meta && !self.fails_meta => self.held_meta.push_back(op),
            Effect::Meta(op) => {
                let done = self.meta.execute(op, std::mem::take(&mut self.fails_meta));
                self.done.push_back(Event::Meta(done));
            }
            other => panic!("{other:?} is nothing for a disk"),
        }
    }

    /// Completes only the oldest held metadata operation.
    pub(super) fn end_meta(&mut self, well: bool) {
        let op = self.held_meta.pop_front().expect("one is held back");
        let done = self.meta.execute(op, !well);
        self.done.push_back(Event::Meta(done));
    }

    /// Applies the metadata write without reporting completion, as before a crash.
    pub(super) fn store_unheard(&mut self) {
        let op = self.held_meta.pop_front().expect("one is held back");
        self.meta.execute(op, false);
    }

    pub(super) fn metas_held(&self) -> usize {
        self.held_meta.len()
    }

    fn execute(&mut self, op: DiskOp) {
        let reads = matches!(op.kind, DiskOpKind::Read { .. });
        let proves = matches!(op.kind, DiskOpKind::Commit { .. } | DiskOpKind::Sync { .. });
        self.disk.files_max = self.files_max;
        let mut done = self.disk.execute(op);
        assert_eq!(self.disk.misuse, None);
        let bad = self.bad_bytes.zip(done.buffer.as_ref());
        let is_bad = bad.is_some_and(|(bad, read)| read.as_slice().windows(8).any(|it| it == bad));
        if reads && (self.fails_reads || is_bad) {
            let (errno, text) = (DiskError::EIO, "read of a test failed".to_owned());
            done.result = Err(DiskError { errno, text });
        }
        if proves && self.holds_syncs || reads && self.holds_reads {
            return self.held.push(done);
        }
        self.done.push_back(Event::Disk(done));
    }

    /// Completes or fails the held operations and stops holding new ones.
    pub(super) fn let_go(&mut self, well: bool) {
        (self.holds_syncs, self.holds_reads) = (false, false);
        for mut done in self.held.drain(..) {
            if !well {
                let text = "sync of a test failed".to_owned();
                done.result = Err(DiskError {
                    errno: DiskError::EIO,
                    text,
                });
            }
            self.done.push_back(Event::Disk(done));
        }
    }

    /// Completes the held reads, and holds the next ones.
    pub(super) fn let_go_and_hold(&mut self) {
        self.let_go(true);
        self.holds_reads = true;
    }

    pub(super) fn next_done(&mut self) -> Option<Event<'static>> {
        self.done.pop_front()
    }
}
