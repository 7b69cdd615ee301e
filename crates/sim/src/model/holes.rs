//! Model of the entries that are freed from the middle of a memory topic.
//!
//! The broker chooses which and when, and no output lists them, so the model reads them from the log. It
//! checks that nobody needed them, and then expects every subscription to skip them.

use pelton_broker::Broker;
use pelton_broker::storage::{Durability, Log, TopicSlot};

use crate::check::{Check, ensure};
use crate::model::{Incarnation, Oracle};

/// Returns the ordinals of a topic's holes.
pub(crate) fn holes_of(log: &Log, slot: TopicSlot) -> impl Iterator<Item = usize> {
    log.holes(slot, 0).flatten().map(|it| it as usize)
}

impl Oracle {
    /// Checks and records the holes that a shard's dispatch has made. It must precede those deliveries.
    pub(crate) fn note_holes(&mut self, shard: usize, broker: &Broker) -> Check {
        let ours = self.topics.iter_mut().filter(|it| it.shard == shard);
        for topic in ours.filter(|it| it.durability == Durability::Memory) {
            let Some((life, id)) = topic.opened() else {
                continue;
            };
            let slot = broker.topic_slot(id);
            for at in slot.into_iter().flat_map(|it| holes_of(broker.log(), it)) {
                if life.holes.insert(at) {
                    life.on_freed(at)?;
                }
            }
        }
        Ok(())
    }
}

impl Incarnation {
    fn on_freed(&mut self, at: usize) -> Check {
        for sub in &mut self.subs {
            ensure("freed", !sub.durable || sub.cursor.is_acked(at), || {
                format!("entry {at}, which {} has not acked", sub.name)
            })?;
            sub.jump(at..at + 1, &self.entries);
        }
        Ok(())
    }

    /// Returns the number of entries from the oldest of the last `live` ones on, including the holes.
    pub(crate) fn with_holes(&self, live: usize) -> usize {
        (self.holes.iter().rev()).fold(live, |span, &hole| {
            span + usize::from(self.entries.len() - hole <= span)
        })
    }
}
