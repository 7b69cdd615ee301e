//! What a connection has asked of a shard, and what it does with the answer.

use std::cell::OnceCell;
use std::rc::Rc;
use std::task::{Poll, Waker};

use pelton_shard::broker::storage::Durability;
use pelton_shard::broker::{
    ConsumerId, ConsumerStats, ProducerAccess, Reply, Request, RequestError, TopicId,
};
use pelton_shard::{Answer, NoReply, Ports, ReplyFrom, ShardHandle};
use pelton_wire::ServerError;
use pelton_wire::commands::Success;

use super::connection::{Connection, End};
use super::consume::{OpeningConsumer, Unsubscribing};
use super::consumer::{Consumer, Ends};
use super::leave::{Closing, Detached};
use super::login::Client;
use super::lookup::{AskedPartitions, Listing};
use super::produce::{OpeningProducer, ProducerEnds};
use super::producer::Producer;
use crate::auth::AuthResult;
use crate::catalog::{self, CatalogReply, CatalogRequest};
use crate::error::Refusal;
use crate::pulsar::context::Context;
use crate::pulsar::topic::Topic;
use crate::registry::Claim;
use crate::registry::Opened;

/// A question, and its purpose.
#[derive(Debug)]
pub(crate) struct Waiting {
    from: From,
    pub(crate) then: Then,
}

#[derive(Debug)]
enum From {
    Shard(ReplyFrom<Answer>),
    CatalogReply(ReplyFrom<catalog::Answer>),
    Prover(ReplyFrom<AuthResult>),
    Holder(ReplyFrom<bool>),
}

/// What was answered.
#[derive(Debug)]
pub(crate) enum Answered {
    Shard(Answer),
    CatalogReply(catalog::Answer),
    Proven(AuthResult),
    /// Whether the name is free.
    Freed(bool),
}

/// What an answer is for.
#[derive(Debug)]
pub(crate) enum Then {
    /// Who a client is that wants to come in, or one that is in and has new credentials.
    Proven(Option<Box<Client>>),
    ProducerAdmitted(Box<OpeningProducer>),
    ProducerTopic(Box<OpeningProducer>),
    /// Its topic goes by what is set for its namespace.
    ProducerGoverned(Box<OpeningProducer>, TopicId),
    ProducerOpen(Box<(OpeningProducer, ProducerEnds)>),
    /// The subscription that a producer wants to exist; its consumer is closed at once.
    InitialSubscription(Topic),
    /// Whether who holds a name is still there; the request that wants it, as a frame.
    Probed(Vec<u8>),
    Detached(Box<Detached>),
    /// The same for a connection that was gone before: its name is held until then.
    LetGo {
        _claim: Claim,
    },
    /// Whether the topic is there, which is not to be made.
    ConsumerFound(Box<OpeningConsumer>),
    ConsumerAdmitted(Box<(OpeningConsumer, Durability)>),
    ConsumerTopic(Box<OpeningConsumer>),
    /// Its topic goes by what is set for its namespace.
    ConsumerGoverned(Box<OpeningConsumer>, TopicId),
    ConsumerOpen(Box<(OpeningConsumer, Ends)>),
    /// What a consumer that is to leave has not acked.
    Counted(u64, ConsumerId),
    Rewound {
        consumer_id: u64,
        consumer: ConsumerId,
        epoch: u64,
    },
    /// Those that found no room in the lane.
    AcksTaken,
    Unsubscribing(Box<Unsubscribing>),
    Unsubscribed(Box<Unsubscribing>),
    Acked {
        request_id: Option<u64>,
        consumer_id: u64,
        /// Shared by the parts of one ACK: the last to be answered tells the client.
        refused: Rc<OnceCell<Refusal>>,
    },
    Sought {
        request_id: u64,
        consumer_id: u64,
    },
    LastMessageId {
        request_id: u64,
        consumer_id: u64,
    },
    ConsumerStats {
        request_id: u64,
        consumer_id: u64,
    },
    Topics(Box<Listing>),
    EachPartition(Box<Listing>),
    Partitions(AskedPartitions),
    /// Whether there is a topic of that name that has no partitions.
    PlainTopic(AskedPartitions),
    Schema {
        request_id: u64,
    },
    SchemaMade {
        request_id: u64,
    },
}

