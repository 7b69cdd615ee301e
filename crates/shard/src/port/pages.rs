//! Walks over all topics of a shard, one page per request.
//!
//! The caller asks for the next page and holds the result, so a turn does a bounded amount of work
//! however many topics there are. Each topic is seen at most once, but not all at the same instant.
//!
//! Pages are copied, not kept, so that the shard reuses one page's memory. Otherwise its heap would
//! grow by the whole result, and faulting that in and reclaiming it takes milliseconds of a turn.

use pelton_broker::{
    BrokerStats, Delivered, Explanation, Paged, Reply, Request, ShardOp, StorageStats, TopicStats,
    TopicSummary,
};

use super::memory::MemoryStats;
use super::{Control, NoReply, Ports, PushError, ReplyTo, ShardHandle, ShardStats, reply};

/// A shard's statistics, and the deliveries of its topics.
#[derive(Debug)]
pub struct ShardTotals {
    /// The statistics.
    pub stats: ShardStats,
    /// In the order of the topics in `stats`.
    pub(crate) delivered: Vec<Delivered>,
}

impl ShardTotals {
    /// Removes the topics from the statistics, and returns each with its deliveries.
    pub fn take_topics(&mut self) -> impl Iterator<Item = (TopicStats, Delivered)> + use<> {
        let topics = std::mem::take(&mut self.stats.broker.topics);
        topics.into_iter().zip(std::mem::take(&mut self.delivered))
    }
}

impl ShardHandle {
    /// Adds the remaining topics to the reply to [`Control::Stats`].
    ///
    /// # Errors
    /// Fails if the shard stops.
    pub async fn complete_stats(&self, first: Paged<ShardTotals>) -> Result<ShardStats, NoReply> {
        Ok(self.complete(first).await?.stats)
    }

    async fn complete(&self, first: Paged<ShardTotals>) -> Result<ShardTotals, NoReply> {
        let (mut all, mut next) = (first.content, first.next);
        while let Some(after) = next {
            let Reply::StatsPage(page) = self
                .ask(Request::Shard(ShardOp::StatsPage { after }))
                .await?
            else {
                return Err(NoReply);
            };
            next = page.next;
            let (broker, delivered) = page.content;
            append(&mut all.stats.broker, broker);
            all.delivered.extend_from_slice(&delivered);
        }
        all.stats.notes.extend(damage_notes(&all.stats.broker));
        Ok(all)
    }

    /// Returns the statistics of every topic, and the metrics since the shard started. The first
    /// request is sent immediately.
    pub fn totals(&self) -> impl Future<Output = Result<ShardTotals, NoReply>> + use<> {
        let (shard, spare) = (self.clone(), Box::default());
        let first = self.call(|reply| Control::Totals { spare, reply });
        async move { shard.complete(first.await?).await }
    }

    /// Lists every topic. One that is leaving the shard may be listed more than once. The first
    /// request is sent immediately.
    pub fn topics(&self) -> impl Future<Output = Result<Vec<TopicSummary>, NoReply>> + use<> {
        let (shard, after) = (self.clone(), String::new());
        let mut reply = self.ask(Request::Shard(ShardOp::SummariesPage { after }));
        async move {
            let mut all = Vec::new();
            while let Reply::SummariesPage(page) = reply.await? {
                all.extend_from_slice(&page.content);
                let Some(after) = page.next else {
                    return Ok(all);
                };
                reply = shard.ask(Request::Shard(ShardOp::SummariesPage { after }));
            }
            Err(NoReply)
        }
    }

    /// Explains every stalled subscription. The first request is sent immediately.
    pub fn explain_all(&self) -> impl Future<Output = Result<Vec<Explanation>, NoReply>> + use<> {
        let (shard, after) = (self.clone(), String::new());
        let mut reply = self.ask(Request::Shard(ShardOp::ExplainPage { after }));
        async move {
            let mut all = Vec::new();
            while let Reply::ExplainPage(page) = reply.await? {
                all.extend_from_slice(&page.content);
                let Some(after) = page.next else {
                    return Ok(all);
                };
                reply = shard.ask(Request::Shard(ShardOp::ExplainPage { after }));
            }
            Err(NoReply)
        }
    }

    /// Passes the names of all topics to `each`, in order and a page at a time.
    ///
    /// # Errors
    /// Fails if the shard stops.
    pub async fn topic_names(&self, mut each: impl FnMut(Vec<String>)) -> Result<(), NoReply> {
        let mut next = Some(String::new());
        while let Some(after) = next {
            let Reply::NamesPage(page) = self
                .ask(Request::Shard(ShardOp::NamesPage { after }))
                .await?
            else {
                return Err(NoReply);
            };
            next = page.next;
            each(page.content.clone());
        }
        Ok(())
    }

    /// Returns the shard's disk use and collection work. The request is sent immediately.
    pub fn storage_stats(&self) -> impl Future<Output = Result<StorageStats, NoReply>> + use<> {
        let reply = self.ask(Request::Shard(ShardOp::StorageStats));
        async move {
            match reply.await? {
                Reply::StorageStats(stats) => Ok(*stats),
                _ => Err(NoReply),
            }
        }
    }

    /// Returns the shard's memory by use. The request is sent immediately.
    pub fn memory_stats(&self) -> impl Future<Output = Result<MemoryStats, NoReply>> + use<> {
        self.call(Control::Memory)
    }

    /// Sends a control item, through the overflow queue if the lane is full.
    pub(crate) fn call<T, F: FnOnce(ReplyTo<T>) -> Control>(
        &self,
        control: F,
    ) -> impl Future<Output = Result<T, NoReply>> + use<T, F> {
        let (to, from) = reply();
        if let Err(PushError::Full(control)) = self.control(control(to)) {
            let _stopped = self.keep_control(control);
        }
        from
    }

    /// Sends a request that the broker never refuses.
    fn ask(&self, request: Request) -> impl Future<Output = Result<Reply, NoReply>> + use<> {
        let reply = self.send_request(request, Ports::None);
        async move { reply.await?.map_err(|_| NoReply) }
    }
}

fn append(all: &mut BrokerStats, page: BrokerStats) {
    all.topics.extend_from_slice(&page.topics);
    let sums = all.tokens.iter_mut().flatten();
    for (sum, part) in sums.zip(page.tokens.into_iter().flatten()) {
        sum.debt = sum.debt.saturating_add(part.debt);
        sum.leased = sum.leased.saturating_add(part.leased);
    }
}

/// Returns a note for each subscription that skipped unreadable entries.
fn damage_notes(broker: &BrokerStats) -> impl Iterator<Item = String> {
    broker.topics.iter().flat_map(|topic| {
        topic.subscriptions.iter().filter_map(|sub| {
            let first = sub.first_damaged?;
            Some(format!(
                "topic {:?}: {} entries of subscription {:?} cannot be read and were skipped, the \
                 first at ledger {}, entry {}; `pelton log verify` lists the damaged files",
                topic.name, sub.damaged_entries, sub.name, first.ledger, first.entry
            ))
        })
    })
}
