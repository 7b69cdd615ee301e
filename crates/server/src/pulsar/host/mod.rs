//! The connections of one shard, on its own thread: accepts, reads at the start of a turn, writes at
//! its end.

mod panics;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque, btree_map::Entry};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use crossbeam_channel::{Receiver, unbounded};
use pelton_shard::broker::Now;
use pelton_shard::net::{Ready, Sockets, TcpListener};
use pelton_shard::{DescriptorBudget, Resident, log};

use super::connection::{Connection, End, FAREWELL_NS};
use super::socket::Socket;
use super::waiting::settle_orphans;
use super::wake::Woken;
use crate::pulsar::context::{ConnectionId, Context, Shared, count};
use crate::registry::{Demand, OwnerRequest};

/// The numbers of the listeners among the sockets are 0 and, with TLS, 1; a connection has its own plus
/// this.
const LISTENERS: usize = 2;
const TLS: usize = 1;

/// New connections of one turn. Source: wire spec 9.
const ACCEPTS_PER_TURN: usize = 20;

/// Bytes taken from a socket at once.
const READ_BYTES: usize = 64 * 1024;

/// How often it is looked at what time alone decides.
const SWEEP_NS: u64 = 1_000_000_000;

/// Clients of one address that do not prove who they are, in a second; after them its connections are
/// closed at once. Source: wire spec 7.5.
const UNPROVEN_MAX: u32 = 20;

/// After an accept that failed, e.g. for want of descriptors.
const ACCEPT_AGAIN_NS: u64 = 100_000_000;

pub(crate) struct Host {
    cx: Context,
    sockets: Sockets,
    /// None when the server stops.
    listeners: Vec<TcpListener>,
    /// A listener may have more, from this instant on.
    accepts_from_ns: Option<u64>,
    connections: Vec<Option<Connection>>,
    free: Vec<usize>,
    open: usize,
    /// How many are from one address, if that is limited.
    from: BTreeMap<IpAddr, usize>,
    /// How many of an address did not prove who they are since `unproven_ns`.
    unproven: BTreeMap<IpAddr, u32>,
    unproven_ns: u64,
    /// Connections of this shard since the start.
    taken_ever: u64,
    /// Those that have not sent CONNECT, the oldest first, and others that have or are gone.
    strangers: VecDeque<ConnectionId>,
    /// Connections to be looked at in this turn.
    listed: Vec<usize>,
    /// Those that wait for an instant: the end of a quota, or of a wait for acks.
    waiting: BTreeSet<(u64, usize)>,
    woken: Arc<Woken>,
    /// Those that were woken in this turn, in order; kept for its memory.
    taken: Vec<usize>,
    orphan_waker: Waker,
    /// What is demanded of its connections: not yet seen, and not yet answered.
    new_demands: Receiver<Demand>,
    demands: Vec<Demand>,
    /// Moves of topics that its connections have been looked at for.
    moves: u64,
    sweep_ns: u64,
    /// Since when the server stops.
    draining_ns: Option<u64>,
    scratch: Box<[u8]>,
    descriptors: DescriptorBudget,
    /// The connection whose code ran last: a panic closes it.
    serving: Option<usize>,
}

impl Host {
    /// Called on the shard's thread. The second listener is the one with TLS.
    pub(crate) fn new(
        shared: Arc<Shared>,
        shard: u32,
        mut listeners: Vec<TcpListener>,
        sockets: Sockets,
    ) -> io::Result<Host> {
        for (id, listener) in listeners.iter_mut().enumerate() {
            sockets.add(listener, id)?;
        }
        let connections_max = shared.limits.connections_max;
        let handle = shared.handles[shard as usize].clone();
        // One more than there are connections: for what those that are gone had asked for, and demands.
        let woken = Woken::new(connections_max + 1, handle);
        let (demands, new_demands) = unbounded();
        shared.registry.hosts[shard as usize]
            .get_or_init(|| (demands, woken.waker(connections_max)));
        Ok(Host {
            descriptors: DescriptorBudget::new(shared.handles.len()),
            serving: None,
            new_demands,
            demands: Vec::new(),
            moves: 0,
            orphan_waker: woken.waker(connections_max),
            woken,
            cx: Context::new(shared, shard),
            sockets,
            listeners,
            accepts_from_ns: Some(0),
            connections: Vec::new(),
            free: Vec::new(),
            open: 0,
            from: BTreeMap::new(),
            unproven: BTreeMap::new(),
            unproven_ns: 0,
            taken_ever: 0,
            strangers: VecDeque::new(),
            listed: Vec::new(),
            waiting: BTreeSet::new(),
            taken: Vec::new(),
            sweep_ns: 0,
            draining_ns: None,
            scratch: vec![0; READ_BYTES].into_boxed_slice(),
        })
    }

