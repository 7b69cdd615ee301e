//! How producers and consumers end, and how they follow a topic that has moved. Source: wire spec 1.1.
//!
//! Their rings go along with the topic, so they work on from here, through the mesh. That leaves time to
//! send each to the owner's port at a moment when it costs no message:
//!
//! | | first | then | at last |
//! |---|---|---|---|
//! | producer | further SENDs are dropped | the others get their receipts | detached, CLOSE_PRODUCER |
//! | consumer | no further MESSAGE is written | its client acks what it has | detached, CLOSE_CONSUMER |
//!
//! A client hears of the close only when its place is free, for it is back within a millisecond. A consumer
//! whose acks do not come is not closed, or it would get those messages twice: it goes on, and is tried
//! again later.

use pelton_shard::Ports;
use pelton_shard::broker::{ConsumerId, Request, SubscriptionKind};
use pelton_wire::NO_ID;
use pelton_wire::commands::{CloseConsumer, CloseProducer};

use super::connection::Connection;
use super::consumer::Consumer;
use super::login::Client;
use super::waiting::{Then, Waiting};
use crate::pulsar::context::Context;
use crate::pulsar::topic::Topic;
use crate::registry::Claim;
use crate::registry::Opened;

/// A consumer that is to leave gets nothing for so long after its last ack: clients group acks for 100 ms.
const ACKS_NS: u64 = 300_000_000;

/// One that did not ack is tried again after so long. Both times double with each try: a busy client acks
/// seldom. After the last try it stays for good.
const AGAIN_NS: u64 = 1_000_000_000;
const TRIES_MAX: u32 = 5;

/// Ids of those it closed that a connection remembers: who follows a move never comes back for his. Clients
/// count ids up, so the lowest is forgotten.
const REMEMBERED_MAX: usize = 65_536;

/// Who closes a producer or consumer, and what its client hears.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closing {
    /// Its client, by this request.
    Client(u64),
    /// The server: its client is told.
    Server,
    /// The same, and where the topic is now.
    Moved,
    /// Its client knows, or is gone.
    Quiet,
}

/// A producer or consumer that its shard was asked to detach.
#[derive(Debug)]
pub(crate) struct Detached {
    pub(crate) opened: Opened,
    pub(crate) topic: Topic,
    pub(crate) closing: Closing,
    pub(crate) claim: Claim,
}

/// A consumer that is closed once its client has acked what it has.
#[derive(Debug)]
pub(crate) struct Leaving {
    closing: Closing,
    until_ns: u64,
    /// Messages that its client had not acked at the last count.
    unacked: u64,
    is_counting: bool,
    /// Acks have come since that was asked for.
    pub(crate) is_stale: bool,
}

impl Connection {
    /// It ends when the last receipt it is owed has been given. Requests for its id wait for that.
    pub(crate) fn end_producer(&mut self, producer_id: u64, closing: Closing) {
        if let Some(producer) = self.producers.get_mut(&producer_id) {
            producer.closing.get_or_insert(closing);
            self.opening.begin(Opened::Producer(producer_id));
        }
    }

    /// Detaches the producers that end and are owed nothing.
    pub(crate) fn close_settled(&mut self) {
        let settled = (self.producers).extract_if(.., |_, it| it.closing.is_some() && !it.owes());
        for (producer_id, producer) in settled.collect::<Vec<_>>() {
            if !matches!(producer.closing, Some(Closing::Client(_))) {
                if self.closed_producers.len() >= REMEMBERED_MAX {
                    self.closed_producers.pop_first();
                }
                self.closed_producers.insert(producer_id);
            }
            self.opening.begin(Opened::Producer(producer_id));
            self.wait_for(Waiting::producer_closed(producer_id, producer));
        }
    }

    /// Detaches a consumer. Requests for its id wait for that.
    pub(crate) fn end_consumer(&mut self, consumer_id: u64, closing: Closing) {
        if let Some(consumer) = self.consumers.remove(&consumer_id) {
            self.opening.begin(Opened::Consumer(consumer_id));
            self.expect_late_acks(consumer_id, &consumer);
            self.wait_for(Waiting::consumer_closed(consumer_id, consumer, closing));
        }
    }

    /// Its place is free, and its client may know.
    pub(crate) fn detached(&mut self, detached: Detached, cx: &Context) {
        drop(detached.claim);
        self.opening.end(detached.opened);
        let (url, tls_url) = match detached.closing {
            Closing::Client(request_id) => return self.succeed(request_id),
            Closing::Quiet => return,
            Closing::Server => (None, None),
            Closing::Moved => {
                let name = detached.topic.name;
                let moves = cx.shared.router.moves_of(&name);
                let urls = (Some(cx.owner_of(&name).1), cx.shared.tls_url_of(&name));
                if self.sent_away.len() >= REMEMBERED_MAX {
                    self.sent_away.pop_first();
                }
                self.sent_away.insert(detached.opened, moves);
                urls
            }
        };
        match detached.opened {
            Opened::Producer(producer_id) => self.out.push(CloseProducer {
                producer_id,
                request_id: NO_ID,
                assigned_broker_service_url: url,
                assigned_broker_service_url_tls: tls_url,
            }),
            Opened::Consumer(consumer_id) => self.out.push(CloseConsumer {
                consumer_id,
                request_id: NO_ID,
                assigned_broker_service_url: url,
                assigned_broker_service_url_tls: tls_url,
            }),
        }
    }

