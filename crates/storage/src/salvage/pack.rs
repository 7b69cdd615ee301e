//! Finds the intact entries of a damaged pack. Its index pages are not needed for that.

use pelton_ordered::CompactSort;

use crate::entry::TopicKey;
use crate::format::pack::{PackRef, Summary, decode_directory, decode_trailer};
use crate::format::{BlockHeader, ENTRIES_HEADER_BYTES, SegmentHeader};
use crate::op::SegmentId;
use crate::page::{PAGE_BYTES, PageBuf};
use crate::position::Position;
use crate::salvage::carve::{Carved, Owners, carve};
use crate::salvage::contents::{Contents, Run, u32_at};
use crate::salvage::mend::mend_directory;
use crate::salvage::segment::Segment;

const NO_DIRECTORY: &str = "the directory is corrupt or missing";
const DAMAGED_ENTRIES: &str = "an extent has damaged entries";

/// Returns the contents of a pack, and corrects in `file` what can be corrected. Without a `reference`,
/// the log's record of it is lost.
pub(super) fn contents(
    file: &mut PageBuf,
    reference: Option<PackRef>,
    owners: &Owners,
) -> Contents {
    let corrected = mend_directory(file.as_mut_slice());
    let (bytes, trailer) = (file.as_slice(), decode_trailer(file.as_slice()));
    let is_in_place = trailer.map_or_else(|| SegmentHeader::decode(bytes).is_some(), |it| it.1);
    let directory = trailer.and_then(|(region, _)| {
        let summaries = decode_directory(region.verified(bytes, 0)?, region.offset)?;
        Some((region.crc, summaries))
    });
    let pages = directory.iter().flat_map(|it| &it.1).map(|it| it.page);
    let bad_pages = Vec::from_iter(pages.filter(|page| page.verified(bytes, 0).is_none()));
    let mut contents = match directory {
        Some((crc, _)) if reference.is_some_and(|it| it.crc != crc) => {
            return Contents::unknown("it is not the pack that the log recorded");
        }
        Some((_, summaries)) if is_in_place => {
            file.set_len(index_start(&summaries).next_multiple_of(PAGE_BYTES));
            let contents = by_blocks(file, owners);
            listed(file.as_slice(), contents, &summaries)
        }
        Some((_, summaries)) => by_directory(bytes, &summaries),
        None if is_in_place => {
            let mut contents = by_blocks(file, owners);
            contents.runs = intact(file.as_slice(), &contents.runs, |run, _| Some(run.topic));
            contents.damage.push((file.len(), NO_DIRECTORY));
            contents.may_have_removed = true;
            contents
        }
        None => by_heads(bytes, owners),
    };
    (contents.damage).extend(corrected.map(|at| (at, "a flipped bit was corrected")));
    let bad_pages = bad_pages.iter();
    (contents.damage).extend(bad_pages.map(|it| (it.offset as usize, "an index page is corrupt")));
    let key_of = |topic| reference.map_or(Some(topic), |it| it.key_of(topic));
    (contents.suspects).retain_mut(|(topic, ..)| key_of(*topic).map(|key| *topic = key).is_some());
    contents.runs.retain_mut(|run| {
        // The pack may have come from another log, in which the topic had this key.
        run.is_stray |= reference.is_none() && !owners.knows(run.topic);
        let key = key_of(run.topic).or(run.is_stray.then_some(run.topic));
        key.map(|key| run.topic = key).is_some()
    });
    contents
}

fn by_directory(bytes: &[u8], summaries: &[Summary]) -> Contents {
    let mut contents = Contents::default();
    // The intact entries of each extent, and where the last of them ends.
    let (mut found, mut current) = (vec![(0, 0); summaries.len()], 0);
    for run in carve(bytes, 0..index_start(summaries)) {
        let holding =
            || (current..found.len()).filter(|&it| summaries[it].positions().contains(&run.first));
        // Topics that have moved can share a ledger id.
        let named = |head: Option<_>| {
            holding().find(|&it| head.is_none_or(|key| summaries[it].topic == key))
        };
        let Some(index) = named(run.own_head().map(|it| it.topic)).or_else(|| named(None)) else {
            continue;
        };
        contents.runs.push(run.to_run(summaries[index].topic));
        found[index] = (found[index].0 + run.count, run.bytes.end);
        current = index + usize::from(found[index].0 == summaries[index].entries());
    }
    add_suspects(&mut contents, summaries, found);
    contents
}

fn index_start(summaries: &[Summary]) -> usize {
    let offsets = summaries.iter().map(|it| it.page.offset as usize);
    offsets.min().unwrap_or(0)
}

