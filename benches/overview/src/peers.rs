//! The peers: keyed order, fan-out, stages and durability, built from channels as a program would.

use std::hint::spin_loop;
use std::io;
use std::iter::repeat_n;
use std::path::Path;
use std::thread;

use crossbeam_channel::{Select, TryRecvError, bounded};
use pelton::Durability;
use pelton::threading::Clock;
use pelton_sys::{AnchoredPath, MappedWords, spawn_named};

use crate::Result;
use crate::checks::{key, sequence};
use crate::queue::{PerThread, Queue, Receiver, Sender};
use crate::raw_log::{RawLog, failed};

/// The capacity of a peer. It is the backlog that an engine in memory holds by default.
pub const BACKLOG_BYTES: usize = 256 << 20;

/// The most that a shard writes in one commit by default.
pub(crate) const COMMIT_BYTES: usize = 4 << 20;

/// How long a blocking call of the library spins by default.
const SPIN_NS: u64 = 20_000;

/// How long a topic's receiver leaves a stream alone once it has caught up.
const PAUSE_NS: u64 = 4_000;

/// For how much of its spin a call keeps its CPU if as many threads wait as there are CPUs.
const CROWDED_SPIN_NS: u64 = 2_000;

/// How a receiver waits for a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// It parks as soon as the channel is empty.
    Park,
    /// It calls `recv`, which polls and yields for a few microseconds before it parks.
    Recv,
    /// It polls for as long as a topic's receiver does by default, and then parks.
    Briefly,
    /// Like `Briefly`, but it pauses between polls, as a topic's receiver does in a stream. Otherwise it would stay
    /// right behind the sender, and take the cache lines that this is about to write.
    Pausing,
    /// It never parks.
    Spin,
}

/// The wait strategy and the capacity of a peer, which match those of its topic.
#[derive(Clone, Copy, Debug)]
pub struct Like {
    pub(crate) wait: Wait,
    /// The bytes that the peer's channels hold together.
    pub(crate) bytes: usize,
    /// A limit on the slots of each channel. A channel touches all its slots when it is opened, so
    /// a short round leaves out those that it cannot fill.
    pub(crate) slots: usize,
    /// The threads that wait on other peers at the same time.
    pub(crate) other_receivers: usize,
}

impl Like {
    /// Returns the match of a topic with the default capacity.
    pub const fn topic(wait: Wait) -> Like {
        Like {
            wait,
            bytes: BACKLOG_BYTES,
            slots: usize::MAX,
            other_receivers: 0,
        }
    }

    pub(crate) const fn with_slots(self, slots: usize) -> Like {
        Like { slots, ..self }
    }

    /// Returns the share of one of so many channels.
    pub(crate) fn one_of(self, channels: usize) -> Like {
        let bytes = self.bytes / channels;
        Like { bytes, ..self }
    }

    fn slots<const BYTES: usize>(self) -> usize {
        self.slots.min(self.bytes / BYTES)
    }

    /// Opens a channel, in a peer with this many threads that receive.
    pub(crate) fn open<const BYTES: usize>(
        self,
        receivers: usize,
    ) -> (Input<BYTES>, Output<BYTES>) {
        let (input, from) = bounded(self.slots::<BYTES>());
        let output = Output {
            from,
            wait: self.wait,
            is_crowded: receivers + self.other_receivers >= pelton_sys::parallelism(),
            clock: Clock::new(),
        };
        (input, output)
    }
}

pub(crate) type Input<const BYTES: usize> = crossbeam_channel::Sender<[u8; BYTES]>;

impl<const BYTES: usize> Sender<BYTES> for Input<BYTES> {
    #[inline(always)]
    fn send(&mut self, message: [u8; BYTES]) -> Result<()> {
        Ok(Input::send(self, message)?)
    }
}

/// The receiving end of a channel.
#[derive(Clone, Debug)]
pub struct Output<const BYTES: usize> {
    from: crossbeam_channel::Receiver<[u8; BYTES]>,
    wait: Wait,
    /// Whether the receivers can occupy all CPUs. They then yield between polls, as a topic's do.
    is_crowded: bool,
    clock: Clock,
}

impl<const BYTES: usize> Output<BYTES> {
    #[inline(always)]
    pub(crate) fn take(&self) -> Result<[u8; BYTES]> {
        if self.wait == Wait::Recv {
            return Ok(self.from.recv()?);
        }
        let mut start_ns = None;
        loop {
            match self.from.try_recv() {
                Err(TryRecvError::Empty) if self.wait == Wait::Park => return self.park(),
                Err(TryRecvError::Empty) => {}
                received => return Ok(received?),
            }
            let now_ns = self.clock.now_ns();
            match now_ns.saturating_sub(*start_ns.get_or_insert(now_ns)) {
                SPIN_NS.. if self.wait != Wait::Spin => return Ok(self.from.recv()?),
                CROWDED_SPIN_NS.. if self.is_crowded => thread::yield_now(),
                _ => spin_loop(),
            }
            while self.wait == Wait::Pausing && self.clock.now_ns() < now_ns + PAUSE_NS {
                spin_loop();
            }
        }
    }

