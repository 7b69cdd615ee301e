//! The per-connection state that producers, consumers and lookups share.
//!
//! When a topic moves, its rings move with it, so its clients keep working through this connection.
//! Each is redirected to the new owner at a point where no message is lost or duplicated:
//!
//! | | first | then | finally |
//! |---|---|---|---|
//! | producer | new SENDs are dropped | earlier ones get their receipts | detach, CLOSE_PRODUCER |
//! | consumer | delivery pauses | the client acks what it has | detach, CLOSE_CONSUMER |
//!
//! These fields are hints or serve features that Pelton lacks, and have no effect: `encrypted`,
//! `txn_enabled` and `user_provided_producer_name` of PRODUCER, `num_messages` of SEND, the
//! `properties` of ACK, LOOKUP and topic lists, and `topics_hash`. Clients send them in ordinary
//! use, so they get no warning. `replicate_to` and `replicated_from` are stored and delivered.
//! A topic list says that it is not filtered, so the client applies its pattern itself.
//!
//! As in Pulsar, `start_message_id` applies only to a subscription that is not durable, and only
//! `ack_set`, not `batch_index`, selects the messages of an ack. `hashRanges` is refused except for
//! readers and sticky `Key_Shared` consumers, and so is a SEND with a marker or a `message_id`.
//!
//! Acks from a connection's last 10,000 closed consumers still count, until a seek or unsubscribe.
//!
//! These clients are not redirected:
//!
//! - A consumer that does not ack what it holds in time: It would get duplicates.
//! - `magnetar-driver`, and clients that reopen on the same connection: They cannot follow a
//!   redirect.
//! - Readers, non-durable subscriptions, consumers of non-persistent topics: They would miss
//!   messages.
//! - Exclusive producers; Failover consumers if there are several: Another client could take over.

mod client;
mod deferred;
mod recent;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use pelton_shard::broker::Request;
use pelton_shard::log;
use pelton_wire::commands::{CloseConsumer, CloseProducer, Command, Error, Success};
use pelton_wire::{NO_ID, ServerError};

use super::context::Context;
use super::tasks::call;
use super::topic::Topic;
use super::transport::Outbox;
use crate::advertised::Location;
use crate::auth::{AuthError, Principal, Right};
use crate::error::Refusal;
use crate::registry::{
    Attached, ConnectionId, ConsumerKey, Endpoint, NameGuard, Owner, OwnerRequest, Registration,
};
use crate::topic::TopicPath;
pub(crate) use client::Client;
pub(crate) use deferred::{Deferred, OwnedCommand};
pub(crate) use recent::Recent;

/// The longest producer or consumer name.
const NAME_BYTES_MAX: usize = 256;

/// A connection's identity and output, and the attach and detach steps of its endpoints.
///
/// A client learns of a close only after the shard has detached the endpoint and its name is
/// released, because it may reconnect within a millisecond.
pub(crate) struct Session {
    id: ConnectionId,
    peer: SocketAddr,
    client: Client,
    /// `None` if authentication is disabled.
    principal: Option<Principal>,
    out: Outbox,
    deferred: Deferred,
    detaching: BTreeSet<Endpoint>,
    /// Redirected endpoints, with their topic's move count at that time.
    redirected: Recent<Endpoint, u64>,
    may_have_remote_topics: bool,
    /// When the client was told that the server is stopping.
    shutdown_ns: Option<u64>,
}

/// Why a producer or consumer is closing, which decides what its client receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closing {
    /// The client asked, with this request id, and receives SUCCESS.
    Client(u64),
    /// The client receives a close command.
    Server,
    /// The client receives a close command, with the new owner's URL if it is sure to reach that.
    Moved,
    /// The client already knows, or has disconnected.
    Quiet,
}

/// A producer or consumer that is being detached from its shard.
pub(crate) struct Detach {
    pub(crate) endpoint: Endpoint,
    pub(crate) topic: Topic,
    pub(crate) closing: Closing,
    pub(crate) guard: NameGuard,
}

/// A command to retry, now that the owner of the name it wants has been pinged.
pub(crate) struct Probed {
    pub(crate) command: OwnedCommand,
    pub(crate) is_released: bool,
}

impl Session {
    pub(crate) fn new(id: ConnectionId, peer: SocketAddr) -> Session {
        Session {
            id,
            peer,
            client: Client::default(),
            principal: None,
            out: Outbox::default(),
            deferred: Deferred::default(),
            detaching: BTreeSet::new(),
            redirected: Recent::new(),
            may_have_remote_topics: false,
            shutdown_ns: None,
        }
    }