    /// A producer or consumer was attached: perhaps elsewhere than it was asked for, and only shards that
    /// have had its port know where acks are to go.
    pub(crate) fn attached_to(&mut self, opened: Opened, topic: &mut Topic, cx: &Context) {
        topic.handle = cx.owner(&topic.name).clone();
        topic.known_moves = self.sent_away.remove(&opened).unwrap_or(0);
        self.is_astray |= topic.handle.index() != cx.shard;
    }

    /// Sends those on their way whose topics have moved; true if there is something to do.
    pub(crate) fn look_at_routes(&mut self, cx: &Context) -> bool {
        let now_ns = cx.now.mono_ns;
        let follows = self.client.as_ref().is_some_and(Client::follows_moves);
        let is_away = |topic: &Topic| cx.owner_of(&topic.name).0 != cx.shard;
        let is_news =
            |topic: &Topic| follows && cx.shared.router.moves_of(&topic.name) != topic.known_moves;
        let (mut producers, mut consumers, mut parked) = (Vec::new(), Vec::new(), Vec::new());
        self.is_astray = false;
        for (&id, producer) in self.producers.iter().filter(|(_, it)| is_away(&it.topic)) {
            self.is_astray = true;
            if producer.can_leave && is_news(&producer.topic) {
                producers.push(id);
            }
        }
        for (&id, consumer) in self.consumers.iter().filter(|(_, it)| is_away(&it.topic)) {
            self.is_astray = true;
            if consumer.parked_ns.is_some() {
                parked.push(id); // its client looks the topic up, and does not come back here
            } else if is_news(&consumer.topic) && may_leave(consumer, cx) {
                consumers.push(id);
            }
        }
        for &id in &producers {
            self.end_producer(id, Closing::Moved);
        }
        for &id in &consumers {
            self.begin_to_leave(id, Closing::Moved, now_ns);
        }
        for &id in &parked {
            self.end_consumer(id, Closing::Quiet);
        }
        producers.len() + consumers.len() + parked.len() > 0
    }

    pub(crate) fn begin_to_leave(&mut self, consumer_id: u64, closing: Closing, now_ns: u64) {
        if let Some(consumer) = self.consumers.get_mut(&consumer_id)
            && consumer.can_leave
        {
            consumer.leaving.get_or_insert(Leaving {
                closing,
                until_ns: now_ns + (ACKS_NS << consumer.stayed),
                unacked: u64::MAX,
                is_counting: false,
                is_stale: true,
            });
            self.leaving.insert(consumer_id);
        }
    }

    /// Has counted what those that leave have not acked, and ends the wait where nothing is acked.
    pub(crate) fn step_leaving(&mut self, now_ns: u64) {
        for consumer_id in std::mem::take(&mut self.leaving) {
            let Some(consumer) = self.consumers.get_mut(&consumer_id) else {
                continue;
            };
            let Some(leaving) = &mut consumer.leaving else {
                continue;
            };
            self.leaving.insert(consumer_id);
            if leaving.is_counting {
                continue;
            }
            if std::mem::take(&mut leaving.is_stale) {
                leaving.is_counting = true;
                let (shard, consumer) = (consumer.topic.handle.clone(), consumer.id);
                let then = Then::Counted(consumer_id, consumer);
                self.ask(
                    &shard,
                    Request::ConsumerStats { consumer },
                    Ports::None,
                    then,
                );
            } else if now_ns >= leaving.until_ns && leaving.closing == Closing::Moved {
                consumer.leaving = None;
                consumer.stays_until_ns = now_ns + (AGAIN_NS << consumer.stayed);
                consumer.stayed += 1;
                consumer.can_leave = consumer.stayed < TRIES_MAX;
            } else if now_ns >= leaving.until_ns {
                self.end_consumer(consumer_id, Closing::Server);
            }
        }
    }

    /// When the first of those waits ends.
    pub(crate) fn leaving_until_ns(&self) -> Option<u64> {
        let all = self.leaving.iter();
        let all = all.filter_map(|id| self.consumers.get(id)?.leaving.as_ref());
        all.filter(|it| !it.is_counting).map(|it| it.until_ns).min()
    }

    /// Its shard says how many messages it has handed to a consumer that are done with; none if it cannot.
    pub(crate) fn counted(&mut self, ids: (u64, ConsumerId), done: Option<u64>, now_ns: u64) {
        let (consumer_id, id) = ids;
        let consumer = self.consumers.get_mut(&consumer_id);
        let Some(consumer) = consumer.filter(|consumer| consumer.id == id) else {
            return;
        };
        let Some(leaving) = &mut consumer.leaving else {
            return;
        };
        leaving.is_counting = false;
        match done.map(|done| consumer.taken_messages.saturating_sub(done)) {
            Some(0) => {
                let closing = leaving.closing;
                self.end_consumer(consumer_id, closing);
            }
            Some(unacked) if unacked < leaving.unacked => {
                (leaving.unacked, leaving.until_ns) =
                    (unacked, now_ns + (ACKS_NS << consumer.stayed));
            }
            _ => {}
        }
    }
}

/// Not one of several of a Failover subscription: another one would take over, and give back unacked.
fn may_leave(consumer: &Consumer, cx: &Context) -> bool {
    let all = || {
        cx.shared
            .registry
            .consumers()
            .of(&consumer.topic.name, &consumer.subscription)
    };
    consumer.can_leave
        && consumer.stays_until_ns <= cx.now.mono_ns
        && (consumer.kind != SubscriptionKind::Failover || all().len() == 1)
}
