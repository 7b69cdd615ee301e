//! Serves a shard's connections: accepts and reads at the start of a turn, and writes at its end.

mod addresses;
mod letters;
mod listeners;
mod owner_calls;
mod relay;
mod table;
#[cfg(test)]
mod tests;
mod transfers;
mod wake;

use std::any::Any;
use std::cmp::Reverse;
use std::io;
use std::iter::zip;
use std::net::{IpAddr, SocketAddr};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use pelton_shard::broker::Now;
use pelton_shard::net::{Ready, Sockets, TcpListener};
use pelton_shard::{
    Clock, Control, DescriptorBudget, Frontend, FrontendFactory, PushError, ShardHandle, log, reply,
};

use super::close::CloseReason;
use super::connection::{Connection, SHUTDOWN_GRACE_NS};
use super::context::Context;
use super::scanner::Scanner;
use super::tasks::{Pass, Tasks};
use super::transport::{READ_BYTES, Socket};
use crate::registry::ConnectionKey;
use crate::state::{Shared, count};
use addresses::AddressLimits;
use listeners::{LISTENER_TOKENS, Listeners};
use owner_calls::OwnerCalls;
pub(crate) use relay::Relay;
use table::ConnectionTable;
use transfers::{Arrival, Transfers};
use wake::WakeSet;

const ACCEPTS_PER_TURN: usize = 20;

/// The interval at which coarse timeouts are checked.
const TICK_NS: u64 = 1_000_000_000;

/// Starts serving on the shards' threads, given a listener for each and optionally one for TLS.
///
/// Fails with the index of a shard that could not start.
pub(crate) fn start(
    shared: &Arc<Shared>,
    plain: Vec<TcpListener>,
    tls: Vec<TcpListener>,
    relay: Option<&Relay>,
    clock: Clock,
) -> Result<(), (u32, io::Error)> {
    if plain.is_empty() {
        return Ok(());
    }
    let scanner = Scanner::start(Arc::clone(shared), clock).map_err(|error| (0, error))?;
    let key = own_key(shared);
    let handles = shared.handles.iter().take(plain.len());
    let wakes = Vec::from_iter(handles.map(|handle| WakeSet::new(key.0 + 1, handle.clone())));
    let transfers = Transfers::between(wakes.iter().map(|wakes| wakes.waker(key)));
    let logical = shared.member.as_ref().and_then(|it| it.shard.as_ref());
    if let Some((relay, (shard, _))) = relay.zip(logical) {
        relay.add_shard(*shard, transfers[0].outlet(0).clone());
    }
    let mut tls = tls.into_iter();
    for ((shard, listener), (wakes, transfers)) in (0..).zip(plain).zip(zip(wakes, transfers)) {
        let listeners = [listener].into_iter().chain(tls.next()).collect();
        let handle = &shared.handles[shard as usize];
        let (shared, scanner, relay) = (Arc::clone(shared), scanner.clone(), relay.cloned());
        let factory = FrontendFactory::new(move |sockets| {
            let cx = Context::new(shared, shard, scanner, &wakes.waker(key));
            let frontend = PulsarFrontend::new(cx, listeners, wakes, transfers, relay, sockets)?;
            Ok(Box::new(frontend) as Box<dyn Frontend>)
        });
        install(handle, factory).map_err(|error| (shard, error))?;
    }
    Ok(())
}

fn install(handle: &ShardHandle, factory: FrontendFactory) -> io::Result<()> {
    let (reply, started) = reply();
    if let Err(PushError::Full(control)) =
        handle.control(Control::InstallFrontend { factory, reply })
    {
        let _stopped = handle.keep_control(control);
    }
    started.wait().map_err(io::Error::other)?
}

