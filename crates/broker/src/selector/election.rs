//! Elects the active consumer of a Failover subscription.
//!
//! The caller reports joins, leaves, the time, and the previous active consumer's unacked messages.
//! The election returns the active consumer, the notifications to send, and its next deadline.

use std::collections::VecDeque;

use pelton_ordered::OrderedMap;

use crate::keys::murmur3_32;

/// One Failover subscription. Times are monotonic nanoseconds.
#[derive(Debug)]
pub(crate) struct Election {
    /// Of n candidates, number k mod n is elected.
    k: u64,
    /// On partitions, how long membership must be stable before an equal-priority takeover.
    quiet_ns: Option<u64>,
    /// How long a new active consumer waits for the previous one's acks.
    takeover_ns: u64,
    /// By priority, then rank, then name bytes, then arrival.
    members: Vec<Member>,
    /// The time of the last join or leave.
    membership_ns: u64,
    active: Option<u32>,
    /// The members that are or have been active. No other can hold entries.
    served: Vec<u32>,
    takeover: Option<Takeover>,
    departures: Departures,
}

/// The delays of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ElectionOptions {
    /// `failoverRebalanceQuietMillis`, in nanoseconds.
    pub(crate) quiet_ns: u64,
    /// `activeConsumerFailoverDelayTimeMillis`, in nanoseconds.
    pub(crate) takeover_ns: u64,
}

#[derive(Debug)]
struct Member {
    slot: u32,
    priority: i32,
    /// See [`crate::Subscribe::failover_rank`]. `None` on partitions.
    rank: Option<u64>,
    name: Box<str>,
    /// Until then it cannot preempt an attached active consumer.
    damped_until_ns: u64,
}

impl Member {
    fn order(&self) -> (i32, Option<u64>, &str) {
        (self.priority, self.rank, &self.name)
    }
}

/// The wait for the previous active consumer, which may hold earlier entries.
#[derive(Clone, Copy, Debug)]
struct Takeover {
    old: u32,
    since_ns: u64,
    until_ns: u64,
}

/// A takeover in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TakeoverWait {
    pub(crate) old: u32,
    pub(crate) new: u32,
    pub(crate) since_ns: u64,
    pub(crate) until_ns: u64,
}

/// The result of a join, leave or tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// No notification is needed.
    Nothing,
    /// This new consumer is on standby.
    NotElected(u32),
    /// The active consumer changed. Dispatch restarts at the first unacked message.
    Changed {
        /// The previous active consumer, which may have closed.
        old: Option<u32>,
        /// The new one. See [`Election::may_start`].
        new: Option<u32>,
    },
}

impl Default for ElectionOptions {
    fn default() -> Self {
        Self {
            quiet_ns: SECOND_NS,
            takeover_ns: SECOND_NS,
        }
    }
}

const SECOND_NS: u64 = 1_000_000_000;

impl Election {
    /// Creates an election without members. `partition` is `None` for a non-partitioned topic.
    #[must_use]
    pub(crate) fn new(topic: &str, partition: Option<u32>, options: ElectionOptions) -> Self {
        let hashed = || murmur3_32(topic.as_bytes()) & 0x7fff_ffff;
        Self {
            k: u64::from(partition.unwrap_or_else(hashed)),
            quiet_ns: partition.map(|_| options.quiet_ns),
            takeover_ns: options.takeover_ns,
            members: Vec::new(),
            membership_ns: 0,
            active: None,
            served: Vec::new(),
            takeover: None,
            departures: Departures::default(),
        }
    }

    /// Changes the delays, including those in progress.
    pub(crate) fn set_options(&mut self, options: ElectionOptions) {
        self.quiet_ns = self.quiet_ns.map(|_| options.quiet_ns);
        self.takeover_ns = options.takeover_ns;
        if let Some(takeover) = &mut self.takeover {
            takeover.until_ns = takeover.since_ns.saturating_add(options.takeover_ns);
        }
    }

    pub(crate) fn active(&self) -> Option<u32> {
        self.active
    }

    pub(crate) fn served(&self) -> &[u32] {
        &self.served
    }

