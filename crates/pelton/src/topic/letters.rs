//! Listing, returning and discarding dead letters.

use std::convert::identity;

use pelton_control::letters::{Fate, Settlement, Store, stores};
use pelton_shard::Caller;

use super::Topic;
use super::peek::{OwnedJobs, page_reader};
use crate::error::{Action, Error, ErrorKind, Failure};
use crate::partitions::Partitions;
use crate::pending::Pending;
use crate::port::{RequestError, ShardCall};
use crate::shards::Shards;
use crate::{Jobs, Letters, Page, PageStart};

const LISTING: &str = "listing";

impl Topic {
    /// Like [`Topic::peek`], for the [dead letters](crate::policy#dead-letters) of a subscription that are
    /// neither returned nor discarded. Each has its cause and last error in
    /// [`dead_letter`](crate::consumers::PeekedMessage::dead_letter).
    ///
    /// On a dead-letter topic, this call and the next two cover the letters that wait in `subscription`,
    /// whatever their source. That is the way to reach letters in a topic or a subscription that the
    /// [policy](crate::Policy::dead_letter) no longer names.
    ///
    /// # Errors
    /// Fails if `count` is 0, the subscription does not exist or a read fails.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let hooks = engine.topic("hooks").open()?;
    /// # let mut consumer = hooks.subscribe("deliver").open()?;
    /// # hooks.sender().open()?.store(pelton::Message::new("paid").key("acme"))?;
    /// # consumer.recv_message()?.reject();
    /// use pelton::consumers::Jobs;
    /// use pelton::policy::Letters;
    ///
    /// let page = hooks.peek_dead_letters("deliver", Jobs::All, None, 100)?;
    /// assert_eq!(page.messages[0].payload, b"paid");
    /// assert_eq!(hooks.return_dead_letters("deliver", Letters::key("acme"))?, 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn peek_dead_letters(
        &self,
        subscription: &str,
        jobs: Jobs<'_>,
        from: Option<PageStart>,
        count: usize,
    ) -> Result<Page, Error> {
        let begin = || self.begin_peek_dead_letters(subscription, jobs, from, count);
        self.call(|topic| Action::Letters(LISTING, topic), begin)
    }

    /// The non-blocking form of [`Topic::peek_dead_letters`]. It advances while it is polled.
    pub fn begin_peek_dead_letters(
        &self,
        subscription: &str,
        jobs: Jobs<'_>,
        from: Option<PageStart>,
        count: usize,
    ) -> Pending<Result<Page, Error>> {
        let (all, name) = (self.all.clone(), subscription.to_owned());
        let jobs = OwnedJobs::from(jobs);
        Pending::of_future(all.wait_policy(), async move {
            let action = Action::Letters(LISTING, all.name().to_owned());
            let mut reader = page_reader(count, &action)?;
            let stores = stores_of(&all, &name, &action).await?;
            let mut start = from.unwrap_or_default();
            while reader.page.next.is_none()
                && let Some(store) = stores.get(start.partition)
            {
                let filled = store.peek(all.first().shards(), &mut reader, jobs.get(), start);
                filled.await.map_err(|why| action.failed(why))?;
                start = PageStart::of_partition(start.partition + 1);
            }
            Ok(reader.page)
        })
    }

    /// Gives a subscription its [dead letters](Topic::peek_dead_letters) back, and returns the number of
    /// entries. Blocks until that is durable.
    ///
    /// Each letter becomes a new entry of the topic, without attempts, a delay or a deadline. No other
    /// durable subscription receives it, not even in a replay.
    ///
    /// A letter is removed once its copy is stored, and synced if the topic is durable. So a crash
    /// or a power cut loses none, but it can leave one in both topics. Concurrent calls can
    /// return a letter twice.
    ///
    /// A returned entry also counts as acked for the compacted view, and counts among the newest
    /// messages of a lossy subscription. [`Letters::All`] leaves damaged letters where they are. A
    /// letter cannot be returned if its subscription is gone, non-durable or lossy, or if its
    /// source is compacted and its subscription has no consumer or reads the compacted view.
    ///
    /// # Errors
    /// Fails, after returning the others, if a position has no letter or a source is gone, terminated
    /// or full. It also fails for an entry that is not a dead letter, and for a Pulsar message with chunks
    /// or a schema.
    pub fn return_dead_letters(
        &self,
        subscription: &str,
        letters: Letters<'_>,
    ) -> Result<u64, Error> {
        let begin = || self.begin_return_dead_letters(subscription, letters);
        self.call(|topic| Action::Letters(Fate::Return.verb(), topic), begin)
    }

    /// The non-blocking form of [`Topic::return_dead_letters`]. It advances while it is polled, and
    /// completes by itself if it is dropped.
    pub fn begin_return_dead_letters(
        &self,
        subscription: &str,
        letters: Letters<'_>,
    ) -> Pending<Result<u64, Error>> {
        self.settle(subscription, Settlement::new(Fate::Return, letters))
    }

    /// Deletes [dead letters](Topic::peek_dead_letters) of a subscription, and returns the number of
    /// entries. Blocks until that is durable.
    ///
    /// # Errors
    /// Fails if the subscription does not exist. If a position has no letter, or an entry of a dead-letter
    /// topic is none, it fails after discarding the others.
    pub fn discard_dead_letters(
        &self,
        subscription: &str,
        letters: Letters<'_>,
    ) -> Result<u64, Error> {
        let begin = || self.begin_discard_dead_letters(subscription, letters);
        self.call(|topic| Action::Letters(Fate::Discard.verb(), topic), begin)
    }

    /// The non-blocking form of [`Topic::discard_dead_letters`]. It advances while it is polled, and
    /// completes by itself if it is dropped.
    pub fn begin_discard_dead_letters(
        &self,
        subscription: &str,
        letters: Letters<'_>,
    ) -> Pending<Result<u64, Error>> {
        self.settle(subscription, Settlement::new(Fate::Discard, letters))
    }

    fn settle(&self, subscription: &str, mut it: Settlement) -> Pending<Result<u64, Error>> {
        let (all, name) = (self.all.clone(), subscription.to_owned());
        let work = async move {
            let action = Action::Letters(it.fate.verb(), all.name().to_owned());
            for store in stores_of(&all, &name, &action).await? {
                if store.is_named() && it.positions.is_some() {
                    all.only("a list of positions")?;
                }
                let applied = it.apply(all.first().shards(), &store).await;
                applied.map_err(|why| action.failed(why))?;
            }
            (it.finish()).map_err(|why| Error::new(ErrorKind::Refused, format!("{action} {why}")))
        };
        Pending::of_future(self.all.wait_policy(), work).complete_on_drop()
    }
}

async fn stores_of(all: &Partitions, name: &str, action: &Action) -> Result<Vec<Store>, Error> {
    let mut members = Vec::new();
    while let Some(partition) = all.get(members.len()).await {
        members.push(partition.name.clone());
    }
    let found = stores(all.first().shards(), &members, name).await;
    found.map_err(|why| action.failed(why))
}

impl Caller for Shards {
    type Error = Failure;

    fn call<T: Send + 'static>(
        &self,
        topic: &str,
        call: ShardCall<T>,
    ) -> impl Future<Output = Result<T, Failure>> {
        self.request(self.owner_of(topic), call, identity)
    }

    fn describe(error: Failure) -> String {
        error.describe()
    }

    fn is_not_found(error: &Failure) -> bool {
        matches!(error, Failure::Refused(RequestError::NotFound { .. }))
    }
}
