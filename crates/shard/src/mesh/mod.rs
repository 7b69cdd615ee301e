//! Connects each ordered pair of shards by a control ring and a data ring.
//!
//! A sender whose ring is full buffers the rest in order and keeps draining its own inbox, so two
//! shards with full rings cannot deadlock.

pub(crate) mod message;

use std::collections::VecDeque;
use std::sync::Arc;

use pelton_metrics::{Counter, Counters};
use pelton_rings::{Receiver, Sender, spsc};

use crate::mesh::message::{MoveMessage, MovePeer, PeerMessage};
use crate::port::{Shared, Stamped};

const MESH_CONTROL_SLOTS: usize = 128;
const MESH_DATA_SLOTS: usize = 1_024;

/// Indices into [`Shared::mesh`].
pub(crate) const CONTROL: usize = 0;
pub(crate) const DATA: usize = 1;

/// The receiving ends of the rings from one peer.
#[derive(Debug)]
pub(crate) struct PeerReceiver {
    pub(crate) control: Receiver<Stamped>,
    pub(crate) data: Receiver<PeerMessage>,
}

/// A shard's outgoing messages, FIFO per peer and lane.
#[derive(Debug)]
pub(crate) struct Outbox {
    shard: u32,
    peers: Vec<PeerSender>,
    /// False if all of `peers` are known to be empty.
    may_have_queued: bool,
}

/// The send buffers for one peer. The shard's own has no `link` and serves as a loopback queue.
#[derive(Debug)]
struct PeerSender {
    link: Option<Link>,
    control: VecDeque<Stamped>,
    data: VecDeque<PeerMessage>,
}

#[derive(Debug)]
struct Link {
    shared: Arc<Shared>,
    control: Sender<Stamped>,
    data: Sender<PeerMessage>,
}

/// Creates the mesh. Returns each shard's outbox and its receivers, indexed by sender.
pub(crate) fn connect(shards: &[Arc<Shared>]) -> Vec<(Outbox, Vec<Option<PeerReceiver>>)> {
    let count = shards.len();
    let mut ends: Vec<(Outbox, Vec<Option<PeerReceiver>>)> = (0..count)
        .map(|shard| {
            (
                Outbox::new(shard as u32, count),
                (0..count).map(|_| None).collect(),
            )
        })
        .collect();
    for from in 0..count {
        for to in (0..count).filter(|&to| to != from) {
            let (control, control_receiver) = spsc(MESH_CONTROL_SLOTS);
            let (data, data_receiver) = spsc(MESH_DATA_SLOTS);
            let shared = Arc::clone(&shards[to]);
            ends[from].0.peers[to].link = Some(Link {
                shared,
                control,
                data,
            });
            ends[to].1[from] = Some(PeerReceiver {
                control: control_receiver,
                data: data_receiver,
            });
        }
    }
    ends
}

impl Outbox {
    fn new(shard: u32, shards: usize) -> Outbox {
        let peer = || PeerSender {
            link: None,
            control: VecDeque::new(),
            data: VecDeque::new(),
        };
        Outbox {
            shard,
            peers: (0..shards).map(|_| peer()).collect(),
            may_have_queued: false,
        }
    }

    pub(crate) fn reply_dead_letter(&mut self, to: u32, token: u64, stored: Result<usize, String>) {
        self.send(to, PeerMessage::DeadLetterReply { token, stored });
    }

    pub(crate) fn send_move(&mut self, to: MovePeer, message: MoveMessage) {
        self.send(to.shard, PeerMessage::Move(to.id, message));
    }

    /// Queues a message on the data lane to shard `to`.
    pub(crate) fn send(&mut self, to: u32, data: PeerMessage) {
        self.peers[to as usize].data.push_back(data);
        self.may_have_queued = true;
    }

    pub(crate) fn shards(&self) -> u32 {
        self.peers.len() as u32
    }

    /// Returns the shared state of another shard, or `None` for this one.
    pub(crate) fn peer(&self, shard: u32) -> Option<&Shared> {
        let link = self.peers.get(shard as usize)?.link.as_ref()?;
        Some(&link.shared)
    }

    /// Queues a control request for the shard that owns its topic.
    pub(crate) fn send_control(&mut self, to: u32, item: Stamped) {
        self.peers[to as usize].control.push_back(item);
        self.may_have_queued = true;
    }

    /// Returns false if there is nothing for [`Outbox::pop_loopback`] and [`Outbox::flush`].
    #[inline(always)]
    pub(crate) fn may_have_queued(&self) -> bool {
        self.may_have_queued
    }

    /// Pops a message that the shard sent to itself.
    pub(crate) fn pop_loopback(&mut self) -> Option<PeerMessage> {
        self.peers[self.shard as usize].data.pop_front()
    }

    /// Pushes queued messages into the rings. Those that do not fit stay queued.
    pub(crate) fn flush(&mut self, counters: &mut Counters) {
        let shard = self.shard as usize;
        for peer in &mut self.peers {
            let Some(link) = peer.link.as_mut() else {
                continue;
            };
            if !peer.control.is_empty() {
                push(
                    &mut link.control,
                    &mut peer.control,
                    &link.shared,
                    CONTROL,
                    shard,
                    counters,
                );
            }
            if !peer.data.is_empty() {
                push(
                    &mut link.data,
                    &mut peer.data,
                    &link.shared,
                    DATA,
                    shard,
                    counters,
                );
            }
        }
        self.may_have_queued = self.is_backed_up() || !self.peers[shard].data.is_empty();
    }

    /// Returns true if messages are waiting for ring space, which peers do not signal.
    pub(crate) fn is_backed_up(&self) -> bool {
        self.peers
            .iter()
            .any(|peer| peer.link.is_some() && !(peer.control.is_empty() && peer.data.is_empty()))
    }

    /// Returns true if data is queued for a peer that is still running.
    pub(crate) fn has_deliverable_data(&self) -> bool {
        let waiting = self.peers.iter().filter(|peer| !peer.data.is_empty());
        waiting
            .flat_map(|peer| &peer.link)
            .any(|link| !link.shared.inbox.is_closed())
    }
}

fn push<T>(
    ring: &mut Sender<T>,
    items: &mut VecDeque<T>,
    to: &Shared,
    lane: usize,
    shard: usize,
    counters: &mut Counters,
) {
    // The ring pulls an item only when it has a free slot, so the rest stay queued.
    if ring.push_chunk(&mut std::iter::from_fn(|| items.pop_front())) > 0 {
        let wake = to.mesh[lane].set_and_ring(shard, to.doorbell());
        if to.wake(wake) {
            counters.increment(Counter::WakesSent);
        }
    }
    if !items.is_empty() {
        let full = [Counter::MeshFullControl, Counter::MeshFullData][lane];
        counters.add(full, items.len() as u64);
    }
}
