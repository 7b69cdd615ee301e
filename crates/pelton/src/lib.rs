//! An embeddable message dispatch engine.
//!
//! Pelton stores messages in topics, on disk or in memory, and pushes them to consumers as fast as
//! those grant permits. Subscriptions follow Apache Pulsar's model. The engine runs inside your
//! process and needs neither a server nor an async runtime.
//!
//! # Quick start
//!
//! ```
//! use pelton::Engine;
//!
//! // Use `Engine::builder("data")` to store topics on disk.
//! let engine = Engine::in_memory().open()?;
//! let orders = engine.topic("orders").open()?;
//!
//! let mut consumer = orders.subscribe("billing").open()?;
//! let sender = orders.sender().open()?;
//!
//! println!("stored at {}", sender.store("order 1")?);
//!
//! for message in consumer.messages().take(1) {
//!     let message = message?;
//!     assert_eq!(message.payload(), b"order 1");
//!     message.ack();
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Dispatch
//!
//! To *dispatch* is to choose which messages go to which consumer, and when. Five mechanisms keep
//! that predictable under load.
//!
//! | Mechanism | What it does | Start at |
//! |---|---|---|
//! | [Permits](receiving#flow-control) that become exact reads | The engine knows the size of each batch, and reads only what a consumer has asked for. | [`SubscribeBuilder::window`] |
//! | Precise [rate limits](policy#rate-limits) | Messages and bytes are charged before delivery, for a subscription, a topic and the engine at once. | [`policy::DispatchRate`] |
//! | Throttle counters | They tell a backlog that a rate limit has caused from one of a slow consumer. | [`SubscriptionStats::throttled`] |
//! | [Control before data](threading#control-before-data) | A request, such as a change of a limit, does not wait behind queued messages. | Always on |
//! | [Multi-hit shedding](balancing#multi-hit-shedding) | Topics move off a busy thread only after several samples in a row show an imbalance. | [`Engine::balance`] |
//!
//! A pool of workers adds [fairness by key](workers::WorkersBuilder::key_concurrency), so that one
//! tenant's flood does not hold up the others.
//!
//! # The main types
//!
//! An [`Engine`] owns the threads and the data directory, and opens [`Topic`]s, which are named,
//! ordered logs of messages. Most programs use a topic through these four handles:
//!
//! | To | Use | From |
//! |---|---|---|
//! | send, from any thread or task | [`Sender`] | [`Topic::sender`] |
//! | receive and acknowledge, in a loop of your own | [`Consumer`] | [`Topic::subscribe`] |
//! | replay a topic without a durable subscription | [`Reader`] | [`Topic::reader`] |
//! | run jobs on threads or tasks, with retries | [`Workers`](workers::Workers) | [`Topic::workers`] |
//!
//! You send a payload, or a [`Message`] with a key, properties or a delay, and a [`Receipt`]
//! confirms that it is stored. A consumer returns a [`ReceivedMessage`] to ack or nack.
//!
//! The modules [`producers`], [`consumers`] and [`pipeline`] have the handles for special cases,
//! and say when to choose each.
//!
//! # Common tasks
//!
//! | To | Use |
//! |---|---|
//! | set an engine's shards, memory and disk | [`Builder`] |
//! | set a topic's retention, rates, quotas and dead letters | [`Policy`] |
//! | set a consumer's [subscription type](SubscriptionKind) and backoff | [`SubscribeBuilder`] |
//! | end a loop that receives, at once | [`SubscribeBuilder::stop_on`] |
//! | send and receive in async code | [the async methods](threading#blocking-and-async-calls) |
//! | send batches or requests, or write a message in place | [`producers`] |
//! | wait on several consumers, or share one between threads | [`consumers`] |
//! | spread a topic over several threads | [`PartitionedTopic`] |
//! | list topics and subscriptions | [`Engine::topics`], [`Topic::subscriptions`] |
//! | consume on the engine's own thread, or forward exactly once | [`pipeline`] |
//! | rewind a subscription | [`Topic::seek`] |
//! | monitor, or find out why a consumer is idle | [`Engine::metrics`], [`Engine::explain`] |
//! | back up, check or repair a data directory | [`Engine::backup`], [`inspect`], [`repair`] |
//! | run the engine in your own event loop | [`threading::Driver`] |
//! | test your code against crashes and disk faults | [`simulation::Simulation`] |
//! | serve Pulsar clients, or run a standby engine | the [feature flags](#feature-flags) |
//!
//! # Entries and messages
//!
//! An **entry** is the unit of storage and delivery. It holds one message or a
//! [batch](Producer::send_batch) of up to 100,000. Positions, receipts and deliveries refer to
//! entries; permits, windows and rates count **messages**. All costs except copying the bytes are per
//! entry, so batching raises throughput. [`Messages`] describes the encoding.
//!
//! [`Consumer::recv_message`] returns and acknowledges one message at a time, and [`Consumer::recv`]
//! a whole entry. Both also return what Pulsar clients have sent, decompressed and reassembled.
//!
//! # Further reading
//!
//! - [`storage`]: what a receipt guarantees, and what happens when the disk fails.
//! - [`receiving`]: permits and windows, which control how much a consumer is sent.
//! - [`policy`]: rate limits, delays, expiry and dead letters.
//! - [`threading`]: shards, blocking and async calls, and forks.
//! - [`diagnostics`]: the warnings about likely mistakes.
//!
//! The repository has a tutorial and the manual in `docs/`.
//!
//! # Feature flags
//!
//! - `stream`: implements `futures_core::Stream` for [`receiving::MessageStream`], [`Consumer`] and
//!   [partitioned consumers](PartitionedConsumer).
//! - `server`: the module `server`, which serves the engine to Pulsar clients and over HTTP.
//! - `cluster`: the module `cluster`, which runs two engines as an active/standby pair.
//! - `usdt`: probes for bpftrace and perf.
#![forbid(unsafe_code)]

