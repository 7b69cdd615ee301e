use std::collections::VecDeque;

use proptest::prelude::*;

use super::recovered::RecoveredIds;
use super::*;
use crate::fake::Rng;

fn ids() -> SentIds {
    SentIds::new(&IdSetup::new(&Options::default()))
}

fn sent(id: u64, entry: u64) -> SentId {
    SentId {
        id: IdHash([Rng(id).draw(), 7]),
        position: Position { ledger: 1, entry },
        publish_ms: entry,
    }
}

fn all(ids: &SentIds) -> Vec<SentId> {
    Vec::from_iter(ids.list.iter_from(Position::default()))
}

const AMPLE: IdUpkeep = IdUpkeep {
    ids_max: 1 << 20,
    free_bytes: u64::MAX,
    copies: 0,
};

proptest! {
    /// The steps between positions and times are around those that need a new base.
    #[test]
    fn the_latest_send_of_each_remembered_id_is_found(
        steps in prop::collection::vec((0u64..50, 0u64..1_000, 1u64..40_000, -2_000i64..20_000), 1..400),
        window in prop::sample::select(vec![3, 100, 300]),
    ) {
        let (mut ids, mut model, mut last) = (ids(), VecDeque::new(), sent(0, 0));
        for (id, kept, entries, ms) in steps {
            last = SentId {
                publish_ms: last.publish_ms.saturating_add_signed(ms),
                ..sent(id, last.position.entry + entries)
            };
            last.position.ledger += last.position.entry >> 20;
            ids.insert(last);
            model.push_back(last);
            ids.truncate(kept.min(window));
            model.drain(..model.len().saturating_sub(kept.min(window) as usize));
            ids.tend(AMPLE);
            prop_assert_eq!(ids.oldest_ms(), model.front().map(|it| it.publish_ms));
            for id in [id, (id + 1) % 50, kept % 50].map(|it| sent(it, 0).id) {
                prop_assert_eq!(ids.find(id), model.iter().rfind(|it| it.id == id).copied());
            }
        }
    }
}

/// The table is shared for most of the time, as it is with an open tail.
#[test]
fn tables_are_replaced_in_bounded_steps_and_within_the_memory_of_the_ids() {
    const MOST: u64 = 100_000;
    let (mut ids, mut replacements) = (ids(), 0);
    for step in 0..2 * MOST {
        let free_bytes = (MOST * ID_MEMORY_BYTES).saturating_sub(ids.bytes());
        let (capacity, before) = (
            ids.table.capacity(),
            ids.successor.as_ref().map(|it| it.end),
        );
        match step < MOST {
            true => ids.insert(sent(step, step)),
            false => ids.forget_oldest(),
        }
        ids.share_marks(u32::MAX);
        ids.tend(IdUpkeep {
            ids_max: MOST,
            free_bytes,
            copies: 32,
        });
        if let (Some(before @ 1..), Some(next)) = (before, &ids.successor) {
            assert!(next.end - before <= 32 || ids.count() <= FEW_IDS, "{step}");
        }
        ids.unshare_marks();
        replacements += u32::from(ids.table.capacity() != capacity);
        assert!(ids.weight() <= ids.count() + ids.count() / 8, "{step}");
        assert!(ids.bytes() <= MOST * ID_MEMORY_BYTES, "{step}");
        let probe = Rng(step).below(MOST);
        let is_kept = (step.saturating_add(1).saturating_sub(MOST)..=step).contains(&probe);
        let probe = sent(probe, probe);
        assert_eq!(ids.find(probe.id), is_kept.then_some(probe), "{step}");
        assert_eq!(ids.table.marks().may_contain(probe.id.0), is_kept, "{step}");
    }
    assert!((20..70).contains(&replacements), "{replacements}");
    assert_eq!(ids.bytes(), 0);
    assert!(ids.table.capacity() <= 4 * HEADROOM_MIN);
}

#[test]
fn a_step_of_the_clock_moves_the_times_that_are_from_the_old_clock() {
    const STEP_MS: u64 = 1 << 40;
    let mut ids = ids();
    let add = |ids: &mut SentIds, publish_ms| {
        let entry = ids.list.end();
        ids.insert(SentId {
            publish_ms,
            ..sent(entry, entry)
        });
    };
    let step = |is_settled| ClockStep {
        ms: STEP_MS as i64,
        seen_ms: STEP_MS + 90_000,
        is_settled,
    };
    for ms in [5, 50_000, 89_990, STEP_MS + 89_995, 89_996] {
        add(&mut ids, ms);
    }
    ids.follow(step(false));
    add(&mut ids, 90_001);
    ids.follow(step(true));
    let times = all(&ids).into_iter().map(|it| it.publish_ms - STEP_MS);
    assert!(times.eq([5, 50_000, 89_990, 89_995, 89_996, 90_001]));
}

#[test]
fn a_replay_yields_each_id_once_with_its_last_time_and_its_latest_send() {
    let mut found = RecoveredIds::default();
    let moved = SentId {
        publish_ms: 99,
        ..sent(2, 2)
    };
    for it in [
        sent(1, 1),
        sent(4, 4),
        sent(2, 2),
        sent(1, 5),
        sent(3, 3),
        moved,
        sent(4, 4),
    ] {
        found.push(it);
    }
    let mut ids = ids();
    ids.restore(found.drain());
    assert_eq!(all(&ids), [moved, sent(3, 3), sent(4, 4), sent(1, 5)]);
    assert_eq!(ids.find(sent(1, 0).id), Some(sent(1, 5)));
}

#[test]
fn whole_hashes_are_kept_while_the_previous_release_may_read_the_log() {
    let options = Options {
        format_gate: FormatGate::new(|| 5),
        ..Options::default()
    };
    let whole = SentId {
        id: IdHash([1, u64::MAX]),
        ..sent(1, 1)
    };
    let kept = [SentIds::new(&IdSetup::new(&options)), ids()].map(|mut ids| {
        ids.insert(whole);
        ids.tend(AMPLE);
        ids.find(whole.id).unwrap().id.0[1]
    });
    assert_eq!(kept, [u64::MAX, u32::MAX.into()]);
}
