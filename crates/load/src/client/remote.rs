//! A single-threaded Pulsar client with one producer and one consumer on one connection.

use std::collections::VecDeque;
use std::hint::spin_loop;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pelton::Clock;
use pelton_metrics::Histogram;
use pelton_wire::commands::{
    Ack, Command, Flow, InitialPosition, Message, Pong, Producer, Send, Subscribe, Unsubscribe,
};
use pelton_wire::{
    Batch, Entry, MessageId, MessageMetadata, SingleMessageMetadata, Values, encode, encode_before,
    encode_entry_before, push_single,
};

use crate::DIGITS;
use crate::client::connection::{Connection, ID};
use crate::client::embedded::{BURST, STALL_NS};
use crate::client::recorder::{Content, FILL, Recorder};
use crate::error::LoadError;
use crate::verify::Verifier;
use crate::workload::payload::Header;
use crate::workload::schedule::{Lag, Schedule};

/// The consumer's window in messages, replenished when half is used.
const WINDOW: u32 = 10_000;

/// Maximum entries awaiting a receipt in a closed loop, the default of Pulsar clients.
const IN_FLIGHT_MAX: usize = 1_000;

/// Time and size limits for ack grouping, as in the C++ client.
const ACK_NS: u64 = 100_000_000;
const ACKS_MAX: usize = 1_000;

const POLLS_PER_YIELD: u32 = 256;

/// A client of a server.
#[derive(Debug)]
pub(crate) struct Remote {
    connection: Connection,
    clock: Clock,
    /// Stops sending when set.
    stop: Arc<AtomicBool>,
    name: String,
    message: Vec<u8>,
    batch: u32,
    /// Scratch buffers for encoding an entry.
    payload: Vec<u8>,
    head: Vec<u8>,
    /// Intended send times of entries awaiting a receipt, oldest first.
    in_flight: VecDeque<u64>,
    /// Whether permits are granted as they are used, and not by [`Remote::receive_backlog`] only.
    window_open: bool,
    used_permits: u32,
    to_ack: Vec<MessageId<'static>>,
    ack_ns: u64,
    polls: u32,
    reset_ns: u64,
    pub(crate) recorder: Recorder,
    pub(crate) publish_receipt: Histogram,
    pub(crate) lag: Lag,
}

impl Remote {
    /// Connects to the owner of `topic` and attaches a consumer and a producer. Each entry has
    /// `batch` messages of `message_bytes` bytes. The consumer has no permits yet.
    pub(crate) fn open(
        server: &str,
        topic: &str,
        (message_bytes, batch): (usize, usize),
        stop: Arc<AtomicBool>,
    ) -> Result<Remote, LoadError> {
        let mut verifier = Verifier::new(1, 1);
        verifier.add_subscription(topic, 0..1);
        verifier.add_consumer(0);
        let bytes = message_bytes;
        let mut remote = Remote {
            connection: Connection::to_owner_of(topic, server)?,
            clock: Clock::new(),
            stop,
            name: String::new(),
            message: vec![FILL; message_bytes],
            batch: batch as u32,
            payload: Vec::new(),
            head: Vec::new(),
            in_flight: VecDeque::new(),
            window_open: false,
            used_permits: 0,
            to_ack: Vec::new(),
            ack_ns: 0,
            polls: 0,
            reset_ns: 0,
            recorder: Recorder::new(verifier, Content::Filled { bytes }),
            publish_receipt: Histogram::new(DIGITS),
            lag: Lag::new(),
        };
        remote.attach(topic)?;
        Ok(remote)
    }

    /// Starts deliveries and non-blocking I/O, which [`Remote::run`] and [`Remote::round_trip`]
    /// need.
    pub(crate) fn open_window(&mut self) -> Result<(), LoadError> {
        self.window_open = true;
        self.grant(WINDOW);
        self.connection.set_blocking(false)
    }

    /// Sends one entry and blocks until its receipt. Requires a closed window.
    pub(crate) fn send_and_wait(&mut self) -> Result<(), LoadError> {
        self.send(self.clock.now_ns());
        self.wait_until(|remote| remote.in_flight.is_empty())
    }

    /// Receives and acks everything sent so far, leaving no permits. Requires a closed window.
    pub(crate) fn receive_backlog(&mut self) -> Result<(), LoadError> {
        while let backlog @ 1.. = self.recorder.verifier.outstanding() {
            let permits = backlog.min(ACKS_MAX as u64);
            let until = self.recorder.messages + permits;
            self.grant(permits as u32);
            self.wait_until(|remote| remote.recorder.messages >= until)?;
            self.ack();
        }
        self.connection.write()
    }

