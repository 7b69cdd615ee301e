//! Schedules all input of a shard as two lanes. Control has priority, limited by a credit that
//! prevents it from starving data. Sources within a lane are served round-robin.
//!
//! | lane | sources |
//! |---|---|
//! | control | items whose fence has opened, the handles' control lane, each peer's control ring |
//! | data | the handles' data lane (acks), grants, each peer's data ring, each producer's ring |
//!
//! Ack counters and shared tails are not scheduled. Each turn collects those that have signalled.

use std::collections::VecDeque;
use std::sync::Arc;

use pelton_broker::{Fence, Handled, ProducerId, Publish, Request};
use pelton_rings::{Lane, LaneCredit};

use crate::endpoint::polled::PolledProducers;
use crate::endpoint::producer_port::{Popped, ProducerPort};
use crate::endpoint::producers::{Producers, Stopped};
use crate::endpoint::slots::SlotAllocator;
use crate::event_loop::lanes::FencedLanes;
use crate::mesh::message::PeerMessage;
use crate::mesh::{CONTROL, DATA, PeerReceiver};
use crate::observe::Observer;
use crate::port::{Control, Data, Lanes, ReadyBits, Shared, Stamped, for_each_bit};
use crate::stats::LaneLevels;

/// Consecutive items taken from one source.
const QUANTUM: u32 = 16;

/// The input sources of a shard.
///
/// A data source is queued at most once. Its ready bit queues it, and it is dequeued only when
/// found empty or blocked; anything pushed after that is found by the next poll.
#[derive(Debug)]
pub(crate) struct Inbox {
    shared: Arc<Shared>,
    lanes: FencedLanes,
    peers: Vec<Option<PeerReceiver>>,
    producers: Producers,
    polled: PolledProducers,
    /// Producer slots that signalled this shard although their topic has moved away.
    strays: Vec<u32>,
    credit: LaneCredit,
    /// Data sources that may have items. The front one is being served.
    sources: VecDeque<Source>,
    /// Items that the front source may still supply before the next one is served.
    quantum_left: u32,
    lane_queued: bool,
    peer_queued: Vec<bool>,
    /// Consumers that granted permits a dispatcher waits for.
    grants: VecDeque<u32>,
    /// The words of grant and ack bits that can be set.
    consumer_words: usize,
    /// Peers whose control ring may have items.
    control_peers: VecDeque<u32>,
    control_quantum_left: u32,
    /// Data items served ahead of waiting control, since the last [`Inbox::take_forced`].
    forced: u64,
}

/// A source of the data lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Lane,
    Grants,
    Peer(u32),
    Producer(u32),
}

/// An item passed directly to the broker.
#[derive(Debug)]
pub(crate) enum Input<'a> {
    /// An entry, still in its ring slot. The broker may hold it back.
    Publish(ProducerId, &'a Publish<'a>),
    /// An ack or nack.
    Data(Data),
}

/// An item that the shard handles itself.
#[derive(Debug)]
pub(crate) enum Item {
    /// From the control lane.
    Control(Stamped),
    /// A consumer slot whose handle granted permits.
    Granted(u32),
    /// From another shard.
    Peer { from: u32, data: PeerMessage },
}

/// The result of popping from a data source. Kept small because it is returned for every entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Taken {
    Nothing,
    /// The item was passed to the sink.
    Consumed,
    Granted(u32),
    /// That peer's ring has an item.
    Peer(u32),
}

impl Inbox {
    pub(crate) fn new(
        shared: Arc<Shared>,
        lanes: Lanes,
        peers: Vec<Option<PeerReceiver>>,
        producer_slots: SlotAllocator,
    ) -> Inbox {
        Inbox {
            shared,
            lanes: FencedLanes::new(lanes),
            peer_queued: vec![false; peers.len()],
            peers,
            producers: Producers::new(producer_slots),
            polled: PolledProducers::default(),
            strays: Vec::new(),
            credit: LaneCredit::new(),
            // A stream through a shared tail may first need these long after it has started.
            sources: VecDeque::with_capacity(4),
            quantum_left: QUANTUM,
            lane_queued: false,
            grants: VecDeque::with_capacity(4),
            consumer_words: 0,
            control_peers: VecDeque::new(),
            control_quantum_left: QUANTUM,
            forced: 0,
        }
    }

    pub(crate) fn producers(&self) -> &Producers {
        &self.producers
    }

    pub(crate) fn producers_mut(&mut self) -> &mut Producers {
        &mut self.producers
    }

