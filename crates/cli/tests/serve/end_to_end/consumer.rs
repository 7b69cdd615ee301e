//! A consumer that reassembles chunks, nacks and drops duplicates as Pulsar's C++ and Python clients do.

use std::collections::{BTreeMap, BTreeSet};

use pelton_testkit::{PollingClient, State};
use pelton_wire::commands::{
    Ack, AckType, Command, Flow, GetSchema, RedeliverUnacknowledgedMessages, SubType, Subscribe,
};
use pelton_wire::{Entry, MessageId, Values};

use super::CPP;
use super::message::Schema;
use super::oracle::{DISCARDED, NACKED, Oracle, Position, is_dead_letter_topic};
use super::topic::Target;
use super::world::Context;

const PERMITS: u32 = 32;
/// More than the dead-letter policy allows. Without that policy, the message is acked in the end.
const NACKS_MAX: u32 = 3;

#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    pub(super) kind: SubType,
    pub(super) acks: Acks,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Acks {
    Each,
    /// Only some messages are acked. The others must be delivered again later.
    WithHoles,
    /// Every third message is nacked.
    WithNacks,
    Cumulative,
}

/// Entries of one message.
#[derive(Default)]
struct Assembly {
    id: u64,
    positions: Vec<Position>,
    payloads: Vec<Vec<u8>>,
}

/// A consumer's state that ends with its connection.
#[derive(Default)]
struct Session {
    /// By UUID.
    incomplete: BTreeMap<String, Assembly>,
    /// Unacked chunks that can no longer make a message.
    fragments: Vec<Assembly>,
    /// Each schema version that was looked up, with the number of the schema that it must have.
    lookups: BTreeSet<(Vec<u8>, u64)>,
    answers: usize,
}

/// The consumer of one subscription of one partition.
#[derive(Default)]
pub(super) struct Consumer {
    pub(super) connection: PollingClient,
    pub(super) oracle: Oracle,
    /// `None` while it is stopped and a backlog builds up.
    options: Option<Options>,
    /// The last cumulative ack. Entries up to it are dropped as duplicates, also after a reconnect.
    acked_up_to: Option<Position>,
    session: Session,
}

impl Consumer {
    pub(super) fn restart(&mut self, options: Option<Options>) {
        self.connection.close();
        self.options = options;
        self.acked_up_to = None;
    }

    pub(super) fn on_restore(&mut self, discarded: &BTreeSet<u64>) {
        self.oracle.excuse(discarded);
        // A dead letter from after the backup is gone, and the client drops the original that returns.
        if self.acked_up_to.is_some() {
            self.oracle.excuse_nacked();
        }
    }

    /// Returns whether it has acked the messages from `first` on, and has the schemas of all.
    pub(super) fn has_read(&self, first: u64) -> bool {
        self.oracle.required().last() < Some(&first)
            && self.session.answers == self.session.lookups.len()
    }

    /// Returns the required messages, and stops waiting for them and their chunks.
    pub(super) fn give_up(&mut self) -> BTreeSet<u64> {
        let incomplete = std::mem::take(&mut self.session.incomplete);
        self.session.fragments.extend(incomplete.into_values());
        let required = self.oracle.required().clone();
        self.oracle.excuse_all();
        required
    }

    pub(super) fn poll(&mut self, topic: Target<'_>, subscription: &str, cx: &mut Context) {
        let Some(options) = self.options else { return };
        if cx.may_open {
            self.connection.connect(&cx.address, CPP);
        }
        let mut connection = std::mem::take(&mut self.connection);
        let flow = |message_permits| Flow {
            consumer_id: 0,
            message_permits,
        };
        connection.receive(|connection, command, content| match command {
            // The initial position is the clients' default, latest: a missing subscription loses messages.
            Command::Connected(_) => Schema::declare(topic.schema, |schema| {
                connection.send(Subscribe {
                    topic: topic.name,
                    subscription,
                    sub_type: options.kind,
                    schema,
                    ..Subscribe::default()
                });
            }),
            Command::Success(_) => {
                self.session = Session::default();
                let is_ordered =
                    options.kind == SubType::Exclusive && !is_dead_letter_topic(topic.name);
                self.oracle.on_subscribed(is_ordered, topic.deduplicates);
                connection.set_state(State::Ready);
                connection.send(flow(PERMITS));
            }
            Command::CloseConsumer(close) => connection.redirect(close.assigned_broker_service_url),
            Command::GetSchemaResponse(response) => {
                self.session.answers += 1;
                let expected = Schema::definition(response.request_id);
                if response.schema.map(|it| it.schema_data) != Some(expected.as_bytes()) {
                    let details = format!("{} has {response:?} for {expected}", topic.name);
                    cx.fault("wrong schema", details);
                }
            }
            Command::Message(message) => {
                let entry = Entry::decode(content).expect("an intact entry");
                connection.send(flow(entry.metadata.message_count()));
                let id = entry.metadata.event_time.unwrap();
                let position = (message.message_id.ledger_id, message.message_id.entry_id);
                cx.name(topic.name, position, id);
                if Some(position) <= self.acked_up_to {
                    return cx.note(id, "dropped as already acked");
                }
                let Some(whole) = self.assemble(connection, position, &entry, cx) else {
                    return;
                };
                let verdict = cx.history.verify(id, topic.name, &whole.payloads);
                if let Err(fault) =
                    verdict.and(self.oracle.on_delivered(entry.metadata.producer_name, id))
                {
                    let Target {
                        name, deduplicates, ..
                    } = topic;
                    panic!(
                        "{fault} in {name} {subscription} (deduplication {deduplicates}): {}",
                        cx.history.describe(id)
                    );
                }
                if is_dead_letter_topic(topic.name) && cx.history.has(id, NACKED) {
                    cx.note(id, "read as a dead letter");
                }
                self.look_up_schema(connection, topic.name, &entry, cx);
                self.settle(connection, options.acks, &whole, cx);
            }
            _ => {}
        });
        if connection.state() == State::Ready {
            self.expire_chunks(&mut connection, cx);
        }
        connection.flush();
        self.connection = connection;
    }

