//! A consumer, or a clone of a pool, from which the program receives in steps.

use std::cell::{RefCell, RefMut};
use std::rc::Rc;
use std::sync::Arc;

use pelton::consumers::Select;
use pelton::{Consumer, Delivery, ReceivedMessage, RecvError, SharedConsumer};

use super::event::{How, Receiver, Seen};
use super::task::Task;
use crate::common::Wakes;

pub(super) enum Source {
    Consumer(Box<Consumer>),
    /// The subscription's pool, and perhaps its fallback.
    Pools(Vec<SharedConsumer>),
}

pub(super) enum Item {
    Entry(Delivery),
    Message(ReceivedMessage),
}

/// An item, with whether it is from the fallback.
type Received = Result<(bool, Item), RecvError>;

pub(super) struct Member {
    pub(super) by: Receiver,
    pub(super) partition: usize,
    /// The pool that it takes jobs from if it has no other.
    pub(super) fallback: Option<Receiver>,
    /// Whether its task is busy elsewhere, and does not poll the receive.
    pub(super) is_away: bool,
    /// Whether it has reached the end of a terminated topic.
    pub(super) has_ended: bool,
    by_message: bool,
    task: Option<Task<Received>>,
    /// It outlives a receive that is dropped.
    source: Rc<RefCell<Source>>,
}

impl Member {
    pub(super) fn new(by: Receiver, partition: usize, source: Source, by_message: bool) -> Member {
        Member {
            by,
            partition,
            fallback: None,
            is_away: false,
            has_ended: false,
            by_message,
            task: None,
            source: Rc::new(source.into()),
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.task.is_some() && !self.is_away
    }

    /// Returns whether its async receive has been woken, if it has one.
    pub(super) fn is_woken(&self) -> Option<bool> {
        self.task.as_ref().map(Task::is_woken)
    }

    pub(super) fn wakes(&self) -> Option<Arc<Wakes>> {
        self.task.as_ref().map(Task::wakes)
    }

    /// Drops any async receive, which has borrowed the source.
    pub(super) fn source(&mut self) -> RefMut<'_, Source> {
        (self.task, self.is_away) = (None, false);
        self.source.borrow_mut()
    }

    pub(super) fn consumer(&mut self) -> Option<RefMut<'_, Consumer>> {
        let is_pool = self.by.is_pool;
        let source = (!is_pool).then(|| self.source())?;
        RefMut::filter_map(source, |it| match it {
            Source::Consumer(it) => Some(&mut **it),
            Source::Pools(_) => None,
        })
        .ok()
    }

    pub(super) fn try_recv(&mut self) -> Option<Received> {
        let by_message = self.by_message;
        let item = match (&mut *self.source(), by_message) {
            (Source::Consumer(it), false) => it.try_recv().map(|it| it.map(Item::Entry)),
            (Source::Consumer(it), true) => it.try_recv_message().map(|it| it.map(Item::Message)),
            (Source::Pools(it), false) => it[0].try_recv().map(|it| it.map(Item::Entry)),
            (Source::Pools(it), true) => it[0].try_recv_message().map(|it| it.map(Item::Message)),
        };
        Some(item.transpose()?.map(|it| (false, it)))
    }

    /// Begins an async receive, unless one is pending.
    #[expect(
        clippy::await_holding_refcell_ref,
        reason = "there is one task at a time"
    )]
    pub(super) fn wait(&mut self) {
        let (source, by_message) = (Rc::clone(&self.source), self.by_message);
        let receive = async move {
            let item = match (&mut *source.borrow_mut(), by_message) {
                (Source::Consumer(it), false) => Item::Entry(it.recv_async().await?),
                (Source::Consumer(it), true) => Item::Message(it.recv_message_async().await?),
                (Source::Pools(all), _) if all.len() > 1 => {
                    return match Select::biased().recv_async(all).await {
                        Ok((index, job)) => Ok((index > 0, Item::Entry(job))),
                        Err(error) => Err(error.downcast_ref::<RecvError>().unwrap().clone()),
                    };
                }
                (Source::Pools(it), false) => Item::Entry(it[0].recv_async().await?),
                (Source::Pools(it), true) => Item::Message(it[0].recv_message_async().await?),
            };
            Ok((false, item))
        };
        self.task.get_or_insert_with(|| Task::new(receive));
    }

    pub(super) fn poll(&mut self) -> Option<Received> {
        self.is_away = false;
        let received = self.task.as_mut()?.poll(usize::MAX)?;
        self.task = None;
        Some(received)
    }
}

impl Item {
    pub(super) fn seen(&self) -> Seen {
        match self {
            Item::Entry(it) => Seen::entry(&it.entry()),
            Item::Message(it) => Seen::message(it),
        }
    }

    /// Returns the item if the attempt goes on. `index` is that of its last unacked message.
    pub(super) fn settle(mut self, how: How, index: u8) -> Option<Item> {
        match (&mut self, how) {
            (Item::Entry(it), How::AckPart) => it.ack_message(index.into()),
            (Item::Entry(it), How::Extend(time)) => it.extend_ack_timeout(time),
            (Item::Message(it), How::Extend(time)) => it.extend_ack_timeout(time),
            _ => {
                match (self, how) {
                    (Item::Entry(it), How::Ack) => it.ack(),
                    (Item::Entry(it), How::Nack) => it.nack(),
                    (Item::Entry(it), How::NackAfter(delay)) => it.nack_after(delay),
                    (Item::Entry(it), How::Postpone(delay)) => it.postpone(delay),
                    (Item::Entry(it), How::Release) => it.release(),
                    (Item::Entry(it), How::Reject) => it.reject(),
                    (Item::Message(it), How::Ack) => it.ack(),
                    (Item::Message(it), How::Nack) => it.nack(),
                    (Item::Message(it), How::NackAfter(delay)) => it.nack_after(delay),
                    (Item::Message(it), How::Postpone(delay)) => it.postpone(delay),
                    (Item::Message(it), How::Release) => it.release(),
                    (Item::Message(it), How::Reject) => it.reject(),
                    _ => unreachable!("no consumer can do {how:?}"),
                }
                return None;
            }
        }
        Some(self)
    }
}
