//! A large message beside a flood. Both go to topics outside the plan, which are deleted afterwards.

use std::collections::VecDeque;
use std::time::Duration;

use pelton::Durability::{self, Synced, Written};
use pelton::{Producer, Receipt};

use crate::rig::check::FLOOD_BYTES_MAX;
use crate::rig::dice::Dice;
use crate::rig::event::Moment;
use crate::rig::process::PATIENCE;
use crate::rig::run::Run;
use crate::rig::step::Step;

const NAMES: [&str; 2] = ["flood", "large"];

/// A producer that keeps its queue filled.
struct Flood {
    producer: Producer,
    payload: Vec<u8>,
    queued_bytes: usize,
    waiting: VecDeque<Receipt>,
}

impl Flood {
    /// Replaces the messages that have been stored, and returns their bytes.
    fn refill(&mut self) -> usize {
        let mut stored = 0;
        while let Some(result) = self.waiting.front().and_then(Receipt::try_get) {
            result.unwrap();
            self.waiting.pop_front();
            stored += self.payload.len();
        }
        while self.waiting.len() * self.payload.len() < self.queued_bytes
            && let Ok(receipt) = self.producer.try_send(&self.payload)
        {
            self.waiting.push_back(receipt);
        }
        stored
    }
}

impl Run<'_, '_> {
    pub(super) fn send_beside_flood(&mut self, shard: usize) -> Option<()> {
        // The log accepts half a segment before it has to write.
        let (queued_bytes, large_bytes) =
            (2 * self.plan.segment_bytes, self.plan.segment_bytes / 4);
        let is_refused = self.plan.has(Step::FillDisk)
            || (self.plan).is_too_large(large_bytes, self.judge.history.restarts);
        (!is_refused && !self.is_broken()).then_some(())?;
        // A `Written` flood would go on while a `Synced` message that has had its turn waits for its sync.
        let durability = self.world.pick(&[Written, Synced, Synced]);
        let [flooder, producer] = NAMES.map(|it| self.open_outside(it, shard, durability));
        let mut producer = producer?;
        let mut flood = Flood {
            producer: flooder?,
            // The smaller ones take the shared tail.
            payload: vec![0; self.world.pick(&[8_000, 100_000])],
            queued_bytes,
            waiting: VecDeque::new(),
        };
        self.pour(&mut flood, |bytes| bytes >= large_bytes);
        let receipt = producer.try_send(vec![0; large_bytes]).unwrap();
        let is_stored = || receipt.try_get().map(Result::unwrap).is_some();
        let bytes = self.pour(&mut flood, |it| is_stored() || it >= FLOOD_BYTES_MAX);
        self.probe(Moment::Flooded { bytes });
        let receipts = std::mem::take(&mut flood.waiting);
        drop((flood, producer));
        receipts.into_iter().for_each(|it| _ = self.ask(it));
        for name in NAMES {
            self.ask(self.process.engine.begin_delete_topic(name))?;
        }
        Some(())
    }

    fn open_outside(
        &mut self,
        name: &str,
        shard: usize,
        durability: Durability,
    ) -> Option<Producer> {
        let topic = self.ask((self.process.engine.topic(name).durability(durability)).begin())?;
        self.ask((self.process.engine).begin_move_topic(name, shard as u32, "test"))?;
        self.ask(topic.producer().begin())
    }

    /// Keeps the flood going until `is_done` accepts the bytes that it has stored, and returns those.
    fn pour(&mut self, flood: &mut Flood, is_done: impl Fn(usize) -> bool) -> usize {
        let (began, mut bytes) = (self.process.now(), 0);
        while !is_done(bytes) {
            assert!(self.process.now() < began + PATIENCE, "a flood stalls");
            bytes += flood.refill();
            self.run_for(Duration::from_micros(10));
        }
        bytes
    }
}