    /// Adds a consumer. Lower `priority` numbers take precedence.
    pub(crate) fn join(
        &mut self,
        slot: u32,
        name: &str,
        priority: i32,
        rank: Option<u64>,
        now_ns: u64,
    ) -> Step {
        let member = Member {
            slot,
            priority,
            rank: rank.filter(|_| self.quiet_ns.is_none()),
            name: name.into(),
            damped_until_ns: now_ns.saturating_add(self.departures.damping_ns(name)),
        };
        let at = self
            .members
            .partition_point(|it| it.order() <= member.order());
        self.members.insert(at, member);
        self.membership_ns = now_ns;
        match self.elect(now_ns) {
            Step::Nothing => Step::NotElected(slot),
            changed => changed,
        }
    }

    /// Removes a consumer whose entries have been taken back.
    pub(crate) fn leave(&mut self, slot: u32, now_ns: u64) -> Step {
        let Some(at) = self.members.iter().position(|member| member.slot == slot) else {
            return Step::Nothing;
        };
        let member = self.members.remove(at);
        self.served.retain(|&other| other != slot);
        self.membership_ns = now_ns;
        self.report_unacked(slot, 0);
        if self.active != Some(slot) {
            return self.elect(now_ns);
        }
        self.departures.note(member.name, now_ns);
        self.active = None;
        let successor = self.elected().map(|member| member.slot);
        self.change(Some(slot), successor)
    }

    /// Applies whatever is due at `now_ns`.
    pub(crate) fn tick(&mut self, now_ns: u64) -> Step {
        if self
            .takeover
            .is_some_and(|takeover| takeover.until_ns <= now_ns)
        {
            self.takeover = None;
        }
        self.elect(now_ns)
    }

    /// Reports the previous active consumer's unacked messages. Call it after a change and whenever
    /// they fall.
    pub(crate) fn report_unacked(&mut self, slot: u32, messages: u64) {
        if messages == 0 && self.takeover.is_some_and(|takeover| takeover.old == slot) {
            self.takeover = None;
        }
    }

    /// Returns the active consumer, unless it waits for the previous one.
    #[must_use]
    pub(crate) fn may_start(&self) -> Option<u32> {
        self.active.filter(|_| self.takeover.is_none())
    }

    #[must_use]
    pub(crate) fn takeover(&self) -> Option<TakeoverWait> {
        let (new, takeover) = self.active.zip(self.takeover)?;
        Some(TakeoverWait {
            old: takeover.old,
            new,
            since_ns: takeover.since_ns,
            until_ns: takeover.until_ns,
        })
    }

    /// Returns the consumers to notify, and whether each is active.
    pub(crate) fn notices(&self, step: Step) -> impl Iterator<Item = (u32, bool)> {
        let (newcomer, all) = match step {
            Step::Nothing => (None, &[][..]),
            Step::NotElected(slot) => (Some(slot), &[][..]),
            Step::Changed { .. } => (None, &self.members[..]),
        };
        let notified = all.iter().map(|member| member.slot).chain(newcomer);
        notified.map(|slot| (slot, self.active == Some(slot)))
    }

    /// Returns when [`Self::tick`] may next change something.
    #[must_use]
    pub(crate) fn next_deadline_ns(&self) -> Option<u64> {
        let takeover = self.takeover.map(|takeover| takeover.until_ns);
        let better = self
            .better()
            .iter()
            .map(|member| member.damped_until_ns)
            .min();
        let equal = self.equal().map(|(_, from_ns)| from_ns);
        [takeover, better, equal].into_iter().flatten().min()
    }

    /// Fills a vacancy immediately. An attached active consumer is preempted only by a higher
    /// priority or a lower rank, or by the elected equal after the quiet period.
    fn elect(&mut self, now_ns: u64) -> Step {
        let Some(active) = self.active else {
            return match self.elected().map(|member| member.slot) {
                Some(slot) => self.change(None, Some(slot)),
                None => Step::Nothing,
            };
        };
        let free = |member: &&Member| member.damped_until_ns <= now_ns;
        let better = self.better().iter().filter(free);
        let due = self.equal().filter(|&(_, from_ns)| from_ns <= now_ns);
        let elected = pick(self.k, better).or(due.map(|(member, _)| member));
        let Some(slot) = elected.map(|member| member.slot) else {
            return Step::Nothing;
        };
        // A consumer that never started holds nothing, so a takeover in progress keeps its target
        // and deadline.
        self.takeover.get_or_insert(Takeover {
            old: active,
            since_ns: now_ns,
            until_ns: now_ns.saturating_add(self.takeover_ns),
        });
        self.change(Some(active), Some(slot))
    }

