//! A client of Pulsar's protocol, for both Apache Pulsar and Pelton.

use anyhow::{Result, bail};
use pelton_wire::commands::{
    Ack, AckType, Command, Connect, Flow, InitialPosition, Lookup, Pong, Send, Subscribe,
};
use pelton_wire::{
    Entry, Frame, MESSAGE_BYTES_MAX, MessageId, MessageMetadata, Split, Values, commands, encode,
    encode_before, encode_entry_before, frame_bytes_max, split,
};

use super::client::{BYTES, Client, Producer};
use super::socket::Socket;
use crate::workload::Checker;

const TOPIC: &str = "persistent://public/default/peers";
const NAME: &str = "peers";

/// The id of the producer, of the consumer and of each request.
const ID: u64 = 1;

pub struct Pulsar {
    socket: Socket,
    /// Scratch space for an entry's checksum and metadata.
    head: Vec<u8>,
}

impl Pulsar {
    /// Creates a producer, and a subscription that has permits only while it is read.
    pub fn connect(port: u16) -> Result<Pulsar> {
        let mut pulsar = Pulsar {
            socket: Socket::connect(port)?,
            head: Vec::new(),
        };
        pulsar.call(Connect {
            client_version: NAME,
            protocol_version: Some(20),
            ..Connect::default()
        })?;
        // Makes the only broker the topic's owner.
        pulsar.call(Lookup {
            topic: TOPIC,
            request_id: ID,
            ..Lookup::default()
        })?;
        pulsar.call(Subscribe {
            topic: TOPIC,
            subscription: NAME,
            consumer_id: ID,
            request_id: ID,
            initial_position: Some(InitialPosition::Earliest),
            ..Subscribe::default()
        })?;
        pulsar.call(commands::Producer {
            topic: TOPIC,
            producer_id: ID,
            request_id: ID,
            producer_name: Some(NAME),
            ..commands::Producer::default()
        })?;
        Ok(pulsar)
    }

    fn call<'a>(&mut self, request: impl Into<Command<'a>>) -> Result<()> {
        encode(request, &mut self.socket.out);
        let mut answered = false;
        while !answered {
            self.receive(|_| {
                answered = true;
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Blocks for input and passes each frame other than a ping or an error to `handle`.
    fn receive(&mut self, mut handle: impl FnMut(Frame<'_>) -> Result<()>) -> Result<()> {
        self.socket.exchange(|input, out| {
            let Split::Complete { frame, bytes } =
                split(input, frame_bytes_max(MESSAGE_BYTES_MAX))?
            else {
                return Ok(None);
            };
            match frame.command {
                Command::Ping(_) => encode(Pong {}, out),
                Command::Error(_)
                | Command::SendError(_)
                | Command::CloseProducer(_)
                | Command::CloseConsumer(_) => bail!("the server replied {:?}", frame.command),
                _ => handle(frame)?,
            }
            Ok(Some(bytes))
        })
    }
}

impl Producer for Pulsar {
    fn push(&mut self, sequence_id: u64, message: &[u8]) {
        let metadata = MessageMetadata {
            producer_name: NAME,
            sequence_id,
            publish_time: std::time::UNIX_EPOCH
                .elapsed()
                .unwrap_or_default()
                .as_millis() as u64,
            ..MessageMetadata::default()
        };
        self.head.clear();
        encode_entry_before(&metadata, message, &mut self.head);
        let send = Send {
            producer_id: ID,
            sequence_id,
            ..Send::default()
        };
        let out = &mut self.socket.out;
        encode_before(send, self.head.len() + message.len(), out);
        out.extend_from_slice(&self.head);
        out.extend_from_slice(message);
    }

    fn receipts(&mut self) -> Result<u64> {
        let mut receipts = 0;
        self.receive(|frame| {
            receipts += u64::from(matches!(frame.command, Command::SendReceipt(_)));
            Ok(())
        })?;
        Ok(receipts)
    }
}

impl Client for Pulsar {
    fn read(&mut self, count: u64, checker: &mut Checker<BYTES>) -> Result<()> {
        let flow = Flow {
            consumer_id: ID,
            message_permits: count.try_into()?,
        };
        encode(flow, &mut self.socket.out);
        let (until, mut last) = (checker.received() + count, MessageId::default());
        while checker.received() < until {
            self.receive(|frame| {
                if let Command::Message(message) = frame.command {
                    checker.check(Entry::decode(frame.content)?.payload);
                    let id = message.message_id;
                    last = MessageId::new(id.ledger_id, id.entry_id);
                }
                Ok(())
            })?;
        }
        let ids = [last];
        let ack = Ack {
            consumer_id: ID,
            ack_type: AckType::Cumulative,
            message_id: Values::new(&ids),
            ..Ack::default()
        };
        encode(ack, &mut self.socket.out);
        self.socket.flush()
    }
}
