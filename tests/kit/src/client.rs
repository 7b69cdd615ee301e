//! A blocking Pulsar client that sends arbitrary frames or bytes.

use std::io::Write as _;
use std::net::TcpStream;

use pelton_wire::commands::{
    Ack, AckType, CloseConsumer, Command, Connect, Flow, Message, Producer, ProducerSuccess, Send,
    SubType, Subscribe,
};
use pelton_wire::{
    MessageId, MessageMetadata, NO_ID, ServerError, Values, encode, encode_before,
    encode_entry_before,
};
use rustls::ClientConnection;

use crate::frames::FrameReader;
use crate::server::Server;
use crate::wait::TIMEOUT;

/// A connection to a Pulsar port. Reads fail after [`TIMEOUT`].
#[derive(Debug)]
pub struct Client {
    /// The socket, below TLS if there is any.
    pub stream: TcpStream,
    tls: Option<ClientConnection>,
    frames: FrameReader,
}

impl Client {
    /// Opens a connection without sending CONNECT.
    pub fn raw(server: &Server) -> Client {
        Client::at(&server.address, None)
    }

    /// Opens a connection to any port, with TLS if a session is given.
    pub fn at(address: &str, tls: Option<ClientConnection>) -> Client {
        let stream = TcpStream::connect(address).expect("connect");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a socket");
        stream.set_nodelay(true).expect("a socket");
        Client {
            stream,
            tls,
            frames: FrameReader::default(),
        }
    }

    /// Opens a connection to the first shard and completes the handshake.
    pub fn connected(server: &Server) -> Client {
        let mut client = Client::raw(server);
        client.connect();
        client
    }

    /// Like [`Client::connected`], but connects to the shard that owns a topic of the default namespace.
    ///
    /// Once a topic has moved, the other shards close its producers and consumers within a second, so that
    /// they reopen on the owner. This client does not reopen them, so a test that moves a topic uses this.
    pub fn for_topic(server: &Server, topic: &str) -> Client {
        let mut client = Client::at(&server.owner_of(topic), None);
        client.connect();
        client
    }

    /// Sends CONNECT and waits for CONNECTED.
    pub fn connect(&mut self) {
        self.connect_as("raw");
    }

    /// Like [`Client::connect`], with the version string of a real client.
    pub fn connect_as(&mut self, client_version: &str) {
        self.send(Connect {
            client_version,
            protocol_version: Some(20),
            ..Connect::default()
        });
        self.expect_connected();
    }

    /// Waits for CONNECTED.
    pub fn expect_connected(&mut self) {
        self.expect("CONNECTED", |command| match command {
            Command::Connected(_) => Some(()),
            Command::Error(error) => panic!("{error:?}"),
            _ => None,
        });
    }

    /// Expects an authentication error followed by a disconnect. Returns the message.
    pub fn expect_auth_error(&mut self) -> String {
        let reason = self.expect("ERROR", |command| match command {
            Command::Error(error) => {
                assert_eq!(
                    (error.request_id, error.error),
                    (NO_ID, ServerError::Authentication)
                );
                Some(error.message.to_owned())
            }
            Command::Connected(_) => panic!("the client was accepted"),
            _ => None,
        });
        self.wait_closed();
        reason
    }

    /// Returns this end's address, as the server logs it.
    pub fn peer(&self) -> String {
        self.stream.local_addr().expect("a socket").to_string()
    }

