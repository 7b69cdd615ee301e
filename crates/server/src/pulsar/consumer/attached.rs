//! An attached consumer: turns its ring into MESSAGE frames, and acks into items of the data lane.
//!
//! Just after a start, an ack for a part of an old batch can be ignored, with the warning
//! `partial_ack_ignored`, because the engine has yet to read how many messages that batch has. The
//! whole batch is then delivered again. An ack that asks for a receipt is never ignored.

use std::sync::atomic::{Ordering, fence};
use std::task::Waker;

use pelton_codec::DecodeError;
use pelton_metrics::Warning;
use pelton_shard::Warnings;
use pelton_shard::broker::storage::{EntryMeta, Position};
use pelton_shard::broker::{
    AckSet, ConsumerId, ConsumerOp, ConsumerStats, InitialPosition, Reply, Request, Run,
    SubscriptionKind,
};
use pelton_shard::{AckCoalescer, ConsumerHandle, Data, Popped, Settlement, ShardCall, log};
use pelton_wire::Values;
use pelton_wire::commands::{
    Ack, AckType, ConsumerStatsResponse, Message, RedeliverUnacknowledgedMessages,
};

use super::drain::Drain;
use super::epoch::Epoch;
use super::meter::Meter;
use super::notices::Notices;
use super::position::{ack_set, position};
use super::subscribe::{Opening, Subscription};
use crate::catalog::SubscribeCharge;
use crate::error::Refusal;
use crate::pulsar::context::Context;
use crate::pulsar::session::{Closing, Detach, Session};
use crate::pulsar::tasks::call;
use crate::pulsar::topic::Topic;
use crate::pulsar::transport::Outbox;
use crate::registry::{ConsumerKey, NameGuard};

/// How long a parked consumer waits for its client.
const PARK_TIMEOUT_NS: u64 = 60_000_000_000;

/// An entry's position and message count.
type EntryInfo = (Position, u32);

/// An attached consumer.
///
/// A seek *parks* it: the client receives CLOSE_CONSUMER, but the consumer stays attached, without
/// permits, until the client subscribes again under the same id.
pub(super) struct Consumer {
    key: ConsumerKey,
    handle: ConsumerHandle,
    subscription: Subscription,
    name: String,
    guard: NameGuard,
    charge: SubscribeCharge,
    epoch: Epoch,
    drain: Drain,
    notices: Notices,
    meter: Meter,
    /// Messages written since the last seek, and the last entry among them.
    delivered: u64,
    last_delivered: Option<EntryInfo>,
    reader_start: Option<InitialPosition>,
    start_batch: Option<Position>,
    /// True while its own SEEK is in flight.
    is_seeking: bool,
    parked_ns: Option<u64>,
}

/// The limits of one call to [`Consumer::deliver`].
#[derive(Clone, Copy)]
pub(super) struct Delivery {
    /// Delivery stops when the outbox holds this many bytes.
    pub(super) out_bytes_max: usize,
    pub(super) reports_end: bool,
    pub(super) now_ns: u64,
}

impl Consumer {
    pub(super) fn new(
        mut opening: Opening,
        topic: Topic,
        handle: ConsumerHandle,
        now_ns: u64,
    ) -> Consumer {
        let mut epoch = Epoch::default();
        epoch.raise(opening.epoch);
        opening.charge.confirm();
        Consumer {
            key: opening.key,
            handle,
            subscription: Subscription {
                topic,
                name: opening.guard.name().to_owned(),
                kind: opening.kind,
            },
            drain: Drain::new(opening.keeps_backlog()),
            reader_start: opening.reader_start(),
            start_batch: opening.start_batch,
            name: opening.name,
            guard: opening.guard,
            charge: opening.charge,
            epoch,
            notices: Notices::default(),
            meter: Meter::new(now_ns),
            delivered: 0,
            last_delivered: None,
            is_seeking: false,
            parked_ns: None,
        }
    }

    /// Returns the shard's id for this consumer, which changes with every seek.
    pub(super) fn id(&self) -> ConsumerId {
        self.handle.id()
    }

