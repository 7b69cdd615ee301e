//! Salvage of logs with seeded damage, against a model of what was published and acked.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{World, small};
use crate::fake::{Disk, Rng};
use crate::format::BlockHeader;
use crate::topic::dedup::FORGET;
use crate::{
    AckDelta, DiskDone, DiskError, DiskOp, KeptTopic, NewEntry, Options, PAGE_BYTES, Position,
    RecoverError, Salvage, Salvaged, SegmentId, SubKey, TopicKey, TopicSlot, flipped_tail,
};

const TOPICS: u64 = 3;
/// A topic outside the model that forgets sequences.
const FORGETTING: u64 = TOPICS + 1;
const SUBS: [SubKey; 2] = [SubKey(10), SubKey(11)];
const MARKER: &[u8] = b"<BODY>";

fn options() -> Options {
    Options {
        log_bytes: 128 << 10,
        collect_bytes: 16 << 10,
        gather_bytes_max: 64 << 10,
        ..small()
    }
}

#[derive(Clone)]
struct Published {
    topic: u64,
    position: Position,
    body: Vec<u8>,
    is_acked: [bool; 2],
    /// The first subscription has acked the first of its two messages.
    is_partly_acked: bool,
}

/// A closed log. An entry's body starts with [`MARKER`] and its index in `entries`.
struct Model {
    disk: Disk,
    reached: u64,
    entries: Vec<Published>,
}

impl Model {
    /// Writes three lives of a log with packs, holes, reused segments and partial acks.
    fn new(rng: &mut Rng) -> Model {
        Model::with(rng, false)
    }

    /// With `is_dense`, each life sends bursts to one topic, so that segments become packs in place.
    fn with(rng: &mut Rng, is_dense: bool) -> Model {
        let (mut disk, mut reached, mut entries) = (Disk::default(), 0, Vec::<Published>::new());
        for life in 0..3 {
            let segment_bytes = if is_dense { 256 << 10 } else { 64 << 10 };
            let options = Options {
                segment_bytes,
                ..options()
            };
            let mut world = World::open(disk, options).unwrap().0;
            let slots = Vec::from_iter((1..=TOPICS).map(|key| world.topic(key)));
            for (key, &slot) in (1..).zip(&slots) {
                world.log.describe(slot, &kept(key).description);
                for sub in SUBS {
                    world.log.open_sub(slot, sub, None);
                }
            }
            let (rounds, least) = if is_dense { (10, 60) } else { (20, 1) };
            for _ in 0..rounds + rng.below(rounds) {
                let start = entries.len();
                for _ in 0..least + rng.below(12) {
                    let topic = if is_dense {
                        2 + life % 2
                    } else {
                        1 + rng.below(TOPICS)
                    };
                    let index = entries.len();
                    let mut body = [MARKER, &(index as u32).to_le_bytes()].concat();
                    body.extend(
                        (0..rng.below(if is_dense { 700 } else { 1_500 }))
                            .map(|_| rng.draw() as u8),
                    );
                    let entry = NewEntry {
                        body: &body,
                        messages: 2,
                        producer: topic,
                        sequence: index as u64,
                        is_numbered: true,
                        ..NewEntry::default()
                    };
                    let slot = slots[topic as usize - 1];
                    let position = world
                        .log
                        .append(slot, &entry, world.now_ns)
                        .unwrap()
                        .position;
                    let is_partly_acked = rng.one_in(10);
                    if is_partly_acked {
                        let sets = [(position, &[0b10][..])];
                        world.log.ack_record(slot, SUBS[0], AckDelta::Batch(&sets));
                    }
                    entries.push(Published {
                        topic,
                        position,
                        body,
                        is_acked: [false; 2],
                        is_partly_acked,
                    });
                }
                // The first topic is acked in order, the second with gaps, and the third by one.
                for entry in
                    &mut entries[start.saturating_sub(if is_dense { 6 } else { 20 })..start]
                {
                    let (slot, at) = (slots[entry.topic as usize - 1], entry.position);
                    for (sub, is_acked) in SUBS.into_iter().zip(&mut entry.is_acked) {
                        let delta = match entry.topic {
                            1 => AckDelta::MarkDelete(at),
                            2 if at.entry % 7 == 3 => continue,
                            3 if sub == SUBS[0] => continue,
                            _ => AckDelta::Ranges(&[(at, 1)]),
                        };
                        world.log.ack_record(slot, sub, delta);
                        *is_acked = true;
                    }
                    if entry.topic == 1 {
                        world.log.trim(slot, world.log.ordinal_after(slot, at));
                    }
                }
                world.now_ns += 2_000_000_000;
                for _ in 0..30 {
                    world.now_ns += 100_000;
                    world.run_until_idle();
                }
            }
            world.log.begin_close();
            world.run_until_idle();
            reached = world.log.synced_sequence();
            disk = world.kill();
        }
        let mut packs = disk.files.iter().filter(|(id, _)| id.is_pack());
        assert!(!is_dense || packs.any(|(_, it)| it.cached.starts_with(b"PSG1")));
        Model {
            disk,
            reached,
            entries,
        }
    }

