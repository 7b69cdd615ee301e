//! Where topics are that have moved, and what belongs to them.
//!
//! Handles learn where their topic is, but some things are on their way when it moves, and some handles
//! never ask. So a shard remembers what has left it, and passes on what still comes. Each memory is
//! overwritten when the thing comes back; none is larger than what there is at a time, but for names.

use std::collections::BTreeMap;

use pelton_broker::TopicId;

/// Where something is, as one shard knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Here,
    /// It came here, and what its old owner has for it comes first.
    Settling,
    /// It has left the core, and it is not known yet whether it stays or goes: nothing can be done to it.
    Held,
    /// It went to that shard.
    At(u32),
}

/// One byte a port slot; none while nothing has moved.
#[derive(Debug, Default)]
pub(crate) struct Ports(Vec<u8>);

const HERE: u8 = 0;
const SETTLING: u8 = u8::MAX;
const HELD: u8 = u8::MAX - 1;
const _: () = assert!(crate::SHARDS_MAX < HELD as usize);

impl Ports {
    #[inline]
    pub(crate) fn get(&self, slot: u32) -> Place {
        match self.0.get(slot as usize) {
            None | Some(&HERE) => Place::Here,
            Some(&SETTLING) => Place::Settling,
            Some(&HELD) => Place::Held,
            Some(&shard) => Place::At(u32::from(shard) - 1),
        }
    }

    pub(crate) fn set(&mut self, slot: u32, place: Place) {
        let at = slot as usize;
        if self.0.len() <= at {
            self.0.resize(at + 1, HERE);
        }
        self.0[at] = match place {
            Place::Here => HERE,
            Place::Settling => SETTLING,
            Place::Held => HELD,
            Place::At(shard) => u8::try_from(shard + 1).expect("few shards"),
        };
    }
}

/// Topics by the ids that handles know: the number of the shard that made the topic, and its id there.
#[derive(Debug)]
pub(crate) struct Topics {
    own: u32,
    /// Those that have ever moved; with their id here while they are.
    moved: BTreeMap<TopicId, (Place, TopicId)>,
    ids: BTreeMap<Box<str>, TopicId>,
}

/// No core has so many.
const NO_TOPIC: TopicId = TopicId(u32::MAX);

/// 2^6 shards of 2^26 topics.
const INDEX_BITS: u32 = 26;
const _: () = assert!(crate::SHARDS_MAX <= 1 << (u32::BITS - INDEX_BITS));

impl Topics {
    pub(crate) fn new(own: u32) -> Topics {
        Topics {
            own,
            moved: BTreeMap::new(),
            ids: BTreeMap::new(),
        }
    }

    /// Where a topic is, and its id in this shard's core if that is here.
    pub(crate) fn get(&self, id: TopicId) -> (Place, TopicId) {
        let own = match id.0 >> INDEX_BITS == self.own {
            true => TopicId(id.0 & ((1 << INDEX_BITS) - 1)),
            // Unless it came here, it was deleted elsewhere, and its name has led here since.
            false => NO_TOPIC,
        };
        self.moved.get(&id).copied().unwrap_or((Place::Here, own))
    }

    /// The same by name; `None` if it never moved from or to here.
    pub(crate) fn named(&self, topic: &str) -> Option<Place> {
        let id = self.ids.get(topic)?;
        Some(self.get(*id).0)
    }

    /// The id that handles know, of a topic that is here.
    pub(crate) fn public(&self, here: TopicId) -> TopicId {
        let mut moved = self.moved.iter();
        // One that is held has left its index to the next that comes.
        let known = moved
            .find(|(_, (place, at))| matches!(place, Place::Here | Place::Settling) && *at == here);
        known.map_or(TopicId(self.own << INDEX_BITS | here.0), |(&id, _)| id)
    }

    /// A topic came or went.
    pub(crate) fn set(&mut self, id: TopicId, name: &str, place: Place, here: TopicId) {
        self.moved.insert(id, (place, here));
        if self.ids.get(name) != Some(&id) {
            self.ids.insert(name.into(), id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_keeps_its_id_wherever_it_goes() {
        let mut topics = Topics::new(2);
        let id = topics.public(TopicId(5));
        assert_eq!(topics.get(id), (Place::Here, TopicId(5)));
        topics.set(id, "t", Place::At(0), TopicId(5));
        assert_eq!(
            (topics.get(id).0, topics.named("t")),
            (Place::At(0), Some(Place::At(0)))
        );
        // Another one takes its index here, and then it comes back to a new one.
        let other = TopicId(9);
        topics.set(other, "u", Place::Here, TopicId(5));
        topics.set(id, "t", Place::Settling, TopicId(6));
        assert_eq!(
            (topics.public(TopicId(5)), topics.public(TopicId(6))),
            (other, id)
        );
        assert_eq!(topics.get(id), (Place::Settling, TopicId(6)));
        assert_eq!(topics.named("v"), None);
    }

    #[test]
    fn a_port_is_here_unless_something_else_was_said() {
        let mut ports = Ports::default();
        ports.set(70, Place::At(63));
        ports.set(3, Place::Settling);
        let at = [3, 4, 70, 71].map(|slot| ports.get(slot));
        assert_eq!(
            at,
            [Place::Settling, Place::Here, Place::At(63), Place::Here]
        );
        ports.set(3, Place::Here);
        assert_eq!(ports.get(3), Place::Here);
    }
}
