//! Notifies a client of changes in its consumer's state.

use pelton_shard::ConsumerHandle;
use pelton_shard::broker::SubscriptionKind;
use pelton_wire::commands::{ActiveConsumerChange, ReachedEndOfTopic};

use super::subscribe::Subscription;
use crate::pulsar::session::Session;
use crate::registry::ConsumerKey;

/// The state last reported to the client, so that each change is sent once.
#[derive(Default)]
pub(super) struct Notices {
    is_active: Option<bool>,
    elections: u32,
    is_at_end: bool,
}

impl Notices {
    /// Forgets what was reported, because the client has subscribed again after a seek.
    pub(super) fn reset(&mut self) {
        (self.is_active, self.is_at_end) = (None, false);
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

    /// Reports elections. Returns the number of changes.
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
