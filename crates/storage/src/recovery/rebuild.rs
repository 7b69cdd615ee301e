//! Builds the segment table, indexes and cursors from the scanned files, and lists the repairs.

use std::ops::Range;

use pelton_ordered::OrderedMap;

use crate::entry::TopicKey;
use crate::format::pack::PackRef;
use crate::op::SegmentId;
use crate::options::Options;
use crate::page::{PAGE_BYTES, offset_of};
use crate::position::Position;
use crate::recovery::chain::{ChainEnd, ReplayPlan, ScannedFile, ScannedFiles};
use crate::recovery::index::{Found, IndexBuilder};
use crate::recovery::packs::{damaged, read_directory};
use crate::recovery::replay::replay;
use crate::recovery::scan::ReadAt;
use crate::recovery::{RecoverError, RecoverReport, Repair, SegmentInfo, Truncated, Unwritten};
use crate::segment::packs::PackFile;
use crate::segment::table::{SegmentSlot, SegmentState, Segments};
use crate::store::Store;
use crate::topic::index::Location;
use crate::topic::recovered::RecoveredTopics;
use crate::topic::table::Topics;
use crate::write::Writer;
use crate::write::chain::Chain;
use crate::write::checkpoint::Checkpoint;

const NOT_IN_ORDER: &str = "entries of a topic are not in order";

/// The parts of a recovered log.
pub(crate) struct Rebuilt {
    pub(crate) store: Store,
    pub(crate) topics: Topics,
    pub(crate) repairs: Vec<Repair>,
    pub(crate) report: RecoverReport,
    pub(crate) truncated: Vec<Truncated>,
    pub(crate) unwritten: Vec<Unwritten>,
}

/// Recovers a log from its files.
pub(crate) fn rebuild(
    options: &Options,
    infos: &[SegmentInfo],
    read: &mut ReadAt<'_>,
) -> Result<Rebuilt, RecoverError> {
    let (mut files, end, plan) = ScannedFiles::open(infos, read, options.accept_loss)?;
    // The records come first, because they tell which entries need no index.
    let mut topics = RecoveredTopics::new();
    for file in files.list[..end.files].iter_mut().skip(plan.records_from) {
        replay(&mut file.scan, plan.floor_seq, &mut topics);
    }
    let (chained, others) = files.list.split_at(end.files);
    let last = chained.last().and_then(|file| file.scan.last);
    // A pack is only written after a block. Without the log, all of them would count as unused.
    let has_packs = infos.iter().any(|info| info.id.is_own_pack());
    let reached = options.reached.max(has_packs.into());
    let found = last.map_or(0, |last| last.seq);
    if found < reached && !options.accept_loss {
        return Err(RecoverError::Short { found, reached });
    }

    // Discarded blocks count too, so that their epoch and ledgers are not reused.
    let (mut epoch, mut next_ledger) = (1, 1);
    for ScannedFile { scan, .. } in &files.list {
        let orphans = scan.orphans.iter().map(|orphan| &orphan.header);
        for header in scan.first.iter().chain(&scan.last).chain(orphans) {
            epoch = epoch.max(header.epoch + 1);
            next_ledger = next_ledger.max(header.next_ledger);
        }
    }
    let log_id = files.log_id.unwrap_or(options.log_id);
    let mut state = Rebuilder {
        segments: Segments::default(),
        chain: Chain::new(log_id, epoch, last, options.format_gate.clone()),
        topics,
        indexes: OrderedMap::new(),
        next_ledger,
        repairs: Vec::new(),
        unwritten: Vec::new(),
        report: RecoverReport {
            clean: is_clean(chained) && files.list.iter().all(|it| it.scan.orphans.is_empty()),
            end: found,
            reached: (found < reached).then_some(reached),
            lost_segments: plan.lost.clone(),
            ..RecoverReport::default()
        },
    };

    let packs = state.add_packs(infos, &plan.packs, read)?;
    let successor = chained
        .last()
        .and_then(|file| Some(file.scan.sealed.as_ref()?.next_segment));
    for file in chained {
        state.add_chained(file, end, &plan)?;
    }
    for file in others {
        state.add_spare(file, successor, options);
    }
    let lost = plan.lost.iter().map(|id| id.0);
    for id in lost.chain(plan.freed).chain(successor) {
        state.segments.reserve_id(SegmentId(id));
    }
    state.segments.request_scan();
    state.finish_indexes(read)?;
    for pack in packs {
        state.segments.end_read(pack);
    }

    let has_active = state.segments.active().is_some();
    let just_rolled = has_active && state.chain.page() == 1;
    let checkpoint = Checkpoint::new(plan.last_started, plan.floor_seq);
    let mut writer = Writer::new(options, state.chain, checkpoint);
    if last.is_some() {
        if has_active {
            writer.request_barrier();
        }
        // The checkpoint of the last roll is missing, there is none, or it lists lost segments.
        if just_rolled || plan.checkpoint == 0 || !plan.lost.is_empty() {
            writer.start_checkpoint();
        }
    }
    let next_ledger = options.first_ledger(state.next_ledger);
    Ok(Rebuilt {
        store: Store::new(options, log_id, state.segments, writer),
        topics: Topics::new(options, state.topics, next_ledger, epoch),
        repairs: state.repairs,
        report: state.report,
        truncated: find_truncated(&files.list),
        unwritten: state.unwritten,
    })
}

