//! ACK: of a consumer that is attached, or of one that has ended. Source: rules D97 to D100.

use std::cell::OnceCell;
use std::rc::Rc;

use pelton_shard::Ports;
use pelton_shard::broker::{Acks, ConsumerId, Request, SubscriptionKind};
use pelton_wire::NO_ID;
use pelton_wire::commands::{Ack, AckResponse, AckType};

use super::connection::Connection;
use super::consume::{CONSUMERS_MAX, no_consumer};
use super::consumer::{Consumer, position_of, still_of};
use super::waiting::Then;
use crate::auth::Right;
use crate::error::Refusal;
use crate::pulsar::context::Context;
use crate::pulsar::topic::{Topic, namespace_of};

/// Ids of one request to a shard, which has others to serve between two of them.
const IDS_MAX: usize = 1_000;

/// What the acks of a consumer are for. It outlives the attachment: clients ack behind a close.
#[derive(Clone, Debug)]
pub(crate) struct Acker {
    topic: Topic,
    subscription: String,
    kind: SubscriptionKind,
    id: ConsumerId,
}

impl Acker {
    fn of(consumer: &Consumer) -> Acker {
        Acker {
            topic: consumer.topic.clone(),
            subscription: consumer.subscription.clone(),
            kind: consumer.kind,
            id: consumer.id,
        }
    }
}

impl Connection {
    pub(crate) fn ack(&mut self, asked: &Ack<'_>, cx: &Context) {
        match self.take_ack(asked, cx) {
            Ok(Some(acker)) => self.ask_to_ack(&acker, asked),
            done => self.answer_ack(asked.consumer_id, asked.request_id, done.err().as_ref()),
        }
    }

    /// Whose it is, if a shard is to be asked about it.
    fn take_ack(&mut self, asked: &Ack<'_>, cx: &Context) -> Result<Option<Acker>, Refusal> {
        let Some(consumer) = self.consumers.get_mut(&asked.consumer_id) else {
            let acker = self.ended.get(&asked.consumer_id).ok_or_else(no_consumer)?;
            // No operator can close what has ended already.
            self.check(&[Right::Consume], namespace_of(&acker.topic.name), cx)?;
            return Ok(acts(asked, acker.kind)?.then(|| acker.clone()));
        };
        if consumer.parked_ns.is_some() {
            return Err(no_consumer());
        }
        if !acts(asked, consumer.kind)? {
            return Ok(None);
        }
        // By the data lane even if it is asked about: a redelivery behind it does not overtake it there.
        consumer.ack(asked);
        let acker = asked.request_id.map(|_| Acker::of(consumer));
        self.look_at_overflow(asked.consumer_id);
        Ok(acker)
    }

    fn ask_to_ack(&mut self, acker: &Acker, asked: &Ack<'_>) {
        // Entry -1 is in front of a ledger: nothing is there to be acked, nor missed.
        let ids = asked
            .message_id
            .into_iter()
            .filter(|id| id.entry_id != NO_ID);
        let mut entries = ids.map(|id| (position_of(&id), still_of(&id))).peekable();
        let refused = Rc::new(OnceCell::new());
        loop {
            let request = Request::Ack(Box::new(Acks {
                topic: acker.topic.id,
                subscription: acker.subscription.clone(),
                consumer: acker.id,
                cumulative: asked.ack_type == AckType::Cumulative,
                entries: entries.by_ref().take(IDS_MAX).collect(),
            }));
            let then = Then::Acked {
                request_id: asked.request_id,
                consumer_id: asked.consumer_id,
                refused: Rc::clone(&refused),
            };
            self.ask(&acker.topic.handle, request, Ports::None, then);
            if entries.peek().is_none() {
                return;
            }
        }
    }

    /// Answers an ACK, if it asked for that.
    pub(crate) fn answer_ack(
        &mut self,
        consumer_id: u64,
        request_id: Option<u64>,
        refusal: Option<&Refusal>,
    ) {
        if request_id.is_some() {
            self.out.push(AckResponse {
                consumer_id,
                request_id,
                error: refusal.map(|refusal| refusal.code),
                message: refusal.map(|refusal| refusal.text.as_str()),
                ..AckResponse::default()
            });
        }
    }

    /// A consumer ends: its acks still count, unless a seek has ended it before.
    pub(crate) fn expect_late_acks(&mut self, consumer_id: u64, consumer: &Consumer) {
        if consumer.parked_ns.is_none() {
            if self.ended.len() >= CONSUMERS_MAX {
                self.ended.pop_first(); // clients count ids up
            }
            self.ended.insert(consumer_id, Acker::of(consumer));
        }
    }
}

/// Whether an ACK can change something on a subscription of that kind.
fn acts(asked: &Ack<'_>, kind: SubscriptionKind) -> Result<bool, Refusal> {
    if asked.txnid_most_bits.is_some() {
        return Err(Refusal::not_allowed("Transactions are not enabled."));
    }
    match asked.ack_type {
        AckType::Individual => Ok(true),
        AckType::Cumulative if asked.message_id.into_iter().count() > 1 => {
            Err(Refusal::not_allowed("a cumulative ack names one message"))
        }
        AckType::Cumulative => Ok(kind.is_single()),
    }
}
