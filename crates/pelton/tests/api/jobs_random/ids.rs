//! The ids that one partition must remember.

use pelton::Position;

pub(super) const WINDOW_TICKS: u32 = 3;
pub(super) const WINDOW_IDS: u32 = 3;

/// Each stored id with its position and its tick, oldest first.
#[derive(Default)]
pub(super) struct Ids(Vec<(u8, Position, u32)>);

impl Ids {
    /// Returns the position of the original, if a send with this id is a duplicate.
    pub(super) fn original(&self, id: u8, now: u32) -> Option<Position> {
        let mut newest = self.0.iter().rev().take(WINDOW_IDS as usize);
        let &(_, position, tick) = newest.find(|it| it.0 == id)?;
        (now < tick + WINDOW_TICKS).then_some(position)
    }

    pub(super) fn insert(&mut self, id: u8, position: Position, now: u32) {
        self.0.push((id, position, now));
    }
}