struct PulsarFrontend {
    cx: Context,
    sockets: Sockets,
    listeners: Listeners,
    addresses: AddressLimits,
    descriptors: DescriptorBudget,
    /// The limit of that budget in the last turn.
    allowed_connections: u64,
    connections: ConnectionTable,
    owner_calls: OwnerCalls,
    transfers: Transfers,
    /// Present in a cluster, where CONNECT names a logical shard.
    relay: Option<Relay>,
    /// The imports of schemas for dead letters, with their tokens.
    imports: Tasks<(u64, Result<Option<u64>, String>)>,
    wakes: Arc<WakeSet>,
    /// The keys woken in this turn, sorted.
    woken: Vec<ConnectionKey>,
    scratch: Box<[u8]>,
    /// The router's move count when redirects were last checked.
    seen_moves: u64,
    /// The catalog's count of revocations when the rights of clients were last checked.
    seen_revocations: u64,
    next_tick_ns: u64,
    /// The end of the grace period, once the server is stopping.
    shutdown_ns: Option<u64>,
}

/// Returns the key, above those of all connections, that cleanup tasks, owner calls and transfers wake.
fn own_key(shared: &Shared) -> ConnectionKey {
    ConnectionKey(shared.limits.connections_max)
}

impl PulsarFrontend {
    fn new(
        cx: Context,
        listeners: Vec<TcpListener>,
        wakes: Arc<WakeSet>,
        transfers: Transfers,
        relay: Option<Relay>,
        sockets: Sockets,
    ) -> io::Result<Self> {
        let shared = &cx.shared;
        let inbox = shared
            .registry
            .open_inbox(cx.shard, wakes.waker(own_key(shared)));
        Ok(PulsarFrontend {
            listeners: Listeners::new(listeners, &sockets)?,
            sockets,
            addresses: AddressLimits::default(),
            descriptors: DescriptorBudget::new(shared.handles.len()),
            allowed_connections: 0,
            connections: ConnectionTable::default(),
            owner_calls: OwnerCalls::new(inbox, shared.limits.probe_ns),
            transfers,
            relay,
            imports: Tasks::new(&wakes.waker(own_key(shared))),
            cx,
            wakes,
            woken: Vec::new(),
            scratch: vec![0; READ_BYTES].into_boxed_slice(),
            seen_moves: 0,
            seen_revocations: 0,
            next_tick_ns: 0,
            shutdown_ns: None,
        })
    }

    fn read(&mut self, events: &mut Vec<Ready>) -> usize {
        for ready in events.drain(..) {
            let Some(key) = ready.id.checked_sub(LISTENER_TOKENS).map(ConnectionKey) else {
                self.listeners.on_ready();
                continue;
            };
            if let Some(connection) = self.connections.get_mut(key) {
                connection.on_ready(&ready);
                self.connections.schedule_ready(key, ready.closed);
            }
        }
        self.follow_revocations();
        // A panic while accepting is no fault of an existing connection.
        self.connections.take_current();
        let mut work = (0..ACCEPTS_PER_TURN).take_while(|_| self.accept()).count();
        self.connections.fire_timers(self.cx.now.mono_ns);
        for index in 0..self.connections.scheduled().len() {
            let key = self.connections.scheduled()[index];
            let Some(connection) = self.connections.get_mut(key) else {
                continue;
            };
            match connection.read(&mut self.scratch, &mut self.cx) {
                Ok(frames) => {
                    work += frames;
                    if let Some(shard) = connection.destination() {
                        self.hand_over(key, shard);
                    }
                }
                Err(reason) => self.close(key, &reason),
            }
        }
        work
    }

