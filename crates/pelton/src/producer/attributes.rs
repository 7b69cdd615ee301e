//! The attributes of an entry, combined from its messages.

use crate::Clock;
use crate::message::Message;
use crate::port::{
    Numbered, Outline, OutputId, Overlap, PublishExtras, payload_offset, stored_hash,
};

/// An entry to forward.
pub(crate) struct Output<'a> {
    pub(crate) body: &'a [u8],
    pub(crate) messages: u32,
    pub(crate) key_hash: u32,
    pub(crate) id: Option<OutputId>,
    /// Its delivery time and its deadline, if it has one.
    pub(crate) times: Option<&'a PublishExtras>,
}

#[derive(Default)]
pub(super) struct EntryAttributes {
    pub(super) messages: u32,
    pub(super) key_hash: u32,
    pub(super) intended_ns: u64,
    extras: Option<PublishExtras>,
    /// The messages that have a sequence id.
    numbered: u32,
}

impl EntryAttributes {
    /// Returns the attributes of an entry of one message.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn single(key: Option<&[u8]>, intended_ns: u64) -> EntryAttributes {
        EntryAttributes {
            messages: 1,
            key_hash: key.map_or(0, stored_hash),
            intended_ns,
            extras: None,
            numbered: 0,
        }
    }

    /// Makes the entry an output of a handler or a stage. Only those of an exactly-once stage have an id.
    pub(super) fn set_output(&mut self, output: &Output<'_>, needs_sync: bool) {
        let has_extras = output.id.is_some() || output.times.is_some() || needs_sync;
        self.extras = has_extras.then(|| PublishExtras {
            output: output.id,
            needs_sync,
            ..output.times.copied().unwrap_or_default()
        });
    }

    /// Includes the times and sequence id of a message that `messages` already counts.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn add(&mut self, message: &Message<'_>, clock: &Clock) {
        if message.has_extras() {
            self.numbered += u32::from(message.sequence.is_some());
            let mut extras = self.extras.unwrap_or_default();
            combine(
                &mut extras,
                &message.for_slow_path(),
                self.messages == 1,
                clock,
            );
            self.extras = Some(extras);
        } else if let Some(extras) = &mut self.extras {
            extras.deadline_ms = 0;
        }
    }

    pub(super) fn is_numbered(&self) -> bool {
        self.numbered > 0
    }

    /// Describes the entry for a shared tail, which takes none with a delivery time, and no exactly-once output.
    pub(super) fn outline(&self, body: &[u8]) -> Option<Outline> {
        let extras = self.extras.unwrap_or_default();
        (extras.deliver_at_ms == 0 && extras.output.is_none()).then(|| Outline {
            bytes: body.len(),
            payload_offset: payload_offset(body),
            deadline_ms: extras.deadline_ms,
            ids: extras.numbered.map(|it| (it.first, it.last)),
            id: extras.id,
            messages: self.messages,
            key_hash: self.key_hash,
            intended_ns: self.intended_ns,
        })
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn extras(&self) -> Option<PublishExtras> {
        let mut extras = self.extras?;
        if let Some(numbered) = &mut extras.numbered {
            numbered.overlap = match self.numbered < self.messages {
                true => Overlap::HasUnnumbered,
                false => Overlap::Refuse,
            };
        }
        Some(extras)
    }
}

/// Sets the attributes of an entry of one message in its slot, where they are empty. They are large,
/// and collecting them in an [`EntryAttributes`] would copy them several times.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(super) fn write_single(extras: &mut PublishExtras, message: &Message<'_>, clock: &Clock) {
    combine(extras, message, true, clock);
    if let Some(numbered) = &mut extras.numbered {
        numbered.overlap = Overlap::Refuse;
    }
}

/// Keeps the latest times, so that no message of a batch is delivered or dropped early.
#[inline(never)]
fn combine(extras: &mut PublishExtras, message: &Message<'_>, is_first: bool, clock: &Clock) {
    extras.deliver_at_ms = extras.deliver_at_ms.max(message.deliver.unix_ms(clock));
    let deadline_ms = message.deadline.unix_ms(clock);
    let none = deadline_ms == 0 || (!is_first && extras.deadline_ms == 0);
    extras.deadline_ms = if none {
        0
    } else {
        extras.deadline_ms.max(deadline_ms)
    };
    extras.id = message.id_hash();
    if let Some(sequence) = message.sequence {
        let all = extras
            .numbered
            .get_or_insert(Numbered::new(sequence, sequence));
        all.first = all.first.min(sequence);
        all.last = all.last.max(sequence);
    }
}
