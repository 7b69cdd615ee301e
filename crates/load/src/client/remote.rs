//! Drives a server that speaks Pulsar's protocol: a producer and a consumer of one topic, on one
//! connection, by the thread that measures.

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
use crate::client::connection::{ID, Link};
use crate::client::embedded::{BURST, STALL_NS};
use crate::client::recorder::{Content, FILL, Seen};
use crate::error::LoadError;
use crate::verify::Verifier;
use crate::workload::payload::Header;
use crate::workload::schedule::{Lag, Schedule};

/// Permits its consumer has, in messages; renewed by halves, as clients do.
const WINDOW: u32 = 10_000;

/// Entries without a receipt that a closed loop keeps under way: what clients allow by default.
const UNDER_WAY_MAX: usize = 1_000;

/// Acks are gathered for so long or so many, as the C++ client does.
const ACK_NS: u64 = 100_000_000;
const ACKS_MAX: usize = 1_000;

/// Looks at an idle socket before the CPU is given up.
const LOOKS: u32 = 256;

/// A client of a server.
#[derive(Debug)]
pub(crate) struct Remote {
    link: Link,
    clock: Clock,
    /// Once true nothing more is sent.
    stop: Arc<AtomicBool>,
    name: String,
    message: Vec<u8>,
    batch: u32,
    /// Memory of an entry while it is made.
    payload: Vec<u8>,
    head: Vec<u8>,
    /// When the entries without a receipt were due, the oldest first.
    under_way: VecDeque<u64>,
    used_permits: u32,
    to_ack: Vec<MessageId<'static>>,
    ack_ns: u64,
    looks: u32,
    restarted_ns: u64,
    pub(crate) seen: Seen,
    pub(crate) publish_receipt: Histogram,
    pub(crate) lag: Lag,
}