    /// Returns the entries of which a copy, or the header that it shares, overlaps `range` of a file.
    fn touched(&self, file: SegmentId, range: &Range<usize>) -> BTreeSet<usize> {
        let bytes = &self.disk.files[&file].cached;
        let mut followers = super::dump::places(bytes);
        followers.retain(|&(_, leader)| leader + 8 < range.end && range.start < leader + 64);
        let copies = bytes
            .windows(MARKER.len() + 4)
            .enumerate()
            .filter_map(|(at, window)| {
                let index =
                    u32::from_le_bytes(window.strip_prefix(MARKER)?.try_into().ok()?) as usize;
                let end = at + self.entries.get(index)?.body.len();
                let has_lost_leader = followers.iter().any(|it| it.0.contains(&at));
                (at < range.end + 64 && range.start < end || has_lost_leader).then_some(index)
            });
        copies.collect()
    }

    /// Salvages `disk` and checks the new log. Returns the result and the unacked entries it lacks.
    fn check(&self, disk: &Disk, touched: &BTreeSet<usize>) -> (Salvaged, usize) {
        let (result, new) = salvage(disk, self.reached, usize::MAX).unwrap();
        let reached = result.end;
        let (mut world, recovered) = World::open(
            new,
            Options {
                reached,
                ..options()
            },
        )
        .unwrap();
        assert!(recovered.report.clean);
        let mut missing = 0;
        for (key, salvaged) in (1..=TOPICS).zip(&result.topics) {
            let found = world.log.found_topics().find(|it| it.key.0 == key).unwrap();
            assert_eq!(found.description, Some(kept(key).description));
            let slot = world.topic(key);
            // This keeps the collector from removing acked entries during the check.
            world.log.open_sub(slot, SubKey(99), None);
            let mut bodies = BTreeMap::new();
            for body in world.bodies(slot, 0) {
                let index = u32::from_le_bytes(body[MARKER.len()..][..4].try_into().unwrap());
                assert!(bodies.insert(index as usize, body).is_none());
            }
            assert_eq!(bodies.len() as u64, salvaged.entries);
            let ordinals =
                (0..world.log.end(slot)).filter(|&it| world.log.live_from(slot, it).start == it);
            let positions = Vec::from_iter(ordinals.filter_map(|it| world.log.position(slot, it)));
            assert!(
                bodies
                    .keys()
                    .map(|&it| self.entries[it].position)
                    .eq(positions)
            );
            let cursors = SUBS.map(|sub| {
                recovered
                    .cursors
                    .iter()
                    .find(|it| (it.topic.0, it.sub) == (key, sub))
            });
            let has = |ranges: &[(Position, u64)], at| {
                ranges
                    .iter()
                    .any(|&(first, count)| (first..first.nth(count)).contains(&at))
            };
            let mut last_sequence = None;
            for (index, entry) in self
                .entries
                .iter()
                .enumerate()
                .filter(|(_, it)| it.topic == key)
            {
                let (at, is_wanted) = (entry.position, entry.is_acked != [true; 2]);
                let is_listed = has(&salvaged.lost, at);
                let Some(body) = bodies.get(&index) else {
                    assert!(
                        !is_wanted || touched.contains(&index),
                        "intact {key} {at:?} is gone"
                    );
                    let is_last = !bodies
                        .range(index..)
                        .any(|(&it, _)| self.entries[it].position.ledger == at.ledger);
                    assert!(
                        !is_wanted || is_listed || !result.is_exact && is_last,
                        "{key} {at:?} is not listed"
                    );
                    assert!(is_wanted || !is_listed || !result.is_exact || result.has_lost_records);
                    missing += usize::from(is_wanted);
                    continue;
                };
                assert!(*body == entry.body && !is_listed, "{key} {at:?}");
                last_sequence = Some(index as u64);
                for (cursor, was_acked) in cursors.iter().zip(entry.is_acked) {
                    let is_acked = cursor
                        .is_some_and(|it| it.mark_delete >= Some(at) || it.acked.contains(at));
                    assert!(
                        is_acked == was_acked || was_acked && result.has_lost_records,
                        "ack of {key} {at:?}"
                    );
                }
                if !entry.is_acked[0] && !result.has_lost_records {
                    let is_partial =
                        cursors[0].is_some_and(|it| it.partial.contains(&(at, vec![0b10])));
                    assert_eq!(is_partial, entry.is_partly_acked, "{key} {at:?}");
                }
            }
            assert!(world.log.last_sequence(slot, key) >= last_sequence);
            // No position is issued twice, even a lost one.
            let next = world.publish(slot, b"next");
            assert!(
                self.entries
                    .iter()
                    .all(|it| it.position.ledger < next.ledger)
            );
        }
        (result, missing)
    }
}

