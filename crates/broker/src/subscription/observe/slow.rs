//! Passes the slow stages of samples, and the jobs that consumers have timed, to the flight
//! recorder.

use std::sync::Arc;

use pelton_flow::SLOW_NS;
use pelton_metrics::{Stage, StageTimes};
use pelton_storage::Position;

use crate::api::{JobEnd, Runner, SlowJob, SlowMessage};
use crate::context::Ctx;
use crate::sampling::{Origin, Sample};
use crate::subscription::SubInfo;
use crate::subscription::cursor::Cursor;
use crate::subscription::cursor::window::State;

/// What the end of an attempt erases from a sample, and the flight recorder needs afterwards.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    /// The time for which consumers have held the entry in earlier attempts.
    earlier_ns: u64,
    /// Whether the turn that has delivered the entry is still running.
    is_within_turn: bool,
}

impl Attempt {
    /// Prepares the end of a sample's attempt. `is_settled` if the application has acked or failed
    /// it.
    #[cold]
    pub(super) fn ending(sample: &mut Sample, is_settled: bool) -> Attempt {
        if sample.is_oldest() {
            sample.keep_own_time(is_settled);
        }
        Attempt {
            earlier_ns: sample.spent_ns()[Stage::Acked as usize],
            is_within_turn: sample.untimed == Some(Stage::HandedOver),
        }
    }

    /// Keeps those of the `stages` that were slow, once the attempt has ended.
    #[inline(never)]
    pub(super) fn keep(
        self,
        sample: &Sample,
        stages: &[Stage],
        ended_ns: u64,
        info: &SubInfo,
        cx: &mut Ctx,
    ) {
        if sample.origin == Origin::Glimpsed {
            return;
        }
        for &stage in stages {
            let spent_ns = sample.spent_ns()[stage as usize];
            let (took_ns, is_turn) = match stage {
                Stage::Acked => (
                    spent_ns.saturating_sub(self.earlier_ns),
                    self.is_within_turn,
                ),
                Stage::HandedOver => (spent_ns, sample.origin == Origin::Pass),
                _ => (spent_ns, false),
            };
            if took_ns >= SLOW_NS
                && let Some(slowest) = &mut cx.sampler.slowest
                && let Some(position) = cx.log.position(info.topic.slot, sample.ordinal)
            {
                let is_job = sample.is_job && stage == Stage::Acked;
                let message = SlowMessage {
                    topic: Arc::clone(&info.topic.name),
                    subscription: Arc::clone(&info.name),
                    position,
                    attempt: sample.attempt,
                    stage,
                    took_ns,
                    is_job,
                    stages_ns: *sample.spent_ns(),
                    ended_ns,
                    runner: if is_turn && !is_job {
                        Runner::Turn
                    } else {
                        Runner::Usual
                    },
                };
                slowest.add(message, cx.now.mono_ns);
            }
        }
    }
}

/// Keeps a job of a consumer whose last ack has arrived at `acked_ns`.
pub(in crate::subscription) fn keep_job(
    slow: &SlowJob,
    acked_ns: u64,
    cursor: &Cursor,
    info: &SubInfo,
    cx: &mut Ctx,
) {
    let SlowJob { job, ended_ns, end } = *slow;
    let ended_ns = match (end, cursor.state(job.ordinal)) {
        // The application may have acked it by its position, and done other things since.
        (JobEnd::NextReceive, State::Acked) => ended_ns.min(acked_ns),
        (JobEnd::NextReceive, State::Held(_) | State::Committing) => ended_ns,
        (JobEnd::NextReceive, _) => return,
        (JobEnd::Settled | JobEnd::Calls(_), _) => ended_ns,
    };
    let (took_ns, [ledger, entry]) = (ended_ns.saturating_sub(job.started_ns), job.position);
    let Some(slowest) = cx.sampler.slowest.as_mut().filter(|_| took_ns >= SLOW_NS) else {
        return;
    };
    let mut stages_ns = StageTimes::default();
    stages_ns[Stage::Acked as usize] = took_ns;
    let (is_job, runner) = match end {
        JobEnd::Calls(calls) => (calls == 1, Runner::Handler),
        JobEnd::Settled | JobEnd::NextReceive => (true, Runner::Usual),
    };
    let message = SlowMessage {
        topic: Arc::clone(&info.topic.name),
        subscription: Arc::clone(&info.name),
        position: Position { ledger, entry },
        attempt: job.redeliveries.saturating_add(1),
        stage: Stage::Acked,
        took_ns,
        is_job,
        stages_ns,
        ended_ns,
        runner,
    };
    slowest.add(message, cx.now.mono_ns);
}
