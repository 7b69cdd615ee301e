//! Says what held the slowest messages, from the histories of their sender and their receiver.
//!
//! A message depends on the sender from when it is due until `send` returns, and then on the
//! receiver. Each part of its wait is put down to what that thread was doing.

use std::cmp::Reverse;
use std::ops::Range;

use pelton_overview::{History, Step, Totals};

#[derive(Clone, Copy)]
enum Cause {
    InSend,
    InTransit,
    InReceive,
    EngineThread,
    OtherThread,
    Stolen,
    Interrupt,
}

/// The name of each [`Cause`].
pub(super) const CAUSES: [&str; 7] = [
    "In send",
    "In transit",
    "In receive",
    "Engine thread",
    "Other thread",
    "Stolen",
    "Interrupt",
];

/// The number of messages that are listed.
const LISTED: usize = 3;

/// A slow message.
pub(super) struct Slow {
    /// When it was due, counted from the first timed message.
    pub(super) at_ns: u64,
    /// Its wait before, in and after its own `send`.
    pub(super) phases_ns: [u64; 3],
    /// The share of each cause in its wait.
    pub(super) shares: [f64; CAUSES.len()],
}

impl Slow {
    fn new(index: usize, sender: &History, receiver: &History) -> Slow {
        let (call, wait) = (&sender.messages[index], &receiver.messages[index]);
        // A message can arrive before `send` has returned.
        let [called_ns, sent_ns] =
            [call.start, call.end].map(|it| it.min(wait.end).max(wait.start));
        let mut ns = [0.0; CAUSES.len()];
        // A late sender that is not stalled is sending earlier messages.
        ns[Cause::InSend as usize] +=
            add_stalls(&mut ns, sender, wait.start..sent_ns, Cause::InSend);
        ns[Cause::InTransit as usize] +=
            add_stalls(&mut ns, receiver, sent_ns..wait.end, Cause::InReceive);
        Slow {
            at_ns: wait.start - receiver.messages[0].start,
            phases_ns: [wait.start..called_ns, called_ns..sent_ns, sent_ns..wait.end]
                .map(|it| length(&it)),
            shares: ns.map(|it| it / length(wait).max(1) as f64),
        }
    }
}

fn length(ns: &Range<u64>) -> u64 {
    ns.end.saturating_sub(ns.start)
}

fn overlap(a: &Range<u64>, b: &Range<u64>) -> u64 {
    length(&(a.start.max(b.start)..a.end.min(b.end)))
}

/// Adds the stalls of a thread during `span` to the time of each cause, and returns the rest of `span`.
fn add_stalls(ns: &mut [f64], thread: &History, span: Range<u64>, in_call: Cause) -> f64 {
    let mut rest = length(&span) as f64;
    let first = thread.stalls.partition_point(|it| it.ns.end <= span.start);
    for stall in thread.stalls[first..]
        .iter()
        .take_while(|it| it.ns.start < span.end)
    {
        let (part, off) = (overlap(&stall.ns, &span) as f64, stall.off_cpu);
        let on_cpu = match stall.step {
            Step::Call => in_call,
            Step::Own => Cause::Interrupt,
        };
        ns[Cause::EngineThread as usize] += part * off.engine;
        ns[Cause::OtherThread as usize] += part * off.others;
        ns[Cause::Stolen as usize] += part * off.stolen;
        ns[on_cpu as usize] += part * (1.0 - off.engine - off.others - off.stolen).max(0.0);
        rest -= part;
    }
    rest
}

/// The trace of a round.
pub(super) struct Blame {
    /// The mean share of each cause in the waits of the slowest hundredth of the messages.
    pub(super) shares: [f64; CAUSES.len()],
    /// The slowest messages that did not wait at the same time.
    pub(super) slowest: Vec<Slow>,
    /// Of the sender and of the receiver.
    pub(super) totals: [Totals; 2],
    /// The stolen time in the stalls of each.
    pub(super) stolen_ns: [u64; 2],
}

impl Blame {
    pub(super) fn new(sender: &History, receiver: &History) -> Blame {
        let waits = &receiver.messages;
        let mut order = Vec::from_iter(0..waits.len());
        order.sort_by_cached_key(|&it| Reverse(length(&waits[it])));
        order.truncate(waits.len().div_ceil(100));
        let mut shares = [0.0; CAUSES.len()];
        let mut listed = Vec::<(usize, Slow)>::new();
        for &index in &order {
            let slow = Slow::new(index, sender, receiver);
            for (mean, share) in shares.iter_mut().zip(slow.shares) {
                *mean += share / order.len() as f64;
            }
            if listed.len() < LISTED
                && listed
                    .iter()
                    .all(|it| overlap(&waits[it.0], &waits[index]) == 0)
            {
                listed.push((index, slow));
            }
        }
        let stolen_ns = |thread: &History| {
            let each = thread
                .stalls
                .iter()
                .map(|it| length(&it.ns) as f64 * it.off_cpu.stolen);
            each.sum::<f64>() as u64
        };
        Blame {
            shares,
            slowest: listed.into_iter().map(|it| it.1).collect(),
            totals: [sender.totals, receiver.totals],
            stolen_ns: [sender, receiver].map(stolen_ns),
        }
    }
}

#[cfg(test)]
mod tests {
    use pelton_overview::{OffCpu, Stall};

    use super::*;

    #[test]
    fn a_wait_is_put_down_to_the_thread_that_had_the_message() {
        let stall = |ns, step, engine, stolen| Stall {
            ns,
            step,
            off_cpu: OffCpu {
                engine,
                others: 0.0,
                stolen,
            },
        };
        let sender = History {
            messages: vec![0..1, 120..130],
            stalls: vec![
                stall(90..120, Step::Own, 0.0, 0.75),
                stall(140..200, Step::Own, 0.0, 1.0),
            ],
            ..History::default()
        };
        let receiver = History {
            messages: vec![0..2, 100..200],
            stalls: vec![
                stall(50..110, Step::Call, 0.0, 1.0),
                stall(110..170, Step::Call, 0.5, 0.0),
            ],
            ..History::default()
        };
        let blame = Blame::new(&sender, &receiver);
        assert_eq!(blame.shares, [0.1, 0.3, 0.2, 0.2, 0.0, 0.15, 0.05]);
        let listed = Vec::from_iter(blame.slowest.iter().map(|it| (it.at_ns, it.phases_ns)));
        assert_eq!(listed, [(100, [20, 10, 70])]);
    }
}
