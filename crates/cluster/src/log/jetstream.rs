//! The stream of a logical shard in JetStream.

use std::ops::Range;

use async_nats::Subject;
use async_nats::jetstream::context::PublishErrorKind;
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::stream::{
    self, Config, DirectGetErrorKind, DiscardPolicy, RawMessageErrorKind,
};
use bytes::Bytes;
use tokio::sync::watch;

use super::leader::Leader;
use super::reader::copy_to_spills;
use super::spills::Spills;
use super::stream::Stream;
use super::trimmer::Trimmer;
use crate::error::{Error, Result};
use crate::holds::Hold;
use crate::jetstream::nats::{Nats, REPLICAS, check_stream, current_bounds, is_missing};
use crate::jetstream::servers::Servers;
use crate::options::is_disabled;
use crate::retries::Retries;
use crate::task::boxed;

#[derive(Clone, Debug)]
pub(crate) struct JetStream {
    nats: Nats,
    /// Has the longer timeout.
    reader: stream::Stream<()>,
    leader: Leader,
    servers: Servers,
    trimmer: Trimmer,
    /// The sequence of the last trim.
    trims: watch::Sender<u64>,
    shard: u32,
    name: String,
    subject: Subject,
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
        let reader = reader.map_err(|it| failed(it.to_string()))?;
        Ok(JetStream {
            trimmer: Trimmer {
                nats: nats.clone(),
                shard,
                stream: reader.clone(),
                name: name.clone(),
                spills,
            },
            reader,
            leader: Leader::new(servers.clone(), stream),
            servers: servers.clone(),
            trims: watch::Sender::new(0),
            shard,
            nats: nats.clone(),
            name,
            subject: subject.into(),
            read_ahead,
            is_fenced: !is_disabled("fence"),
        })
    }

    /// Moves the log to the object store. This does not disturb its owner.
    pub(crate) async fn spill(&self) -> Result<()> {
        match copy_to_spills(self).await? {
            Some(sequence) => self.trimmer.purge(sequence).await,
            None => Ok(()),
        }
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
        let ack = ack.map_err(|error| match error.kind() {
            // A piece cannot be cut again, because an earlier attempt with it may still arrive.
            PublishErrorKind::MaxPayloadExceeded => {
                let cause = format!("a server's max_payload was lowered ({error})");
                Error::Options(self.failed("append to", cause).to_string())
            }
            _ => self.failed("append to", self.nats.on_write_failure(&error)),
        })?;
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
        self.trims.send_replace(sequence);
        // Only now, because a stream that is opened for a spill or a backup is never trimmed.
        if self.trims.is_closed() {
            tokio::spawn(boxed(self.trimmer.clone().run(self.trims.subscribe())));
        }
    }

    fn spills(&self) -> &Spills {
        &self.trimmer.spills
    }

    fn read_ahead(&self) -> usize {
        self.read_ahead
    }

    fn message_bytes_max(&self) -> usize {
        let direct = self.servers.payload_bytes_max();
        direct.min(self.nats.payload_bytes_max())
    }

    fn shard(&self) -> u32 {
        self.shard
    }

    fn retries(&self) -> &Retries {
        &self.nats.retries
    }
}
