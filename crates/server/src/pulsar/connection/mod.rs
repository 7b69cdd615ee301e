//! One client connection: splits input into frames, routes commands to its parts and writes the output.

mod backpressure;
mod handshake;
mod held_acks;
mod input;
mod keep_alive;
mod linger;
mod throttle;

use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::task::Waker;

use pelton_shard::broker::storage::LARGE_BYTES;
use pelton_shard::net::{Ready, Sockets};
use pelton_wire::commands::{Command, Ping, Pong, Unsupported};
use pelton_wire::{
    COMMAND_FRAME_BYTES_MAX, NO_ID, ServerError, Split, frame_bytes_max, has_content, split,
};

use super::close::CloseReason;
use super::consumer::Consumers;
use super::context::Context;
use super::lookup::Lookups;
use super::producer::Producers;
use super::session::{Closing, Session};
use super::transport::{HIGH_WATER_BYTES, READS_PER_TURN, Socket, Transport};
use super::watchers::Watchers;
use crate::error::Refusal;
use crate::registry::{ConnectionId, Endpoint, OwnerRequest};
use backpressure::{Backpressure, high_water};
use handshake::{Handshake, Phase};
use held_acks::HeldAcks;
use input::Input;
use keep_alive::KeepAlive;
use linger::Linger;
use throttle::{Pause, RequestQuota};

/// Reading pauses when this many requests are unfinished.
const REQUESTS_MAX: usize = 1_000;

/// How long a client may read nothing, and how long if other consumers wait for its memory.
const WRITE_TIMEOUT_NS: u64 = 60_000_000_000;
const WRITE_TIMEOUT_IF_SHORT_NS: u64 = 10_000_000_000;

/// How long consumers have to flush their acks at shutdown. Clients group acks for 100 ms.
pub(crate) const SHUTDOWN_GRACE_NS: u64 = 150_000_000;

/// A client connection. It never blocks: rings and replies wake it through its waker.
///
/// While it is paused, the socket is not read and `input` starts with the frame to retry.
pub(crate) struct Connection {
    transport: Transport,
    input: Input,
    pause: Option<Pause>,
    held_acks: HeldAcks,
    quota: RequestQuota,
    backpressure: Backpressure,
    keep_alive: KeepAlive,
    handshake: Handshake,
    session: Session,
    producers: Producers,
    consumers: Consumers,
    lookups: Lookups,
    watchers: Watchers,
    linger: Option<Linger>,
}

impl Connection {
    pub(crate) fn new(
        id: ConnectionId,
        socket: Socket,
        peer: SocketAddr,
        waker: &Waker,
        is_replicated: bool,
        now_ns: u64,
    ) -> Connection {
        Connection {
            transport: Transport::new(socket),
            input: Input::default(),
            pause: None,
            held_acks: HeldAcks::default(),
            quota: RequestQuota::default(),
            backpressure: Backpressure::default(),
            keep_alive: KeepAlive::new(now_ns),
            handshake: Handshake::new(waker, now_ns),
            session: Session::new(id, peer),
            producers: Producers::new(waker, is_replicated),
            consumers: Consumers::new(waker),
            lookups: Lookups::new(waker),
            watchers: Watchers::new(waker),
            linger: None,
        }
    }

    /// Adds input that another shard has read from the socket.
    pub(crate) fn resume(&mut self, input: &[u8]) {
        self.input.extend(input);
        self.pause = Some(Pause::Backlog);
    }

    /// Returns the shard that must serve this connection, if CONNECT has named another.
    pub(crate) fn destination(&self) -> Option<u32> {
        match self.handshake.phase() {
            Phase::Leaving(shard) => Some(shard),
            _ => None,
        }
    }

    /// Returns the socket and the unhandled input of a connection that has a destination.
    pub(crate) fn leave(mut self, sockets: &Sockets, cx: &Context) -> (Socket, Vec<u8>) {
        self.deregister(sockets, cx);
        (self.transport.into_socket(), self.input.take())
    }

