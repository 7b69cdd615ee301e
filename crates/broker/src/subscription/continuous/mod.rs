//! Keeps the compacted view up to date on the shard, in bounded steps.
//!
//! Like any subscription, the view gets a pass after new entries and completed reads. That pass sets
//! its timer, which takes a step and schedules the next pass. So publishing knows nothing of compaction.

mod growth;
mod key_map;
mod keys;
mod sweeps;
mod thinning;

use pelton_storage::{Place, Ticket};

use self::keys::{KeyTable, MessageAt};
use self::sweeps::Sweeps;
use super::cursor::Cursor;
use super::cursor::window::State;
use super::{Lifetime, Removal, SubInfo, Subscription};
use crate::api::{AckSet, CONTINUOUS_PROPERTY, KeyUpdate, SubscriptionProperties};
use crate::context::Ctx;

pub(crate) use growth::Growth;

/// A step ends with the entry that reaches either amount. As much new input starts one at once.
const STEP_MESSAGES: u64 = 1_024;
const STEP_BYTES: u64 = 256 << 10;

/// The pause before a smaller step. It doubles while there are no new entries.
const PAUSE_NS: u64 = 10_000_000;
const DOUBLINGS_MAX: u32 = 7;

/// Why the last step ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stop {
    #[default]
    Budget,
    End,
    /// A read is in flight, whose completion schedules a pass.
    Read,
    /// No event says when it can go on.
    Blocked,
}

#[derive(Debug, Default)]
pub(crate) struct Compactor {
    keys: KeyTable,
    sweeps: Sweeps,
    /// The table covers the entries before this ordinal.
    read_end: u64,
    /// Messages superseded by an entry before this ordinal have been removed from the view.
    applied_end: u64,
    /// The `applied_end` that no crash undoes, and the next one with its commit.
    durable_end: u64,
    committing: Option<(u64, Ticket)>,
    /// Entries that are past their deadlines, and leave once what they supersede has left.
    late: Vec<u64>,
    /// An `applied_end` whose acks are known to be in the log.
    recorded_end: u64,
    /// The topic's appended messages and bytes at the last step.
    appended: (u64, u64),
    stop: Stop,
    idle_steps: u32,
    due_ns: Option<u64>,
}

impl Compactor {
    pub(crate) fn key_table_bytes(&self) -> usize {
        self.keys.memory_bytes()
    }

    pub(crate) fn sweeps_mut(&mut self) -> &mut Sweeps {
        &mut self.sweeps
    }

    /// Records that the timer has fired. Unless a step follows, the compactor counts as blocked.
    pub(crate) fn end_wait(&mut self) {
        (self.due_ns, self.stop) = (None, Stop::Blocked);
        self.idle_steps = DOUBLINGS_MAX.min(self.idle_steps + 1);
    }

    pub(super) fn due_ns(&self) -> Option<u64> {
        self.due_ns
    }

    /// Must be called when the topic moves to another log.
    pub(super) fn forget_ticket(&mut self) {
        self.committing = None;
    }

    pub(crate) fn sweeps(&self) -> &Sweeps {
        &self.sweeps
    }

    /// Returns the tombstones in the part of the view that has one message for each key.
    pub(crate) fn tombstones(&self) -> impl Iterator<Item = MessageAt> {
        let all = self.keys.tombstones().iter().copied();
        all.take_while(|it| it.ordinal < self.applied_end)
    }

    pub(crate) fn has_tombstones(&self) -> bool {
        self.tombstones().next().is_some()
    }

    fn note_progress(&mut self, sub: &SubInfo) {
        self.idle_steps = 0;
        if !sub.is_stored() {
            self.sweeps.request();
        }
    }
}

impl Cursor {
    fn has_message(&self, at: MessageAt) -> bool {
        self.state(at.ordinal) != State::Acked
            && (self.partial(at.ordinal)).is_none_or(|set| set.contains(at.index))
    }
}

impl Subscription {
    #[inline]
    pub(crate) fn is_continuous(&self) -> bool {
        self.compactor.is_some()
    }

    pub(crate) fn compactor(&self) -> Option<&Compactor> {
        self.compactor.as_deref()
    }

    /// Returns the compactor of a view that [is continuous](Subscription::is_continuous).
    pub(crate) fn compactor_mut(&mut self) -> &mut Compactor {
        self.compactor.as_mut().expect("it is continuous")
    }

    /// Returns whether this is a view whose continuous compaction has yet to reach `end`.
    pub(crate) fn is_compacting_to(&self, end: u64) -> bool {
        self.compactor().is_some_and(|it| it.applied_end < end)
    }

