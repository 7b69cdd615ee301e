//! One round of each kind of measurement. A topic and its peer run the same loops.

use std::sync::atomic::{AtomicU64, Ordering};
use std::{fmt, hint};

use pelton::threading::Clock;
use pelton_metrics::Histogram;

use crate::callback::Called;
use crate::checks::{Check, END, InOrder, Record, due_ns, sequence};
use crate::pace::{Arrivals, Pace};
use crate::peers::{self, Like, Wait};
use crate::probe::{History, Probe, Step};
use crate::progress::{Counted, Progress};
use crate::queue::{
    CAPACITY, Padded, PerThread, Queue, Receivers, Sender, Task, beside, per_thread,
};
use crate::row::{CpuMeter, FIRST_RATE, Reading, Round};
use crate::sending::{self, Length, Sending};
use crate::setup::Setup;
use crate::work::{NO_WORK, Work};
use crate::{Result, topics};
use pelton_measure::DIGITS;
use pelton_measure::compare::Figure;

/// What a round has measured, with what its receivers have recorded.
#[derive(Debug)]
pub struct Outcome<K> {
    pub(crate) round: Round,
    /// The number of messages of each sender.
    pub(crate) sent: Vec<u64>,
    pub(crate) checks: Vec<K>,
}

impl<K: Check> Outcome<K> {
    /// Returns the round, unless a message was lost, repeated or out of order.
    pub fn verified(self) -> Result<Round> {
        K::verify(&self.checks, &self.sent).map(|()| self.round)
    }
}

/// [`Receivers`] as a trait object, for the two kinds of records.
trait Receiving<K> {
    fn count(&self) -> usize;
    fn checking<'a>(&'a mut self, checks: &'a mut [Padded<Counted<K>>]) -> Vec<Task<'a>>;
    fn timing<'a>(&'a mut self, timers: &'a mut [Padded<Timer<K>>]) -> Vec<Task<'a>>;
}

impl<K: Check, R: Receivers> Receiving<K> for R {
    fn count(&self) -> usize {
        Receivers::count(self)
    }

    fn checking<'a>(&'a mut self, checks: &'a mut [Padded<Counted<K>>]) -> Vec<Task<'a>> {
        self.tasks(checks)
    }

    fn timing<'a>(&'a mut self, timers: &'a mut [Padded<Timer<K>>]) -> Vec<Task<'a>> {
        self.tasks(timers)
    }
}

/// A [`Queue`] without the types of its ends.
///
/// Compiling every measure for each pair of types would lengthen the overview's build. The loops
/// over messages are still compiled for their own types, so no message costs a dynamic call.
pub struct Ends<'a, K> {
    senders: Vec<Box<dyn Sending + 'a>>,
    receivers: &'a mut dyn Receiving<K>,
}

impl<K> fmt::Debug for Ends<'_, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ends").finish_non_exhaustive()
    }
}

/// Borrows the ends of a queue for a round that `K` verifies.
pub fn ends<const BYTES: usize, K: Check>(
    Queue { senders, receivers }: &mut Queue<impl Sender<BYTES>, impl Receivers>,
) -> Ends<'_, K> {
    let senders = sending::boxed(senders);
    Ends { senders, receivers }
}

