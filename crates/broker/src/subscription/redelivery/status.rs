//! Reports what has happened to unacked entries, without delivering them.

use pelton_flow::Received;
use pelton_storage::Position;

use crate::api::{Entries, EntryStatus};
use crate::context::Ctx;
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;

impl Subscription {
    pub(crate) fn read_backlog(&self, from: Option<Position>, most: u32, cx: &mut Ctx) -> Entries {
        let mut entries = self.as_view().read_kept(from, most, &mut cx.log);
        for run in &entries.runs {
            let ordinals = run.first_ordinal..run.first_ordinal + u64::from(run.count);
            entries
                .statuses
                .extend(ordinals.map(|it| self.status_of(it, cx)));
        }
        entries
    }

    fn status_of(&self, ordinal: u64, cx: &Ctx) -> EntryStatus {
        let mut consumer = None;
        let state = match self.cursor.state(ordinal) {
            // A pool also holds the entries that none of its workers has taken yet.
            State::Held(port) if self.deliveries.has_started(ordinal, Some(Received::ALL)) => {
                consumer = Some(cx.consumers[port].name().to_owned());
                "delivered"
            }
            State::Held(_) | State::Unread | State::Replay => "waiting",
            State::RedeliveryDelay => "backing off",
            State::DeliveryDelay => "delayed",
            State::DeadLettering => "given up",
            State::Committing | State::Acked => "committing",
            State::Damaged => "damaged",
        };
        let error = self.redeliveries.errors().and_then(|it| it.get(ordinal));
        EntryStatus {
            state,
            consumer,
            attempts: self.redeliveries.used_attempts(ordinal),
            error: error.map(str::to_owned),
        }
    }
}
