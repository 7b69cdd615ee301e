//! Model of active consumer selection and notification on a Failover subscription.

use std::collections::BTreeMap;

use pelton_broker::Policy;
use pelton_broker::keys::murmur3_32;

use crate::check::{Check, ensure};
use crate::client::SubscribeOptions;

const SECOND_NS: u64 = 1_000_000_000;

#[derive(Debug)]
pub(crate) struct Election {
    k: u64,
    /// On partitions, how long membership must be stable before a consumer of equal priority takes
    /// over.
    quiet_ns: Option<u64>,
    delay_ns: u64,
    /// In order of arrival.
    members: Vec<Member>,
    membership_ns: u64,
    active: Option<usize>,
    /// The former active consumer, and the deadline for it to ack its entries.
    wait: Option<(usize, u64)>,
    /// Departure time and damping period of consumers that left while active, by name.
    departures: BTreeMap<String, (u64, u64)>,
    /// Notifications that are due.
    owed: BTreeMap<usize, bool>,
}

#[derive(Clone, Debug)]
struct Member {
    consumer: usize,
    name: String,
    priority: i32,
    rank: Option<u64>,
    /// Earliest time at which it may replace a connected active consumer.
    free_ns: u64,
}

impl Election {
    pub(crate) fn new(topic: &str, policy: &Policy) -> Election {
        let number = topic.rsplit_once("-partition-");
        let partition = number.and_then(|(_, number)| number.parse::<u32>().ok());
        let hashed = murmur3_32(topic.as_bytes()) & 0x7fff_ffff;
        let quiet_ns = policy.failover_rebalance_quiet_millis * 1_000_000;
        Election {
            k: u64::from(partition.unwrap_or(hashed)),
            quiet_ns: partition.map(|_| quiet_ns),
            delay_ns: policy.active_consumer_failover_delay_time_millis * 1_000_000,
            members: Vec::new(),
            membership_ns: 0,
            active: None,
            wait: None,
            departures: BTreeMap::new(),
            owed: BTreeMap::new(),
        }
    }

    pub(crate) fn use_policy(&mut self, policy: &Policy) {
        let quiet_ns = policy.failover_rebalance_quiet_millis * 1_000_000;
        let delay_ns = policy.active_consumer_failover_delay_time_millis * 1_000_000;
        if let Some((_, until)) = &mut self.wait {
            *until = *until - self.delay_ns + delay_ns;
        }
        (self.quiet_ns, self.delay_ns) = (self.quiet_ns.map(|_| quiet_ns), delay_ns);
    }

    pub(crate) fn join(&mut self, consumer: usize, options: &SubscribeOptions, now_ns: u64) {
        let name = options.name.as_str();
        let damping_ns = self.departures.get(name).map_or(0, |&(_, damping)| damping);
        self.members.push(Member {
            consumer,
            name: name.to_owned(),
            priority: options.priority,
            rank: options.rank.filter(|_| self.quiet_ns.is_none()),
            free_ns: now_ns + damping_ns,
        });
        self.membership_ns = now_ns;
        if !self.elect(now_ns) {
            self.owed.insert(consumer, false);
        }
    }

    pub(crate) fn leave(&mut self, consumer: usize, now_ns: u64) {
        let Some(at) = self.members.iter().position(|m| m.consumer == consumer) else {
            return;
        };
        let member = self.members.remove(at);
        self.membership_ns = now_ns;
        self.wait = self.wait.filter(|&(old, _)| old != consumer);
        if self.active != Some(consumer) {
            self.elect(now_ns);
            return;
        }
        let damping_ns = match self.departures.get(&member.name) {
            Some(&(last, damping)) if now_ns - last <= 60 * SECOND_NS => {
                (2 * damping).min(30 * SECOND_NS)
            }
            _ => SECOND_NS,
        };
        self.departures.insert(member.name, (now_ns, damping_ns));
        let successor = pick(self.k, &self.candidates()).map(|successor| successor.consumer);
        self.change(successor);
    }

    /// Advances to `now_ns`. Returns `true` if the wait for the former active consumer expired.
    pub(crate) fn tick(&mut self, now_ns: u64) -> bool {
        let over = self.wait.is_some_and(|(_, until)| until <= now_ns);
        if over {
            self.wait = None;
        }
        self.elect(now_ns);
        over
    }

