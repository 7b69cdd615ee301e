//! The peers: keyed order, fan-out, stages and durability, built from channels as a program would.

use std::iter::repeat_n;
use std::path::Path;

use crossbeam_channel::bounded;
use pelton_sys::{AnchoredPath, MappedWords, spawn_named};

use super::Result;
use super::checks::key;
use super::queue::{CAPACITY, PerThread, Queue, Receiver, Sender};
use crate::baseline::commit::RawLog;
use crate::baseline::limits::baseline_error;
use crate::error::LoadError;

type Input<const BYTES: usize> = crossbeam_channel::Sender<[u8; BYTES]>;
type Output<const BYTES: usize> = crossbeam_channel::Receiver<[u8; BYTES]>;

pub(super) type Peer<S, const BYTES: usize> = Queue<S, PerThread<Output<BYTES>>>;

impl<const BYTES: usize> Sender<BYTES> for Input<BYTES> {
    #[inline(always)]
    fn send(&mut self, message: [u8; BYTES]) -> Result<()> {
        Ok(Input::send(self, message)?)
    }
}

impl<const BYTES: usize> Receiver for Output<BYTES> {
    #[inline(always)]
    fn receive<T>(&mut self, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        Ok(read(&self.recv()?))
    }
}

/// Opens one channel, whose receivers compete for the messages.
pub(super) fn channel<const BYTES: usize>(
    senders: usize,
    receivers: usize,
) -> Peer<Input<BYTES>, BYTES> {
    let (input, output) = bounded(CAPACITY);
    Queue::new(repeat_n(input, senders), repeat_n(output, receivers))
}

/// Opens `stages` channels with a thread between each two. The last stage is the receiver.
pub(super) fn pipeline<const BYTES: usize>(stages: usize) -> Result<Peer<Input<BYTES>, BYTES>> {
    let (input, mut last) = bounded(CAPACITY);
    for _ in 1..stages {
        let (to, next) = bounded(CAPACITY);
        let from = std::mem::replace(&mut last, next);
        spawn_named("stage", move || from.iter().try_for_each(|it| to.send(it)))?;
    }
    Ok(Queue::new([input], [last]))
}

/// Which receivers get a message.
#[derive(Clone, Copy)]
pub(super) enum Route {
    All,
    KeyOwner,
}

pub(super) struct Router<const BYTES: usize> {
    route: Route,
    channels: Vec<Input<BYTES>>,
}

/// Opens a channel for each receiver.
pub(super) fn routed<const BYTES: usize>(
    route: Route,
    receivers: usize,
) -> Peer<Router<BYTES>, BYTES> {
    let (channels, outputs): (_, Vec<_>) = (0..receivers).map(|_| bounded(CAPACITY)).unzip();
    Queue::new([Router { route, channels }], outputs)
}

impl<const BYTES: usize> Sender<BYTES> for Router<BYTES> {
    #[inline(always)]
    fn send(&mut self, message: [u8; BYTES]) -> Result<()> {
        let channels = &self.channels;
        match self.route {
            Route::All => channels.iter().try_for_each(|to| to.send(message))?,
            Route::KeyOwner => channels[key(&message) % channels.len()].send(message)?,
        }
        Ok(())
    }
}

/// The mapped file is overwritten in a cycle.
const MAPPED_WORDS: usize = (16 << 20) / 8;

pub(super) struct MappedFile<const BYTES: usize> {
    words: MappedWords,
    next: usize,
    channel: Input<BYTES>,
}

/// Opens the peer of a `Written` topic: a channel whose sender first copies each message into a
/// mapped file in `dir`, without a sync.
pub(super) fn written<const BYTES: usize>(dir: &Path) -> Result<Peer<MappedFile<BYTES>, BYTES>> {
    let create =
        |dir: AnchoredPath| MappedWords::create(&dir.join("mapped"), &vec![0; MAPPED_WORDS * 8]);
    let words = AnchoredPath::open(dir).and_then(create);
    let mut words = words.map_err(|error| baseline_error("a mapped file", dir, &error))?;
    // A program that has run for a while has written to every page, so no fault is timed.
    words
        .as_mut()
        .iter_mut()
        .step_by(4_096 / 8)
        .for_each(|word| *word = 1);
    let (channel, output) = bounded(CAPACITY);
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

pub(super) struct GroupCommit<const BYTES: usize> {
    channel: Input<BYTES>,
    first_error: crossbeam_channel::Receiver<LoadError>,
}

/// Opens the peer of a `Synced` topic: two channels with a thread between them. It writes all
/// waiting messages to a file in `dir`, syncs that and passes them on.
pub(super) fn synced<const BYTES: usize>(
    dir: &Path,
    receivers: usize,
) -> Result<Peer<GroupCommit<BYTES>, BYTES>> {
    let mut log = RawLog::create(dir)?;
    let (channel, waiting) = bounded(CAPACITY);
    let (synced, output) = bounded(CAPACITY);
    let (report, first_error) = bounded(1);
    spawn_named("group-commit", move || {
        let mut group = Vec::<[u8; BYTES]>::with_capacity(CAPACITY);
        waiting.iter().try_for_each(|first| {
            group.push(first);
            group.extend(waiting.try_iter().take(CAPACITY - 1));
            // A group that fails is still passed on, because its receiver would wait forever.
            if let Err(error) = log.write(group.as_flattened()).and_then(|()| log.sync()) {
                let _ = report.try_send(error);
            }
            group.drain(..).try_for_each(|it| synced.send(it))
        })
    })?;
    let sender = GroupCommit {
        channel,
        first_error,
    };
    Ok(Queue::new([sender], repeat_n(output, receivers)))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_durable_peer_writes_a_message_before_it_is_received() {
        fn check(mut peer: Peer<impl Sender<64>, 64>, file: &Path) {
            let (sender, receiver) = peer.ends();
            sender.send([7; 64]).unwrap();
            assert_eq!(receiver.recv(), Ok([7; 64]));
            let file = std::fs::read(file).unwrap();
            assert!(file.chunks(64).any(|it| it == [7; 64]));
            sender.check_stored().unwrap();
        }
        let dir = tempfile::tempdir().unwrap();
        check(written(dir.path()).unwrap(), &dir.path().join("mapped"));
        check(synced(dir.path(), 1).unwrap(), &dir.path().join("raw-log"));
    }
}
