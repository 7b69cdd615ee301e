//! The topic of one priority, with its rules for dead letters and resends.

use std::time::Duration;

use pelton::{Cancellation, DeadLetter, Engine, Message, Position, Receipt, Sender, Topic};

use crate::Result;

/// The subscription of every topic.
pub(crate) const WORKERS: &str = "workers";
pub(crate) const DEAD_LETTERS: &str = "dead";
pub(crate) const ATTEMPTS: u32 = 3;

pub(crate) struct Queue {
    topic: Topic,
    sender: Sender,
}

impl Queue {
    pub(crate) fn open(engine: &Engine, name: &str) -> Result<Queue> {
        let topic = engine.topic(name).open()?;
        topic.update_policy(|policy| {
            policy.dead_letter = Some(DeadLetter {
                max_deliveries: ATTEMPTS,
                topic: Some(DEAD_LETTERS.into()),
                initial_subscription: WORKERS.into(),
                ..DeadLetter::default()
            });
        })?;
        topic.set_id_time(Duration::from_hours(24))?;
        let sender = topic.sender().open()?;
        Ok(Queue { topic, sender })
    }

    pub(crate) fn topic(&self) -> &Topic {
        &self.topic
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
