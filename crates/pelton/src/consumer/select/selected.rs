//! The messages of several consumers, as one iterator or stream.

use std::task::{Context, Poll, ready};

use super::selectable::{Selectable, Source, take_message};
use super::{Polled, to_result};
use crate::consumer::deliveries::messages::{MessageStream, Sealed, to_item};
use crate::consumer::{ReceivedMessage, Select, SharedConsumer};
use crate::error::Error;

type Selected = Result<(usize, ReceivedMessage), Error>;

impl Select {
    /// Merges the [messages](crate::Consumer::messages) of `consumers`, each with its consumer's index. A
    /// consumer leaves the list where its own iterator would end, and this one ends with the last.
    ///
    /// Pass `&mut consumers` to keep them afterwards.
    pub fn messages<C: Selectable>(
        mut self,
        consumers: impl IntoIterator<Item = C>,
    ) -> SelectedMessages<C> {
        self.distrust_list();
        let (indices, consumers) = consumers.into_iter().enumerate().unzip();
        SelectedMessages {
            select: self,
            consumers,
            indices,
        }
    }

    /// The async form of [`Select::messages`].
    pub fn into_message_stream<C: Selectable>(
        self,
        consumers: impl IntoIterator<Item = C>,
    ) -> MessageStream<SelectedMessages<C>> {
        MessageStream::new(self.messages(consumers))
    }
}

/// The iterator returned by [`Select::messages`].
#[derive(Debug)]
#[must_use = "an iterator does nothing until it is used"]
pub struct SelectedMessages<C: Selectable> {
    select: Select,
    /// Those that have not ended, and their places in the caller's list.
    consumers: Vec<C>,
    indices: Vec<usize>,
}

impl<C: Selectable> SelectedMessages<C> {
    /// Returns the item for a result, if it has one, and removes a consumer that has ended.
    fn accept(&mut self, (at, received): Polled<ReceivedMessage>) -> Option<Selected> {
        let (index, mut is_over) = (self.indices[at], false);
        let item = to_item(received, &mut is_over);
        if is_over {
            self.consumers.remove(at);
            self.indices.remove(at);
            self.select.distrust_list();
        }
        Some(to_result((index, item?)))
    }

    fn pools(&mut self) -> impl Iterator<Item = &mut SharedConsumer> {
        self.consumers
            .iter_mut()
            .filter_map(|it| match it.select_source() {
                Source::Pool(pool) => Some(pool),
                Source::Consumer(_) => None,
            })
    }
}

impl<C: Selectable> Iterator for SelectedMessages<C> {
    type Item = Selected;

    fn next(&mut self) -> Option<Selected> {
        let mut item = None;
        while item.is_none() && !self.consumers.is_empty() {
            let selected = self.select.wait(&mut self.consumers, None, take_message);
            item = self.accept(selected?);
        }
        item
    }
}

impl<C: Selectable> Sealed for SelectedMessages<C> {
    type Item = Selected;

    fn poll_item(&mut self, context: &mut Context<'_>, _: &mut bool) -> Poll<Option<Selected>> {
        let mut item = None;
        while item.is_none() && !self.consumers.is_empty() {
            let selected = ready!(self.select.poll_in_task(
                &mut self.consumers,
                context,
                take_message
            ));
            self.end_stream();
            item = self.accept(selected);
        }
        Poll::Ready(item)
    }

    fn end_stream(&mut self) {
        self.pools().for_each(SharedConsumer::end_stream);
    }
}

impl<C: Selectable> Drop for SelectedMessages<C> {
    fn drop(&mut self) {
        self.end_stream();
    }
}