impl Waiting {
    /// Asks a shard.
    fn asked(shard: &ShardHandle, request: Request, ports: Ports, then: Then) -> Waiting {
        let from = From::Shard(crate::topic::send_request(shard, request, ports));
        Waiting { from, then }
    }

    /// Detaches a producer.
    pub(crate) fn producer_closed(producer_id: u64, producer: Producer) -> Waiting {
        let then = Then::Detached(Box::new(Detached {
            opened: Opened::Producer(producer_id),
            topic: producer.topic.clone(),
            closing: producer.closing.unwrap_or(Closing::Quiet),
            claim: producer.claim,
        }));
        let request = Request::CloseProducer {
            producer: producer.id,
        };
        Waiting::asked(&producer.topic.handle, request, Ports::None, then)
    }

    /// Detaches a consumer.
    pub(crate) fn consumer_closed(
        consumer_id: u64,
        consumer: Consumer,
        closing: Closing,
    ) -> Waiting {
        let then = Then::Detached(Box::new(Detached {
            opened: Opened::Consumer(consumer_id),
            topic: consumer.topic.clone(),
            closing,
            claim: consumer.claim,
        }));
        let request = Request::CloseConsumer {
            consumer: consumer.id,
        };
        Waiting::asked(&consumer.topic.handle, request, Ports::None, then)
    }

    /// Demands something of who holds a name.
    pub(crate) fn demanded(from: ReplyFrom<bool>, then: Then) -> Waiting {
        let from = From::Holder(from);
        Waiting { from, then }
    }

    /// Has a producer that waits for a topic of its own wait no more, if this is one, and of that id.
    pub(crate) fn cancel_producer(&self, producer_id: Option<u64>) {
        let Then::ProducerOpen(boxed) = &self.then else {
            return;
        };
        let opening = &boxed.0;
        let waits = opening.access == ProducerAccess::WaitForExclusive;
        if let Some(topic) = &opening.topic
            && waits
            && producer_id.is_none_or(|id| id == opening.producer_id)
        {
            let request = Request::CancelProducer {
                topic: topic.id,
                name: opening.name.clone(),
            };
            let _nobody_waits = crate::topic::send_request(&topic.handle, request, Ports::None);
        }
    }

    /// Asks for a record.
    pub(crate) fn record(from: ReplyFrom<catalog::Answer>, then: Then) -> Waiting {
        let from = From::CatalogReply(from);
        Waiting { from, then }
    }

    /// Asks who somebody is.
    pub(crate) fn proven(from: ReplyFrom<AuthResult>, then: Then) -> Waiting {
        let from = From::Prover(from);
        Waiting { from, then }
    }

    pub(crate) fn poll(&self, waker: &Waker) -> Poll<Result<Answered, NoReply>> {
        match &self.from {
            From::Shard(from) => from.poll(waker).map_ok(Answered::Shard),
            From::CatalogReply(from) => from.poll(waker).map_ok(Answered::CatalogReply),
            From::Prover(from) => from.poll(waker).map_ok(Answered::Proven),
            From::Holder(from) => from.poll(waker).map_ok(Answered::Freed),
        }
    }
}

impl Connection {
    /// Asks a shard; the answer wakes this connection.
    pub(crate) fn ask(&mut self, shard: &ShardHandle, request: Request, ports: Ports, then: Then) {
        self.wait_for(Waiting::asked(shard, request, ports, then));
    }

    /// Asks for a record; the answer wakes this connection.
    pub(crate) fn ask_record(&mut self, ask: CatalogRequest, then: Then, cx: &Context) {
        self.wait_for(Waiting::record(cx.shared.catalog.request(ask), then));
    }

    pub(crate) fn wait_for(&mut self, waiting: Waiting) {
        self.waiting.push(waiting);
        // The next look finds an answer that is there already, and leaves the waker for others. Not a
        // look here: an answer can be taken once.
        self.waker.wake_by_ref();
    }

