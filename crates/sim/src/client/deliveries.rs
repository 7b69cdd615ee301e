//! The deliveries to one attachment of a consumer, numbered as the library numbers them.

use std::collections::BTreeMap;

use pelton_broker::DeliveryId;
use pelton_broker::flow::Received;
use pelton_broker::storage::Position;

#[derive(Debug, Default)]
pub(crate) struct Deliveries {
    /// In the order of their arrival.
    all: Vec<Delivered>,
    /// For each entry, the index of its last delivery.
    latest: BTreeMap<Position, usize>,
}

#[derive(Debug)]
struct Delivered {
    position: Position,
    id: DeliveryId,
    /// Whether the consumer has returned it. The library's types allow that only once.
    is_returned: bool,
}

impl Deliveries {
    /// Records delivered entries, each with its position, its ordinal and its unacked messages.
    pub(crate) fn record(&mut self, entries: impl Iterator<Item = (Position, u64, u32)>) {
        let mut number = self.all.last().map_or(0, |it| it.id.number);
        for (position, ordinal, messages) in entries {
            number += messages;
            self.latest.insert(position, self.all.len());
            self.all.push(Delivered {
                position,
                id: DeliveryId { ordinal, number },
                is_returned: false,
            });
        }
    }

    /// Returns the last delivery of an entry.
    pub(crate) fn latest(&self, position: Position) -> Option<DeliveryId> {
        Some(self.all[*self.latest.get(&position)?].id)
    }

    /// Returns the entry of a delivery, unless it has been delivered again since.
    pub(crate) fn position_if_latest(&self, id: DeliveryId) -> Option<Position> {
        let at = (self.all).binary_search_by_key(&id.number, |it| it.id.number);
        let position = self.all[at.ok()?].position;
        (self.latest(position) == Some(id)).then_some(position)
    }

    /// Gives up the last delivery of an entry. Returns `None` if that has been done before.
    pub(crate) fn take_latest(&mut self, position: Position) -> Option<DeliveryId> {
        let latest = &mut self.all[*self.latest.get(&position)?];
        (!std::mem::replace(&mut latest.is_returned, true)).then_some(latest.id)
    }

    /// Gives up an earlier delivery of an entry, which a rewind or a failover has made stale.
    pub(crate) fn take_stale(&mut self, position: Position) -> Option<DeliveryId> {
        let earlier = &mut self.all[..*self.latest.get(&position)?];
        let stale = (earlier.iter_mut()).rfind(|it| it.position == position && !it.is_returned)?;
        stale.is_returned = true;
        Some(stale.id)
    }

    /// Describes an application that has received all but the last `prefetched` deliveries.
    ///
    /// The broker tells prefetched entries that have no history by their ordinals. So if one of
    /// them is below an entry that was received, the application is taken to have received all.
    pub(crate) fn received(&self, prefetched: usize) -> Received {
        let (taken, queued) = self.all.split_at(self.all.len().saturating_sub(prefetched));
        let end = taken.iter().map(|it| it.id.ordinal + 1).max().unwrap_or(0);
        if queued.iter().any(|it| it.id.ordinal < end) {
            return self.received(0);
        }
        let messages = taken.last().map_or(0, |it| it.id.number.into());
        Received { messages, end }
    }

    /// Returns the entries whose deliveries the application has not received.
    pub(crate) fn after(&self, received: Received) -> impl Iterator<Item = Position> {
        let is_queued = move |it: &&Delivered| u64::from(it.id.number) > received.messages;
        self.all
            .iter()
            .rev()
            .take_while(is_queued)
            .map(|it| it.position)
    }
}
