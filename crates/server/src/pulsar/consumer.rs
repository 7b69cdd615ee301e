//! A consumer of a connection: its end of the ring, its permits, and what it is told besides.

use std::sync::Arc;
use std::task::Waker;

use pelton_shard::broker::flow::{Grant, Granter};
use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{ConsumerId, InitialPosition, RequestError, Run, SubscriptionKind};
use pelton_shard::rings::Receiver;
use pelton_shard::{AckPart, Arrival, ConsumerSignal, Data, PushError};
use pelton_wire::commands::{
    Ack, AckType, ActiveConsumerChange, CloseConsumer, Error, Message, ReachedEndOfTopic,
};
use pelton_wire::{MessageId, NO_ID, ServerError, Values};

use super::consume::OpeningConsumer;
use super::leave::Leaving;
use super::meter::Meter;
use super::outbox::Outbox;
use crate::pulsar::topic::Topic;
use crate::registry::Claim;

/// Runs in the ring; a consumer whose ring is full is held back. What one pass brings comes on top.
pub(crate) const RING_RUNS: usize = 64;

/// A subscribed consumer.
#[derive(Debug)]
pub(crate) struct Consumer {
    pub(crate) topic: Topic,
    pub(crate) subscription: String,
    pub(crate) kind: SubscriptionKind,
    pub(crate) id: ConsumerId,
    pub(crate) name: String,
    pub(crate) claim: Claim,
    ring: Receiver<Arrival>,
    signal: Arc<ConsumerSignal>,
    granter: Granter,
    /// Marks of seeks taken from the ring.
    resets: u32,
    /// As its client last said with a redelivery; comes back in every message.
    epoch: Option<u64>,
    /// Redeliveries with an epoch that its shard has not answered: nothing is written meanwhile.
    pub(crate) rewinds: u32,
    /// After so many messages taken, this is the epoch.
    next_epoch: Option<(u64, u64)>,
    /// Messages taken from the ring since the last seek.
    pub(crate) taken_messages: u64,
    pub(crate) meter: Meter,
    /// What it is not given is kept for it while it is away: not so for readers, nor by non-persistent topics.
    pub(crate) can_leave: bool,
    pub(crate) leaving: Option<Leaving>,
    /// How often it was to leave and did not ack, and until when it is left in peace.
    pub(crate) stayed: u32,
    pub(crate) stays_until_ns: u64,
    /// Something that it pushed found no room in the lane.
    pub(crate) has_overflowed: bool,
    /// Its own SEEK is not answered yet.
    pub(crate) is_seeking: bool,
    /// What it was last told of being active, and after how many elections.
    active: Option<bool>,
    elections: u32,
    told_end: bool,
    /// The foreign entry that its client was last told of.
    told_foreign: Option<Position>,
    /// Where it started, if it is a reader.
    reader_start: Option<InitialPosition>,
    /// The last entry written to its client since the last seek, with its message count.
    last_sent: Option<(Position, u32)>,
    /// Since when it waits for its client to subscribe again, after a seek has closed it there.
    pub(crate) parked_ns: Option<u64>,
}

/// What connects a consumer with its shard.
#[derive(Debug)]
pub(crate) struct Ends {
    pub(crate) ring: Receiver<Arrival>,
    pub(crate) signal: Arc<ConsumerSignal>,
    pub(crate) granter: Granter,
}

/// What one look at a consumer may tell its client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Told<'a> {
    pub(crate) consumer_id: u64,
    pub(crate) waker: &'a Waker,
    /// Nothing more is taken once so many bytes wait to be written.
    pub(crate) out_bytes_max: usize,
    /// REACHED_END_OF_TOPIC is a reconnect storm for those who do not know it.
    pub(crate) knows_end: bool,
    pub(crate) knows_active: bool,
    pub(crate) now_ns: u64,
}

impl Consumer {
    pub(crate) fn new(
        topic: Topic,
        opening: OpeningConsumer,
        id: ConsumerId,
        ends: Ends,
        now_ns: u64,
    ) -> Consumer {
        let Ends {
            ring,
            signal,
            granter,
        } = ends;
        Consumer {
            topic,
            subscription: opening.subscription,
            kind: opening.kind,
            id,
            name: opening.name,
            claim: opening.claim,
            ring,
            signal,
            granter,
            resets: 0,
            epoch: opening.epoch,
            rewinds: 0,
            next_epoch: None,
            taken_messages: 0,
            meter: Meter::new(now_ns),
            can_leave: opening.durable && opening.named.persistent,
            leaving: None,
            stayed: 0,
            stays_until_ns: 0,
            has_overflowed: false,
            is_seeking: false,
            active: None,
            elections: 0,
            told_end: false,
            told_foreign: None,
            reader_start: (!opening.durable).then_some(opening.initial),
            last_sent: None,
            parked_ns: None,
        }
    }

    /// Permits its client gave; false if they do not count.
    pub(crate) fn grant(&mut self, messages: u32) -> bool {
        let grant = self.granter.grant(messages);
        // Whether its shard waits for it or not: that dates the grant.
        if grant != Grant::Ignored {
            self.topic.handle.granted(self.id.slot);
        }
        grant != Grant::Ignored
    }

