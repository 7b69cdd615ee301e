//! Requests that know the type of their reply.

use std::pin::Pin;
use std::sync::Weak;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use pelton_broker::storage::{Durability, Position, ReserveBlocks};
use pelton_broker::{
    BacklogCount, BrokerStats, Cancellation, ConsumerId, Entries, Explanation, FoundTopic,
    InitialPosition, LastPosition, Letter, NamedOp, OpenProducer, OpenedProducer, Paged, Policy,
    Reply, Request, RequestError, Retries, ShardOp, SkipPlan, SkipTo, StorageStats, Subscribe,
    SubscriptionOp, TopicId, TopicMemory, TopicOp, TopicStats, TopicSummary, WriterState,
};

use crate::port::{Control, NoReply, Ports, PushError, ReplyFrom, RequestResult, ShardHandle};

/// A request, and the conversion of its reply to a `T`. A plain [`Request`] converts into a call that
/// returns the [`Reply`] itself.
#[derive(Debug)]
pub struct ShardCall<T> {
    request: Request,
    ports: Ports,
    unpack: Unpack<T>,
}

/// Returns a reply of another kind as the error.
type Unpack<T> = fn(Reply) -> Result<T, Box<Reply>>;

/// The future result of a [`ShardCall`].
#[derive(Debug)]
pub struct CallReply<T> {
    receiver: ReplyFrom<RequestResult>,
    unpack: Unpack<T>,
}

/// The failure of a [`ShardCall`].
#[derive(Debug)]
pub enum CallError {
    /// The broker refused the request.
    Refused(RequestError),
    /// The shard stopped.
    NoReply,
    /// The reply does not belong to the request, which is a bug.
    Unexpected(Box<Reply>),
}

/// The result of [`ShardCall::topic_stats`].
#[derive(Debug)]
pub struct TopicReport {
    /// The shard that owns the topic.
    pub shard: u32,
    /// The statistics.
    pub stats: TopicStats,
}

/// Builds a call from a request, the pattern of its reply and the value to return.
macro_rules! call {
    ($request:expr, $reply:pat => $value:expr) => {
        ShardCall {
            request: $request,
            ports: Ports::None,
            unpack: |reply| match reply {
                $reply => Ok($value),
                other => Err(Box::new(other)),
            },
        }
    };
}

impl From<Request> for ShardCall<Reply> {
    fn from(request: Request) -> Self {
        ShardCall {
            request,
            ports: Ports::None,
            unpack: Ok,
        }
    }
}

impl ShardCall<()> {
    /// Sends [`NamedOp::Find`].
    #[must_use]
    pub fn find_topic(name: String) -> ShardCall<Box<FoundTopic>> {
        call!(Request::Named(name, NamedOp::Find), Reply::Found(found) => found)
    }

    /// Sends [`NamedOp::PrepareDelete`].
    #[must_use]
    pub fn prepare_delete(name: String) -> ShardCall<Box<FoundTopic>> {
        call!(Request::Named(name, NamedOp::PrepareDelete), Reply::Found(found) => found)
    }

    /// Sends [`Request::open_topic`].
    #[must_use]
    pub fn open_topic(name: String, durability: Durability) -> ShardCall<TopicId> {
        ShardCall::create_topic(Request::open_topic(name, durability))
    }

    /// Sends a request with [`NamedOp::Create`].
    #[must_use]
    pub fn create_topic(request: Request) -> ShardCall<TopicId> {
        call!(request, Reply::Topic(id) => id)
    }

    /// Sends [`Request::OpenProducer`].
    #[must_use]
    pub fn open_producer(request: OpenProducer, ports: Ports) -> ShardCall<OpenedProducer> {
        let call = call!(request.into(), Reply::Producer(opened) => opened);
        ShardCall { ports, ..call }
    }

    /// Sends [`Request::Subscribe`].
    #[must_use]
    pub fn subscribe(request: Subscribe, ports: Ports) -> ShardCall<ConsumerId> {
        let call = call!(request.into(), Reply::Consumer(id) => id);
        ShardCall { ports, ..call }
    }

    /// Sends [`TopicOp::Policy`].
    #[must_use]
    pub fn policy(topic: TopicId) -> ShardCall<Policy> {
        call!(Request::Topic(topic, TopicOp::Policy), Reply::Policy(policy) => *policy)
    }

    /// Sends [`TopicOp::ReplacePolicy`]. Returns the current policy if it was not `expected`.
    #[must_use]
    pub fn replace_policy(
        topic: TopicId,
        expected: Policy,
        policy: Policy,
    ) -> ShardCall<Option<Policy>> {
        let replace = TopicOp::ReplacePolicy {
            expected: Box::new(expected),
            policy: Box::new(policy),
        };
        ShardCall {
            request: Request::Topic(topic, replace),
            ports: Ports::None,
            unpack: |reply| match reply {
                Reply::Done => Ok(None),
                Reply::Policy(current) => Ok(Some(*current)),
                other => Err(Box::new(other)),
            },
        }
    }

