//! The last error of each entry that has failed, kept for its dead letter.

use pelton_ordered::OrderedMap;

use crate::api::ERROR_BYTES_MAX;

/// A subscription keeps no further error beyond this. It takes dead letters that cannot be stored
/// for a long time to get here.
const BYTES_MAX: u64 = 16 << 20;

/// Beyond this, the error of an entry that will be retried is not kept. Little is lost, because the last
/// attempt normally brings its own.
const RETRIED_BYTES_MAX: u64 = 1 << 20;

/// An estimate for the map's node and the allocation.
const OVERHEAD_BYTES: u64 = 64;

#[derive(Debug, Default)]
pub(crate) struct LastErrors {
    by_ordinal: OrderedMap<u64, Box<str>>,
    bytes: u64,
}

impl LastErrors {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn get(&self, ordinal: u64) -> Option<&str> {
        self.by_ordinal.get(&ordinal).map(|it| &**it)
    }

    pub(super) fn set(&mut self, ordinal: u64, text: &str) {
        self.remove(ordinal);
        let text = &text[..text.floor_char_boundary(ERROR_BYTES_MAX)];
        if self.bytes + size_of_error(text) <= BYTES_MAX {
            self.bytes += size_of_error(text);
            self.by_ordinal.insert(ordinal, text.into());
        }
    }

    /// Called when an entry returns without becoming a dead letter.
    pub(super) fn on_retry(&mut self, ordinal: u64) {
        if self.bytes > RETRIED_BYTES_MAX {
            self.remove(ordinal);
        }
    }

    pub(super) fn remove(&mut self, ordinal: u64) {
        if let Some(text) = self.by_ordinal.remove(&ordinal) {
            self.bytes -= size_of_error(&text);
        }
    }
}

fn size_of_error(text: &str) -> u64 {
    text.len() as u64 + OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_bounded_and_retries_leave_room_for_dead_letters() {
        let (mut errors, text) = (LastErrors::default(), "€".repeat(500));
        for ordinal in 0..20_000 {
            errors.set(ordinal, &text);
            errors.on_retry(ordinal);
        }
        assert!(errors.bytes() <= RETRIED_BYTES_MAX);
        assert_eq!(
            (errors.get(0), errors.get(9_999)),
            (Some(&text[..1023]), None)
        );

        (0..20_000).for_each(|ordinal| errors.set(ordinal, &text));
        assert!(errors.bytes() <= BYTES_MAX && errors.get(9_999).is_some());
        (0..20_000).for_each(|ordinal| errors.remove(ordinal));
        assert_eq!(errors.bytes(), 0);
    }
}
