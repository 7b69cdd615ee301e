//! Validates ACKs, and confirms them through the shard's control lane.

use std::cell::OnceCell;
use std::rc::Rc;

use pelton_shard::Warnings;
use pelton_shard::broker::{Acks, ConsumerId, Request, SubscriptionKind, SubscriptionOp};
use pelton_shard::log;
use pelton_wire::NO_ID;
use pelton_wire::commands::{Ack, AckResponse, AckType, ValidationError};

use super::position::{ack_set, position};
use super::subscribe::Subscription;
use crate::error::Refusal;
use crate::pulsar::session::Session;
use crate::pulsar::tasks::{Tasks, call};

/// Message ids per request, so that a large ACK does not stall the shard.
const IDS_MAX: usize = 1_000;

/// The response to an ACK. Its requests share it, and the last one to finish sends it.
pub(super) struct AckReceipt {
    consumer_id: u64,
    request_id: Option<u64>,
    refusal: OnceCell<Refusal>,
}

impl AckReceipt {
    pub(super) fn new(ack: &Ack<'_>, refusal: Option<Refusal>) -> AckReceipt {
        AckReceipt {
            consumer_id: ack.consumer_id,
            request_id: ack.request_id,
            refusal: refusal.map_or_else(OnceCell::new, OnceCell::from),
        }
    }

    /// Sends ACK_RESPONSE if the client asked for one.
    #[inline]
    pub(super) fn send(&self, session: &mut Session) {
        // Most clients ask for no response, and would never learn of this.
        let error = self.refusal.get().map(|it| session.report(it));
        if self.request_id.is_some() {
            session.send(AckResponse {
                consumer_id: self.consumer_id,
                request_id: self.request_id,
                error,
                message: self.refusal.get().map(|it| it.text.as_str()),
                ..AckResponse::default()
            });
        }
    }
}

/// Returns `false` if an ACK is valid but has no effect on this kind of subscription.
pub(super) fn validate(ack: &Ack<'_>, kind: SubscriptionKind) -> Result<bool, Refusal> {
    if ack.txnid_most_bits.is_some() || ack.txnid_least_bits.is_some_and(|bits| bits != 0) {
        return Err(Refusal::not_allowed("Transactions are not enabled."));
    }
    match ack.ack_type {
        AckType::Individual => Ok(true),
        AckType::Cumulative if ack.message_id.into_iter().count() > 1 => Err(Refusal::not_allowed(
            "a cumulative ack takes one message id",
        )),
        AckType::Cumulative => Ok(kind.is_single()),
    }
}

/// Logs an ack that [`validate`] has found to have no effect.
#[cold]
pub(super) fn log_ignored(Subscription { topic, name, .. }: &Subscription) {
    pelton_shard::warning!(
        Warnings::of_process(),
        OptionIgnored,
        "subscription {name:?} of {:?} ignores cumulative acks, because it is Shared or Key_Shared; ack \
         each message",
        topic.name()
    );
}

/// Logs an ack by which a client gives up a message that it cannot read.
#[cold]
pub(super) fn log_discarded(ack: &Ack<'_>, cause: ValidationError, subscription: &Subscription) {
    let Subscription { topic, name, .. } = subscription;
    for id in ack.message_id {
        log!(
            WARN,
            "message_discarded",
            "subscription {name:?} of {:?}: a consumer discarded entry {}:{}: {cause:?}",
            topic.name(),
            id.ledger_id,
            id.entry_id
        );
    }
}

/// Sends an ACK to the shard as one or more requests, each of which ends in `event`.
pub(super) fn confirm<T: 'static>(
    ack: &Ack<'_>,
    subscription: &Subscription,
    consumer: ConsumerId,
    tasks: &mut Tasks<T>,
    event: fn(Rc<AckReceipt>) -> T,
) {
    // Entry -1 is the position before a ledger, not a message.
    let ids = ack.message_id.into_iter().filter(|id| id.entry_id != NO_ID);
    let mut entries = ids.map(|id| (position(&id), ack_set(&id))).peekable();
    let receipt = Rc::new(AckReceipt::new(ack, None));
    loop {
        let acks = Acks {
            consumer,
            cumulative: ack.ack_type == AckType::Cumulative,
            entries: entries.by_ref().take(IDS_MAX).collect(),
        };
        let name = subscription.name.clone();
        let request =
            Request::Subscription(subscription.topic.id(), name, SubscriptionOp::Ack(acks));
        let reply = call(subscription.topic.shard(), request);
        let receipt = Rc::clone(&receipt);
        tasks.push(async move {
            if let Err(refusal) = reply.await {
                receipt.refusal.get_or_init(|| refusal);
            }
            event(receipt)
        });
        if entries.peek().is_none() {
            return;
        }
    }
}
