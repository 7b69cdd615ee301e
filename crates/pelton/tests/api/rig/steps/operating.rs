//! Requests that change subscriptions and topics.

use std::fmt::Debug;

use pelton::InitialPosition;
use pelton::error::ErrorKind;

use crate::common::{submit_policy, try_finish};
use crate::failed::Failed;
use crate::rig::dice::{Dice, ms};
use crate::rig::event::{Event, Moment, Outcome};
use crate::rig::plan::{Limit, Rate, Style, SubPlan, topic_name};
use crate::rig::run::Run;
use crate::rig::step::{Form, Settle, Step};

impl Run<'_, '_> {
    /// Lets a request that has just begun race with a move or a write.
    pub(super) fn overlap(&mut self) {
        let step = self.world.pick(&[Step::Move, Step::Write]);
        if self.plan.has(step) && !self.plan.is_exact && self.world.one_in(2) {
            self.process.run_for(self.world.up_to(ms(1)));
            match step {
                Step::Move => self.move_any(self.world.index(self.plan.shards)),
                _ => _ = self.write_anything(),
            }
        }
    }

    /// Lets a request overlap with the next steps. It must end, and `is_expected` must accept its
    /// error.
    pub(super) fn leave<T: 'static, E: Debug + 'static>(
        &mut self,
        mut request: impl Future<Output = Result<T, E>> + Unpin + 'static,
        is_expected: fn(&Result<T, E>) -> bool,
    ) {
        self.requests.push(Box::new(move |may_fail| {
            let result = try_finish(&mut request);
            result
                .inspect(|it| assert!(may_fail || is_expected(it), "{:?}", it.as_ref().err()))
                .is_some()
        }));
    }

    pub(super) fn cancel_some(&mut self) -> Option<()> {
        let sub = self.pick_sub(|it| !(self.plan.is_exact && it.keep_newest.is_some()))?;
        let history = &self.judge.history;
        let jobs = history.subs[sub].jobs.iter();
        let known = jobs.filter(|it| {
            history.entries[*it.0].position.is_some() && history.is_at_its_position(*it.0)
        });
        let chosen = match self.world.index(4) {
            0 => Vec::from_iter(
                known
                    .rev()
                    .find(|it| it.1.starts > 0 && !it.1.is_finished()),
            ),
            1 => Vec::from_iter(
                known
                    .filter(|it| !it.1.is_finished())
                    .take(1 + self.world.index(8)),
            ),
            _ => Vec::from_iter(known.rev().nth(self.world.index(10))),
        };
        let chosen = Vec::from_iter(chosen.into_iter().map(|it| *it.0));
        for &entry in &chosen {
            let sent = &self.judge.history.entries[entry];
            let part = &self.process.topics[sent.topic].parts[sent.partition];
            match self.ask(part.begin_cancel(&self.plan.sub_name(sub), sent.position.unwrap())) {
                Some(result) => self.record(Event::Cancelled { sub, entry, result }),
                None => self.record(Event::Doubted { sub }),
            }
        }
        chosen.first().map(drop)
    }

    /// Picks the start of a topic, or a recent position if it has no partitions.
    fn pick_start(&self, sub: usize) -> InitialPosition {
        let history = &self.judge.history;
        let entries = history.subs[sub]
            .jobs
            .keys()
            .filter(|&&it| history.is_at_its_position(it));
        let mut stored = entries.filter_map(|&it| match history.entries[it].outcome {
            Outcome::Stored(_) => history.entries[it].position,
            _ => None,
        });
        match stored.nth_back(self.world.index(12)) {
            Some(at) if self.plan.topic_of(sub).partitions == 0 && !self.world.one_in(4) => {
                InitialPosition::At(at)
            }
            _ => InitialPosition::Earliest,
        }
    }

