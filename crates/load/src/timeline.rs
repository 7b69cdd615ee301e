//! Cuts a run into intervals of a second, for progress lines, interval logs and plots.

use std::mem;

use crossbeam_channel::Sender;
use pelton::threading::Clock;
use pelton_metrics::{Histogram, Summary};

use crate::{DIGITS, units};

const INTERVAL_NS: u64 = 1_000_000_000;

/// The figures of one interval.
#[derive(Clone, Copy, Debug)]
pub struct Point {
    /// The start, in seconds since the measurement began.
    pub start_s: f64,
    /// The length in seconds.
    pub seconds: f64,
    /// The seconds of it with load, which leaves out drains. Rates cover only these.
    pub loaded_s: f64,
    /// Messages published.
    pub sent: u64,
    /// Messages that consumers received under load.
    pub received: u64,
    /// Messages at its end that a subscription has yet to ack, counted once for each.
    pub backlog: u64,
    /// Latency of the messages that consumers received.
    pub end_to_end: Summary,
    /// Latency of the receipts.
    pub receipt: Summary,
}

impl Point {
    /// Returns false for the remainder at the end of a run and for a drain, whose rates mean little.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.seconds >= 0.5 && self.loaded_s >= 0.25
    }

    pub(crate) fn end_s(&self) -> f64 {
        self.start_s + self.seconds
    }

    pub(crate) fn sent_per_s(&self) -> f64 {
        self.per_s(self.sent)
    }

    pub(crate) fn received_per_s(&self) -> f64 {
        self.per_s(self.received)
    }

    fn per_s(&self, messages: u64) -> f64 {
        match self.loaded_s > 0.0 {
            true => messages as f64 / self.loaded_s,
            false => 0.0,
        }
    }

    /// Formats a progress line.
    #[must_use]
    pub fn line(&self) -> String {
        let latency = |ns: Option<u64>| ns.map_or_else(|| "-".into(), units::duration);
        let max = (self.end_to_end.count > 0).then_some(self.end_to_end.max);
        format!(
            "{:>4.0} s  sent {:>12}  received {:>12}  backlog {:>7}  p50 {:>7}  p99 {:>7}  max {:>7}",
            self.end_s(),
            units::rate(self.sent_per_s(), "msg"),
            units::rate(self.received_per_s(), "msg"),
            units::count(self.backlog),
            latency(self.end_to_end.p50),
            latency(self.end_to_end.p99),
            latency(max),
        )
    }
}

/// An interval with its histograms.
#[derive(Debug)]
pub struct Interval {
    /// The name of its group, if the run has several.
    pub group: Option<String>,
    /// Its figures.
    pub point: Point,
    /// Its end, in Unix milliseconds.
    pub ended_unix_ms: u64,
    /// See [`Point::end_to_end`].
    pub end_to_end: Histogram,
    /// See [`Point::receipt`].
    pub receipt: Histogram,
}

/// Totals of a run so far.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Totals {
    pub(crate) published: u64,
    pub(crate) backlog: u64,
}

/// Collects the current interval. Formatting and writing it is left to the receiver of `intervals`,
/// so that the load generator does not pause for that.
#[derive(Debug)]
pub(crate) struct Timeline {
    clock: Clock,
    intervals: Option<Sender<Interval>>,
    group: Option<String>,
    /// When the measurement began, or `None` during the warm-up.
    origin_ns: Option<u64>,
    started_ns: u64,
    ends_ns: u64,
    published_before: u64,
    /// The current interval's time and deliveries under load, up to the last pause.
    loaded: (u64, u64),
    /// The time and the interval's deliveries when the load resumed, or `None` during a pause.
    resumed: Option<(u64, u64)>,
    end_to_end: Histogram,
    receipt: Histogram,
    points: Vec<Point>,
}