    /// Its client has subscribed again: after a seek, or it asks twice.
    pub(crate) fn unpark(&mut self, epoch: Option<u64>) {
        self.epoch = self.epoch.max(epoch);
        if self.parked_ns.take().is_some() {
            (self.told_end, self.active) = (false, None);
        }
    }

    /// Gives what has arrived; how many messages and notices. Stops early if too many bytes wait.
    pub(crate) fn give_arrivals(&mut self, told: Told<'_>, out: &mut Outbox) -> usize {
        let mut count = 0;
        self.signal.wait_for_delivery(told.waker);
        while out.len() < told.out_bytes_max
            && !self.is_paused()
            && let Some(arrival) = self.ring.pop()
        {
            count += 1;
            match arrival {
                Arrival::Reset { becomes, granter } => {
                    self.resets = self.resets.wrapping_add(1);
                    self.id = becomes;
                    self.granter = granter;
                    (self.last_sent, self.told_foreign) = (None, None);
                    (self.taken_messages, self.leaving) = (0, None);
                    self.epoch = self
                        .epoch
                        .max(self.next_epoch.take().map(|(_, epoch)| epoch));
                    self.park(told, out);
                }
                // In front of a seek's mark: it was taken back.
                Arrival::Run(_) if self.signal.resets() != self.resets => {}
                Arrival::Run(run) => {
                    if self.active != Some(true) {
                        self.tell_active(true, told, out);
                    }
                    self.give_run(told.consumer_id, &run, out);
                }
            }
        }
        if self.signal.is_held_back() && self.signal.take_held_back(self.ring.len()) {
            self.topic.handle.granted(self.id.slot);
        }
        count + self.give_notices(told, out)
    }

    /// So many bytes keep its connection from taking more; 0: it does again.
    pub(crate) fn set_clogged(&self, queued_bytes: usize, high_water_mark: usize) {
        let [queued, mark] =
            [queued_bytes, high_water_mark].map(|bytes| u32::try_from(bytes).unwrap_or(u32::MAX));
        if self.signal.set_clogged(queued, mark) {
            self.topic.handle.granted(self.id.slot);
        }
    }

    /// The mark of a seek is always got to.
    fn is_paused(&self) -> bool {
        (self.leaving.is_some() || self.rewinds > 0) && self.signal.resets() == self.resets
    }

    /// Its shard has taken back all it held, after so many messages. Those keep the old epoch, by which its
    /// client drops them: it would take them for the first ones, and ack what is before them unseen.
    pub(crate) fn rewound(&mut self, after_messages: u64, epoch: u64) {
        if self.rewinds > 0 {
            self.rewinds -= 1;
            let epoch = self.next_epoch.map_or(epoch, |next| next.1.max(epoch));
            self.next_epoch = Some((after_messages, epoch));
        }
    }

    /// The entry that answers GET_LAST_MESSAGE_ID, with its message count. A reader's client waits until
    /// it has read that entry, so it must be one that the reader has got or will get.
    pub(crate) fn last_entry(
        &mut self,
        stored: Option<(Position, u32)>,
        deliverable: Option<(Position, u32)>,
        mark_delete: Option<Position>,
    ) -> Option<(Position, u32)> {
        let Some(start) = self.reader_start else {
            return stored;
        };
        if !self.ring.is_empty() {
            return deliverable.or(stored);
        }
        // Such a reader starts behind entries that exist, and its client cannot know.
        let skips = self.resets == 0
            && matches!(start, InitialPosition::Earliest | InitialPosition::Since(_));
        let ahead = deliverable.filter(|&(position, _)| !skips || Some(position) > mark_delete);
        ahead.max(self.last_sent)
    }

    /// Applies an ACK.
    pub(crate) fn ack(&mut self, ack: &Ack<'_>) {
        let consumer = self.id;
        let cumulative = ack.ack_type == AckType::Cumulative;
        let mut burst: Option<(Position, u32)> = None;
        for id in ack.message_id {
            let position = position_of(&id);
            let still = still_of(&id);
            if still.is_empty() && !cumulative {
                match &mut burst {
                    Some((first, entries)) if position.is_behind(*first, u64::from(*entries)) => {
                        *entries += 1;
                    }
                    _ => {
                        self.push_burst(burst.replace((position, 1)));
                    }
                }
                continue;
            }
            self.push_burst(burst.take());
            let data = match still.is_empty() {
                true => Data::AckCumulative { consumer, position },
                false => Data::AckPart(Box::new(AckPart {
                    consumer,
                    position,
                    still,
                    cumulative,
                })),
            };
            self.push(data);
        }
        self.push_burst(burst);
    }

    /// Asks for entries again: those, or all it holds if there are none or it gets them in order
    /// (rule D66).
    pub(crate) fn redeliver(&mut self, ids: Values<'_, MessageId<'_>>, epoch: Option<u64>) {
        let consumer = self.id;
        self.epoch = self.epoch.max(epoch);
        if self.kind.is_single() || ids.into_iter().next().is_none() {
            return self.push(Data::NackAll { consumer });
        }
        for id in ids {
            let position = position_of(&id);
            self.push(Data::Nack { consumer, position });
        }
    }

