//! A producer between its PRODUCER command and its attachment.

use std::sync::Arc;

use pelton_shard::ProducerState;
use pelton_shard::broker::storage::Encoding;
use pelton_shard::broker::{OpenProducer, ProducerAccess, TopicId};
use pelton_wire::ServerError;
use pelton_wire::commands::{self, AccessMode, ProducerSuccess};

use super::send_error::ClientKind;
use crate::error::Refusal;
use crate::properties;
use crate::pulsar::context::Context;
use crate::pulsar::session::{Session, check_name_length};
use crate::registry::{NameGuard, ProducerKey, Registration};

/// The parameters of a PRODUCER command, with the guard of its name.
pub(super) struct Opening {
    pub(super) request_id: u64,
    pub(super) key: ProducerKey,
    pub(super) guard: NameGuard,
    pub(super) access: ProducerAccess,
    pub(super) client: ClientKind,
    is_reconnect: bool,
    /// The epoch of the exclusive access that the client resumes.
    topic_epoch: Option<u64>,
}

impl Opening {
    /// Registers the producer's name. Also returns an earlier owner of that name.
    pub(super) fn new(
        command: &commands::Producer<'_>,
        topic: &str,
        session: &Session,
        cx: &mut Context,
    ) -> Result<(Opening, Option<Arc<Registration>>), Refusal> {
        check_name_length("producer", command.name())?;
        let key = ProducerKey(command.producer_id);
        let name = command
            .name()
            .map_or_else(|| cx.generate_name(), str::to_owned);
        let (guard, conflict) =
            cx.shared
                .registry
                .register_producer(topic, &name, session.owner(key))?;
        guard.set_properties(properties::decode("producer", command.metadata));
        let opening = Opening {
            request_id: command.request_id,
            key,
            guard,
            access: match command.producer_access_mode.unwrap_or_default() {
                AccessMode::Shared => ProducerAccess::Shared,
                AccessMode::Exclusive => ProducerAccess::Exclusive,
                AccessMode::WaitForExclusive => ProducerAccess::WaitForExclusive,
                AccessMode::ExclusiveWithFencing => ProducerAccess::ExclusiveWithFencing,
            },
            client: ClientKind::from_version(session.client().version()),
            is_reconnect: command.epoch.is_some_and(|epoch| epoch > 0),
            topic_epoch: command.topic_epoch,
        };
        opening.guard.set_access(opening.access);
        Ok((opening, conflict))
    }

    pub(super) fn attach_request(&self, topic: TopicId) -> OpenProducer {
        OpenProducer {
            access: self.access,
            topic_epoch: self.topic_epoch,
            stop_on: self.client.stop_on(),
            encoding: Encoding::Pulsar,
            ..OpenProducer::shared(topic, self.guard.name().to_owned())
        }
    }

    /// Refuses a reconnect of the C++ client while the log refuses writes. That client restarts its
    /// send timeout whenever a reconnect succeeds, so its sends would never return.
    pub(super) fn check_log(&self, state: ProducerState, cx: &Context) -> Result<(), Refusal> {
        let text = match state {
            _ if self.client != ClientKind::Cpp || !self.is_reconnect => return Ok(()),
            ProducerState::DiskFull => "the disk is full",
            ProducerState::NoSegment => "the log cannot create a segment",
            ProducerState::Poisoned => "a write or sync failed: restart the server",
            _ if cx.refusals.delays(self.guard.name(), cx.now.mono_ns) => {
                "the disk has no room for the messages of this producer"
            }
            _ => return Ok(()),
        };
        Err(Refusal::new(ServerError::Persistence, text))
    }
}

/// The contents of PRODUCER_SUCCESS.
#[derive(Default)]
pub(super) struct OpenResponse {
    /// False while the producer waits for exclusive access.
    pub(super) is_ready: bool,
    pub(super) schema_version: Option<u64>,
    pub(super) topic_epoch: Option<u64>,
    pub(super) last_sequence: Option<u64>,
}

impl OpenResponse {
    pub(super) fn send(&self, request_id: u64, producer_name: &str, session: &mut Session) {
        let version = self.schema_version.map(u64::to_be_bytes);
        session.send(ProducerSuccess {
            request_id,
            producer_name,
            last_sequence_id: Some(self.last_sequence.map_or(-1, u64::cast_signed)),
            schema_version: Some(version.as_ref().map_or(&[], |version| &version[..])),
            topic_epoch: self.topic_epoch,
            producer_ready: Some(self.is_ready),
        });
    }
}