    /// Sends a command.
    pub fn send<'a>(&mut self, command: impl Into<Command<'a>>) {
        let mut frame = Vec::new();
        encode(command, &mut frame);
        self.write(&frame);
    }

    /// Sends commands in one write, so that the server reads them in one turn.
    pub fn send_all<const N: usize>(&mut self, commands: [Command<'_>; N]) {
        let mut frames = Vec::new();
        for command in commands {
            encode(command, &mut frames);
        }
        self.write(&frames);
    }

    /// Closes a consumer and waits for the response.
    pub fn close_consumer(&mut self, consumer_id: u64) {
        self.send(CloseConsumer {
            consumer_id,
            ..CloseConsumer::default()
        });
        assert_eq!(self.response(0), Ok(()));
    }

    /// Writes bytes. Errors are ignored, because the server may have closed the connection.
    pub fn write(&mut self, bytes: &[u8]) {
        let _ = match &mut self.tls {
            Some(tls) => rustls::Stream::new(tls, &mut self.stream).write_all(bytes),
            None => self.stream.write_all(bytes),
        };
    }

    /// Skips commands until `wanted` returns a value.
    pub fn expect<T>(&mut self, what: &str, mut wanted: impl FnMut(Command<'_>) -> Option<T>) -> T {
        self.expect_entry(what, |command, _| wanted(command))
    }

    /// Like [`Client::expect`], and also passes the bytes that follow each command.
    pub fn expect_entry<T>(
        &mut self,
        what: &str,
        mut wanted: impl FnMut(Command<'_>, &[u8]) -> Option<T>,
    ) -> T {
        let found = self.find(&mut wanted);
        found.unwrap_or_else(|| panic!("closed instead of {what}"))
    }

    /// Like `expect_entry`, but returns `None` if the connection closes.
    pub fn find<T>(
        &mut self,
        mut wanted: impl FnMut(Command<'_>, &[u8]) -> Option<T>,
    ) -> Option<T> {
        loop {
            while let Some((command, content)) = self.frames.next_frame() {
                let found = wanted(command, content);
                if found.is_some() {
                    return found;
                }
            }
            if !self.fill() {
                return None;
            }
        }
    }

    /// Reads more input. Returns `false` at the end of the stream.
    fn fill(&mut self) -> bool {
        let read = match &mut self.tls {
            Some(tls) => self
                .frames
                .fill(&mut rustls::Stream::new(tls, &mut self.stream)),
            None => self.frames.fill(&mut self.stream),
        };
        read.expect("read from the server")
    }

    /// Returns the bytes that have arrived but are not yet parsed, including those in the kernel.
    pub fn unread_bytes(&mut self) -> usize {
        let state = self.tls.as_mut().map(|tls| tls.process_new_packets());
        let decrypted = state.map_or(0, |it| it.expect("valid TLS").plaintext_bytes_to_read());
        let in_kernel = self.stream.peek(&mut vec![0; 32 << 20]).expect("a socket");
        self.frames.unread_bytes() + decrypted + in_kernel
    }

    /// Waits until the server closes the connection.
    pub fn wait_closed(&mut self) {
        while self.fill() {}
    }

    /// Sends PING and waits for the PONG.
    pub fn ping(&mut self) {
        assert!(self.try_ping(), "closed instead of PONG");
    }

    /// Sends PING. Returns `false` if the connection closes before the PONG.
    pub fn try_ping(&mut self) -> bool {
        self.send(pelton_wire::commands::Ping {});
        let is_pong = |command: Command<'_>| matches!(command, Command::Pong(_)).then_some(());
        self.find(|command, _| is_pong(command)).is_some()
    }

    /// Opens a producer, or returns the server's error.
    pub fn produce(&mut self, topic: &str, producer_id: u64, name: &str) -> Result<(), String> {
        self.send(Producer {
            topic,
            producer_id,
            request_id: producer_id,
            producer_name: Some(name),
            ..Producer::default()
        });
        self.response(producer_id)
    }

    /// Waits for the response to a request.
    pub fn response(&mut self, id: u64) -> Result<(), String> {
        self.expect("an answer", |command| match command {
            Command::ProducerSuccess(ProducerSuccess { request_id, .. }) if request_id == id => {
                Some(Ok(()))
            }
            Command::Success(success) if success.request_id == id => Some(Ok(())),
            Command::Error(error) if error.request_id == id => {
                Some(Err(format!("{:?}: {}", error.error, error.message)))
            }
            _ => None,
        })
    }

    /// Attaches a consumer, or returns the server's error.
    pub fn subscribe(
        &mut self,
        topic: &str,
        subscription: &str,
        sub_type: SubType,
        consumer_id: u64,
    ) -> Result<(), String> {
        self.send(Subscribe {
            topic,
            subscription,
            sub_type,
            consumer_id,
            request_id: consumer_id,
            ..Subscribe::default()
        });
        self.response(consumer_id)
    }

    /// Grants permits.
    pub fn flow(&mut self, consumer_id: u64, message_permits: u32) {
        self.send(Flow {
            consumer_id,
            message_permits,
        });
    }

    /// Sends a message without waiting for its receipt.
    pub fn publish(&mut self, producer_id: u64, sequence_id: u64, payload: &[u8]) {
        self.write(&send_frame(producer_id, sequence_id, payload));
    }

    /// Waits for the receipt of a sequence id.
    pub fn receipt(&mut self, id: u64) {
        self.expect("a receipt", |command| match command {
            Command::SendReceipt(receipt) if receipt.sequence_id == id => Some(()),
            Command::SendError(error) => panic!("{error:?}"),
            _ => None,
        });
    }

    /// Returns the ledger and entry id of the next message.
    pub fn receive_id(&mut self) -> (u64, u64) {
        self.expect("a message", |command| match command {
            Command::Message(it) => Some((it.message_id.ledger_id, it.message_id.entry_id)),
            _ => None,
        })
    }

    /// Acks a message and waits for the confirmation.
    pub fn ack(&mut self, consumer_id: u64, id: (u64, u64)) {
        assert_eq!(self.try_ack(consumer_id, AckType::Individual, &[id]), None);
    }

    /// Sends an ACK and returns its error, if any.
    pub fn try_ack(
        &mut self,
        consumer_id: u64,
        ack_type: AckType,
        ids: &[(u64, u64)],
    ) -> Option<ServerError> {
        let ids: Vec<_> = ids.iter().map(|id| MessageId::new(id.0, id.1)).collect();
        self.send(Ack {
            consumer_id,
            ack_type,
            message_id: Values::new(&ids),
            request_id: Some(0),
            ..Ack::default()
        });
        self.expect("ACK_RESPONSE", |command| match command {
            Command::AckResponse(response) => Some(response.error),
            _ => None,
        })
    }

    /// Returns the payload of the next message.
    pub fn receive(&mut self) -> Vec<u8> {
        self.expect_entry("a message", |command, content| {
            let Command::Message(Message { .. }) = command else {
                return None;
            };
            let entry = pelton_wire::Entry::decode(content).expect("an entry");
            Some(entry.payload.to_vec())
        })
    }
}

impl Server {
    /// Returns a client with producer 1 on topic `t` and consumer 2 on subscription `s`, after
    /// publishing `messages` whose payload is their index.
    pub fn backlog(&self, kind: SubType, messages: u8) -> Client {
        let mut client = Client::for_topic(self, "t");
        assert_eq!(client.produce("t", 1, "p"), Ok(()));
        assert_eq!(client.subscribe("t", "s", kind, 2), Ok(()));
        for number in 0..messages {
            client.publish(1, number.into(), &[number]);
            client.receipt(number.into());
        }
        client
    }
}

/// Encodes a SEND of one message.
pub fn send_frame(producer_id: u64, sequence_id: u64, payload: &[u8]) -> Vec<u8> {
    let metadata = MessageMetadata {
        sequence_id,
        ..MessageMetadata::default()
    };
    send_frame_with(producer_id, metadata, payload)
}

/// Encodes a SEND with the given metadata.
pub fn send_frame_with(producer_id: u64, metadata: MessageMetadata<'_>, payload: &[u8]) -> Vec<u8> {
    let metadata = MessageMetadata {
        producer_name: "raw",
        publish_time: 1,
        ..metadata
    };
    let mut content = Vec::new();
    encode_entry_before(&metadata, payload, &mut content);
    content.extend_from_slice(payload);
    raw_send_frame(producer_id, metadata.sequence_id, &content)
}

/// Encodes a SEND with raw content.
pub fn raw_send_frame(producer_id: u64, sequence_id: u64, content: &[u8]) -> Vec<u8> {
    let send = Send {
        producer_id,
        sequence_id,
        ..Send::default()
    };
    let mut frame = Vec::new();
    encode_before(send, content.len(), &mut frame);
    frame.extend_from_slice(content);
    frame
}
