//! Finds the jobs that are running, and the oldest entry that is due.

use pelton_metrics::Stage;

use crate::api::{NS_PER_MS, PoolWorkers, Reason, SubscriptionTotals, Why};
use crate::context::Ctx;
use crate::ids::Port;
use crate::sampling::Sample;
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;

/// A look follows the jobs that have run for this long.
const LONG_JOB_NS: u64 = 10_000_000;
/// The entries with a delivery time that the search for the oldest due one examines.
const TIMED_ENTRIES_MAX: usize = 1_024;

/// Returns the start and the ordinal of each unacked entry that a worker has received last.
fn jobs(sub: &Subscription, port: Port, workers: &dyn PoolWorkers) -> Vec<(u64, u64)> {
    let mut jobs = Vec::new();
    workers.for_each_job(&mut |ordinal, started_ns| {
        if is_running(sub, port, ordinal) {
            jobs.push((started_ns, ordinal));
        }
    });
    jobs
}

fn is_running(sub: &Subscription, port: Port, ordinal: u64) -> bool {
    sub.cursor.state(ordinal) == State::Held(port) && !sub.deliveries.pools().is_on_offer(ordinal)
}

/// Returns the start and the ordinal of the running jobs of all pools.
pub(in crate::subscription) fn all_jobs(sub: &Subscription) -> Vec<(u64, u64)> {
    let pools = sub.deliveries.pools().each();
    Vec::from_iter(pools.flat_map(|(port, workers, _)| jobs(sub, port, workers)))
}

/// Names the oldest running job of each pool. A subscription that has one is not caught up.
pub(super) fn explain(sub: &Subscription, reasons: &mut Vec<Reason>, cx: &Ctx) {
    for (port, workers, offered) in sub.deliveries.pools().each() {
        let consumer = &cx.consumers[port];
        let running @ 1.. = consumer.unacked().saturating_sub(offered) else {
            continue;
        };
        let jobs = jobs(sub, port, workers);
        let held = (sub.cursor.window()).runs(sub.floor()..u64::MAX, |it| it == State::Held(port));
        let first = held.flatten().find(|&it| is_running(sub, port, it));
        let (started_ns, ordinal) = match (first, jobs.iter().min()) {
            // Its worker has passed it on and received another, so its start is unknown.
            (Some(first), _) if jobs.iter().all(|it| it.1 != first) => (None, first),
            (_, Some(&(started_ns, ordinal))) => (Some(started_ns), ordinal),
            _ => continue,
        };
        let why = Why::JobRunning {
            consumer: consumer.name().to_owned(),
            position: cx.log.position(sub.slot(), ordinal),
            age_ms: started_ns.map(|it| cx.now.mono_ns.saturating_sub(it) / NS_PER_MS),
            running,
        };
        reasons.retain(|it| !matches!(it.why, Why::CaughtUp { .. }));
        reasons.push(Reason {
            consumer: Some(consumer.id()),
            ..(cx.now).reason(started_ns.unwrap_or(sub.stats.sent_ns()), why)
        });
    }
}

/// Looks for slow entries that sampling may have missed, and follows them for the flight recorder.
/// These are the long jobs of pools, and the oldest unacked entry if the last look has seen it too.
pub(crate) fn look(sub: &mut Subscription, cx: &mut Ctx) {
    let (floor, now_ns) = (sub.floor(), cx.now.mono_ns);
    // The time since the last look belongs to a job only if the entry was running then too.
    let is_taken = matches!(sub.cursor.state(floor), State::Held(it) if is_running(sub, it, floor));
    let oldest = (floor, is_taken);
    let before = sub.samples.oldest.take().filter(|it| it.0 == oldest);
    if floor >= cx.log.end(sub.slot()) || sub.ports().is_empty() {
        return;
    }
    let job = |ordinal, port, started_ns| {
        let mut sample = Sample::new(ordinal, 0, started_ns);
        sample.take(port, started_ns);
        sample.attempt = sub.redeliveries.used_attempts(ordinal).saturating_add(1);
        sample.is_job = true;
        sample
    };
    let (pools, mut found) = (sub.deliveries.pools(), Vec::new());
    for (port, workers, _) in pools.each() {
        workers.for_each_job(&mut |ordinal, started_ns| {
            if started_ns + LONG_JOB_NS <= now_ns && is_running(sub, port, ordinal) {
                found.push(job(ordinal, port, started_ns));
            }
        });
    }
    match (before, sub.cursor.state(floor)) {
        (Some((_, seen_ns)), State::Held(port)) if is_taken => {
            found.push(job(floor, port, seen_ns));
        }
        // A lessee takes entries without notice, and a timed entry may not be due.
        (Some(_), State::Unread | State::Replay) if !sub.is_leased() && !sub.is_timed => {
            let mut sample = Sample::new(floor, 0, now_ns);
            sample.enter(Stage::Durable, now_ns);
            found.push(sample);
        }
        _ => {}
    }
    // Workers claim without notice. For other consumers, the next pass or ack plans a look.
    if before.is_none() || (!pools.is_empty() && sub.unacked() > 0) {
        sub.samples.plan_look(sub.info.id, cx);
    }
    sub.samples.oldest = Some((oldest, now_ns));
    sub.samples.check_offers(|it| pools.is_on_offer(it), now_ns);
    found.into_iter().for_each(|it| sub.samples.add_found(it));
    sub.advance_samples(cx);
}

/// Returns the Unix millisecond since which the oldest unacked entry has been due, or the present.
fn oldest_due_ms(sub: &Subscription, cx: &Ctx) -> u64 {
    let (slot, now_ms) = (sub.slot(), cx.now.wall_ms);
    let mut oldest_ms = sub
        .delayed
        .next_due_ms()
        .map_or(now_ms, |it| it.min(now_ms));
    let next =
        |from| (sub.cursor.window()).find(from..cx.log.end(slot), |it| it != State::DeliveryDelay);
    let unacked = std::iter::successors(next(sub.floor()), |it| next(it + 1));
    for ordinal in unacked.take(TIMED_ENTRIES_MAX) {
        let Some(publish_ms) = cx.log.publish_ms(slot, ordinal) else {
            continue;
        };
        let hints = cx.log.hints(slot, ordinal).filter(|_| sub.honors_delays());
        let deliver_at_ms = hints.map_or(0, |it| it.deliver_at_ms);
        oldest_ms = oldest_ms.min(publish_ms.max(deliver_at_ms));
        // Later entries were published later.
        if oldest_ms <= publish_ms {
            break;
        }
    }
    oldest_ms
}

pub(crate) fn totals(sub: &Subscription, cx: &Ctx) -> SubscriptionTotals {
    let pools = sub.deliveries.pools().each();
    let running =
        pools.map(|(port, _, offered)| cx.consumers[port].unacked().saturating_sub(offered));
    SubscriptionTotals {
        name: sub.info.name.clone(),
        failed_attempts: sub.stats.failed_attempts(),
        running_jobs: running.sum(),
        oldest_due_age_ms: cx.now.wall_ms - oldest_due_ms(sub, cx),
        keys: sub.selector.keyed_pool().map(|it| it.stats(cx.now.mono_ns)),
    }
}
