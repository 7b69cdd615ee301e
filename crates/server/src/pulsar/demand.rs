//! What is demanded of whoever holds a name: a sign of life, or that he goes. Source: wire spec 5.1, 10.
//!
//! A demand goes to the shard that has the holder's connection, from any thread.

use std::sync::Arc;

use pelton_shard::{ReplyFrom, ReplyTo, reply};
use pelton_wire::Command;

use super::connection::Connection;
use super::leave::Closing;
use super::opening::Opened;
use super::waiting::{Then, Waiting};
use crate::error::Refusal;
use crate::registry::{Claim, Held, Holder};
use crate::state::{Context, Shared};

/// What is demanded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Demanded {
    /// A sign of life; without one its connection is closed.
    Sign,
    /// That it ends now: what it uses is deleted.
    End,
    /// That it ends in order, and comes again.
    Return,
}

/// A demand that is not answered yet.
#[derive(Debug)]
pub(crate) struct Demand {
    pub(crate) held: Arc<Held>,
    pub(crate) holder: Holder,
    pub(crate) what: Demanded,
    /// When its shard saw it first.
    pub(crate) since_ns: u64,
    /// The holder was told.
    pub(crate) told: bool,
    /// Whether the name is free.
    pub(crate) reply: ReplyTo<bool>,
}

impl Demand {
    /// Whether both wait for a sign of life of the same consumer: only one may (rule D65).
    pub(crate) fn rivals(&self, other: &Demand) -> bool {
        matches!(self.holder.opened, Opened::Consumer(_))
            && (self.what, other.what) == (Demanded::Sign, Demanded::Sign)
            && Arc::ptr_eq(&self.held, &other.held)
    }
}

impl Shared {
    /// The answer says whether the name is free.
    pub(crate) fn demand(&self, held: Arc<Held>, what: Demanded) -> ReplyFrom<bool> {
        let (to, from) = reply();
        if let Some(holder) = held.by
            && let Some((demands, waker)) = self.hosts[holder.connection.shard as usize].get()
        {
            // A shard that is gone drops the end it would answer by.
            let _ = demands.send(Demand {
                held,
                holder,
                what,
                since_ns: 0,
                told: false,
                reply: to,
            });
            waker.wake_by_ref();
        }
        from
    }

    /// Keeps newcomers from a subscription, or from a whole topic, until it is dropped.
    pub(crate) fn bar(&self, topic: &str, subscription: Option<&str>) -> Claim {
        self.bars.claim(topic, subscription.unwrap_or(""), None).0
    }

    /// For who has claimed his name already: either he sees the bar, or who set it sees him.
    pub(crate) fn check_bar(&self, topic: &str, subscription: Option<&str>) -> Result<(), Refusal> {
        let mut names = subscription.into_iter().chain([""]);
        match names.all(|name| self.bars.of(topic, name).is_empty()) {
            true => Ok(()),
            false => Err(Refusal::not_ready(format!(
                "Topic {topic} is being unloaded: it or its subscription is deleted; ask again"
            ))),
        }
    }
}

impl Connection {
    pub(crate) fn holder(&self, opened: Opened) -> Holder {
        let connection = self.id;
        Holder { connection, opened }
    }

    /// Whether it is to be seen if another connection is still there, before it is believed to hold
    /// what this one wants.
    pub(crate) fn is_to_probe(&self, held: &Held) -> bool {
        !self.has_probed && held.by.is_some_and(|by| by.connection != self.id)
    }

    /// Has a request wait until that is known.
    pub(crate) fn probe<'a>(
        &mut self,
        held: Arc<Held>,
        request: impl Into<Command<'a>>,
        cx: &Context,
    ) {
        let mut frame = Vec::new();
        pelton_wire::encode(request, &mut frame);
        let from = cx.shared.demand(held, Demanded::Sign);
        self.wait_for(Waiting::demanded(from, Then::Probed(frame)));
    }

    /// Begins with what is demanded; false if it cannot yet, for the holder is on its way in or out.
    pub(crate) fn heed(&mut self, demand: &Demand, now_ns: u64) -> bool {
        match (demand.what, demand.holder.opened) {
            // A seek has closed it, and it may well be its own client who comes by another connection.
            (_, Opened::Consumer(id)) if self.is_parked(id) => {
                self.end_consumer(id, Closing::Quiet)
            }
            (Demanded::Sign, _) => self.ask_for_a_sign(now_ns),
            (_, Opened::Producer(id)) if self.producers.contains_key(&id) => {
                self.end_producer(id, Closing::Server);
            }
            (Demanded::End, Opened::Consumer(id)) if self.consumers.contains_key(&id) => {
                self.end_consumer(id, Closing::Server);
            }
            (Demanded::Return, Opened::Consumer(id)) if self.consumers.contains_key(&id) => {
                self.begin_to_leave(id, Closing::Server, now_ns);
            }
            _ => return false,
        }
        true
    }

    /// Whether the holder keeps what is demanded of him.
    pub(crate) fn keeps(&self, demand: &Demand, now_ns: u64) -> bool {
        match (demand.what, demand.holder.opened) {
            (Demanded::Sign, _) => {
                let frees = |waiting: &Waiting| match &waiting.then {
                    Then::Detached(detached) => detached.claim.is(&demand.held),
                    _ => false,
                };
                self.heard_ns(now_ns) > demand.since_ns && !self.waiting.iter().any(frees)
            }
            (Demanded::Return, Opened::Consumer(id)) => {
                self.consumers.get(&id).is_some_and(|it| !it.can_leave)
            }
            _ => false,
        }
    }

    fn is_parked(&self, consumer_id: u64) -> bool {
        let consumer = self.consumers.get(&consumer_id);
        consumer.is_some_and(|consumer| consumer.parked_ns.is_some())
    }
}
