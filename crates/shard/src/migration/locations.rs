//! Tracks where moved topics and their ports are, and defers items for topics in transit.
//!
//! Items can be in flight when a topic moves, and some handles never look up the new owner, so a
//! shard remembers what has left it. An entry is overwritten when its topic or slot returns.

use pelton_broker::{Address, Request, TopicId};
use pelton_ordered::OrderedMap;

use crate::mesh::message::{Redirected, TopicTransfer};
use crate::placement::routes::INDEX_BITS;
use crate::port::Control;

/// The location of a topic or port, as one shard knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    Local,
    /// Attached here, but items redirected by the previous owner must be handled first.
    Arriving,
    /// Removed from the broker while the outcome of its migration is unknown.
    Detached,
    /// Moved to that shard.
    Remote(u32),
}

/// The locations known to one shard. Everything that is `Arriving` or `Detached` belongs to an
/// element of `in_transit`.
#[derive(Debug)]
pub(crate) struct Locations {
    topics: TopicLocations,
    producers: PortLocations,
    consumers: PortLocations,
    in_transit: Vec<InTransit>,
}

/// A topic whose items are deferred, in arrival order.
#[derive(Debug)]
struct InTransit {
    id: TopicId,
    name: Box<str>,
    producers: Vec<u32>,
    consumers: Vec<u32>,
    deferred: Vec<Redirected>,
}

impl Locations {
    pub(super) fn new(shard: u32) -> Locations {
        Locations {
            topics: TopicLocations::new(shard),
            producers: PortLocations::default(),
            consumers: PortLocations::default(),
            in_transit: Vec::new(),
        }
    }

    #[inline]
    pub(crate) fn of_consumer(&self, slot: u32) -> Location {
        self.consumers.get(slot)
    }

    pub(crate) fn of_producer(&self, slot: u32) -> Location {
        self.producers.get(slot)
    }

    pub(crate) fn of_control(&self, control: &Control) -> Location {
        self.of(control.address())
    }

    #[inline]
    pub(crate) fn of_item(&self, item: &Redirected) -> Location {
        self.of(address_of_item(item))
    }

    #[inline]
    fn of(&self, address: Address<'_>) -> Location {
        match address {
            Address::Named(name) => self.topics.named(name).unwrap_or(Location::Local),
            Address::Producer(id) => self.producers.get(id.slot),
            Address::Consumer(id) => self.consumers.get(id.slot),
            Address::Topic(topic) => self.topics.get(topic).0,
            Address::Shard => Location::Local,
        }
    }

    /// Returns whether a topic of exactly this name ever moved from or to this shard.
    pub(crate) fn has_seen(&self, topic: &str) -> bool {
        self.topics.named(topic).is_some()
    }

    /// Replaces the global topic id in `request` with the local one.
    pub(crate) fn localize(&self, request: &mut Request) {
        if let Some(topic) = request.topic_mut() {
            *topic = self.local_id(*topic);
        }
    }

    pub(crate) fn local_id(&self, global: TopicId) -> TopicId {
        self.topics.get(global).1
    }

    pub(crate) fn global_id(&self, local: TopicId) -> TopicId {
        self.topics.global_id(local)
    }

    pub(super) fn none_in_transit(&self) -> bool {
        self.in_transit.is_empty()
    }

    /// Returns true if the previous owner may still redirect items for the topic.
    pub(crate) fn is_arriving(&self, topic: &str) -> bool {
        self.in_transit.iter().any(|it| *it.name == *topic)
    }

    /// Dissociates a slot from the topic that its previous consumer arrived with.
    pub(crate) fn reuse_consumer_slot(&mut self, slot: u32) {
        for topic in &mut self.in_transit {
            topic.consumers.retain(|&other| other != slot);
            self.consumers.set(slot, Location::Local);
        }
    }

    pub(super) fn record_departure(&mut self, transfer: &TopicTransfer, location: Location) {
        let TopicTransfer { id, topic, .. } = transfer;
        self.topics.set(*id, topic.name(), location, topic.id());
        self.producers.set_all(topic.producers(), location);
        self.consumers.set_all(topic.consumers(), location);
        if location == Location::Detached {
            self.in_transit.push(InTransit {
                id: *id,
                name: topic.name().into(),
                producers: topic.producers().collect(),
                consumers: topic.consumers().collect(),
                deferred: Vec::new(),
            });
        }
    }

