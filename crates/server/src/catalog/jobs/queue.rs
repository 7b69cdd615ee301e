//! The order of the catalog's jobs.
//!
//! The jobs of one namespace run one at a time, in order. A job that visits many topics pauses between
//! batches, and takes turns with the jobs of other namespaces.

use std::collections::VecDeque;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, after, bounded, never, select};
use pelton_shard::spawn_named;

use crate::catalog::Worker;
use crate::topic::{namespace_of, tenant_of};

/// Each paused job has a thread. At this limit, new jobs with a scope wait until one has finished.
const PAUSED_MAX: usize = 128;

/// The longest time for which a job that waits for a reply keeps the worker from other jobs.
const IDLE_TURN: Duration = Duration::from_millis(1);

pub(in crate::catalog) const THREAD_NAME: &str = "pelton-catalog";

/// The scope of a job's exclusive access.
#[derive(Clone, Debug)]
pub(in crate::catalog) enum Reach {
    /// It may run while any other job is half done.
    Nothing,
    /// A tenant or a namespace.
    Within(String),
}

impl Reach {
    /// Takes a tenant, a namespace or a full topic name, which stands for its namespace.
    pub(in crate::catalog) fn of(name: &str) -> Reach {
        Reach::Within(match name.contains("://") {
            true => namespace_of(name).to_owned(),
            false => name.to_owned(),
        })
    }

    fn overlaps(&self, other: &Reach) -> bool {
        match (self, other) {
            (Reach::Within(a), Reach::Within(b)) => {
                a == b || tenant_of(a) == b || tenant_of(b) == a
            }
            _ => false,
        }
    }
}

pub(in crate::catalog) type Job = (Reach, Box<dyn FnOnce(&mut Worker) + Send>);

/// The jobs that have not finished. The default queue receives none, so none runs during recovery.
#[derive(Default)]
pub(in crate::catalog) struct Queue {
    incoming: Option<Receiver<Job>>,
    /// The jobs that were received during a pause. They are older than those in the channel.
    waiting: VecDeque<Job>,
    /// The paused jobs, in the order of their next turns. Sending the worker resumes one.
    paused: VecDeque<(Reach, Sender<Worker>)>,
}

impl Queue {
    pub(in crate::catalog) fn connect(&mut self, incoming: Receiver<Job>) {
        self.incoming = Some(incoming);
    }

    /// Adds a job ahead of all that wait.
    pub(in crate::catalog) fn push_front(&mut self, job: Job) {
        self.waiting.push_front(job);
    }

    /// Returns whether a paused job has exclusive access to a part of `reach`.
    pub(super) fn is_held(&self, reach: &Reach) -> bool {
        self.paused.iter().any(|it| it.0.overlaps(reach))
    }

    /// Finds the first waiting job that may start.
    fn first_ready(&self) -> Option<usize> {
        // A job of a whole tenant can start only when none of its namespaces is held. Later jobs of
        // those namespaces wait behind it, or they could keep it waiting forever.
        let mut tenants: Vec<&Reach> = Vec::new();
        self.waiting.iter().position(|(reach, _)| {
            let waits = self.is_held(reach) || tenants.iter().any(|it| it.overlaps(reach));
            if matches!(reach, Reach::Within(name) if !name.contains('/')) {
                tenants.push(reach);
            }
            !waits && (self.paused.len() < PAUSED_MAX || matches!(reach, Reach::Nothing))
        })
    }

    /// Removes the first waiting job that may start.
    pub(super) fn pop(&mut self) -> Option<Job> {
        self.waiting.remove(self.first_ready()?)
    }

    /// Returns whether no job waits or is paused.
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.paused.is_empty()
    }

    /// Returns the number of jobs that have been received and have not started.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn any_paused(&self) -> bool {
        !self.paused.is_empty()
    }

    /// Puts the running job last in line, and returns the channel on which it gets the worker back.
    /// Returns `None` if no other job can run, so that it just continues.
    ///
    /// If a waiting job may start, a new thread gets the next turn and calls `start` with the worker.
    pub(super) fn pause(&mut self, reach: Reach, start: fn(Worker)) -> Option<Receiver<Worker>> {
        self.waiting
            .extend(self.incoming.iter().flat_map(Receiver::try_iter));
        let (resume, resumed) = bounded(1);
        self.paused.push_back((reach, resume));
        if self.first_ready().is_some() {
            let (first_turn, started) = bounded(1);
            let spawned = spawn_named(THREAD_NAME, move || {
                if let Ok(worker) = started.recv() {
                    start(worker);
                }
            });
            // If no thread can be created, the jobs keep waiting until a later pause or the end of this job.
            if spawned.is_ok() {
                self.paused.push_front((Reach::Nothing, first_turn));
            }
        }
        if self.paused.len() == 1 {
            self.paused.clear();
            return None;
        }
        Some(resumed)
    }

    /// Removes the first paused job, and returns the channel that resumes it.
    pub(super) fn next_turn(&mut self) -> Sender<Worker> {
        self.paused
            .pop_front()
            .expect("the first thread is paused")
            .1
    }

    /// Blocks until `woken` receives or a job arrives. While there are other jobs, it returns after
    /// [`IDLE_TURN`] at the latest, so that the caller can give them a turn.
    pub(super) fn wait(&mut self, woken: &Receiver<()>) {
        let incoming = self.incoming.clone().unwrap_or_else(never);
        let turn = match self.is_empty() {
            true => never(),
            false => after(IDLE_TURN),
        };
        select! {
            recv(woken) -> _ => {}
            recv(turn) -> _ => {}
            recv(incoming) -> job => match job {
                Ok(job) => self.waiting.push_back(job),
                // A closed channel is always ready, and would make every later call return at once.
                Err(_) => self.incoming = None,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_waits_for_earlier_ones_of_its_namespace_and_tenant() {
        let mut queue = Queue::default();
        let named = ["persistent://a/x/t", "a/y", "a", "a/z", "b"].map(Reach::of);
        for reach in named.into_iter().chain([Reach::Nothing]) {
            queue.waiting.push_back((reach, Box::new(|_| ())));
        }
        queue.paused.push_back((Reach::of("a/x"), bounded(1).0));
        for expected in [
            r#"[Within("a/y"), Within("b"), Nothing]"#,
            r#"[Within("a/x"), Within("a"), Within("a/z")]"#,
        ] {
            let order = Vec::from_iter(std::iter::from_fn(|| Some(queue.pop()?.0)));
            assert_eq!(format!("{order:?}"), expected);
            queue.paused.clear();
        }
    }
}
