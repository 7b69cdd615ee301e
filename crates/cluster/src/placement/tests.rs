use tokio::time::Instant;

use super::*;
use crate::view::Activity;

const SHARDS: u32 = 12;

/// Carries the changes out, and returns how many shards each node then has.
fn carry_out(view: &mut View, changes: Vec<Change>) -> Vec<usize> {
    for Change {
        shard, mut lease, ..
    } in changes
    {
        lease.owner = lease.successor.take().or(lease.owner);
        lease.endpoints = Some(Default::default());
        view.set_lease(shard, lease);
    }
    let count = |id: &NodeId| {
        (0..SHARDS)
            .filter(|it| view.lease(*it).0.owner.as_ref() == Some(id))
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
    };
    (0..SHARDS).map(|shard| (shard, activity())).collect()
}

#[test]
fn a_new_node_takes_its_share_in_one_round_and_nothing_moves_back() {
    for (load, noise, seed) in (0..50).flat_map(|seed| [(0.0, 5.0, seed), (70.0, 15.0, seed)]) {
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
    for seed in 0..200 {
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
        view.set_lease(
            shard,
            Lease {
                owner,
                ..view.lease(shard).0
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
        Vec::from_iter(changes.iter().map(|it| it.lease.reached)),
        [7; 4]
    );
    assert_eq!(carry_out(&mut view, changes), [6, 6]);
}
