//! Walks over all topics of a shard, one page per request.
//!
//! The caller asks for the next page and holds the result, so a turn does a bounded amount of work
//! however many topics there are. Each topic is seen at most once, but not all at the same instant.
//!
//! Pages are copied, not kept, so that the shard reuses one page's memory. Otherwise its heap would
//! grow by the whole result, and faulting that in and reclaiming it takes milliseconds of a turn.

use pelton_broker::{BrokerStats, Explanation, Paged, StorageStats, TopicSummary};
use pelton_metrics::ShardMetrics;

use crate::port::memory::MemoryStats;
use crate::port::{
    Control, NoReply, ReplyFrom, ReplyTo, ShardCall, ShardHandle, ShardStats, reply,
};

/// Requests the page that follows a topic name.
type PageCall<T> = fn(String) -> ShardCall<Paged<T>>;

const FIRST_PAGE: Option<String> = Some(String::new());

impl ShardHandle {
    /// Returns the statistics of every topic, and the metrics since the shard started. The first
    /// request is sent immediately.
    pub fn stats(&self) -> impl Future<Output = Result<ShardStats, NoReply>> + use<> {
        let page = |after| ShardCall::stats_page(after, false);
        self.stats_pages(Box::default(), false, page)
    }

    /// Like [`ShardHandle::stats`], but takes no consumer off the fast path.
    pub fn scrape(&self) -> impl Future<Output = Result<ShardStats, NoReply>> + use<> {
        self.scrape_into(Box::default())
    }

    /// Like [`ShardHandle::scrape`], and reuses the memory of `spare`.
    pub fn scrape_into(
        &self,
        mut spare: Box<ShardMetrics>,
    ) -> impl Future<Output = Result<ShardStats, NoReply>> + use<> {
        spare.clear();
        self.stats_pages(spare, true, |after| ShardCall::stats_page(after, true))
    }

    fn stats_pages(
        &self,
        spare: Box<ShardMetrics>,
        is_scrape: bool,
        page: PageCall<BrokerStats>,
    ) -> impl Future<Output = Result<ShardStats, NoReply>> + use<> {
        let shard = self.clone();
        let first = self.ask(|reply| Control::Stats {
            spare,
            is_scrape,
            reply,
        });
        async move {
            let first = first.await?;
            let rest = shard.pages(first.next, page, first.content, |all, page| {
                append(&mut all.broker, page);
            });
            let mut all = rest.await?;
            all.notes.extend(damage_notes(&all.broker));
            Ok(all)
        }
    }

    /// Lists every topic. One that is leaving the shard may be listed more than once. The first
    /// request is sent immediately.
    pub fn topics(&self) -> impl Future<Output = Result<Vec<TopicSummary>, NoReply>> + use<> {
        self.concat(ShardCall::summaries_page)
    }

    /// Explains every stalled subscription. The first request is sent immediately.
    pub fn explain_all(&self) -> impl Future<Output = Result<Vec<Explanation>, NoReply>> + use<> {
        self.concat(ShardCall::explain_page)
    }

    /// Passes the names of all topics to `each`, in order and a page at a time.
    ///
    /// # Errors
    /// Fails if the shard stops.
    pub async fn topic_names(&self, each: impl FnMut(Vec<String>)) -> Result<(), NoReply> {
        let pages = self.pages(FIRST_PAGE, ShardCall::names_page, each, |each, page| {
            each(page.clone())
        });
        pages.await.map(drop)
    }

    /// Returns the shard's disk use and collection work. The request is sent immediately.
    pub fn storage_stats(&self) -> impl Future<Output = Result<StorageStats, NoReply>> + use<> {
        let reply = self.call(ShardCall::storage_stats());
        async move { reply.await.map_err(|_| NoReply) }
    }

    /// Returns the shard's memory by use. The first request is sent immediately.
    pub fn memory_stats(&self) -> impl Future<Output = Result<MemoryStats, NoReply>> + use<> {
        let (shard, first) = (self.clone(), self.ask(Control::Memory));
        async move {
            let Paged { content, next } = first.await?;
            let rest = shard.pages(next, ShardCall::memory_page, content, MemoryStats::include);
            rest.await
        }
    }

    /// Sends a control item, through the overflow queue if the lane is full.
    pub(crate) fn ask<T>(&self, control: impl FnOnce(ReplyTo<T>) -> Control) -> ReplyFrom<T> {
        let (to, from) = reply();
        self.send_control(control(to));
        from
    }

    fn concat<T: Clone>(
        &self,
        page: PageCall<Vec<T>>,
    ) -> impl Future<Output = Result<Vec<T>, NoReply>> + use<T> {
        self.pages(FIRST_PAGE, page, Vec::new(), |all, page| {
            all.extend_from_slice(page)
        })
    }

    /// Adds each page from `next` on to `all`. The first request is sent immediately. The broker
    /// refuses none of them.
    fn pages<T, A>(
        &self,
        next: Option<String>,
        page: PageCall<T>,
        mut all: A,
        add: fn(&mut A, &T),
    ) -> impl Future<Output = Result<A, NoReply>> + use<T, A> {
        let shard = self.clone();
        let ask = move |after| shard.call::<Paged<T>>(page(after));
        let mut pending = next.map(&ask);
        async move {
            while let Some(reply) = pending {
                let page = reply.await.map_err(|_| NoReply)?;
                add(&mut all, &page.content);
                drop(page.content);
                pending = page.next.map(&ask);
            }
            Ok(all)
        }
    }
}

fn append(all: &mut BrokerStats, page: &BrokerStats) {
    all.topics.extend_from_slice(&page.topics);
    let sums = all.tokens.iter_mut().flatten();
    for (sum, part) in sums.zip(page.tokens.iter().flatten()) {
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