struct Rebuilder {
    segments: Segments,
    chain: Chain,
    topics: RecoveredTopics,
    indexes: OrderedMap<TopicKey, IndexBuilder>,
    next_ledger: u64,
    repairs: Vec<Repair>,
    unwritten: Vec<Unwritten>,
    report: RecoverReport,
}

impl Rebuilder {
    /// Adds the packs that the log refers to, and discards the others. Returns the former, referenced.
    fn add_packs(
        &mut self,
        infos: &[SegmentInfo],
        listed: &[PackRef],
        read: &mut ReadAt<'_>,
    ) -> Result<Vec<SegmentSlot>, RecoverError> {
        let (mut slots, mut extents) = (Vec::new(), OrderedMap::<_, Vec<Found>>::new());
        for &info in infos.iter().filter(|info| info.id.is_pack()) {
            let Ok(at) = listed.binary_search_by_key(&info.id, |pack| pack.id) else {
                self.repairs.push(Repair::Unlink(info.id));
                self.segments.reserve_id(info.id);
                continue;
            };
            let (reference, (crc, summaries, is_in_place)) =
                (listed[at], read_directory(read, info)?);
            if crc != reference.crc {
                return Err(damaged(info, 0, "it is not the pack that the log recorded"));
            }
            let file = PackFile::new(reference, info.bytes, is_in_place, summaries.iter());
            let slot = self.segments.packs_mut().insert(file);
            self.segments.packs_mut().list(slot);
            slots.push(slot);
            for summary in summaries {
                if let Some(key) = reference.key_of(summary.topic) {
                    let pack = (info.id, slot);
                    extents
                        .entry(key)
                        .or_default()
                        .push(Found { pack, summary });
                }
            }
        }
        for &key in self.topics.keys() {
            extents.entry(key).or_default();
        }
        for (key, found) in extents {
            let trimmed = self.topics.get(&key).and_then(|topic| topic.trimmed());
            self.indexes.insert(key, IndexBuilder::new(trimmed, found));
        }
        self.report.packs = slots.len() as u64;
        Ok(slots)
    }

    fn finish_indexes(&mut self, read: &mut ReadAt<'_>) -> Result<(), RecoverError> {
        for (key, mut index) in std::mem::take(&mut self.indexes) {
            index
                .complete(&mut self.segments)
                .map_err(|id| damaged(SegmentInfo { id, bytes: 0 }, 0, NOT_IN_ORDER))?;
            self.next_ledger = self.next_ledger.max(index.next_ledger());
            let topic = self.topics.entry(key).or_default();
            index.finish(topic, &mut self.segments, read, &mut self.report)?;
        }
        Ok(())
    }

    /// Adds a segment whose blocks are part of the chain.
    fn add_chained(
        &mut self,
        file: &ScannedFile,
        end: ChainEnd,
        plan: &ReplayPlan,
    ) -> Result<(), RecoverError> {
        let (id, scan) = (file.info.id, &file.scan);
        let (Some(header), Some(first), Some(last)) = (&file.header, scan.first, scan.last) else {
            return Ok(());
        };
        self.report.segments += 1;
        if !scan.by_footer {
            self.report.segments_scanned += 1;
            self.report.blocks_scanned += u64::from(scan.blocks);
        }
        if plan.freed.contains(&id.0) {
            self.insert(file, header.bytes, SegmentState::Freed(1));
            return Ok(());
        }
        self.repairs
            .extend(scan.restored.map(|header| Repair::Header {
                segment: id,
                offset: offset_of(last.page as usize),
                header,
            }));
        let state = if scan.sealed.is_some() {
            SegmentState::Sealed
        } else {
            let footer = (scan.footer).resume(&first, scan.blocks, &scan.starts, &scan.ends);
            self.chain.resume(scan.end_page, footer);
            self.note_unwritten(id, offset_of(last.page as usize)..header.bytes, false);
            SegmentState::Active
        };
        let slot = self.insert(file, header.bytes, state);
        self.segments
            .extend(slot, last.seq, scan.footer.has_groups());
        self.segments.on_synced(slot);
        self.index(file, slot)?;
        self.truncate(file, true);
        if last.seq > end.synced || scan.sealed.is_none() {
            self.repairs.push(Repair::Sync(id));
        }
        Ok(())
    }

