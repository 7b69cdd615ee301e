//! What each topic has its shard do: counted where it is done, and read by whoever balances shards.

use crate::{Broker, ConsumerId, TopicId};

/// What one topic had its shard do since the last [`Broker::take_loads`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicLoad {
    /// Its name.
    pub name: String,
    /// Entries published and handed over, once for each consumer that got them.
    pub entries: u64,
    /// Bytes of the bodies published.
    pub bytes_in: u64,
    /// Bytes of the entries handed over.
    pub bytes_out: u64,
    /// Time in its handlers on the shard's thread, in nanoseconds, as [`Broker::note_handled`] was told.
    pub handled_ns: u64,
}

/// A topic has so much of its shard's time that no move makes the shard clearly less busy (rule B8.1 of
/// the balancing specification).
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct HotTopic {
    /// Its load in percent of one shard.
    pub load: f64,
    /// By how much its shard is over the least busy one, in the same unit.
    pub gap: f64,
    /// Since when, and until when that is worth saying, monotonic nanoseconds.
    pub since_ns: u64,
    /// Later, it is known no more.
    pub until_ns: u64,
}

/// The same for a topic of this shard.
#[derive(Debug, Default)]
pub(crate) struct Load {
    entries_in: u64,
    pub(crate) bytes_in: u64,
    handled_ns: u64,
    /// Totals of the last look.
    seen: Done,
    /// In [`Broker::busy`].
    listed: bool,
    hot: Option<HotTopic>,
}

/// Totals since the topic, or the subscription, came to this shard.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Done {
    pub(crate) entries: u64,
    pub(crate) bytes_in: u64,
    pub(crate) bytes_out: u64,
}

impl Load {
    #[inline]
    pub(crate) fn published(&mut self, body_bytes: usize) {
        self.entries_in = self.entries_in.wrapping_add(1);
        self.bytes_in = self.bytes_in.wrapping_add(body_bytes as u64);
    }

    /// Its topic came from another shard.
    pub(crate) fn unlist(&mut self) {
        (self.listed, self.hot) = (false, None);
    }

    pub(crate) fn hot(&self, now_ns: u64) -> Option<HotTopic> {
        self.hot.filter(|hot| now_ns < hot.until_ns)
    }
}

impl Broker {
    /// What topics did since the last call; those that did nothing are left out. Costs as much as there
    /// are others.
    pub fn take_loads(&mut self) -> Vec<TopicLoad> {
        let busy = std::mem::take(&mut self.busy);
        let loads = busy.into_iter().filter_map(|index| {
            let topic = self.topics[index as usize].as_mut()?;
            let load = &mut topic.load;
            let mut done = Done {
                entries: load.entries_in,
                bytes_in: load.bytes_in,
                bytes_out: 0,
            };
            for sub in &topic.subs {
                let sub = self.subs[sub.0 as usize].as_ref();
                let handed_over = sub.expect("a topic's own").handed_over;
                done.entries += handed_over.entries;
                done.bytes_out += handed_over.bytes_out;
            }
            load.listed = false;
            let seen = std::mem::replace(&mut load.seen, done);
            Some(TopicLoad {
                name: topic.name.to_string(),
                // A subscription that is gone took its totals with it.
                entries: done.entries.saturating_sub(seen.entries),
                bytes_in: done.bytes_in - seen.bytes_in,
                bytes_out: done.bytes_out.saturating_sub(seen.bytes_out),
                handled_ns: std::mem::take(&mut load.handled_ns),
            })
        });
        loads.collect()
    }

    /// A handler on the shard's thread took so long for what it was handed.
    pub fn note_handled(&mut self, consumer: ConsumerId, took_ns: u64) {
        if let Some(topic) = self.attachment(consumer).map(|it| self.sub(it.sub).topic) {
            self.topic_mut(topic).load.handled_ns += took_ns;
        }
    }

    /// Takes note that a topic is hot: its subscriptions are explained by it for a while.
    pub fn set_hot(&mut self, topic: &str, hot: HotTopic) {
        if let Some(&index) = self.names.get(topic) {
            let load = &mut self.topic_mut(index).load;
            let before = load.hot(hot.since_ns);
            let since_ns = before.map_or(hot.since_ns, |before| before.since_ns);
            load.hot = Some(HotTopic { since_ns, ..hot });
        }
    }

    /// The topic does something in this turn.
    #[inline]
    pub(crate) fn note_busy(&mut self, topic: TopicId) {
        if let Some(state) = self.topics[topic.0 as usize].as_mut()
            && !state.load.listed
        {
            state.load.listed = true;
            self.busy.push(topic.0);
        }
    }
}
