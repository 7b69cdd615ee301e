//! Topics that move to another shard while they are in use (`priority_and_balance.md`, part C).
//!
//! ```text
//!  old owner                                          new owner
//!     |------------------- Ask ----------------------->|  has it room, does it answer?
//!     |<------------------ Answer ---------------------|
//!  between two turns: the topic is taken out, with its |
//!  subscriptions, timers and the ports of its handles  |
//!     |------------------- Topic --------------------->|  it is put in, and dispatches in this turn;
//!     |  what still comes for it follows ============> |  routes and handles point here from now on
//!     |<------------------ Adopted --------------------|
//!  its lanes are taken up to here                      |  meanwhile what comes here directly waits,
//!     |------------------- Mark ---------------------->|  and is taken now
//! ```
//!
//! Publishes lie in the ring of their producer, which travels as it is; so do the ring and the permits
//! of each consumer. Only acks and requests are sent to a shard by name: those for the topic that reach
//! its old owner are passed on in the order they came. All of it takes the data lane of the mesh, the
//! topic included: what is passed on must not overtake it. So every source keeps its order, nothing is
//! numbered, and nothing is held but the acks of one round trip. A durable topic is copied before
//! (`copying.rs`).

use std::collections::VecDeque;

use pelton_broker::{CopyEnd, CopyHead, CopyId, Event, Now, Reason, TopicId, Why};
use pelton_metrics::Counter;

use crate::copying::{Copied, CopyIn, CopyOut, Entries};
use crate::follow::Settling;
use crate::mesh::PeerData;
use crate::parcel::Parcel;
use crate::places::{Place, Ports, Topics};
use crate::port::{Control, Mark, MoveError, MoveRecord, MoveTopic, Stamped};
use crate::turn::Shard;

/// A new owner answers, and what is under way and keeps a topic ends, within this; or it stays. Nothing is
/// held while the new owner is asked, so one that has lost its CPU for a moment is waited for.
const BUSY_NS: u64 = 2_000_000_000;
/// It is looked at so often.
const LOOK_AGAIN_NS: u64 = 100_000;

/// What two shards say to each other about one move.
#[derive(Debug)]
pub(crate) enum Step {
    /// May a topic come that takes so much memory, or that is to be copied?
    Ask {
        ticket: u64,
        memory_bytes: u64,
        copy: Option<Box<CopyHead>>,
    },
    /// It may, or why not.
    Answer {
        ticket: u64,
        refused: Option<String>,
    },
    /// Entries of a topic that is copied, and that they are appended.
    Run {
        ticket: u64,
        entries: Entries,
    },
    Taken {
        ticket: u64,
    },
    /// All entries are sent, and this is the rest.
    End {
        ticket: u64,
        end: Box<CopyEnd>,
    },
    /// The copy is the topic now, or why it never will be.
    Stored {
        ticket: u64,
        outcome: Result<CopyId, String>,
    },
    /// The topic does not come.
    Forget {
        ticket: u64,
    },
    /// It comes.
    Topic(Box<Parcel>),
    /// It is here: when it came and when it went on, monotonic nanoseconds.
    Adopted {
        ticket: u64,
        arrived_ns: u64,
        resumed_ns: u64,
        unacked_messages: u64,
    },
    /// All that was sent to the old owner has been passed on.
    Mark {
        topic: TopicId,
    },
}

/// The moves of one shard, and what it remembers of them.
#[derive(Debug)]
pub(crate) struct Moves {
    pub(crate) topics: Topics,
    pub(crate) producers: Ports,
    pub(crate) consumers: Ports,
    /// Asked for and not begun: one topic leaves at a time (C7.1).
    waiting: VecDeque<Asked>,
    leaving: Option<Leaving>,
    last_ticket: u64,
    /// Topics that may come: the shard and its ticket.
    expected: Vec<(u32, u64)>,
    /// Topics that are copied to this shard.
    pub(crate) copies: Vec<CopyIn>,
    /// Topics that came in this turn: their old owners are told at its end.
    arrived: Vec<Arrived>,
    /// Topics for which something waits.
    pub(crate) settling: Vec<Settling>,
}

