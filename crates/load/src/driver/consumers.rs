//! The consuming side of a run: permits, work, nacks and dropped consumers.
//!
//! A *worker* is what the user calls a consumer. Like a Pulsar client, it has a consumer on each
//! partition of its topic.

use pelton_sys::nanos;

use crate::driver::checks::{Checks, subscription_name};
use crate::driver::content::Received;
use crate::driver::measurements::Measurements;
use crate::driver::transport::{Attachment, EntryId, Settlement, Transport};
use crate::driver::workers::{Job, Workers};
use crate::error::LoadError;
use crate::workload::spec::Workload;

/// The transport and checks that the consumers use.
pub(super) struct Context<'a> {
    pub(super) transport: &'a mut dyn Transport,
    pub(super) checks: &'a mut Checks,
}

#[derive(Debug)]
pub(super) struct Consumers {
    workload: Workload,
    workers: Workers,
    /// The permits that each consumer has used and not granted again.
    used: Vec<u32>,
    /// Whether they have their permits, which are then granted again as they are used.
    is_open: bool,
    /// Whether they work, nack, leave holes and stay behind as the workload says.
    is_working: bool,
    /// The backlog that they then leave.
    pub(super) behind: u64,
    /// The share of a hole that is due.
    hole: f64,
    random: fastrand::Rng,
    done: Vec<Job>,
}

impl Consumers {
    /// Attaches all consumers, without permits. A workload with pools has none.
    pub(super) fn attach_all(
        workload: &Workload,
        transport: &mut dyn Transport,
    ) -> Result<Consumers, LoadError> {
        let count = match workload.workers {
            Some(_) => 0,
            None if workload.is_idle() => 0,
            None => workload.all_partitions() * workload.topic_consumers(),
        };
        let consumers = Consumers {
            workload: workload.clone(),
            workers: Workers::new(workload.topics * workload.topic_consumers()),
            used: vec![0; count],
            is_open: false,
            is_working: false,
            behind: workload.behind(),
            hole: 0.0,
            random: fastrand::Rng::with_seed(!workload.seed),
            done: Vec::new(),
        };
        for consumer in 0..consumers.used.len() {
            transport.attach(consumer, consumers.attachment(consumer))?;
        }
        Ok(consumers)
    }

    fn attachment(&self, consumer: usize) -> Attachment {
        let workload = &self.workload;
        Attachment {
            partition: consumer / workload.topic_consumers(),
            subscription: subscription_name(consumer / workload.consumers % workload.subscriptions),
            name: format!("consumer-{}", consumer % workload.consumers),
            kind: workload.kind,
            window: workload.window,
        }
    }

    fn worker_of(&self, consumer: usize) -> usize {
        let each = self.workload.topic_consumers();
        consumer / each / self.workload.topic_partitions() * each + consumer % each
    }

    fn consumers_of(&self, worker: usize) -> impl Iterator<Item = usize> + use<> {
        let each = self.workload.topic_consumers();
        let partitions = self.workload.topic_partitions();
        let first = worker / each * partitions;
        (first..first + partitions).map(move |partition| partition * each + worker % each)
    }

    /// Grants the first permits, unless that has happened.
    pub(super) fn open_windows(&mut self, cx: &mut Context<'_>) -> Result<(), LoadError> {
        if std::mem::replace(&mut self.is_open, true) {
            return Ok(());
        }
        (0..self.used.len()).try_for_each(|consumer| grant(cx, consumer, self.workload.window))
    }

    /// Returns the permits that each consumer should have.
    #[inline]
    pub(super) fn window(&self) -> u32 {
        if self.is_open {
            self.workload.window
        } else {
            0
        }
    }

    pub(super) fn start_work(&mut self, now_ns: u64) {
        self.is_working = true;
        let workload = &self.workload;
        let work_ns = |worker| nanos(workload.work_of(worker / workload.consumers));
        self.workers.restart(work_ns, now_ns);
    }

    /// Makes them ack everything at once.
    pub(super) fn stop_work(&mut self, now_ns: u64) {
        self.is_working = false;
        self.workers.restart(|_| 0, now_ns);
    }

    pub(super) fn receive(
        &mut self,
        consumer: usize,
        entry: EntryId,
        received: Received,
        now_ns: u64,
    ) {
        let job = Job {
            consumer,
            entry,
            received,
            started_ns: now_ns,
        };
        self.workers
            .push(self.worker_of(consumer), job, &mut self.done);
    }

