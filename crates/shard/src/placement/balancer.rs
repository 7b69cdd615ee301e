//! The balancer thread. Once per round it samples every shard, plans with `pelton-balance`, and
//! moves topics.
//!
//! It starts on first use, owns all its state, and reaches shards through their control lanes.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, after, unbounded};
use pelton_balance::{
    HotUnit, Outcome, Plan, Policy, Reason, Report, Round, ShardId, State, UnitId, plan,
};
use pelton_broker::HotTopic;
use pelton_ordered::{OrderedMap, OrderedSet};
use pelton_sys::{Clock, nanos, spawn_named};

use crate::names;
use crate::port::{Control, MoveRecord, MoveTopic, ReplyFrom, ReplyTo, ShardHandle, reply};
use crate::stats::ShardLoad;

const ROUND: Duration = Duration::from_secs(1);
/// A shard that does not reply within this time keeps its previous sample.
const SAMPLE_TIMEOUT: Duration = Duration::from_millis(500);
const HISTORY_MAX: usize = 1_000;
/// Rounds simulated for a preview; more than any strategy waits by default.
const LOOK_AHEAD_MAX: Round = 16;

/// At this score a shard is saturated, and its real demand is unknown.
const SATURATED: f64 = 95.0;

/// The current load, and the moves that the balancer would make.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Outlook {
    /// Load of each shard in percent, by index; `None` if it has not reported yet.
    pub shards: Vec<Option<f64>>,
    /// Topics that would move if loads stay as they are, in this order.
    pub moves: Vec<TopicMove>,
    /// Shards that no move would relieve.
    pub hot: Vec<HotSpot>,
    /// Rounds (seconds) of unchanged load after which this would happen.
    pub in_rounds: Round,
}

/// A planned move.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct TopicMove {
    /// The topic's name.
    pub topic: String,
    /// The current shard.
    pub from: u32,
    /// The target shard.
    pub to: u32,
    /// The strategy's reason for the move.
    pub reason: Reason,
}

/// A move that the balancer requested, and its result.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct TopicMoved {
    /// The planned move.
    pub planned: TopicMove,
    /// The record, or the text of the error. After an error the topic remains on its shard.
    pub ended: Result<MoveRecord, String>,
}

/// The balancer's mode. A round runs once per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rounds {
    /// Runs no rounds.
    Off,
    /// Samples load and reports hot topics.
    Watch,
    /// Also moves topics.
    Act,
}

/// An overloaded shard that no move would noticeably relieve.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct HotSpot {
    /// The shard.
    pub shard: u32,
    /// Its excess load over another shard, in percentage points.
    pub gap: f64,
    /// Its busiest topic and that topic's load in percent, if known.
    pub topic: Option<(String, f64)>,
}

/// A handle to the balancer thread. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Balancer {
    commands: Sender<Command>,
}

#[derive(Debug)]
enum Command {
    Preview(ReplyTo<Outlook>),
    History(ReplyTo<Vec<TopicMoved>>),
    Run(Rounds),
    SetPolicy(Box<Policy>),
    Pin(String, bool),
}

impl Balancer {
    pub(crate) fn start(shards: Vec<ShardHandle>, clock: Clock) -> io::Result<Balancer> {
        let (commands, receiver) = unbounded();
        let coordinator = Coordinator {
            loads: shards.iter().map(|_| None).collect(),
            shards,
            clock,
            policy: Policy::default(),
            state: State::default(),
            pinned: OrderedSet::new(),
            round: 0,
            rounds: Rounds::Off,
            next_ns: 0,
            history: VecDeque::new(),
        };
        spawn_named("pelton-balance", move || coordinator.run(&receiver))?;
        Ok(Balancer { commands })
    }

    /// Previews the next moves without changing any state. Takes a second unless rounds are
    /// running.
    #[must_use]
    pub fn preview(&self) -> ReplyFrom<Outlook> {
        let (to, from) = reply();
        self.send(Command::Preview(to));
        from
    }

    /// Returns the last 1,000 requested moves, oldest first.
    #[must_use]
    pub fn history(&self) -> ReplyFrom<Vec<TopicMoved>> {
        let (to, from) = reply();
        self.send(Command::History(to));
        from
    }

    /// Sets the mode.
    pub fn run(&self, rounds: Rounds) {
        self.send(Command::Run(rounds));
    }

    /// Sets the strategy and its parameters from the next round on, which resets its counters.
    pub fn set_policy(&self, policy: Policy) {
        self.send(Command::SetPolicy(Box::new(policy)));
    }