    pub(super) fn subscription(&self) -> &Subscription {
        &self.subscription
    }

    pub(super) fn drain(&mut self) -> &mut Drain {
        &mut self.drain
    }

    pub(super) fn epoch(&mut self) -> &mut Epoch {
        &mut self.epoch
    }

    pub(super) fn call<T, C: Into<ShardCall<T>>>(
        &self,
        request: C,
    ) -> impl Future<Output = Result<T, Refusal>> + use<T, C> {
        call(self.handle.shard(), request)
    }

    pub(super) fn request_stats(&self) -> impl Future<Output = Result<Reply, Refusal>> + use<> {
        let consumer = self.id();
        self.call(Request::Consumer(consumer, ConsumerOp::Stats))
    }

    /// Grants permits, and returns whether their number was valid. Returns `None` during a seek.
    pub(super) fn grant(&mut self, permits: u32) -> Option<bool> {
        (!self.is_parked() && !self.is_seeking).then(|| self.handle.grant_and_notify(permits))
    }

    pub(super) fn set_backpressure(&self, queued_bytes: usize, high_water: usize) {
        self.handle.set_backpressure(queued_bytes, high_water);
    }

    /// Writes dispatched messages and notices. Returns the number of runs and notices.
    pub(super) fn deliver(
        &mut self,
        delivery: Delivery,
        waker: &Waker,
        session: &mut Session,
    ) -> usize {
        let (key, mut count) = (self.key, 0);
        self.handle.signal().wait_for_delivery(waker);
        while session.out().len() < delivery.out_bytes_max
            && !self.is_paused()
            && let Some(popped) = self.handle.pop()
        {
            count += 1;
            match popped {
                Popped::Lease => unreachable!("a connection accepts no leases"),
                Popped::Reset => self.park(session, delivery.now_ns),
                Popped::Run(run) => {
                    self.notices.activate(key, self.subscription.kind, session);
                    self.write_run(&run, session.out());
                }
            }
        }
        if count > 0 {
            // Either the shard sees the pops, or this sees that dispatch waits for them.
            fence(Ordering::SeqCst);
        }
        self.handle.resume_dispatch();
        if !self.is_parked() {
            let (notices, handle) = (&mut self.notices, &mut self.handle);
            count += notices.poll(key, handle, &self.subscription, session);
            count += usize::from(delivery.reports_end && notices.poll_end(key, handle, session));
        }
        count
    }

    /// Returns `true` if [`Consumer::deliver`] has left runs in the ring. No wake-up comes for those.
    pub(super) fn has_queued(&mut self) -> bool {
        !self.handle.is_empty()
    }

    pub(super) fn is_reset_pending(&self) -> bool {
        self.handle.is_reset_pending()
    }

    fn is_paused(&self) -> bool {
        (self.drain.is_active() || self.epoch.is_rewinding()) && !self.handle.is_reset_pending()
    }

    fn write_run(&mut self, run: &Run, out: &mut Outbox) {
        self.handle.received(run.messages);
        let last = run.block.meta(run.first_slot + run.count - 1);
        self.last_delivered = Some((last.position, last.messages));
        let consumer_epoch = self.epoch.advance(self.delivered);
        let ack_set: Vec<i64> = match &run.still {
            Some(words) => {
                // The client drops the messages after this one, so a reader must not wait for them.
                self.last_delivered = Some((last.position, AckSet::end_of(words)));
                words.iter().map(|word| word.cast_signed()).collect()
            }
            None => Vec::new(),
        };
        // Exclusive and Failover subscriptions redeliver by rewinding, which Pulsar does not count.
        let Subscription { topic, kind, .. } = &self.subscription;
        let is_redelivery = run.redeliveries > 0;
        let redelivery_count = (is_redelivery && !kind.is_single()).then_some(run.redeliveries);
        let (messages, mut bytes) = (u64::from(run.messages), 0);
        for slot in run.first_slot..run.first_slot + run.count {
            let message = Message {
                consumer_id: self.key.0,
                message_id: topic.message_id(run.block.position(slot)),
                redelivery_count,
                ack_set: Values::new(&ack_set),
                consumer_epoch,
            };
            bytes += run.block.body(slot).len() as u64;
            if let Err(error) = out.push_entry(self.key, message, &run.block, slot) {
                withhold(
                    run,
                    &run.block.meta(slot),
                    &error,
                    &self.subscription,
                    &mut self.handle,
                );
            }
        }
        self.delivered += messages;
        self.meter.record(messages, bytes, is_redelivery);
    }