    /// Looks for answers, and acts on them; how many there were.
    pub(crate) fn take_answers(&mut self, cx: &mut Context) -> Result<usize, End> {
        // Requests stay in the list, so that an error or a panic still detaches what they attach.
        let (mut count, mut at) = (0, 0);
        for _ in 0..self.waiting.len() {
            match self.waiting[at].poll(&self.waker) {
                Poll::Pending => at += 1,
                Poll::Ready(answer) => {
                    count += 1;
                    let then = self.waiting.remove(at).then;
                    self.on_answer(then, answer, cx)?;
                }
            }
        }
        Ok(count)
    }

    fn on_answer(
        &mut self,
        then: Then,
        answer: Result<Answered, NoReply>,
        cx: &mut Context,
    ) -> Result<(), End> {
        let stopping = || Refusal::not_ready("the server is stopping");
        if let Ok(Answered::Shard(Err(RequestError::DurabilityMismatch { existing, .. }))) = answer
        {
            // It stays what it was made as, whatever new topics are made as now.
            self.open_topic(then, existing, cx);
            return Ok(());
        }
        match (then, answer) {
            (Then::Proven(client), answer) => {
                let who = match answer {
                    Ok(Answered::Proven(who)) => Some(who),
                    _ => None,
                };
                self.proven(client, who, cx)?;
            }
            (Then::ProducerAdmitted(opening), answer) => match record(answer) {
                Ok(CatalogReply::Version(version)) => self.producer_admitted(*opening, version, cx),
                Ok(_) => self.refuse_producer(&opening, &stopping()),
                Err(refusal) => self.refuse_producer(&opening, &refusal),
            },
            (Then::ProducerTopic(opening), answer) => match shard_answer(answer) {
                Ok(Reply::Topic(topic)) if cx.shared.catalog.any_policies() => {
                    let named = opening.named.clone();
                    let then = Then::ProducerGoverned(opening, topic);
                    self.ask_record(CatalogRequest::ApplyPolicies { named }, then, cx);
                }
                Ok(Reply::Topic(topic)) => self.producer_topic(*opening, topic, cx),
                Ok(_) => self.refuse_producer(&opening, &stopping()),
                Err(refusal) => self.refuse_producer(&opening, &refusal),
            },
            (Then::ProducerGoverned(opening, topic), answer) => match record(answer) {
                Ok(_) => self.producer_topic(*opening, topic, cx),
                Err(refusal) => self.refuse_producer(&opening, &refusal),
            },
            (Then::ProducerOpen(boxed), answer) => match shard_answer(answer) {
                Ok(Reply::Producer(opened)) => {
                    let (opening, ends) = *boxed;
                    self.producer_open(opening, ends, opened, cx);
                }
                Ok(_) => self.refuse_producer(&boxed.0, &stopping()),
                Err(refusal) => self.refuse_producer(&boxed.0, &refusal),
            },
            (Then::InitialSubscription(topic), answer) => {
                if let Ok(Reply::Consumer(consumer)) = shard_answer(answer) {
                    let_go(cx.owner(&topic.name), consumer);
                }
            }
            (Then::Probed(frame), answer) => {
                self.has_probed = !matches!(answer, Ok(Answered::Freed(true)));
                let done = self.redo(&frame, cx);
                self.has_probed = false;
                done?;
            }
            (Then::Detached(detached), _) => self.detached(*detached, cx),
            (Then::LetGo { .. }, _) => {}
            (Then::ConsumerFound(opening), answer) => match shard_answer(answer) {
                Ok(Reply::Found(found)) => {
                    self.admit_consumer(*opening, Some(found.durability), cx)
                }
                Ok(_) => self.refuse_consumer(&opening, &stopping()),
                Err(refusal) if refusal.code == ServerError::TopicNotFound => {
                    self.admit_consumer(*opening, None, cx);
                }
                Err(refusal) => self.refuse_consumer(&opening, &refusal),
            },
            (Then::ConsumerAdmitted(boxed), answer) => match record(answer) {
                Ok(_) => self.consumer_admitted(boxed.0, boxed.1, cx),
                Err(refusal) => self.refuse_consumer(&boxed.0, &refusal),
            },
            (Then::ConsumerTopic(opening), answer) => match shard_answer(answer) {
                Ok(Reply::Topic(topic)) if cx.shared.catalog.any_policies() => {
                    let named = opening.named.clone();
                    let then = Then::ConsumerGoverned(opening, topic);
                    self.ask_record(CatalogRequest::ApplyPolicies { named }, then, cx);
                }
                Ok(Reply::Topic(topic)) => self.consumer_topic(*opening, topic, cx),
                Ok(_) => self.refuse_consumer(&opening, &stopping()),
                Err(refusal) => self.refuse_consumer(&opening, &refusal),
            },
            (Then::ConsumerGoverned(opening, topic), answer) => match record(answer) {
                Ok(_) => self.consumer_topic(*opening, topic, cx),
                Err(refusal) => self.refuse_consumer(&opening, &refusal),
            },
            (Then::ConsumerOpen(boxed), answer) => match shard_answer(answer) {
                Ok(Reply::Consumer(id)) => {
                    let (opening, ends) = *boxed;
                    self.consumer_open(opening, ends, id, cx);
                }
                Ok(_) => self.refuse_consumer(&boxed.0, &stopping()),
                Err(refusal) => self.refuse_consumer(&boxed.0, &refusal),
            },
            (Then::Counted(consumer_id, id), answer) => {
                let done =
                    |of: ConsumerStats| of.delivered_messages.saturating_sub(of.unacked_messages);
                self.counted((consumer_id, id), counts(answer).map(done), cx.now.mono_ns);
            }
            (
                Then::Rewound {
                    consumer_id,
                    consumer,
                    epoch,
                },
                answer,
            ) => {
                if let Some(found) = self.consumers.get_mut(&consumer_id) {
                    // A seek since has begun the count anew.
                    let counts = counts(answer).filter(|_| found.id == consumer);
                    found.rewound(counts.map_or(0, |of| of.delivered_messages), epoch);
                }
            }
            (Then::AcksTaken, _) => self.has_overflowed = false,
            (Then::Unsubscribing(going), answer) => {
                let has_ended = matches!(answer, Ok(Answered::Freed(true)));
                self.go_on_unsubscribing(going, has_ended, cx);
            }
            (Then::Unsubscribed(going), answer) => match shard_answer(answer) {
                // One that is not durable went with its consumer.
                Err(refusal) if refusal.code != ServerError::SubscriptionNotFound => {
                    self.refuse(going.request_id, &refusal);
                }
                _ => self.succeed(going.request_id),
            },
            (
                Then::Acked {
                    request_id,
                    consumer_id,
                    refused,
                },
                answer,
            ) => {
                if let Err(refusal) = shard_answer(answer) {
                    refused.get_or_init(|| refusal);
                }
                if let Some(refused) = Rc::into_inner(refused) {
                    self.answer_ack(consumer_id, request_id, refused.get());
                }
            }
            (
                Then::Sought {
                    request_id,
                    consumer_id,
                },
                answer,
            ) => {
                self.sought(consumer_id, cx);
                match shard_answer(answer) {
                    Ok(_) => self.succeed(request_id),
                    Err(refusal) => self.refuse(request_id, &refusal),
                }
            }
            (
                Then::LastMessageId {
                    request_id,
                    consumer_id,
                },
                answer,
            ) => self.give_last_message_id(request_id, consumer_id, shard_answer(answer)),
            (
                Then::ConsumerStats {
                    request_id,
                    consumer_id,
                },
                answer,
            ) => self.give_consumer_stats(
                request_id,
                consumer_id,
                shard_answer(answer),
                cx.now.mono_ns,
            ),
            (Then::Topics(listing), answer) => self.give_topics(*listing, shard_answer(answer), cx),
            (Then::EachPartition(listing), answer) => {
                self.give_partitions(*listing, record(answer));
            }
            (Then::Partitions(asked), answer) => self.on_partitions(asked, record(answer), cx),
            (Then::PlainTopic(asked), answer) => {
                self.on_plain_topic(asked, shard_answer(answer), cx)
            }
            (Then::Schema { request_id }, answer) => match record(answer) {
                Ok(CatalogReply::Schema(found)) => self.give_schema(request_id, found),
                Ok(_) => self.refuse(request_id, &stopping()),
                Err(refusal) => self.refuse(request_id, &refusal),
            },
            (Then::SchemaMade { request_id }, answer) => {
                self.give_schema_version(request_id, record(answer));
            }
        }
        Ok(())
    }

