//! Requests that wait for a producer or a handler which is closing, or for queued entries.
//!
//! A producer's close follows its queued entries, and a handler's its outputs, so later requests would
//! overtake them. An open would then be refused or get a stale last sequence, and the topic could not
//! be deleted. A termination follows the entries that were queued when it arrived.

use pelton_broker::{Broker, ConsumerId, ConsumerOp, Now, Request, TopicOp};

use crate::event_loop::inbox::Inbox;
use crate::mesh::message::Redirected;
use crate::migration::locations::Locations;
use crate::port::{Control, Precedence, Stamped};
use crate::turn::Shard;

/// How long a request waits for a closing producer. The producer's entries may be held for lack of
/// room that only the sender of the request would make, so an unlimited wait could be a deadlock.
const WAIT_MAX_NS: u64 = 5_000_000_000;

impl Shard {
    /// Returns the item if it can be handled now. Otherwise keeps it for
    /// [`Shard::retry_after_close`], because it depends on a close that is under way, or is itself
    /// the close of a handler with outputs in flight.
    pub(super) fn wait_for_close(&mut self, mut item: Stamped, now: Now) -> Option<Stamped> {
        let must_wait = self.follows_close(&item, now)
            || follows_entries(
                &mut item,
                &mut self.inbox,
                &self.broker,
                self.migrations.locations(),
            )
            || closed_consumer(&item).is_some_and(|id| self.begin_handler_close(id, now));
        if !must_wait {
            return Some(item);
        }
        if closed_consumer(&item).is_some() {
            // A closing handler is called no more, so sends need not wait for its outputs.
            item.control.set_precedence(Precedence::default());
        }
        self.after_close.push(item);
        None
    }

    fn follows_close(&self, item: &Stamped, now: Now) -> bool {
        let Control::Request { request, .. } = &item.control else {
            return false;
        };
        let global_id = |id| self.migrations.locations().global_id(id);
        let mut producers = self.inbox.producers().closing().iter();
        let follows_producer = now.mono_ns.saturating_sub(item.pushed_ns) < WAIT_MAX_NS
            && producers.any(|&slot| self.broker.follows_close(request, slot, global_id));
        let mut handlers = self.after_close.iter().filter_map(closed_consumer);
        follows_producer || handlers.any(|id| self.broker.follows_handler(request, id, global_id))
    }

    /// Returns whether the consumer is a handler whose close has to wait for its outputs.
    fn begin_handler_close(&mut self, id: ConsumerId, now: Now) -> bool {
        self.consumers.is_attached(id)
            && (self.consumers.handler(id.slot)).is_some_and(|it| it.begin_close(now.mono_ns))
    }

    /// Handles the waiting requests again, in order. Called after a close, while entries are held
    /// back, and when a topic may have left.
    #[cold]
    pub(super) fn retry_after_close(&mut self, now: Now) {
        for item in std::mem::take(&mut self.after_close) {
            self.on_redirected(Redirected::Control(Box::new(item)), now);
        }
    }
}

/// Returns whether the item is a termination that has to wait for entries.
fn follows_entries(item: &mut Stamped, inbox: &mut Inbox, broker: &Broker, at: &Locations) -> bool {
    let Control::Request {
        request: Request::Topic(id, TopicOp::Terminate),
        ..
    } = item.control
    else {
        return false;
    };
    let Some(topic) = broker.topic_name(at.local_id(id)) else {
        return false;
    };
    // Only the first attempt counts the entries, or a busy producer could put it off for ever.
    if !std::mem::replace(&mut item.fenced, true) {
        inbox.make_last_call(topic);
    }
    (inbox.producers()).has_last_entries(topic, item.control.precedence_number())
}

fn closed_consumer(item: &Stamped) -> Option<ConsumerId> {
    match item.control {
        Control::Request {
            request: Request::Consumer(id, ConsumerOp::Close),
            ..
        } => Some(id),
        _ => None,
    }
}
