//! Receiving and settling.

use pelton::Durability::Memory;
use pelton::RecvError;
use pelton::consumers::OnDrop;

use crate::rig::dice::{Dice, ms};
use crate::rig::event::{Event, How, Receiver, Seen};
use crate::rig::member::{Item, Source};
use crate::rig::plan::{Style, SubPlan};
use crate::rig::run::{Held, Run};
use crate::rig::step::{Fate, Form, Settle, Step};

impl Run<'_, '_> {
    /// Lets one member receive up to `most` jobs.
    pub(super) fn receive(&mut self, sub: usize, most: usize) -> Option<()> {
        let has_received = match self.world.choose(0..self.groups[sub].members.len()) {
            Some(at) => self.try_recv(sub, at, most),
            None => self.poll_crew(sub, most) | self.run_stages(sub, most * self.world.index(20)),
        };
        has_received.then_some(())
    }

    fn has_room(&self, sub: usize, at: usize) -> bool {
        let (member, attempts) = (
            self.groups[sub].members[at].by.member,
            &self.judge.history.attempts,
        );
        let held_max = self.plan.subs[sub].held_max;
        let clones = self.groups[sub]
            .members
            .iter()
            .filter(|it| it.by.member == member);
        let held = || {
            self.held
                .iter()
                .filter(|it| attempts[it.attempt].by.member == member)
                .count()
        };
        !self.is_killed
            && (held_max == 0 || held_max == usize::MAX || held() < held_max * clones.count())
    }

    fn try_recv(&mut self, sub: usize, at: usize, most: usize) -> bool {
        let mut count = 0;
        while count < most && self.has_room(sub, at) {
            let received = self.groups[sub].members[at].try_recv();
            if !self.on_received(sub, at, received) {
                break;
            }
            count += 1;
        }
        count > 0
    }

    /// Returns whether there was a job.
    fn on_received(
        &mut self,
        sub: usize,
        at: usize,
        received: Option<Result<(bool, Item), RecvError>>,
    ) -> bool {
        let member = &mut self.groups[sub].members[at];
        let (by, item) = match received {
            None => return false,
            Some(Ok((is_fallback, item))) => (
                member.fallback.filter(|_| is_fallback).unwrap_or(member.by),
                item,
            ),
            Some(Err(RecvError::EndOfTopic { .. })) => {
                member.has_ended = true;
                self.on_end_of_topic(sub);
                return false;
            }
            Some(Err(error)) => {
                assert!(self.is_broken(), "a receive fails: {error}");
                return false;
            }
        };
        if let Some(consumer) = member.consumer() {
            // A consumer with one permit gets a whole entry.
            let least = 1 - i64::from(match &item {
                Item::Entry(it) => it.message_count(),
                Item::Message(it) => it.entry().message_count(),
            });
            assert!(consumer.permits() >= least, "s{sub} exceeds its permits");
        }
        self.set_time();
        let attempt = self.judge.start(by, item.seen());
        let history = &self.judge.history;
        let entry = &history.entries[history.attempts[attempt].entry];
        if entry
            .original
            .is_some_and(|it| history.entries[it].topic == entry.topic)
        {
            self.marks.hit("returned letter");
        }
        let held = Held { attempt, item };
        match self.plan.subs[by.sub].held_max == 0 || self.groups[sub].neighbour == Some(by.member)
        {
            true => self.settle(held, Settle::Ack),
            false => self.held.push(held),
        }
        true
    }

    pub(super) fn on_end_of_topic(&mut self, sub: usize) {
        let topic = &self.judge.history.topics[self.plan.subs[sub].topic];
        assert!(topic.is_terminated, "s{sub} ends before its topic");
        self.marks.hit("the end of a topic");
    }

    pub(super) fn step_task(&mut self, step: Step) -> Option<()> {
        let (sub, at) = self.pick_member(|_| true)?;
        self.has_room(sub, at).then_some(())?;
        let member = &mut self.groups[sub].members[at];
        match step {
            Step::GiveUp => return self.give_up(sub, at),
            Step::Poll => {}
            _ => member.wait(),
        }
        if !self.poll(sub, at) && step == Step::Leave {
            self.groups[sub].members[at].is_away = true;
        }
        Some(())
    }

    /// A worker that has been woken for a job and gives up passes that wake-up on at once.
    fn give_up(&mut self, sub: usize, at: usize) -> Option<()> {
        let members = &mut self.groups[sub].members;
        let (by, was_woken) = (members[at].by, members[at].is_woken()?);
        drop(members[at].source());
        let others = Vec::from_iter(
            members
                .iter()
                .filter(|it| it.by.member == by.member)
                .filter_map(|it| it.is_woken()),
        );
        if was_woken
            && !others.is_empty()
            && !others.contains(&true)
            && !self.plan.subs[sub].by_message
        {
            assert!(!self.try_recv(sub, at, 1), "s{sub} has lost a wake-up");
        }
        Some(())
    }

