//! Orders the segment files, finds the end of the block chain and detects missing segments.
//!
//! Let S be the highest `synced_through` of any intact block. A bad or missing block with a
//! sequence number up to S is damage. Above S it is the torn tail of an unsynced commit, and is
//! discarded with everything after it.

use pelton_ordered::{CompactSort, OrderedMap, OrderedSet};

use crate::format::pack::PackRef;
use crate::format::{BlockHeader, Reader, SegmentHeader, VERSION, VERSIONS, section};
use crate::op::SegmentId;
use crate::page::PAGE_BYTES;
use crate::recovery::scan::{ReadAt, Record, SegmentScan, Window, read_footer, scan_blocks};
use crate::recovery::{RecoverError, SegmentInfo};

/// A segment file and its contents.
#[derive(Debug)]
pub(crate) struct ScannedFile {
    pub(crate) info: SegmentInfo,
    /// `None` if the file has no valid header for its id, and therefore no blocks.
    pub(crate) header: Option<SegmentHeader>,
    pub(crate) scan: SegmentScan,
}

/// The files in the order of their blocks; those without blocks last.
#[derive(Debug)]
pub(crate) struct ScannedFiles {
    pub(crate) list: Vec<ScannedFile>,
    /// Identity of the log, if a file has one.
    pub(crate) log_id: Option<u128>,
}

/// The end of the block chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChainEnd {
    /// The number of leading files in the chain. Blocks in the others are discarded.
    pub(crate) files: usize,
    /// The highest `synced_through` of any block.
    pub(crate) synced: u64,
}

/// The records to replay and the segments to skip.
#[derive(Debug, Default)]
pub(crate) struct ReplayPlan {
    /// Index of the file in which the last complete checkpoint starts.
    pub(crate) records_from: usize,
    /// Sequence of the block that checkpoint starts in; 0 if there is none.
    pub(crate) floor_seq: u64,
    /// Number of that checkpoint.
    pub(crate) checkpoint: u64,
    /// The highest checkpoint number started. Reusing it could match a later end to this start.
    pub(crate) last_started: u64,
    /// The packs that must exist.
    pub(crate) packs: Vec<PackRef>,
    /// Segments and packs that were freed but may still exist.
    pub(crate) freed: OrderedSet<u64>,
    /// Missing segments and packs that were accepted as lost.
    pub(crate) lost: Vec<SegmentId>,
}

impl ScannedFiles {
    fn scan(infos: &[SegmentInfo], read: &mut ReadAt<'_>) -> Result<ScannedFiles, RecoverError> {
        let mut infos = infos.to_vec();
        infos.compact_sort_by_key(|info| info.id);
        let mut files = ScannedFiles {
            list: Vec::new(),
            log_id: None,
        };
        for &info in &infos {
            let mut window = Window::new(read, info);
            let page = window.get(0, PAGE_BYTES)?;
            let header = SegmentHeader::decode(page);
            // A header fits one sector, so it cannot be torn. A file shorter than a page was never
            // ready.
            let empty = info.bytes < PAGE_BYTES as u64 || page.iter().all(|&byte| byte == 0);
            if header.is_none()
                && let Some(found) = SegmentHeader::version(page)
                && !VERSIONS.contains(&found)
            {
                return Err(RecoverError::Version {
                    segment: info.id,
                    found,
                    expected: u32::from(VERSION),
                });
            }
            if header.is_none() && !empty {
                return Err(RecoverError::NotASegment { segment: info.id });
            }
            if let Some(header) = header.filter(|header| header.segment == info.id.0) {
                let expected = *files.log_id.get_or_insert(header.log_id);
                if header.log_id != expected {
                    let found = header.log_id;
                    return Err(RecoverError::Foreign {
                        segment: info.id,
                        found,
                        expected,
                    });
                }
            }
            // A file that was renamed but still has its old header counts as empty.
            let header = header.filter(|header| header.segment == info.id.0);
            files.list.push(ScannedFile {
                info,
                header,
                scan: SegmentScan::default(),
            });
        }
        for file in &mut files.list {
            file.read_blocks(files.log_id, read)?;
        }
        Ok(files)
    }

