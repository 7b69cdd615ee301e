//! The transport for a server that speaks the Pulsar protocol.

use std::net::SocketAddr;
use std::time::Duration;

use pelton::SubscriptionKind;
use pelton::policy::DispatchRate;
use pelton::threading::Clock;
use pelton_client::{Client, ClientError, ConsumerId, ProducerId, Subscription};
use pelton_wire::commands::{InitialPosition, SubType};
use pelton_wire::{Batch, Entry, MessageId, MessageMetadata, SingleMessageMetadata, push_single};
use slab::Slab;

use crate::driver::content::{Content, Received};
use crate::driver::deadline::Deadline;
use crate::driver::inbox::Inbox;
use crate::driver::server_topics::ServerTopics;
use crate::driver::transport::{
    Arrivals, Attachment, EntryId, Event, Outgoing, Settlement, Transport,
};
use crate::error::LoadError;
use crate::scenario::Server;
use crate::workload::spec::Workload;
use crate::workload::wait::CLEAN_UP;

/// Time and size limits for ack grouping, as in the C++ client.
const ACK_NS: u64 = 100_000_000;
const ACKS_MAX: usize = 1_000;

/// A producer's queue is full when this many bytes await a receipt.
const UNCONFIRMED_BYTES_MAX: usize = 16 << 20;

#[derive(Debug)]
struct ConsumerSlot {
    id: ConsumerId,
    partition: usize,
    acks: Vec<MessageId<'static>>,
}

#[derive(Debug)]
pub(crate) struct Remote {
    /// Declared before `topics`, so that it disconnects before they are removed.
    client: Client,
    topics: ServerTopics,
    clock: Clock,
    deadline: Deadline,
    dispatch_rate: Option<DispatchRate>,
    consumers: Vec<ConsumerSlot>,
    /// The consumers of a subscription.
    consumers_each: usize,
    /// The index in `consumers` for each id, of which a consumer gets a new one when it attaches.
    indexes: Vec<usize>,
    /// The ledger and entry ids of unsettled entries.
    held: Slab<(u64, u64)>,
    /// When the oldest grouped ack must be sent.
    acks_due_ns: Option<u64>,
    batch: Vec<u8>,
}

impl Remote {
    /// Connects, and creates the workload's topics.
    pub(crate) fn open(
        server: &Server,
        workload: &Workload,
        content: &Content,
        prefix: &str,
    ) -> Result<Remote, LoadError> {
        let mut client = Client::connect(
            server.url.clone(),
            server.security.clone(),
            workload.connections,
        )?;
        let bytes = content.message_bytes() * content.batch();
        let max = client.message_bytes_max();
        if bytes > max {
            return Err(LoadError::Options {
                why: format!("an entry of {bytes} bytes exceeds the server's limit of {max}"),
                remedy: "use smaller messages or batches",
            });
        }
        Ok(Remote {
            topics: ServerTopics::create(server, &mut client, workload, prefix)?,
            client,
            clock: Clock::new(),
            deadline: Deadline::from_now(),
            dispatch_rate: workload
                .dispatch_rate
                .map(DispatchRate::messages_per_second),
            consumers: Vec::new(),
            consumers_each: workload.consumers,
            indexes: Vec::new(),
            held: Slab::new(),
            acks_due_ns: None,
            batch: Vec::new(),
        })
    }

    pub(crate) fn peer(&self) -> Option<SocketAddr> {
        self.client.peer()
    }

    fn send_acks(&mut self, consumer: usize) {
        let slot = &mut self.consumers[consumer];
        if !slot.acks.is_empty() {
            self.client.ack(slot.id, &slot.acks);
            slot.acks.clear();
        }
    }

    fn send_all_acks(&mut self) {
        self.acks_due_ns = None;
        (0..self.consumers.len()).for_each(|consumer| self.send_acks(consumer));
    }