    pub(super) fn record_arrival(
        &mut self,
        id: TopicId,
        local: TopicId,
        name: &str,
        producers: impl IntoIterator<Item = u32>,
        consumers: Vec<u32>,
    ) {
        self.topics.set(id, name, Location::Arriving, local);
        self.producers.set_all(producers, Location::Local);
        self.consumers
            .set_all(consumers.iter().copied(), Location::Arriving);
        // A topic that is reattached after a failed migration is already listed.
        if !self.in_transit.iter().any(|topic| topic.id == id) {
            self.in_transit.push(InTransit {
                id,
                name: name.into(),
                producers: Vec::new(),
                consumers,
                deferred: Vec::new(),
            });
        }
    }

    /// Defers an item whose location is `Arriving` or `Detached`.
    pub(super) fn defer(&mut self, item: Redirected) {
        let address = address_of_item(&item);
        let topic = self.in_transit.iter_mut().find(|it| it.matches(&address));
        topic.expect("the topic is in transit").deferred.push(item);
    }

    /// Records the final location of a topic and returns its deferred items.
    pub(super) fn finish_move(&mut self, id: TopicId, location: Location) -> Vec<Redirected> {
        let Some(index) = self.in_transit.iter().position(|topic| topic.id == id) else {
            return Vec::new();
        };
        let topic = self.in_transit.remove(index);
        let (_, local) = self.topics.get(id);
        self.topics.set(id, &topic.name, location, local);
        self.producers.set_all(topic.producers, location);
        self.consumers.set_all(topic.consumers, location);
        topic.deferred
    }
}

impl InTransit {
    fn matches(&self, address: &Address<'_>) -> bool {
        match address {
            Address::Named(name) => **name == *self.name,
            Address::Topic(id) => *id == self.id,
            Address::Producer(id) => self.producers.contains(&id.slot),
            Address::Consumer(id) => self.consumers.contains(&id.slot),
            Address::Shard => false,
        }
    }
}

#[inline]
fn address_of_item(item: &Redirected) -> Address<'_> {
    match item {
        Redirected::Data(data) => Address::Consumer(data.consumer),
        Redirected::Control(item) => item.control.address(),
        Redirected::DeadLetter { letters, .. } => Address::Named(&letters.topic),
    }
}

/// One byte per slot. Empty until a topic moves.
#[derive(Debug, Default)]
struct PortLocations(Vec<u8>);

const LOCAL: u8 = 0;
const ARRIVING: u8 = u8::MAX;
const DETACHED: u8 = u8::MAX - 1;
const _: () = assert!(crate::SHARDS_MAX < DETACHED as usize);

impl PortLocations {
    #[inline]
    fn get(&self, slot: u32) -> Location {
        match self.0.get(slot as usize) {
            None | Some(&LOCAL) => Location::Local,
            Some(&ARRIVING) => Location::Arriving,
            Some(&DETACHED) => Location::Detached,
            Some(&shard) => Location::Remote(u32::from(shard) - 1),
        }
    }

    fn set_all(&mut self, slots: impl IntoIterator<Item = u32>, location: Location) {
        for slot in slots {
            self.set(slot, location);
        }
    }

    fn set(&mut self, slot: u32, location: Location) {
        let at = slot as usize;
        if self.0.len() <= at {
            self.0.resize(at + 1, LOCAL);
        }
        self.0[at] = match location {
            Location::Local => LOCAL,
            Location::Arriving => ARRIVING,
            Location::Detached => DETACHED,
            Location::Remote(shard) => u8::try_from(shard + 1).expect("few shards"),
        };
    }
}

/// Maps the global ids that handles use to local ones. A global id combines the shard that created
/// the topic with its index there, and never changes.
#[derive(Debug)]
struct TopicLocations {
    shard: u32,
    /// The location and latest local id of each topic that has moved from or to this shard.
    moved: OrderedMap<TopicId, (Location, TopicId)>,
    ids: OrderedMap<Box<str>, TopicId>,
}