    /// Reads everything that is needed to rebuild the log.
    pub(crate) fn open(
        infos: &[SegmentInfo],
        read: &mut ReadAt<'_>,
        accept_loss: bool,
    ) -> Result<(ScannedFiles, ChainEnd, ReplayPlan), RecoverError> {
        let (packs, segments): (Vec<_>, Vec<_>) = infos.iter().partition(|it| it.id.is_pack());
        let mut files = ScannedFiles::scan(&segments, read)?;
        files.order();
        let synced = files.synced_through();
        files.rescan_unsynced(read, synced)?;
        files.order();
        let end = files.find_end(synced)?;
        let mut plan = files.find_records(read, end)?;
        let here = OrderedSet::from_iter(packs.iter().map(|info: &SegmentInfo| info.id));
        let missing = plan.packs.extract_if(.., |pack| !here.contains(&pack.id));
        plan.lost.extend(missing.map(|pack| pack.id));
        if !plan.lost.is_empty() && !accept_loss {
            return Err(RecoverError::Missing {
                segments: plan.lost,
            });
        }
        Ok((files, end, plan))
    }

    fn order(&mut self) {
        self.list
            .compact_sort_by_key(|file| (file.scan.order(), file.info.id));
    }

    /// Returns the last block known to be synced. Footers after it cannot be trusted.
    fn synced_through(&self) -> u64 {
        self.list
            .iter()
            .map(|file| file.scan.synced_through())
            .max()
            .unwrap_or(0)
    }

    /// Scans the segments whose footer may be unsynced, because it could describe a torn block.
    fn rescan_unsynced(&mut self, read: &mut ReadAt<'_>, synced: u64) -> Result<(), RecoverError> {
        for file in &mut self.list {
            if let Some(header) = file.header
                && file.scan.by_footer
                && file.scan.last.is_some_and(|last| last.seq > synced)
            {
                file.scan = scan_blocks(&mut Window::new(read, file.info), &header)?;
            }
        }
        Ok(())
    }

    /// Follows the chain across the files, which are in the order of their blocks, and returns
    /// where it ends. Fails if a synced block is damaged or missing.
    ///
    /// A crash can leave the unsynced blocks in any state: the disk may have stored a later one and
    /// not an earlier one. Such a *torn tail* looks just like damage, but needs the opposite
    /// treatment. It is to be expected and is discarded, while discarding everything from a damaged
    /// block on would silently lose synced entries.
    ///
    /// Each block's header records how far the log was synced when it was written, and `synced` is
    /// the highest such number in any intact block, even one beyond a gap. So wherever the chain
    /// breaks, the question is the same: is the first bad block's sequence number at most `synced`?
    /// If so it is damage, and otherwise the log ends there.
    fn find_end(&self, synced: u64) -> Result<ChainEnd, RecoverError> {
        let with_blocks = self
            .list
            .iter()
            .take_while(|file| file.scan.has_blocks())
            .count();
        let mut last: Option<&ScannedFile> = None;
        for (index, file) in self.list[..with_blocks].iter().enumerate() {
            // The footer of the previous file, which names its successor, and that file's last
            // block.
            let next = last.and_then(|last| Some((last.scan.sealed.as_ref()?, last.scan.last?)));
            let Some(first) = file.scan.first else {
                // The file has intact blocks, but its first is bad, so that block's sequence number
                // has to be inferred. It is taken to be 1 in the first file, and follows the
                // predecessor's last if that names this file. Otherwise only the lowest intact
                // block is known.
                let seq = match (last, next) {
                    (None, _) => 1,
                    (Some(_), Some((sealed, end))) if sealed.next_segment == file.info.id.0 => {
                        end.seq + 1
                    }
                    _ => file.scan.order(),
                };
                if synced >= seq {
                    return Err(file.damaged("its first block was synced but is corrupt"));
                }
                return Ok(ChainEnd {
                    files: index,
                    synced,
                });
            };
            if let Some((sealed, end)) = next
                && sealed.next_segment != file.info.id.0
                && let Some(empty) = self.without_blocks(sealed.next_segment)
            {
                // The predecessor names another file, which exists but has no blocks. So the chain
                // breaks at that file's first block, and this file lies beyond the break.
                if synced > end.seq {
                    return Err(empty.damaged("synced blocks are missing"));
                }
                return Ok(ChainEnd {
                    files: index,
                    synced,
                });
            }
            if let Some((sealed, end)) = next {
                // A direct successor must continue both the numbers and the checksums. Any other
                // file may follow after a gap, because the segments in between can have been freed.
                // `find_records` checks later whether they were.
                let follows = first.seq == end.seq + 1 && first.prev_crc == end.crc;
                if sealed.next_segment == file.info.id.0 && !follows {
                    return Err(file.damaged("its first block does not continue the log"));
                }
                if first.seq <= end.seq {
                    return Err(file.damaged("its blocks overlap those of another segment"));
                }
            }
            last = Some(file);
            // The scan of this file has ended without reaching a footer. Either it was the active
            // segment, or one of its blocks is bad. In both cases no later file can continue it.
            if file.scan.sealed.is_none() {
                let end = file.scan.last.map_or(0, |last| last.seq);
                if synced > end || synced == end && file.scan.lacks_extension() {
                    return Err(file
                        .damaged("a synced block is corrupt or missing; later blocks are intact"));
                }
                return Ok(ChainEnd {
                    files: index + 1,
                    synced,
                });
            }
        }
        Ok(ChainEnd {
            files: with_blocks,
            synced,
        })
    }