/// Lets all senders stream at once. Each continues its own count in `sent`. Returns the number of
/// new messages.
fn send_streams(
    senders: &mut [Box<dyn Sending + '_>],
    length: Length,
    sent: &mut [u64],
) -> Result<u64> {
    let before = sent.iter().sum::<u64>();
    if let [only] = senders {
        sent[0] = only.stream(sent[0], length)?;
    } else {
        let tasks = senders.iter_mut().zip(&mut *sent).map(|(sender, sent)| {
            Box::new(move || {
                *sent = sender.stream(*sent, length)?;
                sender.flush()
            }) as Task<'_>
        });
        beside(tasks.collect(), &mut || Ok(()))?;
    }
    Ok(sent.iter().sum::<u64>() - before)
}

/// Measures the messages per second, until the last is received. One that several receivers get
/// counts once. `length` is that of each sender.
pub fn stream<K: Check>(ends: Ends<'_, K>, length: Length) -> Result<Outcome<K>> {
    streams(ends, None, length)
}

/// Like [`stream`], after an optional first stream whose rate is a reading of its own.
fn streams<K: Check>(
    Ends {
        mut senders,
        receivers,
    }: Ends<'_, K>,
    first: Option<Length>,
    length: Length,
) -> Result<Outcome<K>> {
    let clock = Clock::new();
    let per_s = |messages, start_ns| messages as f64 * 1e9 / (clock.now_ns() - start_ns) as f64;
    let (markers, copies) = (
        K::end_markers(receivers.count()),
        K::copies(receivers.count()),
    );
    let mut checks = per_thread((0..receivers.count()).map(|_| Counted::default()));
    let progress = Progress::of(&checks);
    let mut sent = vec![0; senders.len()];
    let (mut first_rate, mut messages) = (None, 0);
    let (mut cpu, mut start_ns) = (CpuMeter::start(), 0);
    beside(receivers.checking(&mut checks), &mut || {
        let mut send = || {
            start_ns = clock.now_ns();
            if let Some(first) = first {
                let messages = send_streams(&mut senders, first, &mut sent)?;
                progress.wait_for(messages * copies as u64)?;
                first_rate = Some(per_s(messages, start_ns));
                (cpu, start_ns) = (CpuMeter::start(), clock.now_ns());
            }
            send_streams(&mut senders, length, &mut sent).map(|it| messages = it)
        };
        let result = send();
        result.and(senders[0].end_markers(markers))
    })?;
    let readings = [Reading::rate(per_s(messages, start_ns)), cpu.each(messages)];
    let first_rate = first_rate.map(|it| Reading::new(FIRST_RATE, Figure::MessagesPerSecond, it));
    senders[0].check_stored()?;
    Ok(Outcome {
        round: Round::new(readings.into_iter().chain(first_rate)),
        sent,
        checks: checks.into_iter().map(|it| it.0.check).collect(),
    })
}

/// A receiver that records how long each message has waited, and then does its work.
struct Timer<K> {
    check: K,
    clock: Clock,
    waits: Histogram,
    work: Work,
    probe: Option<Probe>,
}

impl<K: Check> Default for Timer<K> {
    fn default() -> Timer<K> {
        Timer {
            check: K::default(),
            clock: Clock::new(),
            waits: Histogram::unbounded(DIGITS),
            work: NO_WORK,
            probe: None,
        }
    }
}

impl<K: Check> Timer<K> {
    fn for_each_of(receivers: usize, work: Work) -> PerThread<Timer<K>> {
        per_thread((0..receivers).map(|_| Timer {
            work,
            ..Timer::default()
        }))
    }

    /// Verifies the round, and returns the waits at all receivers.
    fn finish(timers: PerThread<Timer<K>>, sent: u64) -> Result<Histogram> {
        let mut waits = Histogram::unbounded(DIGITS);
        timers.iter().for_each(|it| waits.merge(&it.0.waits));
        let checks = Vec::from_iter(timers.into_iter().map(|it| it.0.check));
        K::verify(&checks, &[sent]).map(|()| waits)
    }
}

impl<K: Check> Record for Timer<K> {
    fn record(&mut self, message: &[u8]) -> bool {
        // Reading the message can miss the cache, which is part of its wait.
        let (sequence, due_ns) = hint::black_box((sequence(message), due_ns(message)));
        let now_ns = self.clock.now_ns();
        if let Some(due_ns) = due_ns {
            self.waits.record(now_ns.saturating_sub(due_ns));
        }
        if sequence < END {
            if let Some(probe) = &mut self.probe {
                probe.message(sequence, due_ns.unwrap_or(now_ns)..now_ns);
            }
            (self.work)(sequence);
        }
        self.check.record(message)
    }

    fn idle(&mut self) {
        if let Some(probe) = &mut self.probe {
            probe.idle(self.clock.now_ns(), Step::Call);
        }
    }
}

/// The start of a paced round is not timed, while caches fill.
const WARM_UP_NS: u64 = 50_000_000;

/// A measure of messages that go one way. Lengths and numbers of messages are before scaling.
#[derive(Clone, Copy, Debug)]
pub enum Measure {
    /// The rate at full speed. The stream runs twice on one queue. The first takes new memory and
    /// new files, so its rate is reported separately.
    Stream(Length),
    /// The time from when a message is due until it is received.
    Paced {
        /// How the messages are spaced.
        arrivals: Arrivals,
        /// Their mean rate.
        per_s: u64,
        /// The number of timed messages.
        messages: u64,
        /// The receiver's work for each message.
        work: Work,
    },
    /// The rate, and the time from a send until the message is received, if no sender pauses.
    Unpaced {
        /// The length of the round, for all senders together.
        length: Length,
        /// The receiver's work for each message.
        work: Work,
    },
}

impl Measure {
    /// The stream of a long-running service. A topic takes its memory and a log its first files during a second
    /// of warm-up, and the next second is timed.
    pub const STREAM: Measure = Measure::Stream(Length::Ns(1_000_000_000));

    pub(crate) const fn stream(messages: u64) -> Measure {
        Measure::Stream(Length::Messages(messages))
    }

    /// Returns the measure of `ms` milliseconds of steady messages that need no work.
    #[must_use]
    pub const fn paced(per_s: u64, ms: u64) -> Measure {
        Measure::Paced {
            arrivals: Arrivals::Steady,
            per_s,
            messages: per_s * ms / 1_000,
            work: NO_WORK,
        }
    }

    /// Returns the peer that matches a topic with default options under this measure.
    ///
    /// The topic's receiver spins briefly before it parks. That catches the messages of a sender
    /// that does not sleep, so the peer must then spin too. Otherwise both receivers are parked.
    pub(crate) fn like(self, setup: &Setup) -> Like {
        // The end markers need room too.
        let room = |wait, messages| Like::topic(wait).with_slots(messages as usize + CAPACITY);
        match self {
            Measure::Stream(Length::Ns(_)) => Like::topic(Wait::Pausing),
            Measure::Stream(Length::Messages(all)) => room(Wait::Briefly, setup.scaled(all)),
            Measure::Paced {
                arrivals,
                per_s,
                messages,
                ..
            } => {
                let pace = Pace::new(arrivals, per_s, WARM_UP_NS, setup.scaled(messages));
                let wait = if pace.sleeps() {
                    Wait::Recv
                } else {
                    Wait::Briefly
                };
                room(wait, pace.messages())
            }
            Measure::Unpaced { length, .. } => Like {
                wait: Wait::Briefly,
                ..Measure::Stream(length).like(setup)
            },
        }
    }

    /// Runs a round, and verifies it with `K`.
    pub(crate) fn run<const BYTES: usize, K: Check>(
        self,
        setup: &Setup,
        mut queue: Queue<impl Sender<BYTES>, impl Receivers>,
    ) -> Result<Round> {
        self.run_on(setup, ends::<BYTES, K>(&mut queue))
    }

    fn run_on<K: Check>(self, setup: &Setup, ends: Ends<'_, K>) -> Result<Round> {
        match self {
            Measure::Stream(length) => {
                let each = length.of_each(setup, ends.senders.len());
                streams(ends, Some(each), each)?.verified()
            }
            Measure::Paced {
                arrivals,
                per_s,
                messages,
                work,
            } => {
                let pace = Pace::new(arrivals, per_s, WARM_UP_NS, setup.scaled(messages));
                paced(ends, pace, work, false).map(|(round, _)| round)
            }
            Measure::Unpaced { length, work } => {
                let each = length.of_each(setup, ends.senders.len());
                unpaced(ends, each, work)
            }
        }
    }

    /// Runs a round on a crossbeam channel.
    ///
    /// # Errors
    /// If a message is lost, repeated or out of order, as for the next two.
    pub fn on_channel<const BYTES: usize>(self, setup: &Setup) -> Result<Round> {
        self.run::<BYTES, InOrder<BYTES>>(setup, peers::channel::<BYTES>(self.like(setup), 1, 1))
    }

    /// Runs a round on a memory topic whose consumer calls `for_each`.
    pub fn on_consumer<const BYTES: usize>(self, setup: &Setup) -> Result<Round> {
        setup.in_memory(&|it| self.run::<BYTES, InOrder<BYTES>>(setup, topics::for_each(it)?))
    }

    /// Runs a round on any queue that passes its messages to a [`Callback`](super::Callback).
    pub fn on_callback<const BYTES: usize>(
        self,
        setup: &Setup,
        sender: impl Sender<BYTES>,
        called: Called,
    ) -> Result<Round> {
        self.run::<BYTES, InOrder<BYTES>>(setup, Queue::from_sender(sender, called))
    }

    /// Like [`Measure::run`], for a job queue. Every measure follows a warm-up, because such a queue may
    /// prepare its files lazily.
    pub(crate) fn on_job_queue<const BYTES: usize, K: Check>(
        self,
        setup: &Setup,
        mut queue: Queue<impl Sender<BYTES>, impl Receivers>,
    ) -> Result<Round> {
        // A stream has its own warm-up.
        if !matches!(self, Measure::Stream(_)) {
            let length = Length::Ns(setup.scaled(3 * WARM_UP_NS));
            unpaced(ends::<BYTES, K>(&mut queue), length, NO_WORK)?;
        }
        self.run_on(setup, ends::<BYTES, K>(&mut queue))
    }
}

/// Runs and verifies a paced round. Only one with a sole receiver can be traced.
///
/// A traced round comes with the histories of its sender and its receiver.
pub fn paced<K: Check>(
    Ends {
        mut senders,
        receivers,
    }: Ends<'_, K>,
    pace: Pace,
    work: Work,
    is_traced: bool,
) -> Result<(Round, Option<[History; 2]>)> {
    let sender = &mut senders[0];
    let markers = K::end_markers(receivers.count());
    let mut timers = Timer::<K>::for_each_of(receivers.count(), work);
    let new_probe = || is_traced.then(|| Probe::new(pace));
    let mut probe = new_probe();
    timers[0].0.probe = new_probe();
    let mut cpu = CpuMeter::start();
    beside(receivers.timing(&mut timers), &mut || {
        let result = sender.paced(pace, &mut probe).map(|it| cpu = it);
        result.and(sender.end_markers(markers))
    })?;
    let cpu = cpu.each(pace.timed);
    sender.check_stored()?;
    let probes = probe.zip(timers[0].0.probe.take());
    let waits = Timer::finish(timers, pace.messages())?;
    let histories = probes.map(|(sender, receiver)| [sender.finish(), receiver.finish()]);
    Ok((Round::latency(waits, [cpu]), histories))
}

/// Runs and verifies a round in which each sender starts a send as soon as its last has returned.
/// The senders share one sequence, so that the numbers can serve as ids.
fn unpaced<K: Check>(
    Ends {
        mut senders,
        receivers,
    }: Ends<'_, K>,
    length: Length,
    work: Work,
) -> Result<Round> {
    let markers = K::end_markers(receivers.count());
    let mut timers = Timer::<K>::for_each_of(receivers.count(), work);
    let next = &Padded(AtomicU64::new(0));
    let clock = &Clock::new();
    let (cpu, start_ns) = (CpuMeter::start(), clock.now_ns());
    beside(receivers.timing(&mut timers), &mut || {
        let tasks = senders.iter_mut().map(|sender| {
            Box::new(move || sender.unpaced(length, clock, start_ns, &next.0)) as Task<'_>
        });
        // The first sender stays on this thread, so that its end markers follow its messages.
        let mut others = Vec::from_iter(tasks);
        let mut first = Some(others.remove(0));
        let result = beside(others, &mut || first.take().expect("it is called once")());
        drop(first);
        result.and(senders[0].end_markers(markers))
    })?;
    let sent = next.0.load(Ordering::Relaxed);
    let rate = Reading::rate(sent as f64 * 1e9 / (clock.now_ns() - start_ns) as f64);
    let cpu = cpu.each(sent);
    senders[0].check_stored()?;
    Ok(Round::latency(Timer::finish(timers, sent)?, [rate, cpu]))
}

#[cfg(test)]
mod tests {
    use pelton::{Engine, SubscriptionKind};

    use super::*;
    use crate::checks::OnceEach;
    use crate::setup::watched;

    #[test]
    fn a_round_ends_although_one_consumer_gets_every_end_marker() {
        let engine = Engine::in_memory().open().unwrap();
        let topic = engine.topic("t").open().unwrap();
        let consumers = [0, 1].map(|level| {
            let shared = topic.subscribe("s").kind(SubscriptionKind::Shared);
            shared.priority_level(level).open().unwrap()
        });
        let mut queue = Queue::new([topic.producer().open().unwrap()], consumers);
        let round = || stream(ends::<64, OnceEach>(&mut queue), Length::Messages(100));
        let outcome = watched(&engine, 0.0, round).unwrap().unwrap();
        assert!(outcome.verified().unwrap().value("rate") > Some(0.0));
    }

    #[test]
    fn a_stream_continues_after_its_warm_up_and_reports_both_rates() {
        let like = Like::topic(Wait::Recv).with_slots(64);
        let mut queue = peers::routed::<64>(like, peers::Route::All, 3);
        let [first, second] = [1_000, 70].map(Length::Messages);
        let outcome = streams(ends::<64, InOrder<64>>(&mut queue), Some(first), second).unwrap();
        assert_eq!(outcome.sent, [1_070]);
        let round = outcome.verified().unwrap();
        assert!(round.value(FIRST_RATE) > Some(0.0) && round.value("rate") > Some(0.0));
    }

    #[test]
    fn a_peer_has_room_for_the_round_and_parks_only_if_the_sender_sleeps() {
        let like = |measure: Measure| measure.like(&Setup::new(None, 2.0));
        assert_eq!(like(Measure::paced(100_000, 1)).wait, Wait::Briefly);
        assert_eq!(like(Measure::paced(1_000, 1)).wait, Wait::Recv);
        let stream = like(Measure::stream(50_000));
        assert!(stream.wait == Wait::Briefly && stream.slots > 100_000);
    }
}