    fn accept(&mut self) -> u32 {
        let now_ns = self.cx.now.mono_ns;
        let mut accepted = 0;
        // In turn, so that a flood of one holds up the other for a turn at most.
        let (mut at, mut empty) = (self.taken_ever as usize, 0);
        while self
            .accepts_from_ns
            .is_some_and(|from_ns| from_ns <= now_ns)
            && accepted < ACCEPTS_PER_TURN
            && !self.listeners.is_empty()
        {
            at %= self.listeners.len();
            match self.listeners[at].accept() {
                Ok((stream, peer)) => {
                    accepted += 1;
                    count(&self.cx.shared.counters.accepted);
                    if self.is_full(peer.ip()) || self.is_guessing(peer.ip()) {
                        count(&self.cx.shared.counters.refused);
                        continue; // dropped, and so closed
                    }
                    // One that fails here is gone already.
                    let _ = stream.set_nodelay(true);
                    self.take_connection(stream, peer, at == TLS);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    (at, empty) = (at + 1, empty + 1);
                    if empty == self.listeners.len() {
                        self.accepts_from_ns = None;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    count(&self.cx.shared.counters.accept_errors);
                    log!(
                        ERROR,
                        "accept_failed",
                        "accepting a connection failed: {error}"
                    );
                    self.accepts_from_ns = Some(now_ns + ACCEPT_AGAIN_NS);
                }
            }
        }
        accepted as u32
    }

    /// Whether one more connection from there is too many.
    fn is_full(&self, from: IpAddr) -> bool {
        let allowed = self.descriptors.connections();
        if self.open_on_all_shards() >= allowed {
            log!(
                WARN,
                "descriptor_limit",
                "refused a connection from {from}: the open file limit leaves room for {allowed} connections beside the log; raise it with ulimit -n"
            );
            return true;
        }
        let limits = &self.cx.shared.limits;
        let per_address = limits.connections_per_address_max;
        self.open >= limits.connections_max
            || per_address.is_some_and(|max| self.from.get(&from).is_some_and(|&open| open >= max))
    }

    /// Whether clients of that address have shown too much in this second that proves nothing.
    fn is_guessing(&mut self, from: IpAddr) -> bool {
        let now_ns = self.cx.now.mono_ns;
        if now_ns.saturating_sub(self.unproven_ns) >= 1_000_000_000 {
            self.unproven_ns = now_ns;
            self.unproven.clear();
        }
        let count = self.unproven.get(&from);
        count.is_some_and(|&count| count >= UNPROVEN_MAX)
    }

    fn take_connection(
        &mut self,
        mut stream: pelton_shard::net::TcpStream,
        peer: std::net::SocketAddr,
        with_tls: bool,
    ) {
        let index = self.free.pop().unwrap_or_else(|| {
            self.connections.push(None);
            self.connections.len() - 1
        });
        let tls = with_tls.then(|| self.cx.shared.security.tls()).flatten();
        let watched = self.sockets.add(&mut stream, index + LISTENERS);
        let socket = match watched.and_then(|()| Socket::new(stream, tls)) {
            Ok(socket) => socket,
            Err(error) => {
                log!(
                    WARN,
                    "connection_failed",
                    "setting up the connection of {peer} failed: {error}"
                );
                self.free.push(index);
                return;
            }
        };
        self.open += 1;
        if self.cx.shared.limits.connections_per_address_max.is_some() {
            *self.from.entry(peer.ip()).or_default() += 1;
        }
        self.cx.shared.counters.open.fetch_add(1, Ordering::Relaxed);
        let waker = self.woken.waker(index);
        let now_ns = self.cx.now.mono_ns;
        self.taken_ever += 1;
        let id = ConnectionId {
            shard: self.cx.shard,
            index,
            serial: self.taken_ever,
        };
        self.connections[index] = Some(Connection::new(socket, peer, waker, id, now_ns));
        self.list(index);
        self.take_stranger(id);
    }

    /// One more has not said who it is: if there are too many, the oldest of them goes.
    fn take_stranger(&mut self, id: ConnectionId) {
        let strangers_max = self.cx.shared.limits.handshakes_max;
        self.strangers.push_back(id);
        if self.strangers.len() <= strangers_max {
            return;
        }
        let connections = &self.connections;
        self.strangers
            .retain(|&id| of(connections, id).is_some_and(|found| found.client.is_none()));
        if self.strangers.len() > strangers_max
            && let Some(oldest) = self.strangers.pop_front()
        {
            count(&self.cx.shared.counters.handshake_timeouts);
            self.close(
                oldest.index,
                &End::Rule("too many others have not connected either"),
            );
        }
    }

    fn list(&mut self, index: usize) {
        if let Some(Some(connection)) = self.connections.get_mut(index)
            && !std::mem::replace(&mut connection.listed, true)
        {
            self.listed.push(index);
        }
    }

    fn open_on_all_shards(&self) -> u64 {
        self.cx.shared.counters.open.load(Ordering::Relaxed)
    }

    /// Closes connections when the log has grown into its reserve of descriptors, the newest first.
    fn shed(&mut self) {
        let (allowed, reserve) = (self.descriptors.connections(), self.descriptors.reserve());
        if self.open_on_all_shards() <= allowed {
            return;
        }
        let is_active = |it: &Connection| !it.producers.is_empty() || !it.consumers.is_empty();
        let all = self.connections.iter().flatten();
        let mut candidates: Vec<_> = all
            .map(|it| {
                (
                    is_active(it),
                    it.owed > 0,
                    Reverse(it.id.serial),
                    it.id.index,
                )
            })
            .collect();
        candidates.sort_unstable();
        for (is_active, _, _, index) in candidates {
            // The margin gives other shards time to close their idle connections first.
            let margin = if is_active { reserve / 2 } else { 0 };
            if self.open_on_all_shards() <= allowed + margin {
                break;
            }
            count(&self.cx.shared.counters.shed);
            self.close(
                index,
                &End::Aborted("the log needs its file descriptor; raise ulimit -n"),
            );
        }
    }

    /// Closes a connection, after the receipts it is owed if it can still carry them.
    fn close(&mut self, index: usize, end: &End) {
        let Some(connection) = &mut self.connections[index] else {
            return;
        };
        self.orphan_waker.wake_by_ref();
        if !connection.is_lingering() {
            if matches!(end, End::Protocol(_)) {
                count(&self.cx.shared.counters.malformed);
            }
            if !matches!(end, End::Gone) {
                log!(
                    WARN,
                    "connection_closed",
                    "connection of {} closed: {end}",
                    connection.peer
                );
            }
            if matches!(end, End::Unproven(_)) {
                *self.unproven.entry(connection.peer.ip()).or_default() += 1;
            }
            if connection.start_linger(end, &mut self.cx) {
                return self.list(index);
            }
        }
        self.remove(index);
    }

    fn remove(&mut self, index: usize) {
        let Some(mut connection) = self.connections[index].take() else {
            return;
        };
        let counters = &self.cx.shared.counters;
        counters.open.fetch_sub(1, Ordering::Relaxed);
        let queued = &counters.queued_bytes;
        queued.fetch_sub(connection.queued_bytes, Ordering::Relaxed);
        self.open -= 1;
        if let Entry::Occupied(mut open) = self.from.entry(connection.peer.ip()) {
            *open.get_mut() -= 1;
            if *open.get() == 0 {
                open.remove();
            }
        }
        self.free.push(index);
        // Last, so that a panic in connection code leaves the counts right.
        let _ = self.sockets.remove(connection.socket.stream());
        connection.abandon(&mut self.cx);
        connection.socket.close();
    }

    /// What time alone decides.
    fn sweep(&mut self) {
        let now_ns = self.cx.now.mono_ns;
        if now_ns < self.sweep_ns {
            return;
        }
        self.sweep_ns = now_ns + SWEEP_NS;
        self.shed();
        for index in 0..self.connections.len() {
            let Some(connection) = &mut self.connections[index] else {
                continue;
            };
            self.serving = Some(index);
            match connection.on_time(&mut self.cx) {
                Ok(true) => self.list(index),
                Ok(false) => {}
                Err(end) => self.close(index, &end),
            }
        }
    }

    /// Topics have moved: their clients are to follow.
    fn look_at_routes(&mut self) {
        for index in 0..self.connections.len() {
            self.serving = Some(index);
            let connection = self.connections[index].as_mut();
            if connection.is_some_and(|connection| connection.look_at_routes(&self.cx)) {
                self.list(index);
            }
        }
    }

    /// Tells holders of names what is demanded of them, and answers when that is decided.
    fn look_at_demands(&mut self) {
        let now_ns = self.cx.now.mono_ns;
        for mut demand in std::mem::take(&mut self.demands) {
            if demand.held.is_freed() {
                demand.reply.send(true);
                continue;
            }
            let holder = demand.holder.connection;
            let mut is_kept = now_ns >= self.demand_end_ns(&demand);
            // The names of one that is gone are free as soon as its topics have heard of it.
            if let Some(connection) = of_mut(&mut self.connections, holder) {
                self.serving = Some(holder.index);
                let is_silent = connection.heard_ns(now_ns) <= demand.since_ns;
                if is_kept && is_silent && demand.what == OwnerRequest::Ping {
                    count(&self.cx.shared.counters.evicted);
                    let end = End::Aborted("it is silent, and another wants a name that it holds");
                    self.close(holder.index, &end);
                    is_kept = false;
                } else if demand.told {
                    is_kept |= connection.keeps(&demand, now_ns);
                } else if connection.heed(&demand, now_ns) {
                    demand.told = true;
                    self.list(holder.index);
                }
            } else if std::mem::take(&mut demand.told) {
                (demand.since_ns, is_kept) = (now_ns, false);
            }
            match is_kept {
                true => demand.reply.send(false),
                false => self.demands.push(demand),
            }
        }
    }

    fn demand_end_ns(&self, demand: &Demand) -> u64 {
        demand.since_ns + self.cx.shared.limits.probe_ns
    }

    /// The server stops: nobody new comes in, everybody is told, and who is owed nothing is let go.
    fn drain(&mut self) {
        let now_ns = self.cx.now.mono_ns;
        self.draining_ns.get_or_insert(now_ns);
        for mut listener in self.listeners.drain(..) {
            let _ = self.sockets.remove(&mut listener);
        }
        for index in 0..self.connections.len() {
            let Some(connection) = &mut self.connections[index] else {
                continue;
            };
            self.serving = Some(index);
            let is_told_now = connection.say_farewell(now_ns);
            if connection.is_settled(now_ns) {
                self.close(index, &End::Rule("the server is stopping"));
            } else if is_told_now {
                self.list(index);
            }
        }
    }

    fn read_turn(&mut self, ready: &mut Vec<Ready>, now: Now) -> u32 {
        self.cx.now = now;
        for Ready {
            id,
            readable,
            writable,
        } in ready.drain(..)
        {
            let Some(index) = id.checked_sub(LISTENERS) else {
                self.accepts_from_ns = Some(0);
                continue;
            };
            if let Some(Some(connection)) = self.connections.get_mut(index) {
                connection.readable |= readable;
                connection.writable |= writable;
                self.list(index);
            }
        }
        let mut done = self.accept();
        while let Some(&(until_ns, index)) = self.waiting.first()
            && until_ns <= now.mono_ns
        {
            self.waiting.pop_first();
            self.list(index);
        }
        for at in 0..self.listed.len() {
            let index = self.listed[at];
            let Some(connection) = &mut self.connections[index] else {
                continue;
            };
            self.serving = Some(index);
            match connection.take_in(&mut self.cx, &mut self.scratch) {
                Ok(frames) => done += frames,
                Err(end) => self.close(index, &end),
            }
        }
        done
    }

    fn write_turn(&mut self, now: Now) -> u32 {
        self.cx.now = now;
        let mut done = 0;
        let mut woken = std::mem::take(&mut self.taken);
        woken.clear();
        self.woken.take(|index| woken.push(index));
        for &index in &woken {
            self.list(index);
        }
        // The last number there is.
        if woken.last() == Some(&self.cx.shared.limits.connections_max) {
            settle_orphans(&mut self.cx, &self.orphan_waker);
            for demand in self.new_demands.try_iter() {
                let since_ns = now.mono_ns;
                match self.demands.iter().any(|earlier| earlier.rivals(&demand)) {
                    true => demand.reply.send(false),
                    false => self.demands.push(Demand { since_ns, ..demand }),
                }
            }
        }
        let moves = self.cx.shared.router.moves();
        if std::mem::replace(&mut self.moves, moves) != moves {
            self.look_at_routes();
        }
        let listed = std::mem::take(&mut self.listed);
        for index in listed {
            let Some(connection) = &mut self.connections[index] else {
                continue;
            };
            self.serving = Some(index);
            connection.listed = false;
            match connection.give_out(&mut self.cx) {
                Ok(given) => {
                    done += given;
                    let waits = connection.waits_until_ns().map(|ns| (ns, index));
                    self.waiting.extend(waits);
                    if connection.wants_turn(woken.binary_search(&index).is_ok()) {
                        self.list(index);
                    }
                }
                Err(end) => self.close(index, &end),
            }
        }
        self.taken = woken;
        if !self.demands.is_empty() {
            self.look_at_demands();
        }
        self.sweep();
        if self.cx.shared.is_draining() {
            self.drain();
        }
        done
    }
}

impl Resident for Host {
    fn take_in(&mut self, ready: &mut Vec<Ready>, now: Now) -> u32 {
        self.contain(|host| host.read_turn(ready, now))
    }

