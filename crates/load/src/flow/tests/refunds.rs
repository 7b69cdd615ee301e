//! Checks that a pool gets back the tokens of the jobs that it never starts.
//!
//! In `pool-refunds`, 30 offers are taken back before their jobs start, and their tokens are
//! refunded.

use std::time::Duration;

use pelton::policy::DispatchRate;
use pelton::{Message, Position, Producer, SharedConsumer, Topic};

use crate::error::LoadError;
use crate::flow::figure::{Expected, Figure};
use crate::flow::harness::Harness;
use crate::flow::limits::{MS, limited, topic_limit};

const PER_HOUR: i64 = 20;
const JOBS: usize = 30;

/// A pool with one worker, under a limit of [`PER_HOUR`] jobs.
struct Queue {
    worker: SharedConsumer,
    producer: Producer,
    topic: Topic,
    harness: Harness,
    starts: i64,
}

impl Queue {
    fn send(&mut self, job: Message<'_>) -> Result<Position, LoadError> {
        let receipt = self.producer.send_message(job);
        let position = self.harness.wait(receipt.map_err(LoadError::engine)?)?;
        self.harness.run_until_idle()?;
        Ok(position)
    }

    fn send_all(&mut self) -> Result<Vec<Position>, LoadError> {
        (0..JOBS).map(|_| self.send(Message::new(b"job"))).collect()
    }

    /// Lets the worker run every job that the limit allows now.
    fn work(&mut self) -> Result<(), LoadError> {
        self.harness.advance_to(self.harness.now_ns, |_| {
            let job = self.worker.try_recv().map_err(LoadError::engine)?;
            self.starts += i64::from(job.is_some());
            Ok(job.map(|it| it.ack()).is_some())
        })
    }
}

/// Returns how many jobs start at once, if `take_back` comes between the first and the others.
fn starts_after(take_back: fn(&mut Queue) -> Result<(), LoadError>) -> Result<i64, LoadError> {
    let (mut harness, topic) = limited(&topic_limit(DispatchRate {
        messages: PER_HOUR,
        period_s: 3_600,
        ..DispatchRate::default()
    }))?;
    let mut queue = Queue {
        worker: harness.wait(topic.subscribe("all").begin_shared())?,
        producer: harness.wait(topic.producer().begin())?,
        topic,
        harness,
        starts: 0,
    };
    queue.send(Message::new(b"first"))?;
    queue.work()?;
    take_back(&mut queue)?;
    queue.send_all()?;
    queue.work()?;
    Ok(queue.starts)
}

fn cancel(queue: &mut Queue) -> Result<(), LoadError> {
    for position in queue.send_all()? {
        (queue.harness).wait(queue.topic.begin_cancel("all", position))?;
        queue.harness.run_until_idle()?;
    }
    Ok(())
}

fn expire(queue: &mut Queue) -> Result<(), LoadError> {
    for _ in 0..JOBS {
        queue.send(Message::new(b"job").deadline_after(Duration::from_millis(10)))?;
        let late_ns = queue.harness.now_ns + 20 * MS;
        queue.harness.advance_to(late_ns, |_| Ok(false))?;
        queue.work()?;
    }
    Ok(())
}

fn pause(queue: &mut Queue) -> Result<(), LoadError> {
    queue.send_all()?;
    for is_paused in [true, false].repeat(JOBS) {
        (queue.harness).wait(queue.topic.begin_set_paused("all", is_paused))?;
        queue.harness.run_until_idle()?;
    }
    Ok(())
}

pub(super) fn starts() -> Result<Vec<Figure>, LoadError> {
    Ok(vec![Figure::without_legacy(
        "jobs that start at 20 an hour, after 30 cancellations / deadlines / pauses",
        Expected::be([PER_HOUR; 3]),
        [
            starts_after(cancel)?,
            starts_after(expire)?,
            starts_after(pause)?,
        ],
    )])
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_whole_burst_starts() {
        let figures = super::starts().unwrap();
        assert!(figures[0].holds(), "{figures:?}");
    }
}
