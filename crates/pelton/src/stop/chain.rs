//! Lets one stop end loops that send to each other's topics.
//!
//! A loop sees the stop only at its next receive. If it waits in a send to a full topic, and the same stop has
//! ended the loop that would make room there, it never gets that far. A send cannot tell which loop it belongs
//! to. So from the stop until its last loop has closed, the topics of all its loops take what is sent to them.

use std::sync::{Arc, OnceLock, Weak};

use crate::context::TopicContext;
use crate::port::{Queue, QuotaPass, partition};
use crate::shed::push_shedding;

type Passes = Queue<QuotaPass>;

/// A loop's use of one topic or partition. The loop keeps it until it closes.
pub(crate) struct Link {
    topic: Arc<TopicContext>,
    passes: OnceLock<Arc<Passes>>,
}

impl Link {
    /// Identifies the topic, of which this may be a partition.
    fn source(&self) -> (u32, &str) {
        let name = &*self.topic.name;
        let whole = partition::parse(name).map_or(name, |it| it.0);
        (self.topic.wait_policy().engine_id(), whole)
    }
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Link").field(&self.topic.name).finish()
    }
}

/// The loops of one stop.
#[derive(Default)]
pub(super) struct Chain {
    links: Vec<Weak<Link>>,
    passes: Weak<Passes>,
}

impl Chain {
    pub(super) fn add(&mut self, topic: &Arc<TopicContext>) -> Arc<Link> {
        let link = Arc::new(Link {
            topic: Arc::clone(topic),
            passes: OnceLock::new(),
        });
        push_shedding(&mut self.links, Arc::downgrade(&link), |it| {
            it.strong_count() > 0
        });
        link
    }

    /// Lifts the quotas of the loops' topics, unless there is only one topic and so no chain. It is called at the
    /// stop, and for each loop that is added later.
    ///
    /// Returns the links. The last reference to one can end an engine, so they must not be dropped under a lock.
    #[must_use]
    pub(super) fn release(&mut self) -> Vec<Arc<Link>> {
        let links = Vec::from_iter(self.links.iter().filter_map(Weak::upgrade));
        if links.iter().any(|it| it.source() != links[0].source()) {
            let passes = self.passes.upgrade().unwrap_or_default();
            self.passes = Arc::downgrade(&passes);
            for Link { topic, passes: own } in links.iter().map(|it| &**it) {
                if own.set(Arc::clone(&passes)).is_ok()
                    && let Some(all) = topic.shards().precedences()
                {
                    passes.push(all.order_of(topic.id).pass_quota());
                }
            }
        }
        links
    }
}
