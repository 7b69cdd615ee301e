//! The slowest recent messages of a shard, for the flight recorder.
//!
//! Messages compete only with those of the same cause and minute. So the many that have waited behind
//! a slow job do not displace it, and one incident does not hide the next.

use crate::api::SlowMessage;

const MINUTE_NS: u64 = 60_000_000_000;
const MINUTES_KEPT: u64 = 10;
const KEPT_PER_CAUSE: usize = 16;

#[derive(Debug)]
pub(crate) struct Slowest {
    /// Each with the minute in which it was added, oldest first.
    all: Vec<(u64, SlowMessage)>,
}

impl Slowest {
    /// Shorter stages are not recorded.
    pub(crate) const SLOW_NS: u64 = 1_000_000;

    pub(crate) fn new() -> Slowest {
        // With room for four causes, a usual load allocates nothing later.
        let all = Vec::with_capacity(4 * KEPT_PER_CAUSE * (MINUTES_KEPT as usize + 1));
        Slowest { all }
    }

    pub(crate) fn add(&mut self, new: SlowMessage, now_ns: u64) {
        let minute = now_ns / MINUTE_NS;
        let (mut rivals, mut fastest) = (0, None::<&mut SlowMessage>);
        let current = self.all.iter_mut().rev().take_while(|it| it.0 == minute);
        for (_, old) in current.filter(|it| it.1.stage == new.stage) {
            // A long job can be both sampled and found by a look.
            if (old.position, &old.topic, &old.subscription)
                == (new.position, &new.topic, &new.subscription)
            {
                if (old.is_job, old.took_ns) < (new.is_job, new.took_ns) {
                    *old = new;
                }
                return;
            }
            if old.is_job != new.is_job {
                continue;
            }
            rivals += 1;
            if fastest.as_ref().is_none_or(|it| old.took_ns < it.took_ns) {
                fastest = Some(old);
            }
        }
        if rivals < KEPT_PER_CAUSE {
            self.all.drain(..self.expired(now_ns));
            self.all.push((minute, new));
        } else if let Some(fastest) = fastest.filter(|it| it.took_ns < new.took_ns) {
            *fastest = new;
        }
    }

    fn expired(&self, now_ns: u64) -> usize {
        (self.all).partition_point(|it| it.0 + MINUTES_KEPT < now_ns / MINUTE_NS)
    }

    pub(crate) fn recent(&self, now_ns: u64) -> Vec<SlowMessage> {
        let recent = &self.all[self.expired(now_ns)..];
        recent.iter().map(|it| it.1.clone()).collect()
    }
}