#[derive(Debug)]
struct Asked {
    request: MoveTopic,
    asked_ns: u64,
}

#[derive(Debug)]
struct Leaving {
    ticket: u64,
    asked: Asked,
    phase: Phase,
    /// Of a durable topic.
    copy: Option<CopyOut>,
    /// Handlers that get nothing until it has left, by slot, and since when.
    paused: Vec<u32>,
    paused_ns: Option<u64>,
    sent_ns: u64,
    resumed_ns: u64,
    record: MoveRecord,
}

#[derive(Debug)]
enum Phase {
    /// The new owner is asked.
    Asking { until_ns: u64 },
    /// It said yes: the topic leaves at the end of the first turn that lets it.
    Clear { until_ns: u64, look_ns: u64 },
    /// It is out of the core, and the copy of its entries is being stored.
    Storing(Box<Parcel>),
    /// It is on its way, or there.
    Gone { id: TopicId, unacked_messages: u64 },
}

#[derive(Debug)]
struct Arrived {
    from: u32,
    ticket: u64,
    arrived_ns: u64,
    unacked_messages: u64,
}

impl Moves {
    pub(crate) fn new(own: u32) -> Moves {
        Moves {
            topics: Topics::new(own),
            producers: Ports::default(),
            consumers: Ports::default(),
            waiting: VecDeque::new(),
            leaving: None,
            last_ticket: 0,
            expected: Vec::new(),
            copies: Vec::new(),
            arrived: Vec::new(),
            settling: Vec::new(),
        }
    }

    /// When a move has something to do though nothing happens, monotonic nanoseconds.
    pub(crate) fn next_deadline_ns(&self) -> Option<u64> {
        match self.leaving.as_ref()?.phase {
            Phase::Asking { until_ns } => Some(until_ns),
            Phase::Clear { look_ns, .. } => Some(look_ns),
            Phase::Storing(_) | Phase::Gone { .. } => None,
        }
    }

    /// Something came for a topic that has left.
    pub(crate) fn count_passed(&mut self) {
        if let Some(leaving) = &mut self.leaving {
            leaving.record.passed_on += 1;
        }
    }

    /// Whether no topic is on its way from or to this shard, nor anything that follows one.
    pub(crate) fn are_over(&self) -> bool {
        self.leaving.is_none() && self.expected.is_empty() && self.settling.is_empty()
    }

    /// The topic of this shard that is out of its core and may come back.
    pub(crate) fn held(&self) -> Option<&Parcel> {
        match &self.leaving.as_ref()?.phase {
            Phase::Storing(parcel) => Some(parcel),
            _ => None,
        }
    }

    /// The topic that is leaving, and how far it is.
    pub(crate) fn reason(&self, now: Now) -> Option<(&str, Reason)> {
        let leaving = self.leaving.as_ref()?;
        let phase = match (&leaving.phase, &leaving.copy) {
            (Phase::Asking { .. }, _) => "asking",
            (Phase::Clear { .. }, Some(CopyOut { held_ns: None, .. })) => "copying",
            (Phase::Clear { .. }, _) => "draining",
            (Phase::Storing(_), _) => "storing",
            (Phase::Gone { .. }, _) => return None,
        };
        let age_us = now.mono_ns.saturating_sub(leaving.asked.asked_ns) / 1_000;
        let to = leaving.record.to;
        let reason = Reason {
            consumer: None,
            since_unix_ms: now.wall_ms.saturating_sub(age_us / 1_000),
            why: Why::Moving { to, phase, age_us },
        };
        Some((&leaving.record.topic, reason))
    }

    fn is_moving(&self, topic: &str) -> bool {
        let asked = self.leaving.iter().map(|leaving| &leaving.asked);
        let mut asked = asked.chain(&self.waiting);
        asked.any(|asked| asked.request.topic == topic)
    }

    fn leaving(&mut self, ticket: u64) -> Option<&mut Leaving> {
        let leaving = self.leaving.as_mut();
        leaving.filter(|leaving| leaving.ticket == ticket)
    }
}

