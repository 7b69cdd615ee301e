//! A backlog that has left memory, beside the same messages in a file that is not cached.
#![expect(
    clippy::disallowed_types,
    reason = "a peer uses a file directly and does not run on a shard"
)]

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::iter::repeat_n;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use pelton::threading::Clock;
use pelton::{Durability, Engine, InitialPosition, Message, SubscriptionKind, Topic};

use crate::checks::{Check, InOrder, OnceEach, message, sequence};
use crate::measures::Measure;
use crate::pace::Arrivals;
use crate::peers::{self, Like, Output, Route, Wait};
use crate::progress::{Counted, Progress};
use crate::queue::{CAPACITY, Queue, Receiver, Receivers, Sender, beside, per_thread};
use crate::raw_log::failed;
use crate::recipe::WORKERS;
use crate::row::{CpuMeter, Reading, Round};
use crate::scene::Scene;
use crate::sending::send_end_markers;
use crate::setup::Setup;
use crate::topics::{Feature, SUBSCRIPTION};
use crate::{NO_WORK, Result};

const BYTES: usize = 1 << 10;
const MESSAGES: u64 = 512 << 10;
const KEYS: u64 = 10_000;
const BUFFER_BYTES: usize = 1 << 20;
const LIKE: Like = Like::topic(Wait::Briefly).with_slots(CAPACITY);

const LIVE: Measure = Measure::Paced {
    arrivals: Arrivals::Random,
    per_s: 10_000,
    messages: 10_000,
    work: NO_WORK,
};

type Ordered = InOrder<BYTES>;

pub(crate) fn scenes() -> [Scene; 3] {
    [
        Scene::new("backlog.drain", drain_topic, drain_file),
        Scene::new("backlog.keyed", drain_topic_by_key, drain_file_by_key),
        Scene::new("backlog.beside", live_beside_topic, live_beside_file),
    ]
}

fn drain_topic(setup: &Setup) -> Result<Round> {
    with_backlog(setup, &|_, topic| {
        let consumer = topic.subscribe(SUBSCRIPTION).open()?;
        let queue = Queue::new([topic.sender().open()?], [consumer]);
        drain::<Ordered, _>(setup, queue, &|_| Ok(()))
    })
}

fn drain_file(setup: &Setup) -> Result<Round> {
    let (file, (input, then)) = (ColdFile::open(&write_file(setup)?)?, LIKE.open(1));
    let queue = Queue::new([input], [FileFirst { file, then }]);
    drain::<Ordered, _>(setup, queue, &|_| Ok(()))
}

fn drain_topic_by_key(setup: &Setup) -> Result<Round> {
    with_backlog(setup, &|_, topic| {
        let subscribe = topic.subscribe(SUBSCRIPTION);
        let pool = subscribe.kind(SubscriptionKind::KeyShared).open_shared()?;
        let queue = Queue::new(
            [RandomKeys(topic.sender().open()?)],
            repeat_n(pool, WORKERS),
        );
        drain::<OnceEach, _>(setup, queue, &|_| Ok(()))
    })
}

fn drain_file_by_key(setup: &Setup) -> Result<Round> {
    let path = write_file(setup)?;
    let queue = peers::routed::<BYTES>(LIKE, Route::KeyOwner, WORKERS);
    drain::<OnceEach, _>(setup, queue, &|to| {
        let mut file = ColdFile::open(&path)?;
        while let Some(message) = file.read()? {
            to.send(*message)?;
        }
        Ok(())
    })
}

fn live_beside_topic(setup: &Setup) -> Result<Round> {
    let messages = setup.scaled(MESSAGES);
    with_backlog(setup, &|engine, topic| {
        let replay = |is_over: &AtomicBool| {
            let mut reader = topic.reader(InitialPosition::Earliest).open()?;
            (0..messages)
                .take_while(|_| !is_over.load(Relaxed))
                .try_for_each(|_| Ok(reader.read().map(drop)?))
        };
        live_beside(setup, Feature::Synced.open(engine, 1)?, &replay)
    })
}

fn live_beside_file(setup: &Setup) -> Result<Round> {
    let path = write_file(setup)?;
    let replay = |is_over: &AtomicBool| {
        let mut file = ColdFile::open(&path)?;
        while !is_over.load(Relaxed) && file.read()?.is_some() {}
        Ok(())
    };
    let live = peers::synced::<BYTES>(LIVE.like(setup), setup.dir()?, 1)?;
    live_beside(setup, live, &replay)
}

