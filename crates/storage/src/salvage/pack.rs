//! Finds the intact entries of a damaged pack. Its index pages are not needed for that.

use crate::format::ENTRIES_HEADER_BYTES;
use crate::format::pack::{PackRef, Summary, decode_directory, decode_trailer};
use crate::page::PAGE_BYTES;
use crate::position::Position;
use crate::salvage::carve::{Carved, Owners, carve};
use crate::salvage::contents::{Contents, u32_at};

/// Returns the contents of a pack. Without a `reference`, the log's record of it is lost.
pub(super) fn contents(bytes: &[u8], reference: Option<PackRef>, owners: &Owners) -> Contents {
    let directory = decode_trailer(bytes).and_then(|region| {
        let summaries = decode_directory(region.verified(bytes, 0)?, region.offset)?;
        Some((region.crc, summaries))
    });
    let mut contents = match directory {
        Some((crc, _)) if reference.is_some_and(|it| it.crc != crc) => {
            return Contents::unknown("it is not the pack that the log recorded");
        }
        Some((_, summaries)) => by_directory(bytes, &summaries),
        None => by_heads(bytes, owners),
    };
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
    let pages = || summaries.iter().map(|it| it.page);
    let end = pages().map(|page| page.offset as usize).min().unwrap_or(0);
    // The intact entries of each extent, and where the last of them ends.
    let (mut found, mut current) = (vec![(0, 0); summaries.len()], 0);
    for run in carve(bytes, 0..end) {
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
    let mut offset = 0;
    for (summary, (count, end)) in summaries.iter().zip(found) {
        if count < summary.entries() {
            contents
                .damage
                .push((offset, "an extent has damaged entries"));
            let (topic, ledger) = (summary.topic, summary.ledger);
            contents.suspects.extend(summary.runs.iter().map(|run| {
                let entry = run.start;
                (topic, Position { ledger, entry }, run.end - entry)
            }));
        }
        offset = offset.max(end);
    }
    let bad_pages = pages().filter(|page| page.verified(bytes, 0).is_none());
    (contents.damage).extend(bad_pages.map(|it| (it.offset as usize, "an index page is corrupt")));
    contents
}

fn by_heads(bytes: &[u8], owners: &Owners) -> Contents {
    let runs = carve(bytes, 0..bytes.len());
    let end = runs.last().map_or(0, |run| run.bytes.end);
    let topics = runs.iter().zip(owners.attribute(&runs, true));
    Contents {
        runs: topics.map(|(run, topic)| run.to_run(topic)).collect(),
        suspects: Vec::new(),
        damage: vec![(end, "the directory is corrupt or missing")],
        has_unknown: !is_complete(bytes, &runs),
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
