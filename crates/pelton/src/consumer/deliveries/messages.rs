//! The iterator and the stream of messages, which all receivers share.

use std::future::poll_fn;
use std::task::{Context, Poll};

use crate::consumer::ReceivedMessage;
use crate::error::RecvError;

pub(crate) type Received = Result<ReceivedMessage, RecvError>;

/// Turns the result of a receive into an item, and notes if the receiver has nothing more to give. An error
/// that lasts would be yielded without end.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(crate) fn to_item(received: Received, is_over: &mut bool) -> Option<Received> {
    *is_over = received.as_ref().is_err_and(|it| !it.is_passing());
    match received {
        Err(RecvError::EndOfTopic { .. } | RecvError::Stopped { .. }) => None,
        item => Some(item),
    }
}

#[inline]
pub(crate) fn iterate(mut receive: impl FnMut() -> Received) -> impl Iterator<Item = Received> {
    let mut is_over = false;
    std::iter::from_fn(
        #[cfg_attr(not(debug_assertions), inline(always))]
        move || match is_over {
            true => None,
            false => to_item(receive(), &mut is_over),
        },
    )
}

/// A receiver that can become a [`MessageStream`]. This trait is sealed.
pub trait MessageSource: Sealed {}

impl<T: Sealed> MessageSource for T {}

#[expect(unnameable_types, reason = "seals `MessageSource`")]
pub trait Sealed {
    type Item;

    /// Polls for the next item. Sets `is_over` if it must not be polled again.
    fn poll_item(
        &mut self,
        context: &mut Context<'_>,
        is_over: &mut bool,
    ) -> Poll<Option<Self::Item>>;

    /// Called when the stream gives the receiver back.
    fn end_stream(&mut self) {}
}

/// The async form of [`Consumer::messages`](crate::Consumer::messages), with the same items and the same end.
/// Returned by the `into_message_stream` of each receiver.
///
/// It works on any executor. With the feature `stream`, it implements `futures_core::Stream`.
///
/// # Examples
/// ```
/// # let (engine, mut driver) = pelton::Engine::in_memory().open_driven()?;
/// # driver.run_until(async {
/// # let topic = engine.topic("orders").begin().await?;
/// let mut messages = topic.subscribe("billing").begin().await?.into_message_stream();
/// topic.sender().begin().await?.store_async("order 1").await?;
/// topic.begin_terminate().await?;
///
/// while let Some(message) = messages.next().await {
///     message?.ack();
/// }
/// messages.into_inner().close_async().await?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
#[must_use = "a stream does nothing until it is polled"]
pub struct MessageStream<R> {
    receiver: R,
    is_over: bool,
}

impl<R: MessageSource> MessageStream<R> {
    pub(crate) fn new(receiver: R) -> Self {
        MessageStream {
            receiver,
            is_over: false,
        }
    }

    /// Returns the next item, or `None` at the end.
    ///
    /// # Cancel safety
    /// This method is cancel safe: a message is removed only by the poll that returns it.
    pub async fn next(&mut self) -> Option<R::Item> {
        poll_fn(|context| self.poll(context)).await
    }

    /// Borrows the receiver, for example to flush its acks.
    pub fn get_mut(&mut self) -> &mut R {
        &mut self.receiver
    }

    /// Returns the receiver, which continues with the next message.
    pub fn into_inner(mut self) -> R {
        self.receiver.end_stream();
        self.receiver
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<R::Item>> {
        match self.is_over {
            true => Poll::Ready(None),
            false => self.receiver.poll_item(context, &mut self.is_over),
        }
    }
}

// No field is structurally pinned.
impl<R> Unpin for MessageStream<R> {}

#[cfg(feature = "stream")]
impl<R: MessageSource> futures_core::Stream for MessageStream<R> {
    type Item = R::Item;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<R::Item>> {
        self.poll(context)
    }
}
