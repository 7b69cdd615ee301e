//! The order of the catalog's jobs.
//!
//! The jobs of one namespace run one at a time, in order. A job that visits many topics pauses between
//! batches, and runs the waiting jobs of other namespaces.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use crossbeam_channel::{Receiver, Sender, bounded, never, select};

use super::Worker;
use crate::error::Refusal;
use crate::topic::{TopicPath, namespace_of, tenant_of};

/// The topics between two pauses. Their metadata writes share commits.
pub(super) const BATCH_TOPICS: usize = 32;

/// Paused jobs are on the thread's stack.
const PAUSED_MAX: usize = 16;

/// The scope of a job's exclusive access.
#[derive(Clone, Debug)]
pub(super) enum Reach {
    /// It only reads, and may see another job half done.
    Nothing,
    /// A tenant or a namespace.
    Within(String),
    /// It starts only while no job is paused.
    Everything,
}

impl Reach {
    /// Takes a tenant, a namespace or a full topic name, which stands for its namespace.
    pub(super) fn of(name: &str) -> Reach {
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
            (Reach::Everything, _) | (_, Reach::Everything) => true,
            _ => false,
        }
    }
}

pub(super) type Job = (Reach, Box<dyn FnOnce(&mut Worker) + Send>);

/// The jobs that have not finished. The default queue receives none, so none runs during recovery.
#[derive(Default)]
pub(super) struct Queue {
    incoming: Option<Receiver<Job>>,
    /// Received during a pause, and so older than those in the channel.
    waiting: VecDeque<Job>,
    paused: Vec<Reach>,
}

impl Queue {
    pub(super) fn connect(&mut self, incoming: Receiver<Job>) {
        self.incoming = Some(incoming);
    }

    /// Removes the first waiting job that no paused one excludes.
    pub(super) fn pop(&mut self) -> Option<Job> {
        let may_run = |job: &Job| !self.paused.iter().any(|it| it.overlaps(&job.0));
        let place = self.waiting.iter().position(may_run)?;
        self.waiting.remove(place)
    }
}

struct ChannelWaker(Sender<()>);

impl Wake for ChannelWaker {
    fn wake(self: Arc<Self>) {
        let _ = self.0.try_send(());
    }
}

impl Worker {
    /// Runs the jobs outside `reach` that have arrived by now.
    pub(super) fn pause(&mut self, reach: Reach) {
        let queue = &mut self.queue;
        if queue.paused.len() == PAUSED_MAX {
            return;
        }
        queue
            .waiting
            .extend(queue.incoming.iter().flat_map(Receiver::try_iter));
        queue.paused.push(reach);
        for _ in 0..queue.waiting.len() {
            let Some((_, job)) = self.queue.pop() else {
                break;
            };
            job(self);
            self.update_admission();
        }
        self.queue.paused.pop();
    }

    /// Runs the jobs outside `reach` until `future` is ready, so that a slow commit delays none of them.
    pub(super) fn pause_until<T>(&mut self, reach: &Reach, future: impl Future<Output = T>) -> T {
        let (wake, woken) = bounded(1);
        let (waker, mut future) = (Waker::from(Arc::new(ChannelWaker(wake))), pin!(future));
        let mut incoming = self.queue.incoming.clone().unwrap_or_else(never);
        loop {
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return output;
            }
            let received = select! {
                recv(woken) -> _ => None,
                recv(incoming) -> job => Some(job),
            };
            match received {
                None => continue,
                Some(Ok(job)) => self.queue.waiting.push_back(job),
                Some(Err(_)) => incoming = never(),
            }
            self.pause(reach.clone());
        }
    }

    /// Runs `step` on all of `topics`, which are in one namespace. Returns the first failure.
    pub(super) fn in_batches(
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

    /// Lists the selected topics, and pauses after each page.
    pub(super) fn list_topics(
        &mut self,
        reach: &Reach,
        selects: impl Fn(&Worker, &TopicPath) -> bool,
    ) -> Result<Vec<TopicPath>, Refusal> {
        self.shards.clone().topics(|page| {
            page.retain(|it| selects(self, it));
            self.pause(reach.clone());
        })
    }

    pub(super) fn topics_in(&mut self, namespace: &str) -> Result<Vec<TopicPath>, Refusal> {
        self.list_topics(&Reach::of(namespace), |_, it| it.namespace() == namespace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_paused_job_holds_back_its_own_namespace_and_tenant() {
        let mut queue = Queue::default();
        let named = ["persistent://a/x/t", "a/y", "a", "b"].map(Reach::of);
        for reach in named.into_iter().chain([Reach::Everything, Reach::Nothing]) {
            queue.waiting.push_back((reach, Box::new(|_| ())));
        }
        for (paused, expected) in [
            (
                vec![Reach::of("a/x")],
                r#"[Within("a/y"), Within("b"), Nothing]"#,
            ),
            (vec![], r#"[Within("a/x"), Within("a"), Everything]"#),
        ] {
            queue.paused = paused;
            let order = Vec::from_iter(std::iter::from_fn(|| Some(queue.pop()?.0)));
            assert_eq!(format!("{order:?}"), expected);
        }
    }
}