    pub(crate) fn id(&self) -> ConnectionId {
        self.session.id()
    }

    pub(crate) fn peer(&self) -> SocketAddr {
        self.session.peer()
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.handshake.phase() == Phase::Connected
    }

    pub(crate) fn is_lingering(&self) -> bool {
        self.linger.is_some()
    }

    pub(crate) fn has_endpoints(&self) -> bool {
        !self.producers.is_empty() || !self.consumers.is_empty()
    }

    pub(crate) fn has_consumers(&self) -> bool {
        !self.consumers.is_empty()
    }

    pub(crate) fn awaits_receipts(&self) -> bool {
        self.producers.awaits_receipts()
    }

    pub(crate) fn on_ready(&mut self, ready: &Ready) {
        self.transport.on_ready(ready);
    }

    /// Reads and handles one turn's share of input. Returns the number of frames.
    pub(crate) fn read(
        &mut self,
        scratch: &mut [u8],
        cx: &mut Context,
    ) -> Result<usize, CloseReason> {
        let now_ns = cx.now.mono_ns;
        let mut frames = self.producers.flush_overflow(now_ns);
        if let Some(linger) = &mut self.linger {
            linger.discard_input(&mut self.transport, scratch, now_ns)?;
            return Ok(frames);
        }
        if self.pause.take().is_some() {
            frames += self.handle_input(cx)?;
        }
        for _ in 0..READS_PER_TURN {
            if self.pause.is_some() || !self.transport.is_readable() {
                break;
            }
            if !self
                .input
                .poll_room(&mut self.producers, cx.handle(), now_ns)
            {
                self.pause = Some(Pause::Wake);
                break;
            }
            let bytes = match self.transport.read(scratch)? {
                Some(0) => return Err(CloseReason::Eof),
                Some(read) => &scratch[..read],
                None => continue,
            };
            self.keep_alive.on_received(now_ns);
            if self.input.is_empty() {
                // Complete frames are handled in place, without a copy.
                let (consumed, count) = self.handle_frames(bytes, cx)?;
                self.input.extend(&bytes[consumed..]);
                frames += count;
            } else {
                self.input.extend(bytes);
                frames += self.handle_input(cx)?;
            }
        }
        if frames > 0 {
            self.held_acks.on_frames();
        } else if self.pause.is_some() {
            self.probe_peer(now_ns);
        }
        Ok(frames)
    }

    /// Pings a paused connection whose peer may have closed it. One that has only shut down its sending
    /// side survives that. A short pause is waited out, so that the last acks of a client still count.
    #[cold]
    fn probe_peer(&mut self, now_ns: u64) {
        let is_due = match self.pause {
            Some(Pause::Quota { .. }) => {
                self.transport.take_close_event() || self.keep_alive.is_due_if_throttled(now_ns)
            }
            _ => self.keep_alive.is_stalled() && self.transport.take_close_event(),
        };
        if is_due && self.is_connected() {
            self.ping(now_ns);
        }
    }

    fn handle_input(&mut self, cx: &mut Context) -> Result<usize, CloseReason> {
        let input = self.input.take();
        let (consumed, frames) = self.handle_frames(&input, cx)?;
        self.input.restore(input, consumed);
        Ok(frames)
    }

