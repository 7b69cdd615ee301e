//! The consumers of one subscription.

use std::collections::VecDeque;
use std::time::Duration;

use pelton::SubscriptionKind::Exclusive;
use pelton::{
    AtomicWriter, Delivery, Message, SharedConsumer, Simulation, Topic, WriteError, WriteReceipt,
};

use super::ledger::{Label, Ledger};
use super::plan::{SubPlan, one_in};
use super::process::Process;
use crate::common::Source;

/// The key of every message that an atomic write sends.
pub(super) const PASSED_KEY: u32 = u32::MAX;
const HOPS_MAX: u8 = 2;

pub(super) struct Worker {
    source: Source,
    jobs: VecDeque<Delivery>,
    relay: Option<Relay>,
}

struct Relay {
    writer: AtomicWriter,
    destination: Topic,
    writes: VecDeque<WriteReceipt>,
}

impl Worker {
    pub(super) fn open_all(
        plan: &SubPlan,
        topic: &Topic,
        destination: Option<&Topic>,
        process: &mut Process,
    ) -> Vec<Worker> {
        let count = if plan.kind == Exclusive { 1 } else { 2 };
        let mut pool = None;
        let open = |_| Worker::open(plan, topic, destination, &mut pool, process);
        (0..count).map(open).collect()
    }

    fn open(
        plan: &SubPlan,
        topic: &Topic,
        destination: Option<&Topic>,
        pool: &mut Option<SharedConsumer>,
        process: &mut Process,
    ) -> Worker {
        let mut builder = topic.subscribe(&plan.name).kind(plan.kind);
        builder = builder.window(plan.window);
        if let Some(messages) = plan.keep_newest {
            builder = builder.keep_newest(messages);
        }
        if let Some(timeout) = plan.ack_timeout {
            builder = builder.ack_timeout(timeout);
        }
        if plan.has_backoff {
            builder = builder.redelivery_backoff(Duration::from_millis(50), Duration::from_secs(1));
        }
        // A writer does not open while its topics are on different shards. The worker then only acks.
        let relay = destination.and_then(|to| {
            let writer = process.engine.atomic_writer().source(topic).destination(to);
            Some(Relay {
                writer: process.finish(writer.begin()).ok()?,
                destination: to.clone(),
                writes: VecDeque::new(),
            })
        });
        let source = if plan.is_pool {
            let pool = pool.get_or_insert_with(|| process.finish(builder.begin_shared()).unwrap());
            Source::Pool(pool.clone().into())
        } else {
            Source::Consumer(process.finish(builder.begin()).unwrap().into())
        };
        Worker {
            source,
            jobs: VecDeque::new(),
            relay,
        }
    }

    /// Takes one job, if there is any.
    pub(super) fn receive(&mut self, sub: &str, ledger: &mut Ledger) -> bool {
        let job = self.source.try_recv();
        job.inspect(|it| ledger.on_received(sub, it))
            .map(|it| self.jobs.push_back(it))
            .is_some()
    }

    /// Ends its oldest job in some way.
    pub(super) fn act(&mut self, world: &Simulation) {
        let Some(job) = self.jobs.pop_front() else {
            return;
        };
        match world.below(12) {
            0 | 1 => job.nack(),
            2 => job.nack_after(Duration::from_millis(world.below(2_000))),
            3 => job.release(),
            4 => job.reject(),
            5 if one_in(world, 4)
                && let Source::Consumer(it) = &mut self.source =>
            {
                it.redeliver_unacked()
            }
            _ => self.complete(job),
        }
    }

    pub(super) fn complete_all(&mut self) {
        for job in std::mem::take(&mut self.jobs) {
            self.complete(job);
        }
    }

    fn complete(&mut self, job: Delivery) {
        self.collect_writes();
        let Some(relay) = &mut self.relay else {
            return job.ack();
        };
        let Ok(Some(mut write)) = relay.writer.try_write() else {
            return self.jobs.push_back(job);
        };
        if let Some(mut label) = Label::of(&job).filter(|it| it.hops < HOPS_MAX) {
            label.hops += 1;
            let (payload, key) = (label.payload(200), PASSED_KEY.to_le_bytes());
            let message = Message::new(&payload).key(&key);
            write.send(&relay.destination, message).unwrap();
        }
        write.ack(job).unwrap();
        relay.writes.push_back(write.commit());
    }

    /// Returns whether a write is still waiting.
    pub(super) fn collect_writes(&mut self) -> bool {
        while let Some(relay) = &mut self.relay
            && let Some(receipt) = relay.writes.front()
        {
            match receipt.try_get() {
                None => return true,
                Some(Ok(_) | Err(WriteError::Conflict)) => drop(relay.writes.pop_front()),
                // It has waited for itself. Another writer would do the same, so the worker only acks.
                Some(Err(error @ WriteError::Refused { .. })) => {
                    assert!(error.to_string().contains("quota"), "{error}");
                    self.relay = None;
                }
                Some(Err(error)) => panic!("a write fails: {error}"),
            }
        }
        false
    }
}
