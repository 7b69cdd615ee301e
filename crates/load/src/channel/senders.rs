//! The scenes of a [`pelton::Sender`]. The peer is Pelton with a producer for each thread.

use pelton::Durability;

use super::Result;
use super::checks::Sum;
use super::measures::Measure;
use super::queue::{Queue, Sender};
use super::scene::Scene;
use super::setup::Setup;
use super::topics::{SUBSCRIPTION, attach};

const STREAM: Measure = Measure::stream(1_000_000);

impl<const BYTES: usize> Sender<BYTES> for pelton::Sender {
    #[inline(always)]
    fn send(&mut self, message: [u8; BYTES]) -> Result<()> {
        Ok(pelton::Sender::send(self, message.as_slice()).map(drop)?)
    }

    fn flush(&mut self) -> Result<()> {
        Ok(pelton::Sender::flush(self)?)
    }
}

pub(super) fn scenes() -> [Scene; 3] {
    [
        scene("sender.stream", Durability::Memory, 1),
        scene("sender.written", Durability::Written, 1),
        scene("sender.four_threads", Durability::Memory, 4),
    ]
}

fn scene(name: &str, durability: Durability, threads: usize) -> Scene {
    let side = |is_peer| {
        move |setup: &Setup| {
            setup.with(setup.builder(durability)?, &|engine| {
                let topic = engine.topic("topic").durability(durability).open()?;
                if is_peer {
                    return STREAM.run::<64, Sum>(setup, attach(&topic, threads, 1)?);
                }
                let consumer = topic.subscribe(SUBSCRIPTION).open()?;
                let senders = vec![topic.sender().open()?; threads];
                STREAM.run::<64, Sum>(setup, Queue::new(senders, [consumer]))
            })
        }
    };
    Scene::new(name, side(false), side(true))
}
