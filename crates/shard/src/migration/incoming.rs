//! The target's side of a migration.

use pelton_broker::{CopyEnd, CopyHead, Reply};

use crate::mesh::message::{
    AbortReason, Adoption, CopyBatch, MoveMessage, MovePeer, TopicTransfer,
};
use crate::migration::copy::Import;
use crate::migration::locations::Locations;
use crate::migration::transfer::MoveCtx;
use crate::port::RequestResult;

/// The topics moving to this shard, at most one per source.
#[derive(Debug, Default)]
pub(super) struct Incoming {
    /// Offers that the source has neither completed nor cancelled.
    expected: Vec<MovePeer>,
    imports: Vec<Import>,
    /// Topics attached in this turn, confirmed at its end.
    adopted: Vec<(MovePeer, Adoption)>,
}

impl Incoming {
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.adopted.is_empty() && self.imports.is_empty()
    }

    pub(super) fn expects_topic(&self) -> bool {
        !self.expected.is_empty()
    }

    pub(super) fn on_offer(
        &mut self,
        cx: &mut MoveCtx<'_>,
        source: MovePeer,
        memory_bytes: u64,
        copy: Option<Box<CopyHead>>,
    ) {
        self.expected.push(source);
        let reply = if cx.stopping {
            MoveMessage::Refused(AbortReason::TargetStopping)
        } else if let Some(head) = copy {
            // A durable topic's backlog is on the disk, so it needs none of the memory topics' room.
            return self.imports.push(Import::begin(cx, source, head));
        } else if !cx.broker.log().has_room_for(memory_bytes) {
            MoveMessage::Refused(AbortReason::NoMemory)
        } else {
            MoveMessage::Accepted
        };
        cx.outbox.send_move(source, reply);
    }

    pub(super) fn on_batch(&mut self, source: MovePeer, batch: CopyBatch) {
        if let Some(index) = self.find(source) {
            self.imports[index].push(batch);
        }
    }

    pub(super) fn on_commit(&mut self, cx: &mut MoveCtx<'_>, source: MovePeer, end: Box<CopyEnd>) {
        match self.find(source) {
            Some(index) => self.imports[index].push_end(end),
            None => cx
                .outbox
                .send_move(source, MoveMessage::Refused(AbortReason::TargetStopping)),
        }
    }

    /// Handles the broker's reply to `BeginCopy` or `EndCopy`.
    pub(super) fn on_reply(
        &mut self,
        cx: &mut MoveCtx<'_>,
        source: MovePeer,
        result: RequestResult,
    ) {
        match (result, self.find(source)) {
            (Ok(Reply::Copy(copy)), Some(index)) => self.imports[index].accept(cx.outbox, copy),
            (Ok(Reply::Copy(copy)), None) => cx.broker.discard_copy(copy),
            (Ok(_), Some(index)) => self.imports.swap_remove(index).confirm(cx.outbox),
            (Err(error), Some(index)) => {
                self.refuse(cx, index, AbortReason::Broker(error.to_string()))
            }
            (_, None) => {}
        }
    }

    pub(super) fn on_cancel(&mut self, cx: &mut MoveCtx<'_>, source: MovePeer) {
        self.expected.retain(|&other| other != source);
        if let Some(index) = self.find(source) {
            self.imports.swap_remove(index).discard(cx.broker);
        }
    }

    pub(super) fn on_transfer(
        &mut self,
        cx: &mut MoveCtx<'_>,
        locations: &mut Locations,
        source: MovePeer,
        transfer: TopicTransfer,
    ) {
        let arrived_ns = cx.clock.now_ns();
        self.expected.retain(|&other| other != source);
        let topic = cx.attach(locations, transfer);
        let adoption = Adoption {
            arrived_ns,
            resumed_ns: arrived_ns,
            unacked_messages: cx.broker.unacked_messages(topic),
        };
        self.adopted.push((source, adoption));
    }

    /// Confirms the topics attached in this turn, which have had their first dispatch by now.
    pub(super) fn confirm_adoptions(&mut self, cx: &mut MoveCtx<'_>) {
        for (source, mut adoption) in self.adopted.drain(..) {
            adoption.resumed_ns = cx.clock.now_ns();
            cx.outbox.send_move(source, MoveMessage::Adopted(adoption));
        }
    }

    pub(super) fn advance_imports(&mut self, cx: &mut MoveCtx<'_>) {
        let mut index = 0;
        while let Some(import) = self.imports.get_mut(index) {
            match import.advance(cx) {
                Ok(()) => index += 1,
                Err(reason) => self.refuse(cx, index, reason),
            }
        }
    }

    /// Refuses every import that has not started to commit.
    pub(super) fn stop(&mut self, cx: &mut MoveCtx<'_>) {
        while let Some(index) = self.imports.iter().position(|it| !it.is_committing()) {
            self.refuse(cx, index, AbortReason::TargetStopping);
        }
    }

    fn find(&self, source: MovePeer) -> Option<usize> {
        self.imports.iter().position(|it| it.source() == source)
    }

    fn refuse(&mut self, cx: &mut MoveCtx<'_>, index: usize, reason: AbortReason) {
        let import = self.imports.swap_remove(index);
        cx.outbox
            .send_move(import.source(), MoveMessage::Refused(reason));
        import.discard(cx.broker);
    }
}
