//! Maps topic names to their owning shards.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use pelton_broker::storage::Durability;
use pelton_broker::{Request, RequestError, TopicId};
use pelton_ordered::OrderedMap;

use super::followers::Followers;
use super::taken::TakenNames;
use crate::names::AmbiguousNames;
use crate::partition::{self, Follower};
use crate::port::{Precedences, ShardHandle};

/// The id by which handles know a topic has its first shard above this many bits, and below them
/// its id in that shard. That allows 2^6 shards of 2^26 topics.
pub(crate) const INDEX_BITS: u32 = 26;
const _: () = assert!(crate::SHARDS_MAX <= 1 << (u32::BITS - INDEX_BITS));

/// Looks up topic owners from any thread. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Router(Arc<Routes>);

impl Router {
    pub(crate) fn new(routes: Arc<Routes>) -> Router {
        Router(routes)
    }

    /// Returns the shard that owns a topic, or would own it if it were created now.
    #[must_use]
    pub fn shard_of(&self, topic: &str) -> u32 {
        self.0.shard_of(topic)
    }

    /// Returns the name by which Pulsar clients reach a topic, or `None` if they cannot.
    #[must_use]
    pub fn full_name(&self, topic: &str) -> Option<String> {
        self.0.ambiguous.full_name(topic)
    }

    /// Returns the number of topics and partitions in `tenant/namespace`, including those being created.
    #[must_use]
    pub fn count_topics(&self, namespace: &str) -> u64 {
        self.0.taken.count_in(namespace)
    }

    /// Returns a number that rises whenever a topic may have been created or deleted.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.0.taken.revision()
    }

    /// Returns the revision and [full name](Self::full_name) of the topics that were deleted last.
    #[must_use]
    pub fn recent_deletions(&self) -> Vec<(u64, String)> {
        let all = self.0.taken.deletions().into_iter();
        all.filter_map(|(revision, name)| Some((revision, self.full_name(&name)?)))
            .collect()
    }

    /// Returns the indices of a topic's partitions in order, or none if it exists without them.
    #[must_use]
    pub fn partitions_of(&self, topic: &str) -> Vec<u32> {
        let key = self.0.ambiguous.key(topic);
        self.0.taken.partitions(&key, &self.first_partition(topic))
    }

    /// Passes the partitions of `topic` that are [announced](Router::announce) from now on to
    /// `follower`, until that is dropped.
    pub fn follow(&self, topic: &str, follower: Weak<dyn Follower>) {
        self.0.followers.add(&self.first_partition(topic), follower);
    }

    /// Tells the followers of a topic that it has the partition `name`.
    pub fn announce(&self, name: &str, id: TopicId, durability: Durability) {
        if let Some((topic, index)) = partition::parse(name) {
            for follower in self.0.followers.of(&self.first_partition(topic)) {
                follower.follow(index, id, durability);
            }
        }
    }

    /// Returns the key of a topic's first partition.
    fn first_partition(&self, topic: &str) -> String {
        let name = partition::name(topic, 0);
        self.0.ambiguous.key(&name).into_owned()
    }

    /// Returns how many times a detached topic has been attached to a shard, over all topics.
    #[must_use]
    pub fn moves(&self) -> u64 {
        self.0.arrivals.load(Ordering::Acquire)
    }

    /// Like [`Router::moves`], for one topic.
    #[must_use]
    pub fn moves_of(&self, topic: &str) -> u64 {
        let key = self.0.ambiguous.key(topic);
        let moved = self.0.moved.get(&key, hash(&key));
        moved.map_or(0, |moved| moved.moves.load(Ordering::Acquire))
    }

    /// Returns whether no topic has arrived since [`Router::moves`] returned `moves`, and exactly
    /// `in_transit` have left.
    pub(super) fn is_stable_since(&self, moves: u64, in_transit: u64) -> bool {
        self.0.departures.load(Ordering::Acquire) == moves + in_transit && self.moves() == moves
    }
}

/// The shard handles of an engine, by index or by topic. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Owners {
    handles: Arc<[ShardHandle]>,
    routes: Arc<Routes>,
}

impl Owners {
    pub(crate) fn new(handles: Arc<[ShardHandle]>, routes: Arc<Routes>) -> Owners {
        Owners { handles, routes }
    }

    /// Returns the shard that owns a topic, or would own it if it were created now. If the topic
    /// moves, that shard redirects requests to the new owner.
    #[must_use]
    pub fn of(&self, topic: &str) -> &ShardHandle {
        self.at(self.routes.shard_of(topic))
    }

    /// Returns the shard on which a topic was opened. If the topic has moved, that shard redirects
    /// requests.
    #[must_use]
    pub fn first_of(&self, topic: TopicId) -> &ShardHandle {
        self.at(topic.0 >> INDEX_BITS)
    }

    /// Creates the table that orders sends after requests. All handles of an engine must share one.
    #[must_use]
    pub fn new_precedences(&self) -> Precedences {
        Precedences::new(Arc::clone(&self.handles))
    }

    /// Returns the shard with this index.
    ///
    /// # Panics
    /// If there is no such shard.
    #[inline]
    #[must_use]
    pub fn at(&self, shard: u32) -> &ShardHandle {
        &self.handles[shard as usize]
    }
}

