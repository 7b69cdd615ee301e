//! Verifies, times and counts delivered messages.

use std::sync::Arc;

use pelton::Entry;
use pelton_metrics::Histogram;

use crate::DIGITS;
use crate::verify::Verifier;
use crate::workload::events::Events;
use crate::workload::payload::{HEADER_BYTES, Header};

/// The padding byte of generated payloads.
pub(crate) const FILL: u8 = 0xA5;

/// The expected payload after the header.
#[derive(Debug)]
pub(crate) enum Content {
    /// [`FILL`] up to a total size of `bytes`. Only the length and the last byte are checked.
    Filled { bytes: usize },
    /// A line of the replayed file, compared in full.
    Lines {
        events: Arc<Events>,
        /// Line indexes by producer and sequence.
        sent: Vec<Vec<u32>>,
    },
}

impl Content {
    #[inline]
    fn is_intact(&self, header: &Header, payload: &[u8]) -> bool {
        match self {
            Content::Filled { bytes } => {
                let last = payload.last().copied();
                payload.len() == *bytes && (*bytes == HEADER_BYTES || last == Some(FILL))
            }
            Content::Lines { events, sent } => {
                let line = sent
                    .get(header.producer as usize)
                    .and_then(|lines| lines.get(usize::try_from(header.sequence).ok()?));
                line.is_some_and(|&line| {
                    events.line(line as usize) == &payload[HEADER_BYTES..]
                        && events.key(line as usize) == header.key
                })
            }
        }
    }
}

/// Messages with consecutive sequences within an entry.
#[derive(Clone, Copy)]
struct Run {
    first: Header,
    count: u64,
}

impl Run {
    #[inline]
    fn continues_with(&self, header: &Header) -> bool {
        let expected = Header {
            sequence: self.first.sequence.wrapping_add(self.count),
            ..self.first
        };
        *header == expected
    }
}

/// The verifier and measurements of one receiving thread.
#[derive(Debug)]
pub(crate) struct Recorder {
    pub(crate) verifier: Verifier,
    pub(crate) content: Content,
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
    pub(crate) fn new(verifier: Verifier, content: Content) -> Recorder {
        Recorder {
            verifier,
            content,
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
        let payloads = entry.messages().map(|message| message.payload);
        self.payloads(consumer, entry.message_count(), payloads, now_ns);
    }

    /// Like [`Recorder::entry`], for an entry given as its payloads.
    #[inline]
    pub(crate) fn payloads<'a>(
        &mut self,
        consumer: usize,
        messages: u32,
        payloads: impl Iterator<Item = &'a [u8]>,
        now_ns: u64,
    ) {
        let messages = u64::from(messages);
        self.verifier.delivered_entry(consumer, messages);
        let mut run: Option<Run> = None;
        for payload in payloads {
            self.bytes += payload.len() as u64;
            let Some(header) = Header::read(payload) else {
                self.verifier.delivered(consumer, None);
                continue;
            };
            if !self.content.is_intact(&header, payload) {
                self.verifier.damaged(consumer);
            }
            match &mut run {
                Some(run) if run.continues_with(&header) => run.count += 1,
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
            self.end_to_end.record_n(self.repeated_ns, self.repeated);
            (self.repeated_ns, self.repeated) = (ns, count);
        }
    }

    /// Adds the pending run of latencies to the histogram.
    pub(crate) fn flush(&mut self) {
        self.end_to_end.record_n(self.repeated_ns, self.repeated);
        (self.repeated_ns, self.repeated) = (0, 0);
    }

    /// Resets the measurements but not the verifier.
    pub(crate) fn reset(&mut self) {
        self.flush();
        self.end_to_end.clear();
        (self.messages, self.bytes) = (0, 0);
    }
}
