//! A stream of zeros, which is deleted when JetStream is full.
//!
//! A NATS server above its `max_file_store` neither leads nor follows a stream, so nothing can be
//! purged. Deleting a whole stream still works.

use std::time::Duration;

use async_nats::jetstream::stream::Config;
use bytes::Bytes;
use tokio::time;

use super::nats::{Nats, REPLICAS, is_missing};
use crate::error::{Error, Result};

/// How often a slow start asks whether JetStream is full.
const STUCK_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Ballast<'a> {
    nats: &'a Nats,
    name: String,
    subject: String,
}

impl<'a> Ballast<'a> {
    pub(crate) fn new(nats: &'a Nats, cluster: &str) -> Ballast<'a> {
        Ballast {
            nats,
            name: format!("{cluster}-reserve"),
            subject: format!("{cluster}.reserve"),
        }
    }

    /// Returns its usual size. NATS can exceed its limit by the one append that each log has in flight.
    pub(crate) fn messages_for(shards: u32) -> u32 {
        (shards + 2).min(64)
    }

    /// Raises the size of a ballast that had to be made smaller.
    pub(crate) async fn enlarge(&self, messages: u32) -> Result<()> {
        let mut config = match self.nats.jetstream.get_stream(&self.name).await {
            Ok(stream) => stream.cached_info().config.clone(),
            Err(error) if is_missing(&error.kind()) => return Ok(()),
            Err(error) => return Err(self.failed("query", error)),
        };
        if config.max_messages < i64::from(messages) {
            config.max_messages = messages.into();
            let updated = self.nats.setup.update_stream(config).await;
            updated.map_err(|it| self.failed("enlarge", it))?;
        }
        Ok(())
    }

    /// Creates it with this many of the largest messages, or completes the one that exists. Stops at the
    /// first of JetStream's refusals beyond `refusals`.
    pub(crate) async fn fill(&self, messages: u32, refusals: u64) -> Result<()> {
        let has_room = || self.nats.holds.refusals() == refusals;
        if !has_room() {
            return Ok(());
        }
        let config = Config {
            name: self.name.clone(),
            subjects: vec![self.subject.clone()],
            num_replicas: REPLICAS,
            max_messages: messages.into(),
            ..Config::default()
        };
        let stream = self.nats.jetstream.get_or_create_stream(config).await;
        let stream = stream.map_err(|it| self.failed("create", it))?;
        let info = stream.cached_info();
        let mut last = info.state.last_sequence;
        // One more than it keeps, which shows that it has left room for an append.
        while last as i64 <= info.config.max_messages && has_room() {
            let zeros = Bytes::from(vec![0; self.nats.payload_bytes_max()]);
            let sent = self.nats.setup.publish(self.subject.clone(), zeros);
            let ack = async { sent.await?.await }.await;
            let ack = ack.map_err(|it| self.failed("fill", self.nats.on_write_failure(&it)))?;
            last = ack.sequence;
        }
        Ok(())
    }

    pub(crate) async fn release(&self) -> Result<()> {
        match self.nats.jetstream.delete_stream(&self.name).await {
            Err(error) if !is_missing(&error.kind()) => Err(self.failed("delete", error)),
            _ => Ok(()),
        }
    }

    /// Runs a step of a node's start, which would never end while JetStream is full.
    pub(crate) async fn release_if_stuck<T>(
        &self,
        step: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let mut step = Box::pin(step);
        loop {
            match time::timeout(STUCK_AFTER, &mut step).await {
                Ok(result) => return result,
                Err(_) if self.is_needed().await => break,
                Err(_) => {}
            }
        }
        self.nats.on_full();
        self.release().await?;
        let full = |_| Error::Nats("JetStream is full; give it more space".to_owned());
        step.await.map_err(full)
    }

    /// Returns whether NATS lacks the space to place a stream of one byte. A stream that has no leader
    /// gives no reason for that.
    pub(crate) async fn is_needed(&self) -> bool {
        let name = format!("{}-probe", self.name);
        let config = Config {
            name: name.clone(),
            num_replicas: REPLICAS,
            max_bytes: 1,
            ..Config::default()
        };
        let created = self.nats.jetstream.create_stream(config).await;
        let _ = self.nats.jetstream.delete_stream(name).await;
        created.is_err_and(|it| it.to_string().contains("insufficient storage"))
    }

    fn failed(&self, action: &str, cause: impl std::fmt::Display) -> Error {
        Error::nats(format_args!("{action} stream {}", self.name), cause)
    }
}
