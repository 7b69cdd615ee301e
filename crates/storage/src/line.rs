//! The order in which appends get room in the log that they had to wait for.
//!
//! Room comes back a commit at a time, and waiters try again in every turn. A flood of small entries would
//! take it all, so that a large one never finds enough, and so would whoever tries first in a turn.
//!
//! Each [`Source`] retries its own waiters oldest first. So the line needs only one place for each source,
//! which holds the room for the largest of them. The others wait until the first source has appended.

use std::collections::VecDeque;

/// The flushes for which the first source is [called](Line::call). A whole turn lies between two.
const CALLED_FLUSHES: u8 = 2;

/// Where an append comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Send,
    /// A shared tail, which reserves room for its blocks.
    Tail,
    AtomicWrite,
    /// A dead letter, or one that returns.
    Letter,
    /// A topic that moves here.
    Copy,
}

#[derive(Debug, Default)]
pub(crate) struct Line {
    /// Each source at most once, with the bytes that it wants.
    sources: VecDeque<(Source, u64)>,
    /// Whether appends wait for the first source. That begins at the end of a turn, so that those which
    /// follow the first in its turn share the room that is left.
    is_enforced: bool,
    /// The flushes after which the first source loses its place, once it is called.
    flushes_left: Option<u8>,
}

impl Line {
    pub(crate) fn is_empty(&self) -> bool {
        self.sources.is_empty()
    }

    pub(crate) fn is_enforced(&self) -> bool {
        self.is_enforced
    }

    /// Returns the room that the first source waits for, or 0.
    pub(crate) fn wanted_bytes(&self) -> u64 {
        self.sources.front().map_or(0, |it| it.1)
    }

    /// Returns whether another source has the turn.
    pub(crate) fn is_behind(&self, source: Source) -> bool {
        self.is_enforced && self.sources.front().is_some_and(|it| it.0 != source)
    }

    /// Records that there was no room for an append of `bytes`.
    pub(crate) fn join(&mut self, source: Source, bytes: u64) {
        match self.sources.iter_mut().find(|it| it.0 == source) {
            Some((_, wanted)) => *wanted = bytes.max(*wanted),
            None => self.sources.push_back((source, bytes)),
        }
    }

    /// Returns the room that the log must have for an append of `bytes`, or `None` if that has to wait.
    pub(crate) fn room_for(&self, source: Source, bytes: u64) -> Option<u64> {
        match self.is_behind(source) {
            true => self.flushes_left.map(|_| bytes + self.wanted_bytes()),
            false => Some(bytes.max(self.wanted_bytes())),
        }
    }

    /// Records that `source` has got room. Returns whether that has ended its turn.
    pub(crate) fn on_admitted(&mut self, source: Source) -> bool {
        let had_turn = self.is_enforced && !self.is_behind(source);
        if had_turn {
            self.advance();
        }
        had_turn
    }

    fn advance(&mut self) {
        self.sources.pop_front();
        (self.is_enforced, self.flushes_left) = (false, None);
    }

    /// Records that the log has ample room for the first source. Its waiters may be gone, so it loses its
    /// place unless it appends soon.
    pub(crate) fn call(&mut self) {
        if !self.is_empty() {
            self.flushes_left.get_or_insert(CALLED_FLUSHES);
        }
    }

    pub(crate) fn on_flush(&mut self) {
        match &mut self.flushes_left {
            Some(1) => self.advance(),
            Some(left) => *left -= 1,
            None => {}
        }
    }

    /// Makes appends wait for the first source, or lets them pass for now.
    pub(crate) fn enforce(&mut self, is_enforced: bool) {
        self.is_enforced = is_enforced && !self.is_empty();
    }
}

#[cfg(test)]
mod tests {
    use super::Source::{Letter, Send};
    use super::*;

    fn line() -> Line {
        let mut line = Line::default();
        for (source, bytes) in [(Send, 10), (Letter, 5), (Send, 400), (Send, 20)] {
            line.join(source, bytes);
        }
        line.enforce(true);
        line
    }

    fn rooms(line: &Line) -> [Option<u64>; 2] {
        [Send, Letter].map(|it| line.room_for(it, 1))
    }

    #[test]
    fn a_source_waits_for_the_room_of_its_largest_entry_and_then_goes_to_the_end() {
        let mut line = line();
        assert_eq!(rooms(&line), [Some(400), None]);
        assert!(line.on_admitted(Send) && !line.on_admitted(Send));
        line.join(Send, 10);
        line.enforce(true);
        assert_eq!(rooms(&line), [None, Some(5)]);
    }

    #[test]
    fn others_leave_room_for_a_source_that_is_called_until_it_loses_its_place() {
        let mut line = line();
        for _ in 0..CALLED_FLUSHES {
            line.call();
            assert_eq!(rooms(&line), [Some(400), Some(401)]);
            assert!(!line.on_admitted(Letter));
            line.on_flush();
        }
        line.enforce(true);
        assert_eq!(rooms(&line), [None, Some(5)]);
    }
}