    /// Adds a file outside the chain as the active segment or a spare, or discards it.
    fn add_spare(&mut self, file: &ScannedFile, successor: Option<u64>, options: &Options) {
        let id = file.info.id;
        if file.is_extended() && successor != Some(id.0) {
            self.repairs.push(Repair::Unlink(id));
            return self.segments.reserve_id(id);
        }
        self.truncate(file, false);
        if file.scan.has_blocks() {
            self.repairs.push(Repair::Sync(id));
        }
        let bytes = file.header.map_or(file.info.bytes, |it| it.bytes);
        let is_usable = bytes == options.segment_bytes
            || bytes.is_power_of_two() && options.segment_sizes().contains(&bytes);
        let state = match &file.header {
            Some(_) if successor == Some(id.0) => SegmentState::Active,
            Some(_) if is_usable && file.info.bytes >= bytes => {
                self.report.spares += 1;
                SegmentState::Ready
            }
            None if is_usable => SegmentState::Freed(1),
            _ => {
                self.repairs.push(Repair::Unlink(id));
                return self.segments.reserve_id(id);
            }
        };
        if state != SegmentState::Freed(1) {
            self.note_unwritten(id, offset_of(1)..bytes, state == SegmentState::Ready);
        }
        self.segments.insert(id, bytes, state);
    }

    fn insert(&mut self, file: &ScannedFile, bytes: u64, state: SegmentState) -> SegmentSlot {
        let slot = self.segments.insert(file.info.id, bytes, state);
        if file.is_extended() {
            self.segments.share(slot);
        }
        slot
    }

    fn note_unwritten(&mut self, segment: SegmentId, range: Range<u64>, is_spare: bool) {
        self.unwritten.push(Unwritten {
            segment,
            range,
            is_spare,
        });
    }

    /// Zeroes the file's blocks beyond the end of the chain, so that they cannot line up with new
    /// blocks.
    fn truncate(&mut self, file: &ScannedFile, in_chain: bool) {
        let (Some(header), scan) = (&file.header, &file.scan) else {
            return;
        };
        let page = PAGE_BYTES as u64;
        let segment = file.info.id;
        // A file outside the chain loses all its blocks.
        let from = if in_chain { scan.end_page } else { 1 };
        let to = scan.remains_end.unwrap_or(scan.end_page);
        if to > from {
            let (offset, bytes) = (u64::from(from) * page, u64::from(to - from) * page);
            self.repairs.push(Repair::Zero {
                segment,
                offset,
                bytes,
            });
            self.report.torn.get_or_insert((segment, offset));
        }
        if scan.has_trailer && (scan.sealed.is_none() || !in_chain) {
            let offset = header.bytes - page;
            self.repairs.push(Repair::Zero {
                segment,
                offset,
                bytes: page,
            });
        }
    }

    fn index(&mut self, file: &ScannedFile, slot: SegmentSlot) -> Result<(), RecoverError> {
        let mut last_ms = 0;
        for (head, entries) in file.scan.footer.groups() {
            let index = self.indexes.entry(TopicKey(head.topic)).or_default();
            let (ledger, mut entry, mut in_order) = (head.ledger, head.first_entry, true);
            entries.for_each(&mut last_ms, |it| {
                let location = Location::of(slot, &it);
                let at = (Position { ledger, entry }, head.epoch);
                in_order &= (index.push(at, (location, &it.hints), &mut self.segments)).is_some();
                entry += 1;
            });
            if !in_order {
                return Err(file.damaged(NOT_IN_ORDER));
            }
        }
        Ok(())
    }
}

/// Returns the files that no crash can have left so short.
///
/// On a local disk, a header is written only after the whole file has been made, so a short file
/// with a header has been cut. A crash can leave one without a header. But until the log has a
/// block, nothing is recycled and the files are made one after the other, so that only the last can
/// be unfinished.
fn find_truncated(files: &[ScannedFile]) -> Vec<Truncated> {
    let is_new = files.iter().all(|file| !file.scan.has_blocks());
    let finished = files.iter().filter(|file| file.header.is_some());
    let last_finished = finished.map(|file| file.info.id).max();
    let is_cut = |ScannedFile { info, header, .. }: &&ScannedFile| match header {
        Some(header) => info.bytes < header.bytes,
        None => is_new && info.bytes < offset_of(1) && Some(info.id) < last_finished,
    };
    let truncated = files.iter().filter(is_cut).map(|file| Truncated {
        file: file.info,
        made_bytes: file.header.map(|header| header.bytes),
    });
    truncated.collect()
}

/// Returns whether the chain ends with the barrier of a clean shutdown: an empty block before which
/// everything is synced, except possibly the previous segment's footer.
fn is_clean(chain: &[ScannedFile]) -> bool {
    let Some(scan) = chain.last().map(|file| &file.scan) else {
        // Nothing was ever written.
        return true;
    };
    let (Some(first), Some(last)) = (scan.first, scan.last) else {
        return false;
    };
    let unsynced = last.seq - last.synced_through.min(last.seq);
    last.sections == 0 && unsynced <= 1 + u64::from(first.seq == last.seq)
}
