//! The consumers of a connection: SUBSCRIBE, FLOW, ACK, redelivery, SEEK, queries and closes.

mod abandoned;
mod acks;
mod attached;
mod drain;
mod epoch;
mod meter;
mod notices;
mod position;
mod responses;
mod subscribe;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;

use pelton_shard::broker::{
    ConsumerId, ConsumerOp, ConsumerStats, LastPosition, Reply, Request, SeekKind,
    SubscriptionKind, SubscriptionOp,
};
use pelton_shard::{ShardCall, UnattachedConsumer, log};
use pelton_wire::ServerError;
use pelton_wire::commands::{
    self, Ack, CloseConsumer, Command, Flow, GetLastMessageId, RedeliverUnacknowledgedMessages,
    Seek, Subscribe, Unsubscribe,
};

use super::context::Context;
use super::endpoints::Endpoints;
use super::session::{Closing, Detach, Probed, Recent, Session};
use super::tasks::{Pass, Tasks, call};
use super::topic::{CheckedSchema, Topic, declared_schema};
use crate::auth::Right;
use crate::catalog::Applicant;
use crate::error::Refusal;
use crate::registry::{ConsumerKey, Endpoint, NameGuard, OwnerRequest};
use crate::state::{Shared, count};
use crate::topic::{Role, TopicPath};
use acks::AckReceipt;
use attached::{Consumer, Delivery};
use drain::Action;
use responses::{not_found, refuse_stats, send_last_id, send_stats};
use subscribe::{Opening, Subscription};

const CONSUMERS_MAX: usize = 10_000;

/// Dispatch to a consumer pauses while its ring holds this many runs.
const RING_RUNS: usize = 64;

/// The shortest time between two warnings about a connection's ignored commands of one type. Each
/// connection has its own timers, so that one client's mistake does not hide another's.
const WARNING_INTERVAL_NS: u64 = 60_000_000_000;

/// The consumers of a connection.
///
/// A key is in at most one of `open` and `closed`, and every consumer with an active drain is in
/// `draining`.
pub(crate) struct Consumers {
    open: Endpoints<ConsumerKey, Consumer>,
    /// Closed consumers whose acks still apply, because clients flush acks after a close.
    closed: Recent<ConsumerKey, (Subscription, ConsumerId), CONSUMERS_MAX>,
    draining: BTreeSet<ConsumerKey>,
    tasks: Tasks<Event>,
    unconfirmed_acks: usize,
    is_lane_full: bool,
    next_flow_warning_ns: u64,
    next_ack_warning_ns: u64,
}

struct Attaching {
    opening: Opening,
    topic: Topic,
    handle: UnattachedConsumer,
}

struct Unsubscribing {
    request_id: u64,
    subscription: Subscription,
    /// Set if other consumers are evicted, which would otherwise reconnect immediately.
    fence: Option<NameGuard>,
}

/// The result of a request. A leading `u64` is the client's request id.
enum Event {
    Probed(Probed),
    TopicOpened(Box<Opening>, Result<(Topic, CheckedSchema), Refusal>),
    Attached(Box<Attaching>, Result<ConsumerId, Refusal>),
    Detached(Detach),
    Acked(Rc<AckReceipt>),
    LaneDrained,
    Counted(ConsumerKey, ConsumerId, Option<Box<ConsumerStats>>),
    Rewound {
        key: ConsumerKey,
        id: ConsumerId,
        dispatched: u64,
        epoch: u64,
    },
    Evicted {
        state: Unsubscribing,
        is_closed: bool,
    },
    Unsubscribed(Unsubscribing, Result<Reply, Refusal>),
    SeekDone(u64, ConsumerKey, Result<Reply, Refusal>),
    LastId(u64, ConsumerKey, Result<LastPosition, Refusal>),
    Stats(u64, ConsumerKey, Result<Reply, Refusal>),
}

