//! Simulation steps, generated from a seed or decoded from bytes.
//!
//! A step selects its target modulo the number of candidates and carries its own randomness. Any
//! list of steps is therefore valid, which allows failures to be shrunk.

use std::cell::Cell;

use pelton_broker::fake::{Fault, Rng};

use crate::check::Check;

/// Executes steps until the first violation. `at` records progress and survives a panic.
pub(crate) fn run_steps(
    steps: &[Step],
    at: &Cell<usize>,
    mut take: impl FnMut(Step) -> Check,
) -> Check {
    for (number, &step) in steps.iter().enumerate() {
        at.set(number);
        take(step)?;
    }
    at.set(steps.len());
    Ok(())
}

/// One simulated action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Opens a topic, with a mismatched durability if `odd`.
    OpenTopic { topic: u8, odd: bool },
    /// Deletes a topic, which may be in use.
    DeleteTopic { topic: u8 },
    /// Opens a producer.
    OpenProducer { topic: u8 },
    /// Closes a producer.
    CloseProducer { producer: u8 },
    /// Publishes entries, possibly on a closed producer. `size` selects batch and payload sizes.
    Publish { producer: u8, entries: u8, size: u8 },
    /// Attaches a consumer and grants permits before the reply. `kind` selects the subscription
    /// kind, usually a compatible one, and `who` the name and priority.
    Subscribe {
        topic: u8,
        sub: u8,
        kind: u8,
        who: u8,
        start: u8,
        granted: u8,
    },
    /// Seeks a subscription.
    Seek {
        topic: u8,
        sub: u8,
        start: u8,
        pick: u8,
        index: u16,
    },
    /// Terminates a topic.
    Terminate { topic: u8 },
    /// Requests the last and mark-delete positions.
    LastPosition { topic: u8, sub: u8 },
    /// Closes a consumer.
    CloseConsumer { consumer: u8 },
    /// Deletes a subscription, which may be in use.
    Unsubscribe { topic: u8, sub: u8 },
    /// Grants permits.
    Grant { consumer: u8, messages: u16 },
    /// Acks a recent delivery, even if it was acked or reassigned or the consumer is closed.
    Ack { consumer: u8, pick: u8 },
    /// Acks consecutive entries, starting at a delivered one.
    AckRun { consumer: u8, pick: u8, entries: u8 },
    /// Acks the messages of a batch whose bits in `seed` are clear.
    AckBatch { consumer: u8, pick: u8, seed: u16 },
    /// Acks cumulatively up to a delivered entry or a message within it.
    AckCumulative { consumer: u8, pick: u8, part: u8 },
    /// Acks another consumer's entry or a nonexistent one.
    InvalidAck { consumer: u8, pick: u8, kind: u8 },
    /// Nacks recent deliveries with no delay, an explicit delay or the policy's backoff.
    Nack {
        consumer: u8,
        pick: u8,
        entries: u8,
        delay: u8,
    },
    /// Requests redelivery of all of a consumer's unacked entries.
    NackAll { consumer: u8 },
    /// Returns an entry without incrementing its redelivery count.
    Release { consumer: u8, pick: u8 },
    /// Replaces a topic's policy.
    SetPolicy { topic: u8, seed: u16 },
    /// Requests confirmation that a consumer's acks are durable.
    FlushAcks { consumer: u8 },
    /// Runs one turn of a shard.
    Turn { shard: u8 },
    /// Completes one disk or metadata operation.
    Complete { shard: u8, pick: u8 },
    /// Runs a shard until it is idle.
    RunUntilIdle { shard: u8 },
    /// Advances time.
    Pass { micros: u32 },
    /// Steps the wall clock.
    SetWall { back: bool, seconds: u16 },
    /// Injects a disk fault.
    Fault { shard: u8, fault: Fault, rng: u16 },
    /// Fails a shard's next metadata transaction.
    MetaFault { shard: u8 },
    /// Ends the process and recovers.
    Crash { end: End, rng: u16 },
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Clean shutdown: accepted entries are committed first.
    Stop,
    /// Process kill: the page cache survives.
    Kill,
    /// Power cut: an arbitrary subset of unsynced data survives.
    PowerCut,
}

/// How often each kind of step is chosen, in the order of [`decode`].
const WEIGHTS: [u32; KINDS] = [
    4, 1, 5, 1, 24, 10, 4, 1, 16, 14, 6, 4, 3, 6, 3, 24, 20, 2, 4, 1, 4, 1, 2, 5, 1, 3, 2, 3, 1, 1,
];
const KINDS: usize = 30;

/// Parameter bytes per step.
const DETAIL: usize = 6;

