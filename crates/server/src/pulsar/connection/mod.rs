//! One connection: bytes to frames, frames to commands, answers to bytes.
//!
//! A connection lives on one shard's thread. What it asks of a shard goes through rings and lanes, and
//! what comes back wakes it by a bit; it never waits. What each command means is in `produce.rs`,
//! `consume.rs` and `lookup.rs`.

mod linger;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::task::Waker;

use pelton_shard::broker::flow::Admission;
use pelton_shard::nanos;
use pelton_wire::commands::{CloseConsumer, Command, Error, Ping, Pong, Refused};
use pelton_wire::{NO_ID, ProtocolError, Split, frame_bytes_max, split};

use self::linger::Linger;
use super::acks::Acker;
use super::consumer::{Consumer, Told};
use super::leave::Closing;
use super::login::Client;
use super::opening::Opening;
use super::outbox::Outbox;
use super::producer::Producer;
use super::socket::Socket;
use super::waiting::{Then, Waiting};
use crate::error::Refusal;
use crate::pulsar::context::{ConnectionId, Context, count};
use crate::registry::Opened;

/// A connection gets nothing more from its consumers while so many bytes wait to be written.
const OUT_BYTES_MAX: usize = 1 << 20;

/// Pieces read of one connection in a turn, so that others have their turn too.
const READS_PER_TURN: u32 = 4;

/// Receipts, or answers to requests, that a connection may be owed before it is read again. Source: wire
/// spec 9.
pub(super) const OWED_MAX: usize = 1_000;
pub(super) const OWED_BYTES_MAX: usize = 32 << 20;

/// How long clients that consume may say what they had acked, after they heard that the server stops:
/// they group acks for 100 ms.
pub(crate) const FAREWELL_NS: u64 = 150_000_000;

/// A connection whose peer takes nothing for so long is closed.
const STUCK_NS: u64 = 60_000_000_000;

/// Why a connection ends.
#[derive(Debug)]
pub(crate) enum End {
    /// Its client closed it.
    Gone,
    /// It broke.
    Io(io::Error),
    /// It sent what is not this protocol.
    Protocol(ProtocolError),
    /// It broke a rule of the server, or the server is stopping.
    Rule(&'static str),
    /// The server drops it at once, without waiting for receipts.
    Aborted(&'static str),
    /// Its client did not prove who it is.
    Unproven(crate::auth::AuthError),
}

impl std::fmt::Display for End {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            End::Gone => f.write_str("its client closed it"),
            End::Io(error) => error.fmt(f),
            End::Protocol(error) => error.fmt(f),
            End::Rule(rule) | End::Aborted(rule) => f.write_str(rule),
            End::Unproven(why) => write!(f, "nobody known: {why}"),
        }
    }
}

impl From<ProtocolError> for End {
    fn from(error: ProtocolError) -> End {
        End::Protocol(error)
    }
}

/// Whether the next frame may be looked at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Frame,
    /// The frame was not taken: there is no room for what it holds.
    Later,
}

/// Why a connection is not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Blocked {
    /// The ring of a producer is full; its shard wakes the connection.
    Room,
    /// It is owed too much, or does not take what it was answered.
    Owed,
    /// It has asked shards for more than its quota of requests, and is read again at this instant. An
    /// error would close the connections of some clients. Source: wire spec 4 and 9.
    Quota { until_ns: u64 },
}

