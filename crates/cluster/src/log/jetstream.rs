//! The stream of a logical shard in JetStream.

use std::ops::Range;

use async_nats::Subject;
use async_nats::jetstream::ErrorCode;
use async_nats::jetstream::context::GetStreamErrorKind;
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::stream::{self, Config, DiscardPolicy, RawMessageErrorKind};
use bytes::Bytes;

use super::journal::Stream;
use super::leader::Leader;
use crate::error::{Error, Result};
use crate::nats::{Nats, REPLICAS, check_stream, write_failure};
use crate::options::is_disabled;
use crate::servers::Servers;
use crate::task::boxed;

#[derive(Debug)]
pub(crate) struct JetStream {
    nats: Nats,
    stream: stream::Stream<()>,
    /// The same with a longer timeout.
    reader: stream::Stream<()>,
    leader: Leader,
    name: String,
    subject: Subject,
    message_bytes_max: usize,
    is_fenced: bool,
}

impl JetStream {
    /// Creates the stream if it is missing, unless an owner has `reached` a sequence in it.
    pub(crate) async fn open(
        nats: &Nats,
        servers: &Servers,
        cluster: &str,
        shard: u32,
        reached: u64,
    ) -> Result<JetStream> {
        let (name, subject) = (
            format!("{cluster}-log-{shard}"),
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
        let is_missing = |kind| matches!(kind, GetStreamErrorKind::JetStream(it) if it.error_code() == ErrorCode::STREAM_NOT_FOUND);
        let found = match nats.jetstream.get_stream(&name).await {
            // An empty stream would be in the way of a restore.
            Err(error) if is_missing(error.kind()) && reached > 0 => {
                return Err(Error::Damaged(format!(
                    "stream {name} is missing but had reached {reached}"
                )));
            }
            Err(error) if is_missing(error.kind()) => nats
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
            leader: Leader::new(servers.clone(), stream.clone()),
            stream,
            nats: nats.clone(),
            name,
            subject: subject.into(),
            message_bytes_max: nats.payload_bytes_max(),
            is_fenced: !is_disabled("fence"),
        })
    }

    fn failed(&self, action: &str, cause: impl std::fmt::Display) -> Error {
        Error::nats(format_args!("{action} stream {}", self.name), cause)
    }
}

impl Stream for JetStream {
    async fn bounds(&self) -> Result<Range<u64>> {
        let info = self
            .stream
            .get_info()
            .await
            .map_err(|it| self.failed("query", it))?;
        // Without a leader, any replica answers from what it has applied so far.
        if info.cluster.is_some_and(|it| it.leader.is_none()) {
            return Err(self.failed("query", "it has no leader"));
        }
        Ok(info.state.first_sequence.max(1)..info.state.last_sequence + 1)
    }

    async fn append(&self, sequence: u64, message: Bytes) -> Result<()> {
        let mut publish = PublishMessage::build().payload(message);
        if self.is_fenced {
            publish = publish.expected_last_sequence(sequence - 1);
        }
        let direct = self.leader.jetstream();
        let jetstream = direct.as_ref().unwrap_or(&self.nats.jetstream);
        let sent = jetstream.send_publish(self.subject.clone(), publish);
        let ack = async { sent.await?.await }.await;
        let ack = ack.inspect_err(|_| self.leader.forget());
        let ack = ack.map_err(|it| self.failed("append to", write_failure(&it)))?;
        match ack.sequence == sequence || !self.is_fenced {
            true => Ok(()),
            false => Err(self.failed("append to", "it ignored the expected sequence")),
        }
    }

    async fn get(&self, sequence: u64) -> Result<Option<Bytes>> {
        // Any replica answers this, and without encoding the payload. One that lags has no message, but
        // never a wrong one.
        if let Ok(Ok(message)) = self.nats.queued(self.reader.direct_get(sequence)).await {
            return Ok(Some(message.payload));
        }
        let answer = self.nats.queued(self.reader.get_raw_message(sequence));
        match answer.await.map_err(|it| self.failed("read", it))? {
            Ok(message) => Ok(Some(message.payload)),
            Err(error) if error.kind() == RawMessageErrorKind::NoMessageFound => Ok(None),
            Err(error) => Err(self.failed("read", error)),
        }
    }

    fn trim(&self, sequence: u64) {
        let (jetstream, name) = (self.nats.setup.clone(), self.name.clone());
        tokio::spawn(boxed(async move {
            let request = serde_json::json!({ "seq": sequence });
            let purge = jetstream
                .request::<_, _, serde_json::Value>(format!("STREAM.PURGE.{name}"), &request);
            let cause = match purge.await {
                Ok(answer) => answer.get("error").map(ToString::to_string),
                Err(error) => Some(error.to_string()),
            };
            // The next trim covers this one, but a setting or a permission can refuse them all.
            if let Some(cause) = cause {
                pelton_shard::log!(WARN, "trim_failed", "cannot purge stream {name}: {cause}");
            }
        }));
    }

    fn message_bytes_max(&self) -> usize {
        self.message_bytes_max
    }
}