    fn give_out(&mut self, now: Now) -> u32 {
        self.contain(|host| host.write_turn(now))
    }

    fn has_work(&self) -> bool {
        let accepts = self.accepts_from_ns.is_some_and(|from_ns| from_ns == 0);
        !self.listed.is_empty() || self.woken.any() || (accepts && !self.listeners.is_empty())
    }

    fn next_deadline_ns(&self) -> Option<u64> {
        let sweep = (self.open > 0).then_some(self.sweep_ns);
        let accept = self.accepts_from_ns.filter(|_| !self.listeners.is_empty());
        let demands = self.demands.iter().map(|it| self.demand_end_ns(it));
        let drained = self.draining_ns.filter(|_| self.open > 0);
        let drained = drained.map(|since_ns| since_ns + FAREWELL_NS);
        let drained = drained.filter(|&at_ns| at_ns > self.cx.now.mono_ns);
        let quota = self.waiting.first().map(|&(until_ns, _)| until_ns);
        let others = accept.into_iter().chain(drained).chain(quota);
        (others.chain(sweep).chain(demands)).min()
    }
}

/// The connection, if it is still there.
fn of(connections: &[Option<Connection>], id: ConnectionId) -> Option<&Connection> {
    let connection = connections.get(id.index)?.as_ref();
    connection.filter(|connection| connection.id == id)
}

fn of_mut(connections: &mut [Option<Connection>], id: ConnectionId) -> Option<&mut Connection> {
    let connection = connections.get_mut(id.index)?.as_mut();
    connection.filter(|connection| connection.id == id)
}

impl std::fmt::Debug for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Host { cx, open, .. } = self;
        f.debug_struct("Host")
            .field("shard", &cx.shard)
            .field("open", open)
            .finish_non_exhaustive()
    }
}
