//! A producer's side of a shared tail that has a watermark: its appends, and its waits for a flush or a block.

use std::sync::Arc;
use std::task::Waker;

use super::appends::{Appends, WaitNotice};
use super::sender::Outcomes;
use crate::Position;
use crate::error::ReceiptError;
use crate::port::{SharedTail, WakerSeat};
use crate::unsynced::WrittenTopic;
use crate::wait::WaitPolicy;

/// A producer's state for a tail that has a watermark.
pub(super) struct Watermarked {
    appends: Option<Arc<Appends>>,
    wait: WaitPolicy,
    written_topic: WrittenTopic,
    notice: Arc<WaitNotice>,
    /// Where other threads find `appends`, if the producer belongs to a [`Sender`](crate::Sender).
    outcomes: Option<Arc<Outcomes>>,
    flush_seat: Option<WakerSeat>,
    /// Present once a send has waited for a block, with the ledger of the seat's watermark.
    block_seat: Option<(WakerSeat, u64)>,
}

impl Watermarked {
    pub(super) fn new(
        tail: Arc<SharedTail>,
        (wait, written_topic): (WaitPolicy, WrittenTopic),
        outcomes: Option<Arc<Outcomes>>,
        shard: Waker,
    ) -> Watermarked {
        Watermarked {
            notice: Arc::new(WaitNotice { tail, shard }),
            appends: None,
            wait,
            written_topic,
            outcomes,
            flush_seat: None,
            block_seat: None,
        }
    }

    /// Records an append, and returns what its receipt has to hold. That is nothing if it is known to be stored.
    #[inline(never)]
    pub(super) fn record(&mut self, position: Position) -> Option<Arc<Appends>> {
        let appends = match &self.appends {
            Some(it) if it.ledger() == position.ledger => it,
            _ => self.enter_ledger(position.ledger)?,
        };
        appends.add(position.entry);
        Some(Arc::clone(appends))
    }

    /// A topic gets a new ledger when it moves to another shard, which it does only once all its entries are
    /// stored. So no flush has to wait for those of an earlier ledger.
    #[cold]
    fn enter_ledger(&mut self, ledger: u64) -> Option<&Arc<Appends>> {
        let watermark = self
            .notice
            .tail
            .watermark()
            .filter(|it| it.ledger() == ledger)?;
        let appends = Arc::new(Appends::new(
            watermark,
            self.wait,
            self.written_topic,
            &self.notice,
        ));
        if let Some(outcomes) = &self.outcomes {
            outcomes.set_appends(&appends);
        }
        self.flush_seat = None;
        Some(self.appends.insert(appends))
    }

    /// Returns the appends to the present ledger.
    #[inline]
    pub(super) fn appends(&self) -> Option<&Appends> {
        self.appends.as_deref()
    }

    /// Returns the failure among the appends since the last flush, once all have their outcomes.
    pub(super) fn try_flush(&mut self, waker: Option<&Waker>) -> Option<Option<ReceiptError>> {
        let appends = self.appends.as_ref();
        let Some((appends, end)) = appends.and_then(|it| Some((it, it.begin_flush(true)?))) else {
            return Some(None);
        };
        (appends.is_complete(end, &mut self.flush_seat, waker))
            .then(|| appends.finish_flush(end, true))
    }

    /// Makes the next block, or the close of the tail, wake `waker`. The caller must try its append afterwards.
    pub(super) fn wait_for_block(&mut self, waker: &Waker) {
        if let Some(watermark) = self.notice.tail.watermark() {
            self.block_seat.take_if(|it| it.1 != watermark.ledger());
            let join = || (watermark.join(), watermark.ledger());
            self.block_seat.get_or_insert_with(join).0.register(waker);
        }
    }

    /// Returns whether the tail is in another ledger than at the last [`Watermarked::wait_for_block`].
    pub(super) fn has_moved(&self) -> bool {
        self.block_seat.as_ref().map(|it| it.1)
            != self.notice.tail.watermark().map(|it| it.ledger())
    }
}