mod api;
mod atomic;
mod consumer;
mod context;
mod coop;
mod crowd;
mod eager;
mod engine;
mod ignored;
mod job_sends;
mod link;
mod message;
mod ownership;
mod pending;
mod port;
mod producer;
mod reply;
mod shards;
mod shed;
mod stop;
mod topic;
mod unsynced;
mod wait;

#[cfg(feature = "cluster")]
pub mod cluster;
pub mod error;
#[cfg(feature = "server")]
pub mod server;
pub mod workers;

pub use api::{
    balancing, consumers, diagnostics, pipeline, policy, producers, receiving, sending, simulation,
    stats, storage, threading,
};
pub use consumer::{
    Consumer, Delivery, Entry, Reader, ReaderBuilder, ReceivedMessage, SubscribeBuilder,
};
pub use engine::{Builder, Engine};
#[doc(inline)]
pub use error::{Error, Result};
pub use message::{Message, Messages};
pub use pending::Pending;
pub use producer::{Receipt, Sender, SenderBuilder};
pub use topic::{PartitionedTopic, Topic, TopicBuilder};

#[doc(inline)]
pub use pelton_codec::MessageProperties;
#[doc(inline)]
pub use pelton_shard::broker::storage::{Durability, Position};
#[doc(inline)]
pub use pelton_shard::broker::{InitialPosition, Policy, SeekTo, SubscriptionKind};
#[doc(inline)]
pub use pelton_shard::port::Verdict;
#[doc(inline)]
pub use pelton_shard::{ShardReport, ShutdownReport};

#[doc(inline)]
pub use pelton_shard::{inspect, repair};

// These items were released at the root, and those paths must keep working. They are hidden so
// that each item is documented once, in its module. Do not add new items here.
#[doc(hidden)]
pub use balancing::{Balance, HotSpot, MoveRecord, Outlook, TopicMove, TopicMoved};
#[doc(hidden)]
pub use consumers::{PartitionedConsumer, Select, SharedConsumer};
#[doc(hidden)]
pub use diagnostics::{
    Activity, CapScope, DiskOperation, Explanation, Fact, FactVerdict, FailureKind, FastPath,
    HostReport, LimitScope, LimitUnit, MemoryPart, Obstacle, PausedBy, Reason, ReceiveFallback,
    SendFallback, ShardHealth, Span, SubscriptionPath, Trace, Unhealthy, Why, host_report,
};
#[doc(hidden)]
pub use error::{
    DecodeError, OpenError, ReceiptError, RecvError, ReplyError, SendError, StageError,
    TrySendError, WriteError,
};
#[doc(hidden)]
pub use pipeline::{
    AtomicWriter, AtomicWriterBuilder, CloseReason, Forwarder, HandlerDelivery, HandlerGuard,
    InvalidInput, Stage, StageBuilder, StageDelivery, StoredWrite, WRITE_OPERATIONS_MAX, Write,
    WriteReceipt,
};
#[doc(hidden)]
pub use policy::{
    BacklogPolicy, BacklogQuota, Backoff, DeadLetter, DeadlineAction, DeduplicationLimits,
    DispatchRate, Letters, Retention,
};
#[doc(hidden)]
pub use producers::{PartitionedProducer, Producer, ProducerBuilder, SharedProducer};
#[doc(hidden)]
pub use receiving::{
    Cancellation, DECODED_BYTES_MAX, IntoMessages, KeyRange, LastPosition, OnDrop, Properties,
    Recv, WINDOW_MESSAGES_MAX,
};
#[doc(hidden)]
pub use sending::{
    Claim, ID_BYTES_MAX, KEY_BYTES_MAX, MESSAGE_HEADER_BYTES, MESSAGES_PER_ENTRY_MAX, PendingReply,
    ProducerAccess, QUEUE_ENTRIES_MAX, Reply, ReplyTo, key_hash,
};
#[doc(hidden)]
pub use simulation::{Fault, ManualClock, Simulation};
#[doc(hidden)]
pub use stats::{
    BrokerStats, ConsumerStats, EngineMetrics, EngineStats, KeyStats, LongTurn, MemoryStats,
    PROMETHEUS_CONTENT_TYPE, ShardStats, StorageStats, SubscriptionStats, Timestamps, Tokens,
    TopicStats, TopicSummary, TurnWork, Waited,
};
#[doc(hidden)]
pub use storage::{BackupReport, Disk, DiskReport};
#[doc(hidden)]
pub use threading::{Clock, Driver, Idle, SHARDS_MAX, Work};
#[doc(hidden)]
pub use {diagnostics::Warning, stats::ShardMetrics};