impl Shard {
    /// Somebody wants a topic of this shard on another one.
    pub(crate) fn ask_to_move(&mut self, request: MoveTopic, asked_ns: u64) {
        if self.moves.is_moving(&request.topic) {
            let topic = request.topic;
            return request.reply.send(Err(MoveError::OwnerChanging { topic }));
        }
        let asked = Asked { request, asked_ns };
        self.moves.waiting.push_back(asked);
    }

    /// End of a turn, when all that it brought is carried out: a topic can leave only now.
    pub(crate) fn step_moves(&mut self, now: Now) {
        let moves = &self.moves;
        let none_leaves = moves.leaving.is_none() && moves.waiting.is_empty();
        if none_leaves && moves.arrived.is_empty() && moves.copies.is_empty() {
            return;
        }
        self.say_arrived();
        if self.stop.is_some() {
            self.stop_moves();
        }
        self.step_copies(now);
        while self.moves.leaving.is_none()
            && let Some(asked) = self.moves.waiting.pop_front()
        {
            self.begin_move(asked, now);
        }
        match self.moves.leaving.as_ref().map(|leaving| &leaving.phase) {
            Some(&Phase::Asking { until_ns }) if now.mono_ns >= until_ns => {
                self.stay("it did not answer in time");
            }
            Some(&Phase::Clear { until_ns, .. }) => self.let_go(until_ns, now),
            _ => {}
        }
        self.outbox.flush(&mut self.watch.metrics.counters);
    }

    /// The engine stops: what has not left stays. Dropping the replies says it.
    pub(crate) fn stop_moves(&mut self) {
        self.moves.waiting.clear();
        self.stop_copies();
        let Some(leaving) = &self.moves.leaving else {
            return;
        };
        match leaving.phase {
            Phase::Asking { .. } | Phase::Clear { .. } => drop(self.keep_topic()),
            Phase::Storing(_) => {
                let peer = self.outbox.peer(leaving.record.to);
                if peer.is_some_and(|peer| peer.inbox.is_closed()) && !self.inbox.has_work() {
                    // Nobody will say any more where it is. It is whole where the metadata says.
                    self.moves.leaving = None;
                }
            }
            Phase::Gone { .. } => {}
        }
    }

    pub(crate) fn on_step(&mut self, from: u32, step: Step, now: Now) {
        match step {
            Step::Ask {
                ticket,
                memory_bytes,
                copy,
            } => {
                self.moves.expected.push((from, ticket));
                let refused = if self.stop.is_some() {
                    Some("it is stopping")
                } else if !self.broker.log().has_room_for(memory_bytes) {
                    Some("it has no memory left for the topic's backlog")
                } else if let Some(head) = copy {
                    return self.begin_copy(from, ticket, head, now);
                } else {
                    None
                };
                let refused = refused.map(str::to_owned);
                self.tell(from, Step::Answer { ticket, refused });
            }
            Step::Answer { ticket, refused } => match (self.moves.leaving(ticket), refused) {
                (None, _) => {} // too late
                (Some(_), Some(why)) => self.stay(&why),
                (Some(leaving), None) => {
                    let until_ns = now.mono_ns + BUSY_NS;
                    let look_ns = now.mono_ns;
                    leaving.phase = Phase::Clear { until_ns, look_ns };
                }
            },
            Step::Run { ticket, entries } => self.take_run(from, ticket, entries),
            Step::Taken { ticket } => {
                if let Some(leaving) = self.moves.leaving(ticket)
                    && let Some(copy) = &mut leaving.copy
                {
                    copy.taken();
                    if let Phase::Clear { until_ns, look_ns } = &mut leaving.phase {
                        *look_ns = now.mono_ns;
                        if copy.held_ns.is_none() {
                            *until_ns = now.mono_ns + BUSY_NS;
                        }
                    }
                }
            }
            Step::End { ticket, end } => self.take_copy_end(from, ticket, end),
            Step::Stored { ticket, outcome } => self.stored(ticket, outcome, now),
            Step::Forget { ticket } => {
                self.moves.expected.retain(|&it| it != (from, ticket));
                self.forget_copy(from, ticket);
            }
            Step::Topic(parcel) => self.adopt(from, *parcel, now),
            Step::Adopted {
                ticket,
                arrived_ns,
                resumed_ns,
                unacked_messages,
            } => {
                let Some(leaving) = self.moves.leaving(ticket) else {
                    return;
                };
                if let Phase::Gone {
                    unacked_messages: before,
                    ..
                } = leaving.phase
                {
                    leaving.record.redelivered_messages = before.saturating_sub(unacked_messages);
                }
                let record = &mut leaving.record;
                record.travel_ns = arrived_ns.saturating_sub(leaving.sent_ns);
                record.resume_ns = resumed_ns.saturating_sub(arrived_ns);
                record.pause_ns = record.release_ns + record.travel_ns + record.resume_ns;
                leaving.resumed_ns = resumed_ns;
                // Behind all that was sent here before handles and routes were told.
                let control = Control::Mark(Mark(ticket));
                self.shared.push_own(Stamped::new(control, now.mono_ns));
            }
            Step::Mark { topic } => self.take_waiting(topic, Place::Here, now),
        }
    }

