//! Threads, blocking and async calls, and running the engine in your own event loop.
//!
//! An engine normally starts its own threads. [`Builder::open_driven`] returns a [`Driver`] instead,
//! which runs the engine on the thread that calls it.
//!
//! # Threads
//!
//! Each topic belongs to one [shard](Builder::shards), a thread named `pelton-shard-N`. Handles
//! communicate with shards through ring buffers. On a memory topic, a message usually goes from its
//! producer straight to the consumers, within limits that the shard has set, and the shard accounts
//! for it afterwards.
//!
//! - [`Engine`], [`Topic`] and [`Sender`] can be shared between threads.
//! - [`Producer`] and [`Consumer`] take `&mut self`. Open one for each thread, or use a
//!   [`Sender`] and clones of a [`SharedConsumer`].
//! - [`Delivery`], [`Receipt`] and [`Pending`] can be sent to other threads.
//!
//! ## Control before data
//!
//! A shard has a separate queue for requests, such as opening a topic or changing a limit, and
//! serves it first. So any request but [`Topic::terminate`] can overtake queued sends. None overtakes
//! the messages that a consumer has prefetched, which only a
//! [stop](SubscribeBuilder::stop_on) holds back.
//!
//! ## Threads that write
//!
//! On a busy durable topic, a thread in [`Sender::store`], [`Receipt::wait`] or `flush` writes its own
//! small messages to the disk instead of waking the shard for that. `send`, `try_send`, calls with a
//! timeout and async calls never do, so only the blocking ones can wait in the kernel for a stalled disk.
//!
//! A thread that is preempted or stuck in that write does not delay the sends of other threads. The shard
//! stores its messages in its place within about a second, which also bounds the delay that others can see
//! if several such threads are preempted at once.
//!
//! ## Preempted threads
//!
//! Sends, flushes, receives, acks and nacks are lock-free. A thread that is preempted within one
//! delays only the calls that need its own message, job or ack, and the one waiter that it is
//! waking. There are four exceptions:
//!
//! - If a worker is woken for a job and then preempted, that job waits until the worker runs or
//!   another job arrives.
//! - A burst of jobs first wakes one worker for each CPU, and at least two. If all of them are
//!   preempted, the shard wakes the rest within about 2 ms.
//! - Nacks, requests and the receives of a biased `Select` use queues that all threads share. A
//!   thread that is preempted while writing to one can delay other threads by up to about 2 ms. On
//!   a busy shard, that recurs each time the queue wraps around (256 requests or 16,384 nacks),
//!   until one lap after the thread has resumed.
//! - A move waits for up to 2 s for a thread that is sending a request, such as `flush_acks`, to the
//!   topic's old shard. Acks and requests for the moved topic wait with it, so that they stay in order.
//!
//! These operations can take a lock:
//!
//! - Allocating memory. A steady flow of sends, receives and acks does not allocate, but a flush or
//!   a wait can.
//! - Opening and closing handles, including a thread's first send through a `Sender`, and other
//!   requests.
//! - Passing work from a shard to the engine's other threads.
//!
//! ## Real-time priorities
//!
//! - The engine's threads inherit the scheduling policy of the thread that opens it, and workers
//!   that of the thread which calls `run`. To raise only the shards, find the threads named
//!   `pelton-shard-N` in `/proc/self/task` and use `chrt -f -p PRIORITY TID`.
//! - Give a shard a higher priority than any busy thread on its CPU. Otherwise a thread of any
//!   priority that waits for the shard, as a flush can, waits for those threads too.
//! - Set `idle` and `waiting` to `Idle::Park` if a real-time thread shares its CPU. Its brief spin
//!   would only delay the thread that it waits for.
//! - Use `Idle::Busy`, or a loop around a `try_` call, only on a CPU that the thread has to itself.
//!
//! ## Forks
//!
//! A forked child has none of the engine's threads. Its copies of the engine and of all handles are
//! closed, and fail with a `Forked` error; a receipt that was pending is [`ReceiptError::Unknown`].
//! Dropping them does not affect the parent. The child may open an engine of its own.
//!
//! In the child, acks and nacks do nothing, and `flush_acks` fails. A shutdown and a [`Driver`] do
//! nothing either, and the report lists the shards as running. An inherited delivery from a
//! [mapped tail](Builder::mapped_tail) may be dropped, but reading it panics.
//!
//! ## Closing and reopening
//!
//! Dropping a handle, or the [`Pending`] that opens it, closes it without waiting. Even so, a later
//! `open`, `unsubscribe` or `delete_topic` already sees it as closed, with two exceptions:
//!
//! - The entries in a dropped producer's queue are still published. An exclusive open, an open on a
//!   topic with deduplication and `delete_topic` wait for them. If the topic has no room for them for
//!   5 seconds, these calls behave as if the producer were still open.
//! - A handler's closure is dropped later, on its shard. Handles that it owns, such as forwarders,
//!   stay open until then. To wait for that, use `HandlerGuard::close`.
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
//! | [`Sender::send`], [`Sender::store`] | [`Sender::send_async`], [`Sender::store_async`] |
//! | [`Workers::run`](workers::Workers::run) | [`Workers::run_async`](workers::Workers::run_async) |
//! | [`Producer::send_batch`] | [`Producer::send_batch_async`] |
//! | [`Producer::flush`] | [`Producer::flush_async`] |
//! | [`Producer::request`] | [`Producer::request_async`] |
//! | [`Receipt::wait`] | `receipt.await` |
//! | [`Consumer::recv`], [`Consumer::recv_message`] | [`Consumer::recv_async`], [`Consumer::recv_message_async`] |
//! | [`Engine::shutdown`] | [`Engine::begin_shutdown`] |
//!
//! Dropping one of these futures, or reaching a timeout, never loses a message or leaks a handle. A
//! send that is dropped before it completes has sent nothing. A dropped `begin_partitioned` still
//! creates its partitions, and a dropped `close_async` closes its handle without waiting.
//!
//! On the fast path, the waker of an async consumer is called on the sender's thread.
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
//! [`Consumer::try_recv`] for that. All handles and async workers on a thread share this budget.

// For the links in the documentation above.
#[cfg(doc)]
use crate::*;

pub use crate::engine::Driver;

#[doc(inline)]
pub use pelton_shard::{Clock, Idle, SHARDS_MAX, ShardReport, Work};
