//! The producers of a connection: PRODUCER, SEND and CLOSE_PRODUCER.
//!
//! If the disk has no room for the larger segments that a message needs, the server refuses the
//! message, and then the producer's reconnects for up to a minute. That lets the send time out,
//! which a C++ or Python client would otherwise repeat for ever.

mod admission;
mod batch_ids;
mod chunk_names;
mod open;
mod overflow;
mod prepare;
mod publisher;
mod send_error;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;

use pelton_shard::broker::{OpenedProducer, ProducerAccess, ProducerId, Request, TopicOp};
use pelton_shard::memory::{Borrower, Purpose};
use pelton_shard::{ProducerHandle, ShardCall, UnattachedProducer};
use pelton_wire::ServerError;
use pelton_wire::commands::{self, CloseProducer, Command, Send};

use super::abandoned::{Abandoned, GROUP};
use super::close::CloseReason;
use super::context::Context;
use super::endpoints::Endpoints;
use super::session::{Closing, Detach, Probed, Recent, Session};
use super::tasks::{Pass, Tasks, call};
use super::topic::{Topic, declared_schema};
use super::transport::Outbox;
use crate::auth::Right;
use crate::catalog::ProducerPermit;
use crate::error::Refusal;
use crate::registry::{Endpoint, NameGuard, ProducerKey};
use crate::state::Shared;
use crate::topic::check_subscription_name;
use admission::{Admitted, admit};
use chunk_names::ChunkNames;
use open::{OpenResponse, Opening};
use overflow::Overflow;
use prepare::{count_messages, prepare};
use publisher::Publisher;
use send_error::{ClientKind, dropped_for_acks};

const PRODUCERS_MAX: usize = 10_000;
const RING_ENTRIES: usize = 256;

/// Reading pauses when this many SENDs, or bytes of their content, await receipts.
const IN_FLIGHT_MAX: usize = 1_000;
const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;

/// The same in a cluster. A commit there takes several times as long, and can hold only the SENDs that
/// were read during the previous one.
const REPLICATED_IN_FLIGHT_MAX: usize = 16_000;

/// The producers of a connection.
///
/// A closing producer accepts no SENDs, and is detached only after its last receipt.
pub(crate) struct Producers {
    open: Endpoints<ProducerKey, Producer>,
    /// The closing producers that have all their receipts.
    finished: Vec<ProducerKey>,
    /// SENDs of all producers that await a response, and their bytes.
    in_flight: usize,
    in_flight_bytes: usize,
    in_flight_max: usize,
    /// How many of the SENDs are in overflow buffers.
    overflowed: usize,
    tasks: Tasks<Event>,
    /// The topics and names of producers that wait for exclusive access.
    queued: BTreeMap<ProducerKey, (Topic, String)>,
    /// Producers that the server closed. SENDs that crossed the close are dropped.
    closed: Recent<ProducerKey, Dropped>,
    was_used: bool,
    /// When to retry the last SEND, if a publish rate has held it back.
    throttled_until_ns: Option<u64>,
}

struct Producer {
    publisher: Publisher,
    overflow: Overflow,
    chunk_names: ChunkNames,
    closing: Option<Closing>,
    dropped: Dropped,
    topic: Topic,
    guard: NameGuard,
    permit: ProducerPermit,
    access: ProducerAccess,
    /// Kept for a repeated PRODUCER command.
    response: OpenResponse,
}

/// The response to the SENDs of a producer that is closing or closed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Dropped {
    /// The client resends messages that have no receipt.
    Silently,
    WithError,
}

impl Dropped {
    #[cold]
    fn respond(self, send: &Send<'_>, session: &mut Session) {
        if self == Dropped::WithError {
            session.send(dropped_for_acks(send));
        }
    }
}

struct Attaching {
    opening: Opening,
    topic: Topic,
    permit: ProducerPermit,
    handle: UnattachedProducer,
}