    /// Handles complete frames until one must wait. Returns the number of bytes and of frames.
    fn handle_frames(
        &mut self,
        input: &[u8],
        cx: &mut Context,
    ) -> Result<(usize, usize), CloseReason> {
        let (mut consumed, mut frames) = (0, 0);
        while consumed < input.len() {
            let (rest, limits) = (&input[consumed..], &cx.shared.limits);
            let max = match frame_bytes_max(limits.message_bytes_max) {
                _ if !self.is_connected() => limits.prelogin_frame_bytes_max,
                ..COMMAND_FRAME_BYTES_MAX if !has_content(rest) => COMMAND_FRAME_BYTES_MAX,
                max => max,
            };
            // Borrowed, because `?` would copy the large command.
            let parsed = split(rest, max);
            let (frame, bytes) = match &parsed {
                Ok(Split::Complete { frame, bytes }) => (frame, *bytes),
                Ok(Split::Partial { .. }) => break,
                Err(error) => return Err((*error).into()),
            };
            self.pause = Some(if !self.are_requests_below(1) {
                Pause::Backlog
            } else if let Err(pause) = self.quota.admit(&frame.command, cx) {
                pause
            } else if self.handle(&frame.command, frame.content, cx)? {
                frames += 1;
                consumed += bytes;
                continue;
            } else if let Some(until_ns) = self.producers.take_throttle() {
                Pause::Quota { until_ns }
            } else if self.producers.may_send(self.has_consumers()) {
                Pause::Wake
            } else {
                Pause::Backlog
            });
            break;
        }
        Ok((consumed, frames))
    }

    /// Routes a command. Returns `false` if it must be retried later.
    fn handle(
        &mut self,
        command: &Command<'_>,
        content: &[u8],
        cx: &mut Context,
    ) -> Result<bool, CloseReason> {
        let Connection {
            handshake,
            session,
            producers,
            consumers,
            lookups,
            ..
        } = self;
        let socket = self.transport.socket();
        match command {
            Command::Ping(_) => session.send(Pong {}),
            Command::Pong(_) => {}
            #[cfg(test)]
            Command::Success(_) => panic!("injected by a test"),
            _ if handshake.phase() == Phase::Authenticating => return Ok(false),
            Command::Connect(it) => {
                handshake.connect(it, socket, session, cx)?;
                return Ok(self.destination().is_none());
            }
            _ if handshake.phase() != Phase::Connected => return Err(CloseReason::NotConnected),
            Command::Ack(it) => consumers.ack(it, session, cx),
            Command::CloseProducer(it) => producers.close(it, session),
            Command::CloseConsumer(it) => consumers.close(it, session),
            // The client repeats unanswered commands after it reconnects.
            _ if session.is_shutting_down() => {}
            Command::Send(it) => {
                let (is_admitted, expects_acks) = (self.input.is_reserved(), !consumers.is_empty());
                let now_ns = cx.now.mono_ns;
                return producers.send(it, content, is_admitted, expects_acks, session, now_ns);
            }
            Command::Flow(it) => consumers.flow(*it, session, cx),
            Command::AuthResponse(it) => handshake.refresh(it, socket, cx)?,
            Command::Producer(it) => producers.open(it, session, cx),
            Command::Subscribe(it) => consumers.subscribe(it, session, cx),
            Command::Unsubscribe(it) => consumers.unsubscribe(*it, session, cx),
            Command::RedeliverUnacknowledgedMessages(it) => consumers.redeliver(it),
            Command::Seek(it) => consumers.seek(it, session),
            Command::GetLastMessageId(it) => consumers.last_message_id(*it, session),
            Command::ConsumerStats(it) => consumers.stats(*it, session),
            Command::Lookup(it) => lookups.lookup(it, session, cx),
            Command::PartitionedMetadata(it) => lookups.partitions(it, session, cx),
            Command::GetTopicsOfNamespace(it) => lookups.topics(it, session, cx),
            Command::GetSchema(it) => lookups.schema(it, session, cx),
            Command::GetOrCreateSchema(it) => lookups.register_schema(it, session, cx),
            Command::WatchTopicList(it) => self.watchers.open(it, session, cx),
            Command::WatchTopicListClose(it) => self.watchers.close(*it, session),
            Command::Unsupported(it) => {
                session.refuse(it.request_id, &Refusal::new(Unsupported::CODE, it.text()))
            }
            _ => return Err(CloseReason::ServerCommand),
        }
        Ok(true)
    }