impl Remote {
    /// Connects to whoever serves `topic`, and attaches a producer and a consumer to it. Messages have
    /// `message_bytes`, entries `batch` of them.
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
            link: Link::to_owner_of(topic, server)?,
            clock: Clock::new(),
            stop,
            name: String::new(),
            message: vec![FILL; message_bytes],
            batch: batch as u32,
            payload: Vec::new(),
            head: Vec::new(),
            under_way: VecDeque::new(),
            used_permits: 0,
            to_ack: Vec::new(),
            ack_ns: 0,
            looks: 0,
            restarted_ns: 0,
            seen: Seen::new(verifier, Content::Filled { bytes }),
            publish_receipt: Histogram::new(DIGITS),
            lag: Lag::new(),
        };
        remote.attach(topic)?;
        remote.link.set_waiting(false)?;
        Ok(remote)
    }

    /// Who it is connected to.
    pub(crate) fn peer(&self) -> Option<SocketAddr> {
        self.link.peer()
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
        self.link.ask(subscribe, |command| match command {
            Command::Success(_) => Some(()),
            _ => None,
        })?;
        let producer = Producer {
            topic,
            producer_id: ID,
            request_id: ID,
            ..Producer::default()
        };
        self.name = self.link.ask(producer, |command| match command {
            Command::ProducerSuccess(made) => Some(made.producer_name.to_owned()),
            _ => None,
        })?;
        self.grant(WINDOW);
        Ok(())
    }

    /// Begins a measured time: all figures start at zero, the checks go on.
    pub(crate) fn restart(&mut self) {
        self.restarted_ns = self.clock.now_ns();
        self.seen.restart();
        self.publish_receipt.clear();
        self.lag = Lag::new();
    }

    pub(crate) fn now_ns(&self) -> u64 {
        self.clock.now_ns()
    }

    /// Since [`Remote::restart`], in seconds.
    pub(crate) fn measured_s(&self) -> f64 {
        (self.now_ns() - self.restarted_ns) as f64 / 1e9
    }

    /// Whether the run is to end early.
    pub(crate) fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Sends entries by the schedule, and receives, until `end_ns`, the schedule's end or that of the
    /// run.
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
    pub(crate) fn there_and_back(&mut self) -> Result<(), LoadError> {
        self.send(self.clock.now_ns());
        self.drain()
    }

    /// Receives until nothing is owed any more, or nothing has arrived for 10 s: what is owed then is
    /// lost, and the verdict says so.
    pub(crate) fn drain(&mut self) -> Result<(), LoadError> {
        let mut progress_ns = self.clock.now_ns();
        while self.seen.verifier.outstanding() > 0 || !self.under_way.is_empty() {
            let now_ns = self.clock.now_ns();
            if self.turn(now_ns)? > 0 {
                progress_ns = now_ns;
            } else if now_ns - progress_ns > STALL_NS {
                break;
            }
        }
        self.seen.flush();
        Ok(())
    }

    /// Sends the last acks and ends the subscription, so that the server keeps nothing of the run.
    pub(crate) fn finish(&mut self) -> Result<(), LoadError> {
        self.ack();
        self.link.set_waiting(true)?;
        let unsubscribe = Unsubscribe {
            consumer_id: ID,
            request_id: ID,
            ..Unsubscribe::default()
        };
        self.link.ask(unsubscribe, |command| match command {
            Command::Success(_) => Some(()),
            _ => None,
        })
    }

    fn send_due(&mut self, schedule: &mut Schedule, now_ns: u64) {
        let open_loop = schedule.is_open_loop();
        for _ in 0..BURST {
            let due_ns = schedule.next_ns(now_ns).filter(|&due_ns| due_ns <= now_ns);
            let Some(due_ns) = due_ns.filter(|_| open_loop || self.under_way.len() < UNDER_WAY_MAX)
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

    /// Puts an entry behind what is to be written.
    fn send(&mut self, intended_ns: u64) {
        let sequence_id = self.seen.verifier.next_sequence(0);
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
            &mut self.link.out,
        );
        self.link.out.extend_from_slice(&self.head);
        self.link.out.extend_from_slice(&self.payload);
        self.seen.verifier.published(0, u64::from(self.batch));
        self.under_way.push_back(intended_ns);
    }

    /// Writes and receives what is there; how many frames came.
    fn turn(&mut self, now_ns: u64) -> Result<usize, LoadError> {
        let acks = self.to_ack.len();
        if acks >= ACKS_MAX || (acks > 0 && now_ns - self.ack_ns > ACK_NS) {
            self.ack();
        }
        self.link.write()?;
        let came = self.receive()?;
        if came == 0 {
            self.looks = self.looks.wrapping_add(1);
            match self.looks.is_multiple_of(LOOKS) {
                true => std::thread::yield_now(),
                false => spin_loop(),
            }
        }
        Ok(came)
    }

    fn receive(&mut self) -> Result<usize, LoadError> {
        if !self.link.read()? {
            return Ok(0);
        }
        let now_ns = self.clock.now_ns();
        let mut received = std::mem::take(&mut self.link.received);
        let mut frames = 0;
        while let Some(frame) = received.next_frame().map_err(|e| self.link.refused(&e))? {
            self.take(frame.command, frame.content, now_ns)?;
            frames += 1;
        }
        self.link.received = received;
        Ok(frames)
    }

    fn take(&mut self, command: Command<'_>, content: &[u8], now_ns: u64) -> Result<(), LoadError> {
        match command {
            Command::Message(message) => return self.take_message(&message, content, now_ns),
            Command::SendReceipt(_) => {
                let due_ns = self.under_way.pop_front();
                let due_ns = due_ns.ok_or_else(|| self.link.refused("a receipt for nothing"))?;
                self.publish_receipt.record(now_ns.saturating_sub(due_ns));
            }
            Command::Ping(_) => encode(Pong {}, &mut self.link.out),
            Command::SendError(error) => {
                return Err(self
                    .link
                    .refused(&format!("{:?}: {}", error.error, error.message)));
            }
            Command::CloseProducer(_) | Command::CloseConsumer(_) => {
                return Err(self.link.refused("it closed the producer or consumer"));
            }
            _ => {}
        }
        Ok(())
    }

    fn take_message(
        &mut self,
        message: &Message<'_>,
        content: &[u8],
        now_ns: u64,
    ) -> Result<(), LoadError> {
        let entry = Entry::received(content).map_err(|e| self.link.refused(&e.to_string()))?;
        let messages = entry.metadata.message_count();
        if entry.metadata.is_batch() {
            let singles = Batch::new(entry.payload, messages).map_while(Result::ok);
            let payloads = singles.map(|single| single.payload);
            self.seen.payloads(0, messages, payloads, now_ns);
        } else {
            self.seen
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
        self.used_permits += messages;
        if self.used_permits >= WINDOW / 2 {
            self.grant(self.used_permits);
            self.used_permits = 0;
        }
        Ok(())
    }

    fn grant(&mut self, message_permits: u32) {
        self.seen.verifier.granted(0, u64::from(message_permits));
        let flow = Flow {
            consumer_id: ID,
            message_permits,
        };
        encode(flow, &mut self.link.out);
    }

    fn ack(&mut self) {
        let ack = Ack {
            consumer_id: ID,
            message_id: Values::new(&self.to_ack),
            ..Ack::default()
        };
        if !self.to_ack.is_empty() {
            encode(ack, &mut self.link.out);
        }
        self.to_ack.clear();
    }
}