    /// Returns a message once it is complete. A chunk that is not the next one discards its message.
    fn assemble(
        &mut self,
        connection: &mut PollingClient,
        position: Position,
        entry: &Entry<'_>,
        cx: &mut Context,
    ) -> Option<Assembly> {
        let chunk = entry.metadata.chunk();
        let started = chunk.and_then(|chunk| self.session.incomplete.remove(chunk.uuid));
        let mut assembly = started.unwrap_or_default();
        let expected = assembly.positions.len() as u32;
        assembly.id = entry.metadata.event_time.unwrap();
        assembly.positions.push(position);
        assembly.payloads.push(entry.payload.to_vec());
        match chunk {
            Some(chunk) if chunk.id != expected => {
                let event = if chunk.id < expected {
                    "chunk repeated"
                } else {
                    "chunk after a gap"
                };
                cx.note(assembly.id, event);
                // The client's ack timeout nacks such a chunk.
                if !self.nack(connection, &assembly, cx) {
                    self.session.fragments.push(assembly);
                }
                None
            }
            Some(chunk) if chunk.id + 1 < chunk.count => {
                self.session
                    .incomplete
                    .insert(chunk.uuid.to_owned(), assembly);
                None
            }
            _ => Some(assembly),
        }
    }

    /// Clients ack the chunks of a message that stays incomplete for a minute. This one does not wait,
    /// but only acks those of a message that it has no right to.
    fn expire_chunks(&mut self, connection: &mut PollingClient, cx: &Context) {
        let Session {
            incomplete,
            fragments,
            ..
        } = &mut self.session;
        let torn = incomplete.extract_if(.., |_, it| cx.history.has(it.id, DISCARDED));
        fragments.extend(torn.map(|(_, it)| it));
        for fragment in fragments.extract_if(.., |it| !self.oracle.required().contains(&it.id)) {
            ack(connection, AckType::Individual, &fragment.positions);
        }
    }

    fn look_up_schema(
        &mut self,
        connection: &mut PollingClient,
        topic: &str,
        entry: &Entry<'_>,
        cx: &mut Context,
    ) {
        let id = entry.metadata.event_time.unwrap();
        match (cx.history.message(id).schema, entry.metadata.schema_version) {
            (None, None) => {}
            (Some(Schema { number, .. }), Some(version)) => {
                if self.session.lookups.insert((version.to_vec(), number)) {
                    connection.send(GetSchema {
                        request_id: number,
                        topic,
                        schema_version: Some(version),
                    });
                }
            }
            (_, version) => {
                let details = format!("{topic} has {version:?} in {}", cx.history.describe(id));
                cx.fault("wrong schema", details);
            }
        }
    }

    fn settle(
        &mut self,
        connection: &mut PollingClient,
        acks: Acks,
        whole: &Assembly,
        cx: &mut Context,
    ) {
        if self.nack(connection, whole, cx) || acks == Acks::WithHoles && cx.rng.bool() {
            return;
        }
        // A cumulative ack would also cover the chunks of other messages.
        if acks == Acks::Cumulative && self.session.incomplete.is_empty() {
            self.acked_up_to = whole.positions.last().copied();
            ack(connection, AckType::Cumulative, self.acked_up_to.as_slice());
        } else {
            ack(connection, AckType::Individual, &whole.positions);
        }
        if self.oracle.on_acked(whole.id) {
            cx.counts.add("required deliveries");
        }
    }

    /// Returns whether it rejects the message. The nack names only the last chunk.
    fn nack(
        &mut self,
        connection: &mut PollingClient,
        message: &Assembly,
        cx: &mut Context,
    ) -> bool {
        let rejects = self.options.is_some_and(|it| it.acks == Acks::WithNacks)
            && message.id.is_multiple_of(3)
            && self.oracle.required().contains(&message.id)
            && self.oracle.nacks(message.id) < NACKS_MAX;
        if rejects {
            let (ledger, entry) = message.positions[message.positions.len() - 1];
            connection.send(RedeliverUnacknowledgedMessages {
                message_ids: Values::new(&[MessageId::new(ledger, entry)]),
                ..RedeliverUnacknowledgedMessages::default()
            });
            self.oracle.on_nacked(message.id);
            cx.note(message.id, NACKED);
        }
        rejects
    }
}

fn ack(connection: &mut PollingClient, ack_type: AckType, positions: &[Position]) {
    let ids = Vec::from_iter(positions.iter().map(|it| MessageId::new(it.0, it.1)));
    connection.send(Ack {
        ack_type,
        message_id: Values::new(&ids),
        ..Ack::default()
    });
}
