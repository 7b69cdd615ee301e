//! The permits that the driver may still grant.

/// Open windows have no limit: their permits are granted again as they are used.
const UNLIMITED: u64 = u64::MAX;

#[derive(Debug)]
pub(super) struct Budget {
    window: u32,
    left: u64,
}

impl Budget {
    /// Creates an empty budget for consumers with windows of `window` messages.
    pub(super) fn new(window: u32) -> Budget {
        Budget { window, left: 0 }
    }

    pub(super) fn remove_limit(&mut self) {
        self.left = UNLIMITED;
    }

    pub(super) fn is_unlimited(&self) -> bool {
        self.left == UNLIMITED
    }

    /// Lets [`Budget::top_up`] grant `messages` permits in all.
    pub(super) fn allow(&mut self, messages: u64) {
        self.left = messages;
    }

    /// Returns the permits that fill the window of a consumer that has `permits` left, once it is
    /// less than half full.
    #[inline]
    pub(super) fn top_up(&mut self, permits: i64) -> Option<u32> {
        let room = u64::try_from(i64::from(self.window) - permits).unwrap_or(0);
        let more = room.min(self.left);
        if more == 0 || (more <= u64::from(self.window / 2) && more < self.left) {
            return None;
        }
        if !self.is_unlimited() {
            self.left -= more;
        }
        Some(u32::try_from(more).expect("at most the window and one batch"))
    }
}