    pub(crate) fn drain_strays(&mut self) -> impl Iterator<Item = u32> {
        self.strays.drain(..)
    }

    /// Queues the blocked producers for a retry, and then the sources that became ready, which would
    /// otherwise take the room that those have waited for. Once per turn.
    pub(crate) fn poll(&mut self) {
        self.producers
            .retry_blocked(|slot| self.sources.push_back(Source::Producer(slot)));
        self.poll_ready();
    }

    fn poll_ready(&mut self) {
        let Inbox {
            shared,
            producers,
            polled,
            strays,
            sources,
            grants,
            peer_queued,
            control_peers,
            ..
        } = self;
        polled.poll(
            &shared.publishes,
            producers,
            |slot| sources.push_back(Source::Producer(slot)),
            |slot| strays.push(slot),
        );
        let granted = grants.len();
        shared
            .grants
            .take(self.consumer_words, |slot| grants.push_back(slot));
        if granted == 0 && !grants.is_empty() {
            sources.push_back(Source::Grants);
        }
        if peer_queued.len() > 1 {
            take_bits(&shared.mesh[DATA], |peer| {
                if !std::mem::replace(&mut peer_queued[peer as usize], true) {
                    sources.push_back(Source::Peer(peer));
                }
            });
            take_bits(&shared.mesh[CONTROL], |peer| {
                if !control_peers.contains(&peer) {
                    control_peers.push_back(peer);
                }
            });
        }
        self.lanes.poll();
        if !self.lane_queued && self.lanes.has_data() {
            self.lane_queued = true;
            self.sources.push_back(Source::Lane);
        }
    }