    /// Returns `true` if unfinished requests and unsent responses are below `1 / divisor` of their limits.
    fn are_requests_below(&mut self, divisor: usize) -> bool {
        let requests = self.handshake.pending()
            + self.producers.pending()
            + self.consumers.pending()
            + self.lookups.pending()
            + self.session.deferred().len();
        requests < REQUESTS_MAX / divisor
            && self.session.out().reply_bytes() < HIGH_WATER_BYTES / divisor
            && !self.consumers.is_lane_full()
    }

    /// Collects replies, receipts and messages, and writes them. Returns the amount of work done.
    pub(crate) fn write(&mut self, cx: &mut Context) -> Result<usize, CloseReason> {
        let (now_ns, session) = (cx.now.mono_ns, &mut self.session);
        let queued_before = session.out().len();
        let mut work = self.handshake.poll_tasks(session, cx)?
            + self.lookups.poll_tasks(session, cx)
            + self.consumers.poll_tasks(session, cx)
            + self.producers.poll_tasks(session, cx);
        self.watchers.poll(session, cx);
        while let Some(command) = self.session.deferred().pop() {
            self.handle(&command.get(), &[], cx)?;
        }
        let session = &mut self.session;
        work += self.producers.poll_receipts(session.out(), cx);
        self.producers.detach_finished(session);
        self.consumers.poll_drains(session, now_ns);
        let high_water = high_water(cx.handle().memory());
        loop {
            work += self.consumers.deliver(session, high_water, now_ns);
            let was_full = session.out().len() >= high_water;
            self.transport.write(session.out(), now_ns)?;
            // No wake-up comes for messages left in the rings, so continue if there is room now.
            if !was_full || session.out().len() >= high_water / 2 {
                break;
            }
        }
        let queued = session.out().len();
        if let Some(bytes) = self
            .backpressure
            .update(queued, high_water, &output_gauges(cx))
        {
            self.consumers.set_backpressure(bytes, high_water);
        }
        if let Some(linger) = &mut self.linger {
            let is_done = !self.producers.awaits_receipts()
                && self.producers.pending() == 0
                && self.transport.has_flushed(session.out());
            if linger.poll(is_done, &mut self.transport, now_ns) {
                return Err(CloseReason::Eof);
            }
        }
        Ok(work + usize::from(queued < queued_before))
    }

    /// Returns `true` if [`Connection::read`] could make progress in the next turn.
    pub(crate) fn wants_read(&mut self, was_woken: bool) -> bool {
        match self.pause {
            None => self.transport.is_readable() || (was_woken && self.producers.has_overflow()),
            Some(Pause::Wake) => was_woken,
            Some(Pause::Backlog) => self.producers.is_below(2) && self.are_requests_below(2),
            Some(Pause::Quota { .. }) => false,
        }
    }

    /// Returns when the connection needs a turn even without an event.
    pub(crate) fn deadline_ns(&mut self) -> Option<u64> {
        let own = match self.pause {
            Some(Pause::Quota { until_ns }) => Some(until_ns),
            _ => self.linger.as_ref().map(Linger::deadline_ns),
        };
        own.into_iter().chain(self.consumers.deadline_ns()).min()
    }

    /// Checks the coarse timeouts. Returns `true` if the connection needs a turn.
    pub(crate) fn tick(&mut self, cx: &Context) -> Result<bool, CloseReason> {
        if self.is_lingering() {
            return Ok(false);
        }
        let (now_ns, interval_ns) = (cx.now.mono_ns, cx.shared.limits.keep_alive_ns);
        let has_challenged = self.handshake.tick(&mut self.session, cx)?;
        if self.transport.has_stalled_for(WRITE_TIMEOUT_NS, now_ns) {
            return Err(CloseReason::WriteTimeout);
        }
        self.check_memory(cx)?;
        let has_evicted = self.release_held_acks(now_ns);
        // Some clients accept no PING before CONNECTED.
        let is_paused = self.pause.is_some() && self.is_connected();
        let is_ping_due = self.keep_alive.poll(interval_ns, is_paused, now_ns)?;
        if is_ping_due {
            self.ping(now_ns);
        }
        self.consumers.expire_parked(&mut self.session, now_ns);
        let has_redirected = self.session.take_remote() && self.follow_moves(cx);
        Ok(has_challenged || has_evicted || is_ping_due || has_redirected)
    }

