//! The consumer epoch, by which a client drops messages that were sent before its last rewind.

/// The epoch to put in messages. It never decreases.
///
/// Messages dispatched before a rewind keep the old epoch. Otherwise the client would take them for
/// the first redelivered ones, and a cumulative ack would cover messages it has not seen.
#[derive(Default)]
pub(super) struct Epoch {
    current: Option<u64>,
    /// Rewinds that the shard has not confirmed.
    rewinds: u32,
    /// A number of delivered messages, and the epoch that applies after them.
    next: Option<(u64, u64)>,
}

impl Epoch {
    pub(super) fn raise(&mut self, epoch: Option<u64>) {
        // Java's client has -1 for no epoch, which the unsigned field would make the highest.
        self.current = self.current.max(epoch.filter(|it| it.cast_signed() >= 0));
    }

    pub(super) fn begin_rewind(&mut self) {
        self.rewinds += 1;
    }

    /// Returns `true` while it is unknown where the next epoch starts. Delivery must pause.
    pub(super) fn is_rewinding(&self) -> bool {
        self.rewinds > 0
    }

    /// Records that the shard rewound after dispatching `dispatched` messages.
    pub(super) fn end_rewind(&mut self, dispatched: u64, epoch: u64) {
        if self.rewinds > 0 {
            self.rewinds -= 1;
            self.next = Some((
                dispatched,
                self.next.map_or(epoch, |next| next.1.max(epoch)),
            ));
        }
    }

    /// Returns the epoch of the message that follows `delivered` others.
    pub(super) fn advance(&mut self, delivered: u64) -> Option<u64> {
        if let Some((_, epoch)) = self.next.take_if(|next| next.0 <= delivered) {
            self.raise(Some(epoch));
        }
        self.current
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_epoch_starts_after_the_messages_already_dispatched() {
        let mut epoch = Epoch::default();
        epoch.begin_rewind();
        assert!(epoch.is_rewinding());
        epoch.end_rewind(5, 2);
        assert!(!epoch.is_rewinding());
        assert_eq!([4, 5].map(|count| epoch.advance(count)), [None, Some(2)]);
        epoch.raise(Some(1));
        epoch.raise(Some((-1_i64).cast_unsigned()));
        assert_eq!(epoch.advance(6), Some(2));
    }
}