    fn write(&mut self) -> usize {
        let now_ns = self.cx.now.mono_ns;
        self.wakes.take(&mut self.woken);
        for &key in &self.woken {
            self.connections.schedule(key);
        }
        if self.woken.last() == Some(&own_key(&self.cx.shared)) {
            self.cx.poll_cleanup();
            self.owner_calls.receive(now_ns);
            self.take_over();
        }
        let moves = self.cx.shared.router.moves();
        if std::mem::replace(&mut self.seen_moves, moves) != moves {
            self.visit_all(|connection, cx| Ok(connection.follow_moves(cx)));
        }
        self.follow_revocations();
        // A write takes microseconds, and a delivery should not wait for the write of its receipt.
        self.connections.prioritize(Connection::has_consumers);
        let scheduled = self.connections.scheduled().len();
        let work = (0..scheduled).map(|_| self.write_next()).sum();
        if !self.owner_calls.is_empty() {
            for key in self.owner_calls.poll(&mut self.connections, now_ns) {
                self.close(key, &CloseReason::ProbeTimeout);
            }
        }
        // Small segments can use up the headroom between two ticks.
        let allowed = self.descriptors.connections();
        if allowed < std::mem::replace(&mut self.allowed_connections, allowed) {
            self.shed();
        }
        if now_ns >= self.next_tick_ns {
            self.next_tick_ns = now_ns + TICK_NS;
            self.shed();
            self.cx.sample_memory();
            self.visit_all(Connection::tick);
        }
        if self.cx.shared.is_draining() {
            self.shutdown_ns.get_or_insert(now_ns + SHUTDOWN_GRACE_NS);
            self.listeners.close(&self.sockets);
            self.visit_all(|connection, _| connection.poll_shutdown(now_ns));
            if now_ns >= self.drop_at_ns() {
                self.visit_all(|_, _| Err(CloseReason::ShutdownTimeout));
            }
        }
        work
    }

    /// Closes the producers and consumers whose roles have lost their rights. This precedes the reads and
    /// the writes of a turn, so that no later turn passes a message for them. An idle shard gets here
    /// at its next tick.
    #[inline]
    fn follow_revocations(&mut self) {
        let revocations = self.cx.shared.catalog.revocations();
        if revocations != self.seen_revocations {
            self.visit_all(|connection, cx| Ok(connection.close_unauthorized(cx)));
            self.seen_revocations = revocations;
        }
    }

    fn drop_at_ns(&self) -> u64 {
        self.cx.shared.drop_at_ns.load(Ordering::Relaxed)
    }

    fn write_next(&mut self) -> usize {
        let Some(connection) = self.connections.pop_scheduled() else {
            return 0;
        };
        let key = connection.id().key;
        match connection.write(&mut self.cx) {
            Ok(work) => {
                let deadline_ns = connection.deadline_ns();
                if connection.wants_read(self.woken.binary_search(&key).is_ok()) {
                    self.connections.schedule(key);
                }
                if let Some(deadline_ns) = deadline_ns {
                    self.connections.schedule_at(key, deadline_ns);
                }
                work
            }
            Err(reason) => {
                self.close(key, &reason);
                0
            }
        }
    }

    /// Calls `visit` on every connection. `Ok(true)` schedules the connection, and an error closes it.
    fn visit_all(
        &mut self,
        visit: impl Fn(&mut Connection, &Context) -> Result<bool, CloseReason>,
    ) {
        for key in self.connections.keys() {
            match self.connections.get_mut(key).map(|it| visit(it, &self.cx)) {
                Some(Ok(true)) => self.connections.schedule(key),
                Some(Err(reason)) => self.close(key, &reason),
                Some(Ok(false)) | None => {}
            }
        }
    }

    /// Accepts or refuses one connection. Returns `false` if there was none.
    fn accept(&mut self) -> bool {
        let accepted = match self.listeners.accept(self.cx.now.mono_ns) {
            Ok(Some(accepted)) => accepted,
            Ok(None) => return false,
            Err(error) => {
                count(&self.cx.shared.counters.accept_errors);
                log!(
                    ERROR,
                    "accept_failed",
                    "accepting a connection failed: {error}"
                );
                return false;
            }
        };
        count(&self.cx.shared.counters.accepted);
        // This fails only if the peer has disconnected, which the first read reports.
        let _ = accepted.stream.set_nodelay(true);
        let (peer, tls) = (accepted.peer, self.cx.shared.security.tls());
        self.admit(peer, &[], || {
            Socket::new(accepted.stream, tls.filter(|_| accepted.is_tls))
        });
        true
    }

    #[cold]
    fn hand_over(&mut self, key: ConnectionKey, shard: u32) {
        let connection = self.connections.remove(key);
        let peer = connection.peer();
        let (socket, input) = connection.leave(&self.sockets, &self.cx);
        let arrival = Arrival {
            socket,
            peer,
            input,
        };
        match &self.relay {
            Some(relay) => relay.send(shard, arrival, &self.cx.shared),
            None => self.transfers.outlet(shard).send(arrival, &self.cx.shared),
        }
        self.count_out(peer);
    }