/// A producer that the shard has attached, and the version of its schema.
type Opened = (OpenedProducer, Option<u64>);

enum Event {
    Probed(Probed),
    TopicOpened(Opening, Result<Box<Admitted>, Refusal>),
    Attached(Box<Attaching>, Result<Opened, Refusal>),
    Detached(Detach),
}

impl Producers {
    pub(crate) fn new(waker: &Waker, is_replicated: bool) -> Producers {
        Producers {
            open: Endpoints::new(),
            finished: Vec::new(),
            in_flight: 0,
            in_flight_bytes: 0,
            in_flight_max: match is_replicated {
                true => REPLICATED_IN_FLIGHT_MAX,
                false => IN_FLIGHT_MAX,
            },
            overflowed: 0,
            tasks: Tasks::new(waker),
            queued: BTreeMap::new(),
            closed: Recent::new(),
            was_used: false,
            throttled_until_ns: None,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Returns `true` if the connection has ever had a producer.
    pub(crate) fn was_used(&self) -> bool {
        self.was_used
    }

    pub(crate) fn pending(&self) -> usize {
        self.tasks.len()
    }

    pub(crate) fn awaits_receipts(&self) -> bool {
        self.in_flight > 0
    }

    pub(crate) fn has_overflow(&self) -> bool {
        self.overflowed > 0
    }

    /// Returns `true` if the SENDs in flight are below `1 / divisor` of their limits.
    pub(crate) fn is_below(&self, divisor: usize) -> bool {
        self.in_flight < self.in_flight_max / divisor
            && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX / divisor
    }

    /// Returns `true` if the SENDs in flight allow another, which may still have to wait for its
    /// ring or for memory. See [`Producers::send`] for `expects_acks`.
    pub(crate) fn may_send(&self, expects_acks: bool) -> bool {
        self.in_flight_bytes < IN_FLIGHT_BYTES_MAX
            && (expects_acks || self.in_flight < self.in_flight_max)
    }

    /// Returns when to retry a SEND that [`Producers::send`] has just held back for a publish rate.
    pub(crate) fn take_throttle(&mut self) -> Option<u64> {
        self.throttled_until_ns.take()
    }

    pub(crate) fn waker(&self) -> &Waker {
        self.tasks.waker()
    }

    /// Returns the source of memory for a SEND, if its producer accepts any.
    pub(crate) fn borrower(&mut self, send: &Send<'_>) -> Option<&mut Borrower> {
        let producer = self.open.get_mut(&ProducerKey(send.producer_id))?;
        producer
            .closing
            .is_none()
            .then(|| producer.publisher.borrower())
    }

    /// Handles SEND. Returns `false` if there is no room and the frame must be retried.
    ///
    /// With `expects_acks`, SENDs are buffered up to the byte limit instead, because an ack behind
    /// them may be what frees room. With `is_admitted`, the frame already has a reservation on its memory.
    pub(crate) fn send(
        &mut self,
        send: &Send<'_>,
        content: &[u8],
        is_admitted: bool,
        expects_acks: bool,
        session: &mut Session,
        now_ns: u64,
    ) -> Result<bool, CloseReason> {
        let (key, may_send) = (ProducerKey(send.producer_id), self.may_send(expects_acks));
        let Some(producer) = self.open.get_mut(&key) else {
            let dropped = self.closed.get(key).ok_or(CloseReason::UnknownProducer)?;
            dropped.respond(send, session);
            return Ok(true);
        };
        if producer.closing.is_some() {
            producer.dropped.respond(send, session);
            return Ok(true);
        }
        let messages = || count_messages(send, content);
        if let Some(until_ns) = producer.permit.delay(messages, content.len(), now_ns) {
            self.throttled_until_ns = Some(until_ns);
            return Ok(false);
        }
        let is_full =
            !producer.overflow.is_empty() || !producer.publisher.poll_room(self.tasks.waker());
        if !may_send || (is_full && !expects_acks) {
            return Ok(false);
        }
        let (publisher, waker) = (&mut producer.publisher, self.tasks.waker());
        if is_full {
            let (borrower, bytes) = (publisher.borrower(), Overflow::cost(content.len()));
            let reservation = match is_admitted {
                true => Some(borrower.reserve(bytes, Purpose::Input)),
                false => borrower.poll_reservation(bytes, Purpose::Input, Some(waker)),
            };
            let Some(reservation) = reservation else {
                return Ok(false);
            };
            producer.overflow.add_reservation(reservation);
        } else if !is_admitted && !publisher.poll_memory(content.len(), waker) {
            return Ok(false);
        }
        let (mut send, body) = prepare(send, content, &mut producer.chunk_names)?;
        if send.messages > 1
            && producer.publisher.handle().may_deduplicate()
            && let Some(numbered) = &mut send.extras.numbered
        {
            numbered.overlap = producer.publisher.client().overlap();
            if numbered.last == numbered.first {
                numbered.last = numbered.last.max(batch_ids::last_id(content).unwrap_or(0));
            }
        }
        producer.permit.on_sent();
        self.in_flight += 1;
        self.in_flight_bytes += content.len();
        if is_full {
            self.overflowed += 1;
            producer.overflow.push(&send, &body);
        } else {
            producer.publisher.publish(&send, &body, now_ns);
        }
        Ok(true)
    }

    /// Publishes the buffered SENDs that fit now, and returns their number.
    pub(crate) fn flush_overflow(&mut self, now_ns: u64) -> usize {
        if self.overflowed == 0 {
            return 0;
        }
        let mut count = 0;
        self.open.poll(self.tasks.waker(), |_, producer, _| {
            let publisher = &mut producer.publisher;
            count += producer.overflow.pop_while(|send, body| {
                let has_room = publisher.poll_room(self.tasks.waker());
                if has_room {
                    publisher.publish(send, body, now_ns);
                }
                has_room
            });
            true
        });
        self.overflowed -= count;
        count
    }

    /// Writes the receipts that are ready, and returns their number.
    pub(crate) fn poll_receipts(&mut self, out: &mut Outbox, cx: &mut Context) -> usize {
        let before = self.in_flight;
        self.open.poll(self.tasks.waker(), |key, producer, waker| {
            let (publisher, topic) = (&mut producer.publisher, &producer.topic);
            let (count, bytes) = publisher.poll_receipts(key, topic, waker, out);
            self.in_flight -= count;
            self.in_flight_bytes -= bytes;
            if publisher.take_lacked_space() {
                cx.refusals.record(producer.guard.name(), cx.now.mono_ns);
            }
            if publisher.must_close() {
                producer.closing.get_or_insert(Closing::Server);
            }
            if producer.is_finished() {
                if self.finished.len() == GROUP {
                    // Detaching those wakes the connection for the next group.
                    return true;
                }
                self.finished.push(key);
            }
            !producer.overflow.is_empty()
        });
        before - self.in_flight
    }

    /// Handles PRODUCER.
    pub(crate) fn open(
        &mut self,
        command: &commands::Producer<'_>,
        session: &mut Session,
        cx: &mut Context,
    ) {
        let key = ProducerKey(command.producer_id);
        let existing = self.open.get(&key);
        if existing.is_some_and(|it| it.closing.is_some()) {
            // It would drop the resends. The command opens a new producer once this one is closed.
            session.deferred().hold(key);
        }
        if session.deferred().defer(key, *command) {
            return;
        }
        if let Some(it) = existing {
            return it
                .response
                .send(command.request_id, it.guard.name(), session);
        }
        session.deferred().hold(key);
        if let Err(refusal) = self.try_open(command, true, session, cx) {
            session.refuse_open(key, command.request_id, &refusal);
        }
    }

    fn try_open(
        &mut self,
        command: &commands::Producer<'_>,
        may_probe: bool,
        session: &Session,
        cx: &mut Context,
    ) -> Result<(), Refusal> {
        let path = session.authorize_topic(command.topic, &[Right::Produce], cx)?;
        if let Some(subscription) = command.initial_subscription() {
            check_subscription_name(subscription)?;
            session.authorize(&path.name, &[Right::Consume], cx)?;
        }
        if self.open.len() >= PRODUCERS_MAX {
            return Err(Refusal::not_allowed("the connection has 10,000 producers"));
        }
        let (opening, conflict) = Opening::new(command, &path.name, session, cx)?;
        if let Some(conflict) = conflict {
            if may_probe && let Some(probe) = session.probe(conflict, (*command).into(), cx) {
                self.tasks.push(async { Event::Probed(probe.await) });
                return Ok(());
            }
            let name = opening.guard.name();
            let text = format!("Producer with name '{name}' is already connected to topic");
            let code = match opening.access {
                ProducerAccess::Exclusive => ServerError::ProducerFenced,
                _ => ServerError::ProducerBusy,
            };
            return Err(Refusal::new(code, text));
        }
        let (shared, schema) = (Arc::clone(&cx.shared), declared_schema(command.schema));
        let subscription = command.initial_subscription().map(str::to_owned);
        self.tasks.start(async move {
            let admitted = admit(&shared, path, schema, subscription).await;
            Event::TopicOpened(opening, admitted.map(Box::new))
        });
        Ok(())
    }

    /// Applies the results of finished requests, and returns their number.
    pub(crate) fn poll_tasks(&mut self, session: &mut Session, cx: &mut Context) -> usize {
        let (mut pass, mut count) = (Pass::default(), 0);
        while let Some(event) = self.tasks.next(&mut pass) {
            count += 1;
            match event {
                Event::Probed(probed) => self.on_probed(&probed, session, cx),
                Event::TopicOpened(opening, Ok(admitted)) => {
                    self.attach(opening, *admitted, session, cx)
                }
                Event::TopicOpened(opening, Err(refusal)) => {
                    session.refuse_open(opening.key, opening.request_id, &refusal)
                }
                Event::Attached(attaching, result) => {
                    self.on_attached(*attaching, result, session, cx)
                }
                Event::Detached(detach) => session.on_detached(detach, cx),
            }
        }
        count
    }

    fn on_probed(&mut self, probed: &Probed, session: &mut Session, cx: &mut Context) {
        let Command::Producer(command) = probed.command.get() else {
            return;
        };
        let key = ProducerKey(command.producer_id);
        if session.is_shutting_down() {
            session.deferred().release(key);
        } else if let Err(refusal) = self.try_open(&command, probed.is_released, session, cx) {
            session.refuse_open(key, command.request_id, &refusal);
        }
    }

    fn attach(
        &mut self,
        opening: Opening,
        admitted: Admitted,
        session: &mut Session,
        cx: &Context,
    ) {
        let Admitted {
            topic,
            permit,
            mut effects,
        } = admitted;
        if opening.access == ProducerAccess::WaitForExclusive {
            effects.prepare_to_wait();
            // A second response follows when access is granted.
            let name = opening.guard.name().to_owned();
            OpenResponse::default().send(opening.request_id, &name, session);
            self.queued.insert(opening.key, (topic.clone(), name));
        }
        let (handle, ports) = UnattachedProducer::new(RING_ENTRIES);
        let open = ShardCall::open_producer(opening.attach_request(topic.id()), ports);
        let reply = call(topic.shard(), open);
        let attaching = Box::new(Attaching {
            opening,
            topic,
            permit,
            handle,
        });
        let shared = Arc::clone(&cx.shared);
        self.tasks.push(async move {
            let opened = async {
                let opened = reply.await?;
                let version = effects.apply(&shared, &attaching.topic).await;
                if version.is_err() {
                    close_unanswered(&shared, &attaching.topic, opened.id).await;
                }
                Ok((opened, version?))
            };
            let result = opened.await;
            Event::Attached(attaching, result)
        });
    }

    fn on_attached(
        &mut self,
        attaching: Attaching,
        result: Result<Opened, Refusal>,
        session: &mut Session,
        cx: &Context,
    ) {
        let (opening, mut topic) = (attaching.opening, attaching.topic);
        let (key, request_id) = (opening.key, opening.request_id);
        self.queued.remove(&key);
        let (opened, schema_version) = match result {
            Ok(opened) => opened,
            Err(refusal) => return session.refuse_open(key, request_id, &refusal),
        };
        session.on_attached(key.into(), opened.id.slot, &opening.guard, &mut topic, cx);
        let handle: ProducerHandle = attaching.handle.attach(opened.id, topic.shard().clone());
        // The right may have been revoked while the producer was opening.
        let allowed = session.authorize(topic.name(), &[Right::Produce], cx);
        let allowed = allowed.and_then(|()| opening.check_log(handle.signal().state(), cx));
        let producer = Producer {
            publisher: Publisher::new(handle, opening.client),
            overflow: Overflow::default(),
            chunk_names: ChunkNames::new(opened.recent_chunks),
            closing: None,
            dropped: Dropped::Silently,
            topic,
            guard: opening.guard,
            permit: attaching.permit,
            access: opening.access,
            response: OpenResponse {
                is_ready: true,
                schema_version,
                topic_epoch: opened.topic_epoch,
                last_sequence: opened.last_sequence,
            },
        };
        if let Err(refusal) = allowed {
            session.refuse(request_id, &refusal);
            return self.tasks.push(producer.detach(key, session));
        }
        session.deferred().release(key);
        producer
            .response
            .send(request_id, producer.guard.name(), session);
        self.closed.remove(key);
        self.open.insert(key, producer);
        self.was_used = true;
    }

    /// Handles CLOSE_PRODUCER.
    pub(crate) fn close(&mut self, command: &CloseProducer<'_>, session: &mut Session) {
        let key = ProducerKey(command.producer_id);
        if session.deferred().defer(key, *command) {
            self.queued.get(&key).into_iter().for_each(cancel_queued);
        } else if let Some(producer) = self.open.get_mut(&key) {
            producer.closing = Some(Closing::Client(command.request_id));
            session.deferred().hold(key);
        } else {
            session.succeed(command.request_id);
        }
    }

    /// Closes a producer on the server's behalf. Returns `false` if it is not open.
    pub(crate) fn evict(&mut self, key: ProducerKey, session: &mut Session) -> bool {
        let Some(producer) = self.open.get_mut(&key) else {
            return false;
        };
        producer.closing.get_or_insert(Closing::Server);
        session.deferred().hold(key);
        true
    }

    /// Closes `first`, whose SEND has found no room, and the producers whose SENDs take up that room.
    /// Exclusive ones among the latter stay, or another could take the topic while they reconnect.
    pub(crate) fn evict_waiting(&mut self, first: ProducerKey, session: &mut Session) {
        let mut waiting = Vec::new();
        for (key, producer) in self.open.iter_mut() {
            if key == first || (!producer.is_idle() && producer.access == ProducerAccess::Shared) {
                if producer.publisher.client() == ClientKind::NeverResends {
                    producer.dropped = Dropped::WithError;
                }
                waiting.push(key);
            }
        }
        for key in waiting {
            self.evict(key, session);
        }
    }

    /// Returns the open producers whose role lacks the right to produce.
    pub(crate) fn unauthorized(&self, session: &Session, cx: &Context) -> Vec<Endpoint> {
        let check = |it: &Producer| session.authorize(it.topic.name(), &[Right::Produce], cx);
        let found = self.open.iter().filter(|(_, it)| check(it).is_err());
        found.map(|(key, _)| key.into()).collect()
    }

    pub(crate) fn close_all(&mut self, closing: Closing) {
        for (_, producer) in self.open.iter_mut() {
            producer.closing.get_or_insert(closing);
        }
    }

    /// Stops counting the producers toward their topics' limits. They must be closing.
    pub(crate) fn release_permits(&mut self) {
        for (_, producer) in self.open.iter_mut() {
            producer.permit = ProducerPermit::default();
        }
    }

    /// Redirects the producers whose topics have moved. Returns `true` if there were any.
    pub(crate) fn follow_moves(&mut self, session: &mut Session, cx: &Context) -> bool {
        let mut any = false;
        for (key, producer) in self.open.iter_mut() {
            // An exclusive producer stays, or another could take the topic while it reconnects.
            if session.check_remote(&producer.topic, cx)
                && producer.access == ProducerAccess::Shared
                && session.should_redirect(&producer.topic, cx)
            {
                producer.closing.get_or_insert(Closing::Moved);
                session.deferred().hold(key);
                any = true;
            }
        }
        any
    }

    /// Detaches the producers that [`Producers::poll_receipts`] has just found finished.
    pub(crate) fn detach_finished(&mut self, session: &mut Session) {
        for key in self.finished.drain(..) {
            let producer = self.open.remove(&key).expect("it is open");
            if !matches!(producer.closing, Some(Closing::Client(_))) {
                self.closed.insert(key, producer.dropped);
            }
            self.tasks.push(producer.detach(key, session));
        }
    }

    /// Detaches all producers without waiting for receipts.
    pub(crate) fn detach_all(&mut self, cx: &mut Context) {
        if !self.open.is_empty() {
            self.release_permits();
            let all = self.open.drain().map(|(_, producer)| producer);
            cx.spawn_cleanup(Abandoned::new(all.collect(), Producer::abandon).close_all());
        }
    }

    /// Hands unfinished requests to the shard's cleanup, which detaches whatever they attach.
    pub(crate) fn abandon_requests(&mut self, cx: &mut Context) {
        std::mem::take(&mut self.queued)
            .values()
            .for_each(cancel_queued);
        for task in self.tasks.drain() {
            let shared = Arc::clone(&cx.shared);
            cx.spawn_cleanup(async move {
                // `attaching` holds the name until the shard has replied.
                if let Event::Attached(attaching, Ok((opened, _))) = task.await {
                    close_unanswered(&shared, &attaching.topic, opened.id).await;
                }
            });
        }
    }
}

impl Producer {
    fn is_idle(&self) -> bool {
        self.publisher.is_idle() && self.overflow.is_empty()
    }

    fn is_finished(&self) -> bool {
        self.closing.is_some() && self.is_idle()
    }

    fn abandon(self) -> impl Future<Output = ()> {
        let reply = call(self.topic.shard(), self.publisher.handle().close_request());
        let held = (self.topic, self.guard);
        async move {
            let _ = reply.await;
            drop(held);
        }
    }

    fn detach(
        self,
        key: ProducerKey,
        session: &mut Session,
    ) -> impl Future<Output = Event> + use<> {
        let detach = Detach {
            endpoint: key.into(),
            topic: self.topic,
            closing: self.closing.unwrap_or(Closing::Quiet),
            guard: self.guard,
        };
        let detached = session.detach(detach, self.publisher.handle().close_request());
        async { Event::Detached(detached.await) }
    }
}

/// Detaches a producer whose client has not been told that it is open.
async fn close_unanswered(shared: &Shared, topic: &Topic, producer: ProducerId) {
    let _ = call(
        shared.owner(topic.name()),
        Request::CloseProducer { producer },
    )
    .await;
}

/// Removes a producer from the queue for exclusive access, which fails its attach request.
fn cancel_queued((topic, name): &(Topic, String)) {
    let request = Request::Topic(topic.id(), TopicOp::CancelProducer(name.clone()));
    drop(topic.shard().call(request));
}