    /// Returns when [`Consumers::settle`] next has something to do.
    pub(super) fn next_ns(&self) -> u64 {
        self.workers.next_ns()
    }

    /// Returns whether entries wait for the producers to get further ahead, or for work to end.
    #[inline]
    pub(super) fn has_entries(&self) -> bool {
        !self.done.is_empty() || self.next_ns() < u64::MAX
    }

    /// Acks or nacks the entries whose work has ended, and returns their number.
    pub(super) fn settle(
        &mut self,
        cx: &mut Context<'_>,
        measurements: &mut Measurements,
        now_ns: u64,
    ) -> Result<usize, LoadError> {
        self.workers.advance(now_ns, &mut self.done);
        let mut count = self.done.len();
        if self.is_working && self.behind > 0 {
            let excess = cx.checks.totals().backlog.saturating_sub(self.behind);
            count = excess
                .div_ceil(self.workload.batch as u64)
                .min(count as u64) as usize;
        }
        let (nack, holes) = match self.is_working {
            true => (self.workload.nack, self.workload.holes),
            false => (0.0, 0.0),
        };
        for job in self.done.drain(..count) {
            let Job {
                consumer, received, ..
            } = job;
            if nack > 0.0 && self.random.f64() < nack {
                cx.checks.nacked(consumer, &received);
                cx.transport.settle(consumer, job.entry, Settlement::Nack);
                measurements.record_nack(&received);
            } else {
                let new = cx.checks.acked(consumer, &received);
                self.hole += holes;
                let mut how = Settlement::Ack;
                if self.hole >= 1.0 {
                    (self.hole, how) = (self.hole - 1.0, Settlement::Postpone);
                }
                cx.transport.settle(consumer, job.entry, how);
                // The figures of a workload with readers are those of the seeks.
                if self.workload.readers == 0 {
                    let at_ns = if self.behind > 0 {
                        now_ns
                    } else {
                        job.started_ns
                    };
                    measurements.record_delivery(&received, new, at_ns);
                }
            }
            let used = &mut self.used[consumer];
            *used = used.saturating_add(received.messages);
            if *used >= self.workload.window.div_ceil(2) {
                grant(cx, consumer, std::mem::take(used))?;
            }
        }
        Ok(count)
    }

    pub(super) fn stall(&mut self, worker: usize, until_ns: u64) {
        self.workers.stall(worker, until_ns);
    }

    pub(super) fn drop_worker(
        &mut self,
        cx: &mut Context<'_>,
        worker: usize,
    ) -> Result<(), LoadError> {
        for consumer in self.consumers_of(worker) {
            self.abandon(cx, consumer);
            cx.transport.detach(consumer)?;
            cx.checks.consumer_changed(consumer);
        }
        Ok(())
    }

    pub(super) fn restore_worker(
        &mut self,
        cx: &mut Context<'_>,
        worker: usize,
    ) -> Result<(), LoadError> {
        for consumer in self.consumers_of(worker) {
            cx.transport.attach(consumer, self.attachment(consumer))?;
            cx.checks.consumer_changed(consumer);
            self.renew_permits(cx, consumer)?;
        }
        Ok(())
    }

    /// Handles a consumer that the server has closed. What it holds will be delivered again.
    pub(super) fn on_reattached(
        &mut self,
        cx: &mut Context<'_>,
        consumer: usize,
    ) -> Result<(), LoadError> {
        self.abandon(cx, consumer);
        cx.checks.consumer_reattached(consumer);
        self.renew_permits(cx, consumer)
    }

    fn abandon(&mut self, cx: &mut Context<'_>, consumer: usize) {
        let queued = self.workers.abandon(self.worker_of(consumer), consumer);
        let done = self.done.extract_if(.., |job| job.consumer == consumer);
        for job in done.chain(queued) {
            cx.transport
                .settle(consumer, job.entry, Settlement::Abandon);
        }
    }

    fn renew_permits(&mut self, cx: &mut Context<'_>, consumer: usize) -> Result<(), LoadError> {
        cx.checks.revoke_permits(consumer);
        self.used[consumer] = 0;
        match self.is_open {
            true => grant(cx, consumer, self.workload.window),
            false => Ok(()),
        }
    }
}

fn grant(cx: &mut Context<'_>, consumer: usize, messages: u32) -> Result<(), LoadError> {
    cx.checks.granted(consumer, messages);
    cx.transport.grant(consumer, messages)
}