    fn change(&mut self, old: Option<u32>, new: Option<u32>) -> Step {
        self.active = new;
        self.served
            .extend(new.filter(|slot| !self.served.contains(slot)));
        // The wait ends if the previous consumer is active again, or none is.
        self.takeover = self
            .takeover
            .filter(|takeover| new.is_some_and(|new| takeover.old != new));
        Step::Changed { old, new }
    }

    /// Returns the members with the lowest priority number. If they all have a rank, returns those
    /// with the lowest rank and name. These do not preempt each other, or every join of a replica
    /// would notify all the others.
    fn candidates(&self) -> &[Member] {
        let Some(first) = self.members.first() else {
            return &[];
        };
        let end = self.members.partition_point(|member| match first.rank {
            Some(_) => member.order() == first.order(),
            None => member.priority == first.priority,
        });
        &self.members[..end]
    }

    fn elected(&self) -> Option<&Member> {
        pick(self.k, self.candidates().iter())
    }

    /// Returns the candidates if they outrank the active consumer.
    fn better(&self) -> &[Member] {
        let candidates = self.candidates();
        let others = &self.members[candidates.len()..];
        let has = |members: &[Member], slot| members.iter().any(|member| member.slot == slot);
        // Usually one member is a candidate or all are, and then this takes constant time.
        let is_outranked = |slot| match candidates.len() < others.len() {
            true => !has(candidates, slot),
            false => has(others, slot),
        };
        match self.active {
            Some(active) if is_outranked(active) => candidates,
            _ => &[],
        }
    }

    /// On a partition, returns the equal-priority consumer that is to take over, and when.
    fn equal(&self) -> Option<(&Member, u64)> {
        let quiet_ns = self.quiet_ns?;
        let active = self.active.filter(|_| self.better().is_empty())?;
        let elected = self.elected().filter(|member| member.slot != active)?;
        let still_ns = self.membership_ns.saturating_add(quiet_ns);
        Some((elected, still_ns.max(elected.damped_until_ns)))
    }
}

/// Returns member k mod n.
fn pick<'a>(k: u64, mut members: impl Iterator<Item = &'a Member> + Clone) -> Option<&'a Member> {
    let n = members.clone().count() as u64;
    let at = k.checked_rem(n)?;
    members.nth(usize::try_from(at).ok()?)
}

/// The names that recently disconnected while active, used to damp flapping.
#[derive(Debug, Default)]
struct Departures {
    by_name: OrderedMap<Box<str>, Departure>,
    /// The eviction order.
    order: VecDeque<Box<str>>,
}

#[derive(Clone, Copy, Debug)]
struct Departure {
    last_ns: u64,
    damping_ns: u64,
}

/// Bounds the memory used by clients that reconnect under random names.
const DEPARTURES_MAX: usize = 256;
const DAMPING_MIN_NS: u64 = SECOND_NS;
const DAMPING_MAX_NS: u64 = 30 * SECOND_NS;
const DEPARTURE_WINDOW_NS: u64 = 60 * SECOND_NS;

impl Departures {
    fn note(&mut self, name: Box<str>, now_ns: u64) {
        let known = self.by_name.get(&name);
        let damping_ns = match known {
            Some(last) if now_ns.saturating_sub(last.last_ns) <= DEPARTURE_WINDOW_NS => {
                (last.damping_ns * 2).min(DAMPING_MAX_NS)
            }
            _ => DAMPING_MIN_NS,
        };
        if known.is_none() {
            self.order.push_back(name.clone());
            if self.order.len() > DEPARTURES_MAX
                && let Some(oldest) = self.order.pop_front()
            {
                self.by_name.remove(&oldest);
            }
        }
        let departure = Departure {
            last_ns: now_ns,
            damping_ns,
        };
        self.by_name.insert(name, departure);
    }

    fn damping_ns(&self, name: &str) -> u64 {
        self.by_name
            .get(name)
            .map_or(0, |departure| departure.damping_ns)
    }
}

#[cfg(test)]
mod tests;