    fn poll(&mut self, sub: usize, at: usize) -> bool {
        let received = self.groups[sub].members[at].poll();
        self.on_received(sub, at, received)
    }

    /// Polls everything that has been woken and is not away. Returns whether a job has started.
    pub(super) fn poll_all(&mut self) -> bool {
        let mut is_busy = false;
        for sub in 0..self.groups.len() {
            for at in 0..self.groups[sub].members.len() {
                let member = &self.groups[sub].members[at];
                if self.groups[sub].neighbour == Some(member.by.member) {
                    is_busy |= self.try_recv(sub, at, usize::MAX);
                } else if member.is_waiting() {
                    is_busy |= self.poll(sub, at);
                }
            }
            is_busy |= self.poll_crew(sub, usize::MAX);
        }
        is_busy
    }

    pub(super) fn poll_crew(&mut self, sub: usize, most: usize) -> bool {
        self.set_time();
        let result = self.groups[sub]
            .crew
            .as_mut()
            .and_then(|it| it.task.poll(most));
        let has_started = self.set_time();
        if let Some(result) = result {
            self.on_crew_ended(sub, result);
        }
        has_started
    }

    /// Lets stages forward up to `most` entries. They drop a few, which is a nack.
    fn run_stages(&mut self, sub: usize, most: usize) -> bool {
        self.set_time();
        let history = &self.judge.history;
        let may_fail = history.is_broken || history.topics[self.plan.subs[sub].topic].is_terminated;
        for (reporter, stage, destinations) in &mut self.groups[sub].stages {
            for _ in 0..most {
                let received = stage.try_recv();
                assert!(received.is_ok() || may_fail, "{:?}", received.err());
                let Ok(Some(entry)) = received else {
                    break;
                };
                destinations
                    .iter_mut()
                    .for_each(|it| entry.forward_entry(it).unwrap());
                let how = if self.world.one_in(20) {
                    How::Nack
                } else {
                    How::Ack
                };
                reporter.report(0, Some(Seen::entry(&entry.entry())), Some(how));
                if how == How::Ack {
                    entry.ack();
                }
            }
        }
        self.set_time()
    }

    /// Lets each member receive up to `most` jobs, and finishes all that the subscription holds.
    /// Returns whether any has started.
    pub(super) fn work(&mut self, sub: usize, most: usize) -> bool {
        let mut is_busy = self.poll_crew(sub, most) | self.run_stages(sub, most);
        for at in 0..self.groups[sub].members.len() {
            if self.plan.subs[sub].has_manual_permits {
                self.grant(sub, at, most as u32);
            }
            is_busy |= self.try_recv(sub, at, most);
        }
        let attempts = &self.judge.history.attempts;
        let own = self
            .held
            .extract_if(.., |it| attempts[it.attempt].by.sub == sub);
        for held in Vec::from_iter(own) {
            self.settle(held, self.plan.subs[sub].finish);
        }
        is_busy
    }

    /// Raises the permits of a consumer to `permits`.
    pub(super) fn grant(&mut self, sub: usize, at: usize, permits: u32) {
        let mut consumer = self.groups[sub].members[at].consumer().unwrap();
        if let Ok(more @ 1..) = u32::try_from(i64::from(permits.min(90)) - consumer.permits()) {
            consumer.grant(more).unwrap();
        }
    }

    /// Removes one of the deliveries that a subscription holds.
    pub(super) fn take_held(&mut self, sub: usize) -> Option<Held> {
        let is_own = |&it: &usize| self.judge.history.attempts[self.held[it].attempt].by.sub == sub;
        let at = self.world.choose((0..self.held.len()).filter(is_own))?;
        Some(self.held.remove(at))
    }

    pub(super) fn settle_any(&mut self) -> Option<()> {
        let sub = self.pick_sub(|it| it.is_manual() && it.held_max > 0)?;
        let held = self.take_held(sub)?;
        self.settle(held, self.world.weighted(self.plan.subs[sub].settles));
        Some(())
    }

