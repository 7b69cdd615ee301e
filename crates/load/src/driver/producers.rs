//! The sending side of a run: what is due, where it goes and which receipts are timed.

use pelton::threading::Clock;

use crate::driver::consumers::Context;
use crate::driver::content::{Content, Destination, Source};
use crate::driver::transport::{Outgoing, Transport};
use crate::driver::tuning::Tuning;
use crate::error::LoadError;
use crate::workload::schedule::{Lag, Schedule};
use crate::workload::spec::Workload;

/// The parts of the driver that a send borrows.
pub(super) struct Outbox<'a> {
    pub(super) cx: Context<'a>,
    pub(super) content: &'a Content,
    pub(super) clock: &'a Clock,
    pub(super) lag: &'a mut Lag,
}

#[derive(Debug)]
pub(super) struct Producers {
    pub(super) tuning: Tuning,
    source: Source,
    /// The producers of each partition.
    each: usize,
    subscriptions: u64,
    /// Whether all that is due goes out in one call, which needs one producer of plain messages.
    sends_bursts: bool,
    /// The intended times of the burst being sent.
    due_ns: Vec<u64>,
    /// The entries that each producer has sent since its last timed one.
    untimed: Vec<u64>,
    /// Timed entries without a receipt.
    unconfirmed: usize,
    /// Whether the schedule is behind because a queue was full.
    is_backpressured: bool,
    /// The payload sent so far.
    pub(super) bytes: u64,
}

impl Producers {
    pub(super) fn open_all(
        workload: &Workload,
        content: &Content,
        tuning: Tuning,
        transport: &mut dyn Transport,
    ) -> Result<Producers, LoadError> {
        let count = match workload.is_idle() {
            true => 0,
            false => workload.all_partitions() * workload.producers,
        };
        for producer in 0..count {
            transport.open_producer(producer / workload.producers)?;
        }
        Ok(Producers {
            tuning,
            source: Source::new(workload, tuning.is_bulk),
            each: workload.producers,
            subscriptions: workload.subscriptions as u64,
            sends_bursts: tuning.is_bulk
                && count == 1
                && content.batch() == 1
                && workload.keys == 0
                && tuning.backlog_max > workload.subscriptions as u64,
            due_ns: Vec::new(),
            untimed: vec![0; count],
            unconfirmed: 0,
            is_backpressured: false,
            bytes: 0,
        })
    }

    /// Returns the number of timed entries without a receipt.
    pub(super) fn unconfirmed(&self) -> usize {
        self.unconfirmed
    }

    /// Starts a measurement, in which each producer's first receipt is timed.
    pub(super) fn reset(&mut self) {
        self.bytes = 0;
        self.untimed.fill(self.tuning.sample);
    }

    pub(super) fn confirm(&mut self, entries: usize) {
        self.unconfirmed -= entries;
    }

    /// Sends up to a burst of the entries that are due, and returns their number.
    #[inline]
    pub(super) fn send_due(
        &mut self,
        out: &mut Outbox<'_>,
        schedule: &mut Schedule,
        now_ns: u64,
    ) -> Result<usize, LoadError> {
        let is_open_loop = schedule.is_open_loop();
        for sent in 0..self.tuning.burst {
            let Some(due_ns) = schedule.due_ns(now_ns) else {
                self.is_backpressured = false;
                return Ok(sent);
            };
            let room = match () {
                () if is_open_loop && !self.tuning.limits_rate => u64::MAX,
                () if self.unconfirmed >= self.tuning.unconfirmed_max => 0,
                () => (self.tuning.backlog_max).saturating_sub(out.cx.checks.totals().backlog),
            };
            if room > 0 && self.sends_bursts {
                let most = room
                    .div_ceil(self.subscriptions)
                    .min(self.tuning.burst as u64);
                return self.send_burst(out, schedule, now_ns, most as usize);
            }
            if room == 0 || !self.try_send(out, due_ns, is_open_loop)? {
                self.is_backpressured = true;
                return Ok(sent);
            }
            schedule.advance();
            if is_open_loop {
                let sent_ns = if self.tuning.is_bulk {
                    out.clock.now_ns()
                } else {
                    now_ns
                };
                out.lag.sent(due_ns, sent_ns, self.is_backpressured);
            } else if room <= self.subscriptions {
                return Ok(sent + 1);
            }
        }
        Ok(self.tuning.burst)
    }