    /// Unlike `recv`, a selection does not poll before it parks.
    #[cold]
    fn park(&self) -> Result<[u8; BYTES]> {
        let mut select = Select::new();
        select.recv(&self.from);
        Ok(select.select().recv(&self.from)?)
    }
}

impl<const BYTES: usize> Receiver for Output<BYTES> {
    #[inline(always)]
    fn receive<T>(&mut self, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        Ok(read(&self.take()?))
    }
}

pub(crate) type Peer<S, const BYTES: usize> = Queue<S, PerThread<Output<BYTES>>>;

/// Opens one channel, whose receivers compete for the messages.
pub fn channel<const BYTES: usize>(
    like: Like,
    senders: usize,
    receivers: usize,
) -> Peer<Input<BYTES>, BYTES> {
    let (input, output) = like.open(receivers);
    Queue::new(repeat_n(input, senders), repeat_n(output, receivers))
}

/// Opens `stages` channels with a thread between each two. The last stage is the receiver.
pub(crate) fn pipeline<const BYTES: usize>(
    like: Like,
    stages: usize,
) -> Result<Peer<Input<BYTES>, BYTES>> {
    let like = like.one_of(stages);
    let (input, mut last) = like.open(stages);
    for _ in 1..stages {
        let (to, next) = like.open(stages);
        let from = std::mem::replace(&mut last, next);
        spawn_named("stage", move || {
            while from.take().is_ok_and(|it| to.send(it).is_ok()) {}
        })?;
    }
    Ok(Queue::new([input], [last]))
}

/// Which receivers get a message.
#[derive(Clone, Copy)]
pub(crate) enum Route {
    All,
    KeyOwner,
    /// One after the other, as the consumers of a Shared subscription do.
    InTurn,
}

pub(crate) struct Router<const BYTES: usize> {
    route: Route,
    channels: Vec<Input<BYTES>>,
}

/// Opens a channel for each receiver.
pub(crate) fn routed<const BYTES: usize>(
    like: Like,
    route: Route,
    receivers: usize,
) -> Peer<Router<BYTES>, BYTES> {
    let (channels, outputs): (_, Vec<_>) = (0..receivers)
        .map(|_| like.one_of(receivers).open(receivers))
        .unzip();
    Queue::new([Router { route, channels }], outputs)
}

impl<const BYTES: usize> Sender<BYTES> for Router<BYTES> {
    #[inline(always)]
    fn send(&mut self, message: [u8; BYTES]) -> Result<()> {
        let channels = &self.channels;
        match self.route {
            Route::All => channels.iter().try_for_each(|to| to.send(message))?,
            Route::KeyOwner => channels[key(&message) % channels.len()].send(message)?,
            Route::InTurn => {
                channels[sequence(&message) as usize % channels.len()].send(message)?
            }
        }
        Ok(())
    }
}

/// The mapped file is overwritten in a cycle.
const MAPPED_WORDS: usize = (16 << 20) / 8;

struct MappedFile<const BYTES: usize> {
    words: MappedWords,
    next: usize,
    channel: Input<BYTES>,
}

/// Opens the peer of a mapped tail: a channel whose sender first copies each message into a mapped
/// file in `dir`, without a sync.
pub fn mapped<const BYTES: usize>(
    like: Like,
    dir: &Path,
) -> Result<Peer<impl Sender<BYTES> + use<BYTES>, BYTES>> {
    let create =
        |dir: AnchoredPath| MappedWords::create(&dir.join("mapped"), &vec![0; MAPPED_WORDS * 8]);
    let words = AnchoredPath::open(dir).and_then(create);
    let mut words = words.map_err(|error| failed(dir, &error))?;
    // A program that has run for a while has written to every page, so no fault is timed.
    words
        .as_mut()
        .iter_mut()
        .step_by(4_096 / 8)
        .for_each(|word| *word = 1);
    let (channel, output) = like.open(1);
    Ok(Queue::new(
        [MappedFile {
            words,
            next: 0,
            channel,
        }],
        [output],
    ))
}

