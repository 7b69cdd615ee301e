//! Steps that bring the engine to a known state, in which the checkers question it.

use std::collections::BTreeSet;
use std::time::Duration;

use pelton::diagnostics::Why;

use crate::rig::dice::{Dice, ms};
use crate::rig::event::{Event, Moment, Seen};
use crate::rig::label::Label;
use crate::rig::plan::{Style, SubPlan, topic_name};
use crate::rig::process::PATIENCE;
use crate::rig::run::Run;

impl Run<'_, '_> {
    /// Counts what the engine's statistics show.
    pub(super) fn sample(&mut self) {
        if let Some(metrics) = self.ask(self.process.engine.begin_metrics()) {
            self.marks.sample(&metrics, self.plan, &self.process);
        }
    }

    fn running_jobs(&self) -> usize {
        let crews = self.groups.iter().filter_map(|it| it.crew.as_ref());
        crews.map(|it| it.running()).sum()
    }

    fn attempted_entries(&self) -> usize {
        let attempts = self.judge.history.attempts.iter();
        BTreeSet::from_iter(attempts.map(|it| it.entry)).len()
    }

    pub(super) fn rest(&mut self) {
        let (mut began, mut since) = (self.process.now(), self.process.now());
        let mut attempted = self.attempted_entries();
        while self.process.now() < since + self.plan.slack {
            if self.process.now() > began + PATIENCE {
                // A job whose sends the engine refuses is retried for as long as that lasts.
                let sends =
                    |it: &SubPlan| it.style == Style::Workers && !it.destinations.is_empty();
                if self.plan.subs.iter().any(sends) {
                    return;
                }
                // A flood with one key runs one job for each poll, which can take this long.
                let before = std::mem::replace(&mut attempted, self.attempted_entries());
                assert!(attempted > before, "jobs never stop starting");
                began = self.process.now();
            }
            let running = self.running_jobs();
            self.run_for(self.plan.slack / 12);
            // A worker that drops a job at its timeout reports nothing, and may have to ask the shard
            // before it starts the next.
            if self.poll_all() || self.running_jobs() != running {
                since = self.process.now();
            }
        }
        let (mut free, mut sleepers) = (Vec::new(), Vec::new());
        for (sub, group) in self.groups.iter().enumerate() {
            let is_own = |member| group.pool.as_ref().is_some_and(|it| it.0.member == member);
            for member in group
                .members
                .iter()
                .filter(|it| it.is_waiting() && is_own(it.by.member))
            {
                free.extend([sub].into_iter().chain(member.fallback.map(|it| it.sub)));
            }
            let crew = group.crew.as_ref();
            let wakes = group.members.iter().filter_map(|it| it.wakes());
            let wakes = wakes.chain(crew.map(|it| it.task.wakes()));
            for wakes in wakes.filter(|it| !it.has_any()) {
                sleepers.extend(self.plan.served(sub).map(|it| (it, wakes.clone())));
            }
            if crew.is_some_and(|it| it.running() < self.plan.subs[sub].members) {
                free.extend(self.plan.served(sub));
            }
        }
        free.dedup();
        let first = free.first().copied();
        self.probe(Moment::Rested {
            since,
            free,
            sleepers,
        });
        let is_excluded =
            |it: &Why| matches!(it, Why::CrashRecovery { waits_for, .. } if waits_for.is_some());
        if self.judge.history.crashes > 1
            && first.is_some_and(|it| self.process.whys(it).iter().any(is_excluded))
        {
            self.marks.hit("suspects beside a free worker");
        }
        if self.world.one_in(4) {
            self.sample();
        }
    }

    pub(super) fn pause(&mut self) {
        self.run_for(ms(1_000));
        let waiting = (0..self.plan.topics.len())
            .filter(|&it| self.has_waiting(it))
            .collect();
        self.probe(Moment::Paused { waiting });
        self.sample();
    }

    pub(super) fn quiet(&mut self) {
        self.open_letter_readers();
        self.run_for(ms(300));
        assert!(self.requests.is_empty(), "a move does not end");
        // An attempt that times out from here on may not be stored.
        self.judge.history.on_quiet();
        self.read_letters();
        self.probe(Moment::Quiet);
        self.sample();
    }

    fn open_letter_readers(&mut self) -> Option<()> {
        let subs = match self.plan.is_exact {
            // The engine then finds the topic, where it otherwise creates it.
            true => {
                Vec::from_iter((0..self.plan.subs.len()).filter(|&it| self.plan.keeps_letters(it)))
            }
            false => self.process.subs_with_letters(),
        };
        for sub in subs {
            if !self.letter_readers.contains_key(&sub) {
                let topic = self
                    .process
                    .engine
                    .topic(self.process.letter_topic_name(sub));
                let topic =
                    self.ask(topic.durability(self.plan.topic_of(sub).durability).begin())?;
                let reader = self.ask(topic.subscribe("dlq").begin())?;
                self.letter_readers.insert(sub, reader);
            }
        }
        Some(())
    }

    /// Returns whether the batch of a dead letter has been retried without the letter's messages.
    fn has_left_its_batch(&self, sub: usize, letter: &Seen) -> bool {
        let attempts = self.judge.history.attempts.iter();
        let own = attempts.filter(|it| it.by.sub == sub && it.entry == letter.serial());
        let labels = Vec::from_iter(own.map(|it| it.labels.first()));
        let is_dead = |label: &Option<&Label>| letter.labels().any(|it| Some(&it) == *label);
        let later = labels.iter().rposition(is_dead).map(|it| it + 1);
        let is_retry = |at: usize| labels[..at].contains(&labels[at]);
        self.plan.subs[sub].by_message && later.is_some_and(|it| (it..labels.len()).any(is_retry))
    }