pub(crate) struct Connection {
    pub(crate) id: ConnectionId,
    pub(crate) socket: Socket,
    pub(crate) peer: SocketAddr,
    pub(crate) waker: Waker,
    /// Bytes of frames that are not whole yet, or that have to wait.
    received: Vec<u8>,
    pub(crate) out: Outbox,
    /// What of it the socket did not take, as it is counted among all connections.
    pub(crate) queued_bytes: u64,
    /// That has reached [`OUT_BYTES_MAX`], and is not yet below half of it.
    is_clogged: bool,
    /// The kernel may have more to read, or take more.
    pub(crate) readable: bool,
    pub(crate) writable: bool,
    /// A frame waits.
    blocked: Option<Blocked>,
    /// What it may still ask of shards.
    quota: Admission,
    /// The request that is carried out is not to wait again for whoever holds what it wants.
    pub(crate) has_probed: bool,
    /// `None` before CONNECTED.
    pub(crate) client: Option<Client>,
    pub(crate) producers: BTreeMap<u64, Producer>,
    pub(crate) consumers: BTreeMap<u64, Consumer>,
    /// Consumers that have ended, and whose acks still count.
    pub(crate) ended: BTreeMap<u64, Acker>,
    /// A FLOW for nobody is worth a line from then on.
    pub(crate) says_flow_ns: u64,
    /// Producers the server closed: what their client sent before it heard so is dropped.
    pub(crate) closed_producers: BTreeSet<u64>,
    /// One of its topics may live on another shard.
    pub(crate) is_astray: bool,
    /// Those that were told of another port, with how often their topics had moved by then.
    pub(crate) sent_away: BTreeMap<Opened, u64>,
    /// Consumers that may be about to leave.
    pub(crate) leaving: BTreeSet<u64>,
    /// Its acks found no room in a lane: it is read again when they have been taken.
    pub(crate) has_overflowed: bool,
    pub(crate) waiting: Vec<Waiting>,
    pub(crate) opening: Opening,
    /// Entries that are owed a receipt.
    pub(crate) owed: usize,
    pub(crate) owed_bytes: usize,
    /// How many of them wait for room in the rings of their producers.
    pub(crate) aside: usize,
    pub(crate) accepted_ns: u64,
    /// When something last came.
    heard_ns: u64,
    pinged_ns: u64,
    /// Since when the kernel takes nothing.
    stuck_ns: Option<u64>,
    /// In the list of those to be looked at, at the end of the turn.
    pub(crate) listed: bool,
    /// Since when its client knows that the server stops.
    farewell_ns: Option<u64>,
    /// Whether it ever had a producer.
    pub(crate) has_produced: bool,
    linger: Option<Linger>,
}

impl Connection {
    pub(crate) fn new(
        socket: Socket,
        peer: SocketAddr,
        waker: Waker,
        id: ConnectionId,
        now_ns: u64,
    ) -> Connection {
        Connection {
            id,
            socket,
            peer,
            waker,
            received: Vec::new(),
            out: Outbox::default(),
            readable: true,
            writable: true,
            blocked: None,
            quota: Admission::default(),
            has_probed: false,
            client: None,
            producers: BTreeMap::new(),
            consumers: BTreeMap::new(),
            ended: BTreeMap::new(),
            says_flow_ns: 0,
            closed_producers: BTreeSet::new(),
            is_astray: false,
            sent_away: BTreeMap::new(),
            leaving: BTreeSet::new(),
            queued_bytes: 0,
            is_clogged: false,
            has_overflowed: false,
            waiting: Vec::new(),
            opening: Opening::default(),
            owed: 0,
            owed_bytes: 0,
            aside: 0,
            accepted_ns: now_ns,
            heard_ns: now_ns,
            pinged_ns: now_ns,
            stuck_ns: None,
            listed: false,
            farewell_ns: None,
            has_produced: false,
            linger: None,
        }
    }

    /// Reads and carries out what is there, within the share of one turn. How many frames.
    pub(crate) fn take_in(&mut self, cx: &mut Context, scratch: &mut [u8]) -> Result<u32, End> {
        let mut frames = self.publish_aside(cx.now.mono_ns);
        if self.is_lingering() {
            return self.discard_input(scratch, cx.now.mono_ns).map(|()| frames);
        }
        if self.blocked.take().is_some() {
            frames += self.take_received(cx)?;
        }
        for _ in 0..READS_PER_TURN {
            if self.blocked.is_some() || !self.readable {
                break;
            }
            let read = match self.socket.read(scratch) {
                Ok(0) => return Err(End::Gone),
                Ok(read) => read,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.readable = false;
                    break;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(End::Io(error)),
            };
            self.heard_ns = cx.now.mono_ns;
            if self.received.is_empty() {
                let (taken, count) = self.take_frames(&scratch[..read], cx)?;
                self.received.extend_from_slice(&scratch[taken..read]);
                frames += count;
            } else {
                self.received.extend_from_slice(&scratch[..read]);
                frames += self.take_received(cx)?;
            }
        }
        Ok(frames)
    }

    /// Whether another turn would find something to take in; `woken` if this one was woken.
    pub(crate) fn wants_turn(&self, woken: bool) -> bool {
        match self.blocked {
            None => self.readable || (woken && self.aside > 0),
            Some(Blocked::Room) => woken,
            Some(Blocked::Owed) => self.is_owed_less_than(2),
            Some(Blocked::Quota { .. }) => false,
        }
    }

    /// When it is to be looked at although nothing happens.
    pub(crate) fn waits_until_ns(&self) -> Option<u64> {
        if let Some(linger) = &self.linger {
            return Some(linger.deadline_ns());
        }
        let quota = match self.blocked {
            Some(Blocked::Quota { until_ns }) => Some(until_ns),
            _ => None,
        };
        quota.into_iter().chain(self.leaving_until_ns()).min()
    }

