//! Key compaction: starts jobs on request or at a topic's threshold, and knows how they ended.
//!
//! The admin thread drives the jobs and other threads compute for them, so a shard only reads entries
//! and records acks. The outcome of the last job is stored in the properties of
//! [`COMPACTION_SUBSCRIPTION`].

mod job;
mod record;
mod scan;
mod scratch;
mod sort;
mod table;
mod updates;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Duration;

use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{
    COMPACTION_SUBSCRIPTION, FoundTopic, InitialPosition, Request, SubscriptionOp,
};
use pelton_shard::{Clock, ShardCall, log};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::{task, time};

use super::response::{HttpError, Result};
use crate::state::Shared;
use job::Target;
use scan::Progress;
use scratch::Scratch;

/// The property with the last entry that a finished job covered, as `ledger:entry`.
const HORIZON: &str = "compactedThrough";

/// The property with the reason why the last job has not finished. It is set at the start, since a job
/// that is killed cannot set it.
const ERROR: &str = "lastError";
const INTERRUPTED: &str = "the compaction was interrupted; start it again";

/// The shortest pause between checks of the thresholds, and that after a failure.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
const FAILURE_PAUSE: Duration = Duration::from_secs(60);

/// How often the key tables of deleted views are dropped.
const PRUNE_PAUSE: Duration = Duration::from_secs(60);

/// A job that has at most this much to read is a short one.
const SHORT_JOB_BYTES: u64 = 4 << 20;

/// One short and one long job run at a time, which bounds their memory. The servers of a node share this.
#[derive(Default)]
pub(super) struct Turns {
    short: Mutex<()>,
    long: Mutex<()>,
}

/// The state of a topic's last job. The order matters: a partitioned topic reports the last variant
/// that any of its partitions has.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Status {
    Success,
    NotRun,
    Error(String),
    Running,
}

/// The compaction jobs of a server.
pub(super) struct Compactor {
    shared: Arc<Shared>,
    /// The topics whose job is running or waits for its turn.
    running: RefCell<BTreeSet<String>>,
    turns: Rc<Turns>,
    /// The result of each topic's last job. It is valid while the view has this [`HORIZON`].
    finished: RefCell<BTreeMap<String, (Position, Progress)>>,
    /// The file of all key tables, while there are any.
    tables: RefCell<Weak<Scratch>>,
}

/// Lists a topic as running until it is dropped.
struct Job {
    compactor: Rc<Compactor>,
    topic: String,
}

impl Compactor {
    pub(super) fn new(shared: Arc<Shared>, turns: Rc<Turns>) -> Rc<Compactor> {
        Rc::new(Compactor {
            shared,
            running: RefCell::default(),
            turns,
            finished: RefCell::default(),
            tables: RefCell::default(),
        })
    }

    pub(super) async fn status(&self, topic: &str) -> Result<Status> {
        let was_running = self.is_running(topic);
        let found = self.target(topic).find().await?;
        Ok(match (property(&found, ERROR), property(&found, HORIZON)) {
            _ if was_running || self.is_running(topic) => Status::Running,
            (Some(reason), _) => Status::Error(reason.to_owned()),
            (None, Some(_)) => Status::Success,
            (None, None) => Status::NotRun,
        })
    }

    /// Starts a job for each topic, or for none if one of them has a job.
    pub(super) async fn start(self: &Rc<Self>, topics: Vec<String>) -> Result<()> {
        let jobs = topics.into_iter().map(|topic| self.try_begin(topic));
        for job in jobs.collect::<Result<Vec<_>>>()? {
            let progress = job.prepare().await?;
            task::spawn_local(job.run(progress));
        }
        Ok(())
    }

    /// Compacts the topics that have grown by their threshold. Never returns.
    pub(super) async fn enforce_thresholds(self: Rc<Self>, clock: Clock) {
        let (mut pause, mut tasks) = (CHECK_PAUSE, task::JoinSet::new());
        tasks.spawn_local(Rc::clone(&self).prune());
        loop {
            time::sleep(pause).await;
            let ended = std::iter::from_fn(|| tasks.try_join_next());
            if ended.filter(|it| !matches!(it, Ok(true))).count() > 0 {
                time::sleep(FAILURE_PAUSE).await;
            }
            let began_ns = clock.now_ns();
            let due = self.due_topics().await.unwrap_or_default();
            // However many topics there are, checking them takes 1% of the time.
            pause = CHECK_PAUSE.max(100 * Duration::from_nanos(clock.now_ns() - began_ns));
            pause = pause.min(FAILURE_PAUSE);
            for job in due.into_iter().filter_map(|it| self.try_begin(it).ok()) {
                match job.prepare().await {
                    Ok(progress) => drop(tasks.spawn_local(job.run(progress))),
                    Err(_) => pause = FAILURE_PAUSE,
                }
            }
        }
    }

    /// Drops the key tables of deleted topics and views. Never returns.
    async fn prune(self: Rc<Self>) -> bool {
        loop {
            time::sleep(PRUNE_PAUSE).await;
            let topics = Vec::from_iter(self.finished.borrow().keys().cloned());
            for topic in topics {
                let is_gone = match self.target(&topic).find().await {
                    Ok(found) => !found
                        .subscription_settings
                        .properties
                        .contains_key(COMPACTION_SUBSCRIPTION),
                    Err(error) => error.is_not_found(),
                };
                if is_gone {
                    self.finished.borrow_mut().remove(&topic);
                }
            }
        }
    }