fn kept(key: u64) -> KeptTopic {
    KeptTopic {
        key: TopicKey(key),
        description: format!("topic {key}").into_bytes(),
        subs: SUBS.into(),
        forgets_sequences: key == FORGETTING,
    }
}

fn survey(disk: &Disk, reached: u64) -> Result<Salvage, RecoverError> {
    let known = Vec::from_iter((1..=TOPICS).map(TopicKey));
    Salvage::survey(&disk.infos(), reached, &known, &mut |id, at, into| {
        disk.read(id, at, into)
    })
}

/// Copies the log to a new disk, which is full after `operations`, and cuts that disk's power.
pub(super) fn salvage(
    disk: &Disk,
    reached: u64,
    mut operations: usize,
) -> Result<(Salvaged, Disk), DiskError> {
    let (kept, mut new) = (Vec::from_iter((1..=TOPICS).map(kept)), Disk::default());
    let mut read = |id, at, into: &mut [u8]| disk.read(id, at, into);
    let mut execute = |op: DiskOp| match operations.checked_sub(1) {
        Some(left) => {
            operations = left;
            new.execute(op)
        }
        None => DiskDone {
            id: op.id,
            result: Err(DiskError {
                errno: DiskError::ENOSPC,
                text: "no room".to_owned(),
            }),
            buffer: None,
        },
    };
    let result =
        survey(disk, reached)
            .unwrap()
            .copy(&kept, &mut read, Some((options(), &mut execute)))?;
    let planned = survey(disk, reached)
        .unwrap()
        .copy(&kept, &mut read, None)?;
    assert_eq!(
        Salvaged {
            end: result.end,
            ..planned
        },
        result
    );
    assert_eq!(new.misuse, None);
    new.crash(true, &mut Rng(result.end));
    Ok((result, new))
}