    /// Frees an idle input buffer, and fails if the client holds memory that others wait for.
    fn check_memory(&mut self, cx: &Context) -> Result<(), CloseReason> {
        let now_ns = cx.now.mono_ns;
        self.input.shrink();
        if cx.withholds_deliveries()
            && self.session.out().len() > LARGE_BYTES
            && self
                .transport
                .has_stalled_for(WRITE_TIMEOUT_IF_SHORT_NS, now_ns)
        {
            return Err(CloseReason::HoldsDeliveries);
        }
        let is_late = self.pause.is_none() && self.input.is_overdue(now_ns);
        match is_late && cx.handle().memory().has_waiters() {
            true => Err(CloseReason::SlowFrame),
            false => Ok(()),
        }
    }

    /// Closes the producers behind which acks have waited for too long. Returns `true` if there were any.
    fn release_held_acks(&mut self, now_ns: u64) -> bool {
        let may_hold_acks = matches!(self.pause, Some(Pause::Wake | Pause::Backlog))
            && self.has_consumers()
            && self.are_requests_below(1);
        let first = may_hold_acks.then(|| self.input.first_sender()).flatten();
        let is_stuck = self.held_acks.poll(first.is_some(), now_ns);
        let Some(first) = first.filter(|_| is_stuck) else {
            return false;
        };
        self.producers.evict_waiting(first, &mut self.session);
        true
    }

    fn ping(&mut self, now_ns: u64) {
        self.keep_alive.on_ping(now_ns);
        self.session.send(Ping {});
    }

    pub(crate) fn last_heard_ns(&self, now_ns: u64) -> u64 {
        self.keep_alive.last_heard_ns(self.pause.is_some(), now_ns)
    }

    /// Redirects the endpoints whose topics have moved. Returns `true` if there were any.
    pub(crate) fn follow_moves(&mut self, cx: &Context) -> bool {
        let session = &mut self.session;
        self.producers.follow_moves(session, cx) | self.consumers.follow_moves(session, cx)
    }

    /// Closes the endpoints that the client's role may no longer have. Returns `true` if there were any.
    #[cold]
    pub(crate) fn close_unauthorized(&mut self, cx: &Context) -> bool {
        let mut endpoints = self.producers.unauthorized(&self.session, cx);
        endpoints.extend(self.consumers.unauthorized(&self.session, cx));
        for &endpoint in &endpoints {
            self.start_request(OwnerRequest::Close, endpoint, cx.now.mono_ns);
        }
        !endpoints.is_empty()
    }

    /// Starts on a request. Returns `false` if the endpoint is still opening or already closing.
    pub(crate) fn start_request(
        &mut self,
        request: OwnerRequest,
        endpoint: Endpoint,
        now_ns: u64,
    ) -> bool {
        let (consumers, session) = (&mut self.consumers, &mut self.session);
        match (request, endpoint) {
            // After a seek, the requester may be the same client on another connection.
            (_, Endpoint::Consumer(key)) if consumers.is_parked(key) => {
                consumers.detach(key, Closing::Quiet, session)
            }
            (OwnerRequest::Ping, _) => {
                self.ping(now_ns);
                true
            }
            (_, Endpoint::Producer(key)) => self.producers.evict(key, session),
            (OwnerRequest::Close, Endpoint::Consumer(key)) => {
                consumers.detach(key, Closing::Server, session)
            }
            (OwnerRequest::Reconnect, Endpoint::Consumer(key)) => {
                consumers.drain(key, Closing::Server, now_ns)
            }
        }
    }

