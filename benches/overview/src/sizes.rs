//! Streams of large messages. A peer copies each into an allocation of its own, because a channel of arrays would
//! copy it several times.

use std::path::Path;

use crossbeam_channel::bounded;
use pelton_sys::spawn_named;

use crate::Result;
use crate::checks::InOrder;
use crate::measures::Measure;
use crate::peers::{BACKLOG_BYTES, COMMIT_BYTES};
use crate::queue::{PerThread, Queue, Receiver, Sender};
use crate::raw_log::RawLog;
use crate::scene::Scene;
use crate::setup::Setup;
use crate::topics::Feature;

/// The payload of a stream, and of its warm-up.
const STREAM_BYTES: usize = 1 << 30;

type Input = crossbeam_channel::Sender<Vec<u8>>;
type Output = crossbeam_channel::Receiver<Vec<u8>>;

pub(crate) fn scenes() -> impl Iterator<Item = Scene> {
    let of = |name, feature| {
        [
            scene::<{ 1 << 10 }>(name, feature),
            scene::<{ 16 << 10 }>(name, feature),
            scene::<{ 256 << 10 }>(name, feature),
        ]
    };
    (of("memory", Feature::Plain).into_iter()).chain(of("synced", Feature::Synced))
}

fn scene<const BYTES: usize>(name: &str, feature: Feature) -> Scene {
    let measure = Measure::stream((STREAM_BYTES / BYTES) as u64);
    let pelton = move |setup: &Setup| {
        setup.with(feature.builder(setup)?, &|engine| {
            measure.run::<BYTES, InOrder<BYTES>>(setup, feature.open(engine, 1)?)
        })
    };
    let peer = move |setup: &Setup| {
        let dir = feature.durability().is_stored().then(|| setup.dir());
        measure.run::<BYTES, InOrder<BYTES>>(setup, open_peer(BYTES, dir.transpose()?)?)
    };
    Scene::new(&format!("sizes.{name}_{}k", BYTES >> 10), pelton, peer)
}

/// Opens a channel for messages of `bytes`, or with a `dir` two with a group commit between them.
fn open_peer(bytes: usize, dir: Option<&Path>) -> Result<Queue<Input, PerThread<Output>>> {
    let slots = BACKLOG_BYTES / bytes;
    let Some(dir) = dir else {
        let (input, output) = bounded(slots);
        return Ok(Queue::new([input], [output]));
    };
    let [(input, waiting), (synced, output)] = [slots / 2; 2].map(bounded::<Vec<u8>>);
    let mut log = RawLog::create(dir)?;
    // An error drops both channels, which fails the round.
    spawn_named("group-commit", move || -> Result<()> {
        let (mut group, mut buffer) = (Vec::new(), Vec::new());
        loop {
            group.push(waiting.recv()?);
            group.extend(waiting.try_iter().take(COMMIT_BYTES / bytes - 1));
            buffer.clear();
            group.iter().for_each(|it| buffer.extend_from_slice(it));
            log.write(&buffer)?;
            log.sync()?;
            group.drain(..).try_for_each(|it| synced.send(it))?;
        }
    })?;
    Ok(Queue::new([input], [output]))
}

impl<const BYTES: usize> Sender<BYTES> for Input {
    #[inline(always)]
    fn send(&mut self, message: [u8; BYTES]) -> Result<()> {
        Ok(Input::send(self, message.to_vec())?)
    }
}

impl Receiver for Output {
    #[inline(always)]
    fn receive<T>(&mut self, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        Ok(read(&self.recv()?))
    }
}
