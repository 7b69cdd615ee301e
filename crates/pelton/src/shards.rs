//! Sends requests and acks to shards, and handles full lanes.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use crate::error::Failure;
use crate::ownership::{Loss, Ownership};
use crate::pending::{Outgoing, Pending};
use crate::port::{
    CallError, Control, Data, NamedOp, Owners, Ports, PushError, Request, Route, ShardCall,
    ShardHandle,
};
use crate::wait::WaitPolicy;

/// The shards of one engine, as its handles see them. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Shards {
    owners: Owners,
    wait: WaitPolicy,
    ownership: Arc<Ownership>,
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

    #[inline]
    pub(crate) fn wait_policy(&self) -> WaitPolicy {
        self.wait
    }

    /// Sends a request, and converts its result with `finish`.
    pub(crate) fn request<R: 'static, T: 'static>(
        &self,
        shard: &ShardHandle,
        call: impl Into<ShardCall<R>>,
        finish: impl FnOnce(Result<R, Failure>) -> T + Send + 'static,
    ) -> Pending<T> {
        let call = call.into();
        // A standby opens handles, so that a program gets `NotOwner` where it sends or subscribes.
        let opens = matches!(
            call.request(),
            Request::Named(_, NamedOp::Find | NamedOp::Create { .. }) | Request::OpenProducer(_)
        );
        let is_refused = self.ownership.is_standby() && !opens;
        let shards = self.clone();
        let (control, reply) = call.into_control();
        let mut outgoing = (!is_refused).then(|| Outgoing::new(shard.clone(), control));
        let mut finish = Some(finish);
        Pending::new(self.wait, move |waker| {
            let take_reply = || match waker.map(|waker| reply.poll(waker)) {
                Some(Poll::Ready(result)) => Some(result),
                Some(Poll::Pending) => None,
                None => reply.try_take(),
            };
            let result = match &mut outgoing {
                Some(it) => it
                    .poll(waker, CallError::NoReply, take_reply)?
                    .map_err(|error| shards.failure(error)),
                None => Err(Failure::Lost(Loss::NotOwner)),
            };
            finish.take().map(|finish| finish(result))
        })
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
            self.retry(
                data,
                |data| shard.data(data),
                |data| drop(shard.keep_data(data)),
            );
        }
    }

    /// Sends a close request to the topic's `owner` without waiting for its reply. A full lane is
    /// handled as in [`Shards::push`].
    ///
    /// If the topic migrated meanwhile, sends it to the new shard too, so that a later open cannot
    /// overtake it while it is being forwarded.
    #[expect(clippy::result_large_err, reason = "a full lane returns the item")]
    pub(crate) fn detach<'s>(
        &self,
        owner: impl Fn() -> &'s ShardHandle,
        request: impl Fn() -> Request,
    ) {
        loop {
            let shard = owner();
            let (control, _reply) = Control::request(request(), Ports::None);
            if let Err(PushError::Full(control)) = shard.control(control) {
                self.retry(
                    control,
                    |control| shard.control(control),
                    |control| drop(shard.keep_control(control)),
                );
            }
            if owner().index() == shard.index() {
                return;
            }
        }
    }

    /// Retries with backoff, because lanes do not signal free space.
    #[cold]
    fn retry<T>(
        &self,
        mut item: T,
        push: impl Fn(T) -> Result<(), PushError<T>>,
        overflow: impl FnOnce(T),
    ) {
        if !self.wait.may_block() {
            return overflow(item);
        }
        for attempt in 0u32.. {
            match attempt {
                0..100 => std::hint::spin_loop(),
                100..200 => std::thread::yield_now(),
                // A shard drains a full lane of 16,384 items in about a millisecond.
                _ => std::thread::park_timeout(Duration::from_micros(100)),
            }
            match push(item) {
                Ok(()) | Err(PushError::Closed(_)) => return,
                Err(PushError::Full(returned)) => item = returned,
            }
        }
    }
}
