//! Compares the map, the set and the sort with those of the standard library.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};

use proptest::prelude::*;

use crate::chunks::{CHUNK_ENTRIES_MAX, JOINED_ENTRIES_MAX, KEPT_CAPACITY_MAX, MOVED_TO_LAST};
use crate::{CompactSort, Entry, OrderedMap, OrderedSet};

const KEYS: u16 = 1_200;

/// A step works on a run of keys, so that a few steps split and join many chunks.
#[derive(Clone, Debug)]
enum Step {
    Insert(Vec<u16>),
    Count(Vec<u16>),
    Remove(Vec<u16>),
    RemoveKeepingRoom(Vec<u16>),
    Shrink(usize),
    PopFirst(u16),
    PopLast(u16),
    KeepMultiplesOf(u16),
    RemoveBetween(u16, u16),
    Split { at: u16, keeps_lower: bool },
    Range(Bound<u16>, Bound<u16>),
}

fn run_of_keys() -> impl Strategy<Value = Vec<u16>> {
    let strides = prop::sample::select(vec![1, 2, 7, 491, KEYS - 1]);
    (0..KEYS, strides, 1..500_usize).prop_map(|(first, stride, len)| {
        std::iter::successors(Some(first), |key| Some((key + stride) % KEYS))
            .take(len)
            .collect()
    })
}

fn bounds() -> impl Strategy<Value = (Bound<u16>, Bound<u16>)> {
    let bound =
        |key, kind: usize| [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded][kind];
    (0..KEYS, 1..400_u16, 0..3_usize, 0..3_usize)
        .prop_map(move |(low, len, start, end)| (bound(low, start), bound(low + len, end)))
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => run_of_keys().prop_map(Step::Insert),
        2 => run_of_keys().prop_map(Step::Count),
        3 => run_of_keys().prop_map(Step::Remove),
        3 => run_of_keys().prop_map(Step::RemoveKeepingRoom),
        1 => (0..100_usize).prop_map(Step::Shrink),
        1 => (1..300_u16).prop_map(Step::PopFirst),
        1 => (1..300_u16).prop_map(Step::PopLast),
        1 => (1..9_u16).prop_map(Step::KeepMultiplesOf),
        1 => (0..KEYS, 0..KEYS).prop_map(|(low, len)| Step::RemoveBetween(low, low + len)),
        1 => (0..=KEYS, any::<bool>()).prop_map(|(at, keeps_lower)| Step::Split { at, keeps_lower }),
        3 => bounds().prop_map(|(start, end)| Step::Range(start, end)),
    ]
}

/// Takes the items from both ends in turns.
fn from_both_ends<T>(mut items: impl DoubleEndedIterator<Item = T>) -> Vec<T> {
    let ends = (0..).map_while(|turn| {
        if turn % 3 == 0 {
            items.next_back()
        } else {
            items.next()
        }
    });
    ends.collect()
}

fn assert_same(map: &OrderedMap<u16, u32>, model: &BTreeMap<u16, u32>) {
    assert_eq!((map.len(), map.is_empty()), (model.len(), model.is_empty()));
    assert_eq!(from_both_ends(map.iter()), from_both_ends(model.iter()));
    assert_eq!(map.first_key_value(), model.first_key_value());
    assert_eq!(map.last_key_value(), model.last_key_value());
    assert!(map.0.list.iter().all(|it| it.len() <= CHUNK_ENTRIES_MAX));
    let (used, spares) = map.0.list.split_at(map.0.used());
    assert!(used.len() == 1 || used.iter().all(|it| !it.is_empty()));
    assert!(spares.iter().all(Vec::is_empty));
}