    /// Replaces the properties. Starts continuous compaction if this is the view and they ask for it.
    pub(crate) fn set_properties(&mut self, properties: SubscriptionProperties, cx: &mut Ctx) {
        self.properties = properties;
        if self.info.is_compaction() && self.properties.contains_key(CONTINUOUS_PROPERTY) {
            self.compactor.get_or_insert_default();
            // Only a timed pass looks for a compactor, so that plain ones need no check.
            self.set_timed(true);
            self.register_share(cx);
            self.schedule(cx);
        }
    }

    /// Sets the timer for the next step, if there is work.
    #[cold]
    pub(super) fn plan_compaction(&mut self, cx: &mut Ctx) {
        let (slot, log) = (self.slot(), &cx.log);
        let Some(it) = &mut self.compactor else {
            return;
        };
        let is_behind = it.applied_end < log.ready_end(slot);
        let (messages, bytes) = log.appended(slot);
        let has_full_step = messages.wrapping_sub(it.appended.0) >= STEP_MESSAGES
            || bytes.wrapping_sub(it.appended.1) >= STEP_BYTES;
        let pause_ns = match it.stop {
            Stop::Budget => 0,
            Stop::Read if !log.is_reading(slot) => 0,
            Stop::End if it.sweeps.is_running() || (is_behind && has_full_step) => 0,
            Stop::End if is_behind => PAUSE_NS,
            Stop::End if !it.sweeps.is_wanted() && it.keys.tombstones().is_empty() => return,
            // Acks of other subscriptions give the view no pass, so it polls for them.
            _ => PAUSE_NS << it.idle_steps,
        };
        let at_ns = cx.now.mono_ns + pause_ns;
        if it.due_ns.is_none_or(|due_ns| at_ns < due_ns) {
            it.due_ns = Some(at_ns);
            self.arm_timer(cx);
        }
    }

    /// Has the next step taken without a pause.
    pub(crate) fn request_step(&mut self, cx: &mut Ctx) {
        if let Some(it) = &mut self.compactor {
            it.stop = Stop::Budget;
            self.schedule(cx);
        }
    }

    /// Reads some new entries, and removes what they supersede. Returns whether more can be read at once.
    pub(crate) fn remove_superseded(&mut self, cx: &mut Ctx) -> bool {
        let Some(mut it) = self.compactor.take() else {
            return false;
        };
        let (slot, start) = (self.slot(), it.read_end);
        it.stop = match self.apply_entries(&mut it, cx) {
            Stop::Read if !cx.log.is_reading(slot) => Stop::Blocked,
            stop => stop,
        };
        it.appended = cx.log.appended(slot);
        self.remove_applied_late(&mut it, cx);
        // No delivery ever reports what has expired from the view.
        self.missed.take_before(u64::MAX);
        it.keys.prune(|at| !self.cursor.has_message(at));
        if it.read_end > start {
            it.note_progress(&self.info);
        }
        self.compactor.insert(it).stop == Stop::Budget
    }

    /// Removes an entry that is past its deadline, but not before the values that it supersedes. If it has
    /// not been read yet, the step that reads it finds it late.
    pub(super) fn remove_late(&mut self, ordinal: u64, cx: &mut Ctx) {
        if let Some(mut it) = self.compactor.take() {
            it.late.extend((ordinal < it.read_end).then_some(ordinal));
            self.remove_applied_late(&mut it, cx);
            self.compactor = Some(it);
        }
    }

    fn remove_applied_late(&mut self, it: &mut Compactor, cx: &mut Ctx) {
        let applied_end = it.applied_end;
        let due = Vec::from_iter(it.late.extract_if(.., |at| *at < applied_end));
        if !due.is_empty() && it.recorded_end < applied_end {
            // A crash must not keep the ack of a late entry, and lose those of the values before it.
            self.record_acks(cx);
            it.recorded_end = applied_end;
        }
        for ordinal in due {
            self.discard(ordinal..ordinal + 1, Removal::Late, cx);
        }
    }

