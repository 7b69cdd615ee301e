//! Fuzzes packs and the paged index.
//!
//! An input is a list of entries, some acked, that are packed and then corrupted. Half of the
//! corrupted packs get valid checksums, so that the corruption reaches the parsers.
//!
//! Checked properties:
//!
//! - Recovery, lookups, reads and merges do not panic.
//! - Without corruption, every unacked entry is read back.
//! - No entry reads back changed, unless checksums were recomputed.
//! - Trimming everything leaves no live bytes.
#![cfg_attr(fuzzing, no_main)]

#[expect(dead_code, reason = "shared with the `recover` target")]
mod disk;
mod entry;
#[cfg(all(test, not(fuzzing)))]
#[expect(dead_code, reason = "this target has no findings to replay")]
mod inputs;

use std::collections::BTreeMap;
use std::ops::Range;

use pelton_storage::{
    AckDelta, AckedExtent, Durability, Log, NewEntry, Options, PAGE_BYTES, Place, Position,
    Readers, SegmentId, SubKey, TopicKey, TopicSlot,
};

use crate::disk::Files;

const SUB: SubKey = SubKey(5);
const TRAILER_BYTES: usize = 24;
/// Fields of a summary before its runs, and the index of its page's offset, length and checksum.
const SUMMARY_FIELDS: usize = 14;
const PAGE_FIELD: usize = 5;

/// The body of each unacked entry.
type Unacked = BTreeMap<(TopicSlot, Position), Vec<u8>>;

struct World {
    log: Log,
    files: Files,
    slots: [TopicSlot; 3],
    now_ns: u64,
}

struct NoReaders;

impl Readers for NoReaders {
    fn use_page(&self, _: TopicSlot, _: Range<u64>) -> bool {
        false
    }

    fn release(&self, _: &AckedExtent) -> bool {
        true
    }
}

fn check(data: &[u8]) {
    let [flags, entries, rest @ ..] = data else {
        return;
    };
    let (entries, damage) = rest.split_at(usize::from(*entries).min(rest.len()));
    let mut world = World::open(Files::default()).expect("an empty log opens");
    let mut unacked = Unacked::new();
    // One topic then fills most of each segment, which becomes a pack in place.
    let is_dense = flags & 4 != 0;
    for part in entries.chunks(100) {
        for &code in part {
            world.append(
                (code, code % 2 * u8::from(!is_dense)),
                code.into(),
                &mut unacked,
            );
        }
        if is_dense {
            world.append((15, 0), 40_000, &mut unacked);
        }
        world.churn();
    }
    let (damage, _) = damage.as_chunks();
    let (is_intact, is_forged) = (flags % 4 == 0 || damage.is_empty(), flags % 2 == 1);
    let mut files = world.files;
    if !is_intact {
        corrupt(
            &mut files,
            &damage[..damage.len().min(usize::from(flags / 32) + 1)],
            is_forged,
        );
    }
    let Some(mut world) = World::open(files) else {
        return assert!(!is_intact, "an uncorrupted log recovers");
    };
    let found = world.read_all();
    for (key, body) in unacked.iter().filter(|_| !is_forged || is_intact) {
        assert!(
            found.get(key).map_or(!is_intact, |it| it == body),
            "{key:?}"
        );
    }
    world.drain(found.into_keys());
}

impl World {
    fn open(mut files: Files) -> Option<World> {
        let options = Options {
            segment_bytes: 64 << 10,
            overcommits: true,
            log_bytes: 64 << 10,
            index_bytes: 0,
            collect_bytes: 8 << 10,
            tail_bytes: 64 << 10,
            ack_delay_ns: 0,
            ..Options::default()
        };
        let recovered = files.recover(&options).ok()?;
        files.repair(&recovered.repairs);
        let mut log = recovered.log;
        let slots = [1, 2, 3].map(|key| log.open_topic(TopicKey(key), Durability::Synced));
        for slot in slots {
            log.open_sub(slot, SUB, None);
        }
        log.forget_unopened();
        Some(World {
            log,
            files,
            slots,
            now_ns: 1,
        })
    }

    fn append(&mut self, (code, topic): (u8, u8), bytes: usize, unacked: &mut Unacked) {
        let (slot, body) = (self.slots[usize::from(topic)], vec![code; bytes]);
        let entry = NewEntry {
            body: &body,
            messages: 1 + u32::from(code % 3),
            key_hash: u32::from(code % 5),
            publish_ms: 1_000 + u64::from(code),
            deadline_ms: u64::from(code.is_multiple_of(7)),
            ..NewEntry::default()
        };
        let position = self
            .log
            .append(slot, &entry, self.now_ns)
            .expect("there is room")
            .position;
        if code % 16 < 6 {
            self.log
                .ack_record(slot, SUB, AckDelta::Ranges(&[(position, 1)]));
        } else {
            unacked.insert((slot, position), body);
        }
    }

    /// Writes and trims enough to have all earlier entries packed.
    fn churn(&mut self) {
        for _ in 0..4 {
            let entry = NewEntry {
                body: &[0; 40_000],
                messages: 1,
                ..NewEntry::default()
            };
            let _ = self.log.append(self.slots[2], &entry, self.now_ns);
            self.log.trim(self.slots[2], u64::MAX);
            self.run_until_idle();
        }
    }

    /// Runs long enough for several rounds of collection.
    fn run_until_idle(&mut self) {
        for _ in 0..60 {
            self.now_ns += 100_000_000;
            if let Some(removal) = self.log.maintain(self.now_ns, &NoReaders) {
                self.log.remove(&removal);
            }
            self.log.flush_turn(self.now_ns);
            self.complete();
        }
    }

