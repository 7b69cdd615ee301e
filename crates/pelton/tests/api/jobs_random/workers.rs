//! A consumer of jobs, which does everything both to the engine and to the model.

use pelton::SubscriptionKind::{KeyShared, Shared};
use pelton::{Consumer, Delivery, OnDrop};

use super::model::{Attempt, Failure, Model, State, within};
use super::process::{Process, WORKERS, index};

pub(super) struct Worker {
    partition: usize,
    consumer: Consumer,
    /// Its unsettled deliveries, including stale ones.
    held: Vec<(Attempt, Delivery)>,
    /// [`Model::withdrawn`] when it was opened.
    withdrawn: u32,
}

impl Worker {
    pub(super) fn open(process: &mut Process<'_>, model: &Model, partition: usize) -> Worker {
        let name = process.world.below(1 << 30).to_string();
        let consumer = process.subscribe(partition, WORKERS, |it| {
            let kind = if model.orders_keys { KeyShared } else { Shared };
            let builder = it.name(name).kind(kind).on_drop(OnDrop::Nack);
            match model.timeout {
                Some(ticks) => builder.ack_timeout(within(ticks)),
                None => builder,
            }
        });
        Worker {
            partition,
            consumer,
            held: Vec::new(),
            withdrawn: model.withdrawn,
        }
    }

    /// Returns whether there was a job.
    pub(super) fn receive(&mut self, model: &mut Model) -> bool {
        let Some(delivery) = self.consumer.try_recv().unwrap() else {
            return false;
        };
        self.held
            .push((model.receive(self.partition, &delivery), delivery));
        true
    }

    /// Does something with one of its deliveries.
    pub(super) fn act(&mut self, process: &mut Process<'_>, model: &mut Model) {
        if self.held.is_empty() {
            return;
        }
        let (attempt, mut delivery) = self.held.remove(index(process.world, self.held.len()));
        let ticks = 1 + process.world.below(3) as u32;
        match process.world.below(16) {
            0..3 => {
                model.fail(attempt, Failure::Nack { ticks: 0 });
                delivery.nack();
            }
            3 => {
                model.fail(attempt, Failure::Nack { ticks: 0 });
                drop(delivery);
            }
            4..7 => {
                model.fail(attempt, Failure::Nack { ticks });
                delivery.nack_after(within(ticks));
            }
            7 => {
                model.fail(attempt, Failure::Release);
                delivery.release();
            }
            8 => {
                model.fail(attempt, Failure::Reject);
                delivery.reject();
            }
            9 | 10 => {
                model.extend(attempt, ticks);
                delivery.extend_ack_timeout(within(ticks));
                self.held.push((attempt, delivery));
            }
            11..14 if model.is_current(attempt) && model.jobs[attempt.job].messages > 1 => {
                model.jobs[attempt.job].messages -= 1;
                delivery.ack_message(model.jobs[attempt.job].messages);
                self.held.push((attempt, delivery));
            }
            _ if model.is_current(attempt) => {
                model.ack(attempt);
                delivery.ack();
            }
            _ => {
                // A stale ack races with a dead letter and with other consumers, so those are kept apart.
                if model.jobs[attempt.job].state == State::Dead {
                    process.run_until_stored();
                }
                model.ack(attempt);
                delivery.ack();
                process
                    .driver
                    .run_until(self.consumer.begin_flush_acks())
                    .unwrap();
            }
        }
    }

    /// Acks its jobs, and keeps the stale deliveries.
    pub(super) fn finish_jobs(&mut self, model: &mut Model) {
        let current = Vec::from_iter(self.held.extract_if(.., |it| model.is_current(it.0)));
        for (attempt, delivery) in current {
            model.ack(attempt);
            delivery.ack();
        }
    }

    /// The call also nacks prefetched entries, which the model does not know. So it receives those first.
    pub(super) fn redeliver_unacked(&mut self, process: &mut Process<'_>, model: &mut Model) {
        let mut quiet = 0;
        while quiet < 3 {
            process.run_until_stored();
            quiet += 1;
            while self.receive(model) {
                quiet = 0;
            }
        }
        self.consumer.redeliver_unacked();
        self.held
            .iter()
            .for_each(|it| model.fail(it.0, Failure::Nack { ticks: 0 }));
        process.run_until_stored();
    }

    pub(super) fn close(mut self, model: &mut Model) {
        // Without a timeout, the shard infers the received jobs from counts. It takes too few if the window has
        // lost an entry, and the model cannot tell which.
        if model.timeout.is_none() && model.withdrawn > self.withdrawn {
            self.finish_jobs(model);
        }
        drop(self.consumer);
        self.held
            .iter()
            .for_each(|it| model.fail(it.0, Failure::Release));
    }
}