    /// Acks the dead letters, which would otherwise keep their memory. Returns whether there were
    /// any.
    fn read_letters(&mut self) -> bool {
        let mut has_read = false;
        for sub in Vec::from_iter(self.letter_readers.keys().copied()) {
            let mut flush = None;
            while let Some(reader) = self.letter_readers.get_mut(&sub)
                && let Some(letter) = reader.try_recv().unwrap()
            {
                let seen = Seen::entry(&letter.entry());
                letter.ack();
                if self.has_left_its_batch(sub, &seen) {
                    self.marks.hit("partial reject");
                }
                let bytes = seen.messages[0].payload.0.len();
                if self.plan.is_too_large(bytes, self.judge.history.restarts) {
                    self.marks.hit("letter above a lowered limit");
                }
                self.record(Event::Letter { sub, seen });
                flush = Some(sub);
            }
            if let Some(reader) = flush.and_then(|it| self.letter_readers.get_mut(&it)) {
                let flushed = reader.begin_flush_acks();
                has_read |= self.ask(flushed).is_some();
            }
        }
        has_read
    }

    fn work_everywhere(&mut self, most: usize) -> bool {
        let busy = (0..self.groups.len()).filter(|&it| self.work(it, most));
        busy.count() > 0
    }

    /// Checks that consumers which keep receiving get everything that is due.
    pub(super) fn catch_up(&mut self) {
        let began = self.process.now();
        loop {
            let is_busy = self.work_everywhere(100);
            let ready = (0..self.groups.len())
                .find_map(|it| self.judge.history.ready(it, self.judge.now()));
            if ready.is_none() && !is_busy {
                return self.quiet();
            }
            assert!(
                self.process.now() < began + ms(20_000),
                "stalled at entry {ready:?}: {:?}",
                self.process.explain()
            );
            self.run_for(ms(10));
        }
    }

    pub(super) fn drain(&mut self) -> Option<()> {
        (!self.is_broken()).then_some(())?;
        self.make_room();
        for (sub, plan) in self.plan.subs.iter().enumerate() {
            self.set_paused(sub, false);
            self.clear_overrides(sub);
            if plan.rates.len() > 1 {
                self.set_rate(sub, None, false);
            }
            // `Workers` that have ended do not run the jobs that a seek has brought back.
            if plan.style == Style::Workers && self.groups[sub].crew.is_none() {
                self.open_group(sub, false);
            }
        }
        let (began, patience) = (self.process.now(), PATIENCE + 3 * self.plan.tick);
        let mut progress = began;
        while let Some(unfinished) = self.find_unfinished() {
            self.pass_unclaimed();
            for _ in 0..10 {
                if self.read_letters() | self.work_everywhere(200) {
                    progress = self.process.now();
                }
                if self.process.now() < progress + ms(4) && progress > began {
                    self.move_ending_topic();
                }
                (!self.is_killed).then_some(())?;
                let (now, idle) = (self.process.now(), self.process.now() - progress);
                assert!(
                    idle < patience && now < began + 10 * patience,
                    "{unfinished} never ends: {:?}",
                    self.process.explain()
                );
                self.run_for(Duration::from_micros(500) + (idle / 4).min(self.plan.tick / 4));
            }
        }
        self.open_letter_readers();
        self.run_for(self.plan.slack);
        while self.read_letters() | self.work_everywhere(200) {
            self.run_for(self.plan.slack);
        }
        if self.find_unfinished().is_some() {
            return self.drain();
        }
        self.probe(Moment::Drained);
        self.sample();
        Some(())
    }

    /// Releases the outputs in topics without a subscription, which take no more beyond a bound.
    fn pass_unclaimed(&mut self) -> Option<()> {
        for topic in 0..self.plan.topics.len() {
            if self.plan.is_destination(topic) && self.plan.subs_of(topic).count() == 0 {
                for part in self.process.topics[topic].parts.clone() {
                    self.ask(part.reader(pelton::InitialPosition::Latest).begin())?;
                }
            }
        }
        Some(())
    }

    /// Moves a terminated topic, so that its last jobs end while it is under way.
    fn move_ending_topic(&mut self) -> Option<()> {
        let topics = 0..self.plan.topics.len();
        let topic = self
            .world
            .choose(topics.filter(|&it| self.judge.history.topics[it].is_terminated))?;
        self.move_topic(topic, self.world.index(self.plan.shards));
        Some(())
    }

    fn find_unfinished(&mut self) -> Option<String> {
        self.run_for(ms(2));
        self.open_letter_readers();
        let stats = self.process.stats();
        self.collect();
        if let Some(topic) = (0..self.plan.topics.len()).find(|&it| self.has_waiting(it)) {
            return Some(format!("a send to {}", topic_name(topic)));
        }
        if !self.writes.is_empty() || !self.requests.is_empty() {
            return Some(format!(
                "one of {} writes and {} requests",
                self.writes.len(),
                self.requests.len()
            ));
        }
        (self.plan.subs.iter().zip(&self.groups).enumerate()).find_map(|(sub, (plan, group))| {
            let all = self.process.stats_of(&stats, sub);
            if !all.is_some_and(|all| all.iter().all(|it| it.backlog_messages == 0))
                && plan.members > 0
            {
                return Some(format!("a job of s{sub}"));
            }
            let is_running = group.crew.is_some() || group.members.iter().any(|it| !it.has_ended);
            let mut topics = self.plan.served(sub).map(|it| self.plan.subs[it].topic);
            (is_running && topics.all(|it| self.judge.history.topics[it].is_terminated))
                .then(|| format!("s{sub} of a terminated topic"))
        })
    }
}