    fn give_run(&mut self, consumer_id: u64, run: &Run, out: &mut Outbox) {
        self.granter.received(run.messages);
        let last = run.block.meta(run.first_slot + run.count - 1);
        self.last_sent = Some((last.position, last.messages));
        if let Some((_, epoch)) = self
            .next_epoch
            .take_if(|next| next.0 <= self.taken_messages)
        {
            self.epoch = self.epoch.max(Some(epoch));
        }
        let messages = u64::from(run.messages);
        self.taken_messages += messages;
        self.meter.total.messages += messages;
        if run.redeliveries > 0 {
            self.meter.total.again += messages;
        }
        let still: Vec<i64> = match &run.still {
            Some(words) => words.iter().map(|word| word.cast_signed()).collect(),
            None => Vec::new(),
        };
        // Of one consumer in order, redelivery is a rewind: nothing is counted (wire spec 3, 20).
        let redeliveries = (!self.kind.is_single()).then_some(run.redeliveries);
        for slot in run.first_slot..run.first_slot + run.count {
            let Position { ledger, entry } = run.block.meta(slot).position;
            let message = Message {
                consumer_id,
                message_id: MessageId {
                    partition: self.topic.partition,
                    ..MessageId::new(ledger, entry)
                },
                redelivery_count: redeliveries.filter(|&count| count > 0),
                ack_set: Values::new(&still),
                consumer_epoch: self.epoch,
            };
            self.meter.total.bytes += run.block.body(slot).len() as u64;
            out.push_entry(message, &run.block, slot);
        }
    }

    /// A seek has ended it: its client is told so, and comes again.
    fn park(&mut self, told: Told<'_>, out: &mut Outbox) {
        if self.parked_ns.replace(told.now_ns).is_none() {
            out.push(CloseConsumer {
                consumer_id: told.consumer_id,
                request_id: NO_ID,
                ..CloseConsumer::default()
            });
        }
    }

    fn give_notices(&mut self, told: Told<'_>, out: &mut Outbox) -> usize {
        let consumer_id = told.consumer_id;
        let mut count = 0;
        if self.parked_ns.is_some() {
            return 0;
        }
        // Behind all that it was given before (rule D74). Who stays out hears of each election (D75).
        let (elections, active) = self.signal.elected();
        if elections > 0 && self.ring.is_empty() {
            let is_news = std::mem::replace(&mut self.elections, elections) != elections;
            if self.active != Some(active) || (is_news && !active) {
                count += 1;
                self.tell_active(active, told, out);
            }
        }
        if let Some(position) = self.signal.foreign_entry()
            && self.told_foreign.replace(position) != Some(position)
        {
            count += 1;
            self.tell_foreign(position, out);
        }
        if told.knows_end && self.signal.at_end() && !self.told_end {
            self.told_end = true;
            count += 1;
            out.push(ReachedEndOfTopic { consumer_id });
        }
        count
    }

    /// The consumer stays attached: its client would answer a close by reconnecting, without end.
    #[cold]
    fn tell_foreign(&self, position: Position, out: &mut Outbox) {
        let topic = self.topic.name.to_string();
        let message = RequestError::ForeignEntry { topic, position }.to_string();
        tracing::error!(subscription = ?self.subscription, "{message}");
        out.push(Error {
            request_id: NO_ID,
            error: ServerError::NotAllowed,
            message: &message,
        });
    }

    fn tell_active(&mut self, active: bool, told: Told<'_>, out: &mut Outbox) {
        self.active = Some(active);
        if told.knows_active && self.kind == SubscriptionKind::Failover {
            out.push(ActiveConsumerChange {
                consumer_id: told.consumer_id,
                is_active: Some(active),
            });
        }
    }

    fn push_burst(&mut self, burst: Option<(Position, u32)>) {
        let consumer = self.id;
        match burst {
            None => {}
            Some((position, 1)) => self.push(Data::Ack { consumer, position }),
            Some((first, entries)) => self.push(Data::AckRun {
                consumer,
                first,
                entries,
            }),
        }
    }

    fn push(&mut self, data: Data) {
        if let Some(leaving) = &mut self.leaving {
            leaving.is_stale = true;
        }
        // The shard's own thread cannot wait for room: it is the one that makes it.
        if let Err(PushError::Full(data)) = self.topic.handle.data(data) {
            let _stopping = self.topic.handle.keep_data(data);
            self.has_overflowed = true;
        }
    }
}

/// Where an id points.
pub(crate) fn position_of(id: &MessageId<'_>) -> Position {
    Position {
        ledger: id.ledger_id,
        entry: id.entry_id,
    }
}

/// The messages of its entry that an id leaves out; none if it means the whole.
pub(crate) fn still_of(id: &MessageId<'_>) -> Box<[u64]> {
    id.ack_set.into_iter().map(i64::cast_unsigned).collect()
}
