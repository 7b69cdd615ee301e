//! Carries out the steps. A step returns `None` if it has found nothing to act on.

mod flooding;
mod groups;
mod letters;
mod mixed;
mod operating;
mod reading;
mod receiving;
mod sending;
mod steering;
mod stopping;
mod waiting;
mod writing;

use std::time::Duration;

use pelton::Durability;
use pelton::simulation::Fault;

pub(super) use self::groups::Group;
pub(super) use self::sending::Outlet;
pub(super) use self::writing::Writer;
use super::dice::{Dice, ms};
use super::event::{Event, Moment};
use super::plan::{Style, SubPlan};
use super::run::Run;
use super::step::{Form, Step};

const WALL_CLOCK_LAG: Duration = ms(101);

impl Run<'_, '_> {
    pub(super) fn perform(&mut self, step: Step) -> Option<()> {
        let (world, plan) = (self.world, self.plan);
        let shard = world.index(plan.shards);
        match step {
            Step::Send(count) => {
                let topic = self.pick_topic(|_, it| it.producers > 0)?;
                (0..count)
                    .for_each(|_| _ = self.send(topic, world.weighted(plan.forms), plan.is_exact));
            }
            Step::Store(count) => self.store(count)?,
            Step::SendUnawaited => {
                _ = self.send(self.pick_topic(|_, it| it.producers > 0)?, Form::Id, false)?
            }
            Step::Flood => self.flood()?,
            Step::Compete => self.compete()?,
            Step::SendBesideFlood => self.send_beside_flood(shard)?,
            Step::FollowUp => self.follow_up()?,
            Step::SendMixed => self.send_mixed()?,
            Step::ReopenProducers => self.reopen_producers()?,

            Step::Receive => self.receive(self.pick_sub(|it| it.style != Style::Handler)?, 1)?,
            Step::ReceiveAll => {
                self.receive(self.pick_sub(|it| it.style != Style::Handler)?, 100)?
            }
            Step::Wait | Step::Poll | Step::Leave | Step::GiveUp => self.step_task(step)?,
            Step::Settle => self.settle_any()?,
            Step::Grant => {
                let (sub, at) = self.pick_member(|it| it.has_manual_permits)?;
                self.grant(sub, at, 1 + world.index(5) as u32);
            }
            Step::Flush => self.flush(self.pick_sub(SubPlan::is_manual)?)?,
            Step::RedeliverUnacked => self.redeliver_unacked()?,
            Step::Replace => self.replace_member()?,
            Step::Reopen => {
                let sub = self.pick_sub(|_| true)?;
                self.close_group(sub);
                self.open_group(sub, false)?;
            }
            Step::Stop => self.stop_group()?,
            Step::ToggleNeighbour => {
                self.toggle_neighbour(self.pick_sub(|it| it.style == Style::Pool)?)?
            }
            Step::AckCumulatively => self.ack_cumulatively()?,
            Step::ReachLease => self.reach_lease()?,

            Step::Write => self.write_anything()?,
            Step::DuringWrite(steps) => {
                for step in [Step::Write, world.pick(steps), Step::Receive, Step::Write] {
                    self.step(step);
                }
            }
            Step::CloseWriter => drop(self.writers.remove(world.choose(0..self.writers.len())?)),
            Step::Fence => self.fence()?,
            Step::FinishWrites => self.finish_writes(),

            Step::Cancel => self.cancel_some()?,
            Step::Seek | Step::Rewind => self.seek(matches!(step, Step::Rewind))?,
            Step::Resubscribe => self.resubscribe()?,
            Step::SetPaused => self.set_paused(self.pick_sub(|_| true)?, world.one_in(3))?,
            Step::PauseBriefly => self.pause_briefly()?,
            Step::PauseKey => self.pause_key()?,
            Step::LimitKey => self.limit_key()?,
            Step::RetryNow => self.retry_now()?,
            Step::List => self.list()?,
            Step::SetRate => {
                let sub = self.pick_sub(|it| it.rates.len() > 1)?;
                self.set_rate(sub, world.pick(&plan.subs[sub].rates), false)?;
            }
            Step::Limit => {
                let topic = self.pick_topic(|_, it| it.limits.len() > 1)?;
                self.limit(topic, world.pick(&plan.topics[topic].limits))?;
            }
            Step::SetAgain => self.set_again()?,
            Step::Terminate => {
                self.terminate(self.pick_topic(|it, _| !plan.is_destination(it))?)?
            }
            Step::WindDown => self.wind_down()?,
            Step::RecreateTopic => self.recreate_topic()?,
            Step::ReturnLetters => self.return_letters()?,
            Step::DiscardLetters => self.discard_letters()?,
            Step::Reserve => {
                // This reserve fits only the largest memory limit, so it may be refused.
                let topic = self.pick_topic(|_, it| it.durability != Durability::Synced)?;
                self.ask_unless(
                    self.process.topics[topic].parts[0].begin_reserve(512 << 10),
                    |_| true,
                );
            }
            Step::Move => self.move_any(shard),
            Step::Gather => self.gather(0..plan.topics.len(), 0),
            Step::Request => self.request(shard),
            Step::Sample => self.sample(),

            Step::ShiftClock => {
                let ms = world.pick(&[-3_000, 3_000, 60_000]);
                self.record(Event::ClockStepped { ms });
                world.step_wall_clock(ms);
                // The engine reads the wall clock only now and then.
                self.run_for(WALL_CLOCK_LAG);
            }
            Step::Stall => world.stall(shard, world.up_to(ms(3))),
            Step::FillDisk => world.fault_of(shard, world.pick(&[Fault::Full, Fault::Room])),
            Step::ExhaustDisk => self.exhaust_disk()?,
            Step::MakeRoom => self.make_room(),
            Step::BreakDisk => {
                self.record(Event::Broken);
                match world.index(4) {
                    0 => world.fault_of(shard, Fault::Sync),
                    1 => world.fault_of(shard, Fault::Write),
                    _ => world.metadata_fault_of(shard),
                }
            }

            Step::Turn => _ = self.process.driver().run_once(),
            Step::Run(time) => self.run_for(world.up_to(time)),
            Step::Sleep(time) => self.run_for(time),
            Step::Rest => self.rest(),
            Step::Pause => self.pause(),
            Step::Quiet => self.quiet(),
            Step::CatchUp => self.catch_up(),
            Step::Drain => self.drain()?,
            Step::Peek => self.probe(Moment::Peek {
                topic: self.pick_topic(|_, _| true)?,
            }),
            Step::Read => self.read()?,
            Step::ReadView => self.probe(Moment::View {
                topic: self.pick_topic(|_, it| it.is_compacted)?,
            }),
        }
        Some(())
    }
}