    /// Sets the size limit that the client is told.
    pub(crate) fn limit_messages(&mut self, bytes: u32) {
        self.out.limit_messages(bytes);
    }

    pub(crate) fn id(&self) -> ConnectionId {
        self.id
    }

    pub(crate) fn peer(&self) -> SocketAddr {
        self.peer
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn identify(&mut self, client: Client) {
        self.client = client;
    }

    /// Sets or refreshes the principal. The role cannot change: it authorized the open endpoints.
    pub(crate) fn authenticate(&mut self, principal: Principal) -> Result<(), AuthError> {
        if let Some(old) = &self.principal
            && old.role != principal.role
        {
            return Err(AuthError::RoleChanged);
        }
        self.principal = Some(principal);
        Ok(())
    }

    pub(crate) fn has_expired(&self, now_ms: u64) -> bool {
        let expires_ms = self.principal.as_ref().and_then(|it| it.expires_ms);
        expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms)
    }

    /// Checks that the client has one of the rights in a namespace, or on a topic given by its full name.
    pub(crate) fn authorize(
        &self,
        scope: &str,
        any_of: &[Right],
        cx: &Context,
    ) -> Result<(), Refusal> {
        cx.shared.authorize(self.principal.as_ref(), any_of, scope)
    }

    /// Parses a topic name, and checks that the client has one of the rights on it.
    pub(crate) fn authorize_topic(
        &self,
        topic: &str,
        any_of: &[Right],
        cx: &Context,
    ) -> Result<TopicPath, Refusal> {
        let path = TopicPath::parse(topic)?;
        self.authorize(&path.name, any_of, cx)?;
        Ok(path)
    }

    pub(crate) fn out(&mut self) -> &mut Outbox {
        &mut self.out
    }

    pub(crate) fn deferred(&mut self) -> &mut Deferred {
        &mut self.deferred
    }

