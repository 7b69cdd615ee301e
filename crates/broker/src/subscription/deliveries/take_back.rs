//! Takes entries away from the consumers that hold them.

use std::ops::Range;

use pelton_flow::Received;

use crate::api::Interruption;
use crate::context::Ctx;
use crate::ids::Port;
use crate::subscription::cursor::window::State;
use crate::subscription::pool::charges::Unstarted;
use crate::subscription::{Return, Subscription};

/// Every ordinal.
pub(in crate::subscription) const ALL: Range<u64> = 0..u64::MAX;

/// The next state of the entries that are still held once the offers have been recalled.
#[derive(Clone, Copy, Debug)]
pub(in crate::subscription) enum Exit {
    /// They stay with their consumers, so only the offers are taken back.
    Stay,
    /// They return to the subscription. The reason applies to those that the application has
    /// received. The others were only prefetched, so a few restarts must not make them dead letters.
    Return(Return, Received),
    /// Their jobs are interrupted, and the whole range is acked.
    Ack,
    /// Their jobs are interrupted, and their consumers are told that they end without an ack. The
    /// caller then removes the whole range.
    Removal,
    /// They are chunks of a dead letter, and wait for their copies.
    DeadLetter,
}

impl Exit {
    /// The entries return without an attempt, whether or not they were received.
    pub(in crate::subscription) const REWIND: Exit = Exit::Return(Return::Rewound, Received::ALL);
}

impl Subscription {
    /// Takes back the entries among `ordinals` from one `holder`, or from all. Returns the messages
    /// of those that were held and not merely on offer.
    ///
    /// It first *recalls* the offers that no worker of a pool has taken. Those are queued again
    /// without an attempt, and their rate tokens are refunded. No worker can start them after that.
    pub(in crate::subscription) fn take_back(
        &mut self,
        ordinals: Range<u64>,
        holder: Option<Port>,
        exit: Exit,
        cx: &mut Ctx,
    ) -> u64 {
        if !self.pools.is_empty() {
            self.recall(&ordinals, holder, cx);
        }
        let is_held = |it| matches!(it, State::Held(port) if holder.is_none_or(|it| it == port));
        let (mut rest, mut held) = (ordinals.clone(), 0);
        while !matches!(exit, Exit::Stay)
            && holder.is_none_or(|port| cx.consumers[port].unacked() > 0)
            && let Some(first) = self.cursor.window().find(rest.clone(), is_held)
            && let state @ State::Held(port) = self.cursor.state(first)
        {
            // Consumers and workers are told of whole runs. A return can change later entries.
            let is_told = matches!(exit, Exit::Ack | Exit::Removal);
            let alike =
                (first + 1..rest.end).take_while(|&it| is_told && self.cursor.state(it) == state);
            let run = first..first + 1 + alike.count() as u64;
            let each = run.clone().map(|it| self.cursor.window().messages(it));
            let messages = each.clone().map(u64::from).sum();
            (rest.start, held) = (run.end, held + messages);
            match exit {
                Exit::Stay => {}
                Exit::Return(why, received) => {
                    let has_started =
                        self.per_entry
                            .deliveries
                            .has_started(first, Some(received), &self.pools);
                    let why = if has_started { why } else { Return::Unreceived };
                    self.end_delivery(port, first, cx);
                    if cx.consumers[port].is_pool() || why == Return::Released {
                        // Only a number tells the next delivery from this one.
                        self.per_entry.history.track(first);
                    }
                    self.retry(port, first, messages as u32, why, cx);
                }
                Exit::Ack => self
                    .pools
                    .abort(run, Interruption::Cancelled, &mut self.selector, cx),
                Exit::Removal => {
                    // A consumer may still receive an entry that it has prefetched, so only it can
                    // count that as missed.
                    let consumer = &mut cx.consumers[port];
                    each.for_each(|it| consumer.count_discarded(it));
                    consumer.account().report_removed(run.clone(), messages);
                    self.pools
                        .abort(run, Interruption::Cancelled, &mut self.selector, cx);
                }
                Exit::DeadLetter => {
                    self.end_delivery(port, first, cx);
                    self.cursor.set_state(first, State::DeadLettering);
                }
            }
        }
        if matches!(exit, Exit::Ack) {
            self.ack(ordinals, cx);
        } else if held > 0 && ordinals == ALL {
            self.per_entry.on_rewound();
        }
        held
    }

    #[inline(never)]
    fn recall(&mut self, ordinals: &Range<u64>, holder: Option<Port>, cx: &mut Ctx) {
        let Some(offers) = self.pools.withdraw(ordinals, holder, cx) else {
            return;
        };
        // The other offers were withdrawn too, and a pass follows in any case.
        let _needs_pass = self.pools.publish(self.info.id, &mut self.wakeup, cx);
        for (port, offer) in offers {
            self.missed.add(offer.missed.into());
            let chunks = offer.earlier_chunks().iter().map(|it| it.first_ordinal);
            for ordinal in chunks.chain(offer.ordinals()) {
                // Otherwise it has been acked meanwhile.
                if self.cursor.state(ordinal) == State::Held(port) {
                    let (messages, bytes) = self.cursor.cost(ordinal, self.slot(), &cx.log);
                    let unstarted = Unstarted::Whole(messages, bytes);
                    self.pools.refund(port, ordinal, unstarted);
                    unstarted.refund_key(ordinal, &mut self.selector, cx.now.mono_ns);
                    self.end_delivery(port, ordinal, cx);
                    self.queue_replay(&cx.log, ordinal);
                    self.store_attempts(ordinal, cx);
                }
            }
        }
        self.wake_unblocked(cx);
        self.schedule(cx);
    }

    /// Accounts for an entry that its consumer has not acked. The caller sets its new state.
    fn end_delivery(&mut self, port: Port, ordinal: u64, cx: &mut Ctx) {
        let messages = self.cursor.window().messages(ordinal);
        self.release_held(port, ordinal, messages.into(), cx);
        self.lease_state.on_returned(ordinal);
        self.per_entry.on_returned(ordinal);
        self.stats.count_returned(messages);
        cx.consumers[port].count_returned(messages);
        if self.per_entry.chunks.message_of(ordinal).is_some() {
            self.per_entry.chunks.unpark_all(port, &mut self.replay);
        }
    }
}
