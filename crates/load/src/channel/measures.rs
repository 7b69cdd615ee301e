//! One round of each kind of measurement. A topic and its peer run the same loops.

use std::time::Duration;
use std::{hint, thread};

use pelton::{Clock, Engine};
use pelton_metrics::Histogram;

use super::checks::{Check, END, InOrder, Record, due_ns, message, sequence, timed_message};
use super::pace::Pace;
use super::probe::{History, Probe, Step};
use super::queue::{
    CAPACITY, Padded, PerThread, Queue, Receiver, Receivers, Sender, Task, beside, per_thread,
};
use super::row::Reading;
use super::setup::Setup;
use super::{Result, topics};
use crate::DIGITS;
use crate::bench::threads_cpu_ns;

/// When a sender that does not follow a schedule stops.
#[derive(Clone, Copy)]
pub(super) enum Length {
    Messages(u64),
    Ns(u64),
}

impl Length {
    /// Returns how many messages to send before asking again, or 0 at the end.
    #[inline]
    fn next(self, sent: u64, elapsed_ns: u64) -> u64 {
        match self {
            Length::Messages(all) => all - sent,
            Length::Ns(ns) if sent == 0 || elapsed_ns < ns => CAPACITY as u64,
            Length::Ns(_) => 0,
        }
    }
}

/// What a round has measured, with what its receivers have recorded.
pub(super) struct Outcome<T, K> {
    pub(super) value: T,
    /// The number of messages of each sender.
    pub(super) sent: Vec<u64>,
    pub(super) checks: Vec<K>,
}

impl<T, K: Check> Outcome<T, K> {
    /// Returns the value, unless a message was lost, repeated or out of order.
    pub(super) fn verified(self) -> Result<T> {
        K::verify(&self.checks, &self.sent).map(|()| self.value)
    }
}

fn send_end_markers<const BYTES: usize>(
    sender: &mut impl Sender<BYTES>,
    count: usize,
) -> Result<()> {
    (END..)
        .take(count)
        .try_for_each(|it| sender.send(message(it)))
}

/// Sends at full speed, and returns how many messages.
#[inline(never)]
fn send_stream<const BYTES: usize>(sender: &mut impl Sender<BYTES>, length: Length) -> Result<u64> {
    let clock = Clock::new();
    let start_ns = clock.now_ns();
    let mut sent = 0;
    while let count @ 1.. = length.next(sent, clock.now_ns() - start_ns) {
        (sent..sent + count).try_for_each(|it| sender.send(message(it)))?;
        sent += count;
    }
    Ok(sent)
}

/// Lets all senders call [`send_stream`] at once.
fn send_streams<const BYTES: usize>(
    senders: &mut PerThread<impl Sender<BYTES>>,
    length: Length,
) -> Result<Vec<u64>> {
    if let [only] = &mut senders[..] {
        return Ok(vec![send_stream(&mut only.0, length)?]);
    }
    let mut sent = vec![0; senders.len()];
    let tasks = senders.iter_mut().zip(&mut sent).map(|(sender, sent)| {
        Box::new(move || {
            *sent = send_stream(&mut sender.0, length)?;
            sender.0.flush()
        }) as Task<'_>
    });
    beside(tasks.collect(), &mut || Ok(()))?;
    Ok(sent)
}

/// Returns the messages per second, until the last is received. One that several receivers get
/// counts once. `length` is that of each sender.
pub(super) fn stream<const BYTES: usize, K: Check>(
    Queue { senders, receivers }: &mut Queue<impl Sender<BYTES>, impl Receivers>,
    length: Length,
) -> Result<Outcome<f64, K>> {
    let clock = Clock::new();
    let markers = K::end_markers(receivers.count());
    let mut checks = per_thread((0..receivers.count()).map(|_| K::default()));
    let mut start_ns = 0;
    let mut sent = Vec::new();
    beside(receivers.tasks(&mut checks), &mut || {
        start_ns = clock.now_ns();
        let result = send_streams(senders, length).map(|it| sent = it);
        result.and(send_end_markers(&mut senders[0].0, markers))
    })?;
    let value = sent.iter().sum::<u64>() as f64 * 1e9 / (clock.now_ns() - start_ns) as f64;
    senders[0].0.check_stored()?;
    let checks = checks.into_iter().map(|it| it.0).collect();
    Ok(Outcome {
        value,
        sent,
        checks,
    })
}

/// Returns how long a receiver sleeps for the message with a sequence number.
pub(super) type Work = fn(u64) -> Duration;

pub(super) const NO_WORK: Work = |_| Duration::ZERO;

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
            waits: Histogram::new(DIGITS),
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
        let mut waits = Histogram::new(DIGITS);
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
            sleep((self.work)(sequence));
        }
        self.check.record(message)
    }

    fn idle(&mut self) {
        if let Some(probe) = &mut self.probe {
            probe.idle(self.clock.now_ns(), Step::Call);
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the scenes model programs that sleep"
)]
fn sleep(duration: Duration) {
    if !duration.is_zero() {
        thread::sleep(duration);
    }
}

