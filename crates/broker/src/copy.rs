//! A durable topic goes to another shard: its log there has all of it before it leaves.
//!
//! ```text
//!  old owner                                   new owner
//!  begin_copy: nothing more is trimmed ------> BeginCopy: a durable id, a place in the log
//!  to_copy, again and again: in use still ---> copy
//!  hold: publishes wait in their rings
//!  release_topic: all is stored, and copied -> EndCopy: cursors; synced; then the metadata names it
//!  forget_copied <---------------------------- answered
//! ```
//! What the metadata names is whole at any time, so a crash loses nothing.

use std::sync::Arc;

use pelton_storage::{
    Block, CopyStart, CopyState, Durability, Fetch, Place, Refused, Ticket, TopicKey, TopicSlot,
};

use crate::change::{Answer, Change};
use crate::meta::NEXT_KEY_PREFIX;
use crate::{Broker, Reply, RequestError, RequestId, TopicRecord};

/// Read for a copy at a time, in entries and in bytes.
const READ_ENTRIES: u32 = 4_096;
const READ_BYTES: u64 = 1 << 20;

/// Of a topic that is being copied to another log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Copying {
    /// Entries from here on are not copied yet, and stay.
    pub(crate) next: u64,
    /// Publishes wait.
    pub(crate) held: bool,
}

/// What is to be copied.
#[derive(Clone, Debug)]
pub struct CopyHead {
    name: String,
    durability: Durability,
    start: CopyStart,
}

impl CopyHead {
    /// Ordinal of its first entry.
    #[must_use]
    pub fn first(&self) -> u64 {
        self.start.first
    }
}

/// A topic in the log of a shard that does not own it yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyId {
    pub(crate) slot: TopicSlot,
    pub(crate) key: TopicKey,
}

/// What a topic has beside its entries, when it leaves.
#[derive(Clone, Debug)]
pub struct CopyEnd {
    pub(crate) record: TopicRecord,
    pub(crate) state: CopyState,
}

/// What comes next of a topic that is being copied.
#[derive(Debug)]
pub enum ToCopy {
    /// Entries in a row: their block, the first of them there, and how many.
    Run(Arc<Block>, u32, u32),
    /// They are being read: ask again in a later turn.
    Later,
    /// All that is stored is copied.
    Nothing,
    /// An entry cannot be read, for good or for now.
    Damaged,
}

/// A copy that is whole and not synced yet.
#[derive(Debug)]
pub(crate) struct Ending {
    id: RequestId,
    ticket: Ticket,
    record: TopicRecord,
}

/// The old owner.
impl Broker {
    /// A durable topic is going to be copied. `None` if there is no such topic, or it is not durable.
    pub fn begin_copy(&mut self, name: &str) -> Option<Box<CopyHead>> {
        let &index = self.names.get(name)?;
        let topic = self.topics[index as usize].as_mut()?;
        if !topic.durability.is_stored() {
            return None;
        }
        let start = self.log.copy_start(topic.slot);
        topic.copying = Some(Copying {
            next: start.first,
            held: false,
        });
        Some(Box::new(CopyHead {
            name: name.to_owned(),
            durability: topic.durability,
            start,
        }))
    }

    /// What is to be copied from the ordinal `next` on; everything before it is.
    pub fn to_copy(&mut self, name: &str, next: u64) -> ToCopy {
        let topic = self.names.get(name).copied();
        let topic = topic.and_then(|index| self.topics[index as usize].as_mut());
        let Some((slot, copying)) = topic.and_then(|it| Some((it.slot, it.copying.as_mut()?)))
        else {
            return ToCopy::Damaged;
        };
        copying.next = next;
        if next >= self.log.ready_end(slot) {
            return ToCopy::Nothing;
        }
        if let Some((block, first, count)) = self.log.run(slot, next, READ_ENTRIES) {
            return ToCopy::Run(block, first, count);
        }
        match self.log.locate(slot, next) {
            Place::Failed | Place::Resting | Place::Gone => ToCopy::Damaged,
            Place::Memory(..) | Place::Reading => ToCopy::Later,
            Place::OnDisk => {
                let _: Fetch = self.log.fetch(slot, next, READ_ENTRIES, READ_BYTES);
                ToCopy::Later
            }
        }
    }

