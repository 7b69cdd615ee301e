//! Keeps entries away from consumers that cannot decode them.
//!
//! The library and the server encode bodies differently and can open each other's directories. An
//! entry in the other format is *foreign*: dispatch stops in front of it, so it is never delivered,
//! acked or counted towards a dead-letter limit. Entries published in this run are not checked.

use std::collections::VecDeque;

use pelton_storage::Block;

use crate::subscription::Subscription;
use crate::{Broker, Effect};

/// Reads the producer's publish time from a body, in Unix milliseconds.
pub type PublishTimeFn = fn(&[u8]) -> Option<u64>;

/// How the clients of an engine encode entry bodies.
#[derive(Clone, Copy, Debug)]
pub struct EntryFormat {
    /// Whether consumers can decode a body. Must hold for everything that producers publish.
    pub accepts: fn(&[u8]) -> bool,
    /// Whether to refuse a consumer whose first entry is foreign, at the cost of reading that entry.
    pub check_on_subscribe: bool,
    /// The time that seeks go by. Without it they use the time at which an entry was stored.
    pub publish_time: Option<PublishTimeFn>,
}

impl Default for EntryFormat {
    /// Opaque bodies.
    fn default() -> Self {
        Self {
            accepts: |_| true,
            check_on_subscribe: false,
            publish_time: None,
        }
    }
}

/// Which entries of a topic may be foreign. Each subscription has a copy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FormatCheck {
    end: u64,
    accepts: fn(&[u8]) -> bool,
    /// The last foreign entry that dispatch stopped at.
    found: Option<u64>,
}

impl Default for FormatCheck {
    fn default() -> Self {
        Self {
            end: 0,
            accepts: |_| true,
            found: None,
        }
    }
}

impl FormatCheck {
    #[inline]
    pub(crate) fn covers(&self, ordinal: u64) -> bool {
        ordinal < self.end
    }

    pub(crate) fn stopped_at(&self, ordinal: u64) -> bool {
        self.found == Some(ordinal)
    }
}

impl Broker {
    /// Has every entry that the topic holds now checked before it is delivered.
    pub(crate) fn check_formats(&mut self, index: u32) {
        let topic = self.topics[index as usize].as_mut().expect("in use");
        topic.format.end = self.log.end(topic.slot);
        topic.format.accepts = self.options.format.accepts;
        for sub in &topic.subs {
            let sub = self.subs[sub.0 as usize].as_mut().expect("a topic's own");
            (sub.format.end, sub.format.accepts) = (topic.format.end, topic.format.accepts);
        }
    }
}

impl Subscription {
    /// Counts the entries of a run that precede the first foreign one. Tells the consumers if none does.
    #[cold]
    #[inline(never)]
    pub(crate) fn decodable(
        &mut self,
        ordinal: u64,
        (block, first_slot, count): (&Block, u32, u32),
        effects: &mut VecDeque<Effect>,
    ) -> u32 {
        let is_foreign = |at: &u32| !(self.format.accepts)(block.body(first_slot + at));
        let decodable = (0..count).find(is_foreign).unwrap_or(count);
        if decodable == 0 {
            self.format.found = Some(ordinal);
            let position = block.meta(first_slot).position;
            let slots = self.consumers.iter();
            effects.extend(slots.map(|&slot| Effect::ForeignEntry { slot, position }));
        }
        decodable
    }
}