    fn wait_until(&mut self, done: impl Fn(&Remote) -> bool) -> Result<(), LoadError> {
        while !done(self) {
            self.connection.write()?;
            self.connection.read_blocking()?;
            self.handle_frames()?;
        }
        Ok(())
    }

    pub(crate) fn peer(&self) -> Option<SocketAddr> {
        self.connection.peer()
    }

    fn attach(&mut self, topic: &str) -> Result<(), LoadError> {
        let subscribe = Subscribe {
            topic,
            subscription: "bench",
            consumer_id: ID,
            request_id: ID,
            initial_position: Some(InitialPosition::Earliest),
            ..Subscribe::default()
        };
        self.connection
            .request(subscribe, |command| match command {
                Command::Success(_) => Some(()),
                _ => None,
            })?;
        let producer = Producer {
            topic,
            producer_id: ID,
            request_id: ID,
            ..Producer::default()
        };
        self.name = self.connection.request(producer, |command| match command {
            Command::ProducerSuccess(created) => Some(created.producer_name.to_owned()),
            _ => None,
        })?;
        Ok(())
    }

    /// Resets the measurements but not the verifier.
    pub(crate) fn reset(&mut self) {
        self.reset_ns = self.clock.now_ns();
        self.recorder.reset();
        self.publish_receipt.clear();
        self.lag = Lag::new();
    }

    pub(crate) fn now_ns(&self) -> u64 {
        self.clock.now_ns()
    }

    /// Returns the seconds since [`Remote::reset`].
    pub(crate) fn measured_s(&self) -> f64 {
        (self.now_ns() - self.reset_ns) as f64 / 1e9
    }

    pub(crate) fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Sends and receives until `end_ns`, the end of the schedule or a stop request.
    pub(crate) fn run(&mut self, schedule: &mut Schedule, end_ns: u64) -> Result<(), LoadError> {
        loop {
            let now_ns = self.clock.now_ns();
            if now_ns >= end_ns || self.stopped() || schedule.next_ns(now_ns).is_none() {
                return Ok(());
            }
            self.send_due(schedule, now_ns);
            self.turn(now_ns)?;
        }
    }

    /// Sends one entry, and waits for its receipt and its message.
    pub(crate) fn round_trip(&mut self) -> Result<(), LoadError> {
        self.send(self.clock.now_ns());
        self.drain()
    }

    /// Receives all outstanding messages. After [`STALL_NS`] without progress they count as lost.
    pub(crate) fn drain(&mut self) -> Result<(), LoadError> {
        let mut progress_ns = self.clock.now_ns();
        while self.recorder.verifier.outstanding() > 0 || !self.in_flight.is_empty() {
            let now_ns = self.clock.now_ns();
            if self.turn(now_ns)? > 0 {
                progress_ns = now_ns;
            } else if now_ns - progress_ns > STALL_NS {
                break;
            }
        }
        self.recorder.flush();
        Ok(())
    }

    /// Sends the remaining acks and unsubscribes, so that the server retains no messages.
    pub(crate) fn finish(&mut self) -> Result<(), LoadError> {
        self.ack();
        self.connection.set_blocking(true)?;
        let unsubscribe = Unsubscribe {
            consumer_id: ID,
            request_id: ID,
            ..Unsubscribe::default()
        };
        self.connection
            .request(unsubscribe, |command| match command {
                Command::Success(_) => Some(()),
                _ => None,
            })
    }

    fn send_due(&mut self, schedule: &mut Schedule, now_ns: u64) {
        let open_loop = schedule.is_open_loop();
        for _ in 0..BURST {
            let due_ns = schedule.due_ns(now_ns);
            let Some(due_ns) = due_ns.filter(|_| open_loop || self.in_flight.len() < IN_FLIGHT_MAX)
            else {
                return;
            };
            self.send(due_ns);
            schedule.advance();
            if open_loop {
                self.lag.sent(due_ns, self.clock.now_ns(), false);
            }
        }
    }

