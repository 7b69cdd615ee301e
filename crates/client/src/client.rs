//! A Pulsar client for one thread, with any number of producers and consumers.

use std::net::SocketAddr;
use std::time::Duration;

use pelton_wire::commands::{
    Ack, CloseConsumer, Command, Flow, Message, PartitionedMetadata,
    RedeliverUnacknowledgedMessages, Unsubscribe,
};
use pelton_wire::{
    Frame, MessageId, MessageMetadata, ServerError, TopicName, Values, encode, frame_bytes_max,
    partition_name,
};

use crate::address::Address;
use crate::error::ClientError;
use crate::handles::{Consumer, ConsumerId, Producer, ProducerId, Subscription};
use crate::pool::{Input, LinkId, Pool};
use crate::security::Security;

/// How long a producer or consumer tries to attach again.
const REATTACH_NS: u64 = 15_000_000_000;
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// An event from [`Client::poll`].
#[derive(Debug)]
pub enum Event<'a> {
    /// An entry was stored. A producer's receipts come in the order of its sends.
    Receipt {
        /// The producer.
        producer: ProducerId,
        /// The tag given to [`Client::send`].
        tag: u64,
        /// The entry's id.
        id: MessageId<'a>,
    },
    /// An entry was delivered.
    Entry {
        /// The consumer.
        consumer: ConsumerId,
        /// The entry's id and redelivery count.
        message: &'a Message<'a>,
        /// The input of [`pelton_wire::Entry::decode`].
        content: &'a [u8],
    },
    /// The producer was attached again and has resent its entries without a receipt. The server
    /// may have stored some of them twice.
    ProducerReattached(ProducerId),
    /// The consumer was attached again. It has no permits, and unacked entries are redelivered.
    ConsumerReattached(ConsumerId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Handle {
    Producer(usize),
    Consumer(usize),
}

/// The producers and consumers, and those that the server has closed.
#[derive(Debug, Default)]
struct Handles {
    producers: Vec<Producer>,
    consumers: Vec<Consumer>,
    detached: Vec<Handle>,
}

/// A client. Methods that open or close something block; the others queue their command for the
/// next [`Client::poll`].
///
/// When a topic moves or a connection is lost, `poll` attaches its producers and consumers again.
#[derive(Debug)]
pub struct Client {
    pool: Pool,
    handles: Handles,
    /// Connections per broker.
    lanes: usize,
    head: Vec<u8>,
}

impl Client {
    /// Connects to a server. Producers and consumers are spread over `connections` connections to
    /// each broker.
    ///
    /// # Errors
    /// If the server is unreachable or refuses the credentials.
    pub fn connect(
        url: Address,
        security: Security,
        connections: usize,
    ) -> Result<Client, ClientError> {
        Ok(Client {
            pool: Pool::connect(url, security)?,
            handles: Handles::default(),
            lanes: connections.max(1),
            head: Vec::new(),
        })
    }

    /// Makes the calls that wait for the server fail at this time of a [`pelton_sys::Clock`], unless
    /// their own limits end first.
    pub fn set_deadline(&mut self, deadline_ns: u64) {
        self.pool.set_deadline(deadline_ns);
    }

    /// Returns whether the server says that it is Pelton.
    #[must_use]
    pub fn is_pelton(&self) -> bool {
        self.pool.server().version.starts_with("Pelton")
    }

    /// Returns the size of the largest message that the server accepts.
    #[must_use]
    pub fn message_bytes_max(&self) -> usize {
        self.pool.server().message_bytes_max
    }

    /// Returns the socket address of the newest connection.
    #[must_use]
    pub fn peer(&self) -> Option<SocketAddr> {
        self.pool.server().peer
    }

    /// Returns a function with which another thread ends a [`Client::poll`]. Call this only once.
    ///
    /// # Errors
    /// If the process has no free descriptor.
    pub fn waker(&self) -> Result<impl Fn() + Send + use<>, ClientError> {
        let waker = self.pool.waker()?;
        Ok(move || drop(waker.wake()))
    }

    /// Returns the names of a topic's partitions, or else its own full name.
    ///
    /// # Errors
    /// If the server refuses the request.
    pub fn partitions(&mut self, topic: TopicName<'_>) -> Result<Vec<String>, ClientError> {
        let (link, name) = (self.pool.service_link()?, topic.to_string());
        let ask = |request_id| PartitionedMetadata {
            topic: &name,
            request_id,
            ..PartitionedMetadata::default()
        };
        let count = self.pool.request(link, ask, |reply| match reply {
            Command::PartitionedMetadataResponse(found) => Some(found.partitions.unwrap_or(0)),
            _ => None,
        })?;
        Ok(match count {
            0 => vec![name],
            _ => Vec::from_iter((0..count).map(|index| partition_name(topic, index))),
        })
    }

    /// Opens a producer on an unpartitioned topic or on one partition.
    ///
    /// # Errors
    /// If the server refuses it.
    pub fn open_producer(&mut self, topic: &str) -> Result<ProducerId, ClientError> {
        let id = ProducerId(self.handles.producers.len());
        let mut producer = Producer::new(id, topic, self.next_lane());
        self.attach_when_ready(|pool| producer.attach(pool))?;
        self.handles.producers.push(producer);
        Ok(id)
    }

    /// Attaches a consumer, which has no permits yet.
    ///
    /// # Errors
    /// If the server refuses it.
    pub fn subscribe(&mut self, subscription: Subscription) -> Result<ConsumerId, ClientError> {
        let id = ConsumerId(self.handles.consumers.len());
        let mut consumer = Consumer::new(id, subscription, self.next_lane());
        self.attach_when_ready(|pool| consumer.attach(pool))?;
        self.handles.consumers.push(consumer);
        Ok(id)
    }

    /// Apache Pulsar also refuses a new producer or consumer while it unloads the topic.
    fn attach_when_ready(
        &mut self,
        attach: impl FnMut(&mut Pool) -> Result<(), ClientError>,
    ) -> Result<(), ClientError> {
        let is_pelton = self.is_pelton();
        retry(&mut self.pool, attach, |error| {
            !is_pelton
                && matches!(
                    error,
                    ClientError::Refused {
                        code: ServerError::ServiceNotReady,
                        ..
                    }
                )
        })
    }

    fn next_lane(&self) -> usize {
        (self.handles.producers.len() + self.handles.consumers.len()) % self.lanes
    }

    /// Queues an entry. This sets the producer name, sequence id and publish time.
    ///
    /// # Errors
    /// If the entry is so large that the server would close the connection.
    pub fn send(
        &mut self,
        producer: ProducerId,
        metadata: MessageMetadata<'_>,
        payload: &[u8],
        tag: u64,
    ) -> Result<(), ClientError> {
        let max = self.message_bytes_max();
        let producer = &mut self.handles.producers[producer.0];
        let metadata = MessageMetadata {
            publish_time: self.pool.clock().wall_ms(),
            ..metadata
        };
        // Without a connection, the entry goes out when the producer is attached again.
        let mut unsent = Vec::new();
        let output = producer.link.and_then(|link| self.pool.output(link));
        let frame_max = frame_bytes_max(max as u32) as usize;
        let encoded = producer.encode(
            (metadata, payload, tag),
            frame_max,
            &mut self.head,
            output.unwrap_or(&mut unsent),
        );
        encoded.map_err(|bytes| ClientError::TooLarge { bytes, max })
    }

    /// Returns the entries and the bytes of a producer that await a receipt.
    #[must_use]
    pub fn unconfirmed(&self, producer: ProducerId) -> (usize, usize) {
        self.handles.producers[producer.0].unconfirmed()
    }

    /// Grants permits for `message_permits` more messages.
    pub fn grant(&mut self, consumer: ConsumerId, message_permits: u32) {
        self.queue(consumer, |consumer_id| Flow {
            consumer_id,
            message_permits,
        });
    }

    /// Acknowledges entries individually.
    pub fn ack(&mut self, consumer: ConsumerId, ids: &[MessageId<'_>]) {
        self.queue(consumer, |consumer_id| Ack {
            consumer_id,
            message_id: Values::new(ids),
            ..Ack::default()
        });
    }

    /// Requests the redelivery of an entry.
    pub fn nack(&mut self, consumer: ConsumerId, id: MessageId<'_>) {
        let ids = [id];
        self.queue(consumer, |consumer_id| RedeliverUnacknowledgedMessages {
            consumer_id,
            message_ids: Values::new(&ids),
            consumer_epoch: None,
        });
    }

    /// Drops the command if the consumer is detached, since the server has then reset its state.
    fn queue<'a, C: Into<Command<'a>>>(
        &mut self,
        consumer: ConsumerId,
        build: impl FnOnce(u64) -> C,
    ) {
        let link = self.handles.consumers[consumer.0].link;
        if let Some(output) = link.and_then(|link| self.pool.output(link)) {
            encode(build(consumer.0 as u64), output);
        }
    }

    /// Asks whether the consumer's subscription has acked all entries of its topic. Returns `None`
    /// if the server does not tell, or has just closed the consumer.
    pub fn is_all_acked(&mut self, consumer: ConsumerId) -> Option<bool> {
        let consumer = &self.handles.consumers[consumer.0];
        let (acked, last) = consumer.positions(&mut self.pool, consumer.link?).ok()?;
        Some(last[1] < 0 || acked? >= last)
    }

    /// Closes a consumer. The server has then received its earlier acks.
    ///
    /// # Errors
    /// If the connection was lost.
    pub fn close(&mut self, consumer: ConsumerId) -> Result<(), ClientError> {
        self.end(consumer, |consumer_id, request_id| CloseConsumer {
            consumer_id,
            request_id,
            ..CloseConsumer::default()
        })
    }

    /// Closes the last consumer of a subscription, and deletes the subscription.
    ///
    /// # Errors
    /// If the server refuses or the connection was lost.
    pub fn unsubscribe(&mut self, consumer: ConsumerId) -> Result<(), ClientError> {
        self.end(consumer, |consumer_id, request_id| Unsubscribe {
            consumer_id,
            request_id,
            force: None,
        })
    }

    fn end<'a, C: Into<Command<'a>>>(
        &mut self,
        consumer: ConsumerId,
        build: impl FnOnce(u64, u64) -> C,
    ) -> Result<(), ClientError> {
        self.handles
            .detached
            .retain(|it| *it != Handle::Consumer(consumer.0));
        let Some(link) = self.handles.consumers[consumer.0].link.take() else {
            return Ok(());
        };
        let build = |request_id| build(consumer.0 as u64, request_id);
        self.pool.request(link, build, |_| Some(()))
    }

    /// Sleeps for up to `timeout`, which is rounded up to milliseconds, unless there is input.
    pub fn wait(&mut self, timeout: Duration) {
        self.pool.wait(timeout);
    }

    /// Writes what is queued, waits up to `timeout` for input and passes it to `handle`.
    ///
    /// # Errors
    /// If a send is refused, or a producer or consumer cannot be attached again within 15 s.
    pub fn poll(
        &mut self,
        timeout: Duration,
        mut handle: impl FnMut(Event<'_>),
    ) -> Result<(), ClientError> {
        let (handles, mut refusal) = (&mut self.handles, None);
        self.pool.poll(timeout, |input| match input {
            Input::Lost(link) => handles.detach_all(link),
            Input::Frame(link, frame) => {
                refusal = refusal
                    .take()
                    .or(handles.on_frame(link, frame, &mut handle));
            }
        });
        // Apache Pulsar fails the sends to a topic that it unloads, and then closes their producers.
        if let Some((code, message)) = refusal
            && (code != ServerError::Persistence || self.is_pelton())
        {
            return Err(self.pool.refused(code, &message));
        }
        for detached in std::mem::take(&mut self.handles.detached) {
            self.reattach(detached)?;
            handle(match detached {
                Handle::Producer(index) => Event::ProducerReattached(ProducerId(index)),
                Handle::Consumer(index) => Event::ConsumerReattached(ConsumerId(index)),
            });
        }
        Ok(())
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "a client does not run on a shard"
    )]
    fn reattach(&mut self, handle: Handle) -> Result<(), ClientError> {
        let now_ns = self.pool.clock().now_ns();
        // A server can also accept a producer each time, and close it for what it resends.
        if let Handle::Producer(index) = handle
            && let producer = &mut self.handles.producers[index]
            && producer.unconfirmed().0 > 0
        {
            match now_ns - *producer.resending_since_ns.get_or_insert(now_ns) {
                0 => {}
                1..REATTACH_NS => std::thread::sleep(RETRY_DELAY),
                _ => {
                    return Err(self.pool.failed(
                        "it keeps closing a producer; check its log and the topic's backlog quota",
                    ));
                }
            }
        }
        let attach = |pool: &mut Pool| match handle {
            Handle::Producer(index) => self.handles.producers[index].attach(pool),
            Handle::Consumer(index) => self.handles.consumers[index].attach(pool),
        };
        retry(&mut self.pool, attach, ClientError::is_transient)
    }
}

/// Repeats `attach` for up to [`REATTACH_NS`], as long as its error is transient.
#[expect(
    clippy::disallowed_methods,
    reason = "a client does not run on a shard"
)]
fn retry(
    pool: &mut Pool,
    mut attach: impl FnMut(&mut Pool) -> Result<(), ClientError>,
    is_transient: impl Fn(&ClientError) -> bool,
) -> Result<(), ClientError> {
    let timeout = pool.timeout(Duration::from_nanos(REATTACH_NS));
    let deadline_ns = pool.clock().now_ns() + pelton_sys::nanos(timeout);
    loop {
        match attach(pool) {
            Err(error) if is_transient(&error) && pool.clock().now_ns() < deadline_ns => {
                std::thread::sleep(RETRY_DELAY);
            }
            result => return result,
        }
    }
}

