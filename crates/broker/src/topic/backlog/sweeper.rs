//! Decides when to [sweep](super::sweep) the memory topics in which acked entries lie behind an unacked one.
//!
//! A topic is first swept when a send finds the shard's backlog full. Until then it keeps those entries,
//! so a seek or a reader still finds them. Further sweeps follow on a timer, for as long as the topic has
//! holes and they free more. So the backlog does not fill up again and stop the producers each time, and
//! new entries reuse the buffers that were just freed.

use std::sync::Arc;

use pelton_ordered::OrderedMap;
use pelton_storage::{Durability, Log, Overhead};

use super::sweep::Sweep;
use crate::api::TopicId;
use crate::context::Ctx;
use crate::scheduler::{Deadline, Timer};
use crate::subscription::{Subscription, Subscriptions};
use crate::topic::Topic;

/// While sends wait, the shard examines this many further topics once in each interval.
const SEARCH_TOPICS_MAX: usize = 256;
const SEARCH_INTERVAL_NS: u64 = 1_000_000;

/// A topic is swept only if acks have passed over this part of its bytes. Workers ack a little out of order
/// all the time, and trimming frees those entries soon without a copy.
const PASSED_DIVISOR: u64 = 8;
/// So many acked entries, or bytes of them, are enough however long the unread backlog is. Workers whose jobs
/// wait to send follow-ups ack nothing more, so they might never reach a part of that backlog.
const PASSED_ENTRIES_ENOUGH: u64 = 1_024;
const PASSED_BYTES_ENOUGH: u64 = 1 << 20;

/// A buffer is copied if that frees this part of its memory.
const GAIN_DIVISOR: u64 = 4;

/// The pause after a sweep, and what each unit of its lasting work adds. The second is several times what
/// that work takes, so sweeps get only a small part of the shard's time however many entries wait.
const PAUSE_NS_MIN: u64 = 1_000_000;
const PAUSE_NS_PER_WORK: u64 = 50;
/// A sweep that no send waits for begins later, by this much and by this multiple of the pause for its work.
/// Each sweep visits all entries that stay and copies the newest once more, so fewer and larger ones cost less.
const UNHURRIED_NS: u64 = 4_000_000;
const UNHURRIED_WORK_FACTOR: u64 = 32;

/// Each sweep that frees nothing doubles the pause. After this many in a row, only a shortage starts another.
const IDLE_SWEEPS_MAX: u32 = 6;
/// The part of the pause that depends on the work doubles only this often, since sends may be waiting.
const WORK_DOUBLINGS_MAX: u32 = 2;

/// The sweeps of a shard's topics.
#[derive(Debug, Default)]
pub(in crate::topic) struct Sweeper {
    /// The topics that have been swept.
    schedules: OrderedMap<TopicId, Schedule>,
    /// The name after which the search for such topics continues, and the earliest time for that.
    searched_to: Arc<str>,
    search_ns: u64,
}

#[derive(Debug, Default)]
struct Schedule {
    timer: Deadline,
    /// The end of the pause after the last sweep.
    not_before_ns: u64,
    /// The number of sweeps since the last one that freed something.
    idle_sweeps: u32,
    /// The sweep that is running, or else the next.
    progress: Progress,
}

#[derive(Debug, Default)]
struct Progress {
    next: u64,
    /// Whether a send has found the backlog full since the last sweep.
    is_for_shortage: bool,
    has_freed: bool,
    lasting_work: u64,
}

impl Schedule {
    /// Ends a sweep. Returns when the next one is due even without a shortage, or `u64::MAX`.
    fn finish(&mut self, now_ns: u64) -> u64 {
        let progress = std::mem::take(&mut self.progress);
        self.idle_sweeps = match progress.has_freed {
            true => 0,
            false => IDLE_SWEEPS_MAX.min(self.idle_sweeps + 1),
        };
        let work_ns = progress.lasting_work * PAUSE_NS_PER_WORK;
        self.not_before_ns = now_ns
            + (PAUSE_NS_MIN << self.idle_sweeps)
            + (work_ns << self.idle_sweeps.min(WORK_DOUBLINGS_MAX));
        match self.idle_sweeps < IDLE_SWEEPS_MAX {
            true => self.not_before_ns + UNHURRIED_NS + UNHURRIED_WORK_FACTOR * work_ns,
            false => u64::MAX,
        }
    }
}

