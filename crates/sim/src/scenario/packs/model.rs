//! The model of the entries that each subscription must, may and must not be sent.

use pelton_broker::storage::Position;

use crate::check::{Check, ensure};
use crate::driver::DeliveredEntry;

/// Subscriptions per topic. The last is not durable.
pub(super) const SUBS: usize = 3;
pub(super) const READER: usize = SUBS - 1;

/// The state of an entry in one subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Due {
    /// Must be delivered.
    Owed,
    /// A crash or a seek has left it open whether the entry is there.
    Maybe,
    Held,
    /// Acked since the last restart.
    Acked,
    /// Durably acked.
    Gone,
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) messages: u32,
    pub(super) body_bytes: usize,
    pub(super) deliver_at_ms: u64,
    /// Known once it is receipted or delivered. The entry is then as durable as its topic.
    pub(super) position: Option<Position>,
    pub(super) due: [Due; SUBS],
    /// The subscriptions that may have acked its first message.
    pub(super) is_partly_acked: [bool; SUBS],
    /// All durable subscriptions have acked it at once, so it may have been removed.
    pub(super) is_released: bool,
}

impl Entry {
    pub(super) fn new(messages: u32, body_bytes: usize, deliver_at_ms: u64) -> Entry {
        Entry {
            messages,
            body_bytes,
            deliver_at_ms,
            position: None,
            due: [Due::Owed, Due::Owed, Due::Maybe],
            is_partly_acked: [false; SUBS],
            is_released: false,
        }
    }

    pub(super) fn body(&self, number: usize) -> Vec<u8> {
        let mut bytes = number.to_le_bytes().repeat(1 + self.body_bytes.div_ceil(8));
        bytes.truncate(8 + self.body_bytes);
        bytes
    }

    pub(super) fn set(&mut self, sub: usize, due: Due) {
        self.due[sub] = due;
        self.is_released |= !self.due[..READER]
            .iter()
            .any(|it| matches!(it, Due::Owed | Due::Held));
    }

    pub(super) fn ack(&mut self, sub: usize) {
        if self.due[sub] != Due::Gone {
            self.set(sub, Due::Acked);
        }
    }

    /// Makes it deliverable again, if it still exists.
    pub(super) fn rewind(&mut self, sub: usize) {
        let is_certain = sub != READER && !self.is_released;
        self.due[sub] = if is_certain { Due::Owed } else { Due::Maybe };
    }

    pub(super) fn give_back(&mut self, sub: usize) {
        if self.due[sub] == Due::Held {
            self.due[sub] = if sub == READER { Due::Maybe } else { Due::Owed };
        }
    }

    /// `is_synced` is false if what was only written may have been lost.
    pub(super) fn restart(&mut self, is_synced: bool) {
        if !is_synced {
            self.position = None;
        }
        for sub in 0..SUBS {
            self.give_back(sub);
            if sub == READER || self.position.is_none() || self.due[sub] == Due::Acked {
                self.set(sub, Due::Maybe);
            }
        }
    }

    /// Checks and records a delivery. It must not be earlier than `now_ms`, if that is given.
    pub(super) fn deliver(
        &mut self,
        (number, sub): (usize, usize),
        got: &DeliveredEntry,
        now_ms: Option<u64>,
    ) -> Check {
        let what = || format!("{number} at {:?} to {sub}: {self:?}", got.position);
        ensure(
            "exactly once",
            matches!(self.due[sub], Due::Owed | Due::Maybe),
            what,
        )?;
        let is_same = got.body == self.body(number) && got.messages == self.messages;
        let is_in_place = self.position.is_none_or(|it| it == got.position);
        ensure("same entry", is_same && is_in_place, what)?;
        ensure(
            "early delivery",
            now_ms.is_none_or(|it| it >= self.deliver_at_ms),
            what,
        )?;
        (self.position, self.due[sub]) = (Some(got.position), Due::Held);
        Ok(())
    }

    /// Returns the least and the most that it adds to a backlog.
    pub(super) fn backlog(&self, sub: usize) -> (u64, u64) {
        let least = self.messages - u32::from(self.is_partly_acked[sub]);
        match self.due[sub] {
            Due::Owed | Due::Held => (least.into(), self.messages.into()),
            Due::Maybe => (0, self.messages.into()),
            Due::Acked | Due::Gone => (0, 0),
        }
    }
}