    /// Passes entries and acks to `sink` until `budget` is spent, the inbox is empty, or an
    /// [`Item`] is next. Control is checked before every item. An entry that `sink` holds back
    /// blocks only its own producer.
    #[inline]
    pub(crate) fn take(
        &mut self,
        budget: &mut u32,
        mut sink: impl FnMut(Input<'_>) -> Handled,
    ) -> Option<Item> {
        let sink = &mut sink;
        while *budget > 0 {
            let (count, last) = if self.has_control() {
                let (before, has_data) = (self.credit.clone(), self.has_data());
                let taken = match self.credit.choose(true, has_data)? {
                    Lane::Control => match self.pop_control() {
                        Some(item) => {
                            *budget -= 1;
                            return Some(Item::Control(item));
                        }
                        None => (0, Taken::Nothing),
                    },
                    Lane::Data => {
                        let taken = self.pop_data(1, sink);
                        self.forced += u64::from(taken.0);
                        taken
                    }
                };
                if taken.0 == 0 {
                    // All control was fenced or all data blocked, so the credit is refunded. This
                    // spends no budget. The loop ends only because a pop that yields nothing has
                    // removed the item or source that was reported as waiting.
                    self.credit = before;
                    continue;
                }
                taken
            } else {
                let taken = self.pop_data(*budget, sink);
                self.credit.earn(taken.0);
                taken
            };
            *budget -= count;
            match last {
                Taken::Nothing => return None,
                Taken::Consumed => {}
                Taken::Granted(slot) => return Some(Item::Granted(slot)),
                Taken::Peer(from) => {
                    let peer = self.peers[from as usize].as_mut();
                    return peer
                        .and_then(|peer| peer.data.pop())
                        .map(|data| Item::Peer { from, data });
                }
            }
        }
        None
    }

    /// Serves one quantum of each polled producer if nothing else is waiting, since there is
    /// nothing to schedule then. Returns false if [`Inbox::poll`] and [`Inbox::take`] must follow.
    #[inline(always)]
    pub(crate) fn take_polled(
        &mut self,
        budget: &mut u32,
        mut sink: impl FnMut(ProducerId, &Publish<'_>) -> Handled,
    ) -> bool {
        if self.has_unpolled_work() || self.producers.any_blocked() {
            return false;
        }
        for &slot in self.polled.slots() {
            if !self.producers.has_published(slot) {
                continue;
            }
            let lanes = &self.lanes;
            let more = || !lanes.ring_has_control();
            if *budget == 0 || !more() {
                return false;
            }
            let (count, last) = self.producers.pop_run(
                slot,
                QUANTUM.min(*budget),
                more,
                #[inline(always)]
                |id, entry| sink(id, entry),
            );
            self.credit.earn(count);
            *budget -= count;
            if last != Popped::Empty {
                self.finish_close(slot, last);
                return false;
            }
        }
        true
    }

    /// Returns true if any source has an item, including those not polled yet.
    #[inline(always)]
    pub(crate) fn has_work(&self) -> bool {
        self.polled.any_published(&self.producers) || self.has_unpolled_work() || self.has_appends()
    }

    #[inline(always)]
    fn has_unpolled_work(&self) -> bool {
        self.sources.len() | self.control_peers.len() | self.strays.len() != 0
            || self.lanes.has_work()
            || self
                .polled
                .any_other(&self.shared.publishes, &self.producers)
            || self.shared.grants.any(self.consumer_words)
            || (self.peers.len() > 1 && self.shared.mesh.iter().any(|words| words.any()))
    }

    #[inline(always)]
    fn producer_words(&self) -> usize {
        ReadyBits::words_of(self.producers.slot_bound())
    }

    #[inline(always)]
    pub(crate) fn has_appends(&self) -> bool {
        self.shared.appends.any(self.producer_words())
    }

    /// Passes the slots of the producers that want their topic's shared tail reconciled to `found`.
    #[inline(always)]
    pub(crate) fn take_appends(&self, found: impl FnMut(u32)) {
        self.shared.appends.take(self.producer_words(), found);
    }

    /// Returns true if a consumer has added to its ack counter.
    #[inline(always)]
    pub(crate) fn has_acks(&self) -> bool {
        self.shared.acks.any(self.consumer_words)
    }

    /// Passes the slots of the consumers that have added to their ack counters to `found`.
    #[inline(always)]
    pub(crate) fn take_acks(&self, found: impl FnMut(u32)) {
        self.shared.acks.take(self.consumer_words, found);
    }

    pub(crate) fn credit(&self) -> u32 {
        self.credit.level()
    }

    /// Returns the depths of the control and data lanes.
    pub(crate) fn depths(&self) -> (usize, usize) {
        self.lanes.depths()
    }

    pub(crate) fn data_depth(&self) -> usize {
        self.depths().1
    }

    /// Returns a snapshot of the queues. The caller fills in `stalled_ns`.
    pub(crate) fn levels(&mut self, now_ns: u64) -> LaneLevels {
        let (control, data) = self.depths();
        let (mut entries, mut oldest_ns) = (0, now_ns);
        for &source in &self.sources {
            if let Source::Producer(slot) = source {
                let (waiting, arrived_ns) = self.producers.backlog(slot);
                entries += waiting;
                oldest_ns = arrived_ns.map_or(oldest_ns, |ns| oldest_ns.min(ns));
            }
        }
        LaneLevels {
            control,
            fenced: self.lanes.fenced_len(),
            data,
            capacity: self.shared.inbox.capacity(),
            entries,
            oldest_entry_ns: now_ns - oldest_ns,
            credit: self.credit.level(),
            stalled_ns: 0,
        }
    }

    /// Returns and resets the number of data items served ahead of waiting control.
    pub(crate) fn take_forced(&mut self) -> u64 {
        std::mem::take(&mut self.forced)
    }

    /// Returns true if a lane's ring has an item, or a slot that may be hiding one.
    #[inline]
    pub(crate) fn has_claimed_slots(&self) -> bool {
        self.lanes.has_claimed_slots()
    }

    /// Passes over the slots that block a lane: unfinished pushes, whose senders then push again, and
    /// the gaps that those leave in later laps.
    pub(crate) fn pass_stalled(&mut self) {
        self.lanes.pass_stalled();
    }

    /// Once a slot has blocked its lane for a millisecond, passes over the stalled slots of both
    /// lanes and returns true. Every sample postpones the periodic one, so no caller may sample
    /// without passing over.
    #[inline]
    pub(crate) fn sample_stall(&mut self, observer: &mut Observer, now_ns: u64) -> bool {
        let is_lasting = observer.sample_stall(now_ns, self.lanes.stalled_slots());
        if is_lasting {
            self.pass_stalled();
        }
        is_lasting
    }

    /// Sets how many grant and ack bits are scanned.
    pub(crate) fn set_consumer_slots(&mut self, used: usize) {
        self.consumer_words = ReadyBits::words_of(used);
    }

    /// Queues a producer regardless of its ready bit.
    fn activate(&mut self, slot: u32) {
        if self.producers.activate(slot) {
            self.sources.push_back(Source::Producer(slot));
        }
    }

    /// Removes a producer whose topic is moving away. Only valid between turns.
    pub(crate) fn release(&mut self, slot: u32) -> Option<ProducerPort> {
        let port = self.producers.release(slot);
        let source = Source::Producer(slot);
        if self.sources.front() == Some(&source) {
            self.quantum_left = QUANTUM;
        }
        self.sources.retain(|&other| other != source);
        self.polled.forget(slot, &self.shared.publishes);
        port
    }

    /// Adds a producer whose topic has moved here.
    pub(crate) fn adopt(&mut self, slot: u32, port: ProducerPort) {
        self.producers.adopt(slot, port, self.shared.index);
        self.activate(slot);
    }

    /// Starts the drain; see [`Producers::stop`].
    pub(crate) fn stop(&mut self, stopped: Stopped, refuse: bool) {
        let sources = &mut self.sources;
        self.producers.stop(stopped, refuse, |slot| {
            sources.push_back(Source::Producer(slot))
        });
    }

    /// See [`Producers::make_last_call`].
    pub(crate) fn make_last_call(&mut self, topic: &str) {
        (self.producers).make_last_call(topic, |it| self.sources.push_back(Source::Producer(it)));
    }

    /// Refuses further pushes and drops what is queued, which fails the pending replies. Returns
    /// the number of control and data items dropped.
    pub(crate) fn close(&mut self) -> (u64, u64) {
        let (mut control, data) = self.lanes.close();
        for peer in self.peers.iter_mut().flatten() {
            while peer.control.pop().is_some() {
                control += 1;
            }
        }
        (control, data)
    }

    #[inline]
    pub(crate) fn has_control(&self) -> bool {
        self.lanes.has_control() || !self.control_peers.is_empty()
    }

    /// Returns true if data competes with control. Polls again, because data that arrived during
    /// this turn must not wait for more than one credit's worth of control either.
    fn has_data(&mut self) -> bool {
        self.any_source_ready() || {
            self.poll_ready();
            self.any_source_ready()
        }
    }

    /// Dequeues empty sources until one has an item. Returns false if none has.
    fn any_source_ready(&mut self) -> bool {
        while let Some(&source) = self.sources.front() {
            let has_entries = match source {
                Source::Lane => self.lanes.has_data(),
                Source::Grants => !self.grants.is_empty(),
                Source::Peer(from) => self.peers[from as usize]
                    .as_ref()
                    .is_some_and(|peer| !peer.data.is_empty()),
                Source::Producer(slot) => self.producers.has_entries(slot),
            };
            if has_entries {
                return true;
            }
            self.dequeue(source);
        }
        false
    }

    /// Pops up to `max` items from the first non-empty source, within its quantum, stopping early
    /// if control arrives. Returns their number and the last result.
    #[inline]
    fn pop_data(&mut self, max: u32, sink: &mut impl FnMut(Input<'_>) -> Handled) -> (u32, Taken) {
        while let Some(&source) = self.sources.front() {
            let max = max.min(self.quantum_left);
            let (count, last) = match source {
                Source::Producer(slot) => self.pop_producer(slot, max, sink),
                Source::Lane => self.pop_lane(max, sink),
                Source::Grants => match self.grants.pop_front() {
                    Some(slot) => (1, Taken::Granted(slot)),
                    None => (0, Taken::Nothing),
                },
                Source::Peer(from) => match &self.peers[from as usize] {
                    Some(peer) if !peer.data.is_empty() => (1, Taken::Peer(from)),
                    _ => (0, Taken::Nothing),
                },
            };
            self.quantum_left -= count;
            if last == Taken::Nothing {
                self.dequeue(source);
            } else if self.quantum_left == 0 {
                self.quantum_left = QUANTUM;
                if self.sources.len() > 1 {
                    self.sources.rotate_left(1);
                }
            }
            if count > 0 {
                // Here `Nothing` means only that the source is now empty.
                return (
                    count,
                    if last == Taken::Nothing {
                        Taken::Consumed
                    } else {
                        last
                    },
                );
            }
        }
        (0, Taken::Nothing)
    }

    #[inline]
    fn pop_producer(
        &mut self,
        slot: u32,
        max: u32,
        sink: &mut impl FnMut(Input<'_>) -> Handled,
    ) -> (u32, Taken) {
        let lanes = &self.lanes;
        let (count, last) = self.producers.pop_run(
            slot,
            max,
            || !lanes.ring_has_control(),
            #[inline(always)]
            |id, entry| sink(Input::Publish(id, entry)),
        );
        self.finish_close(slot, last);
        match last {
            Popped::Entry | Popped::LastEntry => (count, Taken::Consumed),
            Popped::Behind if self.serve_earliest(slot) => (count, Taken::Consumed),
            Popped::Empty | Popped::Blocked | Popped::Behind => (count, Taken::Nothing),
        }
    }

    /// Lets the sibling with the earliest entry trade places with the front source, which is the producer in
    /// `slot`. Returns `false` if that is blocked instead.
    #[inline(never)]
    fn serve_earliest(&mut self, slot: u32) -> bool {
        let Some(earliest) = self.producers.find_earliest(slot) else {
            return false;
        };
        self.activate(earliest);
        let index = (self.sources.iter()).position(|&it| it == Source::Producer(earliest));
        self.sources
            .swap(0, index.expect("an active producer is queued"));
        true
    }

    /// Queues a producer's deferred close after its last entry.
    fn finish_close(&mut self, slot: u32, last: Popped) {
        if last == Popped::LastEntry
            && let Some(close) = self.producers.take_due_close(slot)
        {
            self.lanes.push_unfenced(close);
        }
    }

    #[inline]
    fn pop_lane(&mut self, max: u32, sink: &mut impl FnMut(Input<'_>) -> Handled) -> (u32, Taken) {
        let mut count = 0;
        while count < max {
            let Some(data) = self.lanes.pop_data() else {
                return (count, Taken::Nothing);
            };
            let _ = sink(Input::Data(data));
            count += 1;
            if self.lanes.fenced_len() > 0 {
                self.lanes.open_fences();
            }
            if self.has_control() {
                break;
            }
        }
        (count, Taken::Consumed)
    }

    /// Removes the front source, which is empty or blocked.
    fn dequeue(&mut self, source: Source) {
        self.sources.pop_front();
        self.quantum_left = QUANTUM;
        match source {
            Source::Lane => {
                self.lane_queued = false;
                self.lanes.open_fences();
            }
            Source::Grants => {}
            Source::Peer(from) => self.peer_queued[from as usize] = false,
            Source::Producer(slot) => self.producers.deactivate(slot),
        }
    }

    fn pop_control(&mut self) -> Option<Stamped> {
        if let Some(item) = self.lanes.pop_unfenced() {
            return Some(item);
        }
        while let Some(item) = self.pop_ring_control() {
            if let Some(item) = self.apply_fence(item) {
                return Some(item);
            }
        }
        None
    }

    fn pop_ring_control(&mut self) -> Option<Stamped> {
        // Handles get at most one quantum between two items from peers.
        if self.control_peers.is_empty()
            || (self.control_quantum_left > 0 && self.lanes.ring_has_control())
        {
            self.control_quantum_left = self.control_quantum_left.saturating_sub(1);
            return self.lanes.pop_control();
        }
        while let Some(&from) = self.control_peers.front() {
            let item = self.peers[from as usize]
                .as_mut()
                .and_then(|peer| peer.control.pop());
            if item.is_some() {
                self.control_peers.rotate_left(1);
                self.control_quantum_left = QUANTUM;
                return item;
            }
            self.control_peers.pop_front();
        }
        self.lanes.pop_control()
    }

    /// Fences a request that must not overtake earlier data. Returns it if it can run now.
    fn apply_fence(&mut self, item: Stamped) -> Option<Stamped> {
        let request = match &item.control {
            Control::Request { request, .. } => request,
            Control::Barrier(_) => return self.lanes.fence_behind_data(item),
            _ => return Some(item),
        };
        match request.handling().fence {
            Fence::None => Some(item),
            Fence::Data => self.lanes.fence_behind_data(item),
            Fence::Fenced => self.lanes.fence_behind_fenced(item),
            Fence::Entries => self.fence_producer_close(item),
        }
    }

    /// Fences a `CloseProducer` behind that producer's entries. Returns `item` if it can run now.
    pub(crate) fn fence_producer_close(&mut self, item: Stamped) -> Option<Stamped> {
        let Control::Request {
            request: Request::CloseProducer { producer },
            ..
        } = item.control
        else {
            return Some(item);
        };
        let item = self.producers.defer_close(producer, item);
        self.activate(producer.slot);
        item
    }
}

fn take_bits(words: &pelton_rings::ReadyWords, mut found: impl FnMut(u32)) {
    for word in 0..words.words() {
        for_each_bit(word, words.take(word), &mut found);
    }
}
