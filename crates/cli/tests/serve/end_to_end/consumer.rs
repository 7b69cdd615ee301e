//! A consumer that reassembles chunks as Pulsar's C++ and Python clients do.

use std::collections::BTreeMap;

use pelton_wire::commands::{Ack, Command, Flow, SubType, Subscribe};
use pelton_wire::{Entry, MessageId, Values};

use super::connection::{CPP, Connection, State};
use super::oracle::Oracle;
use super::world::Context;

const PERMITS: u32 = 32;

#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    pub(super) kind: SubType,
    /// It acks only some messages. The others must be delivered again later.
    pub(super) leaves_holes: bool,
}

/// The entries of one message.
#[derive(Default)]
struct Assembly {
    ids: Vec<MessageId<'static>>,
    payloads: Vec<Vec<u8>>,
}

/// The consumer of one subscription of one partition.
#[derive(Default)]
pub(super) struct Consumer {
    pub(super) connection: Connection,
    pub(super) oracle: Oracle,
    /// `None` while it is stopped and a backlog builds up.
    options: Option<Options>,
    incomplete: BTreeMap<String, Assembly>,
}

impl Consumer {
    pub(super) fn restart(&mut self, options: Option<Options>) {
        self.connection.close();
        self.options = options;
    }

    pub(super) fn poll(
        &mut self,
        topic: &str,
        subscription: &str,
        deduplicates: bool,
        cx: &mut Context,
    ) {
        let Some(options) = self.options else { return };
        let mut connection = std::mem::take(&mut self.connection);
        if cx.may_open {
            connection.connect(&cx.address, CPP);
        }
        let flow = |message_permits| Flow {
            consumer_id: 0,
            message_permits,
        };
        connection.receive(|connection, command, content| match command {
            // The initial position is the clients' default, latest: a missing subscription loses messages.
            Command::Connected(_) => connection.send(Subscribe {
                topic,
                subscription,
                sub_type: options.kind,
                ..Subscribe::default()
            }),
            Command::Success(_) => {
                self.incomplete.clear();
                self.oracle
                    .on_subscribed(options.kind == SubType::Exclusive, deduplicates);
                connection.set_state(State::Ready);
                connection.send(flow(PERMITS));
            }
            Command::CloseConsumer(close) => connection.redirect(close.assigned_broker_service_url),
            Command::Message(message) => {
                let entry = Entry::decode(content).expect("an intact entry");
                connection.send(flow(entry.metadata.message_count()));
                let position =
                    MessageId::new(message.message_id.ledger_id, message.message_id.entry_id);
                let Some(whole) = self.assemble(position, &entry, cx) else {
                    return;
                };
                let id = entry.metadata.event_time.unwrap();
                let verdict = cx.history.verify(id, topic, &whole.payloads);
                if let Err(fault) =
                    verdict.and(self.oracle.on_delivered(entry.metadata.producer_name, id))
                {
                    panic!(
                        "{fault} in {topic} {subscription} (deduplication {deduplicates}): {}",
                        cx.history.describe(id)
                    );
                }
                if !options.leaves_holes || cx.rng.bool() {
                    connection.send(Ack {
                        message_id: Values::new(&whole.ids),
                        ..Ack::default()
                    });
                    if self.oracle.on_acked(id) {
                        cx.counts.add("required deliveries");
                    }
                }
            }
            _ => {}
        });
        connection.flush();
        self.connection = connection;
    }

    /// Returns a message once it is complete. A chunk that is not the next one discards its message.
    fn assemble(
        &mut self,
        position: MessageId<'static>,
        entry: &Entry<'_>,
        cx: &mut Context,
    ) -> Option<Assembly> {
        let chunk = entry.metadata.chunk();
        let started = chunk.and_then(|chunk| self.incomplete.remove(chunk.uuid));
        let mut assembly = started.unwrap_or_default();
        let expected = assembly.ids.len() as u32;
        assembly.ids.push(position);
        assembly.payloads.push(entry.payload.to_vec());
        match chunk {
            Some(chunk) if chunk.id != expected => {
                let event = if chunk.id < expected {
                    "chunk repeated"
                } else {
                    "chunk after a gap"
                };
                cx.note(entry.metadata.event_time.unwrap(), event);
                None
            }
            Some(chunk) if chunk.id + 1 < chunk.count => {
                self.incomplete.insert(chunk.uuid.to_owned(), assembly);
                None
            }
            _ => Some(assembly),
        }
    }
}
