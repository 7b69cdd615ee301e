//! Takes what a transport has received.

use pelton::consumers::Entry;
use pelton::threading::Clock;

use crate::driver::checks::Checks;
use crate::driver::content::Content;
use crate::driver::measurements::Measurements;
use crate::error::LoadError;
use crate::verify::Verifier;
use crate::workload::payload::{Header, is_filled};

/// Deliveries that share a clock read: 16 take well below a microsecond.
const PER_CLOCK_READ: usize = 16;

/// The parts of the driver that check and measure entries which are acked as they arrive.
pub(crate) struct Inbox<'a> {
    pub(super) content: &'a Content,
    pub(super) clock: &'a Clock,
    pub(super) checks: &'a mut Checks,
    /// The permits that each consumer should have.
    pub(super) window: u32,
    pub(super) measurements: &'a mut Measurements,
}

impl Inbox<'_> {
    /// Calls `receive`, which passes a burst of the consumer's entries to the recorder and acks
    /// them. Returns their number.
    #[inline]
    pub(super) fn receive_burst(
        &mut self,
        consumer: usize,
        receive: impl FnOnce(&mut Recorder<'_>) -> Result<(), LoadError>,
    ) -> Result<usize, LoadError> {
        let (verifier, index) = self.checks.order_verifier(consumer);
        let mut recorder = Recorder {
            verifier,
            index,
            clock: self.clock,
            measurements: self.measurements,
            message_bytes: self.content.message_bytes(),
            now_ns: 0,
            entries: 0,
            messages: 0,
            new: 0,
            repeated_ns: 0,
            repeated: 0,
        };
        receive(&mut recorder)?;
        if recorder.entries == 0 {
            return Ok(0);
        }
        recorder.flush();
        let Recorder {
            now_ns,
            entries,
            messages,
            new,
            ..
        } = recorder;
        self.checks.acked_burst(consumer, messages, new);
        self.measurements.tick(now_ns, self.checks.totals());
        Ok(entries)
    }

    /// Returns the permits to grant to a consumer that has `permits` left, once they are less than
    /// half of its window.
    #[inline]
    pub(super) fn top_up(&mut self, consumer: usize, permits: i64) -> Option<u32> {
        let room = u32::try_from(i64::from(self.window) - permits).ok();
        let more = room.filter(|&room| room > self.window / 2)?;
        // Recorded before the engine can use them.
        self.checks.granted(consumer, more);
        Some(more)
    }
}

/// Messages with consecutive sequences within an entry.
#[derive(Clone, Copy)]
struct Run {
    first: Header,
    count: u64,
}

/// Verifies, times and counts one burst of one consumer.
pub(super) struct Recorder<'a> {
    verifier: &'a mut Verifier,
    /// The consumer's index in the verifier.
    index: usize,
    clock: &'a Clock,
    measurements: &'a mut Measurements,
    message_bytes: usize,
    now_ns: u64,
    entries: usize,
    messages: u64,
    /// The messages that were not delivered before.
    new: u64,
    /// A run of equal latencies, recorded together. Bursts share clock reads, so runs are common.
    repeated_ns: u64,
    repeated: u64,
}

impl Recorder<'_> {
    /// Records an entry that is about to be acked.
    #[inline]
    pub(super) fn entry(&mut self, entry: Entry<'_>) {
        if self.entries.is_multiple_of(PER_CLOCK_READ) {
            self.now_ns = self.clock.now_ns();
        }
        self.entries += 1;
        self.messages += u64::from(entry.message_count());
        let mut run: Option<Run> = None;
        for payload in entry.messages().map(|message| message.payload) {
            self.measurements.bytes += payload.len() as u64;
            let Some(header) = Header::read(payload) else {
                self.verifier.delivered(self.index, None);
                continue;
            };
            if !is_filled(payload, self.message_bytes) {
                self.verifier.damaged(self.index);
            }
            match &mut run {
                Some(run) if run.first.nth(run.count) == header => run.count += 1,
                _ => {
                    self.end_run(run);
                    run = Some(Run {
                        first: header,
                        count: 1,
                    });
                }
            }
        }
        self.end_run(run);
    }

    #[inline]
    fn end_run(&mut self, run: Option<Run>) {
        let Some(Run { first, count }) = run else {
            return;
        };
        let new = self.verifier.delivered_run(self.index, first, count);
        let latency_ns = self.measurements.latency_ns(&first, self.now_ns);
        if latency_ns != self.repeated_ns {
            self.flush();
            self.repeated_ns = latency_ns;
        }
        self.repeated += new;
    }

    /// Records the pending run of latencies.
    #[inline]
    fn flush(&mut self) {
        if self.repeated > 0 {
            self.measurements
                .record_latencies(self.repeated_ns, self.repeated);
            self.new += self.repeated;
            self.repeated = 0;
        }
    }
}
