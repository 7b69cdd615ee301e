//! The job queue of `docs/RECIPES.md`, as a queue for the measures.

use std::time::Duration;

use pelton::policy::DeadLetter;
use pelton::{Engine, InitialPosition, Message, Producer, SharedConsumer};

use super::Result;
use super::queue::{Queue, Sender};
use super::topics::Handles;

pub(super) const WORKERS: usize = 4;

pub(super) fn open(engine: &Engine) -> Result<Handles<JobSender, SharedConsumer>> {
    let jobs = engine.topic("jobs").open()?;
    jobs.update_policy(|policy| {
        policy.dead_letter = Some(DeadLetter {
            max_deliveries: 5,
            ..DeadLetter::default()
        })
    })?;
    jobs.create_subscription("workers", InitialPosition::Earliest)?;
    let producer = jobs.producer().open()?;
    let pool = jobs
        .subscribe("workers")
        .ack_timeout(Duration::from_secs(30))
        .redelivery_backoff(Duration::from_secs(1), Duration::from_secs(600))
        .open_shared()?;
    Ok(Queue::new([JobSender(producer)], vec![pool; WORKERS]))
}

/// Gives each job its sequence number as its id.
pub(super) struct JobSender(Producer);

impl<const BYTES: usize> Sender<BYTES> for JobSender {
    #[inline(always)]
    fn send(&mut self, job: [u8; BYTES]) -> Result<()> {
        self.0.send_message(Message::new(&job).id(&job[..8]))?;
        Ok(())
    }
}