impl<const BYTES: usize> Sender<BYTES> for MappedFile<BYTES> {
    #[inline(always)]
    fn send(&mut self, message: [u8; BYTES]) -> Result<()> {
        let record = &mut self.words.as_mut()[self.next..][..BYTES / 8];
        for (word, bytes) in record.iter_mut().zip(message.as_chunks().0) {
            *word = u64::from_le_bytes(*bytes);
        }
        self.next = (self.next + BYTES / 8) % MAPPED_WORDS;
        Ok(self.channel.send(message)?)
    }
}

/// Opens the peer of a `Written` topic. It is like [`mapped`], with a call of `pwrite` in place of
/// the copy, so that a disk error is returned instead of killing the process.
pub fn written<const BYTES: usize>(
    like: Like,
    dir: &Path,
) -> Result<Peer<impl Sender<BYTES> + use<BYTES>, BYTES>> {
    committing(like, dir, Durability::Written, 1)
}

struct Committing<const BYTES: usize> {
    log: RawLog,
    syncs: bool,
    batch: Vec<[u8; BYTES]>,
    batch_max: usize,
    channel: Input<BYTES>,
}

/// Opens a channel whose sender first writes the messages that are due to a file in `dir`, up to
/// `batch_max` in one call. For `Synced`, it also syncs the file.
pub fn committing<const BYTES: usize>(
    like: Like,
    dir: &Path,
    durability: Durability,
    batch_max: usize,
) -> Result<Peer<impl Sender<BYTES> + use<BYTES>, BYTES>> {
    let (channel, output) = like.open(1);
    let sender = Committing {
        log: RawLog::create(dir)?,
        syncs: durability == Durability::Synced,
        batch: Vec::new(),
        batch_max: batch_max.min(COMMIT_BYTES / BYTES),
        channel,
    };
    Ok(Queue::new([sender], [output]))
}

impl<const BYTES: usize> Sender<BYTES> for Committing<BYTES> {
    fn send(&mut self, message: [u8; BYTES]) -> Result<()> {
        self.batch.push(message);
        if self.batch.len() < self.batch_max {
            return Ok(());
        }
        self.end_batch()
    }

    fn end_batch(&mut self) -> Result<()> {
        if self.batch.is_empty() {
            return Ok(());
        }
        self.log.write(self.batch.as_flattened())?;
        if self.syncs {
            self.log.sync()?;
        }
        let mut written = self.batch.drain(..);
        Ok(written.try_for_each(|it| self.channel.send(it))?)
    }
}

#[derive(Clone)]
struct GroupCommit<const BYTES: usize> {
    channel: Input<BYTES>,
    first_error: crossbeam_channel::Receiver<io::Error>,
}

/// Opens the peer of a `Synced` topic: two channels with a thread between them. It writes all
/// waiting messages to a file in `dir`, syncs that and passes them on.
pub fn synced<const BYTES: usize>(
    like: Like,
    dir: &Path,
    receivers: usize,
) -> Result<Peer<impl Sender<BYTES> + use<BYTES>, BYTES>> {
    let (sender, output) = group_commit(like, dir, receivers, |_| Ok(()))?;
    Ok(Queue::new([sender], repeat_n(output, receivers)))
}

/// Starts the thread of [`synced`], which calls `confirm` for each message that it has passed on.
fn group_commit<const BYTES: usize>(
    like: Like,
    dir: &Path,
    receivers: usize,
    confirm: impl Fn(&[u8; BYTES]) -> Result<()> + Send + 'static,
) -> Result<(GroupCommit<BYTES>, Output<BYTES>)> {
    let mut log = RawLog::create(dir)?;
    let like = like.one_of(2);
    let (channel, waiting) = like.open(receivers + 1);
    let (synced, output) = like.open(receivers + 1);
    let (report, first_error) = bounded(1);
    let most = like.slots::<BYTES>().min(COMMIT_BYTES / BYTES);
    spawn_named("group-commit", move || -> Result<()> {
        let mut group = Vec::<[u8; BYTES]>::with_capacity(most);
        // It ends with an error when the sender is dropped.
        loop {
            group.push(waiting.take()?);
            group.extend(waiting.from.try_iter().take(most - 1));
            // A group that fails is still passed on, because its receiver would wait forever.
            if let Err(error) = log.write(group.as_flattened()).and_then(|()| log.sync()) {
                let _ = report.try_send(error);
            }
            group.iter().try_for_each(|it| synced.send(*it))?;
            group.iter().try_for_each(&confirm)?;
            group.clear();
        }
    })?;
    let sender = GroupCommit {
        channel,
        first_error,
    };
    Ok((sender, output))
}

impl<const BYTES: usize> Sender<BYTES> for GroupCommit<BYTES> {
    #[inline(always)]
    fn send(&mut self, message: [u8; BYTES]) -> Result<()> {
        Ok(self.channel.send(message)?)
    }

