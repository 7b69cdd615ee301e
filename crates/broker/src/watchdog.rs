//! What must never happen is looked for all the same, and counted: a backlog that stands still for no
//! reason (rule D145), and permits that do not add up (rule D13).
//!
//! The watchdog has no timer until it suspects something. The shell calls it in turns that it takes
//! anyway, so an idle engine sleeps, and is looked at when anything wakes it, a request for statistics
//! too. The simulator never calls it: there a lost wake-up stays lost, and fails the run.

use pelton_storage::SubKey;

use crate::alarms::Alarm;
use crate::broker::SubIndex;
use crate::{Broker, MESSAGES_PER_ENTRY_MAX, Now};

/// From one round to the next, and from a suspicion to the rescue: a grant may be on its way.
const ROUND_NS: u64 = 1_000_000_000;
/// Nobody is suspected who was given something within this time.
const STILL_NS: u64 = 100_000_000;
/// Subscriptions that one call looks at: a turn stays short however many there are.
const LOOKED_AT_MAX: usize = 1_024;

/// What went wrong since [`Broker::take_faults`] was last called.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// Ends of attachments at which permits did not add up; a defect.
    pub permit_violations: u64,
    /// Subscriptions that the watchdog had to wake; a defect.
    pub rescues: u64,
    /// `topic/subscription` of the last of them.
    pub last_rescued: Option<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Watchdog {
    /// Where the round goes on; 0 between two rounds.
    next: usize,
    next_round_ns: u64,
    faults: Faults,
}

/// A subscription that had no reason to stand still, and how far it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Suspect {
    index: SubIndex,
    key: SubKey,
    delivered_messages: u64,
}

impl Broker {
    /// Looks at some subscriptions. To be called about ten times a second while the shard is awake,
    /// before a tick.
    #[cold]
    pub fn patrol(&mut self, now: Now) {
        self.now = now;
        self.arm_census();
        let first = self.watchdog.next;
        if first == 0 {
            if now.mono_ns < self.watchdog.next_round_ns {
                return;
            }
            self.watchdog.next_round_ns = now.mono_ns + ROUND_NS;
        }
        let end = self.subs.len().min(first + LOOKED_AT_MAX);
        self.watchdog.next = if end < self.subs.len() { end } else { 0 };
        for at in first..end {
            let index = SubIndex(at as u32);
            if self.subs[at].is_some() {
                self.look_at_ranges(index);
            }
            if let Some(suspect) = self.suspect(index) {
                self.alarm_in(ROUND_NS, Alarm::Suspect(suspect));
            }
        }
    }

    /// `topic/subscription` of one that has entries to send, no pass queued, and no reason.
    #[must_use]
    pub fn unexplained(&self) -> Option<String> {
        let subs = self.topics.iter().flatten().flat_map(|topic| &topic.subs);
        let index = subs.copied().find(|&index| self.lacks_reason(index))?;
        Some(self.full_name(index))
    }

    /// What went wrong since the last call.
    pub fn take_faults(&mut self) -> Faults {
        std::mem::take(&mut self.watchdog.faults)
    }

    fn suspect(&self, index: SubIndex) -> Option<Suspect> {
        let sub = self.subs[index.0 as usize].as_ref()?;
        let is_stuck = self.now.mono_ns > sub.moved_ns + STILL_NS
            && self.lacks_reason(index)
            && self
                .topic_at(sub.topic)
                .policy
                .unblock_stuck_subscription_enabled;
        is_stuck.then_some(Suspect {
            index,
            key: sub.key,
            delivered_messages: sub.delivered_messages,
        })
    }

    /// Wakes a suspect that has not moved since, with all its consumers.
    pub(crate) fn rescue(&mut self, suspect: Suspect) {
        let index = suspect.index;
        if self.suspect(index) != Some(suspect) {
            return;
        }
        self.watchdog.faults.rescues += 1;
        self.watchdog.faults.last_rescued = Some(self.full_name(index));
        for slot in self.sub(index).consumers.clone() {
            self.offer(index, slot);
        }
    }

    /// An attachment ends. Its debt is less than an entry; and once the last one has gone, all of them
    /// together were debited what the subscription handed over.
    pub(crate) fn settle_account(&mut self, index: SubIndex, slot: u32) {
        let sub = self.subs[index.0 as usize].as_mut().expect("attached");
        let consumer = self.consumers[slot as usize].as_ref().expect("attached");
        sub.history.inherit(consumer);
        let account = &consumer.account;
        sub.debited_messages += account.delivered();
        let mut adds_up = account.available() > -i64::from(MESSAGES_PER_ENTRY_MAX);
        if sub.consumers.is_empty() {
            adds_up &= sub.debited_messages == sub.delivered_messages;
            sub.debited_messages = sub.delivered_messages;
        }
        self.watchdog.faults.permit_violations += u64::from(!adds_up);
    }

    fn full_name(&self, index: SubIndex) -> String {
        let sub = self.sub(index);
        format!("{}/{}", self.topic_at(sub.topic).name, sub.name)
    }
}
