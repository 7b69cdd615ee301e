//! The balancer of an engine: once a round it asks every shard for its load, plans which topics should
//! live elsewhere, and has them moved there.
//!
//! It is a thread of its own, started when somebody first asks for it, that owns all it remembers and
//! takes commands. To a shard it is one more that asks by the control lane. What is planned, and when, is
//! decided by `pelton-balance`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, after, unbounded};
use pelton_balance::{
    HotUnit, Outcome, Plan, Policy, Reason, Report, Round, ShardId, State, UnitId, plan,
};
use pelton_broker::HotTopic;
use pelton_sys::{Clock, nanos, spawn_named};

use crate::load::ShardLoad;
use crate::port::{
    Control, MoveError, MoveRecord, MoveTopic, ReplyFrom, ReplyTo, ShardHandle, reply,
};

/// Length of a round (rule B1.4).
const ROUND: Duration = Duration::from_secs(1);
/// Shards that have not answered by then go on with their last sample.
const ANSWER_MAX: Duration = Duration::from_millis(500);
/// Moves that are remembered (rule C6.3).
const HISTORY_MAX: usize = 1_000;
/// A plan looks so many rounds ahead: more than any strategy counts by default.
const LOOK_AHEAD_MAX: Round = 16;

/// A shard of this score does all it can, and may be asked for any more than that.
const SATURATED: f64 = 95.0;

/// What the balancer sees, and what it would do about it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outlook {
    /// Load of each shard in percent, by index; none of one that has not answered yet.
    pub shards: Vec<Option<f64>>,
    /// Topics that would move if loads stay as they are, in this order.
    pub moves: Vec<TopicMove>,
    /// Shards that no move would relieve.
    pub hot: Vec<HotSpot>,
    /// After so many more seconds of this load.
    pub in_rounds: Round,
}

/// A topic that should live on another shard.
#[derive(Clone, Debug, PartialEq)]
pub struct TopicMove {
    /// Its name.
    pub topic: String,
    /// Where it lives.
    pub from: u32,
    /// Where it should.
    pub to: u32,
    /// Why.
    pub reason: Reason,
}

/// A move that the balancer asked for, and what became of it.
#[derive(Clone, Debug, PartialEq)]
pub struct TopicMoved {
    /// What was planned.
    pub planned: TopicMove,
    /// How it went; after an error the topic is where it was.
    pub ended: Result<MoveRecord, MoveError>,
}

/// What the balancer does by itself, once a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rounds {
    /// Nothing, until somebody asks.
    Off,
    /// It looks, and says which topics are too hot.
    Watch,
    /// The same, and moves topics.
    Act,
}

/// A shard is well over another one, and no move of a topic would make it clearly less busy.
#[derive(Clone, Debug, PartialEq)]
pub struct HotSpot {
    /// The shard.
    pub shard: u32,
    /// By how much it is over the other one, in percent of a shard.
    pub gap: f64,
    /// The topic with most of its load, and that load in percent; none if it cannot be told.
    pub topic: Option<(String, f64)>,
}

/// Any thread's way to the balancer of an engine. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Balancer {
    commands: Sender<Command>,
}

#[derive(Debug)]
enum Command {
    Look(ReplyTo<Outlook>),
    History(ReplyTo<Vec<TopicMoved>>),
    Run(Rounds),
    SetPolicy(Box<Policy>),
    Pin(String, bool),
}

impl Balancer {
    pub(crate) fn start(shards: Vec<ShardHandle>, clock: Clock) -> io::Result<Balancer> {
        let (commands, taken) = unbounded();
        let coordinator = Coordinator {
            loads: shards.iter().map(|_| None).collect(),
            shards,
            clock,
            policy: Policy::default(),
            state: State::default(),
            pinned: BTreeSet::new(),
            round: 0,
            rounds: Rounds::Off,
            next_ns: 0,
            history: VecDeque::new(),
        };
        spawn_named("pelton-balance", move || coordinator.run(&taken))?;
        Ok(Balancer { commands })
    }

    /// What would move now, and why. Nothing moves, and nothing is counted. It takes a second, unless
    /// rounds are run.
    #[must_use]
    pub fn look(&self) -> ReplyFrom<Outlook> {
        let (to, from) = reply();
        self.say(Command::Look(to));
        from
    }

    /// The last 1,000 moves it asked for, oldest first.
    #[must_use]
    pub fn history(&self) -> ReplyFrom<Vec<TopicMoved>> {
        let (to, from) = reply();
        self.say(Command::History(to));
        from
    }

    /// What it does once a second from now on.
    pub fn run(&self, rounds: Rounds) {
        self.say(Command::Run(rounds));
    }

