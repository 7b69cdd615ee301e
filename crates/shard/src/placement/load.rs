//! The load of a shard, sampled for whoever balances: the window between two samples, and which topics
//! had the shard do what.
//!
//! Busy time is measured by turns, for all topics together: a clock read for each entry would cost more
//! than the entry. What handlers on the shard's thread took is known by topic; the rest is shared out by
//! what topics did, entries and bytes.

use std::cmp::Reverse;
use std::hash::{DefaultHasher, Hash, Hasher};

use pelton_balance::{Round, ShardId, ShardSample, UnitId, Window};
use pelton_broker::{Now, TopicLoad};
use pelton_rings::DATA_LANE_SLOTS;

use crate::turn::Shard;

/// Topics of a sample: those that did most. What the others do counts as load that cannot move.
const TOPICS_MAX: usize = 1_000;

/// An entry costs a shard as much as copying so many bytes.
const ENTRY_BYTES: u64 = 512;

/// What one shard carried since it was last asked.
#[derive(Clone, Debug, PartialEq)]
pub struct ShardLoad {
    /// The window. Its units are topics that did something.
    pub sample: ShardSample,
    /// Their names.
    pub topics: Vec<(UnitId, String)>,
}

/// The unit that a topic is for a balancer, on whatever shard it lives.
#[must_use]
pub fn unit_of(topic: &str) -> UnitId {
    // Its keys are constants, so the number is the same everywhere and always.
    let mut hasher = DefaultHasher::new();
    topic.hash(&mut hasher);
    UnitId(hasher.finish())
}

/// The window that is open.
#[derive(Debug)]
pub(crate) struct LoadWindow {
    window: Window,
    /// Up to where it is filled, and the busy time of the shard until then.
    filled_ns: u64,
    busy_ns: u64,
    /// Busy time of the shard when it was opened.
    opened_busy_ns: u64,
    /// Items in the data lane when it was last looked at.
    depth: u64,
}

impl LoadWindow {
    /// Opened at the start of the shard.
    pub(crate) fn new(now_ns: u64) -> LoadWindow {
        LoadWindow {
            window: Window::default(),
            filled_ns: now_ns,
            busy_ns: 0,
            opened_busy_ns: 0,
            depth: 0,
        }
    }

    /// Fills it up to now. The lane was as deep as the last look found it, and is so deep now.
    pub(crate) fn fill(&mut self, now_ns: u64, busy_ns: u64, depth: usize) {
        let wall_ns = now_ns.saturating_sub(self.filled_ns);
        let since_ns = busy_ns.saturating_sub(self.busy_ns);
        self.window.turn(wall_ns, since_ns, self.depth);
        (self.filled_ns, self.busy_ns) = (now_ns, busy_ns);
        self.depth = depth as u64;
    }

    /// The lane is empty from now on, as the shard goes idle.
    #[inline]
    pub(crate) fn idle(&mut self, now_ns: u64, busy_ns: u64) {
        if self.depth > 0 {
            self.fill(now_ns, busy_ns, 0);
        }
    }

    /// Forgets what it has: a topic came or went, and what was measured with it, or without, says nothing
    /// about the shard as it is now (rule B1.1).
    fn restart(&mut self) {
        self.window = Window::default();
        self.opened_busy_ns = self.busy_ns;
    }

    /// The sample, with busy time shared out to the topics that did something. Opens the next window.
    fn close(&mut self, (shard, round): (u32, Round), loads: Vec<TopicLoad>) -> ShardLoad {
        let work = |load: &TopicLoad| load.entries * ENTRY_BYTES + load.bytes_in + load.bytes_out;
        let all_work = loads.iter().map(work).sum::<u64>().max(1);
        let handled_ns: u64 = loads.iter().map(|load| load.handled_ns).sum();
        let shared_ns = (self.busy_ns - self.opened_busy_ns).saturating_sub(handled_ns);
        let busy_ns = |load: &TopicLoad| {
            let share = u128::from(shared_ns) * u128::from(work(load)) / u128::from(all_work);
            load.handled_ns + share as u64
        };
        let mut loads: Vec<_> = loads
            .into_iter()
            .map(|load| (busy_ns(&load), load))
            .collect();
        if loads.len() > TOPICS_MAX {
            loads.select_nth_unstable_by_key(TOPICS_MAX, |(busy_ns, _)| Reverse(*busy_ns));
            loads.truncate(TOPICS_MAX);
        }
        for (busy_ns, load) in &loads {
            self.window
                .work(unit_of(&load.name), *busy_ns, load.bytes_out);
        }
        let capacity = DATA_LANE_SLOTS as u64;
        let sample = self.window.close(ShardId(shard), round, capacity, None);
        self.restart();
        let named = |(_, load): (u64, TopicLoad)| (unit_of(&load.name), load.name);
        ShardLoad {
            sample,
            topics: loads.into_iter().map(named).collect(),
        }
    }
}