    /// Returns `true` if a started request will not release the endpoint's name.
    pub(crate) fn keeps_name(
        &mut self,
        request: OwnerRequest,
        endpoint: Endpoint,
        has_responded: bool,
    ) -> bool {
        match (request, endpoint) {
            (OwnerRequest::Ping, _) => {
                has_responded && !self.session.detaching().contains(&endpoint)
            }
            (OwnerRequest::Reconnect, Endpoint::Consumer(key)) => self.consumers.cannot_drain(key),
            _ => false,
        }
    }

    /// Advances the server's shutdown. Returns `true` if the connection needs a turn, and
    /// [`CloseReason::Shutdown`] once its last acks are in and all output is written.
    pub(crate) fn poll_shutdown(&mut self, now_ns: u64) -> Result<bool, CloseReason> {
        let is_first_call = !self.session.is_shutting_down();
        let since_ns = self.session.begin_shutdown(now_ns);
        if is_first_call {
            self.consumers.announce_shutdown(&mut self.session);
            self.producers.close_all(Closing::Server);
        }
        let is_done = (self.consumers.is_empty() || now_ns >= since_ns + SHUTDOWN_GRACE_NS)
            && self.producers.is_empty()
            && !self.consumers.has_unconfirmed_acks()
            && self.session.detaching().is_empty()
            && self.transport.has_flushed(self.session.out())
            && !self.is_lingering();
        if is_done {
            return Err(CloseReason::Shutdown);
        }
        Ok(is_first_call)
    }

    /// Starts to close. Returns `true` if the connection lingers, and `false` if it can be dropped now.
    pub(crate) fn begin_close(&mut self, reason: &CloseReason, cx: &mut Context) -> bool {
        let text = match reason {
            CloseReason::Unauthenticated(error) => Some(format!("Unable to authenticate: {error}")),
            CloseReason::ProxyRole => Some(format!("Unable to authenticate: {reason}")),
            _ => None,
        };
        if let Some(text) = text {
            self.session
                .refuse(NO_ID, &Refusal::new(ServerError::Authentication, text));
            let _ = self.transport.write(self.session.out(), cx.now.mono_ns);
        }
        let may_lose_receipts = match reason {
            CloseReason::Eof => {
                self.awaits_receipts() || !self.transport.has_flushed(self.session.out())
            }
            _ => !reason.is_abort(),
        };
        if !may_lose_receipts || !self.producers.was_used() {
            return false;
        }
        self.abandon(cx);
        self.producers.close_all(Closing::Quiet);
        self.producers.release_permits();
        (self.input, self.pause) = (Input::default(), None);
        self.linger = Some(Linger::new(cx.now.mono_ns));
        true
    }

    /// Detaches all endpoints and closes the socket.
    pub(crate) fn finish_close(mut self, sockets: &Sockets, cx: &mut Context) {
        self.deregister(sockets, cx);
        self.producers.detach_all(cx);
        self.abandon(cx);
        self.transport.socket().close();
    }

    fn deregister(&mut self, sockets: &Sockets, cx: &Context) {
        self.backpressure
            .update(0, HIGH_WATER_BYTES, &output_gauges(cx));
        let _ = sockets.remove(self.transport.socket().stream());
    }

    /// Gives up everything except the open producers.
    fn abandon(&mut self, cx: &mut Context) {
        self.consumers.abandon(&mut self.session, cx);
        self.producers.abandon_requests(cx);
        self.lookups.abandon();
        self.watchers.abandon();
        self.handshake.abandon();
        self.session.abandon();
    }
}

/// Returns the gauges of unwritten output: the server's and the shard's.
fn output_gauges(cx: &Context) -> [&AtomicU64; 2] {
    [
        &cx.shared.counters.queued_bytes,
        cx.handle().memory().output(),
    ]
}