    /// Changes strategy and parameters from the next round on; that clears what was counted.
    pub fn set_policy(&self, policy: Policy) {
        self.say(Command::SetPolicy(Box::new(policy)));
    }

    /// A topic stays where it is, or is free again.
    pub fn pin(&self, topic: &str, pinned: bool) {
        self.say(Command::Pin(topic.to_owned(), pinned));
    }

    /// The thread ends with its engine; whoever waits for an answer then hears so by its reply.
    fn say(&self, command: Command) {
        let _ = self.commands.send(command);
    }
}

struct Coordinator {
    shards: Vec<ShardHandle>,
    clock: Clock,
    policy: Policy,
    state: State,
    /// Topics that stay where they are.
    pinned: BTreeSet<String>,
    /// The last sample of each shard.
    loads: Vec<Option<ShardLoad>>,
    round: Round,
    rounds: Rounds,
    /// When the next round is due, unless they are off.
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
                Ok(command) => self.obey(command),
                Err(RecvTimeoutError::Timeout) => self.take_round(),
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if self.shards.iter().all(ShardHandle::is_closed) {
                return;
            }
        }
    }

    fn obey(&mut self, command: Command) {
        match command {
            Command::Look(reply) => reply.send(self.look()),
            Command::History(reply) => reply.send(self.history.iter().cloned().collect()),
            Command::Run(rounds) => {
                if self.rounds == Rounds::Off {
                    self.open_windows();
                    self.next_ns = self.clock.now_ns() + nanos(ROUND);
                }
                self.rounds = rounds;
            }
            Command::SetPolicy(policy) => self.policy = *policy,
            Command::Pin(topic, true) => drop(self.pinned.insert(topic)),
            Command::Pin(topic, false) => drop(self.pinned.remove(&topic)),
        }
    }

    /// A round: sample, plan, act, and say what is too hot.
    fn take_round(&mut self) {
        self.next_ns = self.clock.now_ns() + nanos(ROUND);
        let before = self.reports();
        self.sample();
        let reports = self.reports();
        // A move that somebody else asked for gives its topic grace as well (rule C7.2).
        for unit in moved_between(&before, &reports) {
            self.state
                .forbid(unit, self.round.saturating_add(self.policy.grace_rounds));
        }
        let found = plan_with_care(&reports, self.round, &self.policy, &mut self.state);
        for planned in &found.moves {
            let outcome = match self.rounds {
                Rounds::Act => self.carry_out(planned),
                Rounds::Off | Rounds::Watch => Outcome::Dropped,
            };
            self.state.finish(planned, self.round, outcome);
        }
        if !found.moves.is_empty() {
            // Moves restart windows, and what slow ones leave of a round is too short to judge by.
            self.next_ns = self.clock.now_ns() + nanos(ROUND);
        }
        for hot in &found.hot_units {
            self.tell_hot(hot);
        }
    }

    /// Has a topic moved, and waits for that: so no shard has two moves under way (rule C7.1).
    fn carry_out(&mut self, planned: &pelton_balance::Move) -> Outcome {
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
        let asked = self.shards[planned.from as usize].control(Control::Move(request));
        // A full lane is a reason to try it later, and a closed one to end.
        let Some(Ok(ended)) = asked.ok().map(|()| from.wait()) else {
            return Outcome::Dropped;
        };
        let outcome = match ended {
            Ok(_) => Outcome::Done,
            Err(_) => Outcome::Aborted,
        };
        if self.history.len() == HISTORY_MAX {
            self.history.pop_front();
        }
        self.history.push_back(TopicMoved { planned, ended });
        outcome
    }

    /// Forgets what shards carried until now: that may be of an hour ago.
    fn open_windows(&mut self) {
        self.sample();
        self.loads.fill_with(|| None);
    }

    /// Asks every shard what it carried since it was last asked.
    fn sample(&mut self) {
        self.round += 1;
        let round = self.round;
        let ask = |shard: &ShardHandle| {
            let (to, from) = reply();
            let asked = shard.control(Control::Load { round, reply: to });
            asked.ok().map(|()| from)
        };
        let answers: Vec<_> = self.shards.iter().map(ask).collect();
        let until_ns = self.clock.now_ns() + nanos(ANSWER_MAX);
        for (answer, load) in answers.into_iter().zip(&mut self.loads) {
            let left_ns = until_ns.saturating_sub(self.clock.now_ns());
            let left = Duration::from_nanos(left_ns);
            if let Some(Ok(Some(new))) = answer.map(|answer| answer.wait_timeout(left)) {
                *load = Some(new);
            }
        }
    }

    /// The last samples, without what is to stay where it is.
    fn reports(&self) -> Vec<Report> {
        let report = |load: &ShardLoad| {
            let mut sample = load.sample.clone();
            for unit in &mut sample.units {
                let mut topics = load.topics.iter();
                let named = topics.find(|(id, _)| *id == unit.unit);
                unit.pinned |= named.is_none_or(|(_, name)| self.pinned.contains(name));
            }
            sample.report()
        };
        self.loads.iter().flatten().map(report).collect()
    }

    /// What the next rounds would come to if loads stay as they are.
    fn look(&mut self) -> Outlook {
        if self.rounds == Rounds::Off || self.loads.iter().all(Option::is_none) {
            self.open_windows();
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
            found = plan_with_care(&reports, self.round + ahead, &self.policy, &mut state);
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

    /// The topic with most of a shard's load, be it free to move or not.
    fn hottest(&self, shard: ShardId) -> Option<(String, f64)> {
        let mut sample = self.loads[shard.0 as usize].as_ref()?.sample.clone();
        for unit in &mut sample.units {
            unit.pinned = false;
        }
        let units = sample.report().units;
        let largest = units.iter().max_by(|a, b| a.load.total_cmp(&b.load))?;
        Some((self.name_of(largest.unit)?.to_owned(), largest.load))
    }

    /// Has the shard explain its subscriptions by it, until the next event would come.
    fn tell_hot(&self, hot: &HotUnit) {
        let spot = self.hot_spot(hot);
        // With less of it than that, a topic is not what keeps the shard busy.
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
        // A full lane is a reason to say it later: it comes again.
        let _ = self.shards[spot.shard as usize].control(Control::Hot { topic, hot });
    }
}

/// Units that another shard reports now than before.
fn moved_between(before: &[Report], now: &[Report]) -> Vec<UnitId> {
    let [before, mut now] = [before, now].map(|reports| {
        let owners = reports
            .iter()
            .flat_map(|of| of.units.iter().map(|it| (it.unit, of.shard)));
        owners.collect::<BTreeMap<_, _>>()
    });
    now.retain(|unit, shard| before.get(unit).is_some_and(|old| old != shard));
    now.into_keys().collect()
}

/// The plan of the strategy, but a saturated shard gives only half of what is planned for it.
///
/// Its sample says what topics got, not what they want: the largest are cut down to equal shares, and grow
/// where they have room. Too little is put right by moving others, after a better sample; too much only by
/// moving a topic back.
fn plan_with_care(reports: &[Report], round: Round, policy: &Policy, state: &mut State) -> Plan {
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
            let goes = left > 0.0;
            left -= planned.reason.load;
            if !goes {
                state.finish(planned, round, Outcome::Dropped);
            }
            goes
        });
    }
    found
}