impl Shard {
    /// Ends the window that is open, and says what was in it.
    pub(crate) fn take_load(&mut self, round: Round, now: Now) -> ShardLoad {
        self.fill_load(now);
        let loads = self.broker.take_loads();
        self.load.close((self.shared.index, round), loads)
    }

    pub(crate) fn fill_load(&mut self, now: Now) {
        let (_, data) = self.inbox.depths();
        self.load.fill(now.mono_ns, self.watch.busy_ns(), data);
    }

    /// For whoever moves topics: one has come to this shard, or has left it.
    pub(crate) fn restart_load(&mut self, now: Now) {
        self.fill_load(now);
        let _of_before = self.broker.take_loads();
        self.load.restart();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn topic(name: &str, entries: u64, bytes: u64) -> TopicLoad {
        TopicLoad {
            name: name.to_owned(),
            entries,
            bytes_in: bytes,
            ..TopicLoad::default()
        }
    }

    fn loads(load: &ShardLoad) -> Vec<(&str, f64)> {
        let report = load.sample.report();
        let load_of = |unit| {
            report
                .units
                .iter()
                .find(|found| found.unit == unit)
                .unwrap()
                .load
        };
        let topics = load.topics.iter();
        let mut named: Vec<_> = topics
            .map(|(unit, name)| (name.as_str(), load_of(*unit).round()))
            .collect();
        named.sort_unstable_by_key(|(name, _)| *name);
        named
    }

    #[test]
    fn busy_time_is_shared_out_by_entries_and_bytes() {
        let mut window = LoadWindow::new(100 * MS);
        window.fill(600 * MS, 400 * MS, 0);
        window.fill(1_100 * MS, 800 * MS, 0);
        let by_entries = topic("a", 3_000, 0);
        let by_bytes = topic("b", 0, 1_000 * ENTRY_BYTES);
        let load = window.close((3, 7), vec![by_entries, by_bytes]);
        assert_eq!((load.sample.shard, load.sample.as_of), (ShardId(3), 7));
        assert_eq!(load.sample.report().score, 80.0);
        assert_eq!(loads(&load), [("a", 60.0), ("b", 20.0)]);
        // The next one knows nothing of it.
        window.fill(1_200 * MS, 810 * MS, 0);
        let load = window.close((3, 8), vec![topic("b", 1, 0)]);
        assert_eq!(load.sample.report().score, 10.0);
        assert_eq!(loads(&load), [("b", 10.0)]);
    }

    #[test]
    fn the_time_of_a_topics_handlers_is_its_own() {
        let mut window = LoadWindow::new(0);
        window.fill(1_000 * MS, 600 * MS, 0);
        let slow = TopicLoad {
            handled_ns: 400 * MS,
            ..topic("slow", 10, 0)
        };
        let load = window.close((0, 1), vec![slow, topic("many", 90, 0)]);
        assert_eq!(loads(&load), [("many", 18.0), ("slow", 42.0)]);
    }

    #[test]
    fn nothing_measured_before_a_move_is_in_the_next_sample() {
        let mut window = LoadWindow::new(0);
        window.fill(900 * MS, 900 * MS, 10_000);
        window.restart();
        window.idle(950 * MS, 900 * MS);
        window.fill(1_000 * MS, 920 * MS, 0);
        let load = window.close((0, 1), vec![topic("a", 1, 0)]);
        assert_eq!(
            (load.sample.wall_ns, load.sample.busy_ns),
            (100 * MS, 20 * MS)
        );
    }

    #[test]
    fn of_very_many_topics_the_largest_are_named_and_the_rest_is_foreign() {
        let mut window = LoadWindow::new(0);
        window.fill(1_000 * MS, 1_000 * MS, 0);
        let small = (0..TOPICS_MAX as u64).map(|i| topic(&i.to_string(), 1, 0));
        let all = small.chain([topic("large", TOPICS_MAX as u64, 0)]);
        let load = window.close((0, 1), all.collect());
        assert_eq!(load.topics.len(), TOPICS_MAX);
        let report = load.sample.report();
        let movable: f64 = report.units.iter().map(|unit| unit.load).sum();
        assert!((report.score - 100.0).abs() < 0.01);
        assert!((99.9..100.0).contains(&movable), "{movable}");
        assert!(loads(&load).contains(&("large", 50.0)));
    }
}