    pub(crate) fn send<'a>(&mut self, command: impl Into<Command<'a>>) {
        self.out.push(command);
    }

    pub(crate) fn succeed(&mut self, request_id: u64) {
        self.send(Success {
            request_id,
            schema: None,
        });
    }

    pub(crate) fn refuse(&mut self, request_id: u64, refusal: &Refusal) {
        let error = self.report(refusal);
        self.send(Error {
            request_id,
            error,
            message: &refusal.text,
        });
    }

    /// Returns the code to send for a refusal. Logs those that the client must correct, because some
    /// clients show only the code.
    #[cold]
    pub(crate) fn report(&self, refusal: &Refusal) -> ServerError {
        let code = match refusal.code {
            // The C++ client and those built on it retry this one until they time out.
            ServerError::InvalidTopicName => ServerError::NotAllowed,
            code @ (ServerError::NotAllowed
            | ServerError::IncompatibleSchema
            | ServerError::SubscriptionNotFound
            | ServerError::ConsumerAssign) => code,
            code => return code,
        };
        log!(
            WARN,
            "request_refused",
            "refused a request of {}: {}",
            self.peer,
            refusal.text
        );
        code
    }

    /// Refuses a PRODUCER or SUBSCRIBE, and releases the commands that waited for it.
    pub(crate) fn refuse_open(
        &mut self,
        endpoint: impl Into<Endpoint>,
        request_id: u64,
        refusal: &Refusal,
    ) {
        self.deferred.release(endpoint);
        self.refuse(request_id, refusal);
    }

    pub(crate) fn owner(&self, endpoint: impl Into<Endpoint>) -> Owner {
        Owner {
            connection: self.id,
            endpoint: endpoint.into(),
        }
    }

    /// Pings the owner of a name that `command` wants, because its connection may be dead. Returns
    /// `None` if the owner is this connection.
    pub(crate) fn probe(
        &self,
        conflict: Arc<Registration>,
        command: Command<'_>,
        cx: &Context,
    ) -> Option<impl Future<Output = Probed> + use<>> {
        conflict.owner().filter(|it| it.connection != self.id)?;
        let command = OwnedCommand::new(command);
        let reply = cx.shared.registry.request(conflict, OwnerRequest::Ping);
        Some(async move {
            Probed {
                command,
                is_released: reply.await == Ok(true),
            }
        })
    }

    /// Records that a shard has attached an endpoint at `slot`.
    pub(crate) fn on_attached(
        &mut self,
        endpoint: Endpoint,
        slot: u32,
        guard: &NameGuard,
        topic: &mut Topic,
        cx: &Context,
    ) {
        guard.set_client(Attached {
            slot,
            peer: self.peer,
            version: self.client.version().to_owned(),
        });
        topic.on_attached(&cx.shared, self.redirected.remove(endpoint).unwrap_or(0));
        self.may_have_remote_topics |= topic.shard().index() != cx.shard;
    }

    /// Sends a close request, and defers the endpoint's commands until [`Session::on_detached`].
    pub(crate) fn detach(
        &mut self,
        detach: Detach,
        request: Request,
    ) -> impl Future<Output = Detach> + use<> {
        self.deferred.hold(detach.endpoint);
        self.detaching.insert(detach.endpoint);
        let reply = call(detach.topic.shard(), request);
        async move {
            let _ = reply.await;
            detach
        }
    }

    /// Releases the endpoint's name and notifies the client.
    pub(crate) fn on_detached(&mut self, detach: Detach, cx: &Context) {
        let (endpoint, topic) = (detach.endpoint, detach.topic.name());
        drop(detach.guard);
        self.detaching.remove(&endpoint);
        self.deferred.release(endpoint);
        match detach.closing {
            Closing::Client(request_id) => self.succeed(request_id),
            Closing::Quiet => {}
            Closing::Server => self.send_close(endpoint),
            Closing::Moved => {
                let shared = &cx.shared;
                self.redirected
                    .insert(endpoint, shared.router.moves_of(topic));
                let location = match self.client.may_get_url() {
                    true => shared.advertised.redirect(shared.router.shard_of(topic)),
                    false => Location::default(),
                };
                self.send(close_command(endpoint, location));
            }
        }
    }

    pub(crate) fn send_close(&mut self, endpoint: Endpoint) {
        self.send(close_command(endpoint, Location::default()));
    }

    /// Closes a consumer behind its queued messages, which a restart may not bring back.
    pub(crate) fn send_close_after_messages(&mut self, key: ConsumerKey) {
        self.out
            .push_notice(key, close_command(key.into(), Location::default()));
    }

    /// Returns the endpoints whose close requests are in flight.
    pub(crate) fn detaching(&self) -> &BTreeSet<Endpoint> {
        &self.detaching
    }

    /// Returns `true` if another shard owns the topic, and remembers that.
    pub(crate) fn check_remote(&mut self, topic: &Topic, cx: &Context) -> bool {
        let is_remote = cx.is_remote(topic.name());
        self.may_have_remote_topics |= is_remote;
        is_remote
    }

    /// Returns `true` if a topic of another shard was seen since the last call.
    pub(crate) fn take_remote(&mut self) -> bool {
        std::mem::take(&mut self.may_have_remote_topics)
    }

    pub(crate) fn should_redirect(&self, topic: &Topic, cx: &Context) -> bool {
        self.client.follows_redirects() && topic.has_moved(&cx.shared)
    }

    /// Marks the start of the server's shutdown, and returns the time of the first call.
    pub(crate) fn begin_shutdown(&mut self, now_ns: u64) -> u64 {
        *self.shutdown_ns.get_or_insert(now_ns)
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        self.shutdown_ns.is_some()
    }

    /// Forgets unfinished commands when the connection closes.
    pub(crate) fn abandon(&mut self) {
        self.deferred = Deferred::default();
        self.detaching.clear();
    }
}

fn close_command(endpoint: Endpoint, location: Location<'_>) -> Command<'_> {
    let Location { url, tls_url, .. } = location;
    match endpoint {
        Endpoint::Producer(key) => Command::from(CloseProducer {
            producer_id: key.0,
            request_id: NO_ID,
            assigned_broker_service_url: url,
            assigned_broker_service_url_tls: tls_url,
        }),
        Endpoint::Consumer(key) => Command::from(CloseConsumer {
            consumer_id: key.0,
            request_id: NO_ID,
            assigned_broker_service_url: url,
            assigned_broker_service_url_tls: tls_url,
        }),
    }
}

pub(crate) fn check_name_length(kind: &str, name: Option<&str>) -> Result<(), Refusal> {
    match name.map_or(0, str::len) {
        ..=NAME_BYTES_MAX => Ok(()),
        bytes => Err(Refusal::not_allowed(format!(
            "the {kind} name has {bytes} bytes: use at most {NAME_BYTES_MAX}"
        ))),
    }
}
