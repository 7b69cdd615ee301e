//! Finds a consumer's next entry: in its current run, under its lease or in its ring.

use super::convert::Converter;
use super::held::Held;
use super::screen::Screen;
use super::window::Window;
use super::{Consumer, Delivery};
use crate::port::{AckSet, ConsumerHandle, Encoding, Popped, Run};
use crate::shards::Shards;

/// How many entries ahead a receive starts loading, to hide the transfer from the producer's core.
pub(super) const PREFETCH_ENTRIES: u32 = 8;

/// Where the next entry is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Run,
    Converted,
    /// Either of those, and it has to be taken on the [slow path](super::screen).
    Screened,
    /// There is an entry that cannot be decoded.
    Failure,
}

impl Consumer {
    pub(super) fn has_entry(&mut self) -> bool {
        self.next().is_some()
    }

    #[inline(always)]
    pub(super) fn take(&mut self) -> Option<Delivery> {
        let next = self.next()?;
        self.take_next(next)
    }

    #[inline(always)]
    fn take_next(&mut self, next: Next) -> Option<Delivery> {
        match next {
            Next::Run => Some(self.take_from_run()),
            Next::Converted | Next::Screened | Next::Failure => self.take_screened(),
        }
    }

    /// Removes what [`Next::Run`] refers to.
    #[inline(always)]
    pub(super) fn take_from_run(&mut self) -> Delivery {
        let run = self.current.as_ref().expect("a run is next");
        let batch_messages = run.block.messages(run.first_slot.wrapping_add(self.taken));
        // A partly acked entry is a run of its own.
        let part = (run.still.as_deref()).map(|still| AckSet::of(batch_messages, still));
        let messages = part.as_ref().map_or(batch_messages, AckSet::left);
        Delivery::new(self.hold_next(messages), part)
    }

    /// Removes the next entry of the run, of which the application gets `messages`.
    #[inline(always)]
    pub(super) fn hold_next(&mut self, messages: u32) -> Held {
        count_received(&mut self.handle, &mut self.window, messages);
        let run = self.current.as_ref().expect("a run is next");
        let (slot, redeliveries) = (run.first_slot.wrapping_add(self.taken), run.redeliveries);
        run.block.prefetch(slot.wrapping_add(PREFETCH_ENTRIES));
        let ordinal = run.first_ordinal.wrapping_add(self.taken.into());
        self.taken = self.taken.wrapping_add(1);
        let loan = if self.taken < run.count || self.handle.has_lease() {
            self.acker.lend_often(&run.block)
        } else {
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

    /// Returns whether the next entry is known to be one whole message.
    #[inline(always)]
    pub(super) fn has_single(&self) -> bool {
        // Only an entry from `singles_end` on can open a batch or go to the converter.
        debug_assert!(self.taken >= self.singles_end || self.converter.is_idle());
        self.taken < self.singles_end
            && !self.handle.is_reset_pending()
            && !self.handle.notices().needs_attention()
    }

    /// Returns whether the next entry is one whole message, and notes how many like it follow.
    #[inline(always)]
    pub(super) fn find_singles(&mut self) -> bool {
        if self.next() != Some(Next::Run) {
            return false;
        }
        let is_single = |run: &&Run| run.messages == run.count && run.still.is_none();
        let Some(run) = self.current.as_ref().filter(is_single) else {
            return false;
        };
        if self.converter.is_idle() {
            let slots = run.first_slot + self.taken..run.first_slot + run.count;
            self.singles_end = self.taken + run.block.count_native(slots);
        }
        true
    }

    /// Lets go of the block, so that it is not kept while the application is away. A lease keeps it
    /// in any case.
    #[inline(always)]
    pub(super) fn drop_finished_run(&mut self) {
        if self.is_run_finished() && !self.handle.has_lease() {
            self.drop_run();
        }
    }

    #[inline(always)]
    fn is_run_finished(&self) -> bool {
        (self.current.as_ref()).is_none_or(|run| self.taken == run.count)
    }

    #[inline(always)]
    fn drop_run(&mut self) {
        (self.current, self.singles_end) = (None, 0);
        self.acker.release_item();
    }

    /// Pauses a blocking receive, if the [pacer](super::pacer) asks for that.
    #[inline(always)]
    pub(super) fn pace(&mut self) {
        if self.is_run_finished() && self.pacer.is_due() {
            self.pacer.pause(&self.waiter);
        }
    }

    #[inline(always)]
    pub(super) fn next(&mut self) -> Option<Next> {
        match self.handle.notices().needs_attention() {
            true => self.next_screened(),
            false => self.next_queued::<true>(),
        }
    }

    /// With `MAY_SCREEN`, changes to the slow path if an item of the ring calls for that.
    #[inline(always)]
    pub(super) fn next_queued<const MAY_SCREEN: bool>(&mut self) -> Option<Next> {
        if !self.handle.is_reset_pending() && self.converter.is_idle() {
            if let Some(run) = self.current.as_ref().filter(|it| self.taken < it.count) {
                let slot = run.first_slot.wrapping_add(self.taken);
                if run.block.encoding(slot) == Encoding::Native {
                    return Some(Next::Run);
                }
            } else if self.take_leased() {
                return Some(Next::Run);
            } else if self.handle.is_empty() {
                self.handle.ask();
                self.handle.resume_dispatch();
                return None;
            }
        }
        let next = self.pop_next();
        match MAY_SCREEN && self.handle.notices().needs_attention() {
            true => self.next_screened(),
            false => next,
        }
    }

    /// Makes entries from the topic's shared tail the current run. They are in the library's format.
    #[inline(always)]
    fn take_leased(&mut self) -> bool {
        let Some(entries) = self.handle.take_leased(&mut self.current) else {
            self.drop_finished_run();
            return false;
        };
        (self.taken, self.singles_end) = (0, 0);
        (self.pacer).record_run(entries, || self.handle.is_lease_caught_up());
        true
    }

    /// Takes runs, leased or from the ring, until an entry is next.
    #[inline(never)]
    fn pop_next(&mut self) -> Option<Next> {
        loop {
            if !self.handle.is_reset_pending()
                && let Some(next) = self.next_in_run()
            {
                return Some(next);
            }
            self.drop_run();
            if self.take_leased() {
                continue;
            }
            let popped = self.handle.pop();
            self.handle.resume_dispatch();
            match popped {
                Some(Popped::Run(run)) => {
                    self.key_check.check_run(&run, &self.topic);
                    if run.missed > 0 {
                        self.screen.count_missed(run.missed);
                        self.handle.notices().raise_attention();
                    }
                    (self.current, self.taken) = (Some(run), 0);
                }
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
    pub(super) fn skip_to_reset(&mut self) {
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
        self.converter = Converter::default();
        self.screen = Screen::default();
        let permits = self.window.reset(self.handle.resets());
        self.handle.grant(permits);
    }
}

/// Records that the application has received `messages`, and refills the window if that is due.
#[inline(always)]
pub(super) fn count_received(
    handle: &mut ConsumerHandle<Shards>,
    window: &mut Window,
    messages: u32,
) {
    handle.received(messages);
    if let Some(permits) = window.receive(messages) {
        handle.grant(permits);
    }
}
