//! The topic of one priority, with its rules for retries and resends.

use std::time::Duration;

use pelton::{
    Backoff, Cancellation, DeadLetter, Engine, Message, Position, Receipt, Sender, SharedConsumer,
    Topic,
};

use crate::Result;

/// The subscription of every topic.
pub(crate) const WORKERS: &str = "workers";
pub(crate) const DEAD_LETTERS: &str = "dead";
pub(crate) const ACK_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Queue {
    topic: Topic,
    sender: Sender,
}

impl Queue {
    pub(crate) fn open(engine: &Engine, name: &str) -> Result<Queue> {
        let topic = engine.topic(name).open()?;
        topic.update_policy(|policy| {
            policy.redelivery_backoff = Backoff {
                initial_ms: 100,
                multiplier: 2.0,
                max_ms: 10_000,
            };
            policy.dead_letter = Some(DeadLetter {
                max_deliveries: 3,
                topic: Some(DEAD_LETTERS.into()),
                initial_subscription: WORKERS.into(),
                ..DeadLetter::default()
            });
        })?;
        topic.set_id_window(Duration::from_hours(24), 100_000)?;
        let sender = topic.sender().open()?;
        Ok(Queue { topic, sender })
    }

    pub(crate) fn subscribe(&self) -> Result<SharedConsumer> {
        let builder = self.topic.subscribe(WORKERS).ack_timeout(ACK_TIMEOUT);
        Ok(builder.open_shared()?)
    }

    /// A client that got no answer can repeat this, because the id keeps the job from being stored twice.
    pub(crate) fn add(&self, id: &str, task: &str, delay: Duration) -> Result<Receipt> {
        // Consumers do not see an id, so it is also the key.
        let mut job = Message::new(task.as_bytes())
            .id(id.as_bytes())
            .key(id.as_bytes());
        if !delay.is_zero() {
            job = job.deliver_after(delay);
        }
        Ok(self.sender.send(job)?)
    }

    pub(crate) fn cancel(&self, position: Position) -> Result<Cancellation> {
        Ok(self.topic.cancel(WORKERS, position)?)
    }
}
