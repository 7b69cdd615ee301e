//! The payloads, from which a receiver can tell what was sent.

use std::sync::LazyLock;

use pelton::Message;

use super::step::Fate;
use crate::common::Random;

const HEAD_BYTES: usize = 8;
const FATES: [Fate; 8] = [
    Fate::Sound,
    Fate::Fails,
    Fate::FailsPermanently,
    Fate::Panics,
    Fate::Hangs,
    Fate::Postpones,
    Fate::FailsForLater,
    Fate::Crashes,
];

/// The rest of each payload is a piece of this.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut random = Random(0);
    (0..80_000).map(|_| random.below(256) as u8).collect()
});

/// The start of a payload, which names the message. Copies of the message keep it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Label {
    /// The index of the send in the history.
    pub(super) serial: usize,
    /// The index in the batch.
    pub(super) index: u8,
    /// From 1, for the parts into which a handler has split the message.
    pub(super) part: u16,
}

impl Label {
    pub(super) fn first_of(serial: usize) -> Label {
        Label {
            serial,
            ..Label::default()
        }
    }

    pub(super) fn payload(self, fate: Fate, bytes: usize) -> Vec<u8> {
        let fate = FATES.iter().position(|&it| it == fate).unwrap() as u8;
        let (serial, part) = ((self.serial as u32).to_le_bytes(), self.part.to_le_bytes());
        let rest = &NOISE[self.serial % 9_973 + usize::from(self.index)..][..bytes - HEAD_BYTES];
        [&serial[..], &part, &[self.index, fate], rest].concat()
    }

    /// A tombstone has no payload, so its event time is its serial plus one.
    pub(super) fn of(message: &Message<'_>) -> (Label, Fate) {
        let Some(&[a, b, c, d, e, f, index, fate]) = message.payload.first_chunk() else {
            return (
                Label::first_of(message.event_time_ms as usize - 1),
                Fate::Sound,
            );
        };
        let label = Label {
            serial: u32::from_le_bytes([a, b, c, d]) as usize,
            part: u16::from_le_bytes([e, f]),
            index,
        };
        (label, FATES[usize::from(fate)])
    }

    /// Returns what a handler splits the message into. A few have more parts than a forwarder has
    /// room for.
    pub(super) fn parts(self) -> impl Iterator<Item = Label> {
        let count = if self.serial % 97 == 50 {
            300
        } else {
            self.serial % 4
        };
        (1..=count as u16).map(move |part| Label { part, ..self })
    }
}
