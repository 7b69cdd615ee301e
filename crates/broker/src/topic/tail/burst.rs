//! Lets a producer of a `Written` topic finish a burst that it will end with a flush.
//!
//! An append notifies the shard unless that is writing. If the two threads share a CPU, the shard takes it at once,
//! writes that one entry and parks, and the next append does the same. Nothing in those entries tells a burst from a
//! paced stream, but the producer's last flush does. So if that has covered a stream of entries, the shard writes the
//! first ones after it at once, and then stops watching the tail. The next flush notifies it, as does any wait for
//! a receipt.
//!
//! If neither comes in a moment, a timer finds the entries. Ever more flushes then have to pass before the next try.
//!
//! Without this, a producer that flushes after every 100 messages makes the shard sleep and wake twice as often.

use pelton_metrics::Counter;
use pelton_storage::SharedTail;

use crate::api::TopicId;
use crate::context::Ctx;
use crate::scheduler::{BACKOFF_MAX, Deadline, Timer};

/// The longest that an entry waits for a flush. A producer can append a thousand small ones in that time.
const FLUSH_WAIT_NS: u64 = 100_000;

#[derive(Debug, Default)]
pub(super) struct Bursts {
    /// The end of the entries that a producer has last waited for.
    awaited: u64,
    state: State,
    deadline: Deadline,
    /// The flushes that have to pass before the next try, and their number after the last one that has failed.
    skipped_flushes: u16,
    backoff: u16,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Unexpected,
    Expected,
    /// The first entries are written, and the others wait for a flush until this time.
    UnderWay(u64),
}

impl Bursts {
    /// Returns whether the shard will learn of further appends without watching. All entries so far must be written.
    pub(super) fn is_under_way(&mut self, tail: &SharedTail, topic: TopicId, cx: &mut Ctx) -> bool {
        let (awaited, now_ns) = (tail.awaited(), cx.now.mono_ns);
        if let State::UnderWay(until_ns) = self.state {
            // A flush that writes its own entries does not notify the shard, which then finds it with the timer.
            if awaited != self.awaited {
                self.backoff = 0;
            } else if now_ns >= until_ns {
                self.backoff = (2 * self.backoff).clamp(1, BACKOFF_MAX);
                (self.state, self.skipped_flushes) = (State::Unexpected, self.backoff);
            }
        }
        if awaited != self.awaited {
            let entries = awaited.saturating_sub(std::mem::replace(&mut self.awaited, awaited));
            let is_stream =
                (cx.scheduler.tails.opening_entries).is_some_and(|it| entries >= it.into());
            self.state = match is_stream && self.skipped_flushes == 0 {
                true => State::Expected,
                false => State::Unexpected,
            };
            self.skipped_flushes = self.skipped_flushes.saturating_sub(1);
        }
        if self.state == State::Expected && tail.watermark().is_some_and(|it| it.end() > awaited) {
            self.state = State::UnderWay(now_ns + FLUSH_WAIT_NS);
            cx.metrics.count(Counter::BurstsAwaited);
        }
        let until_ns = match self.state {
            State::UnderWay(until_ns) => until_ns,
            _ => u64::MAX,
        };
        (cx.scheduler.timers).set(Timer::EndBurst(topic), &mut self.deadline, until_ns);
        until_ns != u64::MAX
    }

    /// Forgets a topic that leaves the scheduler.
    pub(super) fn cancel(&mut self, topic: TopicId, cx: &mut Ctx) {
        (cx.scheduler.timers).cancel(Timer::EndBurst(topic), &mut self.deadline);
        *self = Bursts::default();
    }
}
