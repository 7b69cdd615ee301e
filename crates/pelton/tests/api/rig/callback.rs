//! The program's code that the engine calls: handlers, and the jobs of `Workers`.

use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::task::Poll;
use std::time::Duration;

use pelton::error::SendError;
use pelton::pipeline::Forwarder;
use pelton::threading::Clock;
use pelton::workers::{Job, JobError};
use pelton::{HandlerDelivery, Message, Verdict};

use super::event::{How, Receiver, Seen};
use super::label::Label;
use super::step::Fate;

/// The delay that jobs ask for.
const DELAY: Duration = Duration::from_millis(300);

/// What a callback has done. The run records it when it has control again.
pub(super) struct Report {
    pub(super) now: Duration,
    pub(super) wall_ms: u64,
    pub(super) by: Receiver,
    /// Names the attempt among those of its receiver.
    pub(super) number: u64,
    pub(super) started: Option<Seen>,
    pub(super) ended: Option<How>,
}

#[derive(Clone)]
pub(super) struct Reporter {
    pub(super) by: Receiver,
    pub(super) clock: Clock,
    pub(super) reports: Sender<Report>,
}

impl Reporter {
    pub(super) fn report(&self, number: u64, started: Option<Seen>, ended: Option<How>) {
        // This fails only while the run unwinds.
        let _ = self.reports.send(Report {
            now: Duration::from_nanos(self.clock.now_ns()),
            wall_ms: self.clock.wall_ms(),
            by: self.by,
            number,
            started,
            ended,
        });
    }
}

/// Returns a handler that forwards sound entries. With `calls`, it also nacks and postpones a few.
pub(super) fn handler(
    reporter: Reporter,
    mut to: Vec<Forwarder>,
    mut calls: Option<usize>,
) -> impl FnMut(&HandlerDelivery<'_>) -> Verdict + Send + 'static {
    move |entry| {
        match &mut to[..] {
            [] => {}
            [only] => entry.forward_entry(only).unwrap(),
            [parts, copies, ..] => {
                for message in entry.messages() {
                    let (label, fate) = Label::of(&message);
                    entry.forward(copies, message).unwrap();
                    for part in label.parts() {
                        let payload = part.payload(fate, message.payload.len());
                        entry.forward(parts, message.payload(&payload)).unwrap();
                    }
                }
            }
        }
        let seen = Seen::entry(entry);
        calls = calls.map(|it| (it + 1) % 41);
        let (verdict, how) = match calls {
            Some(0) => (Verdict::Nack, How::Nack),
            Some(20) => return entry.postpone(Duration::from_micros(300)),
            _ if seen.messages[0].fate != Fate::Sound => (Verdict::Reject, How::Reject),
            _ => (Verdict::Ack, How::Ack),
        };
        reporter.report(0, Some(seen), Some(how));
        verdict
    }
}

/// Where jobs send their copies.
#[derive(Clone)]
pub(super) struct Destination {
    pub(super) sender: pelton::Sender,
}

impl Destination {
    async fn send(&self, job: &Job, number: u64) -> Result<(), SendError> {
        let original = job.message();
        let mut copy = Message::new(original.payload);
        (copy.key, copy.event_time_ms) = (original.key, original.event_time_ms);
        match number % 3 {
            0 => drop(self.sender.send_async(copy).await?),
            1 => drop(job.send_follow_up_async(&self.sender, copy).await?),
            _ => job.ack_after(job.send_follow_up_async(&self.sender, copy).await?),
        }
        Ok(())
    }
}

/// Runs one job of `Workers`, as its fate says. Each takes a few polls.
pub(super) async fn job(
    (reporter, to): (Reporter, Option<Destination>),
    number: u64,
    job: Arc<Job>,
) -> Result<(), JobError> {
    let seen = Seen::message(&job);
    let (fate, mut polls) = (seen.messages[0].fate, seen.serial() % 3);
    reporter.report(number, Some(seen), None);
    poll_fn(|context| {
        if polls == 0 {
            return Poll::Ready(());
        }
        polls -= 1;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
    let (how, result) = match fate {
        Fate::Postpones if !number.is_multiple_of(3) => {
            (How::Postpone(DELAY), Err(JobError::postpone(DELAY)))
        }
        Fate::Sound | Fate::Postpones | Fate::Crashes => match to {
            None => (How::Ack, Ok(())),
            Some(to) => match to.send(&job, number).await {
                Ok(()) => (How::AckLater, Ok(())),
                // The job's error does not show the cause.
                Err(
                    SendError::DiskFull { .. }
                    | SendError::NoSegment { .. }
                    | SendError::Poisoned { .. },
                ) => (How::Refused, Err("it cannot send".into())),
                Err(error) => (How::Error, Err(error.into())),
            },
        },
        Fate::FailsForLater => (
            How::NackAfter(DELAY),
            Err(JobError::retry_after(DELAY, "it is busy")),
        ),
        Fate::Hangs if reporter.by.timeout.is_some() => pending().await,
        Fate::Fails | Fate::Hangs | Fate::Panics => (How::Error, Err("it fails".into())),
        Fate::FailsPermanently => (How::Reject, Err(JobError::permanent("it is invalid"))),
    };
    reporter.report(number, None, Some(how));
    if fate == Fate::Panics {
        // Unlike `panic!`, this prints nothing.
        std::panic::resume_unwind(Box::new("it panics"));
    }
    result
}
