//! Copies what is intact in a damaged log to a new one, and lists the rest.
//!
//! ```text
//! History -------------------> Salvage::survey -----------> Salvage::copy
//! orders the segments and      finds the intact entries     merges each topic's entries by
//! replays the intact records   of every file in use         position and appends them to a log
//! ```
//!
//! One file is in memory at a time. Beyond that, salvage keeps what an open log does: cursors, and a
//! few words for each extent. It also keeps the entries of the tail file and the spools.

mod carve;
mod contents;
mod history;
mod leftovers;
mod losses;
mod mend;
mod pack;
mod rewrite;
mod segment;

use pelton_ordered::{CompactSort, OrderedMap, OrderedSet};

use crate::entry::{EntryMeta, SubKey, TopicKey, TopicSlot};
use crate::format::run::Walked;
use crate::format::spool::SpoolContents;
use crate::format::tail::TailFile;
use crate::log::salvaged::FoundTopic;
use crate::op::{DiskError, Execute, SegmentId};
use crate::options::Options;
use crate::page::PAGE_BYTES;
use crate::position::Position;
use crate::recovery::scan::ReadAt;
use crate::recovery::{RecoverError, SegmentInfo};
use crate::salvage::contents::{Contents, Run, changed, load};
use crate::salvage::history::History;
use crate::salvage::leftovers::Leftovers;
use crate::salvage::losses::Losses;
use crate::salvage::rewrite::Rewriter;
use crate::topic::dedup::Sequences;
use crate::topic::recovered::RecoveredTopic;

pub use self::segment::flipped_tail;

/// Ledger ids to skip, because lost blocks may have used some that no other block shows. Opening
/// skips more. This only has to put the log ahead of a clock that has not advanced, and a wider
/// margin would put it ahead of a correct one.
const LEDGER_MARGIN: u64 = 1 << 10;

/// A topic to copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptTopic {
    /// Its key in both logs.
    pub key: TopicKey,
    /// Its description in the new log.
    pub description: Vec<u8>,
    /// The subscriptions whose cursors are copied.
    pub subs: Vec<SubKey>,
    /// Whether [`crate::Log::forget_sequences`] may have been used. Lost records may then have erased
    /// any sequence, so only those of later entries are copied.
    pub forgets_sequences: bool,
}

/// A damaged place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The segment or pack.
    pub file: SegmentId,
    /// The byte offset in it.
    pub offset: u64,
    /// A description of the damage.
    pub what: &'static str,
}

/// The result of salvaging a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SalvagedTopic {
    /// The entries that were copied.
    pub entries: u64,
    /// The lost entries that some subscription had not acked, each range within one ledger.
    pub lost: Vec<(Position, u64)>,
    /// The number of damaged entries that every subscription had acked.
    pub lost_acked: u64,
    /// The position of the last entry that was copied or, without any, that had been trimmed.
    pub last: Option<Position>,
    /// The mark-delete position of each kept subscription, in their order.
    pub marks: Vec<Option<Position>>,
}

/// The result of [`Salvage::copy`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Salvaged {
    /// The damage found.
    pub damage: Vec<Damage>,
    /// One for each kept topic, in their order.
    pub topics: Vec<SalvagedTopic>,
    /// False if entries were lost together with their index. Gaps in the entry numbers then count
    /// as lost, and the last entries of a ledger may be lost without leaving one.
    pub is_exact: bool,
    /// Blocks were lost that may have held acks or seeks, or the list of a pack's unacked entries was.
    pub has_lost_records: bool,
    /// The sequence number of the new log's last block, or 0 if none was written.
    pub end: u64,
}

/// The entries of one topic that were found in the files.
#[derive(Debug, Default)]
struct Stored {
    packed: Vec<(SegmentId, Run)>,
    /// The bytes of those runs that were corrected: the file, the offset and the right value.
    corrected: Vec<(SegmentId, usize, u8)>,
    /// See [`Contents::suspects`].
    suspects: Vec<(Position, u64)>,
    last: Option<Position>,
    is_stray: bool,
    /// The sequences of the entries that follow all lost records.
    sequences_after_loss: Sequences,
    leftovers: Leftovers,
}

/// A damaged log that has been surveyed.
#[derive(Debug)]
pub struct Salvage {
    history: History,
    stored: OrderedMap<TopicKey, Stored>,
    damage: Vec<Damage>,
    /// Whether segments, and whether packs, have lost entries that nothing lists.
    has_unknown: [bool; 2],
    /// See [`Contents::may_have_removed`].
    may_have_removed: bool,
    entry_bytes_max: usize,
}