    /// Adds connections from other shards, under the same limits as those that it accepts.
    fn take_over(&mut self) {
        self.connections.take_current();
        for _ in 0..ACCEPTS_PER_TURN {
            let Some(arrival) = self.transfers.receive() else {
                return;
            };
            self.admit(arrival.peer, &arrival.input, || Ok(arrival.socket));
        }
        self.wakes.wake(own_key(&self.cx.shared));
    }

    /// Adds a connection, unless a limit refuses it.
    fn admit(
        &mut self,
        peer: SocketAddr,
        input: &[u8],
        socket: impl FnOnce() -> io::Result<Socket>,
    ) {
        if !self.admits(peer.ip()) {
            count(&self.cx.shared.counters.refused);
        } else if let Err(error) = socket().and_then(|socket| self.add(socket, peer, input)) {
            log!(
                WARN,
                "connection_failed",
                "setting up the connection of {peer} failed: {error}"
            );
        }
    }

    fn admits(&mut self, address: IpAddr) -> bool {
        let allowed = self.descriptors.connections();
        if self.open_on_all_shards() >= allowed {
            log!(
                WARN,
                "descriptor_limit",
                "refused a connection from {address}: the open file limit leaves room for {allowed} connections beside the log; raise it with ulimit -n"
            );
            return false;
        }
        let (limits, now_ns) = (&self.cx.shared.limits, self.cx.now.mono_ns);
        let per_address = limits.connections_per_address_max;
        self.connections.len() < limits.connections_max
            && self.addresses.allows(address, per_address, now_ns)
    }

    fn add(&mut self, mut socket: Socket, peer: SocketAddr, input: &[u8]) -> io::Result<()> {
        let (id, shared) = (self.connections.next_id(self.cx.shard), &self.cx.shared);
        self.sockets
            .add(socket.stream(), id.key.0 + LISTENER_TOKENS)?;
        let waker = self.wakes.waker(id.key);
        let mut connection = Connection::new(
            id,
            socket,
            peer,
            &waker,
            shared.member.is_some(),
            self.cx.now.mono_ns,
        );
        if !input.is_empty() {
            connection.resume(input);
        }
        self.connections.insert(connection);
        self.addresses.on_open(peer.ip());
        count(&shared.counters.open);
        if let Some(oldest) = self
            .connections
            .excess_handshake(shared.limits.handshakes_max)
        {
            self.close(oldest, &CloseReason::TooManyHandshakes);
        }
        Ok(())
    }

    fn open_on_all_shards(&self) -> u64 {
        self.cx.shared.counters.descriptors()
    }

    /// Closes connections, idle and newest first, when the log has grown into its descriptor headroom.
    fn shed(&mut self) {
        let (allowed, headroom) = (self.descriptors.connections(), self.descriptors.headroom());
        if self.open_on_all_shards() <= allowed {
            return;
        }
        let rank = |it: &Connection| (it.has_endpoints(), it.awaits_receipts(), it.id());
        let mut candidates: Vec<_> = self.connections.iter().map(rank).collect();
        candidates.sort_unstable_by_key(|&(active, busy, id)| (active, busy, Reverse(id.serial)));
        for (is_active, _, id) in candidates {
            // The margin gives other shards time to close their idle connections first.
            let margin = if is_active { headroom / 2 } else { 0 };
            if self.open_on_all_shards() <= allowed + margin {
                break;
            }
            self.close(id.key, &CloseReason::Shed);
        }
        // The relay does not know which connections are idle.
        if let Some(relay) = &self.relay {
            relay.shed(allowed + headroom / 2);
        }
    }