#[cfg(test)]
mod tests {
    use pelton_balance::UnitLoad;
    use pelton_fakes::Chance;

    use super::*;

    type Planning = fn(&[Report], Round, &Policy, &mut State) -> Plan;

    /// The scene of `pelton bench balance`: 20 topics want 130 points of one of two shards, each of which
    /// serves its topics in turn. The first round in which one moves again, and the gap in the end.
    fn play(planning: Planning, seed: u64) -> (Option<Round>, f64) {
        let (mut chance, mut state) = (Chance(seed), State::default());
        let (mut owners, mut again, mut gap) = ([ShardId(0); 20], None, 0.0);
        for round in 1..=60 {
            let reports = [0, 1].map(ShardId).map(|shard| {
                let own: Vec<u64> = (0..20).filter(|&i| owners[i as usize] == shard).collect();
                let (mut score, mut units) = (0.0, Vec::new());
                for (at, &i) in own.iter().enumerate() {
                    let share = (100.0 - score) / (own.len() - at) as f64;
                    let noise = 0.99 + chance.below(200) as f64 / 10_000.0;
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
            for planned in planning(&reports, round, &Policy::default(), &mut state).moves {
                again = again.or((planned.from == ShardId(1)).then_some(round));
                owners[planned.unit.0 as usize] = planned.to;
                state.finish(&planned, round, Outcome::Done);
            }
        }
        (again, gap)
    }

    #[test]
    fn a_unit_has_moved_if_another_shard_reports_it_and_not_if_it_is_new_or_silent() {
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
    fn a_saturated_shard_is_relieved_in_steps_and_no_topic_moves_twice() {
        let at_once: BTreeSet<_> = (0..200).filter_map(|seed| play(plan, seed).0).collect();
        assert_eq!(at_once.first(), Some(&34), "one goes back after its grace");
        for seed in 0..200 {
            let (again, gap) = play(plan_with_care, seed);
            assert!(
                again.is_none() && gap < 15.0,
                "seed {seed}: {again:?}, {gap}"
            );
        }
    }
}
