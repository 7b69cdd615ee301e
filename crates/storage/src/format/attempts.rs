//! The stored history of an entry that a subscription has failed to process.

use crate::format::builder::CursorKey;
use crate::format::{Reader, SECTION_HEADER_BYTES, push_section, section};
use crate::position::Position;

/// The failed attempts at one unacked entry. An ack or a seek erases them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attempts {
    /// The redelivery count that consumers see.
    pub nacks: u32,
    /// The deliveries that have ended without an ack, counted only while a policy limits them.
    pub deliveries: u32,
    /// The Unix millisecond before which it is not redelivered, or 0.
    pub due_ms: u64,
    /// The crashes since its last nack during which it may have been running.
    pub crashes: u16,
    /// Those of them during which it was running alone.
    pub lone_crashes: u16,
    /// The attempt that is under way, if it was recorded in advance.
    pub running: Running,
    /// Set if its last attempt has ended, and only its copy to the dead-letter topic remains.
    pub dead: Option<DeadReason>,
}

/// Why an entry becomes a dead letter. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeadReason {
    /// It was nacked too often.
    MaxRedeliveries = 1,
    /// It was delivered too often.
    MaxDeliveries = 2,
    /// Its consumer has rejected it.
    Rejected = 3,
    /// Its deadline has passed.
    Deadline = 4,
}

impl DeadReason {
    /// Every reason.
    pub const ALL: [DeadReason; 4] = [
        Self::MaxRedeliveries,
        Self::MaxDeliveries,
        Self::Rejected,
        Self::Deadline,
    ];

    /// Returns the name that a dead letter has in its properties.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::MaxRedeliveries => "max_redeliveries",
            Self::MaxDeliveries => "max_deliveries",
            Self::Rejected => "rejected",
            Self::Deadline => "deadline",
        }
    }
}

/// Whether a consumer may be working on an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Running {
    /// No attempt was recorded in advance.
    #[default]
    Unrecorded = 0,
    /// It may be running beside other entries.
    InGroup = 1,
    /// It may be running, and no other entry is started meanwhile.
    Alone = 2,
}

impl Attempts {
    pub(crate) const PAYLOAD_BYTES: usize = 56;
    pub(crate) const SECTION_BYTES: usize = SECTION_HEADER_BYTES + Self::PAYLOAD_BYTES;

    pub(crate) fn push_section(&self, out: &mut Vec<u8>, (topic, sub): CursorKey, at: Position) {
        let counts = u64::from(self.nacks) | u64::from(self.deliveries) << 32;
        let crashes = u64::from(self.crashes)
            | u64::from(self.lone_crashes) << 16
            | (self.running as u64) << 32
            | self.dead.map_or(0, |it| it as u64) << 48;
        let words = [
            topic.0,
            sub.0,
            at.ledger,
            at.entry,
            counts,
            self.due_ms,
            crashes,
        ];
        push_section(out, section::ATTEMPTS, &words);
    }

    /// Decodes the part of a section that follows the position.
    pub(crate) fn decode(r: &mut Reader<'_>) -> Option<Attempts> {
        Some(Attempts {
            nacks: r.u32()?,
            deliveries: r.u32()?,
            due_ms: r.u64()?,
            crashes: r.u16()?,
            lone_crashes: r.u16()?,
            running: match r.u16()? {
                1 => Running::InGroup,
                2 => Running::Alone,
                _ => Running::Unrecorded,
            },
            dead: {
                let number = r.u16()?;
                DeadReason::ALL.into_iter().find(|&it| it as u16 == number)
            },
        })
    }
}