/// Runs `test` on copies of several logs, each time with a file and a byte of it that is in use.
fn at_random_places(first_seed: u64, test: impl Fn(&Model, &mut Rng, (SegmentId, usize))) {
    let seeds = super::seeds(super::volume::volume(1, 4), 50);
    let seeds = first_seed + seeds.start..=first_seed + seeds.end;
    for (seed, is_dense) in seeds.flat_map(|seed| [(seed, false), (seed, true)]) {
        let rng = &mut Rng(seed);
        let model = Model::with(rng, is_dense);
        let files = model.disk.infos();
        assert!(files.iter().any(|it| it.id.is_pack()));
        for _ in 0..if is_dense {
            super::volume::volume(8, 40)
        } else {
            super::volume::volume(12, 40)
        } {
            let id = files[rng.below(files.len() as u64) as usize].id;
            let bytes = &model.disk.files[&id].cached;
            let page = rng.below((bytes.len() / PAGE_BYTES) as u64) as usize * PAGE_BYTES;
            // Favour headers, records and the end of a pack.
            let at = match rng.below(4) {
                0 => page + rng.below(88) as usize,
                1 => page + rng.below(400) as usize,
                2 if id.is_pack() && rng.one_in(2) => bytes.len() - 1 - rng.below(24) as usize,
                2 if id.is_pack() => bytes.len() - PAGE_BYTES + rng.below(300) as usize,
                _ => page + rng.below(PAGE_BYTES as u64) as usize,
            };
            println!("seed {seed}, dense {is_dense}: {id} at {at}");
            test(&model, rng, (id, at));
        }
    }
}

fn changed(model: &Model, id: SegmentId, change: impl FnOnce(&mut Vec<u8>)) -> Disk {
    let mut disk = model.disk.snapshot();
    change(&mut disk.files.get_mut(&id).unwrap().cached);
    disk
}

#[test]
fn a_sound_log_is_copied_whole() {
    for is_dense in [false, true] {
        let model = Model::with(&mut Rng(1), is_dense);
        let (result, missing) = model.check(&model.disk, &BTreeSet::new());
        assert!(missing == 0 && result.is_exact && !result.has_lost_records);
        assert_eq!(result.damage, []);
    }
}

#[test]
fn a_flipped_bit_costs_at_most_its_entry_and_no_ack() {
    at_random_places(1_000, |model, rng, (id, at)| {
        let disk = changed(model, id, |bytes| bytes[at] ^= 1 << rng.below(8));
        let (result, missing) = model.check(&disk, &model.touched(id, &(at..at + 1)));
        assert!(
            missing <= 1 && result.is_exact && !result.has_lost_records,
            "{result:?}"
        );
    });
}

#[test]
fn garbage_within_an_entry_costs_no_ack() {
    at_random_places(2_000, |model, rng, (id, from)| {
        let bytes = &model.disk.files[&id].cached;
        let Some(at) = bytes[from..]
            .windows(MARKER.len())
            .position(|it| it == MARKER)
        else {
            return;
        };
        let range = from + at..from + at + MARKER.len() + 4;
        let disk = changed(model, id, |bytes| {
            bytes[range.clone()].fill_with(|| rng.draw() as u8)
        });
        let (result, _) = model.check(&disk, &model.touched(id, &range));
        assert!(result.is_exact && !result.has_lost_records, "{result:?}");
    });
}

#[test]
fn damage_to_a_shared_header_costs_no_ack_and_at_most_its_run() {
    at_random_places(5_000, |model, rng, (id, from)| {
        let places = super::dump::places(&model.disk.files[&id].cached);
        let Some(&(_, leader)) = places.iter().find(|it| it.0.start > from.max(it.1)) else {
            return;
        };
        let (at, is_one_bit) = (leader + 8 + rng.below(50) as usize, rng.one_in(2));
        let disk = changed(model, id, |bytes| {
            bytes[at] ^= if is_one_bit { 4 } else { 0x55 }
        });
        let (result, missing) = model.check(&disk, &model.touched(id, &(at..at + 1)));
        assert!(result.is_exact && !result.has_lost_records, "{result:?}");
        assert!(!is_one_bit || missing == 0);
    });
}