    fn apply_entries(&mut self, it: &mut Compactor, cx: &mut Ctx) -> Stop {
        // An entry of a mapped tail is ready before it is in the log. If it removed a value until
        // then, a full disk could store that ack first, and a power cut would leave the key without
        // any value.
        let slot = self.slot();
        let end = cx.log.ready_end(slot).min(cx.log.written_end(slot));
        let (mut messages_read, mut bytes_read) = (0, 0);
        while (it.keys).drain_superseded(|at| self.supersede(at, &mut it.sweeps, cx)) {
            let ordinal = self.cursor.window().next_unacked(it.read_end);
            (it.read_end, it.applied_end) = (ordinal, ordinal);
            if ordinal >= end {
                return Stop::End;
            }
            if messages_read >= STEP_MESSAGES || bytes_read >= STEP_BYTES {
                return Stop::Budget;
            }
            let (messages, bytes) = match cx.log.locate(slot, ordinal) {
                Place::Memory(block, at) => {
                    let (messages, kept) = (block.messages(at), self.cursor.partial(ordinal));
                    let life = Lifetime::of(&block.meta(at).hints(), &self.policy);
                    it.late
                        .extend((life.late_ms <= cx.now.wall_ms).then_some(ordinal));
                    let mut visit = |update: KeyUpdate<'_>| {
                        let index = update.index;
                        if index < messages && kept.is_none_or(|set| set.contains(index)) {
                            it.keys.update(
                                update,
                                MessageAt {
                                    ordinal,
                                    index,
                                    messages,
                                },
                            );
                        }
                    };
                    (
                        messages,
                        cx.format
                            .read_keys
                            .and_then(|read| read(block, at, &mut visit)),
                    )
                }
                Place::Damaged | Place::Absent => (1, Some(0)),
                Place::Backoff => return Stop::Blocked,
                Place::OnDisk | Place::Reading => {
                    cx.log.fetch(slot, ordinal, 1, STEP_BYTES);
                    break;
                }
            };
            if bytes.is_none() {
                it.keys.note_unknown();
            }
            messages_read += u64::from(messages);
            // A decompression that fails may have taken any time.
            bytes_read += bytes.map_or(STEP_BYTES, |it| it as u64);
            it.read_end += 1;
        }
        Stop::Read
    }

    /// Removes some tombstones before `end`. Each goes only once the value that it deletes is durably gone.
    pub(crate) fn remove_tombstones(&mut self, end: u64, cx: &mut Ctx) {
        if (self.compactor.as_ref()).is_none_or(|it| it.keys.tombstones().is_empty()) {
            return;
        }
        self.record_acks(cx);
        let Some(mut it) = self.compactor.take() else {
            return;
        };
        let latest = (it.applied_end, self.cursor.ticket().unwrap_or_default());
        let (applied_end, ticket) = *it.committing.get_or_insert(latest);
        if !self.info.is_stored() || ticket <= cx.log.done_through(self.info.topic.durability) {
            (it.durable_end, it.committing) = (applied_end, None);
        }
        let (end, mut removed) = (end.min(it.durable_end), 0);
        it.keys.drain_tombstones(|at| {
            let goes = removed < STEP_MESSAGES
                && at.ordinal < end
                && self.supersede(at, &mut it.sweeps, cx);
            removed += u64::from(goes);
            goes
        });
        if removed > 0 {
            it.note_progress(&self.info);
        }
        if removed == STEP_MESSAGES {
            it.stop = Stop::Budget;
        }
        self.compactor = Some(it);
    }

    /// Like [`Self::remove_message`], and tells `sweeps` of memory that only thinning its batch frees.
    fn supersede(&mut self, at: MessageAt, sweeps: &mut Sweeps, cx: &mut Ctx) -> bool {
        if at.messages > 1 && !self.info.is_stored() {
            let left = (self.cursor.partial(at.ordinal)).map_or(at.messages, AckSet::left);
            let bytes = cx.log.bytes(self.slot(), at.ordinal).filter(|_| left > 1);
            sweeps.add_thinnable(bytes.map_or(0, |it| it.div_ceil(left)).into());
        }
        self.remove_message(at, cx)
    }

    /// Acks a message, even if the policy ignores acks within a batch. Returns `false` if the index page
    /// of its batch has to be loaded first.
    pub(crate) fn remove_message(&mut self, at: MessageAt, cx: &mut Ctx) -> bool {
        let MessageAt {
            ordinal,
            index,
            messages,
        } = at;
        if !self.cursor.has_message(at) {
            return true;
        }
        let left = self.cursor.partial(ordinal).map_or(messages, AckSet::left);
        if left == 1 {
            self.ack(ordinal..ordinal + 1, cx);
        } else if left < messages || cx.log.require_page(self.slot(), ordinal) {
            let set = self.cursor.take_partial(ordinal);
            let mut set = set.unwrap_or_else(|| AckSet::full(messages));
            set.ack(index);
            self.ack_part(ordinal, set, 1, cx);
        } else {
            return false;
        }
        true
    }
}
