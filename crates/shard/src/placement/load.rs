//! Samples a shard's load per topic for the balancer.
//!
//! Busy time is measured per turn, because a clock read per entry would cost more than the entry.
//! Handler time is known per topic; the rest is apportioned by entries and bytes.

use std::cmp::Reverse;
use std::hash::{DefaultHasher, Hash, Hasher};

use pelton_balance::{Round, ShardId, UnitId, Window};
use pelton_broker::TopicLoad;
use pelton_rings::DATA_LANE_SLOTS;

use crate::stats::ShardLoad;

/// A sample lists only this many of the busiest topics. The rest counts as immovable load.
const TOPICS_MAX: usize = 1_000;

/// The fixed cost of an entry, expressed in bytes copied.
const ENTRY_BYTES: u64 = 512;

/// The assumed cost of copying a byte to another log: a disk that writes 500 MB/s.
const COPY_NS_PER_BYTE: u64 = 2;
/// A topic is worth moving if its work in this many rounds exceeds the cost of the copy.
const PAYBACK_ROUNDS: u64 = 10;

/// Returns a topic's id in the balancer, which is the same on every shard.
fn unit_of(topic: &str) -> UnitId {
    // `DefaultHasher::new` uses fixed keys.
    let mut hasher = DefaultHasher::new();
    topic.hash(&mut hasher);
    UnitId(hasher.finish())
}

/// The load accumulated since the last sample.
#[derive(Debug)]
pub(crate) struct LoadWindow {
    window: Window,
    /// The time of the last update. `busy_ns` is the shard's total busy time at that point.
    filled_ns: u64,
    busy_ns: u64,
    /// The shard's total busy time when the window opened.
    opened_busy_ns: u64,
    /// Depth of the data lane at the last update.
    depth: u64,
}

impl LoadWindow {
    pub(crate) fn new(now_ns: u64) -> LoadWindow {
        LoadWindow {
            window: Window::default(),
            filled_ns: now_ns,
            busy_ns: 0,
            opened_busy_ns: 0,
            depth: 0,
        }
    }

    /// Extends the window to `now_ns` at the previous lane depth, then records the new depth.
    pub(crate) fn fill(&mut self, now_ns: u64, busy_ns: u64, depth: usize) {
        let wall_ns = now_ns.saturating_sub(self.filled_ns);
        let since_ns = busy_ns.saturating_sub(self.busy_ns);
        self.window.turn(wall_ns, since_ns, self.depth);
        (self.filled_ns, self.busy_ns) = (now_ns, busy_ns);
        self.depth = depth as u64;
    }

    /// Records that the lane is empty because the shard is going idle.
    #[inline]
    pub(crate) fn idle(&mut self, now_ns: u64, busy_ns: u64) {
        if self.depth > 0 {
            self.fill(now_ns, busy_ns, 0);
        }
    }

    /// Discards the accumulated load.
    pub(crate) fn restart(&mut self) {
        self.window = Window::default();
        self.opened_busy_ns = self.busy_ns;
    }

    /// Returns the sample, with busy time apportioned to the active topics, and restarts.
    pub(crate) fn close(&mut self, shard: u32, round: Round, loads: Vec<TopicLoad>) -> ShardLoad {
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
        let mut sample = self.window.close(ShardId(shard), round, capacity, None);
        for (busy_ns, load) in &loads {
            if load.is_pinned || load.move_bytes * COPY_NS_PER_BYTE > busy_ns * PAYBACK_ROUNDS {
                let unit = unit_of(&load.name);
                sample
                    .units
                    .iter_mut()
                    .for_each(|it| it.pinned |= it.unit == unit);
            }
        }
        self.restart();
        let named = |(_, load): (u64, TopicLoad)| (unit_of(&load.name), load.name);
        ShardLoad {
            sample,
            topics: loads.into_iter().map(named).collect(),
            has_memory_messages: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_whose_copy_costs_more_than_its_work_is_not_movable() {
        let load = |name: &str, move_bytes| TopicLoad {
            name: name.to_owned(),
            entries: 1,
            move_bytes,
            ..TopicLoad::default()
        };
        let mut window = LoadWindow::new(0);
        window.fill(1_000_000_000, 40_000_000, 0);
        let loads = vec![load("small", 1 << 20), load("large", 200 << 20)];
        let units = window.close(0, 1, loads).sample.units;
        let pinned = units.iter().filter(|it| it.pinned).map(|it| it.unit);
        assert_eq!(Vec::from_iter(pinned), [unit_of("large")]);
    }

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
    fn busy_time_is_apportioned_by_entries_and_bytes() {
        let mut window = LoadWindow::new(100 * MS);
        window.fill(600 * MS, 400 * MS, 0);
        window.fill(1_100 * MS, 800 * MS, 0);
        let by_entries = topic("a", 3_000, 0);
        let by_bytes = topic("b", 0, 1_000 * ENTRY_BYTES);
        let load = window.close(3, 7, vec![by_entries, by_bytes]);
        assert_eq!((load.sample.shard, load.sample.as_of), (ShardId(3), 7));
        assert_eq!(load.sample.report().score, 80.0);
        assert_eq!(loads(&load), [("a", 60.0), ("b", 20.0)]);
        // The next window starts empty.
        window.fill(1_200 * MS, 810 * MS, 0);
        let load = window.close(3, 8, vec![topic("b", 1, 0)]);
        assert_eq!(load.sample.report().score, 10.0);
        assert_eq!(loads(&load), [("b", 10.0)]);
    }

    #[test]
    fn handler_time_is_attributed_to_its_topic() {
        let mut window = LoadWindow::new(0);
        window.fill(1_000 * MS, 600 * MS, 0);
        let slow = TopicLoad {
            handled_ns: 400 * MS,
            ..topic("slow", 10, 0)
        };
        let load = window.close(0, 1, vec![slow, topic("many", 90, 0)]);
        assert_eq!(loads(&load), [("many", 18.0), ("slow", 42.0)]);
    }

    #[test]
    fn restart_discards_earlier_load() {
        let mut window = LoadWindow::new(0);
        window.fill(900 * MS, 900 * MS, 10_000);
        window.restart();
        window.idle(950 * MS, 900 * MS);
        window.fill(1_000 * MS, 920 * MS, 0);
        let load = window.close(0, 1, vec![topic("a", 1, 0)]);
        assert_eq!(
            (load.sample.wall_ns, load.sample.busy_ns),
            (100 * MS, 20 * MS)
        );
    }

    #[test]
    fn sample_lists_only_the_busiest_topics() {
        let mut window = LoadWindow::new(0);
        window.fill(1_000 * MS, 1_000 * MS, 0);
        let small = (0..TOPICS_MAX as u64).map(|i| topic(&i.to_string(), 1, 0));
        let all = small.chain([topic("large", TOPICS_MAX as u64, 0)]);
        let load = window.close(0, 1, all.collect());
        assert_eq!(load.topics.len(), TOPICS_MAX);
        let report = load.sample.report();
        let movable: f64 = report.units.iter().map(|unit| unit.load).sum();
        assert!((report.score - 100.0).abs() < 0.01);
        assert!((99.9..100.0).contains(&movable), "{movable}");
        assert!(loads(&load).contains(&("large", 50.0)));
    }
}