impl Salvage {
    /// Reads all `files` of a log that had reached block `reached`. `known` lists the topics that
    /// the metadata has in this log. A page that fails with EIO counts as damaged.
    ///
    /// # Errors
    /// Fails on other I/O errors, and if a file is of another log or a later format.
    pub fn survey(
        files: &[SegmentInfo],
        reached: u64,
        known: &[TopicKey],
        read: &mut ReadAt<'_>,
    ) -> Result<Salvage, RecoverError> {
        let mut salvage = Salvage {
            history: History::read(files, reached, known, read)?,
            stored: OrderedMap::new(),
            damage: Vec::new(),
            has_unknown: [false; 2],
            may_have_removed: false,
            entry_bytes_max: 0,
        };
        salvage.has_unknown[0] = salvage.history.has_unknown_blocks();
        for file in salvage.history.missing(files) {
            salvage.add(file, &[], Contents::unknown("the file is missing"), |_| {
                None
            });
        }
        for file in salvage.history.segments().to_vec() {
            let segment = file.load(read)?;
            let contents = segment.contents(file.has_tail, salvage.history.owners());
            salvage.add(file.info.id, segment.bytes(), contents, |at| {
                segment.seq_from(at)
            });
        }
        for &info in files.iter().filter(|info| info.id.is_pack()) {
            if let Some(reference) = salvage.history.pack(info.id) {
                let mut bytes = load(read, info.id, 0..info.bytes)?;
                let contents = pack::contents(&mut bytes, reference, salvage.history.owners());
                salvage.add(info.id, bytes.as_slice(), contents, |_| None);
            }
        }
        Ok(salvage)
    }

    /// `seq_from` gives the latest block that an offset can belong to, if that is known.
    fn add(
        &mut self,
        file: SegmentId,
        bytes: &[u8],
        contents: Contents,
        seq_from: impl Fn(usize) -> Option<u64>,
    ) {
        self.has_unknown[usize::from(file.is_pack())] |= contents.has_unknown;
        self.may_have_removed |= contents.may_have_removed;
        let damage = contents.damage.into_iter();
        self.damage.extend(damage.map(|(at, what)| Damage {
            file,
            offset: at as u64,
            what,
        }));
        for (topic, first, count) in contents.suspects {
            let stored = self.stored.entry(topic).or_default();
            stored.suspects.push((first, count));
        }
        for run in contents.runs {
            let stored = self.stored.entry(run.topic).or_default();
            let (history, seq) = (&mut self.history, seq_from(run.bytes.start));
            // This adds a topic of which only entries are left.
            history.topic_mut(run.topic);
            stored.is_stray |= run.is_stray;
            let entries = run.entries(&bytes[run.bytes.clone()]);
            for meta in entries.filter_map(|it| Some(it.entry?.meta)) {
                stored.last = stored.last.max(Some(meta.position));
                self.entry_bytes_max = self.entry_bytes_max.max(meta.stored_bytes());
                if meta.is_numbered && !history.replaces_sequence(run.topic, meta.producer, seq) {
                    let topic = history.topic_mut(run.topic);
                    topic.restore_sequence(meta.producer, meta.sequence);
                    if seq.is_some_and(|seq| history.follows_lost_records(seq)) {
                        let sequences = &mut stored.sequences_after_loss;
                        sequences.restore(meta.producer, meta.sequence);
                    }
                }
            }
            if file.is_pack() {
                let corrected = contents
                    .corrected
                    .iter()
                    .filter(|at| run.bytes.contains(at));
                (stored.corrected).extend(corrected.map(|&at| (file, at, bytes[at])));
                stored.packed.push((file, run));
            }
        }
    }

    /// Adds the entries of the log's tail file and spools, so that the copy needs neither.
    pub fn add_leftovers(&mut self, tail: Option<&TailFile>, spools: &[SpoolContents]) {
        self.has_unknown[0] |= spools.iter().any(SpoolContents::is_truncated);
        let log_id = self.history.log_id();
        let frames = spools.iter().flat_map(|it| it.salvaged_runs(log_id));
        let mut runs = Vec::from_iter(frames.chain(tail.into_iter().flat_map(TailFile::runs)));
        runs.compact_sort_by_key(|run| (run.topic, run.ledger));
        // The history gets no topic from them, because old frames outlive a topic that was deleted or moved.
        for runs in runs.chunk_by(|a, b| a.topic == b.topic) {
            let stored = self.stored.entry(runs[0].topic).or_default();
            let state = self.history.topics().get(&runs[0].topic);
            let recorded = state.and_then(|it| it.trimmed().max(it.logged()));
            stored.leftovers = Leftovers::new(runs, stored.last.max(recorded));
        }
    }

