//! Runs the drivers of all groups in turn on one thread.
//!
//! A turn takes microseconds. With a thread each, the groups would compete with the shards for the
//! CPUs of a small host, and an urgent one would show the scheduler's delays.

use crate::driver::Driver;
use crate::driver::deadline::Deadline;
use crate::error::LoadError;
use crate::workload::schedule::Schedule;
use crate::workload::wait::Waiter;

/// The outcome of one turn of a driver.
pub(super) struct Turn {
    pub(super) has_sent: bool,
    pub(super) has_received: bool,
    /// When it has something to do without an event.
    pub(super) next_ns: u64,
}

/// Lets each driver follow its schedule until `end_ns`, a stop request, or until `is_done`.
pub(crate) fn run(
    drivers: &mut [Driver<'_>],
    schedules: &mut [Schedule],
    end_ns: u64,
    is_done: impl Fn(&[Driver<'_>], &[Schedule]) -> bool,
) -> Result<(), LoadError> {
    if drivers[0].is_stalled() {
        return Ok(());
    }
    for driver in drivers.iter_mut() {
        driver.set_deadline(Deadline::after(end_ns));
        driver.consumers.start_work(driver.clock.now_ns());
        driver.measurements.timeline.resume();
    }
    let result = take_turns(drivers, schedules, end_ns, is_done);
    drivers[0].give_up_if_late(result)
}

fn take_turns(
    drivers: &mut [Driver<'_>],
    schedules: &mut [Schedule],
    end_ns: u64,
    is_done: impl Fn(&[Driver<'_>], &[Schedule]) -> bool,
) -> Result<(), LoadError> {
    let mut waiter = Waiter::default();
    while !is_done(drivers, schedules) {
        let now_ns = drivers[0].now_ns();
        if now_ns >= end_ns || drivers[0].is_stopped() {
            (drivers.iter_mut()).for_each(|it| it.measurements.timeline.pause());
            break;
        }
        let (mut has_sent, mut has_received, mut next_ns) = (false, false, end_ns);
        for (driver, schedule) in drivers.iter_mut().zip(schedules.iter_mut()) {
            let turn = driver.turn(schedule, now_ns)?;
            has_sent |= turn.has_sent;
            has_received |= turn.has_received;
            next_ns = next_ns.min(turn.next_ns);
        }
        match () {
            () if has_received => waiter.received(),
            () if has_sent => waiter.sent(),
            () => idle(drivers, &mut waiter, next_ns)?,
        }
    }
    Ok(())
}

/// Spins once, or sleeps until a driver has an event and at most until `until_ns`.
pub(super) fn idle(
    drivers: &mut [Driver<'_>],
    waiter: &mut Waiter,
    until_ns: u64,
) -> Result<(), LoadError> {
    let work_ns = drivers.iter().map(|it| it.consumers.next_ns());
    let awaits = |it: &Driver<'_>| it.producers.unconfirmed() > 0 || it.totals().backlog > 0;
    let (until_ns, is_awaiting) = (work_ns.fold(until_ns, u64::min), drivers.iter().any(awaits));
    let Some(ns) = waiter.idle(drivers[0].now_ns(), until_ns, is_awaiting) else {
        return Ok(());
    };
    for driver in &mut drivers[1..] {
        if !driver.transport.can_sleep()? {
            std::thread::yield_now();
            return Ok(());
        }
    }
    drivers[0].transport.wait(ns)
}
