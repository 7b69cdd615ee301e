//! Reports what has happened to unacked entries, without delivering them.

use pelton_flow::Received;
use pelton_storage::Position;

use crate::api::{Entries, EntryState, EntryStatus};
use crate::context::Ctx;
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;
use crate::subscription::observe::running::Jobs;

impl Subscription {
    pub(crate) fn read_backlog(
        &self,
        from: Option<Position>,
        most: u32,
        key_hash: Option<u32>,
        cx: &mut Ctx,
    ) -> Entries {
        let mut entries = self
            .as_view()
            .of_key(key_hash)
            .read_kept(from, most, &mut cx.log);
        let jobs = Jobs::new(&self.cursor, &self.pools).all();
        for run in &entries.runs {
            let ordinals = run.first_ordinal..run.first_ordinal + u64::from(run.count);
            entries
                .statuses
                .extend(ordinals.map(|it| self.status_of(it, &jobs, cx)));
        }
        entries
    }

    fn status_of(&self, ordinal: u64, jobs: &[(u64, u64)], cx: &Ctx) -> EntryStatus {
        let (history, mut consumer) = (&self.per_entry.history, None);
        let state = match self.cursor.state(ordinal) {
            // A pool also holds the entries that none of its workers has taken yet.
            State::Held(port)
                if self.per_entry.deliveries.has_started(
                    ordinal,
                    Some(Received::ALL),
                    &self.pools,
                ) =>
            {
                consumer = Some(cx.consumers[port].name().to_owned());
                EntryState::Delivered
            }
            it @ (State::Unread | State::Replay) if history.backs_off(ordinal, it, cx.now) => {
                EntryState::BackingOff
            }
            State::Held(_) | State::Unread | State::Replay => EntryState::Waiting,
            // The suspect of a crash waits for its turn, and has no time.
            State::RedeliveryDelay if history.due_ms(ordinal, cx.now).is_none() => {
                EntryState::Waiting
            }
            State::RedeliveryDelay => EntryState::BackingOff,
            State::DeliveryDelay => EntryState::Delayed,
            State::DeadLettering => EntryState::GivenUp,
            State::Committing | State::Acked => EntryState::Committing,
            State::Damaged => EntryState::Damaged,
        };
        let error = history.errors().and_then(|it| it.get(ordinal));
        let due_ms = match self.cursor.state(ordinal) {
            _ if state == EntryState::BackingOff => history.due_ms(ordinal, cx.now),
            State::DeliveryDelay | State::Unread | State::Replay => cx
                .log
                .hints(self.slot(), ordinal)
                .filter(|_| {
                    state == EntryState::Delayed || self.members.honors_delays(&self.policy)
                })
                .map(|it| it.deliver_at_ms),
            _ => None,
        };
        let job = jobs.iter().find(|it| it.1 == ordinal);
        EntryStatus {
            state,
            started_unix_ms: job.map(|it| cx.now.wall_ms_at(it.0)),
            due_unix_ms: due_ms.filter(|&it| it > 0),
            consumer,
            attempts: history.used_attempts(ordinal),
            error: error.map(str::to_owned),
        }
    }
}
