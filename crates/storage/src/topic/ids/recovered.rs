//! The ids that a replay finds.

use std::iter::Peekable;

use crate::format::ids::SentId;
use crate::position::Position;
use crate::topic::ids::list::IdList;

/// A topic's ids in several lists. Checkpoints repeat ids, and their parts lie between the records of newer ones, so
/// each checkpoint needs a list of its own.
#[derive(Debug, Default)]
pub(crate) struct RecoveredIds(Vec<IdList>);

impl RecoveredIds {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds an id to the first list that it continues. A repeat therefore goes to a later list than its original.
    pub(crate) fn push(&mut self, sent: SentId) {
        let at = (self.0.iter()).position(|it| it.is_after_newest(sent.position));
        let list = match at {
            Some(at) => &mut self.0[at],
            None => self.0.push_mut(IdList::new(true)),
        };
        list.push(sent);
    }

    /// Returns the ids from a position on, oldest first.
    pub(crate) fn iter_from(&self, from: Position) -> impl Iterator<Item = SentId> {
        merge(Vec::from_iter(
            self.0.iter().map(|it| it.iter_from(from).peekable()),
        ))
    }

    /// Returns the ids, oldest first, and frees their memory on the way.
    pub(crate) fn drain(self) -> impl Iterator<Item = SentId> {
        merge(Vec::from_iter(
            self.0.into_iter().map(|it| it.drain().peekable()),
        ))
    }
}

/// Of the records of one entry, the last counts: its time may have followed a step of the clock.
fn merge(mut lists: Vec<Peekable<impl Iterator<Item = SentId>>>) -> impl Iterator<Item = SentId> {
    std::iter::from_fn(move || {
        let oldest = (lists.iter_mut()).filter_map(|it| Some(it.peek()?.position));
        let position = oldest.min()?;
        (lists.iter_mut()).fold(None, |found, list| {
            list.next_if(|it| it.position == position).or(found)
        })
    })
}