    pub(super) fn seek(&mut self, is_rewind: bool) -> Option<()> {
        // A handler would receive before the program learns that the seek has happened.
        let sub = self
            .pick_sub(|it| !(it.forwards() || (self.plan.is_exact && it.keep_newest.is_some())))?;
        let (mut to, group) = (self.pick_start(sub), &mut self.groups[sub]);
        let is_position = matches!(to, InitialPosition::At(_));
        let seeks = match (&group.pool, &mut group.members[..]) {
            _ if is_rewind => {
                let topic = &self.process.topics[self.plan.subs[sub].topic].whole;
                vec![topic.begin_rewind(&self.plan.sub_name(sub), to)]
            }
            (Some((_, pool)), _) => vec![pool.begin_seek(to)],
            (_, [only]) => vec![only.consumer()?.begin_seek(to)],
            _ => (self.process.parts_of(sub).iter())
                .map(|it| it.begin_seek(&self.plan.sub_name(sub), to))
                .collect(),
        };
        self.record(Event::SeekBegun { sub });
        self.overlap();
        // A seek waits until it is stored, which a full disk without a segment prevents.
        let was_exhausted = std::mem::replace(&mut self.process.is_exhausted, true);
        for seek in seeks {
            let is_gap = |error: &pelton::Error| {
                is_position && error.failed_with(ErrorKind::Gap, "were removed")
            };
            if self.ask_unless(seek, is_gap).is_none() && is_position {
                // The program goes on with what is left.
                to = InitialPosition::Earliest;
                let seek = self.process.parts_of(sub)[0].begin_seek(&self.plan.sub_name(sub), to);
                self.ask(seek);
            }
        }
        self.process.is_exhausted &= was_exhausted;
        self.record(if self.is_broken() {
            Event::Doubted { sub }
        } else {
            Event::Sought {
                sub,
                to,
                is_new: false,
                is_rewind,
            }
        });
        Some(())
    }

    pub(super) fn resubscribe(&mut self) -> Option<()> {
        let sub = self.pick_sub(SubPlan::is_manual)?;
        let mut to = if self.world.one_in(2) {
            InitialPosition::Latest
        } else {
            self.pick_start(sub)
        };
        self.close_group(sub);
        self.record(Event::SeekBegun { sub });
        for part in self.process.parts_of(sub) {
            self.ask(part.begin_unsubscribe(&self.plan.sub_name(sub)));
            let (name, is_position) = (
                self.plan.sub_name(sub),
                matches!(to, InitialPosition::At(_)),
            );
            let is_gap = |error: &pelton::Error| {
                is_position && error.failed_with(ErrorKind::Gap, "were removed")
            };
            let created = self.ask_unless(part.begin_create_subscription(&name, to), is_gap);
            if created.is_none() && is_position {
                to = InitialPosition::Earliest;
                self.ask(part.begin_create_subscription(&name, to));
            }
        }
        // What is still on its way may come before or after the new subscription.
        self.record(if self.is_broken() {
            Event::Doubted { sub }
        } else {
            Event::Sought {
                sub,
                to,
                is_new: true,
                is_rewind: false,
            }
        });
        self.record(Event::Paused {
            sub,
            is_paused: false,
        });
        self.set_rate(sub, self.plan.subs[sub].rates[0], true);
        self.open_group(sub, true)
    }

    pub(in crate::rig) fn set_paused(&mut self, sub: usize, is_paused: bool) -> Option<()> {
        if self.judge.history.subs[sub].is_paused != is_paused {
            for part in self.process.parts_of(sub) {
                self.ask(part.begin_set_paused(&self.plan.sub_name(sub), is_paused))?;
            }
            self.record(Event::Paused { sub, is_paused });
        }
        Some(())
    }

    pub(in crate::rig) fn set_rate(
        &mut self,
        sub: usize,
        rate: Option<Rate>,
        is_new: bool,
    ) -> Option<()> {
        (self.plan.subs[sub].rates != [None]).then_some(())?;
        let limit = rate.map(Rate::policy);
        // A handler runs during the request, under either limit.
        self.record(Event::RateSet {
            sub,
            rate: None,
            is_new,
        });
        for part in self.process.parts_of(sub) {
            self.ask(part.begin_set_subscription_dispatch_rate(&self.plan.sub_name(sub), limit))?;
        }
        self.record(Event::RateSet { sub, rate, is_new });
        Some(())
    }

