//! A producer that, like Pulsar's, keeps every entry until its receipt and resends after reopening.

use std::collections::VecDeque;

use pelton_testkit::{PollingClient, State};
use pelton_wire::NO_ID;
use pelton_wire::commands::{self, Command};

use super::JAVA;
use super::message::{Message, Schema};
use super::topic::Target;
use super::world::Context;

struct Pending {
    id: u64,
    sequence: u64,
    frame: Vec<u8>,
}

pub(super) struct Producer {
    pub(super) connection: PollingClient,
    name: &'static str,
    client_version: &'static str,
    next_sequence: u64,
    epoch: u64,
    pending: VecDeque<Pending>,
    /// How many of `pending` were written since the producer was last opened.
    written: usize,
}

impl Producer {
    pub(super) fn new(name: &'static str, client_version: &'static str) -> Producer {
        Producer {
            connection: PollingClient::default(),
            name,
            client_version,
            next_sequence: 0,
            epoch: 0,
            pending: VecDeque::new(),
            written: 0,
        }
    }

    pub(super) fn send(&mut self, message: Message) {
        let id = message.id;
        let sequence = self.next_sequence;
        self.next_sequence += message.sequences();
        let frames = message.frames(self.name, sequence).into_iter();
        self.pending.extend(frames.map(|frame| Pending {
            id,
            sequence,
            frame,
        }));
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn poll(&mut self, topic: Target<'_>, cx: &mut Context) {
        let mut connection = std::mem::take(&mut self.connection);
        if cx.may_open && !self.is_flushed() {
            connection.connect(&cx.address, self.client_version);
        }
        connection.receive(|connection, command, _| self.handle(connection, command, topic, cx));
        if connection.state() == State::Ready && !connection.is_backing_off() {
            // A few frames at a time, so that faults also strike between the chunks of a message.
            for entry in self.pending.range(self.written..).take(cx.rng.usize(1..5)) {
                connection.send_frame(&entry.frame);
                self.written += 1;
            }
        }
        connection.flush();
        self.connection = connection;
    }

    fn handle(
        &mut self,
        connection: &mut PollingClient,
        command: Command<'_>,
        topic: Target<'_>,
        cx: &mut Context,
    ) {
        let is_ready = connection.state() == State::Ready;
        match command {
            Command::Connected(_) => self.open(connection, topic, cx),
            Command::ProducerSuccess(_) => {
                connection.set_state(State::Ready);
                for entry in self.pending.range(..std::mem::take(&mut self.written)) {
                    cx.note(entry.id, "resent");
                }
            }
            Command::SendReceipt(receipt) => match self.pending.front() {
                Some(oldest) if receipt.sequence_id == oldest.sequence => {
                    let stored = receipt.message_id.filter(|id| id.entry_id != NO_ID);
                    if let Some(id) = stored {
                        cx.name(topic.name, (id.ledger_id, id.entry_id), oldest.id);
                    }
                    cx.history.on_receipt(oldest.id);
                    cx.note(
                        oldest.id,
                        if stored.is_some() {
                            "receipted"
                        } else {
                            "receipted as a duplicate"
                        },
                    );
                    self.pending.pop_front();
                    self.written = self.written.saturating_sub(1);
                }
                Some(oldest) if receipt.sequence_id > oldest.sequence => {
                    connection.fail("a receipt was skipped")
                }
                _ => {}
            },
            Command::SendError(error) if is_ready => {
                if let Some(entry) = self
                    .pending
                    .iter()
                    .find(|it| it.sequence == error.sequence_id)
                {
                    cx.note(entry.id, "refused");
                }
                // Java reopens the producer on the same connection; C++ drops the connection.
                if self.client_version == JAVA {
                    connection.back_off(error.message);
                    self.open(connection, topic, cx);
                } else {
                    connection.fail(error.message);
                }
            }
            Command::CloseProducer(close) if is_ready => match close.assigned_broker_service_url {
                None => self.open(connection, topic, cx),
                url => connection.redirect(url),
            },
            _ => {}
        }
    }

    fn open(&mut self, connection: &mut PollingClient, topic: Target<'_>, cx: &Context) {
        if !cx.may_open {
            return connection.close();
        }
        connection.set_state(State::Opening);
        Schema::declare(topic.schema, |schema| {
            connection.send(commands::Producer {
                topic: topic.name,
                schema,
                request_id: self.epoch,
                producer_name: Some(self.name),
                epoch: Some(self.epoch),
                ..commands::Producer::default()
            })
        });
        self.epoch += 1;
    }
}