    /// Appends an entry to the output buffer.
    fn send(&mut self, intended_ns: u64) {
        let sequence_id = self.recorder.verifier.next_sequence(0);
        self.payload.clear();
        for sequence in sequence_id..sequence_id + u64::from(self.batch) {
            let header = Header {
                producer: 0,
                key: 0,
                sequence,
                intended_ns,
            };
            header.write(&mut self.message);
            match self.batch {
                1 => self.payload.extend_from_slice(&self.message),
                _ => {
                    let metadata = SingleMessageMetadata::default();
                    push_single(&metadata, &self.message, &mut self.payload);
                }
            }
        }
        let in_batch = (self.batch > 1).then(|| self.batch.cast_signed());
        let metadata = MessageMetadata {
            producer_name: &self.name,
            sequence_id,
            publish_time: self.clock.wall_ms(),
            num_messages_in_batch: in_batch,
            ..MessageMetadata::default()
        };
        self.head.clear();
        encode_entry_before(&metadata, &self.payload, &mut self.head);
        let send = Send {
            producer_id: ID,
            sequence_id,
            num_messages: in_batch,
            ..Send::default()
        };
        encode_before(
            send,
            self.head.len() + self.payload.len(),
            &mut self.connection.out,
        );
        self.connection.out.extend_from_slice(&self.head);
        self.connection.out.extend_from_slice(&self.payload);
        self.recorder.verifier.published(0, u64::from(self.batch));
        self.in_flight.push_back(intended_ns);
    }

    /// Performs one round of non-blocking I/O and returns the number of frames received.
    fn turn(&mut self, now_ns: u64) -> Result<usize, LoadError> {
        let acks = self.to_ack.len();
        if acks >= ACKS_MAX || (acks > 0 && now_ns - self.ack_ns > ACK_NS) {
            self.ack();
        }
        self.connection.write()?;
        let frames = self.receive()?;
        if frames == 0 {
            self.polls = self.polls.wrapping_add(1);
            match self.polls.is_multiple_of(POLLS_PER_YIELD) {
                true => std::thread::yield_now(),
                false => spin_loop(),
            }
        }
        Ok(frames)
    }

    fn receive(&mut self) -> Result<usize, LoadError> {
        if !self.connection.read()? {
            return Ok(0);
        }
        self.handle_frames()
    }

    fn handle_frames(&mut self) -> Result<usize, LoadError> {
        let now_ns = self.clock.now_ns();
        let mut received = std::mem::take(&mut self.connection.received);
        let mut frames = 0;
        while let Some(frame) = received
            .next_frame()
            .map_err(|e| self.connection.error(&e))?
        {
            self.on_command(frame.command, frame.content, now_ns)?;
            frames += 1;
        }
        self.connection.received = received;
        Ok(frames)
    }

    fn on_command(
        &mut self,
        command: Command<'_>,
        content: &[u8],
        now_ns: u64,
    ) -> Result<(), LoadError> {
        match command {
            Command::Message(message) => return self.on_message(&message, content, now_ns),
            Command::SendReceipt(_) => {
                let due_ns = self.in_flight.pop_front();
                let due_ns =
                    due_ns.ok_or_else(|| self.connection.error("unexpected send receipt"))?;
                self.publish_receipt.record(now_ns.saturating_sub(due_ns));
            }
            Command::Ping(_) => encode(Pong {}, &mut self.connection.out),
            Command::SendError(error) => {
                return Err(self
                    .connection
                    .error(&format!("{:?}: {}", error.error, error.message)));
            }
            Command::CloseProducer(_) | Command::CloseConsumer(_) => {
                return Err(self.connection.error("it closed the producer or consumer"));
            }
            _ => {}
        }
        Ok(())
    }

    fn on_message(
        &mut self,
        message: &Message<'_>,
        content: &[u8],
        now_ns: u64,
    ) -> Result<(), LoadError> {
        let entry = Entry::decode(content).map_err(|e| self.connection.error(&e.to_string()))?;
        let messages = entry.metadata.message_count();
        if entry.metadata.is_batch() {
            let singles = Batch::new(entry.payload, messages).map_while(Result::ok);
            let payloads = singles.map(|single| single.payload);
            self.recorder.payloads(0, messages, payloads, now_ns);
        } else {
            self.recorder
                .payloads(0, 1, std::iter::once(entry.payload), now_ns);
        }
        if self.to_ack.is_empty() {
            self.ack_ns = now_ns;
        }
        let MessageId {
            ledger_id,
            entry_id,
            ..
        } = message.message_id;
        self.to_ack.push(MessageId::new(ledger_id, entry_id));
        if self.window_open {
            self.used_permits += messages;
        }
        if self.used_permits >= WINDOW / 2 {
            self.grant(self.used_permits);
            self.used_permits = 0;
        }
        Ok(())
    }

    fn grant(&mut self, message_permits: u32) {
        self.recorder
            .verifier
            .granted(0, u64::from(message_permits));
        let flow = Flow {
            consumer_id: ID,
            message_permits,
        };
        encode(flow, &mut self.connection.out);
    }

    fn ack(&mut self) {
        let ack = Ack {
            consumer_id: ID,
            message_id: Values::new(&self.to_ack),
            ..Ack::default()
        };
        if !self.to_ack.is_empty() {
            encode(ack, &mut self.connection.out);
        }
        self.to_ack.clear();
    }
}
