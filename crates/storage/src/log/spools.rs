//! Lets the senders of a log write to [spools](crate::shared_tail::spool), and folds their entries into it.

use crate::entry::{EntryMeta, TopicKey, TopicSlot};
use crate::log::Log;
use crate::shared_tail::spool::SpoolSource;
use crate::store::Store;
use crate::topic::table::Topics;

type LoadedEntry = (EntryMeta, Box<[u8]>);

/// The parts of a log that its spools change.
#[derive(Debug)]
pub struct Spooling<'a> {
    topics: &'a Topics,
    store: Option<&'a mut Store>,
    ack_delay_ns: u64,
}

impl Log {
    /// Returns its side of the spools.
    #[inline(always)]
    pub fn spooling(&mut self) -> Spooling<'_> {
        Spooling {
            topics: &self.topics,
            store: self.store.as_mut().map(|it| -> &mut Store { it }),
            ack_delay_ns: self.options.ack_delay_ns,
        }
    }
}

impl Spooling<'_> {
    /// Gives each later tail with a watermark a [spooler](crate::SharedTail::spooler). No spool of an earlier run may be
    /// left.
    pub fn enable(&mut self, source: Box<dyn SpoolSource>) {
        if let Some(store) = &mut self.store {
            store.use_spools(source);
        }
    }

    /// Takes a topic's entries that were [loaded](crate::StoredTails::load_spools), each with its body, instead of replaying them.
    pub fn take_loaded(&mut self) -> Option<(TopicKey, Vec<LoadedEntry>)> {
        let missing = self.store.as_mut()?.missing_mut();
        let key = missing.first_topic()?;
        let entries = missing.take(key)?.entries.into_iter();
        Some((key, entries.map(|(meta, body, _)| (meta, body)).collect()))
    }

    /// Returns whether a sender has filled half of a spool since the last call. The caller then has to reconcile all
    /// tails with a watermark, and call [`Spooling::fold`].
    pub fn take_fold_request(&mut self) -> bool {
        let folds = self.store.as_mut().and_then(|it| it.folds_mut());
        folds.is_some_and(|it| it.begin_rounds())
    }

    /// Has the reconciled entries committed that were left to their senders.
    pub fn fold(&mut self) {
        if let Some(store) = &mut self.store {
            store.fold();
        }
    }

    /// Has the acks so far synced without waiting for the ack delay.
    pub fn sync_acks(&mut self) {
        if let Some(store) = &mut self.store {
            store.writer_mut().sync_acks();
        }
    }

    /// Returns [`Options::ack_delay_ns`](crate::Options::ack_delay_ns).
    #[must_use]
    pub fn ack_delay_ns(&self) -> u64 {
        self.ack_delay_ns
    }

    /// Sets whether a sender that has written to a spool notifies the shard. Returns `false` if it should have, so that
    /// the tail has to be reconciled.
    #[must_use]
    pub fn set_needs_notice(&mut self, slot: TopicSlot, needs_notice: bool) -> bool {
        let tail = (self.topics.get(slot)).and_then(|it| Some((it.ready(), it.watermarked()?)));
        tail.is_none_or(|(ready, it)| it.set_needs_notice(needs_notice, ready))
    }

    /// Makes the next append that its sender does not undertake [tell the shard](crate::Appender::wake). Returns
    /// `false` if the tail has to be reconciled first.
    #[must_use]
    pub fn watch_not_undertaken(&mut self, slot: TopicSlot) -> bool {
        self.topics.get(slot).is_some_and(|topic| {
            let end = topic.buffers().watch_after_appends();
            let tail = topic.watermarked();
            (end.zip(tail))
                .is_some_and(|(end, it)| end == topic.end() || it.is_undertaken_below(end))
        })
    }
}