    /// Applies an ACK. Returns `true` if the data lane overflowed.
    pub(super) fn ack(&mut self, ack: &Ack<'_>) -> bool {
        let (consumer, cumulative) = (self.id(), ack.ack_type == AckType::Cumulative);
        let (mut run, mut overflowed) = (AckCoalescer::default(), false);
        let mut send = |data: Option<Data>| overflowed |= data.is_some_and(|data| self.send(data));
        for id in ack.message_id {
            let (position, still) = (position(&id), ack_set(&id));
            if still.is_empty() && !cumulative {
                send(run.push(consumer, position));
                continue;
            }
            send(run.flush(consumer));
            let how = match cumulative {
                true => Settlement::ack_through(position, still),
                false => Settlement::ack_part(position, still),
            };
            send(Some(Data::new(consumer, how)));
        }
        send(run.flush(consumer));
        overflowed
    }

    /// Nacks the listed entries, or all if none is listed or delivery is ordered. Returns `true` if
    /// the data lane overflowed.
    pub(super) fn nack(&mut self, command: &RedeliverUnacknowledgedMessages<'_>) -> bool {
        let (consumer, ids) = (self.id(), command.message_ids);
        self.epoch.raise(command.consumer_epoch);
        if self.subscription.kind.is_single() || ids.into_iter().next().is_none() {
            return self.send(Data::new(consumer, Settlement::NackAll));
        }
        let mut overflowed = false;
        for id in ids {
            let position = position(&id);
            overflowed |= self.send(Data::new(consumer, Settlement::Nack(position)));
        }
        overflowed
    }

    fn send(&mut self, data: Data) -> bool {
        self.drain.on_ack();
        self.handle.shard().send_data(data)
    }

    /// Defers the client's next commands, which are meant for the state after the seek.
    pub(super) fn begin_seek(&mut self, session: &mut Session) {
        self.is_seeking = true;
        session.deferred().hold(self.key);
    }

    pub(super) fn end_seek(&mut self, session: &mut Session) {
        if std::mem::take(&mut self.is_seeking) {
            session.deferred().release(self.key);
        }
    }

    fn park(&mut self, session: &mut Session, now_ns: u64) {
        (self.delivered, self.last_delivered) = (0, None);
        self.drain.cancel();
        // The seek has revoked all messages of the old epoch.
        self.epoch.advance(u64::MAX);
        session.out().revoke(self.key);
        if self.parked_ns.replace(now_ns).is_none() {
            // The client may come back on another connection, where it counts as a new consumer.
            self.charge.allow_return();
            session.send_close(self.key.into());
        }
    }

    /// Handles a repeated SUBSCRIBE: a retry, or the client's return after a seek.
    pub(super) fn resubscribe(&mut self, epoch: Option<u64>) {
        self.epoch.raise(epoch);
        if self.parked_ns.take().is_some() {
            self.notices.reset();
            self.forgo_return();
        }
    }

    /// Withdraws the free subscribe that a seek has granted, because the client has no more need of it.
    pub(super) fn forgo_return(&mut self) {
        self.charge.withdraw_return();
    }

    pub(super) fn is_parked(&self) -> bool {
        self.parked_ns.is_some()
    }

    pub(super) fn is_abandoned(&self, now_ns: u64) -> bool {
        self.parked_ns
            .is_some_and(|since_ns| now_ns > since_ns + PARK_TIMEOUT_NS)
    }