    fn check_stored(&mut self) -> Result<()> {
        self.first_error
            .try_recv()
            .map_or(Ok(()), |it| Err(it.into()))
    }
}

/// The word of a message that tells the group-commit thread which sender waits for it.
const SENDER_WORD: usize = 3;

struct Storing<const BYTES: usize> {
    to: GroupCommit<BYTES>,
    index: u64,
    receipts: crossbeam_channel::Receiver<()>,
}

/// Like [`synced`], with senders that wait until each message is synced.
pub fn storing<const BYTES: usize>(
    like: Like,
    dir: &Path,
    senders: usize,
    receivers: usize,
) -> Result<Peer<impl Sender<BYTES> + use<BYTES>, BYTES>> {
    let (waiting, receipts): (Vec<_>, Vec<_>) = (0..senders).map(|_| bounded::<()>(1)).unzip();
    let (to, output) = group_commit::<BYTES>(like, dir, receivers, move |message| {
        let index = u64::from_le_bytes(message.as_chunks().0[SENDER_WORD]);
        Ok(waiting[index as usize].send(())?)
    })?;
    let senders = (0..).zip(receipts).map(|(index, receipts)| Storing {
        to: to.clone(),
        index,
        receipts,
    });
    Ok(Queue::new(senders, repeat_n(output, receivers)))
}

impl<const BYTES: usize> Sender<BYTES> for Storing<BYTES> {
    fn send(&mut self, mut message: [u8; BYTES]) -> Result<()> {
        message.as_chunks_mut().0[SENDER_WORD] = self.index.to_le_bytes();
        self.to.send(message)?;
        Ok(self.receipts.recv()?)
    }

    fn check_stored(&mut self) -> Result<()> {
        self.to.check_stored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_durable_peer_writes_a_message_before_it_is_received() {
        fn check(mut peer: Peer<impl Sender<64>, 64>, file: &Path) {
            let (sender, receiver) = peer.ends();
            sender.send([7; 64]).unwrap();
            assert_eq!(receiver.take().unwrap(), [7; 64]);
            let file = std::fs::read(file).unwrap();
            assert!(file.chunks(64).any(|it| it == [7; 64]));
            sender.check_stored().unwrap();
        }
        let like = Like::topic(Wait::Briefly).with_slots(8);
        let dir = tempfile::tempdir().unwrap();
        check(
            mapped(like, dir.path()).unwrap(),
            &dir.path().join("mapped"),
        );
        check(
            synced(like, dir.path(), 1).unwrap(),
            &dir.path().join("raw-log"),
        );
        check(
            written(like, dir.path()).unwrap(),
            &dir.path().join("raw-log"),
        );
    }

    #[test]
    fn a_committing_sender_passes_a_batch_on_when_it_is_full_or_ends() {
        let dir = tempfile::tempdir().unwrap();
        let like = Like::topic(Wait::Park).with_slots(8);
        let mut peer = committing::<64>(like, dir.path(), Durability::Synced, 2).unwrap();
        let (sender, receiver) = peer.ends();
        for (fill, passed_on) in [(7, 0), (8, 2), (9, 2)] {
            sender.send([fill; 64]).unwrap();
            assert_eq!(receiver.from.len(), passed_on);
        }
        sender.end_batch().unwrap();
        assert_eq!(receiver.from.len(), 3);
        let file = std::fs::read(dir.path().join("raw-log")).unwrap();
        let batches = [[7; 64], [8; 64], [9; 64]];
        assert!(file.windows(192).any(|it| it == batches.as_flattened()));
    }

    #[test]
    fn a_storing_sender_returns_once_its_message_is_in_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let like = Like::topic(Wait::Park).with_slots(8);
        let mut peer = storing::<64>(like, dir.path(), 3, 1).unwrap();
        for (fill, sender) in (7..).zip(&mut peer.senders) {
            sender.0.send([fill; 64]).unwrap();
            let file = std::fs::read(dir.path().join("raw-log")).unwrap();
            assert!(file.chunks(64).any(|it| it.ends_with(&[fill; 32])));
        }
    }

    #[test]
    fn the_channels_of_a_peer_hold_the_backlog_together() {
        let like = Like {
            bytes: 6_000 * 64,
            ..Like::topic(Wait::Spin)
        };
        let slots = |peer: Peer<_, 64>| {
            Vec::from_iter(peer.receivers.iter().map(|it| it.0.from.capacity()))
        };
        assert_eq!(slots(routed(like, Route::All, 1)), [Some(6_000)]);
        assert_eq!(slots(routed(like, Route::All, 2)), [Some(3_000); 2]);
        assert_eq!(slots(routed(like.with_slots(9), Route::All, 1)), [Some(9)]);
    }
}
