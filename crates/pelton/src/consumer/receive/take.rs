//! Finds a consumer's next entry.
//!
//! Entries arrive in *runs*, which are consecutive entries of one block of memory. The consumer
//! works through its current run, and gets the next from one of two sources:
//!
//! - Its **ring**, into which the shard pushes runs, read leases and the resets of seeks.
//! - The topic's shared tail, while it holds a **read lease**. It then takes what producers have
//!   appended without the shard. The shard pushes a run only after revoking the lease, so leased
//!   entries always come before those in the ring.
//!
//! A receive has two steps: [`Consumer::next`] finds out what is next, and a `take` method removes
//! it. An entry from a Pulsar client is decoded in between, and waits in the [`Converter`].

use super::Next;
use super::convert::Converter;
use super::screen::Screen;
use super::window::count_received;
use crate::consumer::deliveries::held::Held;
use crate::consumer::{Consumer, Delivery};
use crate::port::{AckSet, Encoding, Popped, Received, Run};

/// How many entries ahead a receive starts loading, to hide the transfer from the producer's core.
pub(in crate::consumer) const PREFETCH_ENTRIES: u32 = 8;

impl Consumer {
    pub(in crate::consumer) fn has_entry(&mut self) -> bool {
        self.next().is_some()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn take(&mut self) -> Option<Delivery> {
        let next = self.next()?;
        self.take_next(next)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn take_next(&mut self, next: Next) -> Option<Delivery> {
        match next {
            Next::Run => Some(self.take_from_run()),
            Next::Converted | Next::Screened | Next::Failure => self.take_screened(),
        }
    }

    /// Removes what [`Next::Run`] refers to.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn take_from_run(&mut self) -> Delivery {
        let run = self.current.as_ref().expect("a run is next");
        let batch_messages = run.block.messages(run.first_slot.wrapping_add(self.taken));
        // `still` lists the messages of a partly acked batch that are still unacked. The shard
        // sends such an entry as a run of its own, so the run's list is this entry's.
        let part = (run.still.as_deref()).map(|still| AckSet::of(batch_messages, still));
        let messages = part.as_ref().map_or(batch_messages, AckSet::left);
        Delivery::new(self.hold_next(messages), part)
    }

    /// Removes the next entry of the current run, and counts `messages` as received. That is fewer
    /// than the entry has if it is partly acked.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn hold_next(&mut self, messages: u32) -> Held {
        count_received(&mut self.handle, &mut self.window, messages);
        let run = self.current.as_ref().expect("a run is next");
        let (slot, redeliveries) = (run.first_slot.wrapping_add(self.taken), run.redeliveries);
        let ordinal = run.first_ordinal.wrapping_add(self.taken.into());
        self.taken = self.taken.wrapping_add(1);
        run.block.prefetch(slot.wrapping_add(PREFETCH_ENTRIES));
        // The delivery has to keep its block alive. If more entries of the block will follow, in
        // this run or under the lease, the lender keeps one reference for all of them, which is
        // cheaper than cloning the `Arc` each time. The last entry takes over the reference of the
        // run instead, so that an idle consumer keeps no block.
        let loan = if self.taken < run.count || self.handle.has_lease() {
            self.acker.lend_often(&run.block)
        } else {
            self.screen.pass(ordinal.wrapping_add(1));
            self.acker.release_item();
            self.acker.lend(self.current.take().map(|it| it.block))
        };
        Held {
            loan,
            converted: None,
            number: self.handle.granter().received_total() as u32,
            missed: 0,
            ordinal,
            slot,
            redeliveries,
        }
    }

