//! Batches whose messages have different keys.

use pelton::Message;
use pelton::error::SendError;

use crate::rig::dice::Dice;
use crate::rig::plan::BATCH_MAX;
use crate::rig::run::Run;

impl Run<'_, '_> {
    /// The messages have no labels, so the other checkers would notice any that was stored.
    pub(super) fn send_mixed(&mut self) -> Option<()> {
        let topic = self.pick_topic(|_, it| it.producers > 0)?;
        let opening = self.process.topics[topic].parts[0].producer().begin();
        // Opening producers is checked where those of the plan open.
        let mut producer = self.ask_unless(opening, |_| true)?;
        let mut batch = vec![Message::new(b"mixed").key(b"usual"); BATCH_MAX as usize];
        let odd = self.world.index(batch.len());
        batch[odd].key = self.world.pick(&[None, Some(&b"other"[..])]);
        match producer.send_batch(&batch).map(drop) {
            Err(SendError::MixedKeys { .. }) => Some(()),
            Err(SendError::DiskFull { .. }) => None,
            Err(_) if self.is_broken() => None,
            result => panic!("{result:?} for a batch with different keys"),
        }
    }
}
