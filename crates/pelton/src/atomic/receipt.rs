//! The outcome of an atomic write.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::in_flight::Slot;
use crate::Position;
use crate::error::{FORKED, WriteError};
use crate::port::{JobOrigin, ProducerId, UnseenFailures, WriteOutcome};
use crate::producer::refusal_error;
use crate::wait::{WaitPolicy, Waiter};

/// The part of a writer that its receipts need.
#[derive(Debug)]
pub(super) struct Origin {
    pub(super) wait: WaitPolicy,
    /// The topic of each producer.
    pub(super) names: Vec<(ProducerId, String)>,
    pub(super) unseen: Arc<UnseenFailures>,
}

impl Origin {
    /// Returns an outcome for the program. Once that knows that the writer has stopped, it knows of every
    /// write that the stop refuses.
    pub(super) fn check(&self, outcome: &WriteOutcome) -> Result<(), WriteError> {
        if let WriteOutcome::Refused(..) = outcome {
            self.unseen.see(u64::MAX);
        }
        self.result(outcome)
    }

    fn result(&self, outcome: &WriteOutcome) -> Result<(), WriteError> {
        Err(match outcome {
            WriteOutcome::Stored | WriteOutcome::Duplicate => return Ok(()),
            WriteOutcome::Conflict => WriteError::Conflict,
            WriteOutcome::Refused(refusal, producer)
            | WriteOutcome::JobRefused(refusal, producer) => WriteError::Refused {
                has_stopped: matches!(outcome, WriteOutcome::Refused(..)),
                topic: self
                    .names
                    .iter()
                    .find(|it| Some(it.0) == *producer)
                    .map(|it| it.1.clone()),
                cause: refusal_error(*refusal, || "a write or sync has failed".to_owned()),
            },
            WriteOutcome::Unknown(error) => WriteError::Unknown {
                error: error
                    .as_deref()
                    .unwrap_or("the engine stopped before the write completed")
                    .to_owned(),
            },
        })
    }

    /// Fails in a forked child, where no outcome will ever arrive.
    pub(super) fn check_process(&self) -> Result<(), WriteError> {
        match self.wait.is_forked() {
            true => Err(WriteError::Unknown {
                error: FORKED.to_owned(),
            }),
            false => Ok(()),
        }
    }
}

impl JobOrigin for Origin {
    fn error_text(&self, outcome: &WriteOutcome) -> String {
        (self.result(outcome).err()).map_or_else(String::new, |it| it.to_string())
    }
}

/// An atomic write that is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredWrite {
    /// The position of each send, in order. In a duplicate, the message with the id has the position
    /// of its original, and the others have [`Position::NOWHERE`].
    pub positions: Vec<Position>,
    /// Whether a destination already had the write's [id](crate::Message::id). Only the acks were stored then.
    pub is_duplicate: bool,
}

/// The future outcome of [`Write::commit`](crate::Write::commit).
///
/// Call [`wait`](WriteReceipt::wait) or `.await` it, in one thread or task at a time. Dropping it does
/// not cancel the write, and [`AtomicWriter::flush`](crate::AtomicWriter::flush) still reports a failure.
pub struct WriteReceipt {
    pub(super) slot: Slot,
    pub(super) origin: Arc<Origin>,
}

impl WriteReceipt {
    /// Returns the outcome if it is known, without blocking.
    #[must_use]
    pub fn try_get(&self) -> Option<Result<StoredWrite, WriteError>> {
        let write = &self.slot.write;
        let Some(outcome) = write.outcome() else {
            return self.origin.check_process().err().map(Err);
        };
        let positions = write
            .sends
            .iter()
            .map(|it| *it.position.get().unwrap_or(&Position::NOWHERE));
        Some(self.origin.check(outcome).map(|()| StoredWrite {
            positions: positions.collect(),
            is_duplicate: *outcome == WriteOutcome::Duplicate,
        }))
    }

    /// Blocks until the write is durable.
    ///
    /// # Errors
    /// Fails with [`WriteError::Conflict`], [`WriteError::Refused`] or [`WriteError::Unknown`], or if
    /// this thread runs a shard.
    pub fn wait(&self) -> Result<StoredWrite, WriteError> {
        self.wait_at_most(None)
            .expect("a wait without a timeout returns a value")
    }

    /// Like [`WriteReceipt::wait`], but returns `Ok(None)` after `timeout`. The call can be repeated.
    ///
    /// # Errors
    /// Same as [`WriteReceipt::wait`].
    pub fn wait_timeout(&self, timeout: Duration) -> Result<Option<StoredWrite>, WriteError> {
        self.wait_at_most(Some(timeout)).transpose()
    }

    fn wait_at_most(&self, timeout: Option<Duration>) -> Option<Result<StoredWrite, WriteError>> {
        self.try_get()
            .or_else(|| match self.origin.wait.may_block() {
                true => Waiter::new(self.origin.wait.for_sync())
                    .wait(timeout, |waker| self.poll_result(waker)),
                false => Some(Err(WriteError::WouldBlock)),
            })
    }

    fn poll_result(&self, waker: Option<&Waker>) -> Option<Result<StoredWrite, WriteError>> {
        waker.inspect(|it| self.slot.wakers.receipt.register(it));
        self.try_get()
    }
}

impl Future for WriteReceipt {
    type Output = Result<StoredWrite, WriteError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_result(Some(context.waker()))
            .map_or(Poll::Pending, Poll::Ready)
    }
}

impl fmt::Debug for WriteReceipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("WriteReceipt")
            .field(&self.slot.write.outcome())
            .finish()
    }
}
