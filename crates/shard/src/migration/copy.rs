//! A durable topic that moves is copied first, from log to log, while it is in use.
//!
//! ```text
//!  old owner                                          new owner
//!     |-- Ask, with where the copy begins ------------->|  an id of its own, written down
//!     |-- Run, two at a time, until all is copied ----->|  appended
//!  publishes wait in their rings: the last commit ends, |
//!  the topic is taken out, what comes for it waits      |
//!     |-- End: cursors, policy ------------------------>|  synced; then the metadata names this copy
//!     |<------------------------------------- Stored ---|
//!     |-- Topic, as one in memory --------------------->|
//! ```
//! If anything fails before `Stored`, the topic is put back and goes on where it was.

use std::collections::VecDeque;
use std::sync::Arc;

use pelton_broker::storage::Block;
use pelton_broker::{CopyEnd, CopyHead, CopyId, Event, Now, Reply, Request, ToCopy};

use crate::moves::Step;
use crate::port::Answer;
use crate::requests::Pending;
use crate::turn::Shard;

/// Runs that are sent and not yet appended, at most.
const RUNS_MAX: u32 = 2;

/// A topic of this shard that is being copied to another one.
#[derive(Debug)]
pub(crate) struct CopyOut {
    /// The first ordinal that was not sent.
    next: u64,
    under_way: u32,
    /// Since when publishes wait, monotonic nanoseconds.
    pub(crate) held_ns: Option<u64>,
    pub(crate) bytes: u64,
}

/// How far a copy is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Copied {
    /// There is more.
    Part,
    /// Nothing is left but what is being stored.
    All,
    /// An entry cannot be read.
    Damaged,
}

/// A topic of another shard that is being copied to this one.
#[derive(Debug)]
pub(crate) struct CopyIn {
    from: u32,
    ticket: u64,
    /// Once there is a place for it.
    copy: Option<CopyId>,
    runs: VecDeque<Entries>,
    end: Option<Box<CopyEnd>>,
    /// The core has all of it.
    is_whole: bool,
}

/// Entries in a row.
#[derive(Debug)]
pub(crate) struct Entries {
    pub(crate) block: Arc<Block>,
    pub(crate) first: u32,
    pub(crate) count: u32,
}

impl CopyOut {
    pub(crate) fn new(head: &CopyHead) -> CopyOut {
        CopyOut {
            next: head.first(),
            under_way: 0,
            held_ns: None,
            bytes: 0,
        }
    }

    /// A run is appended.
    pub(crate) fn taken(&mut self) {
        self.under_way -= 1;
    }
}

/// The old owner.
impl Shard {
    /// Sends what is to be copied, as much as may be under way.
    pub(crate) fn copy_on(
        &mut self,
        topic: &str,
        (to, ticket): (u32, u64),
        out: &mut CopyOut,
    ) -> Copied {
        while out.under_way < RUNS_MAX {
            match self.broker.to_copy(topic, out.next) {
                ToCopy::Run(block, first, count) => {
                    let metas = &block.metas()[first as usize..(first + count) as usize];
                    out.bytes += metas
                        .iter()
                        .map(|meta| u64::from(meta.payload_bytes()))
                        .sum::<u64>();
                    out.next += u64::from(count);
                    out.under_way += 1;
                    let entries = Entries {
                        block,
                        first,
                        count,
                    };
                    self.tell(to, Step::Run { ticket, entries });
                }
                ToCopy::Later => return Copied::Part,
                ToCopy::Nothing => return Copied::All,
                ToCopy::Damaged => return Copied::Damaged,
            }
        }
        Copied::Part
    }
}

/// The new owner.
impl Shard {
    /// Another shard has a durable topic for this one.
    pub(crate) fn begin_copy(&mut self, from: u32, ticket: u64, head: Box<CopyHead>, now: Now) {
        self.moves.copies.push(CopyIn {
            from,
            ticket,
            copy: None,
            runs: VecDeque::new(),
            end: None,
            is_whole: false,
        });
        self.ask_core((from, ticket), Request::BeginCopy(head), now);
    }

    fn ask_core(&mut self, (from, ticket): (u32, u64), request: Request, now: Now) {
        let id = self.requests.insert(Pending::Copy { from, ticket });
        let _ = self.broker.handle(Event::Request { id, request }, now);
    }

