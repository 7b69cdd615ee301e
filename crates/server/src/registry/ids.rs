//! Ids of connections and of their producers and consumers.

/// A connection's slot in its shard's table. Slots are reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConnectionKey(pub(crate) usize);

/// A connection's id, unique for the life of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionId {
    pub(crate) shard: u32,
    pub(crate) key: ConnectionKey,
    /// Increases with every connection of the shard.
    pub(crate) serial: u64,
}

/// The `producer_id` that a client chose, unique within its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProducerKey(pub(crate) u64);

/// The `consumer_id` that a client chose, unique within its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConsumerKey(pub(crate) u64);

/// A producer or consumer within a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Endpoint {
    Producer(ProducerKey),
    Consumer(ConsumerKey),
}

impl From<ProducerKey> for Endpoint {
    fn from(key: ProducerKey) -> Endpoint {
        Endpoint::Producer(key)
    }
}

impl From<ConsumerKey> for Endpoint {
    fn from(key: ConsumerKey) -> Endpoint {
        Endpoint::Consumer(key)
    }
}

/// The producer or consumer that has registered a name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    pub(crate) connection: ConnectionId,
    pub(crate) endpoint: Endpoint,
}
