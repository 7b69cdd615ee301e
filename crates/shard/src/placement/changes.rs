//! Recent changes of the set of topics. Two listings alone do not show that a topic was deleted and
//! created again between them.

use std::collections::VecDeque;
use std::sync::Arc;

/// Enough for all partitions of one topic.
const DELETIONS_MAX: usize = 1_024;

/// The revision and name of each recently deleted topic, oldest first.
pub(super) type Deletions = VecDeque<(u64, Arc<str>)>;

#[derive(Debug, Default)]
pub(super) struct Changes {
    revision: u64,
    deletions: Deletions,
}

impl Changes {
    /// Records a request that may have created a topic, or has `deleted` one.
    pub(super) fn record(&mut self, deleted: Option<&str>) {
        self.revision += 1;
        if let Some(name) = deleted {
            if self.deletions.len() == DELETIONS_MAX {
                self.deletions.pop_front();
            }
            self.deletions.push_back((self.revision, name.into()));
        }
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn deletions(&self) -> &Deletions {
        &self.deletions
    }
}