    fn no_progress(&self) -> Progress {
        let scratch = self.tables.borrow().upgrade();
        let scratch = scratch.unwrap_or_else(|| Scratch::new(self.shared.scratch_dir.as_ref()));
        self.tables.replace(Arc::downgrade(&scratch));
        Progress::new(scratch)
    }

    async fn due_topics(&self) -> Result<Vec<String>> {
        let mut due = Vec::new();
        if self.shared.catalog.any_policies() {
            for (topic, threshold) in self.shared.catalog.compaction_thresholds().await?? {
                // A topic that was deleted meanwhile must not hold up the others.
                if !self.is_running(&topic)
                    && self.new_bytes(&topic).await.is_ok_and(|it| it > threshold)
                {
                    due.push(topic);
                }
            }
        }
        Ok(due)
    }

    /// Returns the size of the entries that no finished job has covered.
    async fn new_bytes(&self, topic: &str) -> Result<u64> {
        let target = self.target(topic);
        let after = horizon_of(&target.find().await?);
        target
            .call(|topic| ShardCall::bytes_after(topic, after))
            .await
    }

    fn try_begin(self: &Rc<Self>, topic: String) -> Result<Job> {
        if !self.running.borrow_mut().insert(topic.clone()) {
            let reason = format!("topic {topic:?} is being compacted already");
            return Err(HttpError::conflict(reason));
        }
        let compactor = Rc::clone(self);
        Ok(Job { compactor, topic })
    }

    fn is_running(&self, topic: &str) -> bool {
        self.running.borrow().contains(topic)
    }

    fn target<'a>(&'a self, name: &'a str) -> Target<'a> {
        let shared = &self.shared;
        Target { shared, name }
    }
}

impl Job {
    fn target(&self) -> Target<'_> {
        self.compactor.target(&self.topic)
    }

    /// From here on, the topic keeps its messages for the job. Returns where the job can start.
    async fn prepare(&self) -> Result<Progress> {
        self.change_view(SubscriptionOp::Create(InitialPosition::Earliest))
            .await?;
        let horizon = horizon_of(&self.target().find().await?);
        self.record(ERROR, INTERRUPTED.to_owned()).await?;
        let finished = self.compactor.finished.borrow_mut().remove(&self.topic);
        if let Some((_, progress)) = finished.filter(|it| Some(it.0) == horizon) {
            match progress.relies_on() {
                Some(entry) if !self.target().has(entry, 0).await? => {}
                _ => return Ok(progress),
            }
        }
        Ok(self.compactor.no_progress())
    }

    /// Returns whether it succeeded.
    async fn run(self, progress: Progress) -> bool {
        let Err(error) = self.compact(progress).await else {
            return true;
        };
        let (topic, reason) = (&self.topic, error.into_reason());
        log!(
            WARN,
            "compaction_failed",
            "compacting {topic:?} failed: {reason}"
        );
        // If this fails too, the job counts as interrupted.
        let _ = self.record(ERROR, reason).await;
        false
    }

    async fn compact(&self, progress: Progress) -> Result<()> {
        let unread = |topic| ShardCall::bytes_after(topic, progress.last_read());
        let _turn = match self.target().call(unread).await? {
            ..=SHORT_JOB_BYTES => self.compactor.turns.short.lock().await,
            _ => self.compactor.turns.long.lock().await,
        };
        let Some(horizon) = self.find_prepared().await?.last else {
            return self.record(HORIZON, "-1:-1".to_owned()).await;
        };
        let progress = job::compact(self.target(), progress, horizon).await?;
        self.find_prepared().await?;
        self.record(HORIZON, horizon.to_string()).await?;
        if progress.can_be_kept() {
            let mut finished = self.compactor.finished.borrow_mut();
            finished.insert(self.topic.clone(), (horizon, progress));
        }
        Ok(())
    }

    /// Fails unless the topic still has the view that was prepared. A new one can have messages that
    /// the job takes for removed.
    async fn find_prepared(&self) -> Result<FoundTopic> {
        let found = self.target().find().await?;
        match property(&found, ERROR) {
            Some(_) => Ok(found),
            None => Err(HttpError::conflict(
                "the view was deleted during the compaction",
            )),
        }
    }

    /// Replaces the properties by this one.
    async fn record(&self, name: &str, value: String) -> Result<()> {
        let properties = [(name.to_owned(), value)].into();
        self.change_view(SubscriptionOp::SetProperties(properties))
            .await
    }

    async fn change_view(&self, op: SubscriptionOp) -> Result<()> {
        let request = |topic| Request::Subscription(topic, COMPACTION_SUBSCRIPTION.to_owned(), op);
        self.target().call(request).await.map(drop)
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.compactor.running.borrow_mut().remove(&self.topic);
    }
}

fn property<'a>(topic: &'a FoundTopic, name: &str) -> Option<&'a str> {
    Some(
        topic
            .subscription_settings
            .properties
            .get(COMPACTION_SUBSCRIPTION)?
            .get(name)?,
    )
}

/// Returns the last entry that the topic's last job has covered, if that has finished.
pub(super) fn horizon_of(topic: &FoundTopic) -> Option<Position> {
    let (ledger, entry) = property(topic, HORIZON)?.split_once(':')?;
    Some(Position {
        ledger: ledger.parse().ok()?,
        entry: entry.parse().ok()?,
    })
}
