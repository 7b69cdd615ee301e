//! The gauges of jobs and the reasons of `explain` agree with what the program knows. This needs an
//! exact plan.

use pelton::Durability::Memory;
use std::collections::BTreeMap;
use std::time::Duration;

use pelton::diagnostics::{Explanation, Why};

use super::Checker;
use crate::rig::event::Moment;
use crate::rig::history::{History, Job, State};
use crate::rig::process::Process;

/// The least and the most of something.
type Bounds = [u64; 2];

pub(in crate::rig) struct Reports;

/// What the program knows about one partition of a subscription, since a given time.
#[derive(Debug, Default)]
struct Truth {
    running_messages: Bounds,
    /// The entries that wait for a retry which is not due.
    backing_off: Bounds,
    /// The time for which the oldest entry has been due.
    age: [Duration; 2],
    /// The most entries that have not started or wait for a retry, in all and for each key.
    waiting: u64,
    waiting_by_key: BTreeMap<Option<u32>, u64>,
    may_be_delayed: bool,
    /// Whether a job is certainly unfinished, and whether one is certainly due too.
    has_backlog: bool,
    has_due_job: bool,
    /// Whether its running jobs may be those of another pool or consumer.
    has_neighbour: bool,
}

impl Truth {
    /// The engine was asked between the times `from` and `to`.
    fn of(sub: usize, partition: usize, times: [Duration; 2], history: &History<'_>) -> Truth {
        let mut truth = Truth::default();
        let jobs = history.subs[sub].jobs.iter();
        for (&entry, job) in jobs.filter(|it| history.entries[*it.0].partition == partition) {
            truth.add(sub, entry, job, times, history);
        }
        truth
    }

    fn add(
        &mut self,
        sub: usize,
        entry: usize,
        job: &Job,
        [from, to]: [Duration; 2],
        history: &History<'_>,
    ) {
        let (sent, slack) = (&history.entries[entry], history.plan.slack);
        let is_sure = history.is_owed(sub, entry) && sent.expires_ms[0] == u64::MAX;
        let (mut may_wait, mut due) = (true, [sent.sent, Duration::MAX]);
        match job.state {
            // The key of a job that is cancelled on disk is not known, so its queue still counts it.
            State::Cancelled if history.plan.topic_of(sub).durability != Memory => {
                self.waiting += 1;
                return *self.waiting_by_key.entry(sent.key).or_default() += 1;
            }
            State::Done | State::Cancelled => return,
            State::Running { attempt } => {
                let it = &history.attempts[attempt];
                let is_running =
                    is_sure && history.is_current(attempt) && it.until > to && !it.is_in_write;
                self.running_messages[0] +=
                    u64::from(is_running) * u64::from(job.messages.unwrap_or(1));
                self.running_messages[1] += u64::from(sent.messages);
                may_wait = !is_running;
                self.backing_off[1] += u64::from(may_wait);
                self.has_backlog |= is_running;
            }
            State::Waiting { earliest, latest } => {
                let is_retry = job.starts > 0;
                self.backing_off[0] += u64::from(is_sure && is_retry && earliest > to);
                self.backing_off[1] += u64::from(latest + slack > from);
                self.has_backlog |= is_sure;
                self.has_due_job |= is_sure && latest + slack <= from;
                // A retry without a delay keeps its age.
                if earliest > to {
                    due[0] = earliest;
                }
                if is_sure {
                    due[1] = latest.max(sent.sent) + slack;
                }
            }
            // A dead letter stays in the backlog until its copy is stored, which a restart can put off.
            State::Dead if history.restarts == 0 => return,
            State::Unsure | State::Dead | State::AckedLate => {
                self.running_messages[1] += u64::from(sent.messages);
                self.backing_off[1] += 1;
            }
        }
        self.may_be_delayed |= sent.due.is_some();
        self.waiting += u64::from(may_wait);
        *self.waiting_by_key.entry(sent.key).or_default() += u64::from(may_wait);
        self.age[0] = self.age[0].max(from.saturating_sub(due[1]));
        self.age[1] = self.age[1].max(to.saturating_sub(due[0]));
    }

