//! The order of the catalog's jobs.
//!
//! The jobs of one namespace run one at a time, in order. A job that visits many topics pauses between
//! batches, and takes turns with the jobs of other namespaces.
//!
//! A paused job keeps its thread and sends the [`Worker`] to another. So only one job runs at a time, and
//! jobs can finish in any order.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, after, bounded, never, select};
use pelton_shard::spawn_named;

use crate::catalog::Worker;
use crate::error::Refusal;
use crate::topic::{TopicPath, namespace_of, tenant_of};

/// The topics between two pauses. Their metadata writes share commits.
pub(in crate::catalog) const BATCH_TOPICS: usize = 32;

/// Each paused job has a thread. At this limit, new jobs with a scope wait until one has finished.
const PAUSED_MAX: usize = 128;

/// The longest turn of a job that only waits, while others are paused.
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
    /// Received during a pause, and so older than those in the channel.
    waiting: VecDeque<Job>,
    /// In the order of their next turns.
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
    pub(in crate::catalog) fn is_held(&self, reach: &Reach) -> bool {
        self.paused.iter().any(|it| it.0.overlaps(reach))
    }

    /// Finds the first waiting job that may start.
    fn first_ready(&self) -> Option<usize> {
        // Otherwise a tenant's namespaces could keep its own job waiting forever.
        let mut tenants: Vec<&Reach> = Vec::new();
        self.waiting.iter().position(|(reach, _)| {
            let waits = self.is_held(reach) || tenants.iter().any(|it| it.overlaps(reach));
            if matches!(reach, Reach::Within(name) if !name.contains('/')) {
                tenants.push(reach);
            }
            !waits && (self.paused.len() < PAUSED_MAX || matches!(reach, Reach::Nothing))
        })
    }

    fn pop(&mut self) -> Option<Job> {
        self.waiting.remove(self.first_ready()?)
    }
}

struct ChannelWaker(Sender<()>);

impl Wake for ChannelWaker {
    fn wake(self: Arc<Self>) {
        let _ = self.0.try_send(());
    }
}

impl Worker {
    /// Returns once no job waits or is paused.
    pub(in crate::catalog) fn finish_jobs(&mut self) {
        while !self.queue.waiting.is_empty() || !self.queue.paused.is_empty() {
            self.start_jobs();
            if !self.queue.paused.is_empty() {
                self.pause(Reach::Nothing);
            }
        }
    }

    fn start_jobs(&mut self) {
        for _ in 0..self.queue.waiting.len() {
            let Some((_, job)) = self.queue.pop() else {
                break;
            };
            job(self);
            self.update_admission();
        }
    }

    /// Starts the jobs outside `reach` that have arrived by now, and gives each paused one a turn.
    pub(in crate::catalog) fn pause(&mut self, reach: Reach) {
        let queue = &mut self.queue;
        queue
            .waiting
            .extend(queue.incoming.iter().flat_map(Receiver::try_iter));
        let (resume, resumed) = bounded(1);
        queue.paused.push_back((reach, resume));
        if queue.first_ready().is_some() {
            let (start, started) = bounded::<Worker>(1);
            let spawned = spawn_named(THREAD_NAME, move || {
                if let Ok(mut worker) = started.recv() {
                    worker.start_jobs();
                    worker.pass_on();
                }
            });
            // Without a thread, the new jobs only start later.
            if spawned.is_ok() {
                queue.paused.push_front((Reach::Nothing, start));
            }
        }
        if queue.paused.len() == 1 {
            return queue.paused.clear();
        }
        let vacant = self.vacant();
        std::mem::replace(self, vacant).pass_on();
        *self = resumed.recv().expect("another catalog job has panicked");
    }

    fn pass_on(mut self) {
        let (_, next) = (self.queue.paused.pop_front()).expect("the first thread is paused");
        let _ = next.send(self);
    }

    /// Runs the jobs outside `reach` until `future` is ready, so that a slow commit delays none of them.
    pub(in crate::catalog) fn pause_until<T>(
        &mut self,
        reach: &Reach,
        future: impl Future<Output = T>,
    ) -> T {
        let (wake, woken) = bounded(1);
        let (waker, mut future) = (Waker::from(Arc::new(ChannelWaker(wake))), pin!(future));
        let mut incoming = self.queue.incoming.clone().unwrap_or_else(never);
        loop {
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return output;
            }
            self.pause(reach.clone());
            let turn = match self.queue.paused.is_empty() && self.queue.waiting.is_empty() {
                true => never(),
                false => after(IDLE_TURN),
            };
            let received = select! {
                recv(woken) -> _ => None,
                recv(turn) -> _ => None,
                recv(incoming) -> job => Some(job),
            };
            match received {
                None => {}
                Some(Ok(job)) => self.queue.waiting.push_back(job),
                Some(Err(_)) => incoming = never(),
            }
        }
    }

    /// Runs `step` on all of `topics`, which are in one namespace. Returns the first failure.
    pub(in crate::catalog) fn in_batches(
        &mut self,
        topics: &[TopicPath],
        mut step: impl FnMut(&mut Worker, &[TopicPath]) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let mut result = Ok(());
        for batch in topics.chunks(BATCH_TOPICS) {
            if topics.len() > BATCH_TOPICS {
                self.pause(Reach::of(&batch[0].name));
            }
            result = result.and(step(self, batch));
        }
        result
    }

    /// Lists the selected topics within `reach`, or of the whole server if it has no scope.
    pub(in crate::catalog) fn list_topics(
        &mut self,
        reach: &Reach,
        selects: impl Fn(&Worker, &TopicPath) -> bool,
    ) -> Result<Vec<TopicPath>, Refusal> {
        let scope = match reach {
            Reach::Within(scope) => Some(scope.as_str()),
            Reach::Nothing => None,
        };
        self.shards.clone().topics(scope, |page| {
            // So a listing that finds nothing has not paused.
            if page.len() > BATCH_TOPICS {
                self.pause(reach.clone());
            }
            page.retain(|it| selects(self, it));
        })
    }

    /// Lists the topics of a tenant or namespace.
    pub(in crate::catalog) fn topics_in(&mut self, scope: &str) -> Result<Vec<TopicPath>, Refusal> {
        self.list_topics(&Reach::of(scope), |_, _| true)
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