    /// Pins a topic to its shard, or unpins it.
    pub fn pin(&self, topic: &str, pinned: bool) {
        self.send(Command::Pin(names::short(topic).to_owned(), pinned));
    }

    /// Sending fails only after the engine has stopped, and the dropped reply reports that.
    fn send(&self, command: Command) {
        let _ = self.commands.send(command);
    }
}

struct Coordinator {
    shards: Vec<ShardHandle>,
    clock: Clock,
    policy: Policy,
    state: State,
    /// Topics that must not move.
    pinned: OrderedSet<String>,
    /// The last sample of each shard.
    loads: Vec<Option<ShardLoad>>,
    round: Round,
    rounds: Rounds,
    /// When the next round is due, if rounds are enabled.
    next_ns: u64,
    history: VecDeque<TopicMoved>,
}

impl Coordinator {
    fn run(mut self, commands: &Receiver<Command>) {
        loop {
            let command = match self.rounds {
                Rounds::Off => commands.recv().map_err(|_| RecvTimeoutError::Disconnected),
                Rounds::Watch | Rounds::Act => {
                    let left_ns = self.next_ns.saturating_sub(self.clock.now_ns());
                    commands.recv_timeout(Duration::from_nanos(left_ns))
                }
            };
            match command {
                Ok(command) => self.handle(command),
                Err(RecvTimeoutError::Timeout) => self.run_round(),
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if self.shards.iter().all(ShardHandle::is_closed) {
                return;
            }
        }
    }

    fn handle(&mut self, command: Command) {
        match command {
            Command::Preview(reply) => reply.send(self.preview()),
            Command::History(reply) => reply.send(self.history.iter().cloned().collect()),
            Command::Run(rounds) => {
                if self.rounds == Rounds::Off {
                    self.reset_windows();
                    self.next_ns = self.clock.now_ns() + nanos(ROUND);
                }
                self.rounds = rounds;
            }
            Command::SetPolicy(policy) => self.policy = *policy,
            Command::Pin(topic, true) => drop(self.pinned.insert(topic)),
            Command::Pin(topic, false) => drop(self.pinned.remove(&topic)),
        }
    }

    fn run_round(&mut self) {
        self.next_ns = self.clock.now_ns() + nanos(ROUND);
        let before = self.reports();
        self.sample();
        let reports = self.reports();
        // A manually moved topic gets a grace period too.
        for unit in moved_between(&before, &reports) {
            self.state
                .forbid(unit, self.round.saturating_add(self.policy.grace_rounds));
        }
        let found = plan_damped(&reports, self.round, &self.policy, &mut self.state);
        for planned in &found.moves {
            let outcome = match self.rounds {
                Rounds::Act => self.execute(planned),
                Rounds::Off | Rounds::Watch => Outcome::Dropped,
            };
            self.state.finish(planned, self.round, outcome);
        }
        if !found.moves.is_empty() {
            // Moves restart the load windows, and the rest of this round may be too short a sample.
            self.next_ns = self.clock.now_ns() + nanos(ROUND);
        }
        for hot in &found.hot_units {
            self.report_hot(hot);
        }
    }

    /// Moves a topic and waits for the result, so that no shard has two moves in progress.
    fn execute(&mut self, planned: &pelton_balance::Move) -> Outcome {
        let Some(planned) = self.named(planned) else {
            return Outcome::Dropped;
        };
        let (to, from) = reply();
        let request = MoveTopic {
            topic: planned.topic.clone(),
            to: planned.to,
            reason: planned.reason.to_string(),
            reply: to,
        };
        let sent = self.shards[planned.from as usize].control(Control::Move(request));
        // If the lane is full, a later round plans the move again.
        let Some(Ok(ended)) = sent.ok().map(|()| from.wait()) else {
            return Outcome::Dropped;
        };
        let outcome = match ended {
            Ok(_) => Outcome::Done,
            Err(_) => Outcome::Aborted,
        };
        if self.history.len() == HISTORY_MAX {
            self.history.pop_front();
        }
        let ended = ended.map_err(|error| error.to_string());
        self.history.push_back(TopicMoved { planned, ended });
        outcome
    }

    /// Discards the load accumulated so far, which may be arbitrarily old.
    fn reset_windows(&mut self) {
        self.sample();
        self.loads.fill_with(|| None);
    }

    /// Collects each shard's load since the previous sample.
    fn sample(&mut self) {
        self.round += 1;
        let round = self.round;
        let request = |shard: &ShardHandle| {
            let (to, from) = reply();
            let sent = shard.control(Control::Load {
                round,
                closes_idle_memory: false,
                reply: to,
            });
            sent.ok().map(|()| from)
        };
        let replies: Vec<_> = self.shards.iter().map(request).collect();
        let until_ns = self.clock.now_ns() + nanos(SAMPLE_TIMEOUT);
        for (reply, load) in replies.into_iter().zip(&mut self.loads) {
            let left_ns = until_ns.saturating_sub(self.clock.now_ns());
            let left = Duration::from_nanos(left_ns);
            if let Some(Ok(Some(new))) = reply.map(|reply| reply.wait_timeout(left)) {
                *load = Some(new);
            }
        }
    }

    /// Returns the latest samples, excluding pinned topics from the movable units.
    fn reports(&self) -> Vec<Report> {
        let report = |load: &ShardLoad| {
            let mut sample = load.sample.clone();
            for unit in &mut sample.units {
                let mut topics = load.topics.iter();
                let named = topics.find(|(id, _)| *id == unit.unit);
                unit.pinned |=
                    named.is_none_or(|(_, name)| self.pinned.contains(names::short(name)));
            }
            sample.report()
        };
        self.loads.iter().flatten().map(report).collect()
    }

    /// Simulates the next rounds under constant load.
    fn preview(&mut self) -> Outlook {
        if self.rounds == Rounds::Off || self.loads.iter().all(Option::is_none) {
            self.reset_windows();
            let _ = after(ROUND).recv();
            self.sample();
        }
        let (mut reports, mut state) = (self.reports(), self.state.clone());
        let (mut ahead, mut found) = (0, Plan::default());
        while ahead < LOOK_AHEAD_MAX && found.moves.is_empty() && found.hot_units.is_empty() {
            ahead += 1;
            for report in &mut reports {
                report.as_of += 1;
            }
            found = plan_damped(&reports, self.round + ahead, &self.policy, &mut state);
        }
        Outlook {
            shards: self.scores(),
            moves: found.moves.iter().filter_map(|it| self.named(it)).collect(),
            hot: found.hot_units.iter().map(|it| self.hot_spot(it)).collect(),
            in_rounds: ahead,
        }
    }

    fn scores(&self) -> Vec<Option<f64>> {
        let loads = self.loads.iter().map(Option::as_ref);
        loads
            .map(|load| load.map(|load| load.sample.report().score))
            .collect()
    }

    fn named(&self, planned: &pelton_balance::Move) -> Option<TopicMove> {
        Some(TopicMove {
            topic: self.name_of(planned.unit)?.to_owned(),
            from: planned.from.0,
            to: planned.to.0,
            reason: planned.reason.clone(),
        })
    }

    fn name_of(&self, unit: UnitId) -> Option<&str> {
        let mut topics = self.loads.iter().flatten().flat_map(|load| &load.topics);
        let found = topics.find(|(id, _)| *id == unit);
        found.map(|(_, name)| name.as_str())
    }

    fn hot_spot(&self, hot: &HotUnit) -> HotSpot {
        HotSpot {
            shard: hot.shard.0,
            gap: hot.gap,
            topic: self.hottest(hot.shard),
        }
    }

    /// Returns the busiest topic of a shard, pinned or not.
    fn hottest(&self, shard: ShardId) -> Option<(String, f64)> {
        let mut sample = self.loads[shard.0 as usize].as_ref()?.sample.clone();
        for unit in &mut sample.units {
            unit.pinned = false;
        }
        let units = sample.report().units;
        let largest = units.iter().max_by(|a, b| a.load.total_cmp(&b.load))?;
        Some((self.name_of(largest.unit)?.to_owned(), largest.load))
    }

    /// Reports a hot topic to its shard, which cites it in explanations until the next report is
    /// due.
    fn report_hot(&self, hot: &HotUnit) {
        let spot = self.hot_spot(hot);
        // A smaller topic is not the cause of the imbalance.
        let Some((topic, load)) = spot.topic.filter(|(_, load)| *load >= spot.gap / 2.0) else {
            return;
        };
        let since_ns = self.clock.now_ns();
        let rounds = hot.quiet_until - hot.round + 2;
        let hot = HotTopic {
            load,
            gap: spot.gap,
            since_ns,
            until_ns: since_ns + rounds * nanos(ROUND),
        };
        // If the lane is full, a later round reports it again.
        let _ = self.shards[spot.shard as usize].control(Control::Hot { topic, hot });
    }
}

/// Returns the units whose shard differs between two rounds.
fn moved_between(before: &[Report], now: &[Report]) -> Vec<UnitId> {
    let [before, mut now] = [before, now].map(|reports| {
        let owners = reports
            .iter()
            .flat_map(|of| of.units.iter().map(|it| (it.unit, of.shard)));
        owners.collect::<OrderedMap<_, _>>()
    });
    now.retain(|unit, shard| before.get(unit).is_some_and(|old| old != shard));
    now.into_keys().collect()
}

/// Runs the strategy, but sheds only half of the planned load from a saturated shard.
///
/// Its sample shows what topics received, not their demand: the largest are capped at equal shares
/// and grow once they have room. Shedding too little is corrected in a later round; shedding too
/// much requires moving a topic back.
fn plan_damped(reports: &[Report], round: Round, policy: &Policy, state: &mut State) -> Plan {
    let mut found = plan(reports, round, policy, state);
    for report in reports.iter().filter(|report| report.score >= SATURATED) {
        let leaving = found.moves.iter().filter(|it| it.from == report.shard);
        let mut left = leaving.map(|it| it.reason.load).sum::<f64>() / 2.0;
        // Half of a swap could make it worse.
        if found.moves.iter().any(|it| it.to == report.shard) {
            continue;
        }
        found.moves.retain(|planned| {
            if planned.from != report.shard {
                return true;
            }
            let keep = left > 0.0;
            left -= planned.reason.load;
            if !keep {
                state.finish(planned, round, Outcome::Dropped);
            }
            keep
        });
    }
    found
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use pelton_balance::UnitLoad;
    use pelton_broker::fake::Rng;

    use super::*;

    type Planner = fn(&[Report], Round, &Policy, &mut State) -> Plan;

    /// Simulates `pelton bench balance`: 20 topics demand 130% of one of two shards, each of which
    /// serves round-robin. Returns the first round in which a topic moves back, and the final gap.
    fn simulate(planner: Planner, seed: u64) -> (Option<Round>, f64) {
        let (mut rng, mut state) = (Rng(seed), State::default());
        let (mut owners, mut again, mut gap) = ([ShardId(0); 20], None, 0.0);
        for round in 1..=60 {
            let reports = [0, 1].map(ShardId).map(|shard| {
                let own: Vec<u64> = (0..20).filter(|&i| owners[i as usize] == shard).collect();
                let (mut score, mut units) = (0.0, Vec::new());
                for (at, &i) in own.iter().enumerate() {
                    let share = (100.0 - score) / (own.len() - at) as f64;
                    let noise = 0.99 + rng.below(200) as f64 / 10_000.0;
                    let load = noise * f64::min(share, 130.0 * (i + 1) as f64 / 210.0);
                    score += load;
                    units.push(UnitLoad {
                        unit: UnitId(i),
                        load,
                    });
                }
                Report {
                    shard,
                    as_of: round,
                    score,
                    throughput: None,
                    units,
                }
            });
            gap = (reports[0].score - reports[1].score).abs();
            for planned in planner(&reports, round, &Policy::default(), &mut state).moves {
                again = again.or((planned.from == ShardId(1)).then_some(round));
                owners[planned.unit.0 as usize] = planned.to;
                state.finish(&planned, round, Outcome::Done);
            }
        }
        (again, gap)
    }

    #[test]
    fn new_and_idle_units_do_not_count_as_moved() {
        let report = |shard, units: [u64; 2]| Report {
            shard: ShardId(shard),
            as_of: 1,
            score: 2.0,
            throughput: None,
            units: units
                .map(|unit| UnitLoad {
                    unit: UnitId(unit),
                    load: 1.0,
                })
                .into(),
        };
        let before = [report(0, [1, 2]), report(1, [3, 4])];
        let now = [report(0, [1, 5]), report(1, [2, 3])];
        assert_eq!(moved_between(&before, &now), [UnitId(2)]);
    }

    #[test]
    fn saturated_shard_is_relieved_in_steps_and_no_topic_moves_twice() {
        let at_once: BTreeSet<_> = (0..200).filter_map(|seed| simulate(plan, seed).0).collect();
        assert_eq!(
            at_once.first(),
            Some(&34),
            "a topic moves back after its grace period"
        );
        for seed in 0..200 {
            let (again, gap) = simulate(plan_damped, seed);
            assert!(
                again.is_none() && gap < 15.0,
                "seed {seed}: {again:?}, {gap}"
            );
        }
    }
}
