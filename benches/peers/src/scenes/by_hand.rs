//! Keyed order, fan-out and durability, built from channels as a program would.

use std::io::Write as _;
use std::path::Path;
use std::{array, thread};

use anyhow::Result;
use crossbeam_channel::{Receiver, Sender, bounded};
use tempfile::NamedTempFile;
use vm_memory::{FileOffset, MmapRegion, VolatileMemory as _};

use super::channels::{Channel, Crossbeam, Ends};
use super::checks::key;
use crate::workload::CAPACITY;

/// A channel for each receiver. A message goes to all of them, or to the owner of its key.
pub struct ChannelEach<const TO_ALL: bool>;

pub type ToKeyOwner = ChannelEach<false>;
pub type ToAll = ChannelEach<true>;

impl<const BYTES: usize, const TO_ALL: bool> Channel<BYTES> for ChannelEach<TO_ALL> {
    type Sender = Vec<Sender<[u8; BYTES]>>;
    type Receiver = Receiver<[u8; BYTES]>;

    fn new(_: &Path) -> Result<Self> {
        Ok(ChannelEach)
    }

    fn open<const SENDERS: usize, const RECEIVERS: usize>(
        &mut self,
    ) -> Ends<Self::Sender, SENDERS, Self::Receiver, RECEIVERS> {
        let mut senders = Vec::new();
        let receivers = array::from_fn(|_| {
            let (sender, receiver) = bounded(CAPACITY);
            senders.push(sender);
            receiver
        });
        Ok((array::repeat(senders), receivers))
    }

    fn send(senders: &mut Self::Sender, message: [u8; BYTES]) -> Result<()> {
        match TO_ALL {
            true => senders.iter().try_for_each(|to| to.send(message))?,
            false => senders[key(&message) % senders.len()].send(message)?,
        }
        Ok(())
    }

    fn receive<T>(receiver: &mut Self::Receiver, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        Crossbeam::receive(receiver, read)
    }
}

/// A channel whose sender first copies each message into a mapped file, which it never syncs.
pub struct MappedFile(NamedTempFile);

/// The file is overwritten in a cycle.
const MAPPED_BYTES: usize = 16 << 20;

pub struct MappedSender<const BYTES: usize> {
    map: MmapRegion,
    offset: usize,
    channel: Sender<[u8; BYTES]>,
}

impl<const BYTES: usize> Channel<BYTES> for MappedFile {
    type Sender = MappedSender<BYTES>;
    type Receiver = Receiver<[u8; BYTES]>;

    fn new(dir: &Path) -> Result<Self> {
        let file = NamedTempFile::new_in(dir)?;
        file.as_file().set_len(MAPPED_BYTES as u64)?;
        Ok(MappedFile(file))
    }

    fn open<const SENDERS: usize, const RECEIVERS: usize>(
        &mut self,
    ) -> Ends<Self::Sender, SENDERS, Self::Receiver, RECEIVERS> {
        assert_eq!(SENDERS, 1, "the file has one writer");
        let map = MmapRegion::from_file(FileOffset::new(self.0.reopen()?, 0), MAPPED_BYTES)?;
        // A program that has run for a while has touched every page, so no fault is timed.
        map.as_volatile_slice().copy_from(&vec![0_u8; MAPPED_BYTES]);
        let (channel, receiver) = bounded(CAPACITY);
        let mut sender = Some(MappedSender {
            map,
            offset: 0,
            channel,
        });
        let senders = array::from_fn(|_| sender.take().expect("one sender"));
        Ok((senders, array::repeat(receiver)))
    }

    fn send(sender: &mut Self::Sender, message: [u8; BYTES]) -> Result<()> {
        let record = sender.map.get_slice(sender.offset, BYTES)?;
        record.copy_from(&message);
        sender.offset = (sender.offset + BYTES) % MAPPED_BYTES;
        Crossbeam::send(&mut sender.channel, message)
    }

    fn receive<T>(receiver: &mut Self::Receiver, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        Crossbeam::receive(receiver, read)
    }
}

/// Two channels with a thread between them. It appends the waiting messages to a file, syncs the
/// file and passes them on.
pub struct GroupCommit(NamedTempFile);

impl<const BYTES: usize> Channel<BYTES> for GroupCommit {
    type Sender = Sender<[u8; BYTES]>;
    type Receiver = Receiver<[u8; BYTES]>;

    fn new(dir: &Path) -> Result<Self> {
        Ok(GroupCommit(NamedTempFile::new_in(dir)?))
    }

    fn open<const SENDERS: usize, const RECEIVERS: usize>(
        &mut self,
    ) -> Ends<Self::Sender, SENDERS, Self::Receiver, RECEIVERS> {
        let ((sender, waiting), (synced, receiver)) = (bounded(CAPACITY), bounded(CAPACITY));
        let mut file = self.0.reopen()?;
        thread::spawn(move || {
            let mut group = Vec::<[u8; BYTES]>::with_capacity(CAPACITY);
            waiting.iter().try_for_each(|first| {
                group.push(first);
                group.extend(waiting.try_iter().take(CAPACITY - 1));
                file.write_all(group.as_flattened()).expect("a write");
                file.sync_data().expect("a sync");
                group.drain(..).try_for_each(|message| synced.send(message))
            })
        });
        Ok((array::repeat(sender), array::repeat(receiver)))
    }

    fn send(sender: &mut Self::Sender, message: [u8; BYTES]) -> Result<()> {
        Crossbeam::send(sender, message)
    }

    fn receive<T>(receiver: &mut Self::Receiver, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        Crossbeam::receive(receiver, read)
    }
}
