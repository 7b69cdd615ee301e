//! Finds stages and workers that wait for each other in a cycle.
//!
//! The topics of a cycle can be on different shards. So each shard publishes what the consumers of its full
//! topics wait for, and follows those of all shards from its own.

use std::collections::VecDeque;
use std::sync::Arc;

use arc_swap::ArcSwap;
use pelton_broker::{ConsumerId, Forward};
use pelton_ordered::{OrderedMap, OrderedSet};

/// A send or a backlog that makes no progress for this long is taken to be stuck, and not just slow.
pub const STUCK_NS: u64 = 5_000_000_000;

const SEARCH_INTERVAL_NS: u64 = 1_000_000_000;

/// One shard's part in the search.
#[derive(Debug)]
pub(crate) struct Cycles {
    shard: usize,
    /// What each shard has published last.
    forwards: Arc<[ArcSwap<Vec<Forward>>]>,
    /// The consumers of this shard that are in a cycle, with its topics from their destination on.
    found: OrderedMap<ConsumerId, Vec<String>>,
    next_search_ns: u64,
}

impl Cycles {
    /// Returns the part of each of `shards` shards.
    pub(crate) fn for_shards(shards: usize) -> impl Iterator<Item = Cycles> {
        let forwards = Arc::from_iter((0..shards).map(|_| ArcSwap::default()));
        (0..shards).map(move |shard| Cycles {
            shard,
            forwards: Arc::clone(&forwards),
            found: OrderedMap::new(),
            next_search_ns: 0,
        })
    }

    pub(crate) fn of(&self, consumer: ConsumerId) -> Option<Vec<String>> {
        self.found.get(&consumer).cloned()
    }

    /// Returns whether to search now.
    ///
    /// A shard that sleeps does not search, so what it has published can be old. But a stage cannot be
    /// waiting for one of its topics then, because a held entry keeps it awake.
    pub(crate) fn poll_due(&mut self, now_ns: u64) -> bool {
        let is_due = now_ns >= self.next_search_ns;
        if is_due {
            self.next_search_ns = now_ns + SEARCH_INTERVAL_NS;
        }
        is_due
    }

    /// Publishes the forwards of this shard's stuck topics. Returns those that are newly in a cycle.
    pub(crate) fn search(&mut self, own: Vec<Forward>) -> Vec<Forward> {
        if own.is_empty() && self.forwards[self.shard].load().is_empty() {
            return own;
        }
        self.forwards[self.shard].store(Arc::new(own));
        let all = Vec::from_iter(self.forwards.iter().map(ArcSwap::load_full));
        let mut destinations: OrderedMap<&str, OrderedSet<&str>> = OrderedMap::new();
        for forward in all.iter().flat_map(|it| it.iter()) {
            (destinations.entry(&forward.source).or_default()).insert(&forward.destination);
        }
        let (known, mut new) = (std::mem::take(&mut self.found), Vec::new());
        for forward in all[self.shard].iter() {
            if let Some(topics) = path(&forward.destination, &forward.source, &destinations) {
                self.found.insert(forward.consumer, topics);
                new.extend((!known.contains_key(&forward.consumer)).then(|| forward.clone()));
            }
        }
        new
    }
}

/// Returns the topics on a shortest way between two, including both.
fn path(from: &str, to: &str, next: &OrderedMap<&str, OrderedSet<&str>>) -> Option<Vec<String>> {
    let (mut previous, mut queue) = (
        OrderedMap::from_iter([(from, None)]),
        VecDeque::from([from]),
    );
    while let Some(topic) = queue.pop_front() {
        if topic == to {
            let backwards = std::iter::successors(Some(topic), |it| previous[it]);
            let mut topics = Vec::from_iter(backwards.map(str::to_owned));
            topics.reverse();
            return Some(topics);
        }
        for &later in next.get(topic).into_iter().flatten() {
            previous.entry(later).or_insert_with(|| {
                queue.push_back(later);
                Some(topic)
            });
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forward(slot: u32, source: &str, destination: &str) -> Forward {
        Forward {
            consumer: ConsumerId { slot, serial: 1 },
            subscription: "s".into(),
            source: source.into(),
            destination: destination.into(),
        }
    }

    #[test]
    fn a_cycle_across_shards_is_reported_once_and_without_the_stages_that_lead_to_it() {
        let mut shards = Vec::from_iter(Cycles::for_shards(2));
        let own = vec![forward(0, "a", "b"), forward(1, "outside", "a")];
        assert_eq!(shards[0].search(own.clone()), []);
        let others = vec![forward(2, "b", "c"), forward(3, "c", "a")];
        assert_eq!(shards[1].search(others.clone()), others);
        assert_eq!(shards[0].search(own.clone()), own[..1]);
        assert_eq!(shards[0].search(own.clone()), []);
        assert_eq!(shards[0].of(own[0].consumer).unwrap(), ["b", "c", "a"]);
        assert_eq!(shards[0].of(own[1].consumer), None);

        shards[1].search(Vec::new());
        shards[0].search(own.clone());
        assert_eq!(shards[0].of(own[0].consumer), None);
    }

    #[test]
    fn a_stage_can_wait_for_itself() {
        let mut shard = Cycles::for_shards(1).next().unwrap();
        assert_eq!(shard.search(vec![forward(0, "a", "a")]).len(), 1);
        assert_eq!(shard.of(forward(0, "", "").consumer).unwrap(), ["a"]);
    }
}