    /// Deletes the subscriptions, so that the topics at least keep no messages.
    fn unsubscribe_all(&mut self) -> Result<(), ClientError> {
        let timeout_ns = pelton_sys::nanos(self.deadline.left().max(CLEAN_UP));
        for subscription in self.consumers.chunks(self.consumers_each) {
            self.client.set_deadline(self.clock.now_ns() + timeout_ns);
            subscription[1..]
                .iter()
                .try_for_each(|it| self.client.close(it.id))?;
            self.client.unsubscribe(subscription[0].id)?;
        }
        Ok(())
    }
}

impl Transport for Remote {
    fn partition_name(&self, partition: usize) -> &str {
        self.topics.partition(partition)
    }

    fn is_pelton(&self) -> bool {
        self.client.is_pelton()
    }

    fn set_deadline(&mut self, deadline: Deadline) {
        self.deadline = deadline;
        self.client.set_deadline(deadline.at_ns);
    }

    fn set_limited(&mut self, is_limited: bool) -> Result<(), LoadError> {
        let Some(limit) = self.dispatch_rate else {
            return Ok(());
        };
        let rate = if is_limited {
            limit
        } else {
            DispatchRate::default()
        };
        self.topics.set_dispatch_rate(rate, self.deadline)
    }

    fn open_producer(&mut self, partition: usize) -> Result<(), LoadError> {
        self.client
            .open_producer(self.topics.partition(partition))?;
        Ok(())
    }

    fn attach(&mut self, consumer: usize, to: Attachment) -> Result<(), LoadError> {
        let id = self.client.subscribe(Subscription {
            topic: self.topics.partition(to.partition).to_owned(),
            name: to.subscription,
            kind: match to.kind {
                SubscriptionKind::Exclusive => SubType::Exclusive,
                SubscriptionKind::Failover => SubType::Failover,
                SubscriptionKind::Shared => SubType::Shared,
                SubscriptionKind::KeyShared => SubType::KeyShared,
            },
            is_durable: true,
            start: InitialPosition::Earliest,
            consumer: to.name,
        })?;
        self.indexes.push(consumer);
        match self.consumers.get_mut(consumer) {
            Some(slot) => slot.id = id,
            None => self.consumers.push(ConsumerSlot {
                id,
                partition: to.partition,
                acks: Vec::new(),
            }),
        }
        Ok(())
    }

    fn detach(&mut self, consumer: usize) -> Result<(), LoadError> {
        self.send_acks(consumer);
        Ok(self.client.close(self.consumers[consumer].id)?)
    }

    fn try_send(&mut self, producer: usize, entry: Outgoing<'_>) -> Result<usize, LoadError> {
        debug_assert!(
            entry.intended_ns.len() == 1 && entry.timed == 1,
            "bulk tuning needs an engine"
        );
        let producer = ProducerId(producer);
        if self.client.unconfirmed(producer).1 >= UNCONFIRMED_BYTES_MAX {
            return Ok(0);
        }
        let messages = entry.payloads.chunks_exact(entry.message_bytes);
        let metadata = MessageMetadata {
            partition_key: entry.key,
            num_messages_in_batch: (messages.len() > 1).then_some(messages.len() as i32),
            ..MessageMetadata::default()
        };
        let mut payload = entry.payloads;
        if metadata.is_batch() {
            let single = SingleMessageMetadata {
                partition_key: entry.key,
                ..SingleMessageMetadata::default()
            };
            self.batch.clear();
            messages.for_each(|message| push_single(&single, message, &mut self.batch));
            payload = &self.batch;
        }
        self.client
            .send(producer, metadata, payload, entry.intended_ns[0])?;
        Ok(1)
    }

    fn grant(&mut self, consumer: usize, messages: u32) -> Result<(), LoadError> {
        self.client.grant(self.consumers[consumer].id, messages);
        Ok(())
    }