    fn allows(&self, why: &Why, sub: usize, history: &History<'_>) -> bool {
        let (known, plan) = (&history.subs[sub], &history.plan.subs[sub]);
        // A reason counts the jobs of one pool.
        let [least, most] = self.running_messages;
        let may_run = |count: u64| count <= most && (count >= least || self.has_neighbour);
        // The rig's keys are numbers, which are shown as they are if they happen to be text.
        let has_waiting = |name: &Option<String>, count: u32| {
            self.waiting_by_key.iter().any(|(key, &most)| {
                let is_same =
                    |name: &String| key.is_some_and(|it| name.as_bytes() == it.to_le_bytes());
                u64::from(count) <= most && name.as_ref().is_none_or(is_same)
            })
        };
        // A key with an override always has its name.
        let own_key = |name: &Option<String>| {
            Some(u32::from_le_bytes(
                name.as_ref()?.as_bytes().try_into().ok()?,
            ))
        };
        match why {
            Why::CaughtUp { .. } => !self.has_due_job,
            Why::Paused { .. } | Why::PausedUntil { .. } => known.is_paused,
            Why::KeyPaused { key, waiting, .. } => {
                let since = history.now.saturating_sub(history.plan.slack);
                own_key(key).is_some_and(|it| history.may_be_key_paused(sub, it, since))
                    && has_waiting(key, *waiting)
            }
            Why::KeyRateLimited {
                key,
                waiting,
                has_own_rate: true,
                ..
            } => {
                own_key(key).is_some_and(|it| history.key(sub, it).rate.is_some())
                    && has_waiting(key, *waiting)
            }
            Why::RateLimited { .. } => known.rate.is_some(),
            Why::Delayed { .. } => self.may_be_delayed,
            // After a restart, a pass has to reach an entry before it counts.
            &Why::RedeliveryDelay { entries, .. } => {
                entries <= self.backing_off[1]
                    && (history.restarts > 0 || entries >= self.backing_off[0])
            }
            &Why::JobRunning { running, .. } => may_run(running),
            &Why::WorkersBusy { running, .. } => self.waiting > 0 && may_run(running),
            Why::KeyBusy { key, waiting, .. } | Why::KeyQueued { key, waiting, .. } => {
                has_waiting(key, *waiting)
            }
            Why::KeyRateLimited { key, waiting, .. } => {
                plan.key_rate.is_some() && has_waiting(key, *waiting)
            }
            Why::CrashRecovery { .. } => history.crashes > 0,
            // The rig's workers are tasks, and its plans with exact histories have memory enough.
            Why::KeyLookAheadFull { .. }
            | Why::KeyQueuesFull { .. }
            | Why::RetriesFull { .. }
            | Why::MemoryFull { .. }
            | Why::WaitCycle { .. } => false,
            // These describe the shard, its disk or the state of a consumer, which the program cannot see.
            _ => true,
        }
    }
}

impl Checker for Reports {
    fn probe(&mut self, moment: &Moment, history: &History<'_>, process: &mut Process<'_>) {
        if !matches!(moment, Moment::Rested { .. }) {
            return;
        }
        let (from, metrics) = (process.now(), process.engine.begin_metrics());
        let (metrics, explanations) = (process.wait(metrics).unwrap(), process.explain());
        let (times, page) = ([from, process.now()], metrics.to_prometheus());
        for sub in (0..history.subs.len()).filter(|&it| history.plan.subs[it].is_pool()) {
            let name = history.plan.sub_name(sub);
            for (partition, topic) in process.parts_of(sub).iter().enumerate() {
                let mut subs = (metrics.topics().filter(|it| it.name == topic.name()))
                    .flat_map(|it| &it.subscriptions);
                let truth = Truth {
                    has_neighbour: subs.any(|it| it.name == name && it.consumers.len() > 1),
                    ..Truth::of(sub, partition, times, history)
                };
                let is_own =
                    |it: &&Explanation| it.topic == topic.name() && it.subscription == name;
                for reason in explanations
                    .iter()
                    .filter(is_own)
                    .flat_map(|it| &it.reasons)
                {
                    assert!(
                        truth.allows(&reason.why, sub, history),
                        "s{sub}/{partition} reports {reason:?} for {truth:?}"
                    );
                }
                let series = |it: &str| {
                    let prefix = format!(
                        r#"pelton_subscription_{it}{{topic="{}",subscription="{name}"}} "#,
                        topic.name()
                    );
                    page.lines()
                        .find_map(|it| it.strip_prefix(&prefix)?.parse::<f64>().ok())
                };
                // A topic that is moving can be missing.
                let Some((running, age)) =
                    series("running_jobs").zip(series("oldest_due_age_seconds"))
                else {
                    continue;
                };
                let ([least, most], age) = (truth.running_messages, Duration::from_secs_f64(age));
                let keys = metrics
                    .subscription(topic.name(), &name)
                    .and_then(|it| it.keyed_pool);
                assert!(
                    (least..=most).contains(&(running as u64))
                        && (truth.age[0]..=truth.age[1] + Duration::from_millis(2)).contains(&age)
                        && keys.is_none_or(|it| it.queued_jobs <= truth.waiting
                            && it.throttled_keys <= it.waiting_keys
                            && it.waiting_keys <= truth.waiting_by_key.len() as u64),
                    "s{sub}/{partition} reports {running} running, the age {age:?} and {keys:?} for {truth:?}"
                );
            }
        }
    }
}