    /// Both lanes are taken up to the mark: the move is over.
    pub(crate) fn on_mark(&mut self, Mark(ticket): Mark, now: Now) {
        let leaving = self.moves.leaving.take_if(|it| it.ticket == ticket);
        let Some(mut leaving) = leaving else { return };
        if let Phase::Gone { id: topic, .. } = leaving.phase {
            self.tell(leaving.record.to, Step::Mark { topic });
        }
        leaving.record.settle_ns = now.mono_ns.saturating_sub(leaving.resumed_ns);
        self.watch.count_move(&leaving.record);
        leaving.asked.request.reply.send(Ok(leaving.record));
    }

    fn begin_move(&mut self, asked: Asked, now: Now) {
        let MoveTopic {
            topic, to, reason, ..
        } = &asked.request;
        let (from, shards) = (self.shared.index, self.outbox.shards());
        let checked = match (self.check_handles(topic), *to) {
            (missing @ Err(MoveError::NotFound { .. }), _) => missing,
            (_, to) if to >= shards => Err(MoveError::NoShard { to, shards }),
            (_, to) if to == from => Err(MoveError::AlreadyThere {
                topic: topic.clone(),
                to,
            }),
            (checked, _) => checked,
        };
        let memory_bytes = match checked {
            Ok(memory_bytes) => memory_bytes,
            Err(error) => return asked.request.reply.send(Err(error)),
        };
        self.watch.metrics.counters.increment(Counter::MovesBegun);
        self.moves.last_ticket += 1;
        let ticket = self.moves.last_ticket;
        let head = self.broker.begin_copy(topic);
        let copy = head.as_deref().map(CopyOut::new);
        let until_ns = now.mono_ns + BUSY_NS;
        let record = MoveRecord::new((topic, from, *to), reason, asked.asked_ns);
        let ask = Step::Ask {
            ticket,
            memory_bytes,
            copy: head,
        };
        self.tell(*to, ask);
        self.moves.leaving = Some(Leaving {
            ticket,
            asked,
            phase: Phase::Asking { until_ns },
            copy,
            paused: Vec::new(),
            paused_ns: None,
            sent_ns: 0,
            resumed_ns: 0,
            record,
        });
    }

    /// Whether all handles of a topic follow it; the memory of its entries, in bytes.
    fn check_handles(&mut self, topic: &str) -> Result<u64, MoveError> {
        let name = || topic.to_owned();
        let leaves = self.broker.leaves(topic);
        let leaves = leaves.map_err(|_| MoveError::NotFound { topic: name() })?;
        let producers = leaves.producers.iter();
        let consumers = leaves.consumers.iter();
        let stay = producers
            .filter(|&&slot| !self.inbox.producers.follows(slot))
            .count()
            + consumers
                .filter(|&&slot| !self.consumers.follows(slot))
                .count();
        match stay {
            0 => Ok(leaves.memory_bytes),
            handles => Err(MoveError::HandlesStay {
                topic: name(),
                handles,
            }),
        }
    }

