//! Lets a long job pause for others.
//!
//! A paused job keeps its thread and sends the [`Worker`] to another. So only one job runs at a time,
//! and jobs can finish in any order. The [`Queue`](super::queue::Queue) decides whose turn it is.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use crossbeam_channel::{Sender, bounded};

use super::queue::Reach;
use crate::catalog::Worker;
use crate::error::Refusal;
use crate::topic::TopicPath;

/// The number of topics between two pauses. Their metadata writes share commits.
pub(in crate::catalog) const BATCH_TOPICS: usize = 32;

struct ChannelWaker(Sender<()>);

impl Wake for ChannelWaker {
    fn wake(self: Arc<Self>) {
        let _ = self.0.try_send(());
    }
}

impl Worker {
    /// Returns once no job waits or is paused.
    pub(in crate::catalog) fn finish_jobs(&mut self) {
        while !self.queue.is_empty() {
            self.start_jobs();
            if self.queue.any_paused() {
                self.pause(Reach::Nothing);
            }
        }
    }

    /// Runs the waiting jobs that may start. More can arrive while one of them pauses, so their number
    /// is fixed first. Otherwise a steady stream of new jobs would keep the paused ones from resuming.
    fn start_jobs(&mut self) {
        for _ in 0..self.queue.waiting() {
            let Some((_, job)) = self.queue.pop() else {
                break;
            };
            job(self);
            self.update_admission();
        }
    }

    /// Starts the jobs outside `reach` that have arrived by now, and gives each paused one a turn.
    pub(in crate::catalog) fn pause(&mut self, reach: Reach) {
        let start = |mut worker: Worker| {
            worker.start_jobs();
            worker.pass_on();
        };
        if let Some(resumed) = self.queue.pause(reach, start) {
            let vacant = self.vacant();
            std::mem::replace(self, vacant).pass_on();
            *self = resumed.recv().expect("another catalog job has panicked");
        }
    }

    /// Sends the worker to the thread whose turn is next.
    fn pass_on(mut self) {
        let _ = self.queue.next_turn().send(self);
    }

    /// Runs the jobs outside `reach` until `future` is ready, so that a slow commit delays none of them.
    pub(in crate::catalog) fn pause_until<T>(
        &mut self,
        reach: &Reach,
        future: impl Future<Output = T>,
    ) -> T {
        let (wake, woken) = bounded(1);
        let (waker, mut future) = (Waker::from(Arc::new(ChannelWaker(wake))), pin!(future));
        loop {
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return output;
            }
            self.pause(reach.clone());
            self.queue.wait(&woken);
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
            // Only a long page pauses. So a caller that finds a namespace empty has not paused, and
            // knows that no other job has added a topic since.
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
