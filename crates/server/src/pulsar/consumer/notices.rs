//! Notifies a client of changes in its consumer's state.

use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{RequestError, SubscriptionKind};
use pelton_shard::{ConsumerHandle, log};
use pelton_wire::commands::{ActiveConsumerChange, Error, ReachedEndOfTopic};
use pelton_wire::{NO_ID, ServerError};

use super::subscribe::Subscription;
use crate::pulsar::session::Session;
use crate::registry::ConsumerKey;

/// The state last reported to the client, so that each change is sent once.
#[derive(Default)]
pub(super) struct Notices {
    is_active: Option<bool>,
    elections: u32,
    is_at_end: bool,
    foreign_entry: Option<Position>,
}

impl Notices {
    /// Forgets what was reported, because the client has subscribed again after a seek.
    pub(super) fn reset(&mut self) {
        (self.is_active, self.is_at_end, self.foreign_entry) = (None, false, None);
    }

    /// Reports that the consumer is active. Must precede its messages.
    pub(super) fn activate(
        &mut self,
        key: ConsumerKey,
        kind: SubscriptionKind,
        session: &mut Session,
    ) {
        if self.is_active != Some(true) {
            self.send_active(true, key, kind, session);
        }
    }

    /// Reports elections and foreign entries. Returns the number of changes.
    pub(super) fn poll(
        &mut self,
        key: ConsumerKey,
        handle: &mut ConsumerHandle,
        subscription: &Subscription,
        session: &mut Session,
    ) -> usize {
        let mut count = 0;
        // A change follows the messages dispatched before it. A standby is told of every election.
        let (elections, is_active) = handle.signal().elected();
        if elections > 0 && handle.is_empty() {
            let is_new = std::mem::replace(&mut self.elections, elections) != elections;
            if self.is_active != Some(is_active) || (is_new && !is_active) {
                count += 1;
                self.send_active(is_active, key, subscription.kind, session);
            }
        }
        if let Some(position) = handle.signal().foreign_entry()
            && self.foreign_entry.replace(position) != Some(position)
        {
            count += 1;
            report_foreign_entry(key, position, subscription, session);
        }
        count
    }

    /// Reports the end of a terminated topic. Returns `true` if it did.
    pub(super) fn poll_end(
        &mut self,
        key: ConsumerKey,
        handle: &ConsumerHandle,
        session: &mut Session,
    ) -> bool {
        let is_new = handle.signal().at_end() && !self.is_at_end;
        if is_new {
            self.is_at_end = true;
            let notice = ReachedEndOfTopic { consumer_id: key.0 };
            session.out().push_notice(key, notice);
        }
        is_new
    }

    fn send_active(
        &mut self,
        is_active: bool,
        key: ConsumerKey,
        kind: SubscriptionKind,
        session: &mut Session,
    ) {
        self.is_active = Some(is_active);
        if kind == SubscriptionKind::Failover
            && session.client().supports_active_consumer()
            && !session.is_shutting_down()
        {
            let notice = ActiveConsumerChange {
                consumer_id: key.0,
                is_active: Some(is_active),
            };
            session.out().push_notice(key, notice);
        }
    }
}

/// Sends an error but keeps the consumer attached: after a close, its client would reconnect forever.
#[cold]
fn report_foreign_entry(
    key: ConsumerKey,
    position: Position,
    subscription: &Subscription,
    session: &mut Session,
) {
    let topic = subscription.topic.name().to_owned();
    let message = RequestError::ForeignEntry { topic, position }.to_string();
    let name = &subscription.name;
    log!(ERROR, "foreign_entry", "subscription {name:?}: {message}");
    let notice = Error {
        request_id: NO_ID,
        error: ServerError::NotAllowed,
        message: &message,
    };
    session.out().push_notice(key, notice);
}