    /// The topic is as if nobody had asked for the move.
    fn keep_topic(&mut self) -> Option<Leaving> {
        let leaving = self.moves.leaving.take()?;
        let metrics = &mut self.watch.metrics;
        metrics.counters.increment(Counter::MovesAborted);
        let held_ns = leaving.copy.as_ref().and_then(|copy| copy.held_ns);
        if let Some(held_ns) = held_ns.or(leaving.paused_ns) {
            metrics.move_pause.record(self.clock.now_ns() - held_ns);
        }
        for &slot in &leaving.paused {
            self.shared.granted(slot); // the next turn finds that it has room
        }
        if leaving.copy.is_some() {
            self.broker.give_up_copy(&leaving.record.topic);
        }
        let ticket = leaving.ticket;
        self.tell(leaving.record.to, Step::Forget { ticket });
        Some(leaving)
    }

    /// The topic stays where it is.
    fn stay(&mut self, why: &str) {
        if let Some(leaving) = self.keep_topic() {
            let MoveTopic {
                topic, to, reply, ..
            } = leaving.asked.request;
            let why = why.to_owned();
            let error = MoveError::Refused { topic, to, why };
            pelton_sys::log!(WARN, "move_failed", "{error}");
            reply.send(Err(error));
        }
    }

    /// Takes the topic out and sends it, unless something is under way that it has to wait for.
    fn let_go(&mut self, until_ns: u64, now: Now) {
        let Some(mut leaving) = self.moves.leaving.take() else {
            return;
        };
        let topic = leaving.record.topic.clone();
        if let Err(error) = self.check_handles(&topic) {
            self.moves.leaving = Some(leaving);
            if let Some(leaving) = self.keep_topic() {
                leaving.asked.request.reply.send(Err(error));
            }
            return;
        }
        if let Some(why) = self.broker.obstacle(&topic) {
            self.moves.leaving = Some(leaving);
            return self.stay(why);
        }
        if self.moves.is_settling(&topic) {
            return self.wait_or_stay(leaving, until_ns, "its last move has not ended", now);
        }
        let mut held_ns = leaving.paused_ns.unwrap_or_else(|| self.clock.now_ns());
        if let Some(copy) = &mut leaving.copy {
            let (to, ticket) = (leaving.record.to, leaving.ticket);
            let copied = self.copy_on(&topic, (to, ticket), copy);
            if copied == Copied::All && copy.held_ns.is_none() {
                // Nearly: what is being stored now, and what comes until publishes wait.
                copy.held_ns = Some(held_ns);
                self.broker.hold(&topic);
                let why = "entries of it are being stored";
                return self.wait_or_stay(leaving, now.mono_ns + BUSY_NS, why, now);
            }
            if copied != Copied::All {
                let (until_ns, why) = match copied {
                    Copied::Damaged => (0, "an entry of it cannot be read, nor copied"),
                    _ => (until_ns, "it does not take the topic's entries"),
                };
                return self.wait_or_stay(leaving, until_ns, why, now);
            }
            held_ns = copy.held_ns.unwrap_or(held_ns);
        }
        if self.pause_forwarders(&mut leaving, now) {
            leaving.paused_ns = Some(held_ns);
            let why = "what its handlers forwarded is not stored";
            return self.wait_or_stay(leaving, until_ns, why, now);
        }
        let carried = match self.broker.release_topic(&topic) {
            Ok(carried) => *carried,
            Err(stays) => return self.wait_or_stay(leaving, until_ns, &stays.to_string(), now),
        };
        let record = &mut leaving.record;
        record.prepare_ns = held_ns.saturating_sub(record.requested_ns);
        record.bytes = match &leaving.copy {
            Some(copy) => copy.bytes,
            None => carried.memory_bytes(),
        };
        let mut parcel = self.pack(leaving.ticket, carried, now);
        if let Some(end) = parcel.topic.take_end() {
            self.point(&parcel, Place::Held);
            let ticket = leaving.ticket;
            self.tell(leaving.record.to, Step::End { ticket, end });
            leaving.phase = Phase::Storing(Box::new(parcel));
        } else {
            self.send(&mut leaving, parcel, held_ns);
        }
        self.moves.leaving = Some(leaving);
    }