    /// Sends [`TopicOp::Stats`].
    #[must_use]
    pub fn topic_stats(topic: TopicId) -> ShardCall<TopicReport> {
        call!(
            Request::Topic(topic, TopicOp::Stats),
            Reply::TopicStats { shard, stats } => TopicReport { shard, stats: *stats }
        )
    }

    /// Sends [`TopicOp::Explain`].
    #[must_use]
    pub fn explain(topic: TopicId) -> ShardCall<Vec<Explanation>> {
        call!(Request::Topic(topic, TopicOp::Explain), Reply::Explain(all) => all)
    }

    /// Sends [`TopicOp::BytesAfter`].
    #[must_use]
    pub fn bytes_after(topic: TopicId, after: Option<Position>) -> ShardCall<u64> {
        call!(Request::Topic(topic, TopicOp::BytesAfter(after)), Reply::Bytes(bytes) => bytes)
    }

    /// Sends [`TopicOp::CompactedSize`]. Returns the entries and their bytes.
    #[must_use]
    pub fn compacted_size(topic: TopicId, last: Position) -> ShardCall<(u64, u64)> {
        let request = Request::Topic(topic, TopicOp::CompactedSize(last));
        call!(request, Reply::Size(entries, bytes) => (entries, bytes))
    }

    /// Sends [`TopicOp::PublishTime`].
    #[must_use]
    pub fn publish_time(topic: TopicId, of: InitialPosition) -> ShardCall<Option<u64>> {
        call!(Request::Topic(topic, TopicOp::PublishTime(of.into())), Reply::Time(ms) => ms)
    }

    /// Sends [`TopicOp::ReadCompacted`].
    #[must_use]
    pub fn read_compacted(topic: TopicId, from: Option<Position>) -> ShardCall<Entries> {
        let request = Request::Topic(topic, TopicOp::ReadCompacted { from });
        call!(request, Reply::Entries(entries) => *entries)
    }

    /// Sends [`SubscriptionOp::ReadBacklog`].
    #[must_use]
    pub fn read_backlog(
        topic: TopicId,
        name: &str,
        from: Option<Position>,
        most: u32,
        key_hash: Option<u32>,
    ) -> ShardCall<Entries> {
        let op = SubscriptionOp::ReadBacklog {
            from,
            most,
            key_hash,
        };
        call!(Request::Subscription(topic, name.to_owned(), op), Reply::Entries(it) => *it)
    }

    /// Sends [`SubscriptionOp::RetryNow`]. Returns the entries that are due now, and where to continue.
    #[must_use]
    pub fn retry_now(
        topic: TopicId,
        name: &str,
        retries: Retries,
    ) -> ShardCall<(u64, Option<Position>)> {
        let request =
            Request::Subscription(topic, name.to_owned(), SubscriptionOp::RetryNow(retries));
        call!(request, Reply::Retried { entries, next } => (entries, next))
    }

    /// Sends [`SubscriptionOp::TakeBack`].
    pub(crate) fn take_back(topic: TopicId, name: &str, letters: Vec<Letter>) -> ShardCall<usize> {
        let op = SubscriptionOp::TakeBack(letters);
        call!(Request::Subscription(topic, name.to_owned(), op), Reply::Letters(it) => it)
    }

    /// Sends [`SubscriptionOp::PlanSkip`].
    #[must_use]
    pub fn plan_skip(
        topic: TopicId,
        name: String,
        to: SkipTo,
        after: Option<Position>,
    ) -> ShardCall<SkipPlan> {
        let request = Request::Subscription(topic, name, SubscriptionOp::PlanSkip { to, after });
        call!(request, Reply::SkipPlan(plan) => plan)
    }

    /// Sends [`SubscriptionOp::CountBacklog`].
    #[must_use]
    pub fn count_backlog(
        topic: TopicId,
        name: String,
        from: Option<Position>,
    ) -> ShardCall<BacklogCount> {
        let request = Request::Subscription(topic, name, SubscriptionOp::CountBacklog { from });
        call!(request, Reply::BacklogCount(count) => *count)
    }

    /// Sends [`SubscriptionOp::LastPosition`].
    #[must_use]
    pub fn last_position(topic: TopicId, name: String) -> ShardCall<LastPosition> {
        let request = Request::Subscription(topic, name, SubscriptionOp::LastPosition);
        call!(request, Reply::LastPosition(last) => last)
    }

    /// See [`TopicOp::AddWriter`].
    pub fn add_writer(topic: TopicId, writer: Weak<WriterState>) -> ShardCall<u32> {
        let request = Request::Topic(topic, TopicOp::AddWriter(writer));
        call!(request, Reply::Shard(shard) => shard)
    }

    /// See [`SubscriptionOp::Cancel`].
    pub fn cancel_entry(
        topic: TopicId,
        name: String,
        position: Position,
    ) -> ShardCall<Cancellation> {
        let request = Request::Subscription(topic, name, SubscriptionOp::Cancel(position));
        call!(request, Reply::Cancellation(result) => result)
    }

