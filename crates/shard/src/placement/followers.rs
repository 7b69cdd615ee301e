//! The open consumers of partitioned topics, for the library or server that adds a partition.

use std::sync::{Arc, MutexGuard, PoisonError, Weak};

use crate::partition::Follower;

/// Each follower, with the [key](crate::names::AmbiguousNames::key) of its first partition.
type List = Vec<(Box<str>, Weak<dyn Follower>)>;

#[derive(Debug, Default)]
#[expect(
    clippy::disallowed_types,
    reason = "held for one pass over the list when a partitioned topic or consumer is opened"
)]
pub(super) struct Followers(std::sync::Mutex<List>);

impl Followers {
    pub(super) fn add(&self, key: &str, follower: Weak<dyn Follower>) {
        let mut all = self.lock();
        if all.len() == all.capacity() {
            all.retain(|(_, it)| it.strong_count() > 0);
        }
        all.push((key.into(), follower));
    }

    pub(super) fn of(&self, key: &str) -> Vec<Arc<dyn Follower>> {
        let all = self.lock();
        let of_topic = all.iter().filter(|(it, _)| **it == *key);
        of_topic.filter_map(|(_, it)| it.upgrade()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, List> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
