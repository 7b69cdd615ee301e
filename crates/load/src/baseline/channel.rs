//! The peers of the `channel` scenario: the simplest code that gives a bounded crossbeam channel
//! the durability of a topic.

use std::path::Path;
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, Sender, bounded};
use pelton::Durability;

use crate::baseline::commit::RawLog;
use crate::error::LoadError;

pub(crate) const MESSAGE_BYTES: usize = 64;

/// As much as a producer's queue holds by default.
pub(crate) const CAPACITY: usize = 1_024;

pub(crate) type Payload = [u8; MESSAGE_BYTES];

/// The sending end of a peer.
///
/// A message whose write fails is still passed on, because the receiver would otherwise wait for it
/// forever. [`Peer::close`] returns the error.
pub(crate) struct Peer {
    channel: Sender<Payload>,
    /// For `Written`: the file that the sender writes each message to.
    log: Option<RawLog>,
    /// For `Synced`: the group-commit thread, between `channel` and the receiver's channel.
    committer: Option<JoinHandle<Option<LoadError>>>,
    error: Option<LoadError>,
}

impl Peer {
    /// Opens both ends. A durable peer keeps its file in `dir`.
    pub(crate) fn open(
        durability: Durability,
        dir: Option<&Path>,
    ) -> Result<(Peer, Receiver<Payload>), LoadError> {
        let (mut channel, receiver) = bounded(CAPACITY);
        let mut log = dir.map(RawLog::create).transpose()?;
        let mut committer = None;
        if let Some(log) = log.take_if(|_| durability == Durability::Synced) {
            let (sender, waiting) = bounded(CAPACITY);
            let synced = std::mem::replace(&mut channel, sender);
            let thread = thread::Builder::new().name("group-commit".into());
            let thread = thread.spawn(move || commit_groups(log, &waiting, &synced));
            committer = Some(thread.map_err(LoadError::engine)?);
        }
        let peer = Peer {
            channel,
            log,
            committer,
            error: None,
        };
        Ok((peer, receiver))
    }

    #[inline]
    pub(crate) fn send(&mut self, payload: Payload) -> Result<(), LoadError> {
        if let Some(log) = &mut self.log
            && let Err(error) = log.write(&payload)
        {
            self.error = Some(error);
        }
        self.channel.send(payload).map_err(LoadError::engine)
    }

    /// Ends the peer once its messages have been received. Fails if a write or a sync has failed.
    pub(crate) fn close(self) -> Result<(), LoadError> {
        drop(self.channel);
        let of_thread = self
            .committer
            .and_then(|it| it.join().expect("it does not panic"));
        self.error.or(of_thread).map_or(Ok(()), Err)
    }
}

/// Writes and syncs all waiting messages at once and then passes them on, until a channel closes.
fn commit_groups(
    mut log: RawLog,
    waiting: &Receiver<Payload>,
    synced: &Sender<Payload>,
) -> Option<LoadError> {
    let mut group = Vec::with_capacity(CAPACITY);
    let mut error = None;
    while let Ok(first) = waiting.recv() {
        group.push(first);
        group.extend(waiting.try_iter().take(CAPACITY - 1));
        let committed = log.write(group.as_flattened()).and_then(|()| log.sync());
        error = error.or(committed.err());
        if group.drain(..).any(|it| synced.send(it).is_err()) {
            break;
        }
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_durable_peer_writes_a_message_before_it_is_received() {
        for durability in [Durability::Written, Durability::Synced] {
            let dir = tempfile::tempdir().unwrap();
            let (mut peer, receiver) = Peer::open(durability, Some(dir.path())).unwrap();
            let payload = [7; MESSAGE_BYTES];
            peer.send(payload).unwrap();
            assert_eq!(receiver.recv(), Ok(payload));
            let file = std::fs::read(dir.path().join("raw-log")).unwrap();
            assert!(file.chunks(MESSAGE_BYTES).any(|it| it == payload));
            peer.close().unwrap();
        }
    }
}