    /// Returns the file with this id if it has a valid header and no blocks.
    fn without_blocks(&self, id: u64) -> Option<&ScannedFile> {
        self.list
            .iter()
            .find(|file| file.info.id.0 == id && file.header.is_some() && !file.scan.has_blocks())
    }

    /// Finds the last complete checkpoint, reads the records since, and lists the missing
    /// segments.
    fn find_records(
        &mut self,
        read: &mut ReadAt<'_>,
        end: ChainEnd,
    ) -> Result<ReplayPlan, RecoverError> {
        let mut plan = ReplayPlan::default();
        let chain = &self.list[..end.files];
        let starts = chain
            .iter()
            .flat_map(|file| file.scan.starts.iter().copied());
        plan.last_started = starts.max().unwrap_or(0);
        let last = chain
            .iter()
            .flat_map(|file| file.scan.ends.iter().copied())
            .max();
        if let Some(number) = last
            && let Some(from) = chain
                .iter()
                .rposition(|file| file.scan.starts.contains(&number))
        {
            plan.records_from = from;
            plan.checkpoint = number;
        }
        for file in self.list[..end.files].iter_mut().skip(plan.records_from) {
            file.read_records(read)?;
        }
        let chain = &self.list[..end.files];
        let from = plan.records_from;
        if plan.checkpoint != 0 {
            plan.floor_seq = chain[from].start_of(plan.checkpoint).unwrap_or(0);
        }
        let mut missing = OrderedSet::new();
        for pair in chain[from.min(chain.len())..].windows(2) {
            if let Some(sealed) = &pair[0].scan.sealed
                && sealed.next_segment != pair[1].info.id.0
            {
                missing.insert(sealed.next_segment);
            }
        }
        self.find_next_missing(end, &mut missing);
        let chain = &self.list[..end.files];
        if plan.checkpoint == 0
            && let Some(first) = chain.first().and_then(|file| file.scan.first)
            && first.seq != 1
        {
            missing.insert(0);
        }
        let (live, freed) = segment_records(&chain[from.min(chain.len())..], plan.floor_seq);
        plan.packs = pack_records(&chain[from.min(chain.len())..], plan.floor_seq);
        plan.packs.retain(|pack| !freed.contains(&pack.id.0));
        let here: OrderedSet<u64> = chain.iter().map(|file| file.info.id.0).collect();
        missing.extend(
            live.difference(&freed)
                .filter(|id| !here.contains(id))
                .copied(),
        );
        plan.freed = chain[..from]
            .iter()
            .map(|file| file.info.id.0)
            .filter(|id| !live.contains(id))
            .chain(freed)
            .collect();
        plan.lost = missing.into_iter().map(SegmentId).collect();
        Ok(plan)
    }

    /// Checks for the successor of a sealed last segment. Its header was synced before the seal, so
    /// its absence means data loss.
    fn find_next_missing(&self, end: ChainEnd, missing: &mut OrderedSet<u64>) {
        if let Some(last) = self.list[..end.files].last()
            && let Some(sealed) = &last.scan.sealed
        {
            let is_ready =
                |file: &ScannedFile| file.info.id.0 == sealed.next_segment && file.header.is_some();
            if !self.list.iter().any(is_ready) {
                missing.insert(sealed.next_segment);
            }
        }
    }
}

