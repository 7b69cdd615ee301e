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
//! // Subscribe first: by default, a topic without subscriptions retains nothing.
//! let mut consumer = orders.subscribe("billing").open()?;
//! let mut producer = orders.producer().open()?;
//!
//! let receipt = producer.send("order 1")?;
//! println!("stored at {:?}", receipt.wait()?);
//!
//! let message = consumer.recv_message()?;
//! assert_eq!(message.payload(), b"order 1");
//! message.ack();
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # The main types
//!
//! Most programs need only these. The other types are options, errors and statistics, which their
//! methods link to.
//!
//! | Type | Purpose | From |
//! |---|---|---|
//! | [`Builder`] | Sets an engine's shards, memory and disk | [`Engine::builder`], [`Engine::in_memory`] |
//! | [`Engine`] | Owns the threads and the data directory | [`Builder::open`] |
//! | [`Topic`] | A named, ordered log of messages | [`Engine::topic`] |
//! | [`Policy`] | A topic's retention, rates, quotas and dead letters | [`Topic::update_policy`] |
//! | [`Producer`] | Sends to a topic | [`Topic::producer`] |
//! | [`Message`] | A payload with a key, properties or a delay | [`Message::new`] |
//! | [`Receipt`] | Confirms that a send is stored | [`Producer::send`] |
//! | [`SubscribeBuilder`] | Sets a consumer's [subscription type](SubscriptionKind), permits and backoff | [`Topic::subscribe`] |
//! | [`Consumer`] | Receives from a subscription | [`SubscribeBuilder::open`] |
//! | [`ReceivedMessage`] | One message, to ack or nack | [`Consumer::recv_message`] |
//! | [`Delivery`] | The same for a whole batch, which is faster | [`Consumer::recv`] |
//! | [`Reader`] | Replays a topic without a durable subscription | [`Topic::reader`] |
//!
//! | To | Use |
//! |---|---|
//! | send from several threads or tasks | [`SharedProducer`] |
//! | wait on several consumers | [`Select`] |
//! | send a request and wait for its reply | [`Producer::request`], [`ReceivedMessage::reply`] |
//! | write a message in place | [`Producer::claim`] |
//! | spread a topic over several threads | [`PartitionedTopic`] |
//! | list topics and subscriptions | [`Engine::topics`], [`Topic::subscriptions`] |
//! | consume on the engine's own thread | [`SubscribeBuilder::handler`] |
//! | forward from topic to topic, exactly once | [`SubscribeBuilder::exactly_once`] |
//! | rewind a subscription | [`Topic::seek`] |
//! | monitor, or find out why a consumer is idle | [`Engine::metrics`], [`Engine::explain`] |
//! | back up, check or repair a data directory | [`Engine::backup`], [`inspect`], [`repair`] |
//! | run the engine in your own event loop | [`Driver`] |
//! | test your code against crashes and disk faults | [`Simulation`] |
//! | serve Pulsar clients, or run a standby engine | the [feature flags](#feature-flags) |
//!
//! The repository has a tutorial and the manual in `docs/`.
//!
//! # Entries and messages
//!
//! An **entry** is the unit of storage and delivery. It holds one message ([`Producer::send`]) or a
//! batch of up to 100,000 ([`Producer::send_batch`]). Positions, receipts and deliveries refer to
//! entries; permits, windows and rates count **messages**. All costs except copying the bytes are per
//! entry, so batching raises throughput. [`Messages`] describes the encoding.
//!
//! [`Consumer::recv_message`] returns and acknowledges one message at a time, and [`Consumer::recv`]
//! a whole entry. Both also return what Pulsar clients have sent, decompressed and reassembled.
//!
//! # Durability
//!
//! A topic's durability is fixed when it is created ([`TopicBuilder::durability`]).
//!
//! | Durability | A receipt means | Survives a process crash | Survives power loss |
//! |---|---|---|---|
//! | [`Durability::Synced`] | written and synced | yes | yes |
//! | [`Durability::Written`] | written to the kernel | yes | all but the newest entries |
//! | [`Durability::Memory`] | held in memory | no | no |
//! | [`Durability::NonPersistent`] | offered to ready consumers | no | no |
//!
//! An entry is dispatched only after it has reached this durability. Acknowledgments are written with
//! a later commit, which [`Consumer::flush_acks`] and [`Engine::shutdown`] wait for. Delivery from
//! disk is therefore *at least once*: entries whose acks are lost in a crash are redelivered.
//!
//! ## Disk failures
//!
//! - A failed write or sync *poisons* the shard's log. Entries in flight fail with
//!   [`ReceiptError::Unknown`], and later sends with [`SendError::Poisoned`]. Reopen the engine to
//!   recover the entries that had receipts.
//! - A corrupt entry is skipped without failing a receive, and stays in the backlog.
//!   [`SubscriptionStats::damaged_entries`] counts such entries, and [`ShardStats::notes`] identifies
//!   the first.
//! - A failed read is retried with exponential backoff from 10 ms to 10 s, while the subscription
//!   waits at that entry ([`Why::ReadFailed`]).
//!
//! # Flow control
//!
//! A consumer grants one **permit** for each message it is ready to receive. By default it grants a
//! [window](SubscribeBuilder::window) of 1,000 and replenishes it half a window at a time. Use
//! [`SubscribeBuilder::manual_permits`] to grant permits yourself.
//!
//! Entries are never split. One permit is enough for a whole batch, and later grants repay the
//! overshoot, so `delivered - granted` is always less than the largest batch.
//!
//! A slow consumer does not delay others. Entries waiting to be received may use 16 MiB per shard, or
//! about 64 MiB in an engine without a directory, in addition to the [tail cache](Builder::tail_bytes).
//! Both sizes scale with the [memory limit](Builder::memory_limit). Above that, dispatch pauses for
//! consumers that have 16 reads' worth of entries queued.
//!
//! # Rate limits
//!
//! A [`DispatchRate`] limits the messages and stored bytes dispatched per second. Limits on the
//! [engine](Builder::dispatch_rate), a [topic](Policy::dispatch_rate) and a
//! [subscription](Topic::set_subscription_dispatch_rate) all apply at once.
//!
//! As with permits, one token admits a whole entry and the overshoot is repaid, so at most
//! `rate * T + burst` plus one entry is dispatched in any period `T`. Dispatch resumes as soon as a
//! token is available. [`SubscriptionStats::throttled`] and [`Engine::explain`] report throttling.
//!
//! # Delays, deadlines and expiry
//!
//! A message can have a [delivery time](Message::deliver_at_ms) and a
//! [deadline](Message::deadline_ms). A [`Policy`] can give every message a deadline or a time to
//! live. A message past its deadline is not dispatched. An expired message is acknowledged, even
//! while a consumer holds it. Both are counted in [`SubscriptionStats`] and cost neither permits nor
//! reads. These times use the wall clock, so adjusting it changes which messages are due.
//!
//! Exclusive and Failover subscriptions ignore delivery times unless their consumers ask for
//! [`SubscribeBuilder::delayed_delivery`].
//!
//! # Dead letters
//!
//! With [`Policy::dead_letter`], an entry that is [rejected](Delivery::reject) or redelivered too
//! often is copied to a dead-letter topic, `<topic>-<subscription>-DLQ` by default. The copy's
//! [`Entry::properties`] record its origin and the reason. The original is acknowledged once the copy
//! is durable, so a crash can duplicate a dead letter but cannot lose it.
//!
//! # Warnings
//!
//! The engine counts likely mistakes in its [metrics](Engine::metrics), and logs each through
//! `tracing` at most once a minute per topic or subscription.
//!
//! | Warning | Remedy |
//! |---|---|
//! | [`Warning::RedeliveryLoop`] | [`SubscribeBuilder::redelivery_backoff`] |
//! | [`Warning::DelayIgnored`] | [`SubscribeBuilder::delayed_delivery`] |
//! | [`Warning::NoSubscription`] | [`Topic::create_subscription`] |
//! | [`Warning::SeekOutOfRange`] | [`Policy::retention`] |
//! | [`Warning::ReaderOvertaken`] | [`Policy::retention`], or [`ReaderBuilder::fail_on_gap`] |
//!
//! # Threads
//!
//! Each topic belongs to one [shard](Builder::shards), a thread named `pelton-shard-N`. Handles
//! communicate with shards through ring buffers. On a memory topic, a message usually goes from its
//! producer straight to the consumers, within limits that the shard has set, and the shard accounts
//! for it afterwards.
//!
//! - [`Engine`] and [`Topic`] can be shared between threads.
//! - [`Producer`] and [`Consumer`] take `&mut self`. Open one for each thread, or clone a
//!   [`SharedProducer`].
//! - [`Delivery`], [`Receipt`] and [`Pending`] can be sent to other threads.
//!
//! ## Forks
//!
//! A forked child has none of the engine's threads. Its copies of the engine and of all handles are
//! closed, and fail with a `Forked` error; a receipt that was pending is [`ReceiptError::Unknown`].
//! Dropping them does not affect the parent. The child may open an engine of its own.
//!
//! # Blocking and async calls
//!
//! Blocking calls spin briefly and then park the thread ([`Builder::waiting`]). In async code, use
//! their counterparts, which work with any executor:
//!
//! | Blocking | Async |
//! |---|---|
//! | `open`, `seek` and other requests | `begin`, `begin_seek` and so on, which return [`Pending`] |
//! | [`Producer::send`] | [`Producer::send_async`] |
//! | [`Producer::send_batch`] | [`Producer::send_batch_async`] |
//! | [`Producer::flush`] | [`Producer::flush_async`] |
//! | [`Producer::request`] | [`Producer::request_async`] |
//! | [`Receipt::wait`] | `receipt.await` |
//! | [`Consumer::recv`], [`Consumer::recv_message`] | [`Consumer::recv_async`], [`Consumer::recv_message_async`] |
//! | [`Engine::shutdown`] | [`Engine::begin_shutdown`] |
//!
//! Dropping one of these futures, or reaching a timeout, never loses a message or leaks a handle. A
//! send that is dropped before it completes has sent nothing.
//!
//! A thread that runs a shard cannot wait for it. Inside a handler, and on the thread that owns a
//! [`Driver`], a call that would block returns a `WouldBlock` error instead, and has done
//! nothing. Only `close`, which consumes its handle, still closes it.
//!
//! ## Cooperative yielding
//!
//! A loop of async sends or receives does not starve other tasks, even if it never has to wait.
//! After 128 operations on a thread, or sooner once 50 µs have passed, the next one wakes its task
//! and returns `Pending`. So a single poll cannot tell whether an entry is available; use
//! [`Consumer::try_recv`] for that.
//!
//! # Feature flags
//!
//! - `stream`: implements `futures_core::Stream` for [`Consumer`] and [`PartitionedConsumer`].
//! - `server`: the module `server`, which serves the engine to Pulsar clients and over HTTP.
//! - `cluster`: the module `cluster`, which runs two engines as an active/standby pair.
//! - `usdt`: probes for bpftrace and perf.
#![forbid(unsafe_code)]

