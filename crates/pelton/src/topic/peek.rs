//! Listing the unacked messages of a subscription.

use pelton_control::backlog::PageReader;

use super::Topic;
use crate::error::{Action, Error, ErrorKind};
use crate::pending::Pending;
use crate::{Jobs, Page, PageStart};

impl Topic {
    /// Returns up to `count` unacked messages of a subscription, each with its state, attempts, due time
    /// and last error. It delivers nothing and uses no attempt. Blocks for the reads.
    ///
    /// Pass `None` for the first page, and then each page's [`next`](Page::next). A page also ends with the
    /// message that brings it to about 8 MiB. Damaged entries are left out. To find the jobs of a
    /// [key](Jobs::Key), the call may have to go through the index of the whole backlog.
    ///
    /// # Errors
    /// Fails if `count` is 0, the subscription does not exist or a read fails. [`Jobs::At`] needs
    /// [one partition](Topic#partitions).
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let hooks = engine.topic("hooks").open()?;
    /// # hooks.create_subscription("deliver", pelton::InitialPosition::Earliest)?;
    /// # hooks.sender().open()?.store(pelton::Message::new("paid").key("acme"))?;
    /// use pelton::consumers::Jobs;
    ///
    /// let mut from = None;
    /// loop {
    ///     let page = hooks.peek("deliver", Jobs::key("acme"), from, 100)?;
    ///     for job in &page.messages {
    ///         println!("{} {:?} {:?}", job.position, job.state, job.error);
    ///     }
    ///     from = page.next;
    ///     if from.is_none() {
    ///         break;
    ///     }
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn peek(
        &self,
        subscription: &str,
        jobs: Jobs<'_>,
        from: Option<PageStart>,
        count: usize,
    ) -> Result<Page, Error> {
        let begin = || self.begin_peek(subscription, jobs, from, count);
        self.call(
            |topic| Action::Cursor(topic, subscription.to_owned()),
            begin,
        )
    }

    /// The non-blocking form of [`Topic::peek`]. It advances while it is polled.
    pub fn begin_peek(
        &self,
        subscription: &str,
        jobs: Jobs<'_>,
        from: Option<PageStart>,
        count: usize,
    ) -> Pending<Result<Page, Error>> {
        let (all, name) = (self.all.clone(), subscription.to_owned());
        let jobs = self.own(jobs);
        Pending::of_future(all.wait_policy(), async move {
            let action = |topic: &str| Action::Cursor(topic.to_owned(), name.clone());
            let mut reader = page_reader(count, &action(all.name()))?;
            let (jobs, mut start) = (jobs?, from.unwrap_or_default());
            while reader.page.next.is_none()
                && let Some(it) = all.get(start.partition).await
            {
                let filled = reader.fill(it.shards(), (&it.name, it.id), &name, jobs.get(), start);
                filled.await.map_err(|why| action(&it.name).failed(why))?;
                start = PageStart::of_partition(start.partition + 1);
            }
            Ok(reader.page)
        })
    }

    /// Copies `jobs` for a request. Fails for a position if the topic has several partitions.
    pub(super) fn own(&self, jobs: Jobs<'_>) -> Result<OwnedJobs, Error> {
        if let Jobs::At(_) = jobs {
            self.all.only("a position")?;
        }
        Ok(jobs.into())
    }
}

pub(super) fn page_reader(count: usize, action: &Action) -> Result<PageReader, Error> {
    match count {
        0 => Err(action.error(ErrorKind::Invalid, "a page needs a count of at least 1")),
        _ => Ok(PageReader::new(count)),
    }
}

/// [`Jobs`] that borrow nothing.
pub(super) enum OwnedJobs {
    Key(Vec<u8>),
    Other(Jobs<'static>),
}

impl From<Jobs<'_>> for OwnedJobs {
    fn from(jobs: Jobs<'_>) -> OwnedJobs {
        match jobs {
            Jobs::Key(key) => OwnedJobs::Key(key.to_vec()),
            Jobs::All => OwnedJobs::Other(Jobs::All),
            Jobs::At(position) => OwnedJobs::Other(Jobs::At(position)),
        }
    }
}

impl OwnedJobs {
    pub(super) fn get(&self) -> Jobs<'_> {
        match self {
            OwnedJobs::Key(key) => Jobs::Key(key),
            OwnedJobs::Other(jobs) => *jobs,
        }
    }
}
