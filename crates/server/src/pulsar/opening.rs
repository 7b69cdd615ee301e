//! Producers and consumers on their way in or out: what comes for one of them meanwhile waits.
//!
//! A client that has waited too long asks again under the same id, or gives up and closes it. Each of its
//! requests is carried out once the first one has been answered, in order: so there is never a second
//! consumer of an id, which would take messages that nobody reads.

use std::collections::{BTreeMap, VecDeque};

use pelton_wire::Command;

use crate::registry::Opened;

/// Those that are on their way in, with the frames that came for them since.
#[derive(Debug, Default)]
pub(crate) struct Opening {
    behind: BTreeMap<Opened, VecDeque<Vec<u8>>>,
    /// Frames whose turn has come.
    due: VecDeque<Vec<u8>>,
    /// Frames in both.
    frames: usize,
}

impl Opening {
    pub(crate) fn begin(&mut self, id: Opened) {
        self.behind.entry(id).or_default();
    }

    /// Has a command wait if its producer or consumer is on its way in; false if it is not.
    pub(crate) fn defer<'a>(&mut self, id: Opened, command: impl Into<Command<'a>>) -> bool {
        let Some(frames) = self.behind.get_mut(&id) else {
            return false;
        };
        let mut frame = Vec::new();
        pelton_wire::encode(command, &mut frame);
        frames.push_back(frame);
        self.frames += 1;
        true
    }

    /// It is in, or refused.
    pub(crate) fn end(&mut self, id: Opened) {
        self.due.extend(self.behind.remove(&id).unwrap_or_default());
    }

    /// A frame whose turn has come.
    pub(crate) fn next_due(&mut self) -> Option<Vec<u8>> {
        let frame = self.due.pop_front()?;
        self.frames -= 1;
        Some(frame)
    }

    /// Frames that wait.
    pub(crate) fn frames(&self) -> usize {
        self.frames
    }

    /// The request that made it begin is carried out once more: what came behind it goes on waiting.
    pub(crate) fn again(&mut self, command: &Command<'_>) -> Option<(Opened, VecDeque<Vec<u8>>)> {
        let id = match command {
            Command::Producer(asked) => Opened::Producer(asked.producer_id),
            Command::Subscribe(asked) => Opened::Consumer(asked.consumer_id),
            _ => return None,
        };
        Some((id, self.behind.remove(&id)?))
    }

    /// The end of that.
    pub(crate) fn go_on(&mut self, (id, frames): (Opened, VecDeque<Vec<u8>>)) {
        match self.behind.get_mut(&id) {
            Some(behind) => *behind = frames,
            None => self.due.extend(frames),
        }
    }
}

#[cfg(test)]
mod tests {
    use pelton_wire::commands::{CloseConsumer, Subscribe};
    use pelton_wire::{Split, split};

    use super::*;

    fn close(request_id: u64) -> CloseConsumer<'static> {
        CloseConsumer {
            consumer_id: 7,
            request_id,
            ..CloseConsumer::default()
        }
    }

    fn due(opening: &mut Opening) -> Vec<u64> {
        let mut found = Vec::new();
        while let Some(frame) = opening.next_due() {
            match split(&frame, u32::MAX).expect("a frame") {
                Split::Whole { frame, .. } => match frame.command {
                    Command::CloseConsumer(close) => found.push(close.request_id),
                    other => panic!("{other:?}"),
                },
                Split::Partial { .. } => panic!("cut off"),
            }
        }
        found
    }

    #[test]
    fn what_comes_for_one_on_its_way_in_waits_and_keeps_its_order() {
        let (mut opening, id) = (Opening::default(), Opened::Consumer(7));
        assert!(!opening.defer(id, close(1)), "nobody is on its way");
        opening.begin(id);
        assert!(!opening.defer(Opened::Producer(7), close(1)));
        assert!(opening.defer(id, close(2)));
        assert!(opening.defer(id, close(3)));
        assert_eq!((opening.next_due(), opening.frames()), (None, 2));
        // Carried out again, it is on its way once more.
        let asked = Subscribe {
            consumer_id: 7,
            ..Subscribe::default()
        };
        let behind = opening.again(&asked.into()).expect("it is on its way");
        opening.begin(id);
        opening.go_on(behind);
        assert!(opening.defer(id, close(4)));
        opening.end(id);
        assert_eq!(due(&mut opening), [2, 3, 4]);
        // And this time it is answered at once.
        opening.begin(id);
        assert!(opening.defer(id, close(5)));
        let behind = opening.again(&asked.into()).expect("it is on its way");
        opening.go_on(behind);
        assert_eq!(due(&mut opening), [5]);
        assert_eq!(opening.frames(), 0);
    }
}
