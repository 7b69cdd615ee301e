//! An in-memory disk that models the page cache and durable storage separately.
//!
//! Writes complete inline, as in the real runtime. Other operations stay in flight until the caller
//! completes them, in any order. A power cut keeps an arbitrary subset of unsynced data. A failed
//! sync may discard dirty pages, so that the next one succeeds without writing them (Rebello et
//! al., USENIX ATC 2020).

use pelton_ordered::OrderedMap;

use super::file::{File, Page, SECTOR};
use super::rng::Rng;
use crate::log::{Log, Recovered};
use crate::op::{DiskDone, DiskError, DiskOp, DiskOpKind, SegmentId};
use crate::options::Options;
use crate::page::{PAGE_BYTES, PageBuf};
use crate::recovery::{RecoverError, Repair, SegmentInfo};

/// The log backs off after three failed reads of a range. Single faults stay below that.
const READ_FAILURES_MAX: u8 = 2;

#[derive(Debug)]
struct InFlight {
    op: DiskOp,
    /// For a sync or commit, a snapshot of its pages at submission.
    pages: Vec<Page>,
}

/// A disk fault, injected into the next operation that it applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A write to a `Written` or `Synced` topic fails, possibly after storing part of its data.
    Write,
    /// A write is short. The engine writes the remainder.
    ShortWrite,
    /// A sync fails and may discard unsynced data.
    Sync,
    /// A read fails.
    Read,
    /// The next 8 to 15 reads fail, which exhausts the immediate retries.
    ReadOutage,
    /// A read is short.
    ShortRead,
    /// A read is interrupted.
    Interrupt,
    /// Creating, recycling or linking a file fails, or writing a pack.
    Create,
    /// The disk has no space for new files until [`Fault::Room`].
    Full,
    /// Ends [`Fault::Full`].
    Room,
}

/// The disk of one shard.
#[derive(Debug, Default)]
pub struct Disk {
    /// The segments and packs, which a test may corrupt.
    pub files: OrderedMap<SegmentId, File>,
    in_flight: Vec<InFlight>,
    next: Vec<(Fault, u64)>,
    /// Packs of other disks that a `Link` in flight will find.
    linkable: OrderedMap<SegmentId, File>,
    /// Capacity in segments. Packs use reserved space.
    pub files_max: Option<usize>,
    /// The bytes that the files can take before they reach the margin.
    pub bytes_max: Option<u64>,
    /// Reads fail if they touch one of these sectors, each given by its file and number.
    pub bad_sectors: Vec<(SegmentId, u64)>,
    /// This many reads in a row are interrupted. Unlike a [`Fault`], they may exhaust the retries.
    pub interrupts: u32,
    /// This many reads in a row return half of their bytes.
    pub short_reads: u32,
    /// Failed reads per range since the last restart.
    failures: OrderedMap<(SegmentId, u64), u8>,
    /// Remaining reads of the current outage.
    outage: u64,
    /// A write or sync failed since the last restart, so the log may be poisoned.
    pub write_failed: bool,
    /// A sync failed since the last restart, so unsynced data may be lost.
    pub sync_failed: bool,
    /// A read outage occurred since the last restart, so deliveries may be reordered.
    pub had_outage: bool,
    /// File creation failed since the last restart, so publishes may be rejected.
    pub was_full: bool,
    /// Describes an invalid operation submitted by the log.
    pub misuse: Option<String>,
}

impl Disk {
    /// Adds a file that is already durable.
    pub fn insert(&mut self, id: SegmentId, bytes: Vec<u8>) {
        self.files.insert(id, File::new(bytes));
    }

    /// Returns a disk with the same files, including their unsynced data, and the same capacity and
    /// bad sectors. It has no operation in flight and no pending fault.
    #[must_use]
    pub fn snapshot(&self) -> Disk {
        Disk {
            files: self.files.clone(),
            files_max: self.files_max,
            bytes_max: self.bytes_max,
            bad_sectors: self.bad_sectors.clone(),
            ..Disk::default()
        }
    }

    /// Recovers a log without applying its repairs.
    ///
    /// # Errors
    /// Fails as [`Log::recover`] does.
    pub fn recover(&self, options: &Options) -> Result<Recovered, RecoverError> {
        let mut read = |id, offset, into: &mut [u8]| self.read(id, offset, into);
        let options = Options {
            room_bytes: self.room_bytes(),
            ..options.clone()
        };
        Log::recover(options, &self.infos(), &mut read)
    }