    /// Whether what it is owed, and what it was answered and does not take, is less than one part in
    /// `parts` of what it may be.
    fn is_owed_less_than(&self, parts: usize) -> bool {
        self.owed < OWED_MAX / parts
            && self.owed_bytes < OWED_BYTES_MAX / parts
            && self.is_answered_within(parts)
    }

    /// The same of all but receipts.
    fn is_answered_within(&self, parts: usize) -> bool {
        self.waiting.len() + self.opening.frames() < OWED_MAX / parts
            && self.out.answers_len() < OUT_BYTES_MAX / parts
            && !self.has_overflowed
    }

    /// Takes answers, receipts and entries, and writes what the kernel takes. How much it was.
    pub(crate) fn give_out(&mut self, cx: &mut Context) -> Result<u32, End> {
        let before = self.out.len();
        let mut count = self.take_answers(cx)?;
        self.carry_out_due(cx)?;
        for (&producer_id, producer) in &mut self.producers {
            let (entries, bytes) = producer.give_receipts(producer_id, &self.waker, &mut self.out);
            self.owed -= entries;
            self.owed_bytes -= bytes;
            count += entries;
            if producer.is_fenced() {
                producer.closing.get_or_insert(Closing::Server);
            }
        }
        self.close_settled();
        self.step_leaving(cx.now.mono_ns);
        let knows_end = self.client.as_ref().is_some_and(Client::knows_end_of_topic);
        let knows_active = self
            .client
            .as_ref()
            .is_some_and(Client::knows_active_consumer);
        loop {
            for (&consumer_id, consumer) in &mut self.consumers {
                let told = Told {
                    consumer_id,
                    waker: &self.waker,
                    out_bytes_max: match self.farewell_ns {
                        None => OUT_BYTES_MAX,
                        Some(_) => 0,
                    },
                    knows_end: knows_end && self.farewell_ns.is_none(),
                    knows_active: knows_active && self.farewell_ns.is_none(),
                    now_ns: cx.now.mono_ns,
                };
                count += consumer.give_arrivals(told, &mut self.out);
            }
            let crowded = self.out.len() >= OUT_BYTES_MAX;
            self.write(cx.now.mono_ns)?;
            // What was not taken for want of room is, as soon as there is some.
            if !crowded || self.out.len() >= OUT_BYTES_MAX / 2 {
                break;
            }
        }
        self.look_at_queue(cx);
        if self.is_lingering() && self.poll_linger(cx.now.mono_ns) {
            return Err(End::Gone);
        }
        Ok((count + usize::from(before > self.out.len())) as u32)
    }

    /// After a write. What a clogged connection's consumers would get goes to others (rule D79).
    fn look_at_queue(&mut self, cx: &Context) {
        let (queued, was_clogged) = (self.out.len(), self.is_clogged);
        let before = std::mem::replace(&mut self.queued_bytes, queued as u64);
        if before != self.queued_bytes {
            let more = self.queued_bytes.wrapping_sub(before);
            cx.shared
                .counters
                .queued_bytes
                .fetch_add(more, Ordering::Relaxed);
        }
        self.is_clogged = queued >= OUT_BYTES_MAX || was_clogged && queued >= OUT_BYTES_MAX / 2;
        if self.is_clogged || was_clogged {
            let queued = if self.is_clogged { queued } else { 0 };
            for consumer in self.consumers.values() {
                consumer.set_clogged(queued, OUT_BYTES_MAX);
            }
        }
    }

    /// Refuses a request.
    pub(crate) fn refuse(&mut self, request_id: u64, refusal: &Refusal) {
        self.out.push(Error {
            request_id,
            error: refusal.code,
            message: &refusal.text,
        });
    }

