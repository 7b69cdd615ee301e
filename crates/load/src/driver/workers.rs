//! Simulates the applications behind the consumers: each works on one entry at a time.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use crate::driver::content::Received;
use crate::driver::transport::EntryId;

/// An entry that a consumer holds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Job {
    pub(super) consumer: usize,
    pub(super) entry: EntryId,
    pub(super) received: Received,
    /// When it arrived, and later when work on it began.
    pub(super) started_ns: u64,
}

#[derive(Debug, Default)]
struct Worker {
    queue: VecDeque<Job>,
    /// Whether work on the first job has begun.
    is_working: bool,
    /// When that work or a stall ends.
    free_ns: u64,
    has_timer: bool,
    /// The work time of a message.
    work_ns: u64,
}

#[derive(Debug)]
pub(super) struct Workers {
    workers: Vec<Worker>,
    /// When to look at a worker again.
    timers: BinaryHeap<Reverse<(u64, usize)>>,
}

impl Workers {
    pub(super) fn new(count: usize) -> Workers {
        Workers {
            workers: (0..count).map(|_| Worker::default()).collect(),
            timers: BinaryHeap::new(),
        }
    }

    /// Sets the work time of each worker, and ends the current work and stalls at `now_ns`.
    pub(super) fn restart(&mut self, work_ns: impl Fn(usize) -> u64, now_ns: u64) {
        self.timers.clear();
        for (index, worker) in self.workers.iter_mut().enumerate() {
            worker.work_ns = work_ns(index);
            (worker.free_ns, worker.has_timer) = (now_ns, !worker.queue.is_empty());
            self.timers
                .extend(worker.has_timer.then_some(Reverse((now_ns, index))));
        }
    }

    /// Queues a job, and appends it to `done` if it needs no time.
    pub(super) fn push(&mut self, index: usize, job: Job, done: &mut Vec<Job>) {
        self.workers[index].queue.push_back(job);
        self.work(index, job.started_ns, done);
    }

    pub(super) fn stall(&mut self, index: usize, until_ns: u64) {
        let worker = &mut self.workers[index];
        worker.free_ns = worker.free_ns.max(until_ns);
    }

    /// Removes and returns the jobs of one of a worker's consumers.
    pub(super) fn abandon(&mut self, index: usize, consumer: usize) -> VecDeque<Job> {
        let worker = &mut self.workers[index];
        worker.is_working &= worker
            .queue
            .front()
            .is_some_and(|job| job.consumer != consumer);
        let (abandoned, kept) = worker
            .queue
            .drain(..)
            .partition(|job| job.consumer == consumer);
        worker.queue = kept;
        abandoned
    }

    pub(super) fn next_ns(&self) -> u64 {
        self.timers.peek().map_or(u64::MAX, |Reverse((ns, _))| *ns)
    }

    /// Appends the jobs that are finished by `now_ns` to `done`.
    pub(super) fn advance(&mut self, now_ns: u64, done: &mut Vec<Job>) {
        while self.next_ns() <= now_ns
            && let Some(Reverse((_, index))) = self.timers.pop()
        {
            self.workers[index].has_timer = false;
            self.work(index, now_ns, done);
        }
    }

    fn work(&mut self, index: usize, now_ns: u64, done: &mut Vec<Job>) {
        let worker = &mut self.workers[index];
        while let Some(job) = worker.queue.front_mut() {
            if now_ns < worker.free_ns {
                if !std::mem::replace(&mut worker.has_timer, true) {
                    self.timers.push(Reverse((worker.free_ns, index)));
                }
                return;
            }
            if worker.is_working {
                done.extend(worker.queue.pop_front());
            } else {
                // Not `now_ns`: a generator that looks late must not lower the worker's capacity.
                job.started_ns = job.started_ns.max(worker.free_ns);
                let work_ns = worker.work_ns.saturating_mul(job.received.messages.into());
                worker.free_ns = job.started_ns.saturating_add(work_ns);
            }
            worker.is_working = !worker.is_working;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(started_ns: u64) -> Job {
        Job {
            consumer: 0,
            entry: EntryId(0),
            received: Received {
                first: None,
                messages: 1,
                bytes: 0,
                is_intact: true,
            },
            started_ns,
        }
    }

    #[test]
    fn jobs_wait_for_earlier_work_and_for_a_stall() {
        let mut workers = Workers::new(1);
        let mut done = Vec::new();
        workers.restart(|_| 10, 0);
        [100, 101, 102]
            .into_iter()
            .for_each(|ns| workers.push(0, job(ns), &mut done));
        assert_eq!((done.len(), workers.next_ns()), (0, 110));
        workers.advance(125, &mut done);
        workers.stall(0, 500);
        workers.push(0, job(200), &mut done);
        workers.advance(499, &mut done);
        assert_eq!(done.len(), 2);
        workers.advance(510, &mut done);
        assert_eq!(
            Vec::from_iter(done.iter().map(|it| it.started_ns)),
            [100, 110, 120, 500]
        );
    }
}