    pub(crate) fn succeed(&mut self, request_id: u64) {
        self.out.push(Success {
            request_id,
            schema: None,
        });
    }

    /// Lets go of everything: the shard detaches what was attached, and what is still being attached
    /// is seen to by `cx`.
    pub(crate) fn abandon(&mut self, cx: &mut Context) {
        for (id, producer) in std::mem::take(&mut self.producers) {
            cx.orphans.push(Waiting::producer_closed(id, producer));
        }
        for (id, consumer) in std::mem::take(&mut self.consumers) {
            cx.orphans
                .push(Waiting::consumer_closed(id, consumer, Closing::Quiet));
        }
        for waiting in &self.waiting {
            waiting.cancel_producer(None);
        }
        cx.orphans.append(&mut self.waiting);
    }
}

/// Detaches a consumer that nobody uses, nor counts.
fn let_go(shard: &ShardHandle, consumer: ConsumerId) {
    let _nobody_waits =
        crate::topic::send_request(shard, Request::CloseConsumer { consumer }, Ports::None);
}

/// Looks at what connections that are gone had asked for: what was attached for them is detached.
pub(crate) fn settle_orphans(cx: &mut Context, waker: &Waker) {
    for orphan in std::mem::take(&mut cx.orphans) {
        let answer = match orphan.poll(waker) {
            Poll::Pending => {
                cx.orphans.push(orphan);
                continue;
            }
            Poll::Ready(answer) => answer,
        };
        let reply = shard_answer(answer).ok();
        let (named, claim, request) = match (orphan.then, reply) {
            (Then::ProducerOpen(boxed), Some(Reply::Producer(opened))) => {
                let request = Request::CloseProducer {
                    producer: opened.id,
                };
                (boxed.0.named, boxed.0.claim, request)
            }
            (Then::ConsumerOpen(boxed), Some(Reply::Consumer(consumer))) => {
                let request = Request::CloseConsumer { consumer };
                (boxed.0.named, boxed.0.claim, request)
            }
            (Then::InitialSubscription(topic), Some(Reply::Consumer(consumer))) => {
                let_go(cx.owner(&topic.name), consumer);
                continue;
            }
            _ => continue,
        };
        let then = Then::LetGo { _claim: claim };
        let closed = Waiting::asked(cx.owner(&named.name), request, Ports::None, then);
        cx.orphans.push(closed);
        waker.wake_by_ref(); // nobody has looked at it, so nobody would be woken
    }
}