    /// What time alone decides. True if there is something to write.
    pub(crate) fn on_time(&mut self, cx: &mut Context) -> Result<bool, End> {
        if self.is_lingering() {
            return Ok(false);
        }
        let (now_ns, limits) = (cx.now.mono_ns, cx.shared.limits);
        let since = |then_ns: u64| now_ns.saturating_sub(then_ns);
        if self.client.is_none() && since(self.accepted_ns) > limits.handshake_ns {
            count(&cx.shared.counters.handshake_timeouts);
            return Err(End::Rule("it did not connect in time"));
        }
        if self
            .stuck_ns
            .is_some_and(|stuck_ns| since(stuck_ns) > STUCK_NS)
        {
            count(&cx.shared.counters.evicted);
            return Err(End::Aborted("it takes nothing"));
        }
        if self.blocked.is_some() {
            self.heard_ns = now_ns; // it is we who do not listen
        }
        // Asked, and silent since: a shard that was late to ask has nobody pay for it.
        if self.pinged_ns > self.heard_ns && since(self.pinged_ns) > limits.keep_alive_ns {
            count(&cx.shared.counters.evicted);
            return Err(End::Aborted("it is silent"));
        }
        let mut has_news = self.give_up_parked(now_ns) | self.look_at_expiry(cx)?;
        has_news |= self.is_astray && self.look_at_routes(cx);
        // One that is not read gets no PONG: PINGs tell it that we live, and us when it does not.
        let quiet_ns = match self.blocked {
            Some(_) => since(self.pinged_ns).saturating_mul(2),
            None => since(self.heard_ns.max(self.pinged_ns)),
        };
        if quiet_ns > limits.keep_alive_ns {
            self.pinged_ns = now_ns;
            self.out.push(Ping {});
            has_news = true;
        }
        Ok(has_news)
    }

    /// When something last came; one that is not read is not silent.
    pub(crate) fn heard_ns(&self, now_ns: u64) -> u64 {
        match self.blocked {
            Some(_) => now_ns,
            None => self.heard_ns,
        }
    }

    /// Asks for a sign of life.
    pub(crate) fn ask_for_a_sign(&mut self, now_ns: u64) {
        self.pinged_ns = now_ns;
        self.out.push(Ping {});
    }

    /// Carries out a request that waited for a sign of life of others.
    pub(crate) fn redo(&mut self, frame: &[u8], cx: &mut Context) -> Result<(), End> {
        if let Split::Whole { frame, .. } = split(frame, u32::MAX)? {
            let behind = self.opening.again(&frame.command);
            self.carry_out(frame.command, frame.content, cx)?;
            if let Some(behind) = behind {
                self.opening.go_on(behind);
            }
        }
        Ok(())
    }

    /// Carries out what has waited for a producer or consumer to be in.
    fn carry_out_due(&mut self, cx: &mut Context) -> Result<(), End> {
        while let Some(frame) = self.opening.next_due() {
            if let Split::Whole { frame, .. } = split(&frame, u32::MAX)? {
                self.carry_out(frame.command, frame.content, cx)?;
            }
        }
        Ok(())
    }

    /// Tells its client that the server stops, unless it knows. What it has acked it may still say.
    pub(crate) fn say_farewell(&mut self, now_ns: u64) -> bool {
        if self.farewell_ns.is_some() {
            return false;
        }
        self.farewell_ns = Some(now_ns);
        for &consumer_id in self.consumers.keys() {
            self.out.push(CloseConsumer {
                consumer_id,
                request_id: NO_ID,
                ..CloseConsumer::default()
            });
        }
        for producer in self.producers.values_mut() {
            // Its client hears of it behind the last receipt it is owed.
            producer.closing.get_or_insert(Closing::Server);
        }
        true
    }

    /// Whether it may end: it has heard so for long enough to say what it had acked, is owed nothing
    /// and has all that was written to it.
    pub(crate) fn is_settled(&self, now_ns: u64) -> bool {
        let heard = |since_ns: u64| now_ns.saturating_sub(since_ns) >= FAREWELL_NS;
        let is_used = !self.consumers.is_empty();
        self.farewell_ns
            .is_some_and(|since_ns| !is_used || heard(since_ns))
            && self.owed == 0
            && self.producers.is_empty()
            && !self
                .waiting
                .iter()
                .any(|it| matches!(it.then, Then::Detached(_) | Then::Acked { .. }))
            && self.out.is_empty()
            && !self.socket.owes()
            && !self.is_lingering()
    }

    pub(crate) fn write(&mut self, now_ns: u64) -> Result<(), End> {
        if !self.writable || (self.out.is_empty() && !self.socket.owes()) {
            return Ok(());
        }
        let before = self.out.len();
        let written = self.out.write_to(&mut self.socket);
        let written = written.and_then(|()| self.socket.flush());
        if self.out.len() < before || written.is_ok() {
            self.stuck_ns = None;
        }
        match written {
            Ok(()) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.writable = false;
                self.stuck_ns.get_or_insert(now_ns);
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            Err(error) => Err(End::Io(error)),
        }
    }

    fn take_received(&mut self, cx: &mut Context) -> Result<u32, End> {
        let mut received = std::mem::take(&mut self.received);
        let taken = self.take_frames(&received, cx);
        if let Ok((taken, _)) = &taken {
            received.drain(..*taken);
        }
        // The memory of a large frame is not kept for those that may follow it.
        if received.is_empty() && received.capacity() > OUT_BYTES_MAX {
            received = Vec::new();
        }
        self.received = received;
        taken.map(|(_, frames)| frames)
    }

