//! The stream of a logical shard in JetStream.

use std::ops::Range;

use async_nats::Subject;
use async_nats::jetstream::ErrorCode;
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::stream::{
    self, Config, DirectGetErrorKind, DiscardPolicy, PurgeErrorKind, RawMessageErrorKind,
};
use bytes::Bytes;
use tokio::sync::watch;

use super::leader::Leader;
use super::reader::copy_to_spills;
use super::spills::Spills;
use super::stream::Stream;
use crate::error::{Error, Result};
use crate::holds::Hold;
use crate::jetstream::nats::{
    Nats, REPLICAS, check_stream, current_bounds, is_missing, retry_during_election,
};
use crate::jetstream::servers::Servers;
use crate::options::is_disabled;
use crate::task::boxed;

#[derive(Clone, Debug)]
pub(crate) struct JetStream {
    nats: Nats,
    /// Has the longer timeout.
    reader: stream::Stream<()>,
    leader: Leader,
    spills: Spills,
    /// The number of JetStream's refusals when the log was last seen without spills.
    unspilled_at: watch::Sender<Option<u64>>,
    name: String,
    subject: Subject,
    message_bytes_max: usize,
    read_ahead: usize,
    is_fenced: bool,
}

impl JetStream {
    pub(crate) fn name(cluster: &str, shard: u32) -> String {
        format!("{cluster}-log-{shard}")
    }

    /// Creates the stream if it is missing, unless an owner has `reached` a sequence in it.
    pub(crate) async fn open(
        nats: &Nats,
        servers: &Servers,
        spills: Spills,
        cluster: &str,
        shard: u32,
        reached: u64,
        read_ahead: usize,
    ) -> Result<JetStream> {
        let (name, subject) = (
            JetStream::name(cluster, shard),
            format!("{cluster}.log.{shard}"),
        );
        let config = Config {
            name: name.clone(),
            subjects: vec![subject.clone()],
            num_replicas: REPLICAS,
            // If an account's limit is reached, appends must fail and old messages must stay.
            discard: DiscardPolicy::New,
            allow_direct: true,
            ..Config::default()
        };
        nats.check_server()?;
        servers.check_versions()?;
        let failed = |cause: String| Error::nats(format_args!("open stream {name}"), cause);
        let found = match nats.jetstream.get_stream(&name).await {
            // An empty stream would be in the way of a restore.
            Err(error) if is_missing(&error.kind()) && reached > 0 => {
                return Err(Error::Damaged(format!(
                    "stream {name} is missing but had reached {reached}"
                )));
            }
            Err(error) if is_missing(&error.kind()) => nats
                .setup
                .create_stream(config)
                .await
                .map_err(|it| it.to_string()),
            found => found.map_err(|it| it.to_string()),
        };
        let found = found.map_err(failed)?;
        check_stream(&found.cached_info().config, false)?;
        let stream = nats.jetstream.get_stream_no_info(&name).await;
        let stream = stream.map_err(|it| failed(it.to_string()))?;
        let reader = nats.setup.get_stream_no_info(&name).await;
        Ok(JetStream {
            reader: reader.map_err(|it| failed(it.to_string()))?,
            leader: Leader::new(servers.clone(), stream),
            spills,
            unspilled_at: watch::Sender::new(None),
            nats: nats.clone(),
            name,
            subject: subject.into(),
            message_bytes_max: nats.payload_bytes_max(),
            read_ahead,
            is_fenced: !is_disabled("fence"),
        })
    }

    /// Moves the log to the object store. This does not disturb its owner.
    pub(crate) async fn spill(&self) -> Result<()> {
        match copy_to_spills(self).await? {
            Some(sequence) => self.purge(sequence).await,
            None => Ok(()),
        }
    }

    /// Removes the messages before `sequence`.
    async fn purge(&self, sequence: u64) -> Result<()> {
        let purged = self.reader.purge().sequence(sequence).await;
        purged.map(drop).map_err(|error| match error.kind() {
            // A setting of the stream refuses it, so asking again is of no use.
            PurgeErrorKind::JetStream(it) if it.error_code() == ErrorCode::STREAM_PURGE_FAILED => {
                Error::Options(self.failed("purge", it).to_string())
            }
            _ => self.failed("purge", error),
        })
    }

    async fn trim_with_spills(&self, sequence: u64) -> Result<()> {
        let holds = &self.nats.holds;
        holds.wait(Hold::Trims).await;
        retry_during_election(|| self.purge(sequence)).await?;
        let refusals = Some(holds.refusals());
        let is_due = !holds.is_full() && *self.unspilled_at.borrow() != refusals;
        if is_due && self.spills.trim(sequence).await? {
            self.unspilled_at.send_replace(refusals);
        }
        Ok(())
    }

    fn failed(&self, action: &str, cause: impl std::fmt::Display) -> Error {
        Error::nats(format_args!("{action} stream {}", self.name), cause)
    }
}

impl Stream for JetStream {
    async fn bounds(&self) -> Result<Range<u64>> {
        let info = self.nats.queued(self.reader.get_info()).await;
        info.and_then(current_bounds)
            .map_err(|it| self.failed("query", it))
    }

    async fn append(&self, sequence: u64, message: Bytes) -> Result<()> {
        self.nats.holds.wait(Hold::Appends).await;
        let mut publish = PublishMessage::build().payload(message);
        if self.is_fenced {
            publish = publish.expected_last_sequence(sequence - 1);
        }
        let direct = self.leader.jetstream();
        let jetstream = direct.as_ref().unwrap_or(&self.nats.jetstream);
        let sent = jetstream.send_publish(self.subject.clone(), publish);
        let ack = async { sent.await?.await }.await;
        let ack = ack.inspect_err(|_| self.leader.forget());
        let ack = ack.map_err(|it| self.failed("append to", self.nats.on_write_failure(&it)))?;
        match ack.sequence == sequence || !self.is_fenced {
            true => Ok(()),
            false => Err(self.failed("append to", "it ignored the expected sequence")),
        }
    }

    async fn get(&self, sequence: u64) -> Result<Option<Bytes>> {
        // Any replica answers this, and without encoding the payload. One that lags has no message, but
        // never a wrong one.
        match self.nats.queued(self.reader.direct_get(sequence)).await {
            Ok(Ok(message)) => return Ok(Some(message.payload)),
            // The connection was busy all that time, and a second answer would add to its queue.
            Ok(Err(error)) if error.kind() == DirectGetErrorKind::TimedOut => {
                return Err(self.failed("read", error));
            }
            _ => {}
        }
        let answer = self.nats.queued(self.reader.get_raw_message(sequence));
        match answer.await.map_err(|it| self.failed("read", it))? {
            Ok(message) => Ok(Some(message.payload)),
            Err(error) if error.kind() == RawMessageErrorKind::NoMessageFound => Ok(None),
            Err(error) => Err(self.failed("read", error)),
        }
    }

    async fn elected(&self) {
        self.nats.elections.wait(&self.name).await;
        self.leader.forget();
    }

    fn trim(&self, sequence: u64) {
        let stream = self.clone();
        tokio::spawn(boxed(async move {
            // The next trim covers this one, but a setting or a permission can refuse them all.
            if let Err(error) = stream.trim_with_spills(sequence).await {
                pelton_shard::log!(WARN, "trim_failed", "{error}");
            }
        }));
    }

    fn spills(&self) -> &Spills {
        &self.spills
    }

    fn read_ahead(&self) -> usize {
        self.read_ahead
    }

    fn message_bytes_max(&self) -> usize {
        self.message_bytes_max
    }
}