/// Measures the rate at which the backlog is received. `feed` passes it to a queue that does not hold it.
fn drain<K: Check, S: Sender<BYTES>>(
    setup: &Setup,
    mut queue: Queue<S, impl Receivers>,
    feed: &dyn Fn(&mut S) -> Result<()>,
) -> Result<Round> {
    let (messages, receivers) = (setup.scaled(MESSAGES), queue.receivers.count());
    let mut checks = per_thread((0..receivers).map(|_| Counted::<K>::default()));
    let (progress, sender) = (Progress::of(&checks), &mut queue.senders[0].0);
    let (clock, mut round) = (Clock::new(), Round::default());
    let (cpu, start_ns) = (CpuMeter::start(), clock.now_ns());
    beside(queue.receivers.tasks(&mut checks), &mut || {
        let result = feed(sender).and_then(|()| progress.wait_for(messages));
        let per_s = messages as f64 * 1e9 / (clock.now_ns() - start_ns) as f64;
        round = Round::new([Reading::rate(per_s), cpu.each(messages)]);
        result.and(send_end_markers(sender, K::end_markers(receivers)))
    })?;
    let checks = Vec::from_iter(checks.into_iter().map(|it| it.0.check));
    K::verify(&checks, &[messages]).map(|()| round)
}

/// Measures the waits of live messages, while another thread calls `replay` until they are over.
fn live_beside(
    setup: &Setup,
    live: Queue<impl Sender<BYTES>, impl Receivers>,
    replay: &(dyn Fn(&AtomicBool) -> Result<()> + Sync),
) -> Result<Round> {
    let is_over = &AtomicBool::new(false);
    let replays = || {
        while !is_over.load(Relaxed) {
            replay(is_over)?;
        }
        Ok(())
    };
    let (mut live, mut round) = (Some(live), Round::default());
    beside(vec![Box::new(replays)], &mut || {
        let result = LIVE.run::<BYTES, Ordered>(setup, live.take().expect("it is called once"));
        is_over.store(true, Relaxed);
        result.map(|it| round = it)
    })?;
    Ok(round)
}

/// Fills a synced topic, and restarts its engine for `measure`.
fn with_backlog(
    setup: &Setup,
    measure: &dyn Fn(&Engine, &Topic) -> Result<Round>,
) -> Result<Round> {
    let open = |engine: &Engine| engine.topic("backlog").open();
    setup.with(setup.builder(Durability::Synced)?, &|engine| {
        let topic = open(engine)?;
        topic.create_subscription(SUBSCRIPTION, InitialPosition::Earliest)?;
        let mut sender = RandomKeys(topic.sender().open()?);
        (0..setup.scaled(MESSAGES)).try_for_each(|it| sender.send(message(it)))?;
        Ok(sender.0.flush()?)
    })?;
    setup.with(setup.builder(Durability::Synced)?, &|engine| {
        measure(engine, &open(engine)?)
    })
}

struct RandomKeys(pelton::Sender);

impl Sender<BYTES> for RandomKeys {
    fn send(&mut self, payload: [u8; BYTES]) -> Result<()> {
        let key = (fastrand::Rng::with_seed(sequence(&payload)).u64(..KEYS)).to_le_bytes();
        Ok(pelton::Sender::send(&self.0, Message::new(&payload).key(&key)).map(drop)?)
    }
}

/// Writes the peer's backlog, and returns its path.
fn write_file(setup: &Setup) -> Result<PathBuf> {
    let (dir, messages) = (setup.dir()?, setup.scaled(MESSAGES));
    let path = dir.join("backlog");
    let write = || {
        let mut file = BufWriter::with_capacity(BUFFER_BYTES, File::create(&path)?);
        (0..messages).try_for_each(|it| file.write_all(&message::<BYTES>(it)))?;
        file.flush()?;
        // The round must not include the write-back.
        pelton_sys::drop_page_cache(&path)
    };
    write().map_err(|error| failed(dir, &error))?;
    Ok(path)
}

struct ColdFile {
    from: BufReader<File>,
    message: [u8; BYTES],
}

impl ColdFile {
    fn open(path: &Path) -> io::Result<ColdFile> {
        pelton_sys::drop_page_cache(path)?;
        Ok(ColdFile {
            from: BufReader::with_capacity(BUFFER_BYTES, File::open(path)?),
            message: [0; BYTES],
        })
    }

    /// Returns the next message, or `None` at the end.
    fn read(&mut self) -> io::Result<Option<&[u8; BYTES]>> {
        if self.from.fill_buf()?.is_empty() {
            return Ok(None);
        }
        self.from.read_exact(&mut self.message)?;
        Ok(Some(&self.message))
    }
}

/// Receives the messages of a file, and then those of a channel.
struct FileFirst {
    file: ColdFile,
    then: Output<BYTES>,
}

impl Receiver for FileFirst {
    fn receive<T>(&mut self, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        match self.file.read()? {
            Some(message) => Ok(read(message)),
            None => self.then.receive(read),
        }
    }
}