    /// Carries out the whole frames of `bytes`: how many bytes, and how many frames.
    fn take_frames(&mut self, bytes: &[u8], cx: &mut Context) -> Result<(usize, u32), End> {
        let (mut at, mut frames) = (0, 0);
        while at < bytes.len() {
            let limits = &cx.shared.limits;
            let max = match self.client {
                Some(_) => frame_bytes_max(limits.message_bytes_max),
                None => limits.prelogin_frame_bytes_max,
            };
            let (frame, length) = match split(&bytes[at..], max)? {
                Split::Partial { .. } => break,
                Split::Whole { frame, bytes } => (frame, bytes),
            };
            if !self.is_answered_within(1) {
                self.blocked = Some(Blocked::Owed);
                break;
            }
            if asks_a_shard(&frame.command)
                && let Err(quota) = cx.own_shard().admit(&self.quota, 1)
            {
                let until_ns = cx.now.mono_ns + nanos(quota.retry_after);
                self.blocked = Some(Blocked::Quota { until_ns });
                break;
            }
            if self.carry_out(frame.command, frame.content, cx)? == Next::Later {
                self.blocked = Some(match self.is_owed_less_than(1) {
                    true => Blocked::Room,
                    false => Blocked::Owed,
                });
                break;
            }
            frames += 1;
            at += length;
        }
        Ok((at, frames))
    }

    fn carry_out(
        &mut self,
        command: Command<'_>,
        content: &[u8],
        cx: &mut Context,
    ) -> Result<Next, End> {
        match command {
            Command::Ping(_) => self.out.push(Pong {}),
            #[cfg(test)]
            Command::Success(_) => panic!("injected by a test"),
            Command::Pong(_) => {}
            // Until it is known who it is.
            _ if self.is_proving() => return Ok(Next::Later),
            Command::Connect(connect) if self.client.is_none() => self.connect(&connect, cx)?,
            Command::Connect(_) => return Err(End::Rule("a second CONNECT")),
            _ if self.client.is_none() => return Err(End::Rule("a command before CONNECT")),
            _ if self.farewell_ns.is_some() && !is_heard_to_the_end(&command) => {}
            Command::AuthResponse(asked) => self.renew(&asked, cx)?,
            Command::Send(send) => return self.send(&send, content, cx),
            Command::Ack(ack) => self.ack(&ack, cx),
            Command::Flow(flow) => self.flow(flow, cx),
            Command::Producer(asked) => self.open_producer(&asked, cx),
            Command::CloseProducer(asked) => self.close_producer(&asked),
            Command::Subscribe(asked) => self.subscribe(&asked, cx),
            Command::CloseConsumer(asked) => self.close_consumer(&asked),
            Command::Unsubscribe(asked) => self.unsubscribe(asked, cx),
            Command::RedeliverUnacknowledgedMessages(asked) => self.redeliver(&asked),
            Command::Seek(asked) => self.seek(&asked),
            Command::GetLastMessageId(asked) => self.last_message_id(asked),
            Command::ConsumerStats(asked) => self.consumer_stats(asked),
            Command::PartitionedMetadata(asked) => self.partitioned_metadata(&asked, cx),
            Command::Lookup(asked) => self.lookup(&asked, cx),
            Command::GetTopicsOfNamespace(asked) => self.topics_of_namespace(&asked, cx),
            Command::GetSchema(asked) => self.get_schema(&asked, cx),
            Command::GetOrCreateSchema(asked) => self.get_or_create_schema(&asked, cx),
            Command::Refused(asked) => {
                self.refuse(asked.request_id, &Refusal::new(Refused::CODE, asked.text()));
            }
            _ => return Err(End::Rule("a command that only servers send")),
        }
        Ok(Next::Frame)
    }
}

/// What goes by the control lane, which one client must not have for itself. Closes go free: they end
/// what costs more.
fn asks_a_shard(command: &Command<'_>) -> bool {
    matches!(
        command,
        Command::Producer(_)
            | Command::Subscribe(_)
            | Command::Unsubscribe(_)
            | Command::Seek(_)
            | Command::GetLastMessageId(_)
            | Command::ConsumerStats(_)
            | Command::PartitionedMetadata(_)
            | Command::GetTopicsOfNamespace(_)
    )
}

/// What a client may still say when the server stops; it does again what it gets no answer to.
fn is_heard_to_the_end(command: &Command<'_>) -> bool {
    matches!(
        command,
        Command::Ack(_) | Command::CloseProducer(_) | Command::CloseConsumer(_)
    )
}