    pub(super) fn limit(&mut self, topic: usize, limit: Limit) -> Option<()> {
        let part = self.process.topics[topic].parts[0].clone();
        let policy = self.plan.topics[topic].policy(limit);
        // A limit counts from the start of the request, and its removal from the end.
        match (self.judge.history.topics[topic].limit, limit) {
            (Limit::Evict(_) | Limit::Ttl { .. }, _) | (_, Limit::None) => {
                self.record(Event::Limited {
                    topic,
                    limit: self.judge.history.topics[topic].limit,
                });
                self.ask(part.update_policy_async(|it| it.clone_from(&policy)))?;
            }
            _ => {
                let set = submit_policy(&part, policy, |read| drop(self.ask(read)));
                self.leave(set, Result::is_ok);
            }
        }
        self.record(Event::Limited { topic, limit });
        if let Limit::Ttl { seconds } = limit {
            self.run_for(ms(1_000 * seconds));
        }
        Some(())
    }

    pub(super) fn set_again(&mut self) -> Option<()> {
        // A move writes its topic's record, and after a failed write every setting is stored again.
        (self.requests.is_empty() && !self.is_broken()).then_some(())?;
        let sub = self.pick_sub(|it| self.plan.topics[it.topic].durability.is_stored())?;
        let (history, name) = (&self.judge.history, self.plan.sub_name(sub));
        let (topic, known) = (self.plan.topic_of(sub), &history.subs[sub]);
        let policy = topic.policy(history.topics[self.plan.subs[sub].topic].limit);
        let (is_paused, rate) = (known.is_paused, known.rate.map(Rate::policy));
        drop(self.world.take_written_keys());
        for part in self.process.parts_of(sub) {
            self.ask(part.update_policy_async(|it| it.clone_from(&policy)))?;
            self.ask(part.begin_set_compaction(topic.is_compacted))?;
            self.ask(part.begin_set_paused(&name, is_paused))?;
            self.ask(part.begin_set_subscription_dispatch_rate(&name, rate))?;
        }
        self.ask((self.process.engine).begin_set_dispatch_rate(self.plan.engine_rate()))?;
        let keys = self.world.take_written_keys();
        self.probe(Moment::SetAgain { keys });
        Some(())
    }

    pub(super) fn make_room(&mut self) {
        self.process.make_room();
        for (topic, plan) in self.plan.topics.iter().enumerate() {
            if self.judge.history.topics[topic].limit != plan.limits[0] {
                self.limit(topic, plan.limits[0]);
            }
        }
    }

    pub(super) fn wind_down(&mut self) -> Option<()> {
        let sub =
            self.pick_sub(|it| it.style == Style::Workers && !self.plan.is_destination(it.topic))?;
        let topic = self.plan.subs[sub].topic;
        (0..10).for_each(|_| _ = self.send(topic, Form::Plain, false));
        self.terminate(topic)?;
        self.drain()?;
        self.recreate_topic()
    }

    pub(super) fn terminate(&mut self, topic: usize) -> Option<()> {
        self.process.make_room();
        self.record(Event::Terminated { topic });
        for part in self.process.topics[topic].parts.clone() {
            self.ask(part.begin_terminate())?;
        }
        Some(())
    }