/// The routing table. A topic's owner is given by its latest move, else by the metadata at startup,
/// else by the hash of its name. All three use [`AmbiguousNames::key`] in place of the name.
#[derive(Debug)]
pub(crate) struct Routes {
    shards: u32,
    ambiguous: AmbiguousNames,
    initial: OrderedMap<Box<str>, u32>,
    moved: MovedTopics,
    taken: TakenNames,
    followers: Followers,
    /// Topics ever detached from a shard. Equals `arrivals` while none is in transit.
    departures: AtomicU64,
    arrivals: AtomicU64,
}

impl Routes {
    pub(crate) fn new(shards: u32, initial: OrderedMap<Box<str>, u32>) -> Routes {
        let ambiguous = AmbiguousNames::among(initial.keys().map(|name| &**name));
        let by_key = |(name, shard): (Box<str>, u32)| (ambiguous.key(&name).into(), shard);
        let initial = OrderedMap::from_iter(initial.into_iter().map(by_key));
        Routes {
            shards,
            taken: TakenNames::new(initial.keys().cloned()),
            followers: Followers::default(),
            initial,
            ambiguous,
            moved: MovedTopics::default(),
            departures: AtomicU64::new(0),
            arrivals: AtomicU64::new(0),
        }
    }

    /// Returns the other spellings of a topic's name.
    pub(crate) fn aliases(&self, topic: &str) -> Vec<String> {
        self.ambiguous.aliases(topic)
    }

    /// See [`TakenNames::take`].
    pub(crate) fn take_name(&self, topic: &str, request: &Request) -> Result<(), RequestError> {
        self.taken.take(topic, request, &self.ambiguous)
    }

    /// Records that a stored topic is a partition that the library has created.
    pub(crate) fn mark_partition(&self, topic: &str) {
        self.taken.mark_partition(&self.ambiguous.key(topic));
    }

    pub(crate) fn set_name_taken(&self, topic: &str, is_taken: bool) {
        self.taken.set(topic, is_taken, &self.ambiguous);
    }

    pub(crate) fn shard_of(&self, topic: &str) -> u32 {
        let topic = &*self.ambiguous.key(topic);
        let hash = hash(topic);
        let initial = || self.initial.get(topic).copied();
        self.moved
            .get(topic, hash)
            .map(|moved| moved.shard.load(Ordering::Acquire))
            .or_else(initial)
            .unwrap_or_else(|| (hash % u64::from(self.shards.max(1))) as u32)
    }

    pub(crate) fn record_departure(&self) {
        self.departures.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn record_arrival(&self, topic: &str, shard: u32) {
        let key = self.ambiguous.key(topic);
        self.moved.set(&key, hash(&key), shard);
        self.arrivals.fetch_add(1, Ordering::AcqRel);
    }
}

/// The owners of moved topics. Append-only, so any thread can read it without a lock.
#[derive(Debug)]
struct MovedTopics {
    chains: [Link; 256],
}

type Link = OnceLock<Box<MovedTopic>>;

#[derive(Debug)]
struct MovedTopic {
    name: Box<str>,
    shard: AtomicU32,
    moves: AtomicU64,
    next: Link,
}

impl Default for MovedTopics {
    fn default() -> MovedTopics {
        let chains = std::array::from_fn(|_| Link::new());
        MovedTopics { chains }
    }
}

impl MovedTopics {
    fn get(&self, topic: &str, hash: u64) -> Option<&MovedTopic> {
        let mut link = self.chain(hash);
        while let Some(moved) = link.get() {
            if *moved.name == *topic {
                return Some(moved);
            }
            link = &moved.next;
        }
        None
    }

    fn set(&self, topic: &str, hash: u64, shard: u32) {
        let mut link = self.chain(hash);
        loop {
            let moved = link.get_or_init(|| {
                Box::new(MovedTopic {
                    name: topic.into(),
                    shard: AtomicU32::new(shard),
                    moves: AtomicU64::new(0),
                    next: Link::new(),
                })
            });
            if *moved.name == *topic {
                moved.shard.store(shard, Ordering::Release);
                moved.moves.fetch_add(1, Ordering::AcqRel);
                return;
            }
            link = &moved.next;
        }
    }

    fn chain(&self, hash: u64) -> &Link {
        // Use different bits from those that select the shard.
        &self.chains[(hash >> 16) as usize % self.chains.len()]
    }
}

/// FNV-1a with a final mix, because its low bits correlate with the last byte. A cluster
/// finds its topics by this hash, so it must never change.
pub(crate) fn hash(name: &str) -> u64 {
    let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_topics_keep_their_shard_and_new_ones_spread() {
        let routes = Routes::new(4, OrderedMap::from_iter([("orders".into(), 3)]));
        assert_eq!(routes.shard_of("orders"), 3);
        routes.record_arrival("orders", 1);
        assert_eq!(routes.shard_of("orders"), 1);
        (0..1_000).for_each(|i| routes.record_arrival(&format!("moved-{i}"), i % 4));
        assert!((0..1_000).all(|i| routes.shard_of(&format!("moved-{i}")) == i % 4));
        let mut counts = [0; 4];
        for i in 0..4_000 {
            counts[routes.shard_of(&format!("topic-{i}")) as usize] += 1;
        }
        assert!(
            counts.iter().all(|&count| (800..1_200).contains(&count)),
            "{counts:?}"
        );
    }
}