impl Sweeper {
    /// Schedules sweeps because a send to the topic `waiting` has found the backlog full. Other topics may
    /// hold that memory, so it also examines the next few that `topics_after` lists after a name.
    ///
    /// The shard retries a waiting send at least every millisecond, which calls this again. The shared
    /// tails must be closed.
    pub(in crate::topic) fn on_shortage<'a, I: Iterator<Item = &'a Topic>>(
        &mut self,
        waiting: &Topic,
        topics_after: impl FnOnce(&str) -> I,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        self.consider(waiting, subs, cx);
        if cx.now.mono_ns < self.search_ns {
            return;
        }
        self.search_ns = cx.now.mono_ns + SEARCH_INTERVAL_NS;
        let mut topics = topics_after(&std::mem::take(&mut self.searched_to)).peekable();
        let mut last = waiting;
        for topic in topics.by_ref().take(SEARCH_TOPICS_MAX) {
            self.consider(topic, subs, cx);
            last = topic;
        }
        if topics.peek().is_some() {
            self.searched_to = Arc::clone(&last.info.name);
        }
    }

    fn consider(&mut self, topic: &Topic, subs: &mut Subscriptions, cx: &mut Ctx) {
        if topic.info.durability != Durability::Memory {
            return;
        }
        // A topic within its headroom would free nothing for the others.
        let passed = Passed::find(topic.subs_in(subs), &cx.log);
        let Some(passed) = passed.filter(|_| !topic.is_within_reserve(subs, &cx.log)) else {
            return;
        };
        for &id in &topic.subs {
            if subs[id].is_lossy() {
                passed.cut_lossy(&mut subs[id], cx);
            }
        }
        let schedule = self.schedules.entry(topic.info.id).or_default();
        schedule.progress.is_for_shortage = true;
        let at_ns = schedule.not_before_ns.max(cx.now.mono_ns);
        if schedule.timer.at() > at_ns + 1 {
            (cx.scheduler.timers).set(Timer::Sweep(topic.info.id), &mut schedule.timer, at_ns);
        }
    }

    /// Takes the next step of a topic's sweep.
    pub(in crate::topic) fn on_timer(
        &mut self,
        topic: &Topic,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        let (id, slot, now_ns) = (topic.info.id, topic.info.slot, cx.now.mono_ns);
        let Some(schedule) = self.schedules.get_mut(&id) else {
            return;
        };
        (cx.scheduler.timers).cancel(Timer::Sweep(id), &mut schedule.timer);
        let progress = &mut schedule.progress;
        if !progress.is_for_shortage && cx.log.holes_end(slot) <= cx.log.first(slot) {
            // The entries that waited are gone, and trimming is enough again.
            *progress = Progress::default();
            return;
        }
        let end = Passed::find(topic.subs_in(subs), &cx.log).map_or(0, |it| it.end);
        let in_use = topic.subs_in(subs).map(|it| it.in_use_from(cx));
        let keepers = topic.subs_in(subs).filter(|it| it.is_keeper());
        let sweep = Sweep {
            keepers: &Vec::from_iter(keepers.map(|it| it.info().id)),
            thinning: None,
            end: in_use.chain(topic.retained.pinned()).fold(end, u64::min),
            honors_retention: !progress.is_for_shortage,
            gain_divisor: GAIN_DIVISOR,
            // The bound of a view assumes that a copy of a value never counts for more than that.
            overhead: match topic.continuous_view(subs, &cx.log) {
                Some(_) => Overhead::Nominal,
                None => Overhead::Actual,
            },
        };
        let step = sweep.step(topic, progress.next, subs, cx);
        progress.has_freed |= step.has_freed;
        progress.lasting_work += step.lasting_work;
        let at_ns = match step.next {
            Some(next) => {
                progress.next = next;
                // A timer that is due at once would fire again in this turn.
                now_ns + 1
            }
            None => schedule.finish(now_ns),
        };
        (cx.scheduler.timers).set(Timer::Sweep(id), &mut schedule.timer, at_ns);
    }