#[test]
fn overwritten_or_unreadable_ranges_cost_only_their_entries() {
    at_random_places(3_000, |model, rng, (id, at)| {
        let len = model.disk.files[&id].cached.len();
        let (mut range, kind) = (at..len.min(at + (4 << rng.below(12))), rng.below(3));
        let mut disk = changed(model, id, |bytes| match kind {
            0 => bytes[range.clone()].fill(0),
            1 => bytes[range.clone()].fill_with(|| rng.draw() as u8),
            _ => {}
        });
        if kind == 2 {
            disk.bad_sectors.push((id, at as u64 / 512));
            range = at / PAGE_BYTES * PAGE_BYTES..(at + 1).next_multiple_of(PAGE_BYTES);
        }
        model.check(&disk, &model.touched(id, &range));
    });
}

#[test]
fn a_truncated_or_lost_file_costs_only_its_entries() {
    at_random_places(4_000, |model, rng, (id, mut at)| {
        let mut disk = changed(model, id, |bytes| bytes.truncate(at));
        if rng.one_in(3) {
            disk.files.remove(&id);
            at = 0;
        }
        model.check(&disk, &model.touched(id, &(at..1 << 32)));
    });
}

#[test]
fn packs_are_kept_when_every_segment_is_lost() {
    let model = Model::new(&mut Rng(5));
    let (mut disk, mut touched) = (model.disk.snapshot(), BTreeSet::new());
    for info in model.disk.infos().iter().filter(|info| !info.id.is_pack()) {
        touched.extend(model.touched(info.id, &(0..1 << 32)));
        disk.files.remove(&info.id);
    }
    let (result, _) = model.check(&disk, &touched);
    assert!(result.has_lost_records && !result.is_exact && result.topics[2].entries > 0);
}

#[test]
fn a_failed_operation_ends_the_copy_with_its_error() {
    let model = Model::new(&mut Rng(6));
    let results = (0..).map(|operations| salvage(&model.disk, model.reached, operations * 7));
    let errors = Vec::from_iter(results.map_while(Result::err));
    assert!(
        errors.len() > 5 && errors.iter().all(DiskError::is_full),
        "{errors:?}"
    );
}

#[test]
fn a_file_that_changes_after_the_survey_or_is_of_another_log_is_an_error() {
    let model = Model::new(&mut Rng(7));
    let kept = Vec::from_iter((1..=TOPICS).map(kept));
    for is_pack in [false, true] {
        let mut disk = model.disk.snapshot();
        let files = disk
            .files
            .iter_mut()
            .filter(|(id, _)| id.is_pack() == is_pack);
        files.for_each(|(_, file)| file.cached.iter_mut().step_by(500).for_each(|it| *it ^= 1));
        let salvage = survey(&model.disk, model.reached).unwrap();
        let error = salvage.copy(&kept, &mut |id, at, into| disk.read(id, at, into), None);
        assert!(error.unwrap_err().text.contains("different data"));
    }
    let mut other = World::new(Options {
        log_id: 5,
        ..options()
    });
    let slot = other.topic(1);
    other.publish(slot, b"other");
    let mut disk = model.disk.snapshot();
    disk.files.extend(std::mem::take(&mut other.disk.files));
    assert!(matches!(
        survey(&disk, 0),
        Err(RecoverError::Foreign { .. })
    ));
}

