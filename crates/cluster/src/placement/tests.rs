use pelton_shard::cluster::Directive;

use super::*;
use crate::membership::view::{Activity, DIRECTIVES_KEY, to_json};
use crate::node::directives::amend;
use crate::test_volume::volume;

const SHARDS: u32 = 12;

/// Carries the changes out, and returns how many shards each node then has.
fn carry_out(view: &mut View, changes: Vec<Change>) -> Vec<usize> {
    for Change {
        shard,
        mut ownership,
        ..
    } in changes
    {
        ownership.owner = ownership.successor.take().or(ownership.owner);
        ownership.endpoints = Some(Default::default());
        view.set_ownership(shard, ownership);
    }
    let count = |id: &NodeId| {
        (0..SHARDS)
            .filter(|it| view.ownership(*it).0.owner.as_ref() == Some(id))
            .count()
    };
    view.candidates().map(count).collect()
}

/// The shards differ by up to `noise`.
fn loaded(load: f64, noise: f64, seed: u64) -> BTreeMap<u32, Activity> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut activity = || Activity {
        sequence: 7,
        lag_ms: 0,
        load: load + noise * rng.f64(),
        has_memory_messages: false,
    };
    (0..SHARDS).map(|shard| (shard, activity())).collect()
}

#[test]
fn a_new_node_takes_its_share_in_one_round_and_nothing_moves_back() {
    for (load, noise, seed) in
        (0..volume(5, 50)).flat_map(|seed| [(0.0, 5.0, seed), (70.0, 15.0, seed)])
    {
        let (mut view, mut balancer) = (View::new("a".into(), Instant::now()), Balancer::default());
        view.beat("a", 0, loaded(load, noise, seed));
        let changes = assign(&view, SHARDS);
        assert_eq!(carry_out(&mut view, changes), [12]);
        for (id, shares) in [("b", &[6, 6][..]), ("c", &[4, 4, 4]), ("d", &[3, 3, 3, 3])] {
            view.beat(id, 0, loaded(load, noise, seed));
            let mut rounds = 0;
            for _ in 0..100 {
                let changes = balancer.plan(&view, SHARDS);
                if !changes.is_empty() {
                    rounds += 1;
                    assert_eq!(changes.len(), shares[0]);
                    assert_eq!(carry_out(&mut view, changes), shares, "seed {seed}");
                }
            }
            assert_eq!(rounds, 1, "{id} at {load}, seed {seed}");
        }
    }
}

/// Returns a cluster whose two nodes have been even for a while.
fn two_nodes(loads: &BTreeMap<u32, Activity>) -> (View, Balancer) {
    let (mut view, mut balancer) = (View::new("a".into(), Instant::now()), Balancer::default());
    ["a", "b"]
        .iter()
        .for_each(|id| view.beat(id, 0, loads.clone()));
    for _ in 0..100 {
        let mut changes = assign(&view, SHARDS);
        changes.extend(balancer.plan(&view, SHARDS));
        carry_out(&mut view, changes);
    }
    (view, balancer)
}