/// The start of a paced round is not timed, while caches fill.
const WARM_UP_NS: u64 = 50_000_000;

/// A sender spins if its interval is shorter than this, because a sleep would take longer.
const SHORTEST_SLEEP_NS: u64 = 100_000;

/// Sends each message when it is due, or as soon after as it can.
fn send_paced<const BYTES: usize>(
    sender: &mut impl Sender<BYTES>,
    pace: Pace,
    probe: &mut Option<Probe>,
) -> Result<()> {
    let clock = Clock::new();
    let start_ns = clock.now_ns();
    // Oversleeping is the sender's delay, so no message is timed from before it woke.
    let mut woke_ns = start_ns;
    for sequence in 0..pace.messages() {
        let due_ns = start_ns + pace.offset_ns(sequence);
        let mut now_ns = clock.now_ns();
        while now_ns < due_ns {
            if let Some(probe) = probe {
                probe.idle(now_ns, Step::Own);
            }
            if pace.interval_ns < SHORTEST_SLEEP_NS {
                hint::spin_loop();
            } else {
                sleep(Duration::from_nanos(due_ns - now_ns));
                woke_ns = clock.now_ns();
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
    Ok(())
}

/// A measure of messages that go one way. The numbers of messages are before scaling.
#[derive(Clone, Copy)]
pub(super) enum Measure {
    /// The rate of this many messages at full speed.
    Stream(u64),
    /// The time from when a message is due until it is received, and the CPU time if `shows_cpu`.
    Paced {
        per_s: u64,
        messages: u64,
        work: Work,
        shows_cpu: bool,
    },
    /// The time to work off the messages that were sent before the receivers started. They must
    /// fit into a channel.
    Backlog { messages: u64, work: Work },
}

impl Measure {
    /// Returns the measure of `ms` milliseconds of messages that need no work.
    pub(super) const fn paced(per_s: u64, ms: u64) -> Measure {
        Measure::Paced {
            per_s,
            messages: per_s * ms / 1_000,
            work: NO_WORK,
            shows_cpu: false,
        }
    }

    /// Runs a round, and verifies it with `K`.
    pub(super) fn run<const BYTES: usize, K: Check>(
        self,
        setup: &Setup,
        mut queue: Queue<impl Sender<BYTES>, impl Receivers>,
    ) -> Result<Vec<Reading>> {
        match self {
            Measure::Stream(messages) => {
                let each = Length::Messages(setup.scaled(messages) / queue.senders.len() as u64);
                let per_s = stream::<BYTES, K>(&mut queue, each)?.verified()?;
                Ok(vec![Reading::rate(per_s)])
            }
            Measure::Paced {
                per_s,
                messages,
                work,
                shows_cpu,
            } => {
                let pace = Pace::steady(per_s, WARM_UP_NS, setup.scaled(messages));
                let Paced { waits, cpu_ns, .. } = paced::<BYTES, K>(&mut queue, pace, work, false)?;
                let cpu = shows_cpu.then(|| Reading::time("CPU each", cpu_ns));
                Ok(cpu.into_iter().chain([Reading::latency(&waits)]).collect())
            }
            Measure::Backlog { messages, work } => {
                let messages = setup.scaled(messages).min(CAPACITY as u64);
                let ns = backlog::<BYTES, K>(&mut queue, messages, work)?;
                Ok(vec![Reading::time("time", ns as f64)])
            }
        }
    }
}

/// The results of a paced round.
pub(super) struct Paced {
    pub(super) waits: Histogram,
    /// The CPU time of the whole process for each message.
    cpu_ns: f64,
    /// Of the sender and of the receiver, if the round was traced.
    pub(super) histories: Option<(History, History)>,
}

/// Runs and verifies a paced round. Only one with a sole receiver can be traced.
pub(super) fn paced<const BYTES: usize, K: Check>(
    Queue { senders, receivers }: &mut Queue<impl Sender<BYTES>, impl Receivers>,
    pace: Pace,
    work: Work,
    is_traced: bool,
) -> Result<Paced> {
    let sender = &mut senders[0].0;
    let markers = K::end_markers(receivers.count());
    let mut timers = Timer::<K>::for_each_of(receivers.count(), work);
    let new_probe = || is_traced.then(|| Probe::new(pace));
    let mut probe = new_probe();
    timers[0].0.probe = new_probe();
    let mut cpu_ns = 0;
    beside(receivers.tasks(&mut timers), &mut || {
        let before_ns = threads_cpu_ns("");
        let result = send_paced(sender, pace, &mut probe);
        // Reading the times keeps a CPU busy, which would delay the last messages.
        sleep(Duration::from_millis(1));
        cpu_ns = threads_cpu_ns("").saturating_sub(before_ns);
        result.and(send_end_markers(sender, markers))
    })?;
    sender.check_stored()?;
    let probes = probe.zip(timers[0].0.probe.take());
    Ok(Paced {
        waits: Timer::finish(timers, pace.messages())?,
        cpu_ns: cpu_ns as f64 / pace.messages() as f64,
        histories: probes.map(|(sender, receiver)| (sender.finish(), receiver.finish())),
    })
}

/// Returns the time from the start of the receivers until they have all finished.
fn backlog<const BYTES: usize, K: Check>(
    Queue { senders, receivers }: &mut Queue<impl Sender<BYTES>, impl Receivers>,
    messages: u64,
    work: Work,
) -> Result<u64> {
    let sender = &mut senders[0].0;
    send_stream(sender, Length::Messages(messages))?;
    sender.flush()?;
    let markers = K::end_markers(receivers.count());
    let mut timers = Timer::<K>::for_each_of(receivers.count(), work);
    let clock = Clock::new();
    let start_ns = clock.now_ns();
    beside(receivers.tasks(&mut timers), &mut || {
        send_end_markers(sender, markers)
    })?;
    let ns = clock.now_ns() - start_ns;
    sender.check_stored()?;
    Timer::finish(timers, messages).map(|_| ns)
}

/// Calls `trip` with consecutive numbers, and records how long each call takes.
fn time_each(
    times: &mut Histogram,
    length: Length,
    mut trip: impl FnMut(u64) -> Result<()>,
) -> Result<()> {
    let clock = Clock::new();
    let start_ns = clock.now_ns();
    let mut sent_ns = start_ns;
    let mut sent = 0;
    while length.next(sent, sent_ns - start_ns) > 0 {
        trip(sent)?;
        let now_ns = clock.now_ns();
        times.record(now_ns - sent_ns);
        sent += 1;
        sent_ns = now_ns;
    }
    Ok(())
}

/// Returns the times of messages that go `out` to another thread and come `back`, one at a time.
pub(super) fn round_trips<const BYTES: usize>(
    [out, back]: &mut [Queue<impl Sender<BYTES>, PerThread<impl Receiver>>; 2],
    length: Length,
) -> Result<Outcome<Histogram, InOrder<BYTES>>> {
    let (sender, requests) = out.ends();
    let (replier, replies) = back.ends();
    let [mut served, mut answered] = [(); 2].map(|()| Padded(InOrder::default()));
    let mut times = Histogram::new(DIGITS);
    let echo = Box::new(|| {
        while let Some(number) = requests.receive(|it| served.0.record(it).then(|| sequence(it)))? {
            replier.send(message(number))?;
        }
        Ok(())
    });
    beside(vec![echo], &mut || {
        let result = time_each(&mut times, length, |number| {
            sender.send(message(number))?;
            replies.receive(|it| _ = answered.0.record(it))
        });
        result.and(send_end_markers(sender, 1))
    })?;
    sender.check_stored().and(replier.check_stored())?;
    Ok(Outcome {
        sent: vec![times.count()],
        value: times,
        checks: vec![served.0, answered.0],
    })
}

/// Does the work of [`round_trips`] with one topic, `request` and `reply`.
pub(super) fn requests<const BYTES: usize>(engine: &Engine, count: u64) -> Result<Histogram> {
    const TIMEOUT: Duration = Duration::from_secs(10);
    let mut handles = topics::plain(engine, "requests", 1, 1)?;
    let (requester, requests) = handles.ends();
    let mut answered = InOrder::<BYTES>::default();
    let mut times = Histogram::new(DIGITS);
    let echo = Box::new(|| {
        for _ in 0..count {
            let request = requests.recv_message()?;
            if !request.reply(message::<BYTES>(sequence(request.payload()))) {
                return Err("a reply was discarded".into());
            }
            request.ack();
        }
        Ok(())
    });
    beside(vec![echo], &mut || {
        time_each(&mut times, Length::Messages(count), |number| {
            let reply = requester.request(&message::<BYTES>(number), TIMEOUT)?;
            answered.record(reply.payload());
            Ok(())
        })
    })?;
    InOrder::verify(&[answered], &[count]).map(|()| times)
}

#[cfg(test)]
mod tests {
    use pelton::SubscriptionKind;

    use super::super::checks::OnceEach;
    use super::super::setup::watched;
    use super::*;

    #[test]
    fn a_round_ends_although_one_consumer_gets_every_end_marker() {
        let engine = Engine::in_memory().open().unwrap();
        let topic = engine.topic("t").open().unwrap();
        let consumers = [0, 1].map(|level| {
            let shared = topic.subscribe("s").kind(SubscriptionKind::Shared);
            shared.priority_level(level).open().unwrap()
        });
        let mut queue = Queue::new([topic.producer().open().unwrap()], consumers);
        let round = || stream::<64, OnceEach>(&mut queue, Length::Messages(100));
        let outcome = watched(&engine, 0.0, round).unwrap().unwrap();
        assert!(outcome.verified().unwrap() > 0.0);
    }
}
