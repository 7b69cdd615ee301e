//! Keeps a topic's schemas unchanged between the check of a client's new schema and its registration.
//!
//! The client attaches in between, which can create a subscription or fence other producers. Its schema
//! must not be refused after that, so other requests that check or add a schema of the topic wait.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use crossbeam_channel::Sender;
use pelton_shard::{ReplyFrom, ReplyTo, reply};

use super::queue::{Job, Reach};
use crate::catalog::{Catalog, Worker};
use crate::error::Refusal;
use crate::topic::TopicPath;

/// The exclusive right to add the next schema of a topic. It ends when it is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    topic: String,
    jobs: Weak<Sender<Job>>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some(jobs) = self.jobs.upgrade() {
            let topic = std::mem::take(&mut self.topic);
            let release = move |worker: &mut Worker| worker.reservations.release(&topic);
            let _ = jobs.send((Reach::Nothing, Box::new(release)));
        }
    }
}

/// The reserved topics, each with the requests that wait for it. Dropping a sender wakes its request.
#[derive(Debug, Default)]
pub(in crate::catalog) struct Reservations(BTreeMap<String, Vec<ReplyTo<()>>>);

impl Reservations {
    /// Reserves a topic. Call this only in a job of [`Catalog::call_unreserved`].
    pub(in crate::catalog) fn reserve(
        &mut self,
        topic: &TopicPath,
        jobs: &Weak<Sender<Job>>,
    ) -> Reservation {
        self.0.insert(topic.parent.clone(), Vec::new());
        Reservation {
            topic: topic.parent.clone(),
            jobs: Weak::clone(jobs),
        }
    }

    /// Ends a reservation, and wakes the requests that wait for it.
    fn release(&mut self, topic: &str) {
        self.0.remove(topic);
    }

    /// Returns a future of the end of the topic's reservation, if it has one.
    fn wait(&mut self, topic: &TopicPath) -> Option<ReplyFrom<()>> {
        let waiters = self.0.get_mut(&topic.parent)?;
        let (to, from) = reply();
        waiters.push(to);
        Some(from)
    }
}

impl Catalog {
    /// Runs a job at a time when no client has reserved the topic. Partitions share their schemas, and
    /// so their reservation.
    pub(in crate::catalog) async fn call_unreserved<T: Send + 'static>(
        &self,
        topic: TopicPath,
        job: impl Fn(&mut Worker, &TopicPath) -> Result<T, Refusal> + Send + Sync + 'static,
    ) -> Result<T, Refusal> {
        let (reach, request) = (Reach::of(&topic.name), Arc::new((topic, job)));
        loop {
            let request = Arc::clone(&request);
            let attempt = self.call(reach.clone(), move |worker| {
                let (topic, job) = &*request;
                match worker.reservations.wait(topic) {
                    Some(released) => Ok(Err(released)),
                    None => job(worker, topic).map(Ok),
                }
            });
            match attempt.await?? {
                Ok(result) => return Ok(result),
                Err(released) => _ = released.await,
            }
        }
    }
}
