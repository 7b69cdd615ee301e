//! Sends requests and acks to shards, and handles full lanes.

use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use crate::error::Failure;
use crate::ownership::{Loss, Ownership};
use crate::pending::{Pending, is_blocking_call};
use crate::port::{
    Address, CallError, CallReply, ConsumerSignal, Control, Data, NamedOp, Owners, Ports,
    Precedence, Precedences, PushError, Request, Route, Settlement, ShardCall, ShardHandle,
    TopicId,
};
use crate::wait::WaitPolicy;

/// The shards of one engine, as its handles see them. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Shards {
    owners: Owners,
    wait: WaitPolicy,
    ownership: Arc<Ownership>,
    precedences: Arc<Precedences>,
}

/// The library's handles follow a migrated topic to its new shard.
impl Route for Shards {
    #[inline]
    fn shard(&self, home: impl FnOnce() -> u32) -> &ShardHandle {
        self.at(home())
    }
}

impl Shards {
    pub(crate) fn new(owners: Owners, wait: WaitPolicy, ownership: Ownership) -> Shards {
        Shards {
            precedences: Arc::new(owners.new_precedences()),
            owners,
            wait,
            ownership: Arc::new(ownership),
        }
    }

    pub(crate) fn ownership(&self) -> &Ownership {
        &self.ownership
    }

    #[inline]
    pub(crate) fn at(&self, index: u32) -> &ShardHandle {
        self.owners.at(index)
    }

    /// Returns the shard that owns `topic`, or would own it once created.
    pub(crate) fn owner_of(&self, topic: &str) -> &ShardHandle {
        self.owners.of(topic)
    }

    /// See [`Owners::first_of`].
    pub(crate) fn first_of(&self, topic: TopicId) -> &ShardHandle {
        self.owners.first_of(topic)
    }

    #[inline]
    pub(crate) fn wait_policy(&self) -> WaitPolicy {
        self.wait
    }

    pub(crate) fn is_same_engine(&self, other: &Shards) -> bool {
        Arc::ptr_eq(&self.ownership, &other.ownership)
    }

    /// Returns `None` in a forked child, where the table may be locked for good.
    pub(crate) fn precedences(&self) -> Option<&Precedences> {
        (!self.wait.is_forked()).then_some(&self.precedences)
    }

    /// Makes later sends wait for `request`, if it decides what becomes of them. `topic` is that of
    /// the consumer, if the request addresses one.
    fn precede(&self, request: &Request, topic: Option<TopicId>) -> Precedence {
        let is_needed = request.handling().precedes_sends && !is_blocking_call();
        match (self.precedences().filter(|_| is_needed), request.address()) {
            (Some(all), Address::Topic(topic)) => all.begin(topic),
            (Some(all), Address::Shard) => all.begin_all(),
            (Some(all), _) => topic.map(|it| all.begin(it)).unwrap_or_default(),
            (None, _) => Precedence::default(),
        }
    }

    /// Sends a request, and converts its result with `finish`.
    pub(crate) fn request<R: 'static, T: 'static>(
        &self,
        shard: &ShardHandle,
        call: impl Into<ShardCall<R>>,
        finish: impl FnOnce(Result<R, Failure>) -> T + Send + 'static,
    ) -> Pending<T> {
        let (shards, reply) = (self.clone(), self.send(shard, call.into()));
        let mut finish = Some(finish);
        Pending::new(self.wait, move |waker| {
            let result = shards.poll(reply.as_ref(), waker)?;
            finish.take().map(|finish| finish(result))
        })
    }

    /// Sends a request, unless this engine is a standby that refuses it.
    ///
    /// This and [`Shards::poll`] are separate from [`Shards::request`], so that they are compiled
    /// once for each type of reply, and not for each caller.
    #[inline(never)]
    fn send<R>(&self, shard: &ShardHandle, call: ShardCall<R>) -> Option<CallReply<R>> {
        // The standby of a pair refuses requests with `NotOwner`, except those that open a topic or
        // a producer. A program can thus set up its handles, and gets the error where it sends or
        // subscribes.
        let opens = matches!(
            call.request(),
            Request::Named(_, NamedOp::Find | NamedOp::Create { .. }) | Request::OpenProducer(_)
        );
        if self.ownership.is_standby() && !opens {
            return None;
        }
        let precedence = self.precede(call.request(), None);
        let (mut control, reply) = call.into_control();
        control.set_precedence(precedence);
        shard.send_control(control);
        Some(reply)
    }