    fn settle(&mut self, consumer: usize, entry: EntryId, how: Settlement) {
        let (ledger, entry) = self.held.remove(entry.0);
        let slot = &mut self.consumers[consumer];
        let id = MessageId::new(ledger, entry);
        match how {
            Settlement::Ack => {
                slot.acks.push(id);
                self.acks_due_ns
                    .get_or_insert_with(|| self.clock.now_ns() + ACK_NS);
                if slot.acks.len() >= ACKS_MAX {
                    self.send_acks(consumer);
                }
            }
            Settlement::Nack => self.client.nack(slot.id, id),
            Settlement::Abandon | Settlement::Postpone => {}
        }
    }

    fn start_move(&mut self, partition: usize) -> Result<(), LoadError> {
        self.topics.start_move(partition)
    }

    fn poll(&mut self, inbox: &mut Inbox<'_>, arrivals: &mut Arrivals) -> Result<usize, LoadError> {
        let Arrivals { receipts, events } = arrivals;
        if self
            .acks_due_ns
            .is_some_and(|due_ns| due_ns <= self.clock.now_ns())
        {
            self.send_all_acks();
        }
        let polled = self.client.poll(Duration::ZERO, |event| {
            events.push(match event {
                pelton_client::Event::Receipt { tag, .. } => return receipts.push(tag),
                pelton_client::Event::Entry {
                    consumer,
                    message,
                    content: bytes,
                } => {
                    let consumer = self.indexes[consumer.0];
                    let id = message.message_id;
                    Event::Entry {
                        consumer,
                        entry: EntryId(self.held.insert((id.ledger_id, id.entry_id))),
                        received: read(inbox.content, self.consumers[consumer].partition, bytes),
                    }
                }
                pelton_client::Event::ProducerReattached(id) => Event::Resent {
                    producer: id.0,
                    entries: 0,
                },
                pelton_client::Event::ConsumerReattached(id) => Event::Reattached {
                    consumer: self.indexes[id.0],
                },
            });
        });
        for event in events {
            if let Event::Resent { producer, entries } = event {
                *entries = self.client.unconfirmed(ProducerId(*producer)).0;
            }
        }
        polled?;
        Ok(0)
    }

    fn wait(&mut self, ns: u64) -> Result<(), LoadError> {
        // epoll counts in milliseconds, and oversleeping would delay the next send.
        match ns / 1_000_000 {
            0 => std::thread::yield_now(),
            ms => self.client.wait(Duration::from_millis(ms)),
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<Option<String>, LoadError> {
        self.send_all_acks();
        self.client.wait(Duration::ZERO);
        self.topics.finish_moves(self.deadline)?;
        for consumer in (0..self.consumers.len()).step_by(self.consumers_each) {
            let ConsumerSlot { id, partition, .. } = self.consumers[consumer];
            // Acks have no response, and a request may overtake them.
            let mut has_unacked = false;
            while !self.deadline.has_passed() && self.client.is_all_acked(id) == Some(false) {
                has_unacked = true;
                self.client.wait(Duration::from_millis(1));
            }
            match self.deadline.has_passed() {
                true if has_unacked => {
                    return Ok(Some(self.topics.partition(partition).to_owned()));
                }
                true => return Err(LoadError::Stalled),
                false => self.set_deadline(Deadline::from_now()),
            }
        }
        Ok(None)
    }

    fn close(mut self: Box<Self>) -> Option<String> {
        if !self.topics.can_remove() {
            // The warning about the topics covers this too.
            let _ = self.unsubscribe_all();
        }
        let Remote {
            client,
            mut topics,
            deadline,
            ..
        } = *self;
        drop(client);
        topics.remove(deadline)
    }
}

/// An entry that cannot be decoded has no messages, which the checks count as a foreign one.
fn read(content: &Content, partition: usize, bytes: &[u8]) -> Received {
    match Entry::decode(bytes) {
        Ok(entry) if entry.metadata.is_batch() => {
            let messages = Batch::new(entry.payload, entry.metadata.message_count());
            content.read(
                partition,
                messages.map_while(Result::ok).map(|it| it.payload),
            )
        }
        entry => content.read(partition, entry.iter().map(|it| it.payload)),
    }
}