    pub(super) fn settle(&mut self, held: Held, settle: Settle) {
        self.set_time();
        let (attempt, history) = (held.attempt, &self.judge.history);
        let (by, labels) = (
            history.attempts[attempt].by,
            &history.attempts[attempt].labels,
        );
        self.is_killed |= history.entries[history.attempts[attempt].entry].fate == Fate::Crashes;
        if self.is_killed {
            return self.held.push(held);
        }
        let (index, is_late) = (labels[labels.len() - 1].index, !history.is_current(attempt));
        let how = match settle {
            Settle::Write => return self.ack_in_write(held),
            Settle::AckPart if labels.len() > 1 => How::AckPart,
            Settle::Ack | Settle::AckPart => How::Ack,
            Settle::Nack | Settle::Drop => How::Nack,
            Settle::NackLater => How::NackAfter(self.some_ticks()),
            Settle::Postpone => How::Postpone(self.some_ticks()),
            Settle::Release => How::Release,
            Settle::Reject => How::Reject,
            Settle::Extend => How::Extend(self.some_ticks()),
        };
        // A late ack races with a dead letter and with a retry. An exact plan keeps those apart.
        let is_kept_apart = self.plan.is_exact && is_late && how == How::Ack;
        if is_kept_apart && history.has_unread_letter(attempt) {
            self.quiet();
        }
        self.record(Event::Settled { attempt, how });
        if how == How::AckPart {
            // Only the data lane can carry the ack of a part of a batch.
            self.marks.hit("ack: data lane");
        }
        if settle != Settle::Drop
            && let Some(item) = held.item.settle(how, index)
        {
            self.held.push(Held { attempt, item });
        }
        if is_kept_apart {
            self.flush(by.sub);
        }
    }

    pub(super) fn flush(&mut self, sub: usize) -> Option<()> {
        let group = &mut self.groups[sub];
        let mut flushes = Vec::from_iter(group.pool.iter().map(|it| it.1.begin_flush_acks()));
        for member in &mut group.members {
            if !member.by.is_pool || group.neighbour == Some(member.by.member) {
                flushes.push(match &mut *member.source() {
                    Source::Consumer(it) => it.begin_flush_acks(),
                    Source::Pools(it) => it[0].begin_flush_acks(),
                });
            }
        }
        flushes.first()?;
        self.overlap();
        for flush in flushes {
            self.ask(flush)?;
        }
        self.record(Event::Flushed { sub });
        Some(())
    }

    pub(super) fn redeliver_unacked(&mut self) -> Option<()> {
        let (sub, at) = self.pick_member(|it| it.style == Style::Consumers && it.held_max > 0)?;
        let member = &mut self.groups[sub].members[at];
        member.consumer()?.redeliver_unacked();
        let members = vec![member.by.member];
        self.record(Event::TakenBack {
            sub,
            members,
            is_nack: true,
        });
        Some(())
    }

    pub(super) fn ack_cumulatively(&mut self) -> Option<()> {
        let sub = self.pick_sub(SubPlan::is_manual)?;
        self.close_group(sub);
        let builder = self.process.parts_of(sub)[0]
            .subscribe(self.plan.sub_name(sub))
            .on_drop(OnDrop::Keep);
        let mut consumer = self.ask(builder.begin())?;
        let by = Receiver {
            sub,
            member: self.new_handle(),
            is_pool: false,
            is_individual: false,
            timeout: None,
            after: None,
        };
        self.run_for(self.world.up_to(ms(2)));
        while let Ok(Some(delivery)) = consumer.try_recv() {
            let attempt = self.judge.start(by, Seen::entry(&delivery.entry()));
            consumer.ack_cumulative(&delivery).unwrap();
            self.record(Event::Settled {
                attempt,
                how: How::Ack,
            });
        }
        drop(consumer);
        self.open_group(sub, false)
    }

    pub(super) fn reach_lease(&mut self) -> Option<()> {
        let sub = self.pick_sub(|it| it.style == Style::Pool)?;
        self.set_paused(sub, false);
        self.set_rate(sub, None, false);
        if self.groups[sub].neighbour.is_some() {
            self.toggle_neighbour(sub);
        }
        let (kept, topic) = (self.held.len(), self.plan.subs[sub].topic);
        // A job of a durable topic needs a turn for its write, so nothing here shows that it has used a lease.
        let mut jobs_left = (self.plan.topics[topic].durability != Memory).then_some(8);
        // A seek can have brought back every entry, and a window of one passes one in each round.
        for _ in 0..2_000 + self.judge.history.entries.len() {
            self.run_for(ms(5));
            self.groups[sub].members.iter_mut().for_each(|it| it.wait());
            (0..self.groups[sub].members.len()).for_each(|it| _ = self.poll(sub, it));
            if self.held.len() == kept {
                let is_at_once = self.send(topic, Form::Plain, true)?;
                jobs_left = jobs_left.map(|it| it - 1);
                if jobs_left == Some(0) || is_at_once && self.poll_all() {
                    self.sample();
                    return Some(());
                }
            }
            for held in self.held.split_off(kept) {
                self.settle(held, Settle::Ack);
            }
        }
        panic!("the pool gets no lease");
    }
}