    /// Takes the result of [`Shards::send`], or registers `waker` if one is given.
    #[inline(never)]
    fn poll<R>(
        &self,
        reply: Option<&CallReply<R>>,
        waker: Option<&Waker>,
    ) -> Option<Result<R, Failure>> {
        let result = match (reply, waker) {
            (None, _) => return Some(Err(Failure::Lost(Loss::NotOwner))),
            (Some(reply), None) => reply.try_take()?,
            (Some(reply), Some(waker)) => match reply.poll(waker) {
                Poll::Ready(result) => result,
                Poll::Pending => return None,
            },
        };
        Some(result.map_err(|it| self.failure(it)))
    }

    /// Returns the cause of a failed request.
    pub(crate) fn failure(&self, error: CallError) -> Failure {
        match self.wait.is_forked() {
            true => Failure::Forked,
            false => self.ownership.loss().map_or(error.into(), Failure::Lost),
        }
    }

    /// Sends a request whose reply carries no value.
    pub(crate) fn command<E: 'static>(
        &self,
        shard: &ShardHandle,
        request: Request,
        to_error: impl FnOnce(Failure) -> E + Send + 'static,
    ) -> Pending<Result<(), E>> {
        self.request(shard, request, |result| result.map(drop).map_err(to_error))
    }

    /// Pushes into the data lane. If the lane is full, this waits, or uses the overflow queue on a
    /// thread that must not block. The item is discarded if the shard has stopped.
    pub(crate) fn push(&self, shard: &ShardHandle, data: Data) {
        if let Err(PushError::Full(data)) = shard.data(data) {
            self.retry(shard, data);
        }
    }

    /// Lets dispatch go on after the last gap of the pool or handler that has this `signal`.
    #[cold]
    pub(crate) fn pass_gap(&self, signal: &ConsumerSignal) {
        if let Some((id, _)) = signal.last_gap() {
            self.push(self.at(signal.home()), Data::new(id, Settlement::PassGap));
        }
    }

    /// Sends a close request to the topic's `owner` without waiting for its reply. Later sends to
    /// `topic` wait for the close of a consumer.
    ///
    /// If the topic migrated meanwhile, sends it to the new shard too, so that a later open cannot
    /// overtake it while it is being forwarded.
    pub(crate) fn detach<'s>(
        &self,
        topic: impl Into<Option<TopicId>> + Copy,
        owner: impl Fn() -> &'s ShardHandle,
        request: impl Fn() -> Request,
    ) {
        loop {
            let (shard, request) = (owner(), request());
            let precedence = self.precede(&request, topic.into());
            let (mut control, _reply) = Control::request(request, Ports::None);
            control.set_precedence(precedence);
            shard.send_control(control);
            if owner().index() == shard.index() {
                return;
            }
        }
    }

    /// Retries with backoff, because lanes do not signal free space.
    #[cold]
    fn retry(&self, shard: &ShardHandle, mut data: Data) {
        if !self.wait.may_block() {
            return drop(shard.keep_data(data));
        }
        for attempt in 0u32.. {
            match attempt {
                0..100 => std::hint::spin_loop(),
                100..200 => std::thread::yield_now(),
                // A shard drains a full lane of 16,384 items in about a millisecond.
                #[expect(
                    clippy::disallowed_methods,
                    reason = "parking panics in a thread's exit"
                )]
                _ => std::thread::sleep(Duration::from_micros(100)),
            }
            match shard.data(data) {
                Ok(()) | Err(PushError::Closed(_)) => return,
                Err(PushError::Full(returned)) => data = returned,
            }
        }
    }
}
