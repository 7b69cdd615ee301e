//! The connection from an engine's library handles to the catalog of its server, if one is running.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use crossbeam_channel::Sender;
use pelton_shard::{Kv, ReplyFrom, log, reply};

use super::Worker;
use super::jobs::queue::{Job, Reach};
use crate::error::Refusal;
use crate::topic::TopicPath;

/// Tells an engine's server what the program does to topics. Cheap to clone, and does not keep a
/// server running.
#[derive(Clone, Debug, Default)]
pub struct Link(Arc<State>);

#[derive(Debug, Default)]
struct State {
    is_acquired: AtomicBool,
    jobs: ArcSwap<Weak<Sender<Job>>>,
    database: ArcSwap<Weak<Kv>>,
}

/// The right to be the only server of an engine, until this is dropped.
#[derive(Debug)]
pub struct LinkGuard(Link);

impl Link {
    /// Returns `None` while another server has the engine.
    #[must_use]
    pub fn acquire(&self) -> Option<LinkGuard> {
        let is_taken = self.0.is_acquired.swap(true, Ordering::AcqRel);
        (!is_taken).then(|| LinkGuard(self.clone()))
    }

    /// Returns the server's open database, for a backup.
    #[must_use]
    pub fn database(&self) -> Option<Kv> {
        self.0.database.load().upgrade().as_deref().cloned()
    }

    /// Reports that the program has opened a topic, or all its partitions. The channel closes once
    /// clients see them, with the policies that they inherit.
    #[must_use]
    pub fn opened(&self, topic: &str) -> Option<ReplyFrom<()>> {
        self.send(topic, Worker::on_opened)
    }

    /// Reports that the program has deleted a topic. The channel closes once its records are gone.
    #[must_use]
    pub fn deleted(&self, topic: &str) -> Option<ReplyFrom<()>> {
        self.send(topic, Worker::on_deleted)
    }

    fn send(
        &self,
        topic: &str,
        job: fn(&mut Worker, &TopicPath) -> Result<(), Refusal>,
    ) -> Option<ReplyFrom<()>> {
        let jobs = self.0.jobs.load().upgrade()?;
        let reach = TopicPath::parse(topic).map_or(Reach::Nothing, |it| Reach::of(&it.name));
        let (topic, (done, receiver)) = (topic.to_owned(), reply());
        let job = move |worker: &mut Worker| {
            // The program's own call has succeeded, and must not fail because of the server.
            if let Some(path) = worker.shards.path_of(&topic)
                && let Err(Refusal { text, .. }) = job(worker, &path)
            {
                log!(
                    WARN,
                    "catalog_failed",
                    "clients may see an old state of {topic:?}: {text}"
                );
            }
            worker.update_admission();
            done.send(());
        };
        jobs.send((reach, Box::new(job))).ok().map(|()| receiver)
    }
}

impl LinkGuard {
    pub(super) fn connect(&self, jobs: &Arc<Sender<Job>>, database: Weak<Kv>) {
        let state = &self.0.0;
        state.jobs.store(Arc::new(Arc::downgrade(jobs)));
        state.database.store(Arc::new(database));
    }
}

impl Drop for LinkGuard {
    fn drop(&mut self) {
        self.0.0.is_acquired.store(false, Ordering::Release);
    }
}