    /// Closes a connection, after its outstanding receipts if it can still deliver them.
    fn close(&mut self, key: ConnectionKey, reason: &CloseReason) {
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        let (peer, counters) = (connection.peer(), &self.cx.shared.counters);
        match reason {
            CloseReason::Malformed(_) => count(&counters.malformed),
            CloseReason::Unauthenticated(_) => {
                count(&counters.auth_failures);
                self.addresses.on_auth_failure(peer.ip());
            }
            CloseReason::HandshakeTimeout | CloseReason::TooManyHandshakes => {
                count(&counters.handshake_timeouts)
            }
            CloseReason::WriteTimeout
            | CloseReason::HoldsDeliveries
            | CloseReason::SlowFrame
            | CloseReason::KeepAliveTimeout
            | CloseReason::ProbeTimeout => count(&counters.evicted),
            CloseReason::Shed => count(&counters.shed),
            _ => {}
        }
        if !connection.is_lingering() {
            if !matches!(reason, CloseReason::Eof) {
                log!(
                    WARN,
                    "connection_closed",
                    "connection of {peer} closed: {reason}"
                );
            }
            if connection.begin_close(reason, &mut self.cx) {
                return self.connections.schedule(key);
            }
        }
        self.count_out(peer);
        // Last, so that a panic in connection code leaves the counts right.
        self.connections
            .remove(key)
            .finish_close(&self.sockets, &mut self.cx);
    }

    fn count_out(&mut self, peer: SocketAddr) {
        self.cx.shared.counters.open.fetch_sub(1, Ordering::Relaxed);
        self.addresses.on_close(peer.ip());
    }

    /// Runs one half of a turn. A panic closes the connection that was being served.
    #[inline]
    fn contain(&mut self, run: impl FnOnce(&mut Self) -> usize) -> u32 {
        self.connections.take_current();
        catch_unwind(AssertUnwindSafe(|| run(self) as u32))
            .unwrap_or_else(|payload| self.recover(&*payload))
    }

    #[cold]
    fn recover(&mut self, payload: &(dyn Any + Send)) -> u32 {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        let text = text
            .or(payload.downcast_ref().copied())
            .unwrap_or("no message");
        count(&self.cx.shared.counters.panics);
        log!(
            ERROR,
            "connection_panicked",
            "connection code on shard {} panicked: {text}",
            self.cx.shard
        );
        if let Some(key) = self.connections.take_current() {
            // Closing runs connection code too.
            self.contain(|frontend| {
                frontend.close(key, &CloseReason::Panic);
                0
            });
        }
        // The interrupted turn may have consumed the wake-ups of other connections.
        for connection in self.connections.iter() {
            self.wakes.wake(connection.id().key);
        }
        self.wakes.wake(own_key(&self.cx.shared));
        1
    }
}

impl Frontend for PulsarFrontend {
    fn poll(&mut self, ready: &mut Vec<Ready>, now: Now) -> u32 {
        self.cx.now = now;
        self.contain(|frontend| frontend.read(ready))
    }

    fn flush(&mut self, now: Now) -> u32 {
        self.cx.now = now;
        self.contain(Self::write)
    }

    fn has_work(&self) -> bool {
        self.connections.has_work() || self.wakes.any() || self.listeners.deadline_ns() == Some(0)
    }

    fn next_deadline_ns(&self) -> Option<u64> {
        let has_connections = self.connections.len() > 0;
        let deadlines = [
            has_connections.then_some(self.next_tick_ns),
            self.shutdown_ns
                .filter(|&ns| has_connections && ns > self.cx.now.mono_ns),
            self.shutdown_ns
                .filter(|_| has_connections)
                .map(|_| self.drop_at_ns()),
            self.listeners.deadline_ns(),
            self.connections.deadline_ns(),
            self.owner_calls.deadline_ns(),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn is_finished(&self) -> bool {
        self.shutdown_ns.is_some() && self.connections.len() == 0 && !self.cx.has_cleanup()
    }

    fn import_schema(&mut self, token: u64, from: &str, version: u64, to: &str) {
        let (shared, from, to) = (Arc::clone(&self.cx.shared), from.to_owned(), to.to_owned());
        self.imports.push(async move {
            let imported = letters::import_schema(&shared, &from, version, &to).await;
            (token, imported.map_err(|it| it.text))
        });
    }

    fn next_imported(&mut self) -> Option<(u64, Result<Option<u64>, String>)> {
        self.imports.next(&mut Pass::default())
    }
}