#[test]
fn one_round_is_enough_although_the_shards_differ() {
    for seed in 0..volume(20, 200) {
        let loads = loaded(0.0, 60.0, seed);
        let (mut view, mut balancer) = two_nodes(&loads);
        for id in ["c", "d"] {
            view.beat(id, 0, loads.clone());
            for round in 0..100 {
                let changes = balancer.plan(&view, SHARDS);
                assert_eq!(
                    changes.is_empty(),
                    round > 0,
                    "{id}, round {round}, seed {seed}"
                );
                carry_out(&mut view, changes);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_dies_and_returns_between_two_rounds_takes_its_share() {
    let (mut view, mut balancer) = two_nodes(&BTreeMap::new());
    for ms in (500..=3_000).step_by(500) {
        view.beat("a", ms, BTreeMap::new());
    }
    assert!(view.is_coordinator());
    balancer.observe(&view);
    let changes = assign(&view, SHARDS);
    assert_eq!(carry_out(&mut view, changes), [12]);
    view.beat("b", 3_000, BTreeMap::new());
    let changes = balancer.plan(&view, SHARDS);
    assert_eq!(carry_out(&mut view, changes), [6, 6]);
}

#[test]
fn a_coordinator_that_was_replaced_takes_its_share_in_one_round() {
    let (mut view, mut balancer) = (View::new("a".into(), Instant::now()), Balancer::default());
    view.beat("a", 0, BTreeMap::new());
    let changes = assign(&view, SHARDS);
    carry_out(&mut view, changes);
    ["b", "c"]
        .iter()
        .for_each(|id| view.beat(id, 0, BTreeMap::new()));
    let changes = balancer.plan(&view, SHARDS);
    assert_eq!(carry_out(&mut view, changes), [4, 4, 4]);
    // All nodes are live in this view, but it is not the coordinator's.
    let mut replaced = View::new("b".into(), Instant::now());
    for id in ["b", "a", "c"] {
        replaced.beat(id, 0, BTreeMap::new());
    }
    assert!(!replaced.is_coordinator());
    balancer.observe(&replaced);
    let mut successors = ["b", "c"].into_iter().cycle();
    for shard in Vec::from_iter(view.owned()) {
        let owner = successors.next().map(String::from);
        view.set_ownership(
            shard,
            Ownership {
                owner,
                ..view.ownership(shard).0
            },
        );
    }
    let changes = balancer.plan(&view, SHARDS);
    assert_eq!(carry_out(&mut view, changes), [4, 4, 4]);
}

#[test]
fn failing_nodes_get_no_shard_while_there_is_another() {
    let mut view = View::new("a".into(), Instant::now());
    ["a", "b", "c"]
        .iter()
        .for_each(|id| view.beat(id, 0, BTreeMap::new()));
    ["a", "b"].iter().for_each(|id| view.set_failing(id));
    let changes = assign(&view, SHARDS);
    assert_eq!(carry_out(&mut view, changes), [0, 0, 12]);
    let mut balancer = Balancer::default();
    assert!((0..20).all(|_| balancer.plan(&view, SHARDS).is_empty()));
}

#[test]
fn the_shards_of_a_dead_node_are_spread_with_their_high_water_marks() {
    let mut view = View::new("a".into(), Instant::now());
    ["a", "b", "c"]
        .iter()
        .for_each(|id| view.beat(id, 0, loaded(0.0, 0.0, 0)));
    let changes = assign(&view, SHARDS);
    assert_eq!(carry_out(&mut view, changes), [4, 4, 4]);
    for ms in (500..=3_000).step_by(500) {
        assert!(assign(&view, SHARDS).is_empty());
        ["a", "b"]
            .iter()
            .for_each(|id| view.beat(id, ms, loaded(0.0, 0.0, 0)));
    }
    let changes = assign(&view, SHARDS);
    assert_eq!(
        Vec::from_iter(changes.iter().map(|it| it.ownership.reached)),
        [7; 4]
    );
    assert_eq!(carry_out(&mut view, changes), [6, 6]);
}

/// A coordinator whose changes take effect at once.
struct Cluster {
    view: View,
    balancer: Balancer,
    shards: u32,
    loads: BTreeMap<u32, Activity>,
}

impl Cluster {
    fn new(shards: u32, noise: f64, seed: u64) -> Cluster {
        let loads = (0..shards).map(|it| (it, loaded(0.0, noise, seed << 16 | u64::from(it))[&0]));
        Cluster {
            view: View::new("a".into(), Instant::now()),
            balancer: Balancer::default(),
            shards,
            loads: loads.collect(),
        }
    }

    fn add(&mut self, ids: &str, capacity: u32) {
        for id in ids.split(' ') {
            self.view.beat(id, 0, self.loads.clone());
            self.view.set_capacity(id, capacity);
        }
    }

    /// Returns the number of changes.
    fn rounds(&mut self, rounds: usize) -> usize {
        let round = |_| {
            self.balancer.observe(&self.view);
            let changes = self.balancer.changes(&self.view, self.shards, true);
            let count = changes.len();
            carry_out(&mut self.view, changes);
            count
        };
        (0..rounds).map(round).sum()
    }

    /// Returns how many of the 12 shards from `first` each node has.
    fn counts(&self, first: u32) -> Vec<usize> {
        let owners =
            (first..first + 12).filter_map(|it| self.view.ownership(it % self.shards).0.owner);
        let count = |id| owners.clone().filter(|it| it == id).count();
        self.view.candidates().map(count).collect()
    }

    fn direct(&mut self, directive: &Directive) -> Result<(), String> {
        let (all, _) = amend(&self.view, self.shards, directive).map_err(|it| format!("{it:?}"))?;
        self.view.apply(DIRECTIVES_KEY, &to_json(&all), 1).unwrap();
        Ok(())
    }
}

#[test]
fn only_an_operator_moves_a_shard_with_messages_in_memory() {
    for seed in 0..20 {
        // Even loads are levelled by the number of shards, and uneven ones by the balancer's strategy.
        let mut cluster = Cluster::new(SHARDS, [0.0, 90.0][seed as usize % 2], seed);
        let held = 0..9;
        for (shard, activity) in &mut cluster.loads {
            activity.has_memory_messages = held.contains(shard);
        }
        let owner = |it: &Cluster, shard| it.view.ownership(shard).0.owner.unwrap();
        for ids in ["a", "b c"] {
            cluster.add(ids, SHARDS);
            cluster.rounds(100);
        }
        for shard in 0..SHARDS {
            assert_eq!(
                owner(&cluster, shard) == "a",
                held.contains(&shard),
                "seed {seed}"
            );
        }
        cluster.direct(&Directive::Pin(0, "b".into())).unwrap();
        cluster.rounds(1);
        assert_eq!(owner(&cluster, 0), "b");
        cluster
            .loads
            .values_mut()
            .for_each(|it| it.has_memory_messages = false);
        cluster.add("a b c", SHARDS);
        cluster.rounds(100);
        assert!(cluster.counts(0)[0] < 8, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn random_loads_and_directives_move_messages_in_memory_only_on_request() {
    let (mut directed_moves, mut balancing_moves) = (0, 0);
    for seed in 0..volume(10, 100) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (mut cluster, capacity) = (Cluster::new(SHARDS, 0.0, seed), rng.u32(4..=SHARDS));
        let (mut nodes, mut pins, mut drained) = (1, BTreeMap::new(), Vec::new());
        for round in 0..200 {
            let ids = &["a", "b", "c", "d", "e"][..nodes];
            let (shard, node) = (rng.u32(..SHARDS), ids[rng.usize(..nodes)].to_owned());
            let mut direct = |directive| cluster.direct(&directive).is_ok();
            match rng.u8(..24) {
                0 => nodes = (nodes + 1).min(5),
                1 if direct(Directive::Pin(shard, node.clone())) => drop(pins.insert(shard, node)),
                2 | 3 if direct(Directive::Unpin(shard)) => drop(pins.remove(&shard)),
                4 if direct(Directive::Drain(node.clone())) => drained.push(node),
                5 | 6 if direct(Directive::Resume(node.clone())) => {
                    drained.retain(|it| *it != node)
                }
                _ => {
                    let activity = cluster.loads.get_mut(&shard).unwrap();
                    (activity.load, activity.has_memory_messages) = (90.0 * rng.f64(), rng.bool());
                }
            }
            cluster.add(&ids.join(" "), capacity);
            cluster.balancer.observe(&cluster.view);
            let changes = cluster.balancer.changes(&cluster.view, SHARDS, true);
            for Change {
                shard, ownership, ..
            } in &changes
            {
                let (Some(from), Some(to)) = (&ownership.owner, &ownership.successor) else {
                    continue;
                };
                if cluster.loads[shard].has_memory_messages {
                    let is_directed = drained.contains(from) || pins.get(shard) == Some(to);
                    assert!(is_directed, "seed {seed}, round {round}, shard {shard}");
                    // The owner must see it the same way, or it would refuse the operator's move.
                    cluster.view.set_ownership(*shard, ownership.clone());
                    assert!(cluster.view.is_directed(*shard), "seed {seed}");
                    directed_moves += 1;
                } else {
                    balancing_moves += 1;
                }
            }
            carry_out(&mut cluster.view, changes);
        }
    }
    assert!(directed_moves > 0 && balancing_moves > 0);
}

#[test]
fn any_12_shards_in_a_row_are_spread_evenly() {
    let starts: [&[&str]; 4] = [&["a b c"], &["a", "b c"], &["a b", "c"], &["a", "b", "c"]];
    for (shards, error) in [
        (12, 0),
        (24, 0),
        (48, 0),
        (120, 0),
        (16, 2),
        (32, 2),
        (100, 2),
    ] {
        for (seed, start) in (0..volume(4, 12)).zip(starts.iter().cycle()) {
            let mut cluster = Cluster::new(shards, 8.0, seed);
            let check = |cluster: &mut Cluster, expected: &[usize]| {
                for counts in (0..shards).map(|first| cluster.counts(first)) {
                    let is_even = counts
                        .iter()
                        .zip(expected)
                        .all(|(a, b)| a.abs_diff(*b) <= error);
                    assert!(is_even, "{shards} shards, seed {seed}: {counts:?}");
                }
                assert_eq!(cluster.rounds(45), 0, "{shards} shards, seed {seed}");
            };
            for ids in *start {
                cluster.add(ids, shards);
                cluster.rounds(1);
            }
            check(&mut cluster, &[4, 4, 4]);
            cluster.add("d", shards);
            assert_eq!(cluster.rounds(1), shards as usize / 4);
            check(&mut cluster, &[3, 3, 3, 3]);
            cluster.direct(&Directive::Drain("b".into())).unwrap();
            assert_eq!(cluster.rounds(1), shards as usize / 4);
            check(&mut cluster, &[4, 0, 4, 4]);
        }
    }
}

#[test]
fn shards_that_have_just_started_do_not_count_as_idle() {
    let mut cluster = Cluster::new(SHARDS, 0.0, 0);
    cluster.loads = loaded(70.0, 0.0, 0);
    cluster.add("a", SHARDS);
    cluster.rounds(1);
    cluster.loads.clear();
    cluster.add("b", SHARDS);
    assert_eq!(cluster.rounds(1), 6);
    for shard in 0..SHARDS {
        let mut ownership = cluster.view.ownership(shard).0;
        ownership.epoch += u64::from(!cluster.view.is_mine(&ownership));
        cluster.view.set_ownership(shard, ownership);
    }
    assert_eq!(cluster.rounds(3), 0);
    // By now they are known to be idle.
    assert!(cluster.rounds(50) > 0);
}

#[test]
fn no_node_gets_more_than_its_capacity() {
    for seed in 0..volume(10, 50) {
        let mut cluster = Cluster::new(SHARDS, 100.0, seed);
        cluster.add("a", 2);
        cluster.rounds(50);
        assert_eq!(cluster.counts(0), [2]);
        for (id, capacity) in [("b", 12), ("c", 1), ("d", 12)] {
            cluster.add(id, capacity);
            cluster.rounds(50);
        }
        let counts = cluster.counts(0);
        assert!(
            matches!(counts[..], [1..=2, 3..=7, 1, 3..=7]),
            "seed {seed}: {counts:?}"
        );
    }
}

#[test]
fn the_balancer_undoes_no_directive() {
    let mut cluster = Cluster::new(SHARDS, 0.0, 0);
    cluster.add("a b c", SHARDS);
    cluster.rounds(1);
    let mut check = |directives: &[Directive], expected| {
        directives.iter().for_each(|it| cluster.direct(it).unwrap());
        cluster.rounds(100);
        assert_eq!(cluster.counts(0), expected, "{directives:?}");
    };
    check(
        &Vec::from_iter((0..10).map(|it| Directive::Pin(it, "b".into()))),
        [1, 10, 1],
    );
    check(&[Directive::Drain("b".into())], [6, 0, 6]);
    check(&[Directive::Resume("b".into())], [1, 10, 1]);
    check(&Vec::from_iter((0..10).map(Directive::Unpin)), [4, 4, 4]);
}

#[test]
fn a_pinned_shard_displaces_another_from_its_full_node() {
    let mut cluster = Cluster::new(SHARDS, 0.0, 0);
    cluster.add("a b c", 4);
    cluster.rounds(1);
    let on_a = Vec::from_iter(cluster.view.owned());
    let (mut all, _) = cluster.view.directives().clone();
    all.pins.extend(on_a.iter().map(|it| (*it, "b".to_owned())));
    cluster
        .view
        .apply(DIRECTIVES_KEY, &to_json(&all), 1)
        .unwrap();
    assert_eq!((cluster.rounds(100), cluster.counts(0)), (8, vec![4, 4, 4]));
    for shard in on_a {
        assert_eq!(cluster.view.ownership(shard).0.owner.unwrap(), "b");
    }
}

#[test]
fn a_directive_that_cannot_be_followed_is_refused() {
    let mut cluster = Cluster::new(SHARDS, 0.0, 0);
    cluster.add("a b c", 4);
    cluster.rounds(1);
    for (directive, expected) in [
        (Directive::Pin(12, "a".into()), "the last is 11"),
        (Directive::Pin(0, "b".into()), "has no room"),
        (Directive::Drain("a".into()), "room for 8 of the 12"),
        (Directive::Resume("x".into()), "there is no node"),
    ] {
        let error = cluster.direct(&directive).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pinned_shard_returns_a_minute_after_it_has_failed() {
    let mut cluster = Cluster::new(1, 0.0, 0);
    cluster.add("a b", 1);
    cluster.direct(&Directive::Pin(0, "a".into())).unwrap();
    let failure = Some(("a".into(), String::new()));
    cluster.view.set_ownership(
        0,
        Ownership {
            failure,
            ..Ownership::default()
        },
    );
    cluster.rounds(2);
    cluster.view.set_ownership(
        0,
        Ownership {
            failure: None,
            ..cluster.view.ownership(0).0
        },
    );
    assert_eq!((cluster.rounds(5), cluster.counts(0)), (0, vec![0, 12]));
    tokio::time::advance(RETURN_DELAY).await;
    assert_eq!((cluster.rounds(5), cluster.counts(0)), (1, vec![12, 0]));
}
