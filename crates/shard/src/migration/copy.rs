//! Copies a durable topic from log to log before it moves, while it stays in use. Entries in packs
//! are not copied.
//!
//! ```text
//!  source                                      target
//!     |-- Offer, with the packs --------------->|  persists an id for the copy, links the packs
//!     |-- Batch, two in flight ---------------->|  appends them
//!  pauses publishes, copies the last commit     |
//!  and detaches the topic                       |
//!     |-- Commit: cursors, policy ------------->|  syncs, then points the metadata at the copy
//!     |<-------------------------- Committed ---|
//!     |-- Transfer ---------------------------->|
//! ```
//!
//! If anything fails before `Committed`, the source reattaches the topic.

use std::collections::VecDeque;

use pelton_broker::{Broker, CopyEnd, CopyHead, CopyId, CopyStep, Request, ShardOp};

use crate::event_loop::requests::Pending;
use crate::mesh::Outbox;
use crate::mesh::message::{AbortReason, CopyBatch, MoveMessage, MovePeer};
use crate::migration::catch_up::{CatchUp, Verdict};
use crate::migration::transfer::MoveCtx;

const BATCHES_IN_FLIGHT_MAX: u32 = 2;

/// The source's progress in sending a topic's entries.
#[derive(Debug)]
pub(super) struct Export {
    next_ordinal: u64,
    batches_in_flight: u32,
    bytes_sent: u64,
    catch_up: CatchUp,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum ExportProgress {
    Pending,
    /// Every committed entry has been sent.
    CaughtUp,
    /// The producers are about as fast as the copy, or faster.
    Outpaced(Verdict),
    /// An entry cannot be read.
    Damaged,
}

impl Export {
    pub(super) fn new(head: &CopyHead) -> Export {
        Export {
            next_ordinal: head.first(),
            batches_in_flight: 0,
            bytes_sent: 0,
            catch_up: CatchUp::default(),
        }
    }

    pub(super) fn bytes_sent(&self) -> u64 {
        self.bytes_sent
    }

    pub(super) fn on_batch_appended(&mut self) {
        self.batches_in_flight -= 1;
    }

    /// Sends as many batches as may be in flight.
    pub(super) fn send_batches(
        &mut self,
        broker: &mut Broker,
        outbox: &mut Outbox,
        topic: &str,
        target: MovePeer,
        now_ns: u64,
    ) -> ExportProgress {
        while self.batches_in_flight < BATCHES_IN_FLIGHT_MAX {
            match broker.next_copy_step(topic, self.next_ordinal) {
                CopyStep::Run {
                    block,
                    first,
                    count,
                    topic_end,
                } => {
                    let verdict = self.catch_up.advance(self.next_ordinal, topic_end, now_ns);
                    block.visit_sizes(first..first + count, |size| {
                        self.bytes_sent += u64::from(size.bytes);
                        true
                    });
                    self.next_ordinal += u64::from(count);
                    self.batches_in_flight += 1;
                    let batch = CopyBatch {
                        block,
                        first,
                        count,
                    };
                    outbox.send_move(target, MoveMessage::Batch(batch));
                    if let Some(verdict) = verdict {
                        return ExportProgress::Outpaced(verdict);
                    }
                }
                CopyStep::Later => return ExportProgress::Pending,
                CopyStep::Nothing => return ExportProgress::CaughtUp,
                CopyStep::Damaged => return ExportProgress::Damaged,
            }
        }
        ExportProgress::Pending
    }
}

/// The target's progress in appending a topic's entries.
#[derive(Debug)]
pub(super) struct Import {
    source: MovePeer,
    /// Set once the broker has created the copy.
    copy: Option<CopyId>,
    batches: VecDeque<CopyBatch>,
    end: Option<Box<CopyEnd>>,
    committing: bool,
}

impl Import {
    pub(super) fn begin(cx: &mut MoveCtx<'_>, source: MovePeer, head: Box<CopyHead>) -> Import {
        let request = Request::Shard(ShardOp::BeginCopy(head));
        cx.requests
            .submit(cx.broker, request, Pending::Import(source), cx.now);
        Import {
            source,
            copy: None,
            batches: VecDeque::new(),
            end: None,
            committing: false,
        }
    }

    pub(super) fn source(&self) -> MovePeer {
        self.source
    }

    pub(super) fn is_committing(&self) -> bool {
        self.committing
    }

    pub(super) fn accept(&mut self, outbox: &mut Outbox, copy: CopyId) {
        self.copy = Some(copy);
        outbox.send_move(self.source, MoveMessage::Accepted);
    }

    pub(super) fn push(&mut self, batch: CopyBatch) {
        self.batches.push_back(batch);
    }

    pub(super) fn push_end(&mut self, end: Box<CopyEnd>) {
        self.end = Some(end);
    }

    /// Appends as many entries as the log accepts, and starts the commit after the last one.
    pub(super) fn advance(&mut self, cx: &mut MoveCtx<'_>) -> Result<(), AbortReason> {
        let Some(copy) = self.copy else { return Ok(()) };
        while let Some(batch) = self.batches.front_mut() {
            let appended = cx
                .broker
                .copy(copy, &batch.block, (batch.first, batch.count))
                .map_err(|error| AbortReason::Broker(error.to_string()))?;
            batch.first += appended;
            batch.count -= appended;
            if batch.count > 0 {
                return Ok(());
            }
            self.batches.pop_front();
            cx.outbox.send_move(self.source, MoveMessage::BatchAppended);
        }
        if let Some(end) = self.end.take() {
            self.committing = true;
            let request = Request::Shard(ShardOp::EndCopy(copy, end));
            cx.requests
                .submit(cx.broker, request, Pending::Import(self.source), cx.now);
        }
        Ok(())
    }

    /// Reports the completed commit to the source.
    pub(super) fn confirm(self, outbox: &mut Outbox) {
        let copy = self.copy.expect("only an existing copy is committed");
        outbox.send_move(self.source, MoveMessage::Committed(copy));
    }

    pub(super) fn discard(self, broker: &mut Broker) {
        if let Some(copy) = self.copy {
            broker.discard_copy(copy);
        }
    }
}