/// `found` has the number of intact entries of each extent, and where the last of them ends.
fn add_suspects(contents: &mut Contents, summaries: &[Summary], found: Vec<(u64, usize)>) {
    let mut offset = 0;
    for (summary, (count, end)) in summaries.iter().zip(found) {
        if count < summary.entries() {
            contents.damage.push((offset, DAMAGED_ENTRIES));
            let (topic, ledger) = (summary.topic, summary.ledger);
            contents.suspects.extend(summary.runs.iter().map(|run| {
                let entry = run.start;
                (topic, Position { ledger, entry }, run.end - entry)
            }));
        }
        offset = offset.max(end);
    }
}

/// Returns the contents of the segment that a pack was made of, live or not.
fn by_blocks(file: &mut PageBuf, owners: &Owners) -> Contents {
    let mut blocks = file
        .as_slice()
        .chunks(PAGE_BYTES)
        .filter_map(BlockHeader::peek);
    let id = (SegmentHeader::decode(file.as_slice()).map(|it| it.segment))
        .or_else(|| Some(blocks.next()?.segment));
    let segment = Segment::new(SegmentId(id.unwrap_or(0)), std::mem::take(file));
    let contents = segment.contents(segment.footer_seq().is_none(), owners);
    *file = segment.into_bytes();
    contents
}

/// Reduces the contents of a segment to the entries that the directory of its pack lists.
fn listed(bytes: &[u8], all: Contents, summaries: &[Summary]) -> Contents {
    let mut ranges = Vec::new();
    for (index, it) in summaries.iter().enumerate() {
        let at = |entry| {
            (
                it.topic,
                Position {
                    ledger: it.ledger,
                    entry,
                },
            )
        };
        ranges.extend(
            it.runs
                .iter()
                .map(|run| (at(run.start), at(run.end), index)),
        );
    }
    ranges.compact_sort_by_key(|it| it.0);
    let mut found = vec![(0, 0); summaries.len()];
    let runs = intact(bytes, &all.runs, |run, at| {
        let topic = match run.is_stray {
            true => summaries.iter().find(|it| it.ledger == at.ledger)?.topic,
            false => run.topic,
        };
        let before = &ranges[..ranges.partition_point(|it| it.0 <= (topic, at))];
        let &(.., index) = before.last().filter(|it| (topic, at) < it.1)?;
        found[index] = (found[index].0 + 1, run.bytes.end);
        Some(topic)
    });
    let mut contents = Contents {
        runs,
        suspects: Vec::new(),
        has_unknown: false,
        ..all
    };
    add_suspects(&mut contents, summaries, found);
    contents
}

/// Returns the runs of those intact entries for which `topic_of` has a result.
fn intact(
    bytes: &[u8],
    runs: &[Run],
    mut topic_of: impl FnMut(&Run, Position) -> Option<TopicKey>,
) -> Vec<Run> {
    let mut kept = Vec::<Run>::new();
    for run in runs {
        let (mut entries, mut end) = (run.entries(&bytes[run.bytes.clone()]), run.bytes.start);
        while let Some(walked) = entries.next() {
            let start = end;
            end += walked.stored.len();
            let first = walked.entry.map(|it| it.meta.position);
            let Some((first, topic)) = first.and_then(|at| Some((at, topic_of(run, at)?))) else {
                continue;
            };
            match kept.last_mut() {
                Some(last) if start > run.bytes.start && last.bytes.end == start => {
                    last.bytes.end = end
                }
                _ => kept.push(Run {
                    topic,
                    first,
                    bytes: start..end,
                    is_stray: run.is_stray && topic == run.topic,
                    has_followers: run.has_followers,
                    leader: walked.fields.and(entries.leader).map(Box::new),
                }),
            }
        }
    }
    kept
}

fn by_heads(bytes: &[u8], owners: &Owners) -> Contents {
    let runs = carve(bytes, 0..bytes.len());
    let end = runs.last().map_or(0, |run| run.bytes.end);
    let topics = runs.iter().zip(owners.attribute(&runs, true));
    Contents {
        runs: topics.map(|(run, topic)| run.to_run(topic)).collect(),
        damage: vec![(end, NO_DIRECTORY)],
        has_unknown: !is_complete(bytes, &runs),
        ..Contents::default()
    }
}

/// Returns whether whole extents lead from the start of the pack to its first index page.
fn is_complete(bytes: &[u8], runs: &[Carved]) -> bool {
    let is_padding = |from, to| {
        bytes
            .get(from..to)
            .is_some_and(|it: &[u8]| it.iter().all(|&byte| byte == 0))
    };
    let mut end = 0;
    for run in runs {
        let is_whole = (run.own_head()).is_some_and(|head| u64::from(head.count) == run.count);
        if !is_whole || !is_padding(end, run.bytes.start - ENTRIES_HEADER_BYTES) {
            return false;
        }
        end = run.bytes.end;
    }
    // The first page starts with the offset of the first entry.
    let index = end.next_multiple_of(PAGE_BYTES);
    end > 0 && is_padding(end, index) && u32_at(bytes, index) == Some(ENTRIES_HEADER_BYTES as u32)
}