    /// Ends the wait once the former active consumer has no unacked entries.
    pub(crate) fn end_wait(&mut self, holds: impl Fn(usize) -> bool) {
        self.wait = self.wait.filter(|&(old, _)| holds(old));
    }

    pub(crate) fn active(&self) -> Option<usize> {
        self.active
    }

    /// Returns the consumer that may receive entries.
    pub(crate) fn may_start(&self) -> Option<usize> {
        self.active.filter(|_| self.wait.is_none())
    }

    /// Returns the next timer deadline.
    pub(crate) fn due_ns(&self) -> Option<u64> {
        let better = self.better().iter().map(|member| member.free_ns).min();
        let equal = self.equal().map(|(_, from_ns)| from_ns);
        let wait = self.wait.map(|(_, until)| until);
        [wait, better, equal].into_iter().flatten().min()
    }

    /// Checks that a notification was due, and that deactivations precede activations.
    pub(crate) fn notify(&mut self, consumer: usize, active: bool) -> Check {
        let owed = self.owed.remove(&consumer);
        ensure("failover notification", owed == Some(active), || {
            format!("consumer {consumer} notified active={active}, expected {owed:?} in {self:?}")
        })?;
        let alone = !active || !self.owed.values().any(|active| !active);
        ensure("two active", alone, || {
            format!("{consumer} before {:?}", self.owed)
        })
    }

    pub(crate) fn check_notified(&self) -> Check {
        ensure("failover notification", self.owed.is_empty(), || {
            format!("{:?} were not notified", self.owed)
        })
    }

    fn elect(&mut self, now_ns: u64) -> bool {
        let Some(active) = self.active else {
            let first = pick(self.k, &self.candidates()).map(|member| member.consumer);
            if first.is_some() {
                self.change(first);
            }
            return first.is_some();
        };
        let mut better = self.better();
        better.retain(|member| member.free_ns <= now_ns);
        let equal = self.equal().filter(|&(_, from_ns)| from_ns <= now_ns);
        let new = pick(self.k, &better).or(equal.map(|(member, _)| member));
        let Some(new) = new else { return false };
        self.wait.get_or_insert((active, now_ns + self.delay_ns));
        self.change(Some(new.consumer));
        true
    }

    fn change(&mut self, new: Option<usize>) {
        self.active = new;
        self.wait = self
            .wait
            .filter(|&(old, _)| new.is_some_and(|new| new != old));
        let reported = self.members.iter().map(|member| member.consumer);
        self.owed = reported
            .map(|consumer| (consumer, Some(consumer) == new))
            .collect();
    }

    /// Returns the highest-priority consumers, sorted by rank and name. If all have a rank, only the
    /// first and its equals remain.
    fn candidates(&self) -> Vec<Member> {
        let lowest = self.members.iter().map(|member| member.priority).min();
        let of_lowest = |member: &&Member| Some(member.priority) == lowest;
        let mut candidates: Vec<_> = self.members.iter().filter(of_lowest).cloned().collect();
        let key = |member: &Member| (member.rank, member.name.clone());
        candidates.sort_by_key(key);
        if candidates.iter().all(|member| member.rank.is_some()) {
            let first = candidates.first().map(key);
            candidates.retain(|member| Some(key(member)) == first);
        }
        candidates
    }

    /// Returns the candidates if they outrank the active consumer.
    fn better(&self) -> Vec<Member> {
        let mut candidates = self.candidates();
        let of = |member: &Member| Some(member.consumer) == self.active;
        if self.active.is_none() || candidates.iter().any(of) {
            candidates.clear();
        }
        candidates
    }

    /// On a partition, returns the successor of equal priority and its takeover time.
    fn equal(&self) -> Option<(Member, u64)> {
        let still_ns = self.membership_ns + self.quiet_ns?;
        let active = self.active.filter(|_| self.better().is_empty())?;
        let elected = pick(self.k, &self.candidates())?;
        let from_ns = still_ns.max(elected.free_ns);
        (elected.consumer != active).then_some((elected, from_ns))
    }
}

fn pick(k: u64, members: &[Member]) -> Option<Member> {
    let at = k.checked_rem(members.len() as u64)?;
    members.get(at as usize).cloned()
}
