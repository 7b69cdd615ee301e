//! Ending the receives of a subscription's members with a `Stop`.

use pelton::RecvError;
use pelton::error::StageError;

use crate::rig::dice::{Dice, ms};
use crate::rig::event::{Event, Seen};
use crate::rig::plan::{Style, SubPlan};
use crate::rig::run::Run;
use crate::rig::step::Form;

impl SubPlan {
    /// Returns whether its members are opened with `stop_on`.
    pub(super) fn can_stop(&self) -> bool {
        matches!(self.style, Style::Consumers | Style::Pool | Style::Stage)
    }
}

impl Run<'_, '_> {
    pub(super) fn stop_group(&mut self) -> Option<()> {
        let sub = self.pick_sub(SubPlan::can_stop)?;
        self.give_stop(sub);
        // The members stay attached for a while, so new entries reach their windows and leases.
        for _ in 0..1 + self.world.index(3) {
            self.expect_stopped(sub);
            if self.plan.topic_of(sub).producers > 0 {
                self.send(self.plan.subs[sub].topic, Form::Plain, false);
            }
            if let Some(held) = self.take_held(sub) {
                self.settle(held, self.world.weighted(self.plan.subs[sub].settles));
            }
            if self.is_killed {
                return Some(());
            }
            self.run_for(self.world.up_to(ms(2)));
        }
        if self.world.one_in(2) {
            self.flush(sub);
        }
        self.close_group(sub);
        self.open_group(sub, false)
    }

    /// Gives the signal, which must wake each receive that waits.
    fn give_stop(&mut self, sub: usize) {
        let group = &self.groups[sub];
        let count_asleep = || {
            let all = group.members.iter();
            all.filter(|it| it.is_woken() == Some(false)).count()
        };
        if count_asleep() > 0 {
            self.marks.hit("stop: wake-up");
        }
        group.stop.stop();
        assert_eq!(count_asleep(), 0, "a receive of s{sub} sleeps after a stop");
        let stages = group.stages.iter().map(|it| it.0.by.member);
        let members = (group.members.iter().map(|it| it.by.member)).chain(stages);
        let members = members.collect();
        self.record(Event::Signalled { members });
    }

    /// Receives once with each member and stage. What one of them gets goes to the checkers.
    fn expect_stopped(&mut self, sub: usize) {
        self.set_time();
        let group = &mut self.groups[sub];
        for member in &mut group.members {
            match member.poll().or_else(|| member.try_recv()) {
                Some(Ok((_, item))) => _ = self.judge.start(member.by, item.seen()),
                Some(Err(RecvError::Stopped { .. })) => self.marks.hit(match member.by.is_pool {
                    true => "stop: pool",
                    false => "stop: consumer",
                }),
                Some(Err(error)) => panic!("s{sub} does not report its stop: {error}"),
                None => panic!("s{sub} does not report its stop"),
            }
        }
        for (reporter, stage, _) in &mut group.stages {
            match stage.try_recv() {
                Ok(Some(entry)) => _ = self.judge.start(reporter.by, Seen::entry(&entry.entry())),
                Err(StageError::Recv(RecvError::Stopped { .. })) => self.marks.hit("stop: stage"),
                Err(error) => assert!(self.judge.history.is_broken, "{error}"),
                Ok(None) => panic!("s{sub} does not report its stop"),
            }
        }
    }
}