    /// Sends one entry. Returns false if its producer's queue is full.
    #[inline]
    fn try_send(
        &mut self,
        out: &mut Outbox<'_>,
        intended_ns: u64,
        is_open_loop: bool,
    ) -> Result<bool, LoadError> {
        let to = self.source.destination(out.content);
        let timed = usize::from(is_open_loop || self.is_timed(to));
        let producer = self.index(to);
        let header = out.cx.checks.header(to, intended_ns);
        let (key, payloads) = self.source.fill(out.content, header);
        let (batch, bytes) = (out.content.batch(), payloads.len());
        let entry = Outgoing {
            key,
            payloads,
            message_bytes: if batch == 1 { bytes } else { bytes / batch },
            intended_ns: &[intended_ns],
            timed,
        };
        if out.cx.transport.try_send(producer, entry)? == 0 {
            return Ok(false);
        }
        self.source.advance();
        self.bytes += bytes as u64;
        out.cx.checks.published(to, 1, batch as u64);
        self.count(to, 1, timed);
        Ok(true)
    }

    /// Sends what is due in one call. With a call for each message, an open loop would fall behind
    /// at half of the rate that a closed loop reaches.
    fn send_burst(
        &mut self,
        out: &mut Outbox<'_>,
        schedule: &mut Schedule,
        now_ns: u64,
        most: usize,
    ) -> Result<usize, LoadError> {
        let is_open_loop = schedule.is_open_loop();
        schedule.take_due(now_ns, most, &mut self.due_ns);
        let to = self.source.destination(out.content);
        let timed = match is_open_loop {
            true => self.due_ns.len(),
            // In a closed loop, they share one intended time.
            false => usize::from(self.is_timed(to)),
        };
        let producer = self.index(to);
        let message_bytes = out.content.message_bytes();
        let header = out.cx.checks.header(to, now_ns);
        let entries = Outgoing {
            key: None,
            payloads: self.source.fill_burst(message_bytes, header, &self.due_ns),
            message_bytes,
            intended_ns: &self.due_ns,
            timed,
        };
        let sent = out.cx.transport.try_send(producer, entries)?;
        let (taken, refused) = self.due_ns.split_at(sent);
        schedule.put_back(refused);
        if is_open_loop {
            let sent_ns = out.clock.now_ns();
            for &due_ns in taken {
                out.lag.sent(due_ns, sent_ns, self.is_backpressured);
            }
        }
        let is_behind = schedule.due_ns(now_ns).is_some();
        self.is_backpressured = is_behind && (self.is_backpressured || !refused.is_empty());
        if sent > 0 {
            self.bytes += (sent * message_bytes) as u64;
            out.cx.checks.published(to, sent as u64, 1);
            self.count(to, sent, timed.min(sent));
        }
        Ok(sent)
    }

    fn index(&self, to: Destination) -> usize {
        to.partition * self.each + to.producer
    }

    /// Returns whether a sample of the receipt latency is due.
    #[inline]
    fn is_timed(&self, to: Destination) -> bool {
        self.untimed[self.index(to)] + 1 >= self.tuning.sample
    }

    #[inline]
    fn count(&mut self, to: Destination, sent: usize, timed: usize) {
        let producer = self.index(to);
        let before = if timed > 0 { 0 } else { self.untimed[producer] };
        self.untimed[producer] = before + (sent - timed) as u64;
        self.unconfirmed += timed;
    }
}