#[test]
fn a_flipped_bit_in_the_last_commit_is_told_from_a_torn_write() {
    let mut world = World::new(options());
    let slot = world.topic(1);
    world.publish(slot, b"first");
    world.publish(slot, &[7; 2_000]);
    let id = world.active_segment();
    let mut pages = world.disk.files[&id].cached.chunks(PAGE_BYTES);
    let at = pages
        .rposition(|page| BlockHeader::peek(page).is_some())
        .unwrap()
        * PAGE_BYTES
        + 1_024;
    for (bytes, is_flipped) in [(&[6][..], true), (&[0; 512], false)] {
        let mut disk = world.disk.snapshot();
        disk.files.get_mut(&id).unwrap().cached[at..][..bytes.len()].copy_from_slice(bytes);
        let report = disk.recover(&options()).unwrap().report;
        let found = flipped_tail(&disk.infos(), &report, &mut |id, at, into| {
            disk.read(id, at, into)
        });
        assert_eq!((report.torn.is_some(), found.is_some()), (true, is_flipped));
    }
}

fn publish_numbered(world: &mut World, slot: TopicSlot, producer: u64, sequence: u64) {
    let entry = NewEntry {
        body: b"numbered",
        messages: 1,
        producer,
        sequence,
        is_numbered: true,
        ..NewEntry::default()
    };
    let _ticket = world.log.append(slot, &entry, world.now_ns).unwrap();
    world.run_until_idle();
}

#[test]
fn old_entries_do_not_bring_back_a_forgotten_sequence() {
    // The filler moves the entries behind a checkpoint.
    for filler in [0, 40] {
        let mut world = World::new(options());
        let slot = world.topic(1);
        world.log.open_sub(slot, SUBS[0], None);
        for producer in [1, 2, 3] {
            publish_numbered(&mut world, slot, producer, 700);
        }
        assert!(world.log.forget_sequences(slot, &[1, 2]));
        publish_numbered(&mut world, slot, 1, 0);
        for _ in 0..filler {
            world.publish(slot, b"filler");
        }
        world.log.begin_close();
        world.run_until_idle();
        let reached = world.log.synced_sequence();
        let (_, new) = salvage(&world.kill(), reached, usize::MAX).unwrap();
        let mut world = World::open(new, options()).unwrap().0;
        let slot = world.topic(1);
        let sequences = [1, 2, 3].map(|it| world.log.last_sequence(slot, it));
        assert_eq!(sequences, [Some(0), None, Some(700)], "{filler}");
    }
}

#[test]
fn a_lost_erasure_does_not_bring_back_a_sequence() {
    let mut world = World::new(options());
    let slot = world.topic(FORGETTING);
    world.log.open_sub(slot, SUBS[0], None);
    for producer in [1, 2, 3] {
        publish_numbered(&mut world, slot, producer, 700);
    }
    assert!(world.log.forget_sequences(slot, &[1, 2]));
    for sequence in 0..3 {
        publish_numbered(&mut world, slot, 1, sequence);
    }
    world.log.begin_close();
    world.run_until_idle();
    let (reached, sound) = (world.log.synced_sequence(), world.kill());
    let sequences_without = |pages: usize| {
        let (mut disk, mut new) = (sound.snapshot(), Disk::default());
        for file in disk.files.values_mut() {
            let erases = |page: &[u8]| page.windows(8).any(|it| it == FORGET.to_le_bytes());
            let from_erasure = file
                .cached
                .chunks_mut(PAGE_BYTES)
                .skip_while(|it| !erases(it));
            from_erasure.take(pages).for_each(|page| page.fill(0));
        }
        let mut read = |id, at, into: &mut [u8]| disk.read(id, at, into);
        let mut execute = |op| new.execute(op);
        let salvage = survey(&disk, reached).unwrap();
        let result = salvage.copy(
            &[kept(FORGETTING)],
            &mut read,
            Some((options(), &mut execute)),
        );
        assert_eq!(result.unwrap().has_lost_records, pages > 0);
        let mut world = World::open(new, options()).unwrap().0;
        let slot = world.topic(FORGETTING);
        [1, 2, 3].map(|it| world.log.last_sequence(slot, it))
    };
    assert_eq!(sequences_without(0), [Some(2), None, Some(700)]);
    assert_eq!(sequences_without(1), [Some(2), None, None]);
    assert_eq!(sequences_without(usize::MAX), [None; 3]);
}