impl ScannedFile {
    /// Returns whether something follows the segment in its file. That is the index of a pack which
    /// was made in place, and which this log, another one or a backup may still use.
    pub(crate) fn is_extended(&self) -> bool {
        self.header.is_some_and(|it| self.info.bytes > it.bytes)
    }

    fn read_blocks(
        &mut self,
        log_id: Option<u128>,
        read: &mut ReadAt<'_>,
    ) -> Result<(), RecoverError> {
        let mut window = Window::new(read, self.info);
        if let Some(header) = &self.header {
            if let Some(scan) = read_footer(&mut window, header)? {
                self.scan = scan;
            } else {
                self.scan = scan_blocks(&mut window, header)?;
            }
            return Ok(());
        }
        // A file without a header is empty, unless it has blocks with its id.
        let page = PAGE_BYTES as u64;
        let bytes = self
            .info
            .bytes
            .next_multiple_of(page)
            .min(u64::from(u32::MAX) / page * page);
        if bytes < 4 * page {
            return Ok(());
        }
        // If no other file has the log id, take it from the first block.
        let own = BlockHeader::peek(window.get(page, PAGE_BYTES)?).map(|first| first.log_id);
        let Some(log_id) = log_id.or(own) else {
            return Ok(());
        };
        let header = SegmentHeader {
            log_id,
            segment: self.info.id.0,
            bytes,
            block_bytes_max: bytes,
        };
        if scan_blocks(&mut window, &header)?.has_blocks() {
            return Err(RecoverError::Damaged {
                segment: self.info.id,
                offset: 0,
                ledgers: Vec::new(),
                why: "its header is corrupt and blocks follow it".into(),
            });
        }
        Ok(())
    }

    /// Scans the blocks of a segment of which only the footer was read.
    pub(crate) fn read_records(&mut self, read: &mut ReadAt<'_>) -> Result<(), RecoverError> {
        let Some(header) = self.header.filter(|_| self.scan.by_footer) else {
            return Ok(());
        };
        let scan = scan_blocks(&mut Window::new(read, self.info), &header)?;
        let same = (scan.sealed.is_some(), scan.last) == (true, self.scan.last);
        self.scan = scan;
        if same {
            Ok(())
        } else {
            Err(self.damaged("a block of a sealed segment is corrupt"))
        }
    }

    fn start_of(&self, number: u64) -> Option<u64> {
        let mut records = self.scan.records.iter();
        let starts = |record: &&Record| {
            record.kind == section::CHECKPOINT_START
                && Reader::new(&record.payload).u64() == Some(number)
        };
        records.find(starts).map(|record| record.seq)
    }

    pub(crate) fn damaged(&self, why: &str) -> RecoverError {
        RecoverError::Damaged {
            segment: self.info.id,
            offset: u64::from(self.scan.end_page) * PAGE_BYTES as u64,
            ledgers: self.scan.ledgers(),
            why: why.into(),
        }
    }
}

/// Returns the segments that are live in the checkpoint at `floor_seq`, and those freed since.
fn segment_records(chain: &[ScannedFile], floor_seq: u64) -> (OrderedSet<u64>, OrderedSet<u64>) {
    let (mut live, mut freed) = (OrderedSet::new(), OrderedSet::new());
    let mut listing = false;
    let records = chain.iter().flat_map(|file| &file.scan.records);
    for record in records.filter(|record| record.seq >= floor_seq) {
        let ids = || {
            record
                .payload
                .as_chunks()
                .0
                .iter()
                .map(|id| u64::from_le_bytes(*id))
        };
        match record.kind {
            // Later lists belong to incomplete checkpoints.
            section::CHECKPOINT_START => listing = record.seq == floor_seq,
            section::CHECKPOINT_END => listing = false,
            section::LIVE_SEGMENTS if listing => live.extend(ids()),
            section::FREED => freed.extend(ids()),
            _ => {}
        }
    }
    (live, freed)
}

/// Returns the packs that are listed or added from block `floor_seq` on, by id.
fn pack_records(chain: &[ScannedFile], floor_seq: u64) -> Vec<PackRef> {
    let records = chain.iter().flat_map(|file| &file.scan.records);
    let records = records.filter(|it| it.seq >= floor_seq && it.kind == section::PACKS);
    let packs = records.flat_map(|it| it.payload.chunks(PackRef::PAYLOAD_BYTES));
    let packs = packs.filter_map(PackRef::decode).map(|it| (it.id, it));
    OrderedMap::from_iter(packs).into_values().collect()
}
