//! Turns one client's orders into requests, so that a resent order is stored once.

use std::time::Duration;

use pelton::{Message, Pending, PendingReply, Producer, ReplyError, Topic};
use zerocopy::IntoBytes as _;

use crate::Result;
use crate::order::Order;

const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Session {
    client: u64,
    state: State,
}

enum State {
    Opening(Pending<Result<Producer, pelton::Error>>),
    /// `last` is the highest number that the client has sent.
    Open {
        producer: Producer,
        last: u64,
    },
}

impl Session {
    /// Deduplication is by producer name, so each client has a producer with a name of its own.
    pub(crate) fn open(orders: &Topic, client: u64) -> Session {
        let producer = orders.producer().name(format!("client-{client}"));
        let state = State::Opening(producer.begin());
        Session { client, state }
    }

    /// Sends `order`, or returns `None` if that must be tried again after the engine has run.
    pub(crate) fn request(&mut self, order: &Order) -> Result<Option<PendingReply>> {
        if let State::Opening(pending) = &mut self.state
            && let Some(producer) = pending.try_take()
        {
            let producer = producer?;
            let last = producer.last_sequence().unwrap_or(0);
            self.state = State::Open { producer, last };
        }
        let State::Open { producer, last } = &mut self.state else {
            return Ok(None);
        };

        if order.client != self.client {
            return Err(format!("this connection belongs to client {}", self.client).into());
        }
        // The topic remembers only the highest number. After a gap, it would take the missing
        // orders for duplicates.
        let (number, next) = (order.number.get(), *last + 1);
        if !(1..=next).contains(&number) {
            return Err(format!("order {number} is out of sequence; the next is {next}").into());
        }

        match producer.try_request(Message::new(order.as_bytes()).sequence(number), TIMEOUT) {
            Ok(reply) => {
                *last = number.max(*last);
                Ok(Some(reply))
            }
            Err(ReplyError::Full) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}