impl Handles {
    /// Returns the error of a refused send. Frames for a handle that is no longer on `link` are
    /// late, and ignored.
    fn on_frame(
        &mut self,
        link: LinkId,
        frame: &Frame<'_>,
        handle: &mut impl FnMut(Event<'_>),
    ) -> Option<(ServerError, String)> {
        match &frame.command {
            Command::Message(message) => {
                let consumer = ConsumerId(message.consumer_id as usize);
                let attached = self
                    .consumers
                    .get_mut(consumer.0)
                    .filter(|it| it.link == Some(link))?;
                if attached.accept(&message.message_id) {
                    handle(Event::Entry {
                        consumer,
                        message,
                        content: frame.content,
                    });
                }
            }
            Command::SendReceipt(receipt) => {
                let producer = ProducerId(receipt.producer_id as usize);
                let tag = self
                    .producers
                    .get_mut(producer.0)?
                    .confirm(receipt.sequence_id)?;
                let id = receipt.message_id.unwrap_or(MessageId::EARLIEST);
                handle(Event::Receipt { producer, tag, id });
            }
            Command::SendError(error) => return Some((error.error, error.message.to_owned())),
            Command::CloseProducer(close) => {
                self.detach(Handle::Producer(close.producer_id as usize), link)
            }
            Command::CloseConsumer(close) => {
                self.detach(Handle::Consumer(close.consumer_id as usize), link)
            }
            _ => {}
        }
        None
    }

    fn detach(&mut self, handle: Handle, from: LinkId) {
        let link = match handle {
            Handle::Producer(index) => self.producers.get_mut(index).map(|it| &mut it.link),
            Handle::Consumer(index) => self.consumers.get_mut(index).map(|it| &mut it.link),
        };
        if link
            .and_then(|link| link.take_if(|link| *link == from))
            .is_some()
        {
            self.detached.push(handle);
        }
    }

    fn detach_all(&mut self, from: LinkId) {
        // Consumers go first, so that resent entries find their subscriptions.
        (0..self.consumers.len()).for_each(|index| self.detach(Handle::Consumer(index), from));
        (0..self.producers.len()).for_each(|index| self.detach(Handle::Producer(index), from));
    }
}