impl Consumers {
    pub(crate) fn new(waker: &Waker) -> Consumers {
        Consumers {
            open: Endpoints::new(),
            closed: Recent::new(),
            draining: BTreeSet::new(),
            tasks: Tasks::new(waker),
            unconfirmed_acks: 0,
            is_lane_full: false,
            next_flow_warning_ns: 0,
            next_ack_warning_ns: 0,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(crate) fn pending(&self) -> usize {
        self.tasks.len()
    }

    pub(crate) fn has_unconfirmed_acks(&self) -> bool {
        self.unconfirmed_acks > 0
    }

    /// Returns `true` while acks wait in the data lane's overflow queue. Reading must pause, or the
    /// queue would grow without bound.
    pub(crate) fn is_lane_full(&self) -> bool {
        self.is_lane_full
    }

    /// Writes dispatched messages up to the high-water mark. Returns the amount of work done.
    pub(crate) fn deliver(
        &mut self,
        session: &mut Session,
        high_water: usize,
        now_ns: u64,
    ) -> usize {
        let is_running = !session.is_shutting_down();
        let delivery = Delivery {
            out_bytes_max: if is_running { high_water } else { 0 },
            reports_end: is_running && session.client().supports_end_of_topic(),
            now_ns,
        };
        let mut work = 0;
        self.open.poll(self.tasks.waker(), |_, consumer, waker| {
            work += consumer.deliver(delivery, waker, session);
            consumer.has_queued()
        });
        work
    }

    /// Makes dispatch skip these consumers, or with 0 resume.
    pub(crate) fn set_backpressure(&self, queued_bytes: usize, high_water: usize) {
        for (_, consumer) in self.open.iter() {
            consumer.set_backpressure(queued_bytes, high_water);
        }
    }

    pub(crate) fn flow(&mut self, command: Flow, session: &mut Session, cx: &Context) {
        let key = ConsumerKey(command.consumer_id);
        let consumer = self.open.get_mut(&key);
        match consumer.and_then(|it| it.grant(command.message_permits)) {
            Some(true) => return,
            Some(false) => return count(&cx.shared.counters.flow_out_of_range),
            None if session.deferred().defer(key, command) => return,
            // Not an error: the command may have crossed a close.
            None => count(&cx.shared.counters.flow_without_consumer),
        }
        if cx.now.mono_ns >= self.next_flow_warning_ns {
            self.next_flow_warning_ns = cx.now.mono_ns + WARNING_INTERVAL_NS;
            log!(
                WARN,
                "flow_ignored",
                "connection of {}: ignored FLOW for consumer {}, which is not attached",
                session.peer(),
                key.0
            );
        }
    }

    pub(crate) fn ack(&mut self, ack: &Ack<'_>, session: &mut Session, cx: &Context) {
        match self.try_ack(ack, session, cx) {
            Ok(true) => self.unconfirmed_acks += 1,
            result => AckReceipt::new(ack, result.err()).send(session),
        }
    }

    /// Returns `true` if the shard was asked to confirm the ACK.
    fn try_ack(&mut self, ack: &Ack<'_>, session: &Session, cx: &Context) -> Result<bool, Refusal> {
        let key = ConsumerKey(ack.consumer_id);
        let (subscription, id) = if let Some(consumer) = self.open.get_mut(&key) {
            if consumer.is_parked() {
                return Err(not_found());
            }
            if !acks::validate(ack, consumer.subscription().kind)? {
                if cx.now.mono_ns >= self.next_ack_warning_ns {
                    self.next_ack_warning_ns = cx.now.mono_ns + WARNING_INTERVAL_NS;
                    acks::log_ignored(consumer.subscription());
                }
                return Ok(false);
            }
            if let Some(cause) = ack.validation_error {
                acks::log_discarded(ack, cause, consumer.subscription());
            }
            // A confirmed ack uses the data lane too, so that a later nack cannot overtake it.
            if consumer.ack(ack) {
                self.is_lane_full = true;
                self.tasks.push(lane_drained(consumer));
            }
            if ack.request_id.is_none() {
                return Ok(false);
            }
            (consumer.subscription(), consumer.id())
        } else {
            let (subscription, id) = self.closed.get(key).ok_or_else(not_found)?;
            // Checked every time, because an operator cannot evict a consumer that is closed.
            session.authorize(subscription.topic.name(), &[Right::Consume], cx)?;
            if !acks::validate(ack, subscription.kind)? {
                return Ok(false);
            }
            (subscription, *id)
        };
        acks::confirm(ack, subscription, id, &mut self.tasks, Event::Acked);
        Ok(true)
    }

    pub(crate) fn redeliver(&mut self, command: &RedeliverUnacknowledgedMessages<'_>) {
        let key = ConsumerKey(command.consumer_id);
        let Some(consumer) = self.open.get_mut(&key) else {
            return;
        };
        if let Some(epoch) = command.consumer_epoch
            && consumer.subscription().kind.is_single()
        {
            consumer.epoch().begin_rewind();
            let id = consumer.id();
            let reply = consumer.call(Request::Consumer(id, ConsumerOp::NackAll));
            self.tasks.push(async move {
                Event::Rewound {
                    key,
                    id,
                    dispatched: stats_of(reply.await).map_or(0, |it| it.delivered_messages),
                    epoch,
                }
            });
        } else if consumer.nack(command) {
            self.is_lane_full = true;
            self.tasks.push(lane_drained(consumer));
        }
    }

    pub(crate) fn subscribe(
        &mut self,
        command: &Subscribe<'_>,
        session: &mut Session,
        cx: &Context,
    ) {
        let key = ConsumerKey(command.consumer_id);
        if session.deferred().defer(key, *command) {
            return;
        }
        if let Some(consumer) = self.open.get_mut(&key) {
            consumer.resubscribe(command.consumer_epoch);
            return session.succeed(command.request_id);
        }
        session.deferred().hold(key);
        if let Err(refusal) = self.try_open(command, true, session, cx) {
            session.refuse_open(key, command.request_id, &refusal);
        }
    }

    fn try_open(
        &mut self,
        command: &Subscribe<'_>,
        may_probe: bool,
        session: &Session,
        cx: &Context,
    ) -> Result<(), Refusal> {
        let path = session.authorize_topic(command.topic, &[Right::Consume], cx)?;
        if self.open.len() >= CONSUMERS_MAX {
            return Err(Refusal::not_allowed("the connection has 10,000 consumers"));
        }
        let (mut opening, other) = Opening::new(command, &path, session, cx)?;
        if may_probe
            && opening.kind == SubscriptionKind::Exclusive
            && let Some(probe) = other.and_then(|it| session.probe(it, (*command).into(), cx))
        {
            self.tasks.push(async { Event::Probed(probe.await) });
            return Ok(());
        }
        // The first schema decides what producers may send, so the right to consume is not enough.
        let write_access = session.authorize(&path.name, &[Right::Produce, Right::Admin], cx);
        let may_create = command.force_topic_creation();
        let applicant = Applicant {
            schema: declared_schema(command.schema),
            subscription: None,
            role: Role::Consumer {
                may_register: write_access.is_ok(),
            },
        };
        let (shared, host) = (Arc::clone(&cx.shared), session.peer().ip());
        self.tasks.start(async move {
            let result = opening
                .open_topic(&shared, &path, may_create, applicant, host)
                .await;
            Event::TopicOpened(Box::new(opening), result)
        });
        Ok(())
    }

    fn on_probed(&mut self, probed: &Probed, session: &mut Session, cx: &Context) {
        let Command::Subscribe(command) = probed.command.get() else {
            return;
        };
        let key = ConsumerKey(command.consumer_id);
        if session.is_shutting_down() {
            session.deferred().release(key);
        } else if let Err(refusal) = self.try_open(&command, probed.is_released, session, cx) {
            session.refuse_open(key, command.request_id, &refusal);
        }
    }

    fn attach(&mut self, mut opening: Opening, topic: Topic, schema: CheckedSchema, cx: &Context) {
        let (handle, account, ports) = UnattachedConsumer::new(RING_RUNS, 0);
        let request = opening.attach_request(topic.id(), account);
        let reply = call(topic.shard(), ShardCall::subscribe(request, ports));
        let attaching = Box::new(Attaching {
            opening,
            topic,
            handle,
        });
        let shared = Arc::clone(&cx.shared);
        self.tasks.push(async move {
            let mut reply = reply.await;
            if let Ok(consumer) = reply
                && let Err(refusal) = schema.register(&shared).await
            {
                close_unanswered(&shared, &attaching.topic, consumer).await;
                reply = Err(refusal);
            }
            Event::Attached(attaching, reply)
        });
    }

    fn on_attached(
        &mut self,
        attaching: Attaching,
        reply: Result<ConsumerId, Refusal>,
        session: &mut Session,
        cx: &Context,
    ) {
        let (opening, mut topic) = (attaching.opening, attaching.topic);
        let (key, request_id) = (opening.key, opening.request_id);
        let id = match reply {
            Ok(id) => id,
            Err(refusal) => return session.refuse_open(key, request_id, &refusal),
        };
        session.on_attached(key.into(), id.slot, &opening.guard, &mut topic, cx);
        let handle = attaching.handle.attach(id, topic.shard().clone());
        // The right may have been revoked while the consumer was opening.
        let allowed = session.authorize(topic.name(), &[Right::Consume], cx);
        self.open
            .insert(key, Consumer::new(opening, topic, handle, cx.now.mono_ns));
        self.closed.remove(key);
        if let Err(refusal) = allowed {
            self.detach(key, Closing::Quiet, session);
            return session.refuse(request_id, &refusal);
        }
        session.deferred().release(key);
        session.succeed(request_id);
    }

    pub(crate) fn seek(&mut self, command: &Seek<'_>, session: &mut Session) {
        let (request_id, key) = (command.request_id, ConsumerKey(command.consumer_id));
        if session.deferred().defer(key, *command) {
            return;
        }
        let Some(consumer) = self.open.get_mut(&key) else {
            return session.refuse(request_id, &not_found());
        };
        let Some(to) = position::seek_target(command) else {
            let refusal = Refusal::not_allowed("SEEK needs a message id or a publish time");
            return session.refuse(request_id, &refusal);
        };
        consumer.begin_seek(session);
        let reply = consumer.call(Request::Subscription(
            consumer.subscription().topic.id(),
            consumer.subscription().name.clone(),
            SubscriptionOp::Seek(to, SeekKind::Plain),
        ));
        self.tasks
            .push(async move { Event::SeekDone(request_id, key, reply.await) });
    }

    /// Writes the closes that a seek caused. Clients expect them before the seek's response.
    fn end_seek(&mut self, key: ConsumerKey, session: &mut Session, now_ns: u64) {
        let delivery = Delivery {
            out_bytes_max: usize::MAX,
            reports_end: false,
            now_ns,
        };
        for key in self.keys_where(Consumer::is_reset_pending) {
            let consumer = self.open.get_mut(&key).expect("it is open");
            consumer.deliver(delivery, self.tasks.waker(), session);
        }
        if let Some(consumer) = self.open.get_mut(&key) {
            consumer.end_seek(session);
        }
    }

    pub(crate) fn last_message_id(&mut self, command: GetLastMessageId, session: &mut Session) {
        let (request_id, key) = (command.request_id, ConsumerKey(command.consumer_id));
        let Some(consumer) = self.open.get(&key) else {
            return session.refuse(request_id, &not_found());
        };
        let Subscription { topic, name, .. } = consumer.subscription();
        let reply = consumer.call(ShardCall::last_position(topic.id(), name.clone()));
        self.tasks
            .push(async move { Event::LastId(request_id, key, reply.await) });
    }

    pub(crate) fn stats(&mut self, command: commands::ConsumerStats, session: &mut Session) {
        let (request_id, key) = (command.request_id, ConsumerKey(command.consumer_id));
        let Some(reply) = self.open.get(&key).map(Consumer::request_stats) else {
            return refuse_stats(request_id, &not_found(), session);
        };
        self.tasks
            .push(async move { Event::Stats(request_id, key, reply.await) });
    }

    pub(crate) fn close(&mut self, command: &CloseConsumer<'_>, session: &mut Session) {
        let (request_id, key) = (command.request_id, ConsumerKey(command.consumer_id));
        if !session.deferred().defer(key, *command)
            && !self.detach(key, Closing::Client(request_id), session)
        {
            session.succeed(request_id);
        }
    }

    pub(crate) fn unsubscribe(
        &mut self,
        command: Unsubscribe,
        session: &mut Session,
        cx: &Context,
    ) {
        let (request_id, key) = (command.request_id, ConsumerKey(command.consumer_id));
        if session.deferred().defer(key, command) {
            return;
        }
        let Some(subscription) = self.open.get(&key).map(|it| it.subscription().clone()) else {
            return session.refuse(request_id, &not_found());
        };
        let has_others = subscription.consumers(cx).len() > 1;
        if has_others && !command.force() {
            let text = "Other consumers are connected: close them first";
            return session.refuse(request_id, &Refusal::new(ServerError::Metadata, text));
        }
        let Subscription { topic, name, .. } = &subscription;
        let fence = has_others.then(|| cx.shared.registry.fence(topic.name(), Some(name)));
        if let Some(consumer) = self.open.get_mut(&key) {
            consumer.forgo_return();
        }
        self.detach(key, Closing::Quiet, session);
        self.closed.remove(key);
        self.continue_unsubscribe(
            Unsubscribing {
                request_id,
                subscription,
                fence,
            },
            true,
            cx,
        );
    }

    /// Evicts the next consumer, or deletes the subscription if none is left or an eviction failed.
    fn continue_unsubscribe(&mut self, state: Unsubscribing, may_evict: bool, cx: &Context) {
        let Subscription { topic, name, .. } = &state.subscription;
        if may_evict
            && state.fence.is_some()
            && let Some(other) = cx.shared.registry.consumers().newest(topic.name(), name)
        {
            let reply = cx.shared.registry.request(other, OwnerRequest::Close);
            return self.tasks.push(async {
                let is_closed = reply.await == Ok(true);
                Event::Evicted { state, is_closed }
            });
        }
        let request = Request::Subscription(topic.id(), name.clone(), SubscriptionOp::Delete);
        let reply = call(topic.shard(), request);
        let shared = Arc::clone(&cx.shared);
        self.tasks.push(async move {
            let Subscription { topic, name, .. } = &state.subscription;
            let deleted = async {
                let (reply, path) = (reply.await?, TopicPath::parse(topic.name())?);
                (shared.catalog.forget_subscription(path, name.clone())).await??;
                Ok::<_, Refusal>(reply)
            };
            let result = deleted.await;
            Event::Unsubscribed(state, result)
        });
    }

    /// Applies the results of finished requests, and returns their number.
    pub(crate) fn poll_tasks(&mut self, session: &mut Session, cx: &Context) -> usize {
        let (mut pass, mut count) = (Pass::default(), 0);
        while let Some(event) = self.tasks.next(&mut pass) {
            count += 1;
            self.on_event(event, session, cx);
        }
        count
    }

    fn on_event(&mut self, event: Event, session: &mut Session, cx: &Context) {
        let now_ns = cx.now.mono_ns;
        match event {
            Event::Probed(probed) => self.on_probed(&probed, session, cx),
            Event::TopicOpened(opening, Ok((topic, schema))) => {
                self.attach(*opening, topic, schema, cx)
            }
            Event::TopicOpened(opening, Err(refusal)) => {
                session.refuse_open(opening.key, opening.request_id, &refusal)
            }
            Event::Attached(attaching, reply) => self.on_attached(*attaching, reply, session, cx),
            Event::Detached(detach) => session.on_detached(detach, cx),
            Event::Acked(receipt) => {
                if let Some(receipt) = Rc::into_inner(receipt) {
                    self.unconfirmed_acks -= 1;
                    receipt.send(session);
                }
            }
            Event::LaneDrained => self.is_lane_full = false,
            Event::Counted(key, id, stats) => {
                if let Some(consumer) = self.open.get_mut(&key).filter(|it| it.id() == id) {
                    let unacked = stats.map(|stats| consumer.unacked(&stats));
                    if let Some(closing) = consumer.drain().on_count(unacked, now_ns) {
                        self.detach(key, closing, session);
                    }
                }
            }
            Event::Rewound {
                key,
                id,
                dispatched,
                epoch,
            } => {
                if let Some(consumer) = self.open.get_mut(&key) {
                    // A seek in the meantime has restarted the count.
                    let dispatched = if consumer.id() == id { dispatched } else { 0 };
                    consumer.epoch().end_rewind(dispatched, epoch);
                }
            }
            Event::Evicted { state, is_closed } => self.continue_unsubscribe(state, is_closed, cx),
            // A non-durable subscription is not found, because it ended with its consumer.
            Event::Unsubscribed(state, Err(refusal))
                if refusal.code != ServerError::SubscriptionNotFound =>
            {
                session.refuse(state.request_id, &refusal)
            }
            Event::Unsubscribed(state, _) => session.succeed(state.request_id),
            Event::SeekDone(request_id, key, reply) => {
                self.end_seek(key, session, now_ns);
                match reply {
                    Ok(_) => session.succeed(request_id),
                    Err(refusal) => session.refuse(request_id, &refusal),
                }
            }
            Event::LastId(request_id, key, Ok(reply)) => {
                send_last_id(request_id, self.open.get_mut(&key), reply, session)
            }
            Event::LastId(request_id, _, Err(refusal)) => session.refuse(request_id, &refusal),
            Event::Stats(request_id, key, Ok(reply)) => {
                send_stats(request_id, self.open.get_mut(&key), reply, session, now_ns)
            }
            Event::Stats(request_id, _, Err(refusal)) => {
                refuse_stats(request_id, &refusal, session)
            }
        }
    }

    /// Detaches a consumer now. Returns `false` if it is not open.
    pub(crate) fn detach(
        &mut self,
        key: ConsumerKey,
        closing: Closing,
        session: &mut Session,
    ) -> bool {
        let Some(consumer) = self.open.remove(&key) else {
            return false;
        };
        // Acks from before a seek must not apply.
        if !consumer.is_parked() {
            self.closed
                .insert(key, (consumer.subscription().clone(), consumer.id()));
        }
        let detached = consumer.detach(closing, session);
        self.tasks.push(async { Event::Detached(detached.await) });
        true
    }

    /// Detaches a consumer once its client has acked what it holds. Returns `false` if it is not open.
    pub(crate) fn drain(&mut self, key: ConsumerKey, closing: Closing, now_ns: u64) -> bool {
        let Some(consumer) = self.open.get_mut(&key) else {
            return false;
        };
        consumer.drain().start(closing, now_ns);
        self.draining.insert(key);
        true
    }

    /// Returns `true` if the consumer is open and [`Consumers::drain`] has no effect on it.
    pub(crate) fn cannot_drain(&mut self, key: ConsumerKey) -> bool {
        self.open
            .get_mut(&key)
            .is_some_and(|it| !it.drain().is_allowed())
    }

    pub(crate) fn is_parked(&self, key: ConsumerKey) -> bool {
        self.open.get(&key).is_some_and(Consumer::is_parked)
    }

    pub(crate) fn poll_drains(&mut self, session: &mut Session, now_ns: u64) {
        if self.draining.is_empty() {
            return;
        }
        for key in std::mem::take(&mut self.draining) {
            let Some(consumer) = self.open.get_mut(&key) else {
                continue;
            };
            if consumer.drain().is_active() {
                self.draining.insert(key);
            }
            match consumer.drain().poll(now_ns) {
                Some(Action::Count) => {
                    let (id, reply) = (consumer.id(), consumer.request_stats());
                    self.tasks
                        .push(async move { Event::Counted(key, id, stats_of(reply.await)) });
                }
                Some(Action::Close(closing)) => _ = self.detach(key, closing, session),
                None => {}
            }
        }
    }

    /// Returns when the first drain times out.
    pub(crate) fn deadline_ns(&mut self) -> Option<u64> {
        self.draining
            .iter()
            .filter_map(|key| self.open.get_mut(key)?.drain().deadline_ns())
            .min()
    }

    /// Redirects the consumers whose topics have moved. Returns `true` if there were any.
    pub(crate) fn follow_moves(&mut self, session: &mut Session, cx: &Context) -> bool {
        let mut any = false;
        for key in self.keys_where(|it| session.check_remote(&it.subscription().topic, cx)) {
            let consumer = self.open.get(&key).expect("it is open");
            if consumer.is_parked() {
                // Its client looks the topic up, and will subscribe at the new owner.
                any |= self.detach(key, Closing::Quiet, session);
            } else if session.should_redirect(&consumer.subscription().topic, cx)
                && consumer.may_redirect(cx)
            {
                any |= self.drain(key, Closing::Moved, cx.now.mono_ns);
            }
        }
        any
    }

    /// Returns the open consumers whose role lacks the right to consume.
    pub(crate) fn unauthorized(&self, session: &Session, cx: &Context) -> Vec<Endpoint> {
        let check = |topic: &Topic| session.authorize(topic.name(), &[Right::Consume], cx);
        let keys = self.keys_where(|it| check(&it.subscription().topic).is_err());
        keys.into_iter().map(Endpoint::from).collect()
    }

    /// Detaches the consumers whose clients did not return after a seek.
    pub(crate) fn expire_parked(&mut self, session: &mut Session, now_ns: u64) {
        for key in self.keys_where(|it| it.is_abandoned(now_ns)) {
            self.detach(key, Closing::Quiet, session);
        }
    }

    /// Sends CLOSE_CONSUMER for all consumers, but keeps them attached for their last acks.
    pub(crate) fn announce_shutdown(&self, session: &mut Session) {
        for (key, _) in self.open.iter() {
            session.send_close_after_messages(key);
        }
    }

    /// Detaches all consumers, including those that unfinished requests will attach.
    pub(crate) fn abandon(&mut self, session: &mut Session, cx: &mut Context) {
        if !self.open.is_empty() {
            let all = self.open.drain().map(|(key, consumer)| {
                session.out().revoke(key);
                consumer
            });
            cx.spawn_cleanup(abandoned::detach_all(all.collect()));
        }
        for task in self.tasks.drain() {
            let shared = Arc::clone(&cx.shared);
            cx.spawn_cleanup(async move {
                // `attaching` holds the guard until the shard has replied.
                if let Event::Attached(attaching, Ok(consumer)) = task.await {
                    close_unanswered(&shared, &attaching.topic, consumer).await;
                }
            });
        }
    }

    fn keys_where(&self, mut predicate: impl FnMut(&Consumer) -> bool) -> Vec<ConsumerKey> {
        let found = self.open.iter().filter(|(_, it)| predicate(it));
        found.map(|(key, _)| key).collect()
    }
}

/// Detaches a consumer whose client has not been told that it is open.
async fn close_unanswered(shared: &Shared, topic: &Topic, consumer: ConsumerId) {
    let close = Request::Consumer(consumer, ConsumerOp::Close);
    let _ = call(shared.owner(topic.name()), close).await;
}

/// Sends a request that the shard handles after the consumer's queued acks.
fn lane_drained(consumer: &Consumer) -> impl Future<Output = Event> + use<> {
    let reply = consumer.request_stats();
    async {
        let _ = reply.await;
        Event::LaneDrained
    }
}

fn stats_of(reply: Result<Reply, Refusal>) -> Option<Box<ConsumerStats>> {
    match reply {
        Ok(Reply::ConsumerStats { stats, .. }) => Some(stats),
        _ => None,
    }
}
