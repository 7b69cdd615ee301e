//! The loops that send the messages of a round.

use std::hint;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pelton::threading::Clock;

use crate::Result;
use crate::checks::{END, message, timed_message};
use crate::pace::Pace;
use crate::probe::{Probe, Step};
use crate::queue::{CAPACITY, Padded, Sender};
use crate::row::CpuMeter;
use crate::setup::Setup;
use crate::work::sleep;

/// When a sender that does not follow a schedule stops.
#[derive(Clone, Copy, Debug)]
pub enum Length {
    /// After this many messages.
    Messages(u64),
    /// After this many nanoseconds.
    Ns(u64),
}

impl Length {
    /// Scales the length of a round, and returns that of each sender.
    pub(crate) fn of_each(self, setup: &Setup, senders: usize) -> Length {
        match self {
            Length::Messages(all) => Length::Messages(setup.scaled(all) / senders as u64),
            Length::Ns(ns) => Length::Ns(setup.scaled(ns)),
        }
    }

    /// Returns how many messages to send before asking again, or 0 at the end.
    #[inline]
    pub(crate) fn next(self, sent: u64, elapsed_ns: u64) -> u64 {
        match self {
            Length::Messages(all) => all - sent,
            Length::Ns(ns) if sent == 0 || elapsed_ns < ns => CAPACITY as u64,
            Length::Ns(_) => 0,
        }
    }
}

/// A [`Sender`] as a trait object. A call runs a whole loop, which is compiled for its sender.
pub(crate) trait Sending: Send {
    fn stream(&mut self, first: u64, length: Length) -> Result<u64>;
    fn paced(&mut self, pace: Pace, probe: &mut Option<Probe>) -> Result<CpuMeter>;
    fn unpaced(
        &mut self,
        length: Length,
        clock: &Clock,
        start_ns: u64,
        next: &AtomicU64,
    ) -> Result<()>;
    fn end_markers(&mut self, count: usize) -> Result<()>;
    fn flush(&mut self) -> Result<()>;
    fn check_stored(&mut self) -> Result<()>;
}

pub(crate) fn boxed<const BYTES: usize>(
    senders: &mut [Padded<impl Sender<BYTES>>],
) -> Vec<Box<dyn Sending + '_>> {
    senders
        .iter_mut()
        .map(|it| Box::new(Loops::<_, BYTES>(&mut it.0)) as Box<dyn Sending>)
        .collect()
}

struct Loops<'a, S, const BYTES: usize>(&'a mut S);

impl<S: Sender<BYTES>, const BYTES: usize> Sending for Loops<'_, S, BYTES> {
    fn stream(&mut self, first: u64, length: Length) -> Result<u64> {
        send_stream(self.0, first, length)
    }

    fn paced(&mut self, pace: Pace, probe: &mut Option<Probe>) -> Result<CpuMeter> {
        send_paced(self.0, pace, probe)
    }

    fn unpaced(
        &mut self,
        length: Length,
        clock: &Clock,
        start_ns: u64,
        next: &AtomicU64,
    ) -> Result<()> {
        send_unpaced(self.0, length, clock, start_ns, next)
    }

    fn end_markers(&mut self, count: usize) -> Result<()> {
        send_end_markers(self.0, count)
    }

    fn flush(&mut self) -> Result<()> {
        self.0.flush()
    }

    fn check_stored(&mut self) -> Result<()> {
        self.0.check_stored()
    }
}

pub(crate) fn send_end_markers<const BYTES: usize>(
    sender: &mut impl Sender<BYTES>,
    count: usize,
) -> Result<()> {
    sender.end_batch()?;
    (END..)
        .take(count)
        .try_for_each(|it| sender.send(message(it)))?;
    sender.end_batch()
}

/// Sends at full speed, from the sequence number `first` on. Returns the next number.
#[inline(never)]
fn send_stream<const BYTES: usize>(
    sender: &mut impl Sender<BYTES>,
    first: u64,
    length: Length,
) -> Result<u64> {
    let clock = Clock::new();
    let start_ns = clock.now_ns();
    let mut next = first;
    while let count @ 1.. = length.next(next - first, clock.now_ns() - start_ns) {
        (next..next + count).try_for_each(|it| sender.send(message(it)))?;
        next += count;
    }
    sender.end_batch().map(|()| next)
}

/// Sends each message when it is due, or as soon after as it can. Returns a meter that has run
/// since the end of the warm-up.
fn send_paced<const BYTES: usize>(
    sender: &mut impl Sender<BYTES>,
    pace: Pace,
    probe: &mut Option<Probe>,
) -> Result<CpuMeter> {
    let mut cpu = CpuMeter::start();
    let clock = Clock::new();
    let start_ns = clock.now_ns();
    // Oversleeping is the sender's delay, so no message is timed from before it woke.
    let mut woke_ns = start_ns;
    for (sequence, offset_ns) in (0..).zip(pace.offsets_ns()) {
        if sequence == pace.untimed {
            cpu = CpuMeter::start();
        }
        let due_ns = start_ns + offset_ns;
        let mut now_ns = clock.now_ns();
        if now_ns < due_ns {
            sender.end_batch()?;
            now_ns = clock.now_ns();
        }
        while now_ns < due_ns {
            if let Some(probe) = probe {
                probe.idle(now_ns, Step::Own);
            }
            if pace.sleeps() {
                sleep(Duration::from_nanos(due_ns - now_ns));
                woke_ns = clock.now_ns();
            } else {
                hint::spin_loop();
            }
            now_ns = clock.now_ns();
        }
        sender.send(match sequence < pace.untimed {
            true => message(sequence),
            false => timed_message(sequence, due_ns.max(woke_ns)),
        })?;
        if let Some(probe) = probe {
            probe.mark(now_ns, Step::Own);
            probe.message(sequence, now_ns..clock.now_ns());
        }
    }
    Ok(cpu)
}

/// Sends without a pause, and takes each message's number from `next`.
fn send_unpaced<const BYTES: usize>(
    sender: &mut impl Sender<BYTES>,
    length: Length,
    clock: &Clock,
    start_ns: u64,
    next: &AtomicU64,
) -> Result<()> {
    let mut sent = 0;
    while let now_ns = clock.now_ns()
        && length.next(sent, now_ns.saturating_sub(start_ns)) > 0
    {
        let sequence = next.fetch_add(1, Ordering::Relaxed);
        sender.send(timed_message(sequence, now_ns))?;
        sent += 1;
    }
    sender.end_batch()?;
    sender.flush()
}