    /// The fast path of `recv_message`. Returns whether [`Consumer::find_singles`] has already
    /// found the next entry to be a single message, and no seek or notice has arrived since.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn has_single(&self) -> bool {
        // The converter and the open batch need no check. They were empty when `singles_end` was
        // set, and the entries before it put nothing into either.
        debug_assert!(self.taken >= self.singles_end || self.converter.is_idle());
        self.taken < self.singles_end
            && !self.handle.is_reset_pending()
            && !self.handle.notices().needs_attention()
    }

    /// Returns whether the next entry is a single message in the library's format, rather than a
    /// batch. If so, also counts the like entries that follow in the run, so that
    /// [`Consumer::has_single`] can answer for those without looking at them.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn find_singles(&mut self) -> bool {
        self.next() == Some(Next::Run) && self.count_singles()
    }

    /// The second half of [`Consumer::find_singles`], once the current run is known to be next.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn count_singles(&mut self) -> bool {
        let is_single = |run: &&Run| run.messages == run.count && run.still.is_none();
        let Some(run) = self.current.as_ref().filter(is_single) else {
            return false;
        };
        // With deadlines every receive comes here, and the run is counted only once.
        if self.converter.is_idle() && self.singles_end <= self.taken {
            let slots = run.first_slot + self.taken..run.first_slot + run.count;
            self.singles_end = self.taken + run.block.count_native(slots);
        }
        true
    }

    /// Drops the current run if all of its entries are taken, so that its block can be freed even
    /// if the application does not receive again for a long time. Under a lease the run stays: the
    /// lease keeps the block alive anyway, and the next entries reuse the run.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn drop_finished_run(&mut self) {
        if self.is_run_finished() && !self.handle.has_lease() {
            self.drop_run();
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn is_run_finished(&self) -> bool {
        (self.current.as_ref()).is_none_or(|run| self.taken == run.count)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn drop_run(&mut self) {
        if let Some(run) = &self.current {
            (self.screen).pass(run.first_ordinal.wrapping_add(run.count.into()));
        }
        (self.current, self.singles_end) = (None, 0);
        self.acker.release_item();
    }

    /// Returns what the application has received, as opposed to what is only prefetched.
    pub(in crate::consumer) fn received(&self) -> Received {
        let current =
            (self.current.as_ref()).map_or(0, |it| it.first_ordinal + u64::from(self.taken));
        let end = self.screen.passed_end().max(current);
        // An entry that is decoded has left its run before the application gets it.
        let decoded = self.converter.next_ordinal().filter(|it| it + 1 == end);
        Received {
            messages: self.handle.granter().received_total(),
            end: decoded.unwrap_or(end),
        }
    }

    /// Pauses a receive, if the [pacer](super::pacer) asks for that.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn pace(&mut self) {
        if self.is_run_finished() && self.pacer.is_due() {
            self.pacer.pause(&self.waiter);
        }
    }

    /// Returns where the next entry is, without removing it, or `None` if there is none yet.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn next(&mut self) -> Option<Next> {
        match self.handle.notices().needs_attention() {
            true => {
                std::hint::cold_path();
                self.next_attended()
            }
            false => self.next_queued::<true>(),
        }
    }

    /// Finds the next entry without reading the shard's notices.
    ///
    /// This is inlined into every receive, so it decides only the three common cases itself: the
    /// current run has another entry, the lease yields a new run, or there is nothing at all.
    /// Everything else is left to [`Consumer::pop_next`].
    ///
    /// `MAY_SCREEN` is false when the slow path is the caller, so that the two do not recurse.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn next_queued<const MAY_SCREEN: bool>(&mut self) -> Option<Next> {
        // The shortcuts apply only if nothing precedes the current run. A pending seek has revoked
        // it, and the converter may hold an earlier entry or error, or chunks that it has to give
        // up on.
        if !self.handle.is_reset_pending() && self.converter.is_idle() {
            if let Some(run) = self.current.as_ref().filter(|it| self.taken < it.count) {
                let slot = run.first_slot.wrapping_add(self.taken);
                // An entry in any other format may have to be decoded, so it falls through.
                if run.block.encoding(slot) == Encoding::Native {
                    return Some(Next::Run);
                }
            } else if self.take_leased() {
                // The run was finished, and the shared tail had more. Those entries come before
                // anything in the ring.
                if !self.watch_deadlines() || !MAY_SCREEN {
                    return Some(Next::Run);
                }
            } else if self.handle.is_empty() {
                // There is nothing to receive. A shard that is short of memory holds back entries
                // that would only be prefetched, so record that the application wants one, and
                // wake the shard if it is waiting for this ring to drain.
                self.handle.ask();
                self.handle.resume_dispatch();
                return None;
            }
        }
        let next = self.pop_next();
        // Popping can set the attention flag: a run may have deadlines or missed messages, and a reset brings
        // new notices. The entry that was just found needs that attention too.
        match MAY_SCREEN && self.handle.notices().needs_attention() {
            true => {
                std::hint::cold_path();
                self.next_attended()
            }
            false => next,
        }
    }

    /// Takes the next entries of the shared tail as the current run, and returns whether there were
    /// any. Only the library's producers append to a tail, so these entries need no decoding.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn take_leased(&mut self) -> bool {
        let Some(entries) = self.handle.take_leased(&mut self.current) else {
            self.drop_finished_run();
            return false;
        };
        (self.taken, self.singles_end) = (0, 0);
        (self.pacer).record_run(entries, || self.handle.is_lease_caught_up());
        true
    }

    /// The general case of [`Consumer::next_queued`]. Decodes entries, takes new runs and applies
    /// resets until an entry or an error is next, or both the lease and the ring have nothing.
    #[inline(never)]
    fn pop_next(&mut self) -> Option<Next> {
        loop {
            if !self.handle.is_reset_pending()
                && let Some(next) = self.next_in_run()
            {
                return Some(next);
            }
            // The run is finished, or a seek has revoked it.
            self.drop_run();
            if self.take_leased() {
                self.watch_deadlines();
                continue;
            }
            let popped = self.handle.pop();
            self.handle.resume_dispatch();
            match popped {
                Some(Popped::Run(run)) => {
                    // Messages were dropped before this run. Only the slow path reports that.
                    if run.missed > 0 {
                        self.screen.count_missed(run.missed);
                        self.handle.notices().raise_attention();
                    }
                    (self.current, self.taken) = (Some(run), 0);
                    self.watch_deadlines();
                }
                // The handle has stored the lease. The next iteration reads from it.
                Some(Popped::Lease) => {}
                Some(Popped::Reset) => self.restart(),
                None => {
                    self.handle.ask();
                    return None;
                }
            }
        }
    }

    /// Discards the entries that precede pending resets.
    #[cold]
    pub(in crate::consumer) fn skip_to_reset(&mut self) {
        self.drop_run();
        while self.handle.is_reset_pending()
            && let Some(Popped::Reset) = self.handle.pop()
        {
            self.restart();
        }
    }

    /// Switches to the handle's new id after a reset, and grants the initial permits.
    #[cold]
    fn restart(&mut self) {
        self.acker = self.acker.after_reset(&self.handle);
        if let Some(link) = &self.stop_link {
            link.follow_reset(&self.handle);
        }
        self.converter = Converter::default();
        self.screen = Screen::default();
        let permits = self.window.reset(self.handle.resets());
        self.handle.grant(permits);
    }
}