    /// What the core says of a copy: there is a place for it, or it is the topic now, or neither.
    pub(crate) fn copy_answered(&mut self, (from, ticket): (u32, u64), answer: Answer) {
        let at = self.copy_at(from, ticket);
        match (answer, at) {
            (Ok(Reply::Copy(copy)), Some(at)) => {
                self.moves.copies[at].copy = Some(copy);
                let refused = None;
                self.tell(from, Step::Answer { ticket, refused });
            }
            (Ok(Reply::Copy(copy)), None) => self.broker.forget_copy(copy),
            (Ok(_), Some(at)) => {
                let copy = self.moves.copies.swap_remove(at).copy;
                let outcome = copy.ok_or_else(String::new);
                self.tell(from, Step::Stored { ticket, outcome });
            }
            (Err(error), Some(at)) => self.refuse_copy(at, &error.to_string()),
            (_, None) => {}
        }
    }

    pub(crate) fn copy_at(&self, from: u32, ticket: u64) -> Option<usize> {
        let mut copies = self.moves.copies.iter();
        copies.position(|copy| (copy.from, copy.ticket) == (from, ticket))
    }

    pub(crate) fn take_run(&mut self, from: u32, ticket: u64, entries: Entries) {
        if let Some(at) = self.copy_at(from, ticket) {
            self.moves.copies[at].runs.push_back(entries);
        }
    }

    pub(crate) fn take_copy_end(&mut self, from: u32, ticket: u64, end: Box<CopyEnd>) {
        match self.copy_at(from, ticket) {
            Some(at) => self.moves.copies[at].end = Some(end),
            None => {
                let outcome = Err("it is stopping".to_owned());
                self.tell(from, Step::Stored { ticket, outcome });
            }
        }
    }

    /// The old owner keeps its topic.
    pub(crate) fn forget_copy(&mut self, from: u32, ticket: u64) {
        if let Some(at) = self.copy_at(from, ticket)
            && let Some(copy) = self.moves.copies.swap_remove(at).copy
        {
            self.broker.forget_copy(copy);
        }
    }

    fn refuse_copy(&mut self, at: usize, why: &str) {
        let CopyIn {
            from, ticket, copy, ..
        } = self.moves.copies.swap_remove(at);
        let outcome = Err(why.to_owned());
        self.tell(from, Step::Stored { ticket, outcome });
        if let Some(copy) = copy {
            self.broker.forget_copy(copy);
        }
    }

    /// Appends what came of topics that are copied to this shard, as much as the log takes.
    pub(crate) fn step_copies(&mut self, now: Now) {
        let mut at = 0;
        while at < self.moves.copies.len() {
            match self.append_runs(at) {
                Ok(()) => {
                    self.end_copy(at, now);
                    at += 1;
                }
                Err(why) => self.refuse_copy(at, &why),
            }
        }
    }

    /// The engine stops: no copy is begun or gone on with.
    pub(crate) fn stop_copies(&mut self) {
        while let Some(at) = self.moves.copies.iter().position(|it| !it.is_whole) {
            self.refuse_copy(at, "it is stopping");
        }
    }

    fn append_runs(&mut self, at: usize) -> Result<(), String> {
        loop {
            let copy_in = &mut self.moves.copies[at];
            let (from, ticket) = (copy_in.from, copy_in.ticket);
            let (Some(copy), Some(run)) = (copy_in.copy, copy_in.runs.front_mut()) else {
                return Ok(());
            };
            let entries = (run.first, run.count);
            let copied = self.broker.copy(copy, &run.block, entries);
            let copied = copied.map_err(|error| error.to_string())?;
            run.first += copied;
            run.count -= copied;
            if run.count > 0 {
                return Ok(());
            }
            copy_in.runs.pop_front();
            self.tell(from, Step::Taken { ticket });
        }
    }

    /// Once all entries are appended, the core takes the rest.
    fn end_copy(&mut self, at: usize, now: Now) {
        let copy_in = &mut self.moves.copies[at];
        if copy_in.runs.is_empty()
            && let Some(copy) = copy_in.copy
            && let Some(end) = copy_in.end.take()
        {
            copy_in.is_whole = true;
            let of = (copy_in.from, copy_in.ticket);
            self.ask_core(of, Request::EndCopy(copy, end), now);
        }
    }
}