/// A local id that no broker ever assigns.
const NO_TOPIC: TopicId = TopicId(u32::MAX);

impl TopicLocations {
    fn new(shard: u32) -> TopicLocations {
        TopicLocations {
            shard,
            moved: OrderedMap::new(),
            ids: OrderedMap::new(),
        }
    }

    /// Returns the location of a topic and its local id, which is valid only if it is here.
    fn get(&self, id: TopicId) -> (Location, TopicId) {
        let own = match id.0 >> INDEX_BITS == self.shard {
            true => TopicId(id.0 & ((1 << INDEX_BITS) - 1)),
            // Unless it moved here, it was deleted elsewhere and its name now routes here.
            false => NO_TOPIC,
        };
        self.moved
            .get(&id)
            .copied()
            .unwrap_or((Location::Local, own))
    }

    /// Returns `None` if the topic never moved from or to this shard.
    fn named(&self, topic: &str) -> Option<Location> {
        let id = self.ids.get(topic)?;
        Some(self.get(*id).0)
    }

    fn global_id(&self, local: TopicId) -> TopicId {
        let mut moved = self.moved.iter();
        // The local id of a detached topic may already have been reused.
        let known = moved.find(|(_, (location, at))| {
            matches!(location, Location::Local | Location::Arriving) && *at == local
        });
        known.map_or(TopicId(self.shard << INDEX_BITS | local.0), |(&id, _)| id)
    }

    fn set(&mut self, id: TopicId, name: &str, location: Location, local: TopicId) {
        self.moved.insert(id, (location, local));
        if self.ids.get(name) != Some(&id) {
            self.ids.insert(name.into(), id);
        }
    }
}

#[cfg(test)]
mod tests {
    use pelton_broker::ConsumerId;

    use crate::port::{Data, Settlement};

    use super::*;

    #[test]
    fn topic_keeps_its_global_id_across_moves() {
        let mut topics = TopicLocations::new(2);
        let id = topics.global_id(TopicId(5));
        assert_eq!(topics.get(id), (Location::Local, TopicId(5)));
        topics.set(id, "t", Location::Remote(0), TopicId(5));
        assert_eq!(
            (topics.get(id).0, topics.named("t")),
            (Location::Remote(0), Some(Location::Remote(0)))
        );
        // Another topic reuses its local id, and it returns under a new one.
        let other = TopicId(9);
        topics.set(other, "u", Location::Local, TopicId(5));
        topics.set(id, "t", Location::Arriving, TopicId(6));
        assert_eq!(
            (topics.global_id(TopicId(5)), topics.global_id(TopicId(6))),
            (other, id)
        );
        assert_eq!(topics.get(id), (Location::Arriving, TopicId(6)));
        assert_eq!(topics.named("v"), None);
    }

    #[test]
    fn port_is_local_by_default() {
        let mut ports = PortLocations::default();
        ports.set(70, Location::Remote(63));
        ports.set(3, Location::Arriving);
        let at = [3, 4, 70, 71].map(|slot| ports.get(slot));
        assert_eq!(
            at,
            [
                Location::Arriving,
                Location::Local,
                Location::Remote(63),
                Location::Local
            ]
        );
        ports.set(3, Location::Local);
        assert_eq!(ports.get(3), Location::Local);
    }

    #[test]
    fn items_are_deferred_in_order_until_the_move_ends() {
        let mut locations = Locations::new(1);
        locations.record_arrival(TopicId(9), TopicId(0), "t", [], vec![4]);
        assert_eq!(locations.of_consumer(4), Location::Arriving);
        let nack = |serial| Data::new(ConsumerId { slot: 4, serial }, Settlement::NackAll);
        locations.defer(Redirected::Data(nack(1)));
        locations.defer(Redirected::Data(nack(2)));
        let deferred = locations.finish_move(TopicId(9), Location::Local);
        let [Redirected::Data(first), Redirected::Data(second)] = &deferred[..] else {
            panic!("{deferred:?}")
        };
        assert_eq!([first, second], [&nack(1), &nack(2)]);
        assert_eq!(locations.of_consumer(4), Location::Local);
        assert!(locations.none_in_transit());
    }
}