    /// Prefers a terminated topic, which takes no more sends otherwise.
    pub(super) fn recreate_topic(&mut self) -> Option<()> {
        // A deletion waits for the sends, and is refused while a writer or a forwarder has the
        // topic.
        let is_free = |it| !self.has_waiting(it) && !self.plan.is_destination(it);
        let ended =
            self.pick_topic(|it, _| is_free(it) && self.judge.history.topics[it].is_terminated);
        let topic =
            ended.or_else(|| self.pick_topic(|it, _| is_free(it) && self.world.one_in(3)))?;
        let subs = Vec::from_iter(self.plan.subs_of(topic).map(|it| it.0));
        let is_writing = |it: &usize| self.plan.subs[*it].is_manual() && !self.writes.is_empty();
        (!subs.iter().any(is_writing)).then_some(())?;
        subs.iter().for_each(|&it| self.close_group(it));
        self.writers.retain(|it| !subs.contains(&it.sub));
        self.outlets.retain(|it| it.topic != topic);
        self.reader.take_if(|it| it.0 == topic);
        self.ask(self.process.engine.begin_delete_topic(&topic_name(topic)))?;
        self.record(Event::Deleted { topic });
        // A writer of the new topic refuses the deliveries of the old one.
        self.held.retain(|it| {
            let sub = self.judge.history.attempts[it.attempt].by.sub;
            !subs.contains(&sub) || self.plan.subs[sub].finish != Settle::Write
        });
        self.process.topics[topic] = self.process.open_topic(topic);
        self.open_producers(topic);
        for sub in subs {
            self.set_rate(sub, self.plan.subs[sub].rates[0], true);
            self.open_group(sub, true);
        }
        Some(())
    }

    pub(super) fn move_any(&mut self, to: usize) {
        match self.pick_sub(|it| self.plan.topics[it.topic].attempts.is_some()) {
            Some(sub) if self.world.one_in(6) => {
                let moved = (self.process.engine).begin_move_topic(
                    &self.process.letter_topic_name(sub),
                    to as u32,
                    "test",
                );
                self.leave(moved, |_| true);
            }
            _ => self.move_topic(self.pick_topic(|_, _| true).unwrap(), to),
        }
    }

    pub(super) fn move_topic(&mut self, topic: usize, to: usize) {
        let part = self
            .world
            .choose(&self.process.topics[topic].parts)
            .unwrap();
        let moved = self
            .process
            .engine
            .begin_move_topic(part.name(), to as u32, "test");
        let has = |it: &SubPlan| it.topic == topic || it.destinations.contains(&topic);
        if self.writers.iter().any(|it| has(&self.plan.subs[it.sub])) {
            let is_refusal = |it: &pelton::Error| {
                it.failed_with(ErrorKind::Busy, "keep it on its shard")
                    || it.failed_with(ErrorKind::Busy, "already moving")
            };
            assert!(
                (self.ask_unless(moved, is_refusal)).is_none_or(|it| it.from == it.to),
                "a topic moves away from its writer"
            );
        } else if self.plan.is_tight() || self.plan.subs.iter().any(SubPlan::writes) {
            // A full disk, a lack of memory, a reserve or a new writer can refuse it.
            self.leave(moved, |it| {
                it.as_ref().map_or(true, |it| it.redelivered_messages == 0)
            });
        } else {
            self.leave(moved, |it| match it {
                Ok(record) => record.redelivered_messages == 0,
                Err(error) => error.failed_with(ErrorKind::Busy, "already moving"),
            });
        }
    }

    pub(super) fn gather(&mut self, topics: impl IntoIterator<Item = usize>, shard: usize) {
        for part in Vec::from_iter(
            topics
                .into_iter()
                .flat_map(|it| self.process.topics[it].parts.clone()),
        ) {
            self.ask_unless(
                self.process
                    .engine
                    .begin_move_topic(part.name(), shard as u32, "test"),
                |_| true,
            );
        }
    }

    pub(super) fn request(&mut self, shard: usize) {
        let (engine, topic) = (&self.process.engine, self.pick_topic(|_, _| true).unwrap());
        let (part, durability) = (
            &self.process.topics[topic].parts[0],
            self.plan.topics[topic].durability,
        );
        match self.world.index(4) {
            0 => {
                let opened = engine.topic(part.name()).durability(durability).begin();
                self.overlap();
                if let Some(again) = self.ask(opened) {
                    self.process.topics[topic].parts[0] = again;
                }
            }
            1 => self.leave(engine.topic("brief").durability(durability).begin(), |_| {
                true
            }),
            2 => self.leave(engine.begin_delete_topic("brief"), |_| true),
            _ => self.leave(
                engine.begin_move_topic("brief", shard as u32, "test"),
                |_| true,
            ),
        }
    }
}
