//! Numbers the outputs of an exactly-once stage, so that a destination recognizes a repeat.
//!
//! An output's id follows from its input's position and from how many outputs of that input went to
//! the same topic before it. A destination stores only ids above the highest of their stream, so it
//! must get them in order and without a gap.

use std::num::NonZeroU64;

use pelton_ordered::OrderedMap;
use pelton_shard::names;

use crate::port::{OutputId, ProducerId, TopicId, producer_number};
use crate::producer::Destination;
use crate::{Durability, Position};

/// A sequence has the low bits of the entry's number above this many bits for the output. The ledger
/// and the other bits select the stream.
const OUTPUT_BITS: u32 = 32;

pub(in crate::consumer) struct Numbering {
    /// The source topic and the subscription.
    name: String,
    /// The ledger and high bits of the current input, and their stream.
    stream: Option<((u64, u64), NonZeroU64)>,
    /// The id of its first output.
    first: OutputId,
    /// Counts the inputs. A position can come again.
    input: u64,
    topics: OrderedMap<TopicId, Progress>,
    /// The durability of the source.
    durability: Durability,
}

/// The last output to a topic.
#[derive(Clone, Copy)]
struct Progress {
    producer: ProducerId,
    input: u64,
    sequence: u64,
}

impl Numbering {
    pub(in crate::consumer) fn new(
        topic: &str,
        subscription: &str,
        durability: Durability,
    ) -> Numbering {
        Numbering {
            name: format!("{}\0{subscription}", names::short(topic)),
            stream: None,
            first: OutputId {
                stream: NonZeroU64::MIN,
                sequence: 0,
            },
            input: 0,
            topics: OrderedMap::new(),
            durability,
        }
    }

    /// Starts on the outputs of the entry at `position`.
    pub(in crate::consumer) fn begin(&mut self, position: Position) {
        let part = (position.ledger, position.entry >> (u64::BITS - OUTPUT_BITS));
        let known = self.stream.filter(|(known, _)| *known == part);
        let stream = known.map_or_else(|| self.stream_of(part), |(_, stream)| stream);
        self.stream = Some((part, stream));
        self.first = OutputId {
            stream,
            sequence: position.entry << OUTPUT_BITS,
        };
        self.input += 1;
    }

    /// Destinations store the result, so it must never change.
    fn stream_of(&self, (ledger, high_bits): (u64, u64)) -> NonZeroU64 {
        let number = producer_number(&format!("{}\0{ledger}\0{high_bits}", self.name));
        NonZeroU64::new(number).unwrap_or(NonZeroU64::MIN)
    }

    /// Returns whether the last output to this topic went through another forwarder. The next could
    /// overtake it.
    pub(super) fn changes_producer(&self, to: &Destination) -> bool {
        (self.topics.get(&to.topic.id)).is_some_and(|it| it.producer != to.id)
    }

    /// Returns the id of the next output to this topic.
    pub(in crate::consumer) fn next(&self, to: &Destination) -> OutputId {
        let last = (self.topics.get(&to.topic.id)).filter(|it| it.input == self.input);
        OutputId {
            sequence: last.map_or(self.first.sequence, |it| it.sequence + 1),
            ..self.first
        }
    }

    pub(super) fn record_sent(&mut self, to: &Destination, id: OutputId) {
        let progress = Progress {
            producer: to.id,
            input: self.input,
            sequence: id.sequence,
        };
        if self.topics.insert(to.topic.id, progress).is_none() {
            self.check_durability(to);
        }
    }

    /// Warns if a crash could take an output out of its destination.
    #[cold]
    fn check_durability(&self, to: &Destination) {
        let is_weaker = match self.durability {
            Durability::Synced => to.topic.durability != Durability::Synced,
            source => source.is_stored() && !to.topic.durability.is_stored(),
        };
        if is_weaker {
            let (source, _) = self.name.split_once('\0').unwrap_or_default();
            // The input of an unsynced output is not acked yet, but a consumer may have seen the output.
            let risk = match to.topic.durability.is_stored() {
                true => "a power cut can make its consumers get an output twice",
                false => "a crash can lose outputs",
            };
            pelton_shard::warning!(
                to.topic.warnings(),
                OutputLessDurable,
                "an exactly-once stage forwards from {source:?} to the less durable topic {:?}, so {risk}",
                to.topic.name
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first(topic: &str, subscription: &str, ledger: u64, entry: u64) -> (u64, u64) {
        let mut numbering = Numbering::new(topic, subscription, Durability::Synced);
        numbering.begin(Position { ledger, entry });
        (numbering.first.stream.get(), numbering.first.sequence)
    }

    #[test]
    fn ids_are_those_that_destinations_have_stored() {
        let expected = (0x7cb4_6947_94b7_4c26, 5 << 32);
        assert_eq!(first("orders", "risk", 7, 5), expected);
        let full = "persistent://public/default/orders";
        assert_eq!(first(full, "risk", 7, 5), expected);
    }

    #[test]
    fn inputs_whose_sequences_could_collide_have_streams_of_their_own() {
        let streams = [
            first("a", "b", 7, 5),
            first("c", "b", 7, 5),
            first("a", "c", 7, 5),
            first("a", "b", 8, 5),
            first("a", "b", 7, 5 + (1 << 32)),
        ];
        let distinct = std::collections::BTreeSet::from_iter(streams.map(|it| it.0));
        assert_eq!(distinct.len(), streams.len());
    }
}
