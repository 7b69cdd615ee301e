//! A shard's connections and their run queue.

use std::collections::{BTreeSet, VecDeque};

use slab::Slab;

use crate::pulsar::connection::Connection;
use crate::registry::{ConnectionId, ConnectionKey};

/// When thousands of clients disconnect at once, the others must not wait for all those closes.
const HANGUPS_PER_TURN: usize = 8;

/// The connections of a shard.
///
/// Queues may hold the keys of closed connections. If such a key is reused, the new connection gets
/// one needless turn.
#[derive(Default)]
pub(super) struct ConnectionTable {
    slots: Slab<Slot>,
    run_queue: VecDeque<ConnectionKey>,
    /// Connections that their peers have closed, and that have yet to join the run queue.
    hangups: VecDeque<ConnectionKey>,
    timers: BTreeSet<(u64, ConnectionKey)>,
    /// A superset of the connections that are in their handshake, oldest first.
    handshakes: VecDeque<ConnectionId>,
    last_serial: u64,
    /// The connection that was last borrowed mutably, which is blamed for a panic.
    current: Option<ConnectionKey>,
}

struct Slot {
    /// Boxed, so that growing the slab copies little and a closed connection frees its memory.
    connection: Box<Connection>,
    /// True while in the run queue, so that repeated events cause one turn.
    is_scheduled: bool,
}

impl ConnectionTable {
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns the id for the next [`ConnectionTable::insert`].
    pub(super) fn next_id(&self, shard: u32) -> ConnectionId {
        ConnectionId {
            shard,
            key: ConnectionKey(self.slots.vacant_key()),
            serial: self.last_serial + 1,
        }
    }

    pub(super) fn insert(&mut self, connection: Connection) {
        let id = connection.id();
        debug_assert_eq!(id, self.next_id(id.shard));
        self.slots.insert(Slot {
            connection: Box::new(connection),
            is_scheduled: false,
        });
        self.last_serial = id.serial;
        self.handshakes.push_back(id);
        self.schedule(id.key);
    }

    pub(super) fn remove(&mut self, key: ConnectionKey) -> Connection {
        *self.slots.remove(key.0).connection
    }

    pub(super) fn get_mut(&mut self, key: ConnectionKey) -> Option<&mut Connection> {
        let slot = self.slots.get_mut(key.0)?;
        self.current = Some(key);
        Some(&mut slot.connection)
    }

    pub(super) fn take_current(&mut self) -> Option<ConnectionKey> {
        self.current.take()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Connection> {
        self.slots.iter().map(|(_, slot)| &*slot.connection)
    }

    /// Returns all keys that may be in use, without borrowing the table.
    pub(super) fn keys(&self) -> impl Iterator<Item = ConnectionKey> + use<> {
        (0..self.slots.capacity()).map(ConnectionKey)
    }

    /// Returns the oldest connection in its handshake if there are more than `max` of them.
    pub(super) fn excess_handshake(&mut self, max: usize) -> Option<ConnectionKey> {
        if self.handshakes.len() > max {
            self.handshakes.retain(|&id| {
                let connection = self.slots.get(id.key.0).map(|slot| &slot.connection);
                connection.is_some_and(|it| it.id() == id && !it.is_connected())
            });
        }
        if self.handshakes.len() <= max {
            return None;
        }
        self.handshakes.pop_front().map(|id| id.key)
    }

    pub(super) fn schedule(&mut self, key: ConnectionKey) {
        if let Some(slot) = self.slots.get_mut(key.0)
            && !std::mem::replace(&mut slot.is_scheduled, true)
        {
            self.run_queue.push_back(key);
        }
    }

    /// Schedules a connection whose socket is ready.
    pub(super) fn schedule_ready(&mut self, key: ConnectionKey, is_closed: bool) {
        match is_closed {
            true => self.hangups.push_back(key),
            false => self.schedule(key),
        }
    }

    pub(super) fn schedule_at(&mut self, key: ConnectionKey, deadline_ns: u64) {
        self.timers.insert((deadline_ns, key));
    }

    /// Schedules the connections that are due in this turn.
    pub(super) fn fire_timers(&mut self, now_ns: u64) {
        for _ in 0..HANGUPS_PER_TURN {
            let Some(key) = self.hangups.pop_front() else {
                break;
            };
            self.schedule(key);
        }
        while let Some(&(deadline_ns, key)) = self.timers.first()
            && deadline_ns <= now_ns
        {
            self.timers.pop_first();
            self.schedule(key);
        }
    }

    pub(super) fn deadline_ns(&self) -> Option<u64> {
        self.timers.first().map(|&(deadline_ns, _)| deadline_ns)
    }

    pub(super) fn has_work(&self) -> bool {
        !self.run_queue.is_empty() || !self.hangups.is_empty()
    }

    pub(super) fn scheduled(&self) -> &VecDeque<ConnectionKey> {
        &self.run_queue
    }

    /// Moves the connections that satisfy `is_first` to the front of the run queue.
    pub(super) fn prioritize(&mut self, is_first: impl Fn(&Connection) -> bool) {
        let mut front = 0;
        for index in 0..self.run_queue.len() {
            let slot = self.slots.get(self.run_queue[index].0);
            if slot.is_some_and(|slot| is_first(&slot.connection)) {
                self.run_queue.swap(front, index);
                front += 1;
            }
        }
    }

    /// Removes the head of the run queue, and returns its connection unless that has closed.
    pub(super) fn pop_scheduled(&mut self) -> Option<&mut Connection> {
        let key = self.run_queue.pop_front()?;
        self.slots.get_mut(key.0)?.is_scheduled = false;
        self.get_mut(key)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use pelton_shard::net::{TcpListener, TcpStream};

    use super::*;
    use crate::pulsar::transport::Socket;

    fn table_of(connections: usize) -> ConnectionTable {
        let listener = TcpListener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let (address, mut table) = (listener.local_addr().unwrap(), ConnectionTable::default());
        for _ in 0..connections {
            let socket = Socket::new(TcpStream::connect(address).unwrap(), None).unwrap();
            let id = table.next_id(0);
            table.insert(Connection::new(
                id,
                socket,
                address,
                Waker::noop(),
                false,
                0,
            ));
        }
        table
    }

    #[test]
    fn a_live_connection_overtakes_many_hangups() {
        let mut table = table_of(21);
        while table.pop_scheduled().is_some() {}
        (0..=20).for_each(|key| table.schedule_ready(ConnectionKey(key), key < 20));
        let mut turns = Vec::new();
        while table.has_work() {
            table.fire_timers(0);
            let keys = std::iter::from_fn(|| Some(table.pop_scheduled()?.id().key.0));
            turns.push(Vec::from_iter(keys));
        }
        assert_eq!(turns[0].len(), 1 + HANGUPS_PER_TURN);
        assert!(turns.concat().into_iter().eq([20].into_iter().chain(0..20)));
    }

    #[test]
    fn prioritized_connections_run_first_and_none_is_lost() {
        let mut table = table_of(5);
        table.remove(ConnectionKey(1));
        table.prioritize(|connection| connection.id().key.0 >= 3);
        let mut keys = Vec::from_iter(table.scheduled().iter().map(|key| key.0));
        keys[2..].sort_unstable();
        assert_eq!(keys, [3, 4, 0, 1, 2]);
    }
}