mod atomic;
mod consumer;
mod context;
mod coop;
mod crowd;
mod eager;
mod engine;
mod error;
mod link;
mod message;
mod ownership;
mod pending;
mod port;
mod producer;
mod reply;
mod shards;
mod topic;
mod wait;

#[cfg(feature = "cluster")]
pub mod cluster;
#[cfg(feature = "server")]
pub mod server;

pub use atomic::{
    AtomicWriter, AtomicWriterBuilder, InvalidInput, StoredWrite, WRITE_OPERATIONS_MAX, Write,
    WriteReceipt,
};
pub use consumer::{
    Consumer, Delivery, Entry, HandlerDelivery, HandlerGuard, IntoMessages, LastPosition, OnDrop,
    Reader, ReaderBuilder, ReceivedMessage, Recv, Select, Stage, StageBuilder, StageDelivery,
    SubscribeBuilder, WINDOW_MESSAGES_MAX,
};
pub use engine::{
    Balance, Builder, Driver, Engine, EngineMetrics, EngineStats, PROMETHEUS_CONTENT_TYPE,
    Simulation,
};
pub use error::{
    AckError, BalanceError, DeleteError, ForwardError, GrantError, LookupError, PauseError,
    PolicyError, PositionError, ProducerError, RateError, ReceiptError, RecvError, ReplyError,
    ReturnError, SelectError, SendError, StageError, StatsError, SubscribeError, TerminateError,
    TopicError, TrySendError, WriteError, WriterError,
};
pub use message::{ID_BYTES_MAX, KEY_BYTES_MAX, MESSAGE_HEADER_BYTES, Message, Messages, key_hash};
pub use pending::Pending;
pub use producer::{
    Claim, Forwarder, PendingReply, Producer, ProducerBuilder, QUEUE_ENTRIES_MAX, Receipt,
    SharedProducer,
};
pub use reply::{Reply, ReplyTo};
pub use topic::{
    Letters, PartitionedConsumer, PartitionedProducer, PartitionedTopic, Topic, TopicBuilder,
};

