//! Removes the messages that a log no longer needs, from its stream and from its spills.

use std::time::Duration;

use async_nats::jetstream::ErrorCode;
use async_nats::jetstream::stream::{PurgeErrorKind, Stream};
use pelton_shard::log;
use tokio::sync::watch;
use tokio::time;

use super::spills::Spills;
use crate::error::{Error, Result};
use crate::holds::Hold;
use crate::jetstream::nats::Nats;
use crate::retries::Request;

const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(super) struct Trimmer {
    pub(super) nats: Nats,
    pub(super) shard: u32,
    pub(super) stream: Stream<()>,
    pub(super) name: String,
    pub(super) spills: Spills,
}

impl Trimmer {
    /// Trims up to each new value of `sequences`. A setting or a permission can refuse all trims, and the
    /// log would then fill JetStream, so one that fails is repeated until the sender is dropped.
    pub(super) async fn run(self, mut sequences: watch::Receiver<u64>) {
        let (mut retry, mut unspilled_at) = (self.nats.retries.begin(), None);
        loop {
            let sequence = *sequences.borrow_and_update();
            let result = self.trim(sequence, &mut unspilled_at).await;
            retry.record(Request::Trim(self.shard), &result);
            let is_open = match result {
                Ok(()) => sequences.changed().await.is_ok(),
                Err(error) => {
                    log!(WARN, "trim_failed", "{error}; trying again");
                    time::sleep(RETRY_DELAY).await;
                    sequences.has_changed().is_ok()
                }
            };
            if !is_open {
                return;
            }
        }
    }

    /// `unspilled_at` is the number of JetStream's refusals when the log was last seen without spills.
    async fn trim(&self, sequence: u64, unspilled_at: &mut Option<u64>) -> Result<()> {
        let holds = &self.nats.holds;
        holds.wait(Hold::Trims).await;
        self.purge(sequence).await?;
        let refusals = Some(holds.refusals());
        let is_due = !holds.is_full() && *unspilled_at != refusals;
        if is_due && self.spills.trim(sequence).await? {
            *unspilled_at = refusals;
        }
        Ok(())
    }

    /// Removes the messages before `sequence` from the stream.
    pub(super) async fn purge(&self, sequence: u64) -> Result<()> {
        let purged = self.stream.purge().sequence(sequence).await;
        purged.map(drop).map_err(|error| {
            let action = format!("purge stream {}", self.name);
            match error.kind() {
                // A setting of the stream refuses it, so waiting for an election is of no use.
                PurgeErrorKind::JetStream(it)
                    if it.error_code() == ErrorCode::STREAM_PURGE_FAILED =>
                {
                    Error::Options(Error::nats(action, it).to_string())
                }
                _ => Error::nats(action, error),
            }
        })
    }
}