impl Timeline {
    pub(crate) fn new(intervals: Option<Sender<Interval>>, group: Option<String>) -> Timeline {
        Timeline {
            clock: Clock::new(),
            intervals,
            group,
            origin_ns: None,
            started_ns: 0,
            ends_ns: u64::MAX,
            published_before: 0,
            loaded: (0, 0),
            resumed: None,
            end_to_end: Histogram::unbounded(DIGITS),
            receipt: Histogram::unbounded(DIGITS),
            points: Vec::new(),
        }
    }

    /// Starts the first interval, unless that has happened, and ends a pause.
    pub(crate) fn start(&mut self, totals: Totals) {
        if self.origin_ns.is_none() {
            self.started_ns = self.clock.now_ns();
            self.origin_ns = Some(self.started_ns);
            self.ends_ns = self.started_ns + INTERVAL_NS;
            self.published_before = totals.published;
            self.end_to_end.clear();
            self.receipt.clear();
            self.loaded = (0, 0);
            self.resumed = Some((self.started_ns, 0));
        }
        self.resume();
    }

    /// Records that the load has stopped. What follows counts for latencies, but not for rates.
    pub(crate) fn pause(&mut self) {
        self.pause_at(self.clock.now_ns());
    }

    /// Returns whether there was load.
    fn pause_at(&mut self, now_ns: u64) -> bool {
        let Some((since_ns, received)) = self.resumed.take() else {
            return false;
        };
        self.loaded.0 += now_ns.saturating_sub(since_ns);
        self.loaded.1 += self.end_to_end.count() - received;
        true
    }

    pub(crate) fn resume(&mut self) {
        if self.resumed.is_none() {
            self.resumed = Some((self.clock.now_ns(), self.end_to_end.count()));
        }
    }

    #[inline]
    pub(crate) fn record_deliveries(&mut self, latency_ns: u64, messages: u64) {
        self.end_to_end.record_n(latency_ns, messages);
    }

    pub(crate) fn record_receipt(&mut self, latency_ns: u64) {
        self.receipt.record(latency_ns);
    }

    /// Returns when [`Timeline::cut`] is due.
    #[inline]
    pub(crate) fn ends_ns(&self) -> u64 {
        self.ends_ns
    }

    /// Ends the current interval.
    #[cold]
    pub(crate) fn cut(&mut self, totals: Totals) {
        let Some(origin_ns) = self.origin_ns else {
            return;
        };
        let now_ns = self.clock.now_ns().max(self.started_ns + 1);
        let started_ns = mem::replace(&mut self.started_ns, now_ns);
        // Interval boundaries stay on whole seconds, and a late one is not followed by a sliver.
        self.ends_ns =
            origin_ns + (now_ns - origin_ns + INTERVAL_NS / 2).next_multiple_of(INTERVAL_NS);
        self.resumed = self.pause_at(now_ns).then_some((now_ns, 0));
        let (loaded_ns, received) = mem::take(&mut self.loaded);
        let point = Point {
            start_s: (started_ns - origin_ns) as f64 / 1e9,
            seconds: (now_ns - started_ns) as f64 / 1e9,
            loaded_s: loaded_ns as f64 / 1e9,
            received,
            sent: totals.published - mem::replace(&mut self.published_before, totals.published),
            backlog: totals.backlog,
            end_to_end: self.end_to_end.summary(),
            receipt: self.receipt.summary(),
        };
        self.points.push(point);
        let interval = Interval {
            group: self.group.clone(),
            point,
            ended_unix_ms: self.clock.wall_ms(),
            end_to_end: mem::replace(&mut self.end_to_end, Histogram::unbounded(DIGITS)),
            receipt: mem::replace(&mut self.receipt, Histogram::unbounded(DIGITS)),
        };
        if let Some(intervals) = &self.intervals {
            let _ = intervals.send(interval);
        }
    }

    /// Ends the measurement and returns its intervals.
    pub(crate) fn finish(&mut self, totals: Totals) -> Vec<Point> {
        if self.end_to_end.count() + self.receipt.count() > 0 {
            self.cut(totals);
        }
        self.origin_ns = None;
        self.ends_ns = u64::MAX;
        mem::take(&mut self.points)
    }
}