    /// Forgets a topic that is deleted or moves away.
    pub(in crate::topic) fn remove(&mut self, id: TopicId, cx: &mut Ctx) {
        if let Some(mut schedule) = self.schedules.remove(&id) {
            (cx.scheduler.timers).cancel(Timer::Sweep(id), &mut schedule.timer);
        }
    }
}

/// The stretch of a topic from its oldest unacked entry to where a lossless subscription has not got yet.
///
/// Feeds and compacted views have other ways to free memory, so only lossless subscriptions call for a sweep.
struct Passed {
    end: u64,
    /// The most entries that one of those subscriptions has been given and has not acked.
    waiting: u64,
}

impl Passed {
    /// Returns `None` if a sweep is not worth it.
    fn find<'a>(subs: impl Iterator<Item = &'a Subscription>, log: &Log) -> Option<Passed> {
        let (mut oldest, mut end, mut waiting) = (None::<&Subscription>, u64::MAX, 0);
        for sub in subs.filter(|it| it.is_lossless()) {
            let window = sub.cursor().window();
            oldest = oldest.filter(|it| it.floor() <= sub.floor()).or(Some(sub));
            end = end.min(window.end());
            waiting = waiting.max(window.end() - window.floor() - window.acked_entries());
        }
        let oldest = oldest.filter(|it| it.cursor().window().acked_entries() > 0)?;
        let bytes_from = |ordinal| log.bytes_from(oldest.info().topic.slot, ordinal);
        let all = bytes_from(oldest.floor());
        let (passed, acked) = (
            all - bytes_from(end),
            oldest.cursor().window().acked_entries(),
        );
        let entry_bytes = passed / end.saturating_sub(oldest.floor()).max(1);
        let is_worth_it = passed >= all / PASSED_DIVISOR
            || acked >= PASSED_ENTRIES_ENOUGH
            || acked * entry_bytes >= PASSED_BYTES_ENOUGH;
        is_worth_it.then_some(Passed { end, waiting })
    }

    /// Halves the unread entries of a lossy subscription in this stretch, if they exceed its share of memory.
    ///
    /// The shard counts all that follows the oldest entry of a lossless subscription as lossless. So a lossy
    /// one that has stalled there would never be cut, and would hold up the producers.
    fn cut_lossy(&self, sub: &mut Subscription, cx: &mut Ctx) {
        let (slot, unread) = (sub.info().topic.slot, sub.cursor().window().end()..self.end);
        let bytes_from = |ordinal| cx.log.memory_bytes_from(slot, ordinal);
        let bytes = bytes_from(unread.start).saturating_sub(bytes_from(unread.end));
        let holders = cx.scheduler.share_holders.len().max(1) as u64;
        // Dropping frees nothing if the lossless subscriptions need those entries too.
        if bytes > cx.log.backlog_max().lossy_share() / holders
            && unread.end - unread.start > 2 * self.waiting
        {
            sub.drop_before(unread.start.midpoint(unread.end), cx);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweeps_that_free_nothing_become_rarer_and_then_stop() {
        let mut schedule = Schedule::default();
        let due_ms = [(); 7].map(|()| schedule.finish(0).checked_add(1).map(|it| it / 1_000_000));
        assert_eq!(due_ms[..5], [6, 8, 12, 20, 36].map(Some));
        assert_eq!(due_ms[5..], [None, None]);
        (schedule.progress.has_freed, schedule.progress.lasting_work) = (true, 20_000);
        assert_eq!(schedule.finish(0), 38_000_000);
        assert_eq!(schedule.not_before_ns, 2_000_000);
    }
}
