//! Sizes the reads of a subscription that works through a backlog in order.

/// The size of the first read. A reader that seeks may want only one entry.
const FIRST_BYTES: u64 = 8 << 10;
/// A window that is smaller than a read buffer would not be read ahead.
const BUFFER_BYTES: u64 = pelton_storage::READ_BUFFER_BYTES as u64;

/// Lets reads grow with what the subscription has used, so that at most about half as much is wasted
/// when it stops, seeks, or is so slow that other reads take its buffers.
#[derive(Debug, Default)]
pub(crate) struct Ramp {
    /// The size of the read buffers that dispatch has entered, up to twice the largest window.
    used_bytes: u64,
    /// The end of the entries that were read ahead.
    end: u64,
}

impl Ramp {
    /// Returns the most bytes for a read that dispatch waits for.
    pub(super) fn awaited_bytes(&self) -> u64 {
        self.used_bytes.max(FIRST_BYTES)
    }

    /// Returns the bytes to read after a miss, including the awaited ones.
    pub(super) fn fetched_bytes(&self, window_max: u64) -> u64 {
        let first = self.awaited_bytes().min(BUFFER_BYTES);
        first.max(self.used_bytes / 2).min(window_max)
    }

    /// Records that dispatch enters a buffer of `bytes`, and returns the window to keep ahead of it.
    pub(super) fn on_entered(&mut self, bytes: u64, window_max: u64) -> u64 {
        let most = window_max
            .max(BUFFER_BYTES)
            .saturating_mul(2)
            .min(u64::MAX / 4);
        self.used_bytes = (self.used_bytes + bytes).min(most);
        (self.used_bytes / 2).min(window_max)
    }

    pub(super) fn on_read_ahead(&mut self, end: u64) {
        self.end = end;
    }

    /// Records that the next unread entry is on disk. If it was read ahead, that was too much.
    pub(super) fn on_miss(&mut self, ordinal: u64) {
        if ordinal < std::mem::take(&mut self.end) {
            self.used_bytes /= 4;
        }
    }
}