pub use pelton_codec::{DECODED_BYTES_MAX, DecodeError, MessageProperties};
/// Load-balancing strategies and their parameters.
pub use pelton_shard::balance as strategy;
pub use pelton_shard::broker::flow::{DispatchRate, ScopeKind as LimitScope, Unit as LimitUnit};
pub use pelton_shard::broker::keys::KeyRange;
pub use pelton_shard::broker::storage::{Durability, Position};
pub use pelton_shard::broker::{
    BacklogPolicy, BacklogQuota, Backoff, BrokerStats, Cancellation, CapScope, ConsumerStats,
    DeadLetter, DeadlineAction, DeduplicationLimits, Explanation, FastPath, InitialPosition,
    KeyStats, MESSAGES_PER_ENTRY_MAX, MemoryPart, Obstacle, PausedBy, Policy, ProducerAccess,
    Properties, Reason, ReceiveFallback, Retention, SeekTo, SendFallback, StorageStats,
    SubscriptionKind, SubscriptionPath, SubscriptionStats, Timestamps, Tokens, TopicStats,
    TopicSummary, Waited, Why,
};
// The machine baselines of `pelton bench`.
#[doc(hidden)]
pub use pelton_shard::limits;
pub use pelton_shard::metrics::{self, ShardMetrics, Warning};
pub use pelton_shard::port::memory::MemoryStats;
pub use pelton_shard::port::{CloseReason, MoveError, MoveRecord, ShardStats, Verdict};
pub use pelton_shard::{
    Activity, BackupError, BackupReport, Clock, DiskChoice as Disk, DiskOperation, DiskReport,
    Fact, FactVerdict, FailureKind, Fault, HostReport, HotSpot, Idle, LongTurn, ManualClock,
    OpenError, Outlook, SHARDS_MAX, ShardHealth, ShardReport, ShutdownReport, Span, TopicMove,
    TopicMoved, Trace, TurnWork, Unhealthy, Work, host_report, inspect, repair,
};
