//! An in-memory disk and metadata store whose operations can be delayed or failed.

use std::collections::{BTreeMap, VecDeque};

use pelton_storage::{
    DiskDone, DiskError, DiskOp, DiskOpKind, Log, Options as LogOptions, PAGE_BYTES, Recovered,
    SegmentId, SegmentInfo,
};

use crate::{Effect, Event, MetaDone, MetaOp};

#[derive(Debug, Default)]
pub(super) struct FakeDisk {
    files: BTreeMap<SegmentId, Vec<u8>>,
    meta: BTreeMap<String, Vec<u8>>,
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
            files: self.files,
            meta: self.meta,
            read_buffers: self.read_buffers,
            packs_early: self.packs_early,
            ..FakeDisk::default()
        }
    }

    pub(super) fn recover(&self) -> Recovered {
        let mut options = LogOptions {
            segment_bytes: 256 << 10,
            spares_min: 2,
            log_id: 7,
            read_buffers: self
                .read_buffers
                .unwrap_or(LogOptions::default().read_buffers),
            ..LogOptions::default()
        };
        if self.packs_early {
            (options.log_bytes, options.index_bytes) = (0, 0);
            options.publish_time = Some(|body| body.try_into().ok().map(u64::from_le_bytes));
        }
        let bytes = |file: &Vec<u8>| file.len() as u64;
        let segments: Vec<_> = self
            .files
            .iter()
            .map(|(&id, file)| SegmentInfo {
                id,
                bytes: bytes(file),
            })
            .collect();
        let mut read = |id: SegmentId, offset: u64, into: &mut [u8]| {
            let file = &self.files[&id];
            let from = (offset as usize).min(file.len());
            let count = into.len().min(file.len() - from);
            into[..count].copy_from_slice(&file[from..from + count]);
            Ok(count)
        };
        Log::recover(options, &segments, &mut read).expect("nothing was damaged")
    }

    /// Corrupts every occurrence of `bytes`.
    pub(super) fn spoil(&mut self, bytes: &[u8]) {
        for file in self.files.values_mut() {
            let places = 0..=file.len() - bytes.len();
            let found: Vec<_> = places.filter(|&at| file[at..].starts_with(bytes)).collect();
            found.into_iter().for_each(|at| file[at] ^= 0xFF);
        }
    }

    pub(super) fn records(&self) -> Vec<(String, Vec<u8>)> {
        self.meta
            .iter()
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    }

    pub(super) fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Disk(op) => self.disk(op),
            Effect::Meta(op) if std::mem::take(&mut self.fails_meta) => {
                let (token, result) = (op.token, Err("a test failed it".to_owned()));
                self.done.push_back(Event::Meta(MetaDone { token, result }));
            }
            Effect::Meta(op) if self.holds_meta => self.held_meta.push_back(op),
            Effect::Meta(op) => {
                let token = op.token;
                self.store(op);
                let result = Ok(());
                self.done.push_back(Event::Meta(MetaDone { token, result }));
            }
            other => panic!("{other:?} is nothing for a disk"),
        }
    }

    fn store(&mut self, op: MetaOp) {
        for (key, value) in op.writes {
            match value {
                Some(value) => self.meta.insert(key, value),
                None => self.meta.remove(&key),
            };
        }
    }

    /// Completes only the oldest held metadata operation.
    pub(super) fn end_meta(&mut self, well: bool) {
        let op = self.held_meta.pop_front().expect("one is held back");
        let token = op.token;
        let result = match well {
            true => {
                self.store(op);
                Ok(())
            }
            false => Err("a test failed it".to_owned()),
        };
        self.done.push_back(Event::Meta(MetaDone { token, result }));
    }

    /// Applies the metadata write without reporting completion, as before a crash.
    pub(super) fn store_unheard(&mut self) {
        let op = self.held_meta.pop_front().expect("one is held back");
        self.store(op);
    }

    pub(super) fn metas_held(&self) -> usize {
        self.held_meta.len()
    }

    fn disk(&mut self, op: DiskOp) {
        let mut done = DiskDone {
            id: op.id,
            result: Ok(0),
            buffer: None,
        };
        let reads = matches!(op.kind, DiskOpKind::Read { .. });
        let proves = matches!(op.kind, DiskOpKind::Commit { .. } | DiskOpKind::Sync { .. });
        match op.kind {
            DiskOpKind::Write {
                segment,
                offset,
                buffer,
            }
            | DiskOpKind::Commit {
                segment,
                offset,
                buffer,
            } => {
                let file = self.files.get_mut(&segment).expect("it was made");
                let from = offset as usize;
                file[from..from + buffer.len()].copy_from_slice(buffer.as_slice());
                done.result = Ok(buffer.len());
                done.buffer = Some(buffer);
            }
            DiskOpKind::Read {
                segment,
                offset,
                mut buffer,
                ..
            } => {
                let file = &self.files[&segment];
                let (from, count) = (offset as usize, buffer.len());
                buffer
                    .as_mut_slice()
                    .copy_from_slice(&file[from..from + count]);
                done.result = Ok(count);
                done.buffer = Some(buffer);
            }
            DiskOpKind::Create { .. }
                if self.files_max.is_some_and(|max| self.files.len() >= max) =>
            {
                let (errno, text) = (DiskError::ENOSPC, "the disk is full".to_owned());
                done.result = Err(DiskError { errno, text });
            }
            DiskOpKind::Create {
                segment,
                bytes,
                header,
                ..
            } => {
                let mut file = vec![0; bytes as usize];
                file[..PAGE_BYTES].copy_from_slice(&header.as_slice()[..PAGE_BYTES]);
                self.files.insert(segment, file);
                done.buffer = Some(header);
            }
            DiskOpKind::Recycle { from, to, header } => {
                let mut file = self.files.remove(&from).expect("it was made");
                file[..PAGE_BYTES].copy_from_slice(&header.as_slice()[..PAGE_BYTES]);
                self.files.insert(to, file);
                done.buffer = Some(header);
            }
            DiskOpKind::Store {
                segment, buffer, ..
            } => {
                self.files
                    .entry(segment)
                    .or_default()
                    .extend(buffer.as_slice());
                done.result = Ok(buffer.len());
                done.buffer = Some(buffer);
            }
            DiskOpKind::Link { .. } => unreachable!("there is one disk"),
            DiskOpKind::Unlink { segment } => {
                self.files.remove(&segment);
            }
            DiskOpKind::Sync { .. }
            | DiskOpKind::Prewrite { .. }
            | DiskOpKind::DropCache { .. } => {}
        }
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

    pub(super) fn next_done(&mut self) -> Option<Event<'static>> {
        self.done.pop_front()
    }
}
