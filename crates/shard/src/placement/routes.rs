//! Which shard owns a topic.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use pelton_broker::{Explanation, Reason, Why};

use crate::port::ShardHandle;

/// Who owns a topic, for whoever asks. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Router(pub(crate) Arc<Routes>);

impl Router {
    /// How often to ask again if [`Router::explains_all`] is false. Bounded, because a moving topic
    /// without subscriptions is never listed.
    pub const EXPLAIN_RETRIES: u32 = 8;

    /// The shard that owns a topic, or would if it were made now.
    #[must_use]
    pub fn shard_of(&self, topic: &str) -> u32 {
        self.0.shard_of(topic)
    }

    /// How often a topic has been put into a shard after it was taken out of one, all topics together.
    #[must_use]
    pub fn moves(&self) -> u64 {
        self.0.arrived.load(Ordering::Acquire)
    }

    /// The same of one topic.
    #[must_use]
    pub fn moves_of(&self, topic: &str) -> u64 {
        let moved = self.0.moved.get(topic, hash(topic));
        moved.map_or(0, |moved| moved.times.load(Ordering::Acquire))
    }

    /// Whether no topic was between two shards since [`Router::moves`] said `moves`. Only then has whoever
    /// asked one shard after the other met each topic once.
    #[must_use]
    pub fn is_still_since(&self, moves: u64) -> bool {
        self.0.left.load(Ordering::Acquire) == moves
    }

    /// Whether `all`, collected from every shard since [`Router::moves`] returned `moves`, covers
    /// each topic once. Between two shards a topic is explained only while its new owner is stored.
    #[must_use]
    pub fn explains_all(&self, moves: u64, all: &[Explanation]) -> bool {
        let is_storing = |it: &Reason| {
            matches!(
                it.why,
                Why::Moving {
                    phase: "storing",
                    ..
                }
            )
        };
        let storing = all.iter().filter(|one| one.reasons.iter().any(is_storing));
        let topics = storing
            .map(|one| &one.topic)
            .collect::<std::collections::BTreeSet<_>>();
        self.is_still_since(moves + topics.len() as u64) && self.moves() == moves
    }
}

/// The shards of an engine, by number and by what they own. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Owners {
    pub(crate) handles: Arc<[ShardHandle]>,
    pub(crate) routes: Arc<Routes>,
}

impl Owners {
    /// The shard that owns a topic now, or would if it were made. What still reaches an old owner is
    /// passed on.
    #[must_use]
    pub fn of(&self, topic: &str) -> &ShardHandle {
        self.at(self.routes.shard_of(topic))
    }

    /// One shard.
    ///
    /// # Panics
    /// If there is no such shard.
    #[inline]
    #[must_use]
    pub fn at(&self, shard: u32) -> &ShardHandle {
        &self.handles[shard as usize]
    }
}

/// A topic that has moved lives where that led it, one that existed at the start where its metadata
/// says, and a new one where its name hashes to.
#[derive(Debug)]
pub(crate) struct Routes {
    shards: u32,
    known: BTreeMap<Box<str>, u32>,
    moved: Moved,
    /// Topics ever taken out of a shard, and put into one.
    left: AtomicU64,
    arrived: AtomicU64,
}

impl Routes {
    pub(crate) fn new(shards: u32, known: BTreeMap<Box<str>, u32>) -> Routes {
        Routes {
            shards,
            known,
            moved: Moved::default(),
            left: AtomicU64::new(0),
            arrived: AtomicU64::new(0),
        }
    }

    /// The owner's index.
    pub(crate) fn shard_of(&self, topic: &str) -> u32 {
        let hash = hash(topic);
        let known = || self.known.get(topic).copied();
        self.moved
            .get(topic, hash)
            .map(|moved| moved.shard.load(Ordering::Acquire))
            .or_else(known)
            .unwrap_or_else(|| (hash % u64::from(self.shards.max(1))) as u32)
    }

    /// Said by the old owner.
    pub(crate) fn leaves(&self) {
        self.left.fetch_add(1, Ordering::AcqRel);
    }

    /// Said by the new owner.
    pub(crate) fn moved(&self, topic: &str, shard: u32) {
        self.moved.set(topic, hash(topic), shard);
        self.arrived.fetch_add(1, Ordering::AcqRel);
    }
}

/// Where topics are that have ever moved. It only grows, so any thread may look at any time.
#[derive(Debug)]
struct Moved {
    chains: [Link; 256],
}

type Link = OnceLock<Box<MovedTopic>>;

#[derive(Debug)]
struct MovedTopic {
    name: Box<str>,
    shard: AtomicU32,
    times: AtomicU64,
    next: Link,
}

impl Default for Moved {
    fn default() -> Moved {
        let chains = std::array::from_fn(|_| Link::new());
        Moved { chains }
    }
}

impl Moved {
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
                    times: AtomicU64::new(0),
                    next: Link::new(),
                })
            });
            if *moved.name == *topic {
                moved.shard.store(shard, Ordering::Release);
                moved.times.fetch_add(1, Ordering::AcqRel);
                return;
            }
            link = &moved.next;
        }
    }

    fn chain(&self, hash: u64) -> &Link {
        // Other bits than those that choose the shard.
        &self.chains[(hash >> 16) as usize % self.chains.len()]
    }
}

/// FNV-1a, with a last mix: its low bits alone follow the last byte too closely.
fn hash(name: &str) -> u64 {
    let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_topic_stays_where_it_is_and_new_ones_spread() {
        let routes = Routes::new(4, BTreeMap::from([("orders".into(), 3)]));
        assert_eq!(routes.shard_of("orders"), 3);
        routes.moved("orders", 1);
        assert_eq!(routes.shard_of("orders"), 1);
        (0..1_000).for_each(|i| routes.moved(&format!("moved-{i}"), i % 4));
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