    /// Sends [`TopicOp::Reserve`].
    #[must_use]
    pub fn reserve(topic: TopicId, bytes: u64, blocks: ReserveBlocks) -> ShardCall<u64> {
        call!(Request::Topic(topic, TopicOp::Reserve(bytes, blocks)), Reply::Bytes(missing) => missing)
    }

    /// Sends [`ShardOp::StatsPage`].
    #[must_use]
    pub fn stats_page(after: String, is_scrape: bool) -> ShardCall<Paged<BrokerStats>> {
        let op = ShardOp::StatsPage { after, is_scrape };
        call!(Request::Shard(op), Reply::StatsPage(page) => *page)
    }

    pub(super) fn names_page(after: String) -> ShardCall<Paged<Vec<String>>> {
        call!(Request::Shard(ShardOp::NamesPage { after }), Reply::NamesPage(page) => page)
    }

    pub(super) fn summaries_page(after: String) -> ShardCall<Paged<Vec<TopicSummary>>> {
        call!(Request::Shard(ShardOp::SummariesPage { after }), Reply::SummariesPage(page) => page)
    }

    pub(super) fn explain_page(after: String) -> ShardCall<Paged<Vec<Explanation>>> {
        call!(Request::Shard(ShardOp::ExplainPage { after }), Reply::ExplainPage(page) => page)
    }

    pub(super) fn memory_page(after: String) -> ShardCall<Paged<TopicMemory>> {
        call!(Request::Shard(ShardOp::MemoryPage { after }), Reply::MemoryPage(page) => page)
    }

    pub(super) fn storage_stats() -> ShardCall<StorageStats> {
        call!(Request::Shard(ShardOp::StorageStats), Reply::StorageStats(stats) => *stats)
    }
}

impl<T> ShardCall<T> {
    /// Returns the request.
    #[must_use]
    pub fn request(&self) -> &Request {
        &self.request
    }

    /// Closes the handle that the request attaches in forked children.
    pub fn close_on_fork(&self) {
        self.ports.close_on_fork();
    }

    /// If the request attaches something, gives it a token and returns a maker of the request that
    /// undoes it.
    pub fn cancellation(&mut self) -> Option<Box<dyn Fn() -> Request + Send>> {
        static NEXT_TOKEN: AtomicU64 = AtomicU64::new(1);
        let new_token = || NEXT_TOKEN.fetch_add(1, Ordering::Relaxed);
        match &mut self.request {
            Request::OpenProducer(it) => {
                it.token = new_token();
                let (topic, op) = (it.topic, TopicOp::CancelOpen(it.token));
                Some(Box::new(move || Request::Topic(topic, op.clone())))
            }
            Request::Subscribe(it) => {
                it.token = new_token();
                let (topic, name) = (it.topic, it.subscription.clone());
                let op = SubscriptionOp::CancelSubscribe(it.token);
                Some(Box::new(move || {
                    Request::Subscription(topic, name.clone(), op.clone())
                }))
            }
            _ => None,
        }
    }

    /// Returns the item for the control lane and its reply, for callers that wait while the lane is
    /// full.
    #[must_use]
    pub fn into_control(self) -> (Control, CallReply<T>) {
        let (control, receiver) = Control::request(self.request, self.ports);
        let unpack = self.unpack;
        (control, CallReply { receiver, unpack })
    }
}

impl<T> CallReply<T> {
    /// Takes the result if it has arrived.
    #[must_use]
    pub fn try_take(&self) -> Option<Result<T, CallError>> {
        Some(self.unpack(self.receiver.try_take().transpose()?))
    }

    /// Takes the result, or registers `waker`.
    pub fn poll(&self, waker: &Waker) -> Poll<Result<T, CallError>> {
        self.receiver.poll(waker).map(|reply| self.unpack(reply))
    }

    fn unpack(&self, reply: Result<RequestResult, NoReply>) -> Result<T, CallError> {
        let reply = reply.map_err(|NoReply| CallError::NoReply)?;
        (self.unpack)(reply.map_err(CallError::Refused)?).map_err(CallError::Unexpected)
    }
}

impl<T> Future for CallReply<T> {
    type Output = Result<T, CallError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        CallReply::poll(&self, context.waker())
    }
}

impl ShardHandle {
    /// Sends a request at once, through the overflow queue if the lane is full. Dropping the result
    /// does not cancel the request.
    pub fn call<T>(&self, call: impl Into<ShardCall<T>>) -> CallReply<T> {
        let (control, reply) = call.into().into_control();
        self.send_control(control);
        reply
    }

    /// Sends an item, through the overflow queue if the lane is full. If the shard has stopped, the
    /// receiver of its reply reports [`NoReply`].
    pub fn send_control(&self, control: Control) {
        if let Err(PushError::Full(control)) = self.control(control) {
            let _stopped = self.keep_control(control);
        }
    }
}
