//! Verifies, times and counts delivered messages.

use pelton::Entry;
use pelton_metrics::Histogram;

use crate::DIGITS;
use crate::timeline::{Point, Timeline, Totals};
use crate::verify::Verifier;
use crate::workload::payload::{Header, is_filled};

/// Messages with consecutive sequences within an entry.
#[derive(Clone, Copy)]
struct Run {
    first: Header,
    count: u64,
}

/// The verifier and measurements of one receiving thread.
#[derive(Debug)]
pub(crate) struct Recorder {
    pub(crate) verifier: Verifier,
    message_bytes: usize,
    timeline: Timeline,
    /// Intended send time to receipt by the consumer.
    pub(crate) end_to_end: Histogram,
    /// Totals since the last [`Recorder::reset`].
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// A run of equal latencies, recorded together. Bursts share clock reads, so runs are common.
    repeated_ns: u64,
    repeated: u64,
}

impl Recorder {
    pub(crate) fn new(verifier: Verifier, message_bytes: usize, timeline: Timeline) -> Recorder {
        Recorder {
            verifier,
            message_bytes,
            timeline,
            end_to_end: Histogram::new(DIGITS),
            messages: 0,
            bytes: 0,
            repeated_ns: 0,
            repeated: 0,
        }
    }

    /// Records an entry that `consumer` received at `now_ns` and is about to ack.
    #[inline]
    pub(crate) fn entry(&mut self, consumer: usize, entry: Entry<'_>, now_ns: u64) {
        let messages = u64::from(entry.message_count());
        self.verifier.delivered_entry(consumer, messages);
        let mut run: Option<Run> = None;
        for payload in entry.messages().map(|message| message.payload) {
            self.bytes += payload.len() as u64;
            let Some(header) = Header::read(payload) else {
                self.verifier.delivered(consumer, None);
                continue;
            };
            if !is_filled(payload, self.message_bytes) {
                self.verifier.damaged(consumer);
            }
            match &mut run {
                Some(run) if run.first.nth(run.count) == header => run.count += 1,
                _ => {
                    self.end_run(consumer, run, now_ns);
                    run = Some(Run {
                        first: header,
                        count: 1,
                    });
                }
            }
        }
        self.end_run(consumer, run, now_ns);
        self.messages += messages;
        self.verifier.acked(consumer, messages);
    }

    #[inline]
    fn end_run(&mut self, consumer: usize, run: Option<Run>, now_ns: u64) {
        let Some(Run { first, count }) = run else {
            return;
        };
        self.verifier.delivered_run(consumer, first, count);
        let ns = now_ns.saturating_sub(first.intended_ns);
        if ns == self.repeated_ns {
            self.repeated += count;
        } else {
            self.flush();
            (self.repeated_ns, self.repeated) = (ns, count);
            if now_ns >= self.timeline.ends_ns() {
                self.timeline.cut(self.totals());
            }
        }
    }

    /// Adds the pending run of latencies to the histogram.
    #[inline]
    pub(crate) fn flush(&mut self) {
        self.timeline
            .record_deliveries(self.repeated_ns, self.repeated);
        self.end_to_end.record_n(self.repeated_ns, self.repeated);
        (self.repeated_ns, self.repeated) = (0, 0);
    }

    fn totals(&self) -> Totals {
        Totals {
            published: self.verifier.published_total(),
            backlog: self.verifier.outstanding(),
        }
    }

    /// Records whether messages are being sent, because rates leave out the time in which none are.
    pub(crate) fn set_loaded(&mut self, is_loaded: bool) {
        self.flush();
        match is_loaded {
            true => self.timeline.resume(),
            false => self.timeline.pause(),
        }
    }

    /// Returns the intervals since the first [`Recorder::reset`].
    pub(crate) fn finish_timeline(&mut self) -> Vec<Point> {
        self.flush();
        self.timeline.finish(self.totals())
    }

    /// Resets the measurements but not the verifier. The first call starts the timeline.
    pub(crate) fn reset(&mut self) {
        self.flush();
        self.timeline.start(self.totals());
        self.end_to_end.clear();
        (self.messages, self.bytes) = (0, 0);
    }
}