/// Builds a step from its kind and parameter bytes.
fn decode(kind: usize, [a, b, c, d, e, f]: [u8; DETAIL]) -> Step {
    match kind {
        0 => Step::OpenTopic {
            topic: a,
            odd: b < 8,
        },
        1 => Step::DeleteTopic { topic: a },
        2 => Step::OpenProducer { topic: a },
        3 => Step::CloseProducer { producer: a },
        4 => Step::Publish {
            producer: a,
            entries: 1 + b % if c < 40 { 24 } else { 4 },
            size: d,
        },
        5 => Step::Subscribe {
            topic: a,
            sub: b,
            kind: c,
            who: e,
            start: f,
            granted: if d < 64 { d } else { 0 },
        },
        6 => Step::CloseConsumer { consumer: a },
        7 => Step::Unsubscribe { topic: a, sub: b },
        8 => Step::Grant {
            consumer: a,
            messages: if b < 16 { 1000 } else { 1 + u16::from(c % 40) },
        },
        9 => Step::Ack {
            consumer: a,
            pick: b,
        },
        10 => Step::AckRun {
            consumer: a,
            pick: b,
            entries: 1 + c % 12,
        },
        11 => Step::AckCumulative {
            consumer: a,
            pick: b,
            part: c,
        },
        12 => Step::InvalidAck {
            consumer: a,
            pick: b,
            kind: c,
        },
        13 => Step::Nack {
            consumer: a,
            pick: b,
            entries: 1 + c % 6,
            delay: d,
        },
        14 => Step::FlushAcks { consumer: a },
        15 => Step::Turn { shard: a },
        16 => Step::Complete { shard: a, pick: b },
        17 => Step::RunUntilIdle { shard: a },
        18 => Step::Pass {
            micros: if b < 16 { 1_100_000 } else { u32::from(c) * 10 },
        },
        19 => Step::SetWall {
            back: a % 2 == 0,
            seconds: u16::from_le_bytes([b, c]),
        },
        20 => Step::Fault {
            shard: a,
            fault: fault_of(b),
            rng: u16::from_le_bytes([c, d]),
        },
        21 => Step::MetaFault { shard: a },
        22 => Step::Crash {
            end: [End::Stop, End::Kill, End::PowerCut, End::PowerCut][usize::from(a % 4)],
            rng: u16::from_le_bytes([c, d]),
        },
        23 => Step::AckBatch {
            consumer: a,
            pick: b,
            seed: u16::from_le_bytes([c, d]),
        },
        24 => Step::NackAll { consumer: a },
        25 => Step::Release {
            consumer: a,
            pick: b,
        },
        26 => Step::SetPolicy {
            topic: a,
            seed: u16::from_le_bytes([c, d]),
        },
        27 => Step::Seek {
            topic: a,
            sub: b,
            start: c,
            pick: d,
            index: u16::from_le_bytes([e, f]),
        },
        28 => Step::LastPosition { topic: a, sub: b },
        // Early termination leaves little to test, so halve its frequency.
        _ if b < 128 => Step::Turn { shard: a },
        _ => Step::Terminate { topic: a },
    }
}

/// Chooses a fault. Those that poison the log are rare, so that most runs make progress.
fn fault_of(b: u8) -> Fault {
    match b {
        0..6 => Fault::Write,
        6..16 => Fault::Sync,
        16..40 => Fault::ShortWrite,
        40..70 => Fault::Read,
        70..90 => Fault::ReadOutage,
        90..130 => Fault::ShortRead,
        130..160 => Fault::Interrupt,
        160..190 => Fault::Create,
        190..220 => Fault::Full,
        _ => Fault::Room,
    }
}

/// Generates steps from a seed. Each seed uses different weights, which finds more bugs than a
/// fixed distribution (Groce et al., swarm testing, ISSTA 2012).
pub(crate) fn from_seed(seed: u64, count: usize) -> Vec<Step> {
    let mut rng = Rng(seed ^ 0x57EB_5EED);
    let weights = WEIGHTS.map(|weight| weight * [0, 1, 1, 1, 3][rng.below(5) as usize]);
    // Steps needed for progress always stay enabled.
    let weights: Vec<u32> = (0..WEIGHTS.len())
        .map(|kind| match kind {
            0 | 2 | 4 | 5 | 8 | 15 | 16 => weights[kind].max(WEIGHTS[kind]),
            _ => weights[kind],
        })
        .collect();
    let sum = u64::from(weights.iter().sum::<u32>());
    let mut one = || {
        let mut at = rng.below(sum) as u32;
        let kind = weights.iter().position(|&weight| {
            let here = at < weight;
            at = at.saturating_sub(weight);
            here
        });
        let detail = [(); DETAIL].map(|()| rng.byte());
        decode(kind.expect("below the sum"), detail)
    };
    let mut steps: Vec<Step> = (0..count).map(|_| one()).collect();
    if seed % 4 == 2 {
        steps.extend(flush_then_power_cut(&mut rng));
    }
    steps
}

/// Returns an ack flush followed by a power cut, which random steps produce only once in thousands
/// of runs.
fn flush_then_power_cut(rng: &mut Rng) -> Vec<Step> {
    let mut steps = Vec::new();
    for consumer in 0..4 {
        let pick = rng.byte();
        steps.extend([Step::Ack { consumer, pick }, Step::FlushAcks { consumer }]);
    }
    let (end, rng) = (End::PowerCut, rng.byte().into());
    steps.push(Step::Crash { end, rng });
    steps
}

/// Decodes seven bytes per step, so that nearly every mutation changes the run.
pub(crate) fn from_bytes(bytes: &[u8]) -> Vec<Step> {
    let step = |bytes: &[u8; 1 + DETAIL]| {
        let [kind, detail @ ..] = *bytes;
        decode(usize::from(kind) % WEIGHTS.len(), detail)
    };
    bytes.as_chunks().0.iter().map(step).collect()
}