    /// Returns every topic of which something was found, including deleted ones.
    pub fn topics(&self) -> impl Iterator<Item = FoundTopic> {
        self.history.topics().iter().map(|(&key, topic)| {
            let stored = self.stored.get(&key);
            let last = stored.and_then(|it| it.last);
            FoundTopic {
                is_stray: stored.is_some_and(|it| it.is_stray),
                ..FoundTopic::of(key, topic, last)
            }
        })
    }

    /// Copies the `kept` topics to a new, empty log and closes it. Its segments get the size of the
    /// old ones. Without a `target`, only the result is computed.
    ///
    /// # Errors
    /// Fails on an I/O error, and if a file has changed since the survey.
    pub fn copy(
        mut self,
        kept: &[KeptTopic],
        read: &mut ReadAt<'_>,
        target: Option<(Options, &mut Execute<'_>)>,
    ) -> Result<Salvaged, DiskError> {
        let is_exact = self.has_unknown == [false; 2];
        let next_ledger = self.next_ledger() + if is_exact { 0 } else { LEDGER_MARGIN };
        let log =
            target.map(|(options, execute)| Rewriter::new(self.fit(options), next_ledger, execute));
        let (mut log, mut copies) = (log.transpose()?, OrderedMap::new());
        for topic in kept {
            let may_have_erased = topic.forgets_sequences && self.history.has_lost_records();
            let stored = self.stored.entry(topic.key).or_default();
            let state = self.history.topic_mut(topic.key);
            if may_have_erased {
                state.set_sequences(std::mem::take(&mut stored.sequences_after_loss));
            }
            stored.leftovers.restore(state, !may_have_erased);
        }
        for topic in kept {
            let stored = self.stored.remove(&topic.key).unwrap_or_default();
            let state = self.history.topics().get(&topic.key).expect("it was added");
            let slot = log.as_mut().map(|log| log.open(topic, state));
            let copy = TopicCopy::new((topic, state), stored, slot, self.has_unknown[1]);
            copies.insert(topic.key, copy);
        }
        for file in self.history.segments() {
            let segment = file.load(read).map_err(unreadable)?;
            for run in segment.contents(file.has_tail, self.history.owners()).runs {
                let Some(copy) = copies.get_mut(&run.topic) else {
                    continue;
                };
                for Walked { stored, entry, .. } in run.entries(&segment.bytes()[run.bytes.clone()])
                {
                    if let Some(meta) = entry.map(|it| it.meta) {
                        copy.push_packed(meta.position, read, &mut log)?;
                        copy.push((stored, &meta), !is_exact, &mut log)?;
                    }
                }
            }
        }
        let mut topics = Vec::new();
        for copy in kept.iter().filter_map(|topic| copies.remove(&topic.key)) {
            topics.push(copy.finish(!is_exact, read, &mut log)?);
        }
        Ok(Salvaged {
            damage: self.damage,
            topics,
            is_exact,
            has_lost_records: self.history.has_lost_records() || self.may_have_removed,
            end: log.map_or(Ok(0), Rewriter::close)?,
        })
    }

    /// Returns a ledger id above all that entries, cursors and blocks show.
    fn next_ledger(&self) -> u64 {
        let used = self.topics().flat_map(|it| [it.last, it.last_acked]);
        let last = used.flatten().map(|at| at.ledger).max().unwrap_or(0);
        self.history.next_ledger().max(last.saturating_add(1))
    }

    /// Adapts the sizes to the old log and its largest entry.
    fn fit(&self, options: Options) -> Options {
        let needed = self.entry_bytes_max.next_multiple_of(PAGE_BYTES) + 5 * PAGE_BYTES;
        let old = self
            .history
            .segment_bytes()
            .unwrap_or(options.segment_bytes);
        Options {
            segment_bytes: old.max(needed as u64),
            entry_bytes_max: u32::MAX,
            // The target need not be able to link files.
            links_segments: false,
            ..options
        }
    }
}

fn unreadable(error: RecoverError) -> DiskError {
    let text = error.to_string();
    DiskError { errno: 0, text }
}

/// Merges the entries of one topic. Copies of an entry in several files count once.
struct TopicCopy<'a> {
    kept: &'a KeptTopic,
    state: &'a RecoveredTopic,
    slot: TopicSlot,
    /// The runs in packs that are not copied yet, last first.
    packed: Vec<(SegmentId, Run)>,
    /// See [`Stored::corrected`].
    corrected: Vec<(SegmentId, usize, u8)>,
    /// Whether a gap before a packed run is a loss. Otherwise it is a hole.
    has_lost_packs: bool,
    leftovers: Leftovers,
    partly_acked: OrderedSet<Position>,
    losses: Losses,
    entries: u64,
    last: Option<Position>,
}

