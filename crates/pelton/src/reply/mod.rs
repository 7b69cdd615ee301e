//! Replies to requests.
//!
//! A request is an ordinary message with one more property, the address of a slot in its producer's
//! mailbox. The responder copies its reply into that slot. Replies pass through no topic, so a
//! responder needs no handle and never waits, and a requester leaves nothing behind.

mod mailbox;
mod registry;
mod slot;

use std::fmt;

use crate::message::Message;

pub use mailbox::ReplyTo;
pub(crate) use mailbox::{Mailbox, Origin};
pub(crate) use slot::Ticket;

/// The reply to a [request](crate::Producer::request). It needs no ack.
pub struct Reply(Ticket);

impl Reply {
    /// `ticket` must have its reply.
    pub(crate) fn new(mut ticket: Ticket) -> Reply {
        ticket.take_reply();
        Reply(ticket)
    }

    /// Returns the responder's data, which starts at a multiple of 8 bytes.
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        self.0.payload()
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = self.payload().len();
        f.debug_struct("Reply").field("bytes", &bytes).finish()
    }
}

impl Message<'_> {
    /// Returns the address for the reply, if the message is a [request](crate::Producer::request).
    ///
    /// It is stored in the property `PELTON_REPLY_TO`, so it follows a message that is forwarded or
    /// sent on with its properties.
    #[must_use]
    pub fn reply_to(&self) -> Option<ReplyTo> {
        ReplyTo::of(self.properties)
    }

    /// Answers a request, like [`ReplyTo::reply`]. Returns `false` if nobody waits for that, or the
    /// message is not a request.
    pub fn reply(&self, payload: impl AsRef<[u8]>) -> bool {
        self.reply_to().is_some_and(|to| to.reply(payload))
    }
}