    fn complete(&mut self) {
        while let Some(op) = self.log.poll_op() {
            let done = self.files.carry_out(op);
            self.log.on_done(done);
        }
        while self.log.poll_event().is_some() {}
    }

    fn read_all(&mut self) -> Unacked {
        let mut found = Unacked::new();
        for slot in self.slots {
            let mut next = self.log.first(slot);
            while let ordinal = self.log.live_from(slot, next).start
                && ordinal < self.log.end(slot)
            {
                let _ = self.log.messages_in(slot, self.log.first(slot)..ordinal);
                // The page comes first.
                for _ in 0..2 {
                    let _ = self.log.fetch(slot, ordinal, 4, 16 << 10);
                    self.complete();
                }
                let _ = self.log.first_published_since(slot, 1_000 + ordinal % 256);
                if let Place::Memory(block, at) = self.log.locate(slot, ordinal) {
                    found.insert((slot, block.meta(at).position), block.body(at).to_vec());
                }
                next = ordinal + 1;
            }
        }
        found
    }

    /// Acks most entries, so that packs are merged, and then trims all.
    fn drain(mut self, entries: impl Iterator<Item = (TopicSlot, Position)>) {
        for (slot, position) in entries.filter(|(_, position)| position.entry % 8 != 0) {
            self.log
                .ack_record(slot, SUB, AckDelta::Ranges(&[(position, 1)]));
        }
        self.churn();
        for slot in self.slots {
            self.log.trim(slot, u64::MAX);
        }
        assert_eq!(self.log.stats().live_bytes, 0);
    }
}

/// Changes bytes of the packs, mostly in their indexes.
fn corrupt(files: &mut Files, damage: &[[u8; 4]], is_forged: bool) {
    let mut forged = Vec::new();
    for (number, (id, pack)) in files.iter_mut().filter(|(id, _)| id.is_pack()).enumerate() {
        let [offset, bytes, crc] =
            [12, 16, 20].map(|at| word(pack, pack.len() - TRAILER_BYTES + at));
        let directory = offset as usize..(offset + bytes) as usize;
        for &[code, high, low, value] in damage
            .iter()
            .filter(|it| usize::from(it[0] / 8) % 2 == number % 2)
        {
            let within = match code % 8 {
                0..4 => directory.clone(),
                4..7 => directory.start / PAGE_BYTES * PAGE_BYTES..directory.end,
                _ => 0..pack.len(),
            };
            pack[within.start + usize::from(u16::from_be_bytes([high, low])) % within.len()] =
                value;
        }
        if is_forged {
            forged.push((id, crc, seal_pack(pack, directory)));
        }
    }
    for (id, old, new) in forged {
        replace_reference(files, id, old, new);
    }
    if is_forged {
        files.seal();
    }
}

/// Recomputes the checksums of the pages, the directory and the trailer. Returns the directory's.
/// Must match the storage crate's on-disk format.
fn seal_pack(pack: &mut Vec<u8>, directory: Range<usize>) -> u32 {
    let varints = pack[directory.clone()].split_inclusive(|byte| byte & 0x80 == 0);
    let decode = |bytes: &[u8]| {
        bytes
            .iter()
            .rev()
            .fold(0, |sum, byte| sum << 7 | u64::from(byte & 0x7F))
    };
    let (mut fields, mut at) = (Vec::from_iter(varints.map(decode)), 0);
    while let Some(summary) = fields
        .get_mut(at..)
        .and_then(|rest| rest.get_mut(..SUMMARY_FIELDS))
    {
        let [offset, bytes] = [0, 1].map(|by| summary[PAGE_FIELD + by] as usize);
        let page = pack
            .get(offset..offset.saturating_add(bytes))
            .unwrap_or_default();
        summary[PAGE_FIELD + 2] = crc_fast::crc32_iscsi(page).into();
        at += SUMMARY_FIELDS + 2 * summary[SUMMARY_FIELDS - 1].min(1 << 20) as usize;
    }
    let mut trailer = pack.split_off(pack.len() - TRAILER_BYTES);
    pack.truncate(directory.start);
    for mut field in fields {
        while field >= 0x80 {
            pack.push(field as u8 | 0x80);
            field >>= 7;
        }
        pack.push(field as u8);
    }
    let crc = crc_fast::crc32_iscsi(&pack[directory.start..]);
    trailer[16..20].copy_from_slice(&((pack.len() - directory.start) as u32).to_le_bytes());
    trailer[20..].copy_from_slice(&crc.to_le_bytes());
    let own = crc_fast::crc32_iscsi(&trailer[8..]);
    trailer[4..8].copy_from_slice(&own.to_le_bytes());
    pack.resize(
        (pack.len() + TRAILER_BYTES).next_multiple_of(PAGE_BYTES) - TRAILER_BYTES,
        0,
    );
    pack.extend(trailer);
    crc
}

/// Updates the directory's checksum wherever a segment refers to the pack.
fn replace_reference(files: &mut Files, pack: SegmentId, old: u32, new: u32) {
    let reference = [&pack.0.to_le_bytes()[..], &old.to_le_bytes()].concat();
    for (_, file) in files.iter_mut().filter(|(id, _)| !id.is_pack()) {
        while let Some(at) = file
            .windows(12)
            .position(|it| it == reference)
            .filter(|_| old != new)
        {
            file[at + 8..at + 12].copy_from_slice(&new.to_le_bytes());
        }
    }
}

fn word(file: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([0, 1, 2, 3].map(|by| file[at + by]))
}

#[cfg(not(any(fuzzing, test)))]
use entry::main;

#[cfg(all(test, not(fuzzing)))]
mod tests {
    #[test]
    fn packs_survive_generated_corruption() {
        crate::inputs::each(500, 300, super::check);
    }
}