impl<'a> TopicCopy<'a> {
    fn new(
        (kept, state): (&'a KeptTopic, &'a RecoveredTopic),
        mut stored: Stored,
        slot: Option<TopicSlot>,
        has_lost_packs: bool,
    ) -> TopicCopy<'a> {
        (stored.packed).compact_sort_by_key(|(_, run)| std::cmp::Reverse(run.first));
        let cursors = state.cursors().values();
        TopicCopy {
            kept,
            state,
            slot: slot.unwrap_or_default(),
            packed: stored.packed,
            corrected: stored.corrected,
            has_lost_packs,
            leftovers: stored.leftovers,
            partly_acked: cursors.flat_map(|it| it.partly_acked()).collect(),
            losses: Losses::new(state.trimmed(), &stored.suspects),
            entries: 0,
            last: state.trimmed(),
        }
    }

    /// Copies the packed runs that start no later than `through`. A run has every entry in its
    /// range that was still live, so other files have nothing to add within it.
    fn push_packed(
        &mut self,
        through: Position,
        read: &mut ReadAt<'_>,
        log: &mut Option<Rewriter<'_, '_>>,
    ) -> Result<(), DiskError> {
        while let Some((file, run)) = self.packed.pop_if(|(_, run)| run.first <= through) {
            let base = run.bytes.start / PAGE_BYTES * PAGE_BYTES;
            let mut bytes =
                load(read, file, base as u64..run.bytes.end as u64).map_err(unreadable)?;
            for &(pack, at, byte) in &self.corrected {
                if pack == file && run.bytes.contains(&at) {
                    bytes.as_mut_slice()[at - base] = byte;
                }
            }
            let bytes = &bytes.as_slice()[run.bytes.start - base..run.bytes.end - base];
            for Walked { stored, entry, .. } in run.entries(bytes) {
                let meta = entry.ok_or_else(|| unreadable(changed(file)))?.meta;
                let gap_is_loss = self.has_lost_packs && meta.position == run.first;
                self.push((stored, &meta), gap_is_loss, log)?;
            }
        }
        Ok(())
    }

    /// Copies an entry of the log, after the leftovers before it.
    fn push(
        &mut self,
        entry: (&[u8], &EntryMeta),
        gap_is_loss: bool,
        log: &mut Option<Rewriter<'_, '_>>,
    ) -> Result<(), DiskError> {
        self.push_leftovers(entry.1.position, gap_is_loss, log)?;
        self.append(entry, gap_is_loss, log)
    }

    /// Copies the leftovers before `end` that are new, or that would otherwise count as lost.
    fn push_leftovers(
        &mut self,
        end: Position,
        gap_is_loss: bool,
        log: &mut Option<Rewriter<'_, '_>>,
    ) -> Result<(), DiskError> {
        while let Some((meta, body)) = self.leftovers.pop_before(end) {
            let (at, first_new) = (meta.position, self.leftovers.first_new);
            self.losses.note_gap(first_new..at);
            if at >= first_new || gap_is_loss || self.losses.is_suspect(at) {
                self.append((&body, &meta), gap_is_loss, log)?;
            }
        }
        Ok(())
    }

    fn append(
        &mut self,
        (stored, meta): (&[u8], &EntryMeta),
        gap_is_loss: bool,
        log: &mut Option<Rewriter<'_, '_>>,
    ) -> Result<(), DiskError> {
        if !self.losses.admit(meta.position, gap_is_loss) {
            return Ok(());
        }
        self.entries += 1;
        self.last = Some(meta.position);
        if let Some(log) = log {
            log.append(self.slot, stored, meta)?;
            if self.partly_acked.contains(&meta.position) {
                log.ack_parts(self.slot, self.state, meta);
            }
        }
        Ok(())
    }

    fn finish(
        mut self,
        gap_is_loss: bool,
        read: &mut ReadAt<'_>,
        log: &mut Option<Rewriter<'_, '_>>,
    ) -> Result<SalvagedTopic, DiskError> {
        self.push_packed(Position::NOWHERE, read, log)?;
        self.push_leftovers(Position::NOWHERE, gap_is_loss, log)?;
        if let Some(log) = log {
            log.complete(self.slot, self.state);
        }
        // An ack shows that the entries up to it existed.
        let last_acked = FoundTopic::of(self.kept.key, self.state, None).last_acked;
        if let Some(last) = last_acked.filter(|_| gap_is_loss) {
            self.losses.note_gap_before(last.nth(1));
        }
        let subs = self.kept.subs.iter();
        let cursors = Vec::from_iter(subs.map(|sub| self.state.cursors().get(sub)));
        let (lost, lost_acked) = self.losses.finish(&cursors);
        Ok(SalvagedTopic {
            entries: self.entries,
            lost,
            lost_acked,
            last: self.last,
            marks: cursors.iter().map(|&it| it?.mark_position()).collect(),
        })
    }
}