    /// Returns `true` if a redirect may start. One of several Failover consumers is never redirected:
    /// a standby would take over and later return its messages unacked.
    pub(super) fn may_redirect(&self, cx: &Context) -> bool {
        self.drain.may_retry(cx.now.mono_ns)
            && (self.subscription.kind != SubscriptionKind::Failover
                || self.subscription.consumers(cx).len() == 1)
    }

    /// Returns the number of messages that the client holds, which excludes those still in the ring.
    pub(super) fn unacked(&self, stats: &ConsumerStats) -> u64 {
        let settled = stats
            .delivered_messages
            .saturating_sub(stats.unacked_messages);
        self.delivered.saturating_sub(settled)
    }

    pub(super) fn start_batch(&self) -> Option<Position> {
        self.start_batch
    }

    /// Returns the entry for GET_LAST_MESSAGE_ID. A reader's client waits until it has read that
    /// entry, so it must be one that the reader has received or will receive.
    pub(super) fn last_entry(
        &mut self,
        stored: Option<EntryInfo>,
        deliverable: Option<EntryInfo>,
        mark_delete: Option<Position>,
    ) -> Option<EntryInfo> {
        let Some(start) = self.reader_start else {
            return stored;
        };
        if !self.handle.is_empty() {
            return deliverable.or(stored);
        }
        // Such a reader may start after stored entries, without its client knowing.
        let skips = self.handle.resets() == 0
            && matches!(start, InitialPosition::Earliest | InitialPosition::Since(_));
        let ahead = deliverable.filter(|&(position, _)| !skips || Some(position) > mark_delete);
        ahead.max(self.last_delivered)
    }

    /// Returns the statistics that the connection keeps itself.
    pub(super) fn local_stats(&mut self, now_ns: u64) -> ConsumerStatsResponse<'_> {
        let rates = self.meter.rates(now_ns);
        ConsumerStatsResponse {
            consumer_name: Some(&self.name),
            msg_rate_out: Some(rates.messages),
            msg_throughput_out: Some(rates.bytes),
            msg_rate_redeliver: Some(rates.redelivered),
            sub_type: Some(match self.subscription.kind {
                SubscriptionKind::Exclusive => "Exclusive",
                SubscriptionKind::Failover => "Failover",
                SubscriptionKind::Shared => "Shared",
                SubscriptionKind::KeyShared => "Key_Shared",
            }),
            ..ConsumerStatsResponse::default()
        }
    }

    /// Sends the close for a client that has gone. The guard lasts until the reply.
    pub(super) fn abandon(mut self) -> impl Future<Output = ()> {
        self.forgo_return();
        let (reply, guard) = (self.call(self.handle.close_request()), self.guard);
        async move {
            let _ = reply.await;
            drop(guard);
        }
    }

    pub(super) fn detach(
        mut self,
        closing: Closing,
        session: &mut Session,
    ) -> impl Future<Output = Detach> + use<> {
        match closing {
            // A parked consumer has been granted its return already.
            Closing::Server | Closing::Moved if !self.is_parked() => self.charge.allow_return(),
            Closing::Client(_) => self.forgo_return(),
            _ => {}
        }
        // No message may follow the close, and the shard takes back what is not acked.
        session.out().revoke(self.key);
        let detach = Detach {
            endpoint: self.key.into(),
            topic: self.subscription.topic,
            closing,
            guard: self.guard,
        };
        session.detach(detach, self.handle.close_request())
    }
}

/// Reports an entry that stays unacked because it cannot be converted. The client will not renew the
/// permits that it took, so this does.
#[cold]
fn withhold(
    run: &Run,
    meta: &EntryMeta,
    error: &DecodeError,
    subscription: &Subscription,
    handle: &mut ConsumerHandle,
) {
    let (position, topic) = (meta.position, subscription.topic.name());
    Warnings::of_process().count(Warning::UndecodableEntry);
    log!(
        ERROR,
        "undecodable_entry",
        "subscription {:?} of {topic:?}: entry {position} is not delivered: {error}",
        subscription.name
    );
    // A partly acked batch is a run of its own, and took fewer permits than it has messages.
    handle.grant(meta.messages.min(run.messages));
}