    /// What a handler forwards from the new owner could overtake what it forwarded from here to a third
    /// shard. True if there is any; such handlers get nothing more, so that it ends.
    fn pause_forwarders(&mut self, leaving: &mut Leaving, now: Now) -> bool {
        let forwarders = self.outbox.forwarders_past(leaving.record.to);
        if forwarders.is_empty() {
            return false;
        }
        let leaves = self.broker.leaves(&leaving.record.topic);
        let mut slots = leaves.map(|it| it.consumers).unwrap_or_default();
        slots.retain(|slot| forwarders.contains(slot));
        for &slot in &slots {
            if let Some(consumer) = self.consumers.pause(slot) {
                let writable = false;
                let _ = self
                    .broker
                    .handle(Event::Writable { consumer, writable }, now);
                leaving.paused.push(slot);
            }
        }
        !slots.is_empty()
    }

    /// The topic cannot leave yet: it is looked at again, or stays if its time is over.
    fn wait_or_stay(&mut self, mut leaving: Leaving, until_ns: u64, why: &str, now: Now) {
        let look_ns = now.mono_ns + LOOK_AGAIN_NS;
        leaving.phase = Phase::Clear { until_ns, look_ns };
        self.moves.leaving = Some(leaving);
        if now.mono_ns >= until_ns {
            self.stay(why);
        }
    }

    /// The copy of a topic that was taken out is stored, and it goes there; or it stays.
    fn stored(&mut self, ticket: u64, outcome: Result<CopyId, String>, now: Now) {
        let Some(leaving) = self.moves.leaving(ticket) else {
            return;
        };
        let held_ns = leaving.copy.as_ref().and_then(|copy| copy.held_ns);
        let Phase::Storing(_) = leaving.phase else {
            return self.stay(&outcome.err().unwrap_or_default());
        };
        let Some(mut leaving) = self.moves.leaving.take() else {
            return;
        };
        let phase = std::mem::replace(&mut leaving.phase, Phase::Asking { until_ns: 0 });
        let Phase::Storing(mut parcel) = phase else {
            return;
        };
        let id = parcel.id;
        match outcome {
            Ok(copy) => {
                let old = parcel.topic.use_copy(copy);
                self.broker.forget_copy(old);
                let to = leaving.record.to;
                self.send(&mut leaving, *parcel, held_ns.unwrap_or(now.mono_ns));
                self.moves.leaving = Some(leaving);
                self.take_waiting(id, Place::At(to), now);
            }
            Err(why) => {
                let _ = self.unpack(*parcel, now);
                self.moves.leaving = Some(leaving);
                self.stay(&why);
                self.take_waiting(id, Place::Here, now);
            }
        }
    }

    fn send(&mut self, leaving: &mut Leaving, parcel: Parcel, held_ns: u64) {
        let to = leaving.record.to;
        self.point(&parcel, Place::At(to));
        leaving.phase = Phase::Gone {
            id: parcel.id,
            unacked_messages: parcel.topic.unacked_messages(),
        };
        leaving.sent_ns = self.clock.now_ns();
        let record = &mut leaving.record;
        record.release_ns = leaving.sent_ns.saturating_sub(held_ns);
        (record.producers, record.consumers) = (parcel.producers.len(), parcel.consumers.len());
        self.tell(to, Step::Topic(Box::new(parcel)));
    }

    fn adopt(&mut self, from: u32, parcel: Parcel, now: Now) {
        let arrived_ns = self.clock.now_ns();
        let ticket = parcel.ticket;
        self.moves.expected.retain(|&it| it != (from, ticket));
        let here = self.unpack(parcel, now);
        self.moves.arrived.push(Arrived {
            from,
            ticket,
            arrived_ns,
            unacked_messages: self.broker.unacked_messages(here),
        });
    }

    /// Topics that came in this turn have had their first dispatch.
    fn say_arrived(&mut self) {
        let resumed_ns = self.clock.now_ns();
        for arrived in std::mem::take(&mut self.moves.arrived) {
            let adopted = Step::Adopted {
                ticket: arrived.ticket,
                arrived_ns: arrived.arrived_ns,
                resumed_ns,
                unacked_messages: arrived.unacked_messages,
            };
            self.tell(arrived.from, adopted);
        }
    }

    pub(crate) fn tell(&mut self, shard: u32, step: Step) {
        self.outbox.send(shard, PeerData::Move(step));
    }
}