fn apply(step: Step, map: &mut OrderedMap<u16, u32>, model: &mut BTreeMap<u16, u32>, value: u32) {
    match step {
        Step::Insert(keys) => {
            for key in keys {
                assert_eq!(map.insert(key, value), model.insert(key, value));
            }
        }
        Step::Count(keys) => {
            for key in keys {
                *map.entry(key).or_default() += 1;
                *model.entry(key).or_default() += 1;
            }
        }
        Step::Remove(keys) => {
            for key in keys {
                assert_eq!(map.get(&key), model.get(&key));
                assert_eq!(map.remove_entry(&key), model.remove_entry(&key));
                assert!(matches!(map.entry(key), Entry::Vacant(_)));
            }
        }
        Step::RemoveKeepingRoom(keys) => {
            for key in keys {
                assert_eq!(map.first_from(&key), model.range(key..).next());
                assert_eq!(map.remove_keeping_room(&key), model.remove(&key));
            }
        }
        Step::Shrink(expected) => map.shrink(expected),
        Step::PopFirst(count) => {
            (0..count).for_each(|_| assert_eq!(map.pop_first(), model.pop_first()))
        }
        Step::PopLast(count) => {
            (0..count).for_each(|_| assert_eq!(map.pop_last(), model.pop_last()))
        }
        Step::KeepMultiplesOf(divisor) => {
            map.retain(|key, _| key % divisor == 0);
            model.retain(|key, _| key % divisor == 0);
        }
        Step::RemoveBetween(low, high) => {
            map.retain(|key, _| !(low..high).contains(key));
            model.retain(|key, _| !(low..high).contains(key));
        }
        Step::Split { at, keeps_lower } => {
            let (upper, upper_model) = (map.split_off(&at), model.split_off(&at));
            assert_same(&upper, &upper_model);
            assert_same(map, model);
            if !keeps_lower {
                (*map, *model) = (upper, upper_model);
            }
        }
        Step::Range(start, end) => {
            let range = (start, end);
            assert_eq!(
                from_both_ends(map.range(range)),
                from_both_ends(model.range(range))
            );
            map.range_mut(range).for_each(|(_, it)| *it += value);
            model.range_mut(range).for_each(|(_, it)| *it += value);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn a_map_behaves_like_a_btree_map(steps in prop::collection::vec(step(), 1..40)) {
        let (mut map, mut model) = (OrderedMap::new(), BTreeMap::new());
        for (value, step) in (0..).zip(steps) {
            apply(step, &mut map, &mut model, value);
            assert_same(&map, &model);
        }
        assert_eq!(format!("{map:?}"), format!("{model:?}"));
        assert_eq!(map, OrderedMap::from_iter(model.clone()));
        assert_eq!(from_both_ends(map.into_iter()), from_both_ends(model.into_iter()));
    }

    #[test]
    fn a_set_behaves_like_a_btree_set(ours in run_of_keys(), theirs in run_of_keys(), range in bounds()) {
        let (mut set, mut model) = (OrderedSet::new(), BTreeSet::new());
        for value in ours {
            assert_eq!(set.insert(value / 2), model.insert(value / 2));
        }
        let (other, other_model) = (OrderedSet::from_iter(theirs.clone()), BTreeSet::from_iter(theirs.clone()));
        assert!(set.difference(&other).eq(model.difference(&other_model)));
        assert!(set.range(range).eq(model.range(range)));
        for value in theirs {
            assert_eq!(set.remove(&value), model.remove(&value));
        }
        assert_eq!((set.first(), set.last()), (model.first(), model.last()));
        assert!(set.into_iter().eq(model));
    }

    #[test]
    fn the_sort_is_stable(keys in prop::collection::vec(0..20_u8, 0..200)) {
        let mut items = Vec::from_iter(keys.into_iter().enumerate());
        let mut model = items.clone();
        model.sort_by_key(|&(_, key)| key);
        for _ in 0..2 {
            items.compact_sort_by_key(|&(_, key)| key);
            assert_eq!(items, model);
        }
    }
}

fn capacity<K, V>(map: &OrderedMap<K, V>) -> usize {
    map.0.list.iter().map(Vec::capacity).sum()
}

#[test]
fn a_highest_key_that_comes_and_goes_adds_one_chunk_for_good() {
    let mut map = OrderedMap::from_iter((0..=CHUNK_ENTRIES_MAX).map(|key| (key, ())));
    map.pop_last();
    assert_eq!(map.0.list.len(), 2);
}

#[test]
fn ascending_keys_nearly_fill_their_chunks() {
    let map =
        OrderedMap::from_iter((0..10 * (CHUNK_ENTRIES_MAX - MOVED_TO_LAST)).map(|key| (key, ())));
    assert_eq!(capacity(&map), 10 * CHUNK_ENTRIES_MAX);
}

#[test]
fn removals_free_memory() {
    let full = OrderedMap::from_iter((0..20_000).map(|key| (key, ())));
    let (mut removed, mut retained) = (full.clone(), full);
    for key in (0..20_000).filter(|key| key % 50 != 0) {
        removed.remove(&key);
    }
    retained.retain(|key, ()| key % 50 == 0);
    for mut map in [removed, retained] {
        assert!(map.0.list.len() <= 2 * map.len() / JOINED_ENTRIES_MAX + 1);
        while map.len() > 1 {
            map.pop_first();
        }
        assert!(capacity(&map) <= KEPT_CAPACITY_MAX);
    }
}

#[test]
fn a_map_that_keeps_its_room_stays_a_quarter_full() {
    let (mut map, mut model, mut random) = (OrderedMap::new(), BTreeMap::new(), 1_u32);
    for step in 0..200_000 {
        random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        let key = random >> 20;
        assert_eq!(map.first_from(&key), model.range(key..).next());
        // The map grows, changes, and empties in turn.
        if (random >> 16) % 2 >= step / 20_000 % 3 {
            assert_eq!(map.insert(key, step), model.insert(key, step));
        } else {
            assert_eq!(map.remove_keeping_room(&key), model.remove(&key));
        }
        assert_eq!(map.is_empty(), model.is_empty());
        assert!(map.0.used() <= model.len() / (CHUNK_ENTRIES_MAX / 4) + 1);
    }
    (model.keys()).for_each(|key| _ = map.remove_keeping_room(key));
    map.shrink(model.len() * 2);
    assert!(map.0.list.len() > map.0.used());
    map.shrink(0);
    assert!(map.0.list.is_empty());
}

#[test]
fn bursts_reuse_the_room_that_was_kept() {
    let mut map = OrderedMap::new();
    let mut burst = |keys: Range<u32>| {
        map.extend(keys.clone().map(|key| (key, ())));
        keys.for_each(|key| _ = map.remove_keeping_room(&key));
        let chunks = map.0.list.iter().map(|it| (it.as_ptr(), it.capacity()));
        (map.0.list.as_ptr(), BTreeSet::from_iter(chunks))
    };
    let memory = Vec::from_iter((0..20).map(|it| burst(it * 1_000..(it + 1) * 1_000)));
    assert!(memory[10].1.len() > 1 && memory[10..].iter().all(|it| *it == memory[10]));
}

#[test]
fn a_small_map_keeps_its_allocation_while_it_is_empty() {
    let mut map = OrderedMap::from_iter([(1, ())]);
    map.remove(&1);
    assert!(capacity(&map) > 0);
}

#[test]
fn a_range_that_ends_before_it_starts_is_empty() {
    let mut map = OrderedMap::from_iter((0..1_000).map(|key| (key, ())));
    for (start, end) in [(5, 4), (900, 100)] {
        assert_eq!(map.range(start..end).next(), None);
        assert_eq!(map.range_mut(start..end).next(), None);
    }
}