    /// Returns the size of all files. One with two names counts once.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let is_counted = |it: &&File| it.segment.is_none_or(|id| !self.files.contains_key(&id));
        let files = self.files.values().filter(is_counted);
        files.map(|it| it.cached.len() as u64).sum()
    }

    fn room_bytes(&self) -> Option<u64> {
        Some(self.bytes_max?.saturating_sub(self.bytes()))
    }

    /// Submits an operation and completes it at once.
    pub fn execute(&mut self, op: DiskOp) -> DiskDone {
        let done = self.submit(op);
        done.unwrap_or_else(|| self.complete(self.in_flight.len() - 1))
    }

    /// Returns the operations in flight, in the order of their indices.
    pub fn pending(&self) -> impl Iterator<Item = &DiskOpKind> {
        self.in_flight.iter().map(|it| &it.op.kind)
    }

    /// Injects a fault into the next applicable operation. `rng` seeds its details.
    pub fn fault(&mut self, fault: Fault, rng: u64) {
        // Bounded per kind, so that faults that find no operation do not displace the others.
        let queued = self.next.iter().filter(|next| next.0 == fault).count();
        match fault {
            Fault::Full => self.files_max = Some(self.segments() + (rng % 2) as usize),
            Fault::ReadOutage => self.outage = 8 + rng % 8,
            Fault::Room => self.files_max = None,
            fault if queued < 4 => self.next.push((fault, rng)),
            _ => {}
        }
    }

    /// Clears all pending faults.
    pub fn heal(&mut self) {
        self.outage = 0;
        self.next.clear();
        self.files_max = None;
    }

    /// Returns `true` if files can be created.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.files_max.is_none()
    }

    fn segments(&self) -> usize {
        self.files.keys().filter(|id| !id.is_pack()).count()
    }

    /// Completes the in-flight operation at `index` of `disks[shard]`, which may link the packs of
    /// another of them.
    ///
    /// # Panics
    /// Panics if an index is out of range.
    pub fn complete_among<T>(
        disks: &mut [T],
        disk_of: impl Fn(&mut T) -> &mut Disk,
        (shard, index): (usize, usize),
    ) -> DiskDone {
        if let DiskOpKind::Link {
            shard: Some(from), ..
        } = disk_of(&mut disks[shard]).in_flight[index].op.kind
        {
            let packs = disk_of(&mut disks[from as usize])
                .files
                .iter()
                .filter(|(id, _)| id.is_pack());
            let packs = packs
                .map(|(&id, file)| (id, File::new(file.cached.clone())))
                .collect();
            disk_of(&mut disks[shard]).linkable = packs;
        }
        disk_of(&mut disks[shard]).complete(index)
    }

    /// Returns the number of operations in flight.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Lists the segment files for recovery.
    #[must_use]
    pub fn infos(&self) -> Vec<SegmentInfo> {
        let info = |(&id, file): (&SegmentId, &File)| SegmentInfo {
            id,
            bytes: file.cached.len() as u64,
        };
        self.files.iter().map(info).collect()
    }

    /// Reads through the page cache and returns the number of bytes read.
    ///
    /// # Errors
    /// Fails if the file does not exist, or at a bad sector.
    pub fn read(&self, id: SegmentId, offset: u64, into: &mut [u8]) -> Result<usize, DiskError> {
        let file = self
            .files
            .get(&id)
            .ok_or_else(|| error(2, "no such file"))?;
        let sectors =
            offset / SECTOR as u64..offset.saturating_add(into.len() as u64) / SECTOR as u64;
        let is_bad = |&(file, at): &(SegmentId, u64)| file == id && sectors.contains(&at);
        if self.bad_sectors.iter().any(is_bad) {
            return Err(error(DiskError::EIO, "bad sector"));
        }
        let from = (offset as usize).min(file.cached.len());
        let len = into.len().min(file.cached.len() - from);
        into[..len].copy_from_slice(&file.cached[from..from + len]);
        Ok(len)
    }

    /// Applies a repair requested by recovery.
    ///
    /// # Panics
    /// Panics if the file does not exist.
    pub fn repair(&mut self, repair: &Repair) {
        match *repair {
            Repair::Zero {
                segment,
                offset,
                bytes,
            } => {
                let file = self.files.get_mut(&segment).expect("the segment exists");
                file.write(offset as usize, &vec![0; bytes as usize]);
                file.sync_all();
            }
            Repair::Header {
                segment,
                offset,
                header,
            } => {
                let file = self.files.get_mut(&segment).expect("the segment exists");
                file.write(offset as usize, &header);
                file.sync_all();
            }
            Repair::Sync(segment) => {
                self.files
                    .get_mut(&segment)
                    .expect("the segment exists")
                    .sync_all();
            }
            Repair::Unlink(segment) => {
                self.files.remove(&segment).expect("the segment exists");
            }
        }
    }

    /// Submits an operation. Only writes complete immediately.
    pub fn submit(&mut self, op: DiskOp) -> Option<DiskDone> {
        if let DiskOpKind::Write { offset, buffer, .. } | DiskOpKind::Commit { offset, buffer, .. } =
            &op.kind
            && !(*offset as usize | buffer.len()).is_multiple_of(PAGE_BYTES)
        {
            self.misuse = Some(format!("a write at {offset} is not of whole pages"));
        }
        let mut pages = Vec::new();
        match &op.kind {
            DiskOpKind::Write { .. } => return Some(self.write(op)),
            DiskOpKind::Commit {
                segment,
                offset,
                buffer,
            } => {
                self.one_proof_at_a_time();
                if let Some(file) = self.files.get_mut(segment) {
                    let first = *offset as usize / PAGE_BYTES;
                    if file.dirty().next().is_some_and(|page| page < first) {
                        self.misuse = Some("commit after unsynced data".to_owned());
                    }
                    // From here on, any part of the data may reach the device.
                    file.write(*offset as usize, buffer.as_slice());
                    pages = file.copy_pages(first..first + buffer.len() / PAGE_BYTES);
                } else {
                    self.misuse = Some(format!("commit to missing segment {segment}"));
                }
            }
            DiskOpKind::Sync { segment } => {
                self.one_proof_at_a_time();
                if let Some(file) = self.files.get(segment) {
                    pages = file.copy_pages(file.dirty());
                } else {
                    self.misuse = Some(format!("sync of missing segment {segment}"));
                }
            }
            _ => {}
        }
        self.in_flight.push(InFlight { op, pages });
        None
    }

    /// Flags concurrent syncs or commits, which could mark each other's blocks as durable.
    fn one_proof_at_a_time(&mut self) {
        let proves =
            |kind: &DiskOpKind| matches!(kind, DiskOpKind::Sync { .. } | DiskOpKind::Commit { .. });
        if self.pending().any(proves) {
            self.misuse = Some("two syncs or commits in flight".to_owned());
        }
    }

    fn take_fault(&mut self, wanted: impl Fn(Fault) -> bool) -> Option<(Fault, u64)> {
        let at = self.next.iter().position(|&(fault, _)| wanted(fault))?;
        Some(self.next.remove(at))
    }

    fn write(&mut self, op: DiskOp) -> DiskDone {
        let DiskOpKind::Write {
            segment,
            offset,
            buffer,
        } = op.kind
        else {
            unreachable!("only writes complete inline");
        };
        let fault = self.take_fault(|fault| matches!(fault, Fault::Write | Fault::ShortWrite));
        let Some(file) = self.files.get_mut(&segment) else {
            self.misuse = Some(format!("write to missing segment {segment}"));
            return done(op.id, Err(error(2, "no such file")), Some(buffer));
        };
        let len = match fault {
            Some((_, rng)) => (rng as usize) % (buffer.len() + 1),
            None => buffer.len(),
        };
        file.write(offset as usize, &buffer.as_slice()[..len]);
        self.write_failed |= fault.is_some();
        let result = match fault {
            Some((Fault::Write, _)) => Err(error(DiskError::EIO, "write failed")),
            _ => Ok(len),
        };
        done(op.id, result, Some(buffer))
    }

    /// Completes the in-flight operation at `index`.
    ///
    /// # Panics
    /// Panics if `index` is out of range.
    pub fn complete(&mut self, index: usize) -> DiskDone {
        let InFlight {
            op: DiskOp { id, kind },
            pages,
        } = self.in_flight.remove(index);
        match kind {
            DiskOpKind::Sync { segment } => done(id, self.end_sync(segment, pages), None),
            DiskOpKind::Commit {
                segment, buffer, ..
            } => {
                let len = buffer.len();
                let result = self.end_commit(segment, pages).map(|_| len);
                done(id, result, Some(buffer))
            }
            DiskOpKind::Read {
                segment,
                offset,
                mut buffer,
                ..
            } => {
                let result = self.end_read(segment, offset, &mut buffer);
                done(id, result, Some(buffer))
            }
            DiskOpKind::Create {
                segment,
                bytes,
                header,
                ..
            } => {
                let failed = self.take_fault(|fault| fault == Fault::Create).is_some();
                if failed || self.files_max.is_some_and(|max| self.segments() >= max) {
                    self.was_full = true;
                    // A new log has no other segment for the entries it has accepted.
                    self.write_failed |= self.files.is_empty();
                    return done(id, Err(error(DiskError::ENOSPC, "no room")), None);
                }
                self.add(segment, File::with_header(bytes, header.as_slice()));
                done(id, Ok(0), Some(header))
            }
            DiskOpKind::Recycle { from, to, header } => {
                let fault = self.take_fault(|fault| fault == Fault::Create);
                if let Some((_, rng)) = fault {
                    self.was_full = true;
                    self.rename(from, to, &header, rng % 3);
                    return done(id, Err(error(DiskError::EIO, "recycle failed")), None);
                }
                self.rename(from, to, &header, 2);
                done(id, Ok(0), Some(header))
            }
            DiskOpKind::Prewrite {
                segment,
                offset,
                bytes,
            } => {
                if self.take_fault(|fault| fault == Fault::Create).is_some() {
                    return done(id, Err(error(DiskError::EIO, "prewrite failed")), None);
                }
                let range = offset as usize..(offset + bytes) as usize;
                let file = self.files.get_mut(&segment);
                if !file.is_some_and(|it| it.zero_unused(segment, range)) {
                    self.misuse = Some(format!("zeros over blocks of {segment} at {offset}"));
                }
                done(id, Ok(0), None)
            }
            DiskOpKind::Store {
                segment,
                offset,
                buffer,
            } => {
                let fault = self.take_fault(|fault| fault == Fault::Create);
                let stored = fault.map_or(buffer.len(), |(_, rng)| rng as usize % buffer.len());
                self.store(segment, offset, &buffer.as_slice()[..stored]);
                let result = fault.map_or(Ok(stored), |_| Err(error(DiskError::ENOSPC, "no room")));
                done(id, result, Some(buffer))
            }
            DiskOpKind::Link { shard: None, packs } => {
                if self.take_fault(|fault| fault == Fault::Create).is_some() {
                    return done(id, Err(error(DiskError::EIO, "link failed")), None);
                }
                self.link_segments(&packs);
                done(id, Ok(0), None)
            }
            DiskOpKind::Link { packs, .. } => {
                let mut theirs = std::mem::take(&mut self.linkable);
                let fault = self.take_fault(|fault| fault == Fault::Create);
                let most = fault.map_or(packs.len(), |(_, rng)| rng as usize % packs.len());
                let found = packs[..most]
                    .iter()
                    .map_while(|&(from, to)| Some((to, theirs.remove(&from)?)));
                let before = self.files.len();
                self.files.extend(found);
                match self.files.len() - before == packs.len() {
                    true => done(id, Ok(0), None),
                    false => done(id, Err(error(DiskError::EIO, "link failed")), None),
                }
            }
            DiskOpKind::Unlink { segment } => {
                self.files.remove(&segment);
                done(id, Ok(0), None)
            }
            DiskOpKind::Measure => {
                done(id, Ok(self.room_bytes().unwrap_or(u64::MAX) as usize), None)
            }
            DiskOpKind::DropCache { .. } => done(id, Ok(0), None),
            DiskOpKind::Write { .. } => unreachable!("writes complete inline"),
        }
    }

    fn add(&mut self, id: SegmentId, file: File) {
        if self.files.insert(id, file).is_some() {
            self.misuse = Some(format!("{id} created twice"));
        }
    }

    fn link_segments(&mut self, packs: &[(SegmentId, SegmentId)]) {
        for &(segment, pack) in packs {
            match self
                .files
                .get(&segment)
                .filter(|it| it.dirty().next().is_none())
            {
                Some(file) => {
                    let mut file = file.clone();
                    file.segment = Some(segment);
                    self.add(pack, file);
                }
                None => self.misuse = Some(format!("link to missing or unsynced {segment}")),
            }
        }
    }

    fn store(&mut self, pack: SegmentId, offset: u64, bytes: &[u8]) {
        let file = self.files.entry(pack).or_default();
        if file.cached.len() as u64 != offset {
            self.misuse = Some(format!("a write at {offset} does not append to {pack}"));
        }
        for id in [Some(pack), file.segment].into_iter().flatten() {
            if let Some(file) = self.files.get_mut(&id) {
                file.write(offset as usize, bytes);
                file.sync_all();
            }
        }
    }

    /// A commit is a write and a sync in one operation, so the faults of both apply.
    fn end_commit(&mut self, segment: SegmentId, pages: Vec<Page>) -> Result<usize, DiskError> {
        let fault = self.take_fault(|fault| matches!(fault, Fault::Write | Fault::ShortWrite));
        let (Some((Fault::Write, rng)), Some(file)) = (fault, self.files.get_mut(&segment)) else {
            // The disk driver continues a short commit by itself.
            return self.end_sync(segment, pages);
        };
        let mut sectors = rng as usize % (pages.len() * PAGE_BYTES / SECTOR + 1);
        for (page, bytes) in pages {
            let stored = sectors.min(bytes.len() / SECTOR);
            sectors -= stored;
            file.keep_sectors(page, &bytes, (1 << stored) - 1);
        }
        self.write_failed = true;
        Err(error(DiskError::EIO, "write failed"))
    }

    fn end_sync(&mut self, segment: SegmentId, pages: Vec<Page>) -> Result<usize, DiskError> {
        let fault = self.take_fault(|fault| fault == Fault::Sync);
        let Some(file) = self.files.get_mut(&segment) else {
            return Err(error(2, "no such file"));
        };
        let Some((_, rng)) = fault else {
            for (page, bytes) in pages {
                file.keep(page, &bytes);
            }
            return Ok(0);
        };
        // Only some pages reach the device, but the kernel marks all of them clean.
        let mut rng = Rng(rng);
        for (page, bytes) in pages {
            file.keep_sectors(page, &bytes, if rng.one_in(2) { u64::MAX } else { 0 });
        }
        if rng.one_in(2) {
            file.drop_clean();
        }
        (self.write_failed, self.sync_failed) = (true, true);
        Err(error(DiskError::EIO, "sync failed"))
    }

    fn end_read(
        &mut self,
        segment: SegmentId,
        offset: u64,
        buffer: &mut PageBuf,
    ) -> Result<usize, DiskError> {
        let read = self.read(segment, offset, buffer.as_mut_slice())?;
        if self.interrupts > 0 {
            self.interrupts -= 1;
            return Err(error(DiskError::EINTR, "interrupted"));
        }
        if self.short_reads > 0 {
            self.short_reads -= 1;
            return Ok(shorten(buffer, read / 2));
        }
        if self.outage > 0 {
            self.outage -= 1;
            self.had_outage = true;
            return Err(error(DiskError::EIO, "injected read outage"));
        }
        let failed = self.failures.get(&(segment, offset)).copied();
        let may_fail = failed.is_none_or(|failed| failed < READ_FAILURES_MAX);
        let wanted = |fault| matches!(fault, Fault::Read | Fault::ShortRead | Fault::Interrupt);
        let fault = may_fail.then(|| self.take_fault(wanted)).flatten();
        if fault.is_none() {
            return Ok(read);
        }
        *self.failures.entry((segment, offset)).or_default() += 1;
        match fault {
            Some((Fault::Interrupt, _)) => Err(error(DiskError::EINTR, "interrupted")),
            Some((Fault::ShortRead, rng)) => Ok(shorten(buffer, rng as usize % (read + 1))),
            _ => Err(error(DiskError::EIO, "bad sector")),
        }
    }

    /// Recycles a segment up to a stage: 0 unchanged, 1 renamed, 2 header rewritten.
    fn rename(&mut self, from: SegmentId, to: SegmentId, header: &PageBuf, step: u64) {
        if self.files.values().any(|it| it.segment == Some(from)) {
            self.misuse = Some(format!("recycling {from}, which is a pack too"));
        }
        if step == 0 {
            return;
        }
        let Some(mut file) = self.files.remove(&from) else {
            self.misuse = Some(format!("recycling missing segment {from}"));
            return;
        };
        if step == 2 {
            file.write(0, header.as_slice());
            file.sync_all();
        }
        self.add(to, file);
    }

    /// Simulates a process crash, or a power cut if `power` is set.
    pub fn crash(&mut self, power: bool, rng: &mut Rng) {
        for in_flight in std::mem::take(&mut self.in_flight) {
            self.crash_in_flight(in_flight, rng);
        }
        // Favor keeping everything or nothing, the most likely outcomes in practice.
        let mode = rng.below(4);
        for file in self.files.values_mut() {
            file.drop_clean();
            if power {
                file.cut(mode, rng);
            }
        }
        *self = Disk {
            files: std::mem::take(&mut self.files),
            bytes_max: self.bytes_max,
            ..Disk::default()
        };
    }

    /// Applies a random part of an operation interrupted by a crash.
    fn crash_in_flight(&mut self, in_flight: InFlight, rng: &mut Rng) {
        match in_flight.op.kind {
            DiskOpKind::Create {
                segment,
                bytes,
                header,
                ..
            } => {
                let mut file = File::with_header(bytes, header.as_slice());
                match rng.below(4) {
                    0 => return,
                    1 => {
                        let len = rng.below(bytes + 1) as usize;
                        file.cached.truncate(len);
                        // The length can reach the device before the header.
                        if len % 2 == 1 {
                            file.cached.fill(0);
                        }
                    }
                    2 => {
                        let sectors = rng.below((PAGE_BYTES / SECTOR) as u64 + 1);
                        file.cached.truncate(sectors as usize * SECTOR);
                    }
                    _ => {}
                }
                self.files.insert(segment, file);
            }
            DiskOpKind::Recycle { from, to, header } => {
                self.rename(from, to, &header, rng.below(3));
            }
            DiskOpKind::Store {
                segment,
                offset,
                buffer,
            } if rng.one_in(2) => {
                let stored = rng.below(buffer.len() as u64 + 1) as usize;
                self.store(segment, offset, &buffer.as_slice()[..stored]);
            }
            DiskOpKind::Link { shard: None, packs } if rng.one_in(2) => self.link_segments(&packs),
            DiskOpKind::Unlink { segment } if rng.one_in(2) => {
                self.files.remove(&segment);
            }
            DiskOpKind::Sync { segment } if rng.one_in(2) => {
                if let Some(file) = self.files.get_mut(&segment) {
                    for (page, bytes) in in_flight.pages {
                        file.keep(page, &bytes);
                    }
                }
            }
            DiskOpKind::Commit { segment, .. } => {
                if let Some(file) = self.files.get_mut(&segment) {
                    for (page, bytes) in in_flight.pages {
                        // A torn page keeps its first sectors, or any of them.
                        let torn = rng.draw();
                        let first = torn % (bytes.len() / SECTOR + 1) as u64;
                        let sectors = match rng.below(3) {
                            0 => 0,
                            1 if torn >> 63 == 0 => (1 << first) - 1,
                            1 => torn >> 32,
                            _ => u64::MAX,
                        };
                        file.keep_sectors(page, &bytes, sectors);
                    }
                }
            }
            _ => {}
        }
    }
}

/// Overwrites all but the first `bytes`, so that a reader cannot rely on the rest.
fn shorten(buffer: &mut PageBuf, bytes: usize) -> usize {
    buffer.as_mut_slice()[bytes..].fill(0xEE);
    bytes
}

fn error(errno: i32, text: &str) -> DiskError {
    DiskError {
        errno,
        text: text.to_owned(),
    }
}

fn done(id: u64, result: Result<usize, DiskError>, buffer: Option<PageBuf>) -> DiskDone {
    DiskDone { id, result, buffer }
}