/// Those of a consumer, if it is attached.
fn counts(answer: Result<Answered, NoReply>) -> Option<ConsumerStats> {
    match shard_answer(answer) {
        Ok(Reply::ConsumerStats { stats, .. }) => Some(*stats),
        _ => None,
    }
}

/// The record, or why there is none.
fn record(answer: Result<Answered, NoReply>) -> catalog::Answer {
    match answer {
        Ok(Answered::CatalogReply(answer)) => answer,
        _ => Err(Refusal::not_ready("the server is stopping")),
    }
}

/// The reply, or why there is none.
fn shard_answer(answer: Result<Answered, NoReply>) -> Result<Reply, Refusal> {
    match answer {
        Ok(Answered::Shard(answer)) => answer.map_err(Refusal::from),
        _ => Err(Refusal::not_ready("the server is stopping")),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::super::socket::Socket;
    use super::*;
    use crate::pulsar::context::ConnectionId;

    #[test]
    fn an_answer_that_is_there_before_somebody_waits_for_it_is_not_lost() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let peer = listener.local_addr().expect("bound");
        let stream = pelton_shard::net::TcpStream::connect(peer).expect("a peer");
        let id = ConnectionId {
            shard: 0,
            index: 0,
            serial: 1,
        };
        let socket = Socket::Plain(stream);
        let mut connection = Connection::new(socket, peer, Waker::noop().clone(), id, 0);
        let (to, from) = pelton_shard::reply();
        to.send(Ok(CatalogReply::Schema(None)));
        connection.wait_for(Waiting::record(from, Then::Schema { request_id: 1 }));
        let answer = connection.waiting[0].poll(Waker::noop());
        assert!(
            matches!(
                answer,
                Poll::Ready(Ok(Answered::CatalogReply(Ok(CatalogReply::Schema(None)))))
            ),
            "{answer:?}"
        );
    }
}
