//! One checker for each promise.

mod atomic;
mod attempts;
mod backlog;
mod backoff;
mod bad_jobs;
mod cancel;
mod counters;
mod feed;
mod free_workers;
mod gaps;
mod ids;
mod key_limits;
mod keys;
mod killer;
mod letters;
mod loss;
mod memory;
mod order;
mod ordered_retries;
mod outcomes;
mod payloads;
mod peek;
mod pipeline;
mod precedence;
mod rate;
mod rejects;
mod reports;
mod retries;
mod settings;
mod shutdown;
mod starts;
mod steering;
mod stops;
mod timers;
mod turns;
mod unclaimed;
mod view;
mod waits;

pub(super) use self::backlog::Backlog;
pub(super) use self::feed::Feed;
pub(super) use self::killer::Killer;
pub(super) use self::memory::Weighed;
pub(super) use self::precedence::Precedence;
pub(super) use self::rejects::Rejects;
pub(super) use self::reports::Reports;
pub(super) use self::retries::Retries;
pub(super) use self::timers::Timers;
pub(super) use self::turns::Turns;
pub(super) use self::waits::FLOOD_BYTES_MAX;
use super::event::{Event, Moment};
use super::history::History;
use super::process::Process;

/// It panics if its promise is broken.
pub(super) trait Checker {
    /// Compares an event with the history before it.
    fn check(&mut self, _: &Event, _: &History<'_>) {}

    /// Compares the engine with the history.
    fn probe(&mut self, _: &Moment, _: &History<'_>, _: &mut Process<'_>) {}
}

/// Returns the checkers that hold under every plan. A preset adds those that need its conditions.
pub(super) fn general() -> Vec<Box<dyn Checker>> {
    vec![
        Box::new(payloads::Payloads),
        Box::new(outcomes::Outcomes::default()),
        Box::new(unclaimed::Unclaimed),
        Box::new(gaps::Gaps::default()),
        Box::new(counters::Counters::default()),
        Box::new(ids::Ids::default()),
        Box::new(cancel::Cancel),
        Box::new(starts::Starts),
        Box::new(stops::Stops::default()),
        Box::new(attempts::Attempts::default()),
        Box::new(backoff::Backoff),
        Box::new(order::Order::default()),
        Box::new(ordered_retries::OrderedRetries::default()),
        Box::new(keys::Keys::default()),
        Box::new(key_limits::KeyLimits::default()),
        Box::new(rate::Rates::default()),
        Box::new(free_workers::FreeWorkers),
        Box::new(letters::Letters),
        Box::new(bad_jobs::BadJobs::default()),
        Box::new(atomic::Atomic::default()),
        Box::new(pipeline::Pipeline::default()),
        Box::new(loss::Loss::default()),
        Box::new(waits::Waits),
        Box::new(settings::Settings),
        Box::new(view::View),
        Box::new(peek::Peek),
        Box::new(steering::Steering),
        Box::new(shutdown::Shutdown),
    ]
}