    /// Publishes wait from now on, so that the rest can be copied.
    pub fn hold(&mut self, name: &str) {
        self.change_copying(name, |copying| {
            if let Some(copying) = copying {
                copying.held = true;
            }
        });
    }

    /// The topic stays, and is not copied any more.
    pub fn give_up_copy(&mut self, name: &str) {
        self.change_copying(name, |copying| *copying = None);
    }

    fn change_copying(&mut self, name: &str, change: impl FnOnce(&mut Option<Copying>)) {
        if let Some(&index) = self.names.get(name) {
            let topic = self.topic_mut(index);
            change(&mut topic.copying);
            topic.look_at_gate();
            self.mark_trim(index);
        }
    }
}

/// The new owner.
impl Broker {
    /// Makes a place for a topic of another shard. Its id is written down first: whatever becomes of the
    /// copy, no other topic has the same.
    pub(crate) fn take_copy(&mut self, id: RequestId, head: Box<CopyHead>) -> Answer {
        if self.closing() || !self.options.durable {
            let why = "cannot be copied to a shard that keeps nothing more";
            return Err(not_possible(&head.name, why));
        }
        let key = TopicKey(self.new_key());
        let shard = self.options.shard;
        let next_key = self.next_key.to_string().into_bytes();
        let writes = vec![(format!("{NEXT_KEY_PREFIX}{shard}"), Some(next_key))];
        self.write_meta(id, head.name.clone(), writes, Change::Copy(key, head));
        Ok(None)
    }

    pub(crate) fn open_copy(&mut self, key: TopicKey, head: &CopyHead) -> Reply {
        let slot = self.log.open_copy(key, head.durability, &head.start);
        Reply::Copy(CopyId { slot, key })
    }

    /// Appends entries of a block to a copy, as many as the log takes now, and says how many.
    ///
    /// # Errors
    /// Why it will never take the next one.
    pub fn copy(
        &mut self,
        copy: CopyId,
        block: &Block,
        (first, count): (u32, u32),
    ) -> Result<u32, Refused> {
        for copied in 0..count {
            let entry = (block, first + copied);
            match self.log.copy(copy.slot, entry, self.now.mono_ns) {
                Ok(_) => {}
                Err(Refused::NoMemory) => return Ok(copied),
                Err(error) => return Err(error),
            }
        }
        Ok(count)
    }

    /// All entries are there.
    pub(crate) fn end_copy(&mut self, id: RequestId, copy: CopyId, end: Box<CopyEnd>) -> Answer {
        if let Some(error) = &self.poisoned {
            let error = error.clone();
            return Err(RequestError::Poisoned { error });
        }
        if self.closing() {
            return Err(not_possible(
                &end.record.name,
                "came too late: the engine stops",
            ));
        }
        let CopyEnd { record, state } = *end;
        let record = TopicRecord {
            key: copy.key.0,
            shard: self.options.shard,
            ..record
        };
        let ticket = self.log.end_copy(copy.slot, &state);
        self.endings.push(Ending { id, ticket, record });
        Ok(None)
    }

    /// Copies that are synced now are what the metadata is to name.
    #[cold]
    pub(crate) fn settle_copies(&mut self) {
        let through = self.log.done_through(Durability::Synced);
        let failed = self.poisoned.clone();
        for ending in std::mem::take(&mut self.endings) {
            if ending.ticket <= through {
                self.write_record(ending.id, &ending.record, Change::Copied);
            } else if let Some(error) = &failed {
                let error = error.clone();
                self.answer(ending.id, Err(RequestError::Poisoned { error }));
            } else if self.log.stats().disk_full > 0 {
                // The topic stands still meanwhile, and room may never come.
                let error = not_possible(&ending.record.name, "finds no room on the disk");
                self.answer(ending.id, Err(error));
            } else {
                self.endings.push(ending);
            }
        }
    }

    /// Forgets a topic in the log of a shard that does not own it: a copy that is not wanted, or the
    /// original of one that is.
    pub fn forget_copy(&mut self, copy: CopyId) {
        self.log.drop_topic(copy.slot);
    }
}

fn not_possible(name: &str, why: &'static str) -> RequestError {
    RequestError::NotPossible {
        what: "topic",
        name: name.to_owned(),
        why,
    }
}
