//! A reader beside the subscriptions of a topic.

use pelton::{InitialPosition, RecvError};

use crate::rig::dice::Dice;
use crate::rig::event::Event;
use crate::rig::run::Run;

impl Run<'_, '_> {
    pub(super) fn read(&mut self) -> Option<()> {
        let Some((topic, mut reader)) = self.reader.take() else {
            return self.open_reader();
        };
        for _ in 0..self.world.pick(&[1, 4, 50]) {
            let position = match reader.try_read() {
                Ok(Some(delivery)) => Some(delivery.position()),
                Ok(None) | Err(RecvError::EndOfTopic { .. }) => break,
                Err(RecvError::Gap { .. }) => {
                    self.marks.hit("gap at a read");
                    None
                }
                Err(error) => {
                    assert!(self.is_broken(), "a read fails: {error}");
                    return None;
                }
            };
            self.record(Event::Read { topic, position });
        }
        self.reader = (!self.world.one_in(10)).then_some((topic, reader));
        Some(())
    }

    fn open_reader(&mut self) -> Option<()> {
        // What compaction or a lossy subscription drops is no gap.
        let topic = self.pick_topic(|at, it| !it.is_compacted && self.plan.has_lossless(at))?;
        let builder = self.process.topics[topic].parts[0].reader(InitialPosition::Earliest);
        let reader = self.ask(builder.window(self.world.pick(&[1, 8])).begin())?;
        self.record(Event::ReaderOpened);
        self.reader = Some((topic, reader));
        Some(())
    }
}
