//! Decides when a consumer grants permits, and how many.

use crate::error::{Error, ErrorKind};
use crate::port::ConsumerHandle;
use crate::shards::Shards;

/// A consumer's receive window. Seeks are identified by their number.
#[derive(Debug)]
pub(in crate::consumer) struct Window {
    size: u32,
    /// The number of received messages that triggers a grant; `None` with manual permits.
    refill_at: Option<u32>,
    /// Messages received since the last automatic grant. Always below `refill_at`.
    received: u32,
    /// A seek whose reset had not arrived yet, and the permits granted manually since that seek.
    deferred: (u32, u32),
}

impl Window {
    pub(in crate::consumer) fn new(size: u32, automatic: bool) -> Window {
        Window {
            size,
            refill_at: automatic.then_some((size / 2).max(1)),
            received: 0,
            deferred: (0, 0),
        }
    }

    /// Counts received messages, and returns the permits to grant if a refill is due.
    #[inline]
    pub(in crate::consumer) fn receive(&mut self, messages: u32) -> Option<u32> {
        let refill_at = self.refill_at?;
        self.received = self.received.wrapping_add(messages);
        (self.received >= refill_at).then(|| std::mem::take(&mut self.received))
    }

    /// Returns the number of messages after which the next refill is due.
    #[inline]
    pub(super) fn until_refill(&self) -> u32 {
        self.refill_at.map_or(u32::MAX, |it| it - self.received)
    }

    #[inline]
    pub(in crate::consumer) fn size(&self) -> u32 {
        self.size
    }

    pub(in crate::consumer) fn is_manual(&self) -> bool {
        self.refill_at.is_none()
    }

    /// Checks that a manual grant fits in the window.
    pub(in crate::consumer) fn check_grant(
        &self,
        outstanding: i64,
        permits: u32,
    ) -> Result<(), Error> {
        if outstanding + i64::from(permits) > i64::from(self.size) {
            return Err(beyond_window(permits, outstanding, self.size));
        }
        Ok(())
    }

    /// Holds a manual grant until the reset of `seek` arrives.
    pub(in crate::consumer) fn defer_grant(&mut self, seek: u32, permits: u32) {
        self.deferred = (seek, self.initial_permits(seek) + permits);
    }

    /// Returns the permits that the consumer starts with after `seek`; 0 stands for subscribing.
    pub(in crate::consumer) fn initial_permits(&self, seek: u32) -> u32 {
        match (self.refill_at, self.deferred) {
            (Some(_), _) => self.size,
            (None, (deferred_seek, permits)) if deferred_seek == seek => permits,
            (None, _) => 0,
        }
    }

    /// Restarts the window after `seek`, and returns the permits to grant.
    pub(in crate::consumer) fn reset(&mut self, seek: u32) -> u32 {
        self.received = 0;
        self.initial_permits(seek)
    }
}

/// Returns the error of a grant. Receiving makes no room for one that exceeds the whole window.
#[cold]
fn beyond_window(asked: u32, outstanding: i64, window: u32) -> Error {
    let why = match asked > window {
        true => format!("the window is {window}; subscribe with a larger window"),
        false => format!(
            "{outstanding} are outstanding and the window is {window}; receive first, or \
             subscribe with a larger window"
        ),
    };
    Error::new(
        ErrorKind::Invalid,
        format!("granting {asked} messages failed: {why}"),
    )
}

/// Records that the application has received `messages`, and refills the window if that is due.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(in crate::consumer) fn count_received(
    handle: &mut ConsumerHandle<Shards>,
    window: &mut Window,
    messages: u32,
) {
    handle.received(messages);
    if let Some(permits) = window.receive(messages) {
        handle.grant(permits);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_automatic_window_refills_at_half_including_overshoot() {
        let mut window = Window::new(10, true);
        assert_eq!(
            [4, 1, 100, 4].map(|n| window.receive(n)),
            [None, Some(5), Some(100), None]
        );
        assert_eq!((window.reset(1), window.receive(1)), (10, None));
    }

    #[test]
    fn deferred_grants_apply_only_to_their_own_seek() {
        let mut window = Window::new(10, false);
        window.defer_grant(2, 3);
        window.defer_grant(2, 4);
        assert_eq!([1, 2, 3].map(|seek| window.reset(seek)), [0, 7, 0]);
        assert_eq!(window.receive(100), None);
    }
}
